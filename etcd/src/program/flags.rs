//! Reads etcd's flags from the command line, from variables `ETCD_…`, or from a configuration file.
//!
//! As in etcd, a flag may have one or two dashes, a flag overrides its variable, and a configuration file replaces both.

use crate::process::Failure;
use crate::text::decode_text;
use std::collections::BTreeMap;
use yaml_rust2::{Yaml, YamlLoader};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    /// Takes a value only after `=`.
    Switch,
}
use Kind::{Switch, Text};

/// A flag that the program uses: its name, its kind, and its line in the help.
pub(crate) type Flag = (&'static str, Kind, &'static str);

#[rustfmt::skip]
pub(crate) const MEMBER: &[Flag] = &[
    ("config-file", Text, "a YAML file with these names as keys. It replaces all other flags and variables"),
    ("name", Text, "the name of this member [default]"),
    ("data-dir", Text, "the data folder [<name>.etcd]"),
    ("wal-dir", Text, "a separate folder for the log"),
    ("listen-client-urls", Text, "where to serve etcd's clients [http://localhost:2379]"),
    ("advertise-client-urls", Text, "the URLs in the list of members [those of listen-client-urls]"),
    ("listen-metrics-urls", Text, "further URLs that serve only /health, /livez, /readyz, /version and /metrics"),
    ("listen-peer-urls", Text, "one URL at which to serve the other members and quorate's clients [http://localhost:2380]"),
    ("initial-advertise-peer-urls", Text, "the URL at which the other members reach this one [its URL in initial-cluster]"),
    ("initial-cluster", Text, "the members, as name=URL,name=URL [this member alone]"),
    ("initial-cluster-state", Text, "new founds the group, existing joins it as a learner [new]"),
    ("initial-cluster-token", Text, "the name of the group [etcd-cluster]"),
    ("heartbeat-interval", Text, "in milliseconds. An election begins after about ten of them [100]"),
    ("quota-backend-bytes", Text, "the quota [8 GiB]"),
    ("auto-compaction-mode", Text, "periodic or revision [periodic]"),
    ("auto-compaction-retention", Text, "the history to keep: hours, a time such as 30m, or revisions [0, all]"),
    ("cert-file", Text, "the certificate for https:// client URLs. It is read again when it changes"),
    ("key-file", Text, "its private key"),
    ("trusted-ca-file", Text, "clients need a certificate of this authority"),
    ("client-cert-auth", Switch, "clients need a certificate, and trusted-ca-file is required"),
    ("peer-cert-file", Text, "the certificate for an https:// peer URL"),
    ("peer-key-file", Text, "its private key"),
    ("peer-trusted-ca-file", Text, "the authority of the members' certificates"),
    ("peer-client-cert-auth", Switch, "with an https:// peer URL, members need a certificate even without this"),
    ("peer-cert-allowed-hostname", Text, "the names that mark a certificate as a member's [the hosts in initial-cluster, and member.quorate.internal]"),
    ("auth-token-ttl", Text, "a token ends when it has not been used for this many seconds. It holds for the whole group [300, or as set before]"),
    ("log-level", Text, "debug, info, warn or error [info]"),
    ("plaintext", Switch, "allows http:// on addresses that are not loopback. Every host that reaches them may then do everything"),
    ("reported-version", Text, "the version of etcd that clients are told"),
];

/// etcd's flags that have no effect here, because quorate does the same without them or has nothing that they could tune.
#[rustfmt::skip]
const IGNORED_TEXTS: &[&str] = &[
    "auth-token", "backend-batch-interval", "backend-batch-limit", "backend-bbolt-freelist-type",
    "bcrypt-cost", "cors", "discovery-fallback", "election-timeout", "feature-gates", "grpc-keepalive-interval",
    "grpc-keepalive-min-time", "grpc-keepalive-timeout", "log-format", "log-outputs", "log-package-levels",
    "log-rotation-config-json", "logger", "max-concurrent-streams", "max-learners", "max-request-bytes", "max-snapshots",
    "max-txn-ops", "max-wals", "metrics", "proxy-dial-timeout", "proxy-failure-wait", "proxy-read-timeout",
    "proxy-refresh-interval", "proxy-write-timeout", "self-signed-cert-validity", "snapshot-catchup-entries",
    "snapshot-count", "v2-deprecation", "warning-apply-duration", "watch-progress-notify-interval",
];
#[rustfmt::skip]
const IGNORED_SWITCHES: &[&str] = &[
    "debug", "enable-grpc-gateway", "enable-log-rotation", "enable-pprof", "enable-v2", "initial-election-tick-advance",
    "pre-vote", "socket-reuse-address", "socket-reuse-port", "strict-reconfig-check",
    "unsafe-no-fsync",
];

