//! Reads etcd's flags from the command line, from variables `ETCD_…`, or from a configuration file.
//!
//! As in etcd, a flag may have one or two dashes, a flag overrides its variable, and a configuration file replaces both.

use crate::config_file::ConfigFile;
use crate::process::Failure;
use crate::text::normal_name;
use std::collections::BTreeMap;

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
    ("data-dir", Text, "the data directory [<name>.etcd]"),
    ("wal-dir", Text, "a separate directory for the log"),
    ("listen-client-urls", Text, "where to serve etcd's clients [http://localhost:2379]"),
    ("listen-client-http-urls", Text, "further URLs for clients, which are not in the list of members"),
    ("advertise-client-urls", Text, "the URLs in the list of members [those of listen-client-urls]"),
    ("listen-metrics-urls", Text, "further URLs that serve only /health, /livez, /readyz, /version and /metrics"),
    ("listen-peer-urls", Text, "one URL at which to serve the other members and quorate's clients [http://localhost:2380]"),
    ("initial-advertise-peer-urls", Text, "the URL at which the other members reach this one [its URL in initial-cluster]"),
    ("initial-cluster", Text, "the members, as name=URL,name=URL [this member alone]"),
    ("initial-cluster-state", Text, "new founds the group, existing joins it, as a learner unless `member add` has added a voter [new]"),
    ("initial-cluster-token", Text, "the name of the group [etcd-cluster, or any name for a member that joins]"),
    ("heartbeat-interval", Text, "in milliseconds. An election begins after about five of them [100]"),
    ("quota-backend-bytes", Text, "the quota [8 GiB]"),
    ("auto-compaction-mode", Text, "periodic or revision [periodic]"),
    ("auto-compaction-retention", Text, "the history to keep: hours, a time such as 30m, or revisions [0, all]"),
    ("cert-file", Text, "the certificate for https:// client URLs. It is read again when it changes"),
    ("key-file", Text, "its private key"),
    ("trusted-ca-file", Text, "clients need a certificate of this authority"),
    ("client-cert-auth", Switch, "clients need a certificate of trusted-ca-file, which names their user"),
    ("tls-min-version", Text, "TLS1.2 or TLS1.3, for clients. Members use TLS 1.3 among themselves [TLS1.2]"),
    ("tls-max-version", Text, "TLS1.2 or TLS1.3, for clients [TLS1.3]"),
    ("cipher-suites", Text, "the ciphers for clients with TLS 1.2 [all with ECDHE, and AES-GCM or ChaCha20]"),
    ("peer-cert-file", Text, "the certificate for an https:// peer URL"),
    ("peer-key-file", Text, "its private key"),
    ("peer-trusted-ca-file", Text, "the authority of the members' certificates"),
    ("peer-client-cert-auth", Switch, "with an https:// peer URL, members need a certificate even without this"),
    ("peer-cert-allowed-hostname", Text, "the names that mark a certificate as a member's [the hosts of the members, and member.quorate.internal]"),
    ("auth-token-ttl", Text, "a token ends when it has not been used for this many seconds. It holds for the whole group [300, or as set before]"),
    ("log-level", Text, "debug, info, warn or error [info]"),
    ("plaintext", Switch, "allows http:// on addresses that are not loopback. Every host that reaches them may then do everything"),
    ("peer-secret-file", Text, "encrypts an http:// peer URL with the secret in this file, which all members share"),
    ("peer-secret-optional", Switch, "also uses plain text with members, while the group moves to a secret"),
    ("require-auth", Switch, "serves no client while authentication is off"),
    ("strict-identities", Switch, "always on, and cannot be switched off"),
    ("answer-memory-bytes", Text, "the memory for the large answers of all clients [544 MiB]"),
    ("reported-version", Text, "the version of etcd that clients are told"),
];

/// etcd's flags that have no effect here, because quorate does the same without them or has nothing that they could tune.
#[rustfmt::skip]
const IGNORED_TEXTS: &[&str] = &[
    "auth-token", "backend-batch-interval", "backend-batch-limit", "backend-bbolt-freelist-type", "bcrypt-cost",
    "bootstrap-defrag-threshold-megabytes", "client-cert-file", "client-key-file", "compact-hash-check-time",
    "compaction-batch-limit", "compaction-sleep-interval", "corrupt-check-time", "cors", "discovery-cacert",
    "discovery-cert", "discovery-dial-timeout", "discovery-fallback", "discovery-keepalive-time",
    "discovery-keepalive-timeout", "discovery-key", "discovery-password", "discovery-request-timeout", "discovery-user",
    "distributed-tracing-address", "distributed-tracing-instance-id", "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name", "downgrade-check-time", "election-timeout", "feature-gates",
    "grpc-keepalive-interval", "grpc-keepalive-min-time", "grpc-keepalive-timeout", "log-format", "log-outputs",
    "log-package-levels", "log-rotation-config-json", "logger", "max-concurrent-streams", "max-learners",
    "max-request-bytes", "max-snapshots", "max-txn-ops", "max-wals", "metrics", "peer-client-cert-file",
    "peer-client-key-file", "proxy-dial-timeout", "proxy-failure-wait", "proxy-read-timeout", "proxy-refresh-interval",
    "proxy-write-timeout", "raft-read-timeout", "raft-write-timeout", "self-signed-cert-validity",
    "snapshot-catchup-entries", "snapshot-count", "v2-deprecation", "warning-apply-duration",
    "warning-unary-request-duration", "watch-progress-notify-interval",
];
#[rustfmt::skip]
const IGNORED_SWITCHES: &[&str] = &[
    "debug", "discovery-insecure-skip-tls-verify", "discovery-insecure-transport", "enable-distributed-tracing",
    "enable-grpc-gateway", "enable-log-rotation", "enable-pprof", "enable-v2", "initial-election-tick-advance",
    "memory-mlock", "next-cluster-version-compatible", "peer-skip-client-san-verification", "pre-vote",
    "socket-reuse-address", "socket-reuse-port", "strict-reconfig-check", "unsafe-no-fsync",
];

