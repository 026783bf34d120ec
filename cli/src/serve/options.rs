//! Collects the options of a member from a file, the environment and flags. A later source wins.
//!
//! Each value becomes a variable for `NodeOptions::from_vars`, so the library alone parses and checks them. Its errors
//! name variables, and [`Sources::explain`] puts in the flag or the field that the operator has written.

use crate::failure::Failure;
use crate::{input, syntax};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};
use quorate::{NodeOptions, Reason};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

const PREFIX: &str = "QUORATE_";
const FILE_BYTES_MAX: usize = 1 << 20;
/// The value name of a flag that needs no value.
const SWITCH: &str = "BOOL";

/// The field, the name of its value, and its help.
type Flag = (&'static str, &'static str, &'static str);

#[rustfmt::skip]
const FLAGS: [(&str, &[Flag]); 4] = [
    ("Member", &[
        ("data_dir", "DIR", "The data directory"),
        ("log_dir", "DIR", "A directory of its own for the log"),
        ("listen", "ADDRESS", "The address for members and clients [default with --solo: 127.0.0.1:7401]"),
        ("advertise", "ADDRESS", "The address at which the others reach this member"),
        ("group_name", "NAME", "Members with different names refuse each other"),
        ("display_name", "NAME", "The name of this member in `quorate status`"),
        ("client_addresses", "URLS", "Further addresses for the profile of this member"),
        ("anonymous_clients", SWITCH, "With TLS: accept clients without a certificate"),
        ("tls_optional", SWITCH, "With TLS: also use plain text, while a group moves to TLS"),
        ("policy_file", "FILE", "The users and roles of each new group, as `auth export` writes them"),
        ("require_auth", SWITCH, "Serve no client while authentication is off"),
    ]),
    ("Group (exactly one)", &[
        ("solo", SWITCH, "Be a group of one"),
        ("form", "ADDRESSES", "Found a group: all founders, the same at every start"),
        ("join", "ADDRESSES", "Join the group of these members, as a learner"),
        ("peers", "ADDRESSES", "Be one of these replicas, which manage their group themselves"),
    ]),
    ("With --peers", &[
        ("expect", "NUMBER", "How many replicas it takes to found a group"),
        ("voters", "NUMBER", "How many replicas vote: 3 or 5"),
        ("learners", "NUMBER", "How many further replicas keep a copy"),
        ("zone", "NAME", "The zone of this replica"),
        ("host_id", "NAME", "The machine on which this replica runs"),
        ("durable_folder", SWITCH, "The data directory outlives this process"),
        ("accept_data_loss", SWITCH, "Let a rollout replace processes that do not answer, with their data"),
        ("leave_within", "TIME", "How long a replica that stops may take to leave"),
    ]),
    ("Tuning", &[
        ("heartbeat", "TIME", "The interval of heartbeats, the same on all members"),
        ("patience", "TIME", "How long a start waits for other members"),
        ("slow_request", "TIME", "Log requests that take longer"),
        ("quota", "SIZE", "The maximum size of keys, history and leases"),
        ("map_size", "SIZE", "The address space for the state"),
        ("snapshot_every", "ENTRIES", "Compact the log after this many entries"),
        ("snapshot_rate", "RATE", "The maximum rate at which snapshots are sent"),
        ("max_client_connections", "COUNT", "How many connections of clients the member accepts"),
        ("keep_history", "TIME", "Keep the history for this time"),
        ("keep_revisions", "NUMBER", "Keep this many revisions instead"),
        ("keep_all_history", SWITCH, "Keep all history instead"),
        ("hold_format_level", SWITCH, "Keep the way back to the old version open"),
    ]),
];

/// Removed options keep a hidden flag, so that the library can say what replaces them.
const REMOVED: [(&str, &str); 3] =
    [("detect_exits", SWITCH), ("refound_after", "TIME"), ("revisions_from_clock", SWITCH)];

/// The options whose flags every command has.
const GLOBAL: [&str; 6] = ["secret_file", "cacert", "cert", "key", "member_names", "plaintext"];

fn fields() -> impl Iterator<Item = &'static str> {
    let shown = FLAGS.iter().flat_map(|(_, flags)| *flags).map(|flag| flag.0);
    shown.chain(GLOBAL).chain(REMOVED.map(|(field, _)| field))
}

fn variable(field: &str) -> String {
    format!("{PREFIX}{}", field.to_ascii_uppercase())
}

fn long(field: &str) -> String {
    field.replace('_', "-")
}

fn flag_of(field: &'static str, value: &'static str) -> Arg {
    let arg = Arg::new(field).long(long(field)).value_name(value);
    let arg = arg.value_parser(value_parser!(OsString));
    match value {
        SWITCH => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        _ => arg,
    }
}