const NO_DISCOVERY: &str = "list the members in --initial-cluster";
const NO_AUTO_TLS: &str = "give a certificate, its key and its authority as files";
const NO_FILTER: &str = "use an authority that signs only the certificates that may connect";

/// etcd's flags that the program refuses unless they are off, because ignoring them would start another group than
/// intended, or admit more clients. Each has the next step.
#[rustfmt::skip]
const REFUSED: &[Flag] = &[
    ("discovery", Text, NO_DISCOVERY),
    ("discovery-proxy", Text, NO_DISCOVERY),
    ("discovery-srv", Text, NO_DISCOVERY),
    ("discovery-srv-name", Text, NO_DISCOVERY),
    ("proxy", Text, "let the clients connect to the members"),
    ("force-new-cluster", Switch, "use `quorate recover`"),
    ("auto-tls", Switch, NO_AUTO_TLS),
    ("peer-auto-tls", Switch, NO_AUTO_TLS),
    ("client-crl-file", Text, NO_FILTER),
    ("peer-crl-file", Text, NO_FILTER),
    ("client-cert-allowed-hostname", Text, NO_FILTER),
    ("peer-cert-allowed-cn", Text, "use --peer-cert-allowed-hostname"),
    ("host-whitelist", Text, "use client certificates"),
    ("cipher-suites", Text, "leave it out: only ciphers with forward secrecy and authentication are offered"),
    ("tls-min-version", Text, "leave it out: clients may use TLS 1.2 and 1.3, and members use 1.3"),
    ("tls-max-version", Text, "leave it out: clients may use TLS 1.2 and 1.3, and members use 1.3"),
];

/// The values of the flags that were given. An empty value counts as not given.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    values: BTreeMap<String, String>,
    /// The flags and variables that were given and have no effect.
    pub(crate) ignored: Vec<String>,
}

fn usage<T>(text: String) -> Result<T, Failure> {
    Err(Failure::Usage(text))
}

pub(crate) fn help(head: &str, flags: &[Flag]) -> String {
    let lines = flags.iter().map(|(name, _, text)| format!("\n  --{name}\n        {text}"));
    head.to_owned() + &lines.collect::<String>()
}

/// `--Data_Dir` and `ETCD_DATA_DIR` both mean `data-dir`.
fn normal_name(name: &str) -> String {
    name.trim().to_ascii_lowercase().replace('_', "-")
}

/// Removes spaces, a byte order mark, and quotes that a file of variables has kept.
fn normal_value(value: &str) -> &str {
    let value = value.trim_matches(|char: char| char.is_whitespace() || char == '\u{feff}');
    let unquoted =
        ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.unwrap_or(value).trim()
}

fn parse_switch(value: &str) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        "true" | "t" | "yes" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// The kind of a flag of etcd that the program does not use. `None` if etcd has no such flag either.
fn kind_of_unused(name: &str) -> Option<Kind> {
    let refused = REFUSED.iter().find(|flag| flag.0 == name).map(|flag| flag.1);
    let is_text = IGNORED_TEXTS.contains(&name) || name.starts_with("experimental-");
    refused.or(is_text.then_some(Text)).or(IGNORED_SWITCHES.contains(&name).then_some(Switch))
}

fn kind_of(known: &[Flag], name: &str) -> Option<Kind> {
    let used = known.iter().find(|flag| flag.0 == name).map(|flag| flag.1);
    used.or_else(|| kind_of_unused(name).filter(|_| known == MEMBER))
}