const NO_DISCOVERY: &str = "list the members in --initial-cluster";
const NO_AUTO_TLS: &str = "give a certificate, its key and its authority as files";
const NO_FILTER: &str = "use an authority that signs only the certificates that may connect";

/// etcd's flags that the program refuses unless they are off, because ignoring them would start another group than
/// intended, or admit more clients. Each has the next step.
#[rustfmt::skip]
const REFUSED: &[Flag] = &[
    ("discovery", Text, NO_DISCOVERY),
    ("discovery-endpoints", Text, NO_DISCOVERY),
    ("discovery-token", Text, NO_DISCOVERY),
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
    ("client-cert-allowed-cn", Text, NO_FILTER),
];

/// The settings whose spelling matters, even if they look like numbers.
const NAMES: [&str; 4] = ["name", "data-dir", "wal-dir", "initial-cluster-token"];

/// The values of the flags that were given. An empty value counts as not given.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    values: BTreeMap<String, String>,
    /// The flags and variables that were given and have no effect.
    pub(crate) ignored: Vec<String>,
    /// The errors for names that YAML changes. A member that has data under such a name starts.
    pub(crate) refused_if_new: Vec<String>,
}

fn usage<T>(text: String) -> Result<T, Failure> {
    Err(Failure::Usage(text))
}

pub(crate) fn help(head: &str, flags: &[Flag]) -> String {
    let lines = flags.iter().map(|(name, _, text)| format!("\n  --{name}\n        {text}"));
    head.to_owned() + &lines.collect::<String>()
}

/// Parses a whole number. Helm writes a large one with an exponent, as in `8.589934592e+09`.
pub(crate) fn number(text: &str) -> Option<u64> {
    let text = text.replace('_', "");
    let is_exact = |it: &f64| it.fract() == 0.0 && (0.0..2f64.powi(53)).contains(it);
    // Without an exponent, `1.000` may mean a thousand.
    let with_exponent = text.parse().ok().filter(|it| is_exact(it) && text.contains(['e', 'E']));
    text.parse().ok().or(with_exponent.map(|it| it as u64))
}