/// The flags that were given, by their fields.
#[derive(Debug)]
pub(super) struct Flags(BTreeMap<&'static str, OsString>);

impl clap::Args for Flags {
    fn augment_args(command: Command) -> Command {
        let shown = FLAGS.into_iter().flat_map(|(heading, flags)| {
            flags.iter().map(move |&(field, value, help)| {
                flag_of(field, value).help(help).help_heading(heading)
            })
        });
        command.args(shown).args(REMOVED.map(|(field, value)| flag_of(field, value).hide(true)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |field| {
            let id = if field == "key" { "key_file" } else { field };
            matches.value_source(id).filter(|it| *it == ValueSource::CommandLine)?;
            Some((field, matches.get_raw(id)?.collect::<Vec<_>>().join(",".as_ref())))
        };
        Ok(Self(fields().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

/// For each variable: how the operator has written the option, or else its flag.
pub(super) struct Sources(BTreeMap<String, String>);

pub(super) fn read(flags: Flags, file: Option<&Path>) -> Result<(NodeOptions, Sources), Failure> {
    let flag = |field| format!("--{}", long(field));
    let mut sources = Sources(fields().map(|field| (variable(field), flag(field))).collect());
    let mut values = BTreeMap::new();
    let mut set = |variable: String, value: OsString, source: String| {
        // An empty value overrides no other, but the library has to see it: it refuses an empty secret.
        if !value.to_string_lossy().trim().is_empty() || !values.contains_key(&variable) {
            sources.0.entry(variable.clone()).and_modify(|it| *it = source);
            values.insert(variable, value);
        }
    };
    if let Some(path) = file {
        for (field, value) in read_file(path)? {
            set(
                variable(&field),
                text_of(&value).into(),
                format!("`{field}` in {}", input::name_of(path)),
            );
        }
    }
    // The library gets all variables, so that it can warn about misspelled names.
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().trim().to_owned();
        set(name.clone(), value, name);
    }
    for (field, value) in flags.0 {
        set(variable(field), value, flag(field));
    }
    let options = NodeOptions::from_vars(PREFIX, values).map_err(|it| sources.explain(it))?;
    let options = options.anchors(quorate_anchors::open);
    let policy = options.policy_file.as_deref().map(crate::auth::file::read).transpose()?;
    Ok((policy.into_iter().fold(options, NodeOptions::initial_policy), sources))
}

/// The fields that a file in TOML or JSON sets.
fn read_file(path: &Path) -> Result<Map<String, Value>, Failure> {
    let text = input::text(path, "options", FILE_BYTES_MAX)?;
    // The library checks the file. The values are taken as written, because serialized options
    // lack their secrets.
    let fields = parse::<NodeOptions>(&text).and_then(|_| parse::<Map<String, Value>>(&text));
    let fields = fields.map_err(|why| input::unreadable(path, "options", why))?;
    let named = |(field, value): (String, _)| (field.trim().replace('-', "_"), value);
    Ok(fields.into_iter().filter(|(_, value)| !value.is_null()).map(named).collect())
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    if syntax::is_json(text) {
        syntax::check_json(text)?;
        return serde_json::from_str(text).map_err(|error| error.to_string());
    }
    let table = syntax::parse_toml(text)?;
    table.try_into().map_err(|error: toml::de::Error| error.message().to_owned())
}

fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

impl Sources {
    /// Turns an error about the options, or that of a start, into the operator's words.
    pub(super) fn explain(&self, error: quorate::Error) -> Failure {
        match error.reason() {
            Reason::BadOption { .. } => {
                let is_gap = |it: char| !it.is_ascii_uppercase() && it != '_';
                let rename = |part: &str| {
                    let (name, gap) = part.split_at(part.trim_end_matches(is_gap).len());
                    [self.0.get(name).map_or(name, String::as_str), gap].concat()
                };
                Failure::usage(
                    error.to_string().split_inclusive(is_gap).map(rename).collect::<String>(),
                )
            }
            Reason::PlaintextRefused { address } => Failure::usage(format!(
                "{address} is not loopback: set QUORATE_SECRET, give --cacert, --cert and --key, or allow unencrypted traffic with --plaintext"
            )),
            Reason::IncarnationRefused { .. } => Failure::from(error)
                .hint("start it with --join in place of --form, and then run `quorate replace`"),
            _ => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_option_of_the_library_has_a_flag() {
        let error = serde_json::from_str::<NodeOptions>(r#"{"?":1}"#).unwrap_err().to_string();
        let expected: BTreeSet<_> = error.split('`').skip(3).step_by(2).collect();
        let of_app = ["time_to_live", "stop_within", "new_group"];
        // Arguments are not secret, and the address of an anchor can have a password.
        let mut flags: BTreeSet<_> = fields()
            .chain(["anchor", "anchor_key", "anchor_key_file", "permit", "secret"])
            .chain(of_app)
            .collect();
        for (field, _) in REMOVED {
            flags.remove(field);
        }
        assert_eq!(flags, expected);
    }
}