impl Flags {
    pub(crate) fn of_member(
        arguments: &[String],
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, Failure> {
        let mut flags = Self::of_arguments(MEMBER, arguments)?;
        for (variable, value) in variables {
            let Some(name) = variable.strip_prefix("ETCD_").map(normal_name) else { continue };
            // An unknown variable is no error: Kubernetes sets several for a service that is named etcd.
            match kind_of(MEMBER, &name) {
                Some(_) => drop(
                    flags.values.entry(name).or_insert_with(|| normal_value(&value).to_owned()),
                ),
                None => flags.ignored.push(variable),
            }
        }
        if let Some(path) = flags.text("config-file") {
            let mut of_file =
                Self::of_file(path).map_err(|why| Failure::Usage(format!("{path}: {why}")))?;
            of_file.ignored.extend(flags.values.into_keys().filter(|name| name != "config-file"));
            flags = of_file;
        }
        flags.check_unused()?;
        Ok(flags)
    }

    pub(crate) fn of_arguments(known: &[Flag], arguments: &[String]) -> Result<Self, Failure> {
        let (mut flags, mut arguments) = (Self::default(), arguments.iter().peekable());
        while let Some(argument) = arguments.next() {
            let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))
            else {
                return usage(format!(
                    "{argument:?} is not a flag. A switch takes its value after `=`; see --help"
                ));
            };
            let (name, value) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let name = normal_name(name);
            let value = match (kind_of(known, &name), value) {
                (None, _) => return usage(format!("there is no flag --{name}; see --help")),
                (Some(_), Some(value)) => value,
                (Some(Switch), None) => "true",
                (Some(Text), None) => match arguments.next_if(|next| !next.starts_with("--")) {
                    Some(value) => value,
                    // Some experimental flags are switches.
                    None if name.starts_with("experimental-") => "true",
                    None => return usage(format!("--{name} needs a value")),
                },
            };
            flags.values.insert(name, normal_value(value).to_owned());
        }
        Ok(flags)
    }

    fn of_file(path: &str) -> Result<Self, String> {
        let bytes = std::fs::read(path).map_err(|error| format!("cannot read it: {error}"))?;
        let text = decode_text(&bytes).ok_or("it is not text: save it as UTF-8")?;
        let documents =
            YamlLoader::load_from_str(&text).map_err(|error| format!("it is not YAML: {error}"))?;
        let mut flags = Self::default();
        match &documents[..] {
            [settings @ Yaml::Hash(_)] => flags.add_section("", settings)?,
            _ => {
                return Err(
                    "it must be one YAML document with lines such as `name: north`".to_owned()
                );
            }
        }
        Ok(flags)
    }

    /// Adds the keys of a YAML map. The flags of peers are the keys of their section with `peer-` in front.
    fn add_section(&mut self, prefix: &str, section: &Yaml) -> Result<(), String> {
        for (key, value) in section.as_hash().into_iter().flatten() {
            let key = normal_name(&yaml_text(key).unwrap_or_default());
            let name = match &*key {
                "client-transport-security" | "peer-transport-security"
                    if value.is_hash() || value.is_null() =>
                {
                    self.add_section(if key.starts_with("peer") { "peer-" } else { "" }, value)?;
                    continue;
                }
                "allowed-cn" | "allowed-hostname" => {
                    format!("{}cert-{key}", if prefix.is_empty() { "client-" } else { prefix })
                }
                _ => format!("{prefix}{key}"),
            };
            let text = yaml_text(value)
                .ok_or_else(|| format!("`{key}` must be a text, a number or a list"))?;
            if kind_of(MEMBER, &name).is_none() && !text.is_empty() {
                return Err(format!("there is no setting `{key}`; see --help"));
            }
            self.values.insert(name, text.trim().to_owned());
        }
        Ok(())
    }

    fn check_unused(&mut self) -> Result<(), Failure> {
        let mut refused = Vec::new();
        for (name, value) in self.values.iter().filter(|(_, value)| !value.is_empty()) {
            let is_off = parse_switch(value) == Some(false) || value == "*";
            let setting = (&**name, &*value.to_ascii_uppercase());
            let is_default =
                matches!(setting, ("tls-min-version", "TLS1.2") | ("tls-max-version", "TLS1.3"));
            match REFUSED.iter().find(|flag| flag.0 == name) {
                Some(_) if is_off || is_default => {}
                Some((_, _, next_step)) => {
                    refused.push(format!("`{name}` is not supported: {next_step}"))
                }
                None if kind_of_unused(name).is_some() => self.ignored.push(name.clone()),
                None => {}
            }
        }
        if refused.is_empty() { Ok(()) } else { usage(refused.join("\n")) }
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(crate) fn required(&self, name: &str, needed_for: &str) -> Result<&str, Failure> {
        self.text(name).map_or_else(|| usage(format!("{needed_for} needs --{name}")), Ok)
    }

    /// The items of a list with commas or spaces between them.
    pub(crate) fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        let items = self
            .text(name)
            .unwrap_or_default()
            .split(|char: char| char == ',' || char.is_whitespace());
        items.filter(|item| !item.is_empty())
    }

    /// Parses a value. `expected` says in the error what the value has to be.
    pub(crate) fn parsed<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let Some(value) = self.text(name) else { return Ok(None) };
        parse(value).map_or_else(
            || usage(format!("--{name} is {value:?}, and must be {expected}")),
            |it| Ok(Some(it)),
        )
    }

    pub(crate) fn switch(&self, name: &str) -> Result<bool, Failure> {
        Ok(self.parsed(name, "true or false", parse_switch)?.unwrap_or(false))
    }
}