fn parse_switch(value: &str) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        "true" | "t" | "yes" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Whether a value asks for nothing.
pub(crate) fn is_off(value: &str) -> bool {
    parse_switch(value) == Some(false) || value == "*"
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
                Some(_) => _ = flags.values.entry(name).or_insert_with(|| value.trim().to_owned()),
                None => flags.ignored.push(variable),
            }
        }
        if let Some(path) = flags.text("config-file") {
            let mut of_file =
                Self::of_file(path).map_err(|why| Failure::Usage(format!("{path}: {why}")))?;
            of_file.ignored.extend(flags.values.into_keys().filter(|name| name != "config-file"));
            flags = of_file;
        }
        flags.check_quotes()?;
        flags.check_invisible()?;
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
            flags.values.insert(name, value.trim().to_owned());
        }
        Ok(flags)
    }

    fn of_file(path: &str) -> Result<Self, String> {
        let ConfigFile { values, spelled, anchored } = ConfigFile::read(path)?;
        let mut flags = Self::default();
        for (name, value) in values {
            if kind_of(MEMBER, &name).is_none() {
                if anchored.contains(&name) || name.starts_with("x-") {
                    flags.ignored.push(name);
                } else if value.as_deref() != Some("") {
                    return Err(format!(
                        "there is no setting `{name}`; see --help. A key of your own begins with `x-`"
                    ));
                }
                continue;
            }
            let value =
                value.ok_or_else(|| format!("`{name}` must be a text, a number or a list"))?;
            if let Some(Some(spelled)) = spelled.get(&name)
                && NAMES.contains(&&*name)
                && *spelled != value
            {
                flags.refused_if_new.push(format!(
                    "{path}: YAML reads `{name}: {spelled}` as {value}: write \"{spelled}\" in quotes, or \"{value}\" for a \
                     member that has run with this file"
                ));
            }
            flags.values.insert(name, value);
        }
        Ok(flags)
    }

    /// `docker --env-file` keeps quotes. In a directory or a name, they would begin an empty
    /// member.
    fn check_quotes(&self) -> Result<(), Failure> {
        for (name, ..) in MEMBER {
            if self.text(name).is_some_and(|value| value.starts_with(['"', '\''])) {
                return usage(format!("a quote has become a part of --{name}: remove the quotes"));
            }
        }
        Ok(())
    }

    /// A pasted path can have such a character. It names another directory, in which a member would
    /// begin empty.
    fn check_invisible(&self) -> Result<(), Failure> {
        let Some(path) = self.text("data-dir") else { return Ok(()) };
        if path.contains(quorate::text::is_invisible) && !std::path::Path::new(path).exists() {
            return usage(format!("--data-dir {path:?} has an invisible character: type it anew"));
        }
        Ok(())
    }

    fn check_unused(&mut self) -> Result<(), Failure> {
        let mut refused = Vec::new();
        for (name, value) in self.values.iter().filter(|(_, value)| !value.is_empty()) {
            match REFUSED.iter().find(|flag| flag.0 == name) {
                Some((_, _, next_step)) if !is_off(value) => {
                    refused.push(format!("`{name}` is not supported: {next_step}"));
                }
                None if kind_of_unused(name).is_some() => self.ignored.push(name.clone()),
                _ => {}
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
            [("ETCD_HEARTBEAT_INTERVAL", "50\r"), ("ETCD_NAME", "overridden"), ("HOME", "x")];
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

    fn of_yaml(yaml: &str) -> Result<Flags, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), yaml).unwrap();
        flags(&["--config-file", file.path().to_str().unwrap()], &[])
    }

    #[test]
    fn own_keys_override_merged_ones_and_a_misspelled_section_is_refused() {
        let yaml = "name: own\nx-one: &one {name: one, data-dir: one}\ntwo: &two {data-dir: two, wal-dir: two}\n\
                    <<: [*one, *two]\ntls: &tls {cert-file: c}\npeer-transport-security: {<<: *tls}\n";
        let expected = ["--name=own", "--data-dir=one", "--wal-dir=two", "--peer-cert-file=c"];
        assert_eq!(of_yaml(yaml).unwrap().values, flags(&expected, &[]).unwrap().values);
        for (yaml, text) in [
            ("client-transport-securty: {cert-file: c}", "there is no setting"),
            ("<<: text", "must refer to a map"),
            ("name: {a: b}", "must be a text"),
        ] {
            let Err(Failure::Usage(error)) = of_yaml(yaml) else { panic!("{yaml}") };
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn a_new_member_refuses_names_that_yaml_changes() {
        for yaml in ["name: 01", "data-dir: 0x1f", "wal-dir: True"] {
            assert_eq!(of_yaml(yaml).unwrap().refused_if_new.len(), 1, "{yaml}");
        }
        for yaml in ["name: '01'", "name: 1", "name: 1.10", "data-dir: ~", "discovery-token:"] {
            assert!(of_yaml(yaml).unwrap().refused_if_new.is_empty(), "{yaml}");
        }
    }

    #[test]
    fn a_number_may_have_an_exponent_if_it_is_whole() {
        assert_eq!(number("8.589934592e+09"), Some(8 << 30));
        assert_eq!(["1.5e0", "-1e3", "1e30", "inf", "1.000"].map(number), [None; 5]);
    }

    #[quorate_test_kit::needs(etcd)]
    #[test]
    fn each_flag_in_the_help_of_the_installed_etcd_is_known() {
        let program = quorate_test_kit::programs::etcd().expect("install etcd, or set ETCD_BIN");
        let help = std::process::Command::new(program).arg("--help").output().unwrap();
        let help = String::from_utf8([help.stdout, help.stderr].concat()).unwrap();
        let mut names: Vec<_> = help
            .lines()
            .filter_map(|line| line.strip_prefix("  --")?.split([' ', '=']).next())
            .collect();
        assert!(names.len() > 50, "{help}");
        names.retain(|name| kind_of(MEMBER, name).is_none());
        assert!(names.is_empty(), "{names:?}");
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
            (&["--discovery-endpoints=x"], NO_DISCOVERY),
            (&["--discovery-token=x"], NO_DISCOVERY),
            (&["--data-dir=\"data\""], "a part of --data-dir: remove the quotes"),
            (&["--name='a'"], "a part of --name: remove the quotes"),
            (&["--data-dir=data\u{200b}"], "has an invisible character"),
            (&["--nmae=x"], "there is no flag --nmae"),
            (&["--name", "--data-dir=x"], "--name needs a value"),
            (&["--client-cert-auth", "false"], "takes its value after `=`"),
        ] {
            let Err(Failure::Usage(error)) = flags(arguments, &[]) else { panic!("{arguments:?}") };
            assert!(error.contains(text), "{error}");
        }
    }
}
