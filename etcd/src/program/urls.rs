//! The URLs in etcd's flags.

use crate::flags::Flags;
use crate::process::Failure;
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) is_tls: bool,
    /// An IPv6 address is in brackets.
    host: String,
    port: u16,
}

impl Url {
    /// `flag` names the source of `text` in the error.
    pub(crate) fn parse(flag: &str, text: &str) -> Result<Self, Failure> {
        let parsed = || {
            let uri: http::Uri = text.to_ascii_lowercase().parse().ok()?;
            let is_tls =
                ["http", "https"].iter().position(|it| Some(*it) == uri.scheme_str())? == 1;
            let is_plain = uri.path() == "/" && uri.query().is_none() && !text.contains('@');
            let host = uri.host().filter(|host| is_plain && !host.is_empty())?.to_owned();
            Some(Self { is_tls, host, port: uri.port_u16()? })
        };
        parsed().ok_or_else(|| {
            Failure::Usage(format!(
                "--{flag} has {text:?}: write http://host:port or https://host:port, without a path"
            ))
        })
    }

    pub(crate) fn list(flags: &Flags, flag: &str) -> Result<Vec<Self>, Failure> {
        flags.list(flag).map(|text| Self::parse(flag, text)).collect()
    }

    pub(crate) fn local(port: u16) -> Self {
        Self { is_tls: false, host: "localhost".to_owned(), port }
    }

    /// The host as a certificate names it.
    pub(crate) fn host_name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    /// `host:port`. As in quorate, `localhost` is 127.0.0.1.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", if self.host == "localhost" { "127.0.0.1" } else { &self.host }, self.port)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", if self.is_tls { "https" } else { "http" }, self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_scheme_a_host_and_a_port() {
        let url = Url::parse("f", "HTTPS://[::1]:2379/").unwrap();
        assert_eq!((url.is_tls, url.host_name(), &*url.address()), (true, "::1", "[::1]:2379"));
        for text in [
            "a:2379",
            "http://a",
            "unix://a:1",
            "http://a:1/v3",
            "http://u@a:1",
            "http://:1",
            "http://a:99999",
        ] {
            assert!(Url::parse("f", text).is_err(), "{text}");
        }
    }
}