fn yaml_text(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(switch) => Some(switch.to_string()),
        Yaml::Null => Some(String::new()),
        Yaml::Array(items) => {
            Some(items.iter().map(yaml_text).collect::<Option<Vec<_>>>()?.join(","))
        }
        Yaml::Hash(_) | Yaml::Alias(_) | Yaml::BadValue => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Flags, Failure> {
        let arguments: Vec<String> = arguments.iter().map(|it| (*it).to_owned()).collect();
        Flags::of_member(
            &arguments,
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        )
    }

    #[test]
    fn flags_variables_and_files_as_people_write_them_mean_the_same() {
        let clean = [
            "--name=a",
            "--peer-cert-file=p.pem",
            "--client-cert-auth=true",
            "--heartbeat-interval=50",
        ];
        let clean = flags(&clean, &[]).unwrap();
        let typed = ["-name", "a", "--Peer_Cert_File", " p.pem ", "--client-cert-auth"];
        let variables =
            [("ETCD_HEARTBEAT_INTERVAL", "\"50\"\r"), ("ETCD_NAME", "overridden"), ("HOME", "x")];
        assert_eq!(flags(&typed, &variables).unwrap(), clean);

        let yaml = "name: 'a'\nheartbeat-interval: 50\nclient-transport-security:\n  client-cert-auth: true\n\
                    peer-transport-security:\n  cert-file: p.pem # its own\n";
        let windows = format!("\u{feff}{}", yaml.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [yaml.as_bytes(), windows.as_bytes(), &utf16] {
            std::fs::write(file.path(), bytes).unwrap();
            let of_file =
                flags(&["--name=b"], &[("ETCD_CONFIG_FILE", file.path().to_str().unwrap())])
                    .unwrap();
            assert_eq!(
                (&of_file.values, &of_file.ignored[..]),
                (&clean.values, &["name".to_owned()][..])
            );
        }
    }

    #[test]
    fn flags_without_effect_are_reported_and_dangerous_ones_are_refused() {
        let harmless =
            ["--experimental-initial-corrupt-check", "--snapshot-count", "5", "--proxy=off"];
        let ignored = flags(&harmless, &[("ETCD_SERVICE_HOST", "x")]).unwrap().ignored;
        assert_eq!(
            ignored,
            ["ETCD_SERVICE_HOST", "experimental-initial-corrupt-check", "snapshot-count"]
        );
        for (arguments, text) in [
            (&["--force-new-cluster"][..], "quorate recover"),
            (&["--client-crl-file=x"], "is not supported"),
            (&["--nmae=x"], "there is no flag --nmae"),
            (&["--name", "--data-dir=x"], "--name needs a value"),
            (&["--client-cert-auth", "false"], "takes its value after `=`"),
        ] {
            let Err(Failure::Usage(error)) = flags(arguments, &[]) else { panic!("{arguments:?}") };
            assert!(error.contains(text), "{error}");
        }
    }
}
