//! `NodeOptions`: read from variables and with serde, refused with the name of the option, and passed on to the node.

use crate::bad_input::refused;
use crate::kit::alone::is_alone;
use crate::kit::{HEARTBEAT, addresses};
use futures::future::join_all;
use quorate::{App, Client, ErrorKind, Node, NodeOptions, Reason, Result, Tls};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fmt::{Debug, Write};
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Reads variables whose names are given without their prefix.
pub(crate) fn read(variables: &[(&str, &str)]) -> Result<NodeOptions> {
    let named = variables.iter().map(|(name, value)| (format!("QUORATE_{name}"), value));
    NodeOptions::from_vars("QUORATE_", named)
}

pub(crate) fn one(name: &str, value: &str) -> NodeOptions {
    read(&[(name, value)]).unwrap()
}

pub(crate) fn parse(file: Value) -> Result<NodeOptions, String> {
    serde_json::from_value(file).map_err(|error| error.to_string())
}

#[track_caller]
pub(crate) fn bad_option<T: Debug>(result: Result<T>, texts: &[&str]) -> String {
    let error = refused(result, ErrorKind::InvalidInput, "");
    assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error:?}");
    let said = error.to_string();
    texts.iter().for_each(|text| assert!(said.contains(text), "{said:?} does not say {text:?}"));
    said
}

/// Files that have every option between them, in the spelling in which options are written.
fn every_option() -> [Value; 6] {
    [
        json!({
            "data_dir": "data", "log_dir": "log", "listen": "0.0.0.0:7401", "advertise": "a:7401",
            "form": ["a:7401", "b:7401", "c:7401"], "group_name": "Jobs", "cacert": "ca.pem", "cert": "a.pem",
            "key": "a.key", "member_names": ["a", "b"], "anonymous_clients": true, "tls_optional": true,
            "heartbeat": "150ms",
            "patience": "2m", "slow_request": "never", "quota": 3_u64 << 30, "map_size": 64_000_000_000_u64,
            "max_client_connections": 2000,
            "snapshot_every": 500, "snapshot_rate": 20 << 20, "keep_history": "7days", "hold_format_level": true,
            "display_name": "North", "client_addresses": ["https://a:2379", "http://[::1]:2379"],
        }),
        json!({ "data_dir": "data", "join": ["a:7401"], "plaintext": true, "keep_revisions": 9 }),
        json!({ "data_dir": "data", "solo": true, "keep_all_history": true }),
        json!({
            "data_dir": "data", "peers": ["jobs:7401"], "expect": 3, "voters": 5, "learners": 2, "zone": "north",
            "host_id": "rack-7", "anchor": "kubernetes:jobs", "permit": "15s",
            "durable_folder": true, "accept_data_loss": true, "leave_within": "5s",
        }),
        json!({ "anchor_key_file": "key", "policy_file": "policy.json", "time_to_live": "9s", "stop_within": "1m" }),
        json!({ "secret_file": "secret", "require_auth": true, "new_group": "staging" }),
    ]
}

#[test]
fn every_option_parses_the_same_from_a_variable_and_from_json_and_serializes_back() {
    for file in every_option() {
        let options = parse(file.clone()).unwrap();
        assert_eq!(serde_json::to_value(&options).unwrap(), file);
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            Value::Array(items) => Vec::from_iter(items.iter().filter_map(Value::as_str)).join(","),
            other => other.to_string(),
        };
        let variables = file.as_object().unwrap().iter();
        let variables =
            variables.map(|(name, it)| (format!("JOBS_{}", name.to_uppercase()), text(it)));
        assert_eq!(NodeOptions::from_vars("JOBS", variables).unwrap(), options);
    }
    assert_eq!(serde_json::to_value(NodeOptions::default()).unwrap(), json!({}));
}

#[test]
fn every_option_configures_the_node_builder_like_its_builder_method() {
    let expected = [
        Node::builder("data")
            .log_dir("log")
            .listen("0.0.0.0:7401")
            .advertise("a:7401")
            .group_name("Jobs")
            .display_name("North")
            .client_addresses(["https://a:2379", "http://[::1]:2379"])
            .heartbeat(Duration::from_millis(150))
            .patience(Duration::from_secs(120))
            .slow_request(Duration::MAX)
            .quota(3 << 30)
            .map_size(64_000_000_000)
            .snapshot_every(500)
            .snapshot_rate(20 << 20)
            .max_client_connections(2000)
            .keep_history(Duration::from_secs(7 * 86_400))
            .hold_format_level(),
        Node::builder("data").plaintext().keep_revisions(9),
        Node::builder("data").keep_all_history(),
    ];
    for (mut file, expected) in every_option().into_iter().zip(expected) {
        let of_tls = ["cacert", "cert", "key", "member_names", "anonymous_clients", "tls_optional"];
        file.as_object_mut().unwrap().retain(|field, _| !of_tls.contains(&field.as_str()));
        let builder = parse(file).unwrap().builder().unwrap();
        assert_eq!(format!("{builder:?}"), format!("{expected:?}"));
    }
}

#[test]
fn the_options_for_certificates_make_the_same_settings_as_the_methods_of_tls() {
    let tls = Tls::new("ca.pem").identity("a.pem", "a.key").member_names(["a", "b"]);
    let expected = Node::builder("data").tls(tls.anonymous_clients().optional());
    let [file, ..] = every_option();
    let [found, expected] = [parse(file).unwrap().builder().unwrap(), expected]
        .map(|builder| format!("{builder:?}").split_once("encryption").unwrap().1.to_owned());
    assert_eq!(found, expected);
}

#[tokio::test]
async fn a_setter_overrides_the_options_and_its_error_names_no_variable() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let options = read(&[("DATA_DIR", data), ("KEEP_HISTORY", "1h"), ("JOIN", "127.0.0.1:1")]);
    let builder = options.unwrap().builder().unwrap();
    bad_option(builder.clone().keep_revisions(0).solo().await, &["`keep_revisions` is \"0\""]);
    builder.keep_revisions(5).solo().await.unwrap().shutdown().await.unwrap();
}

#[test]
fn the_options_documentation_has_a_row_for_every_option() {
    let page = include_str!("../../docs/options.md");
    let all = parse(json!({ "?": 1 })).unwrap_err();
    let names: Vec<&str> = all.split('`').skip(3).step_by(2).collect();
    assert!(names.len() > 20, "{all}");
    for name in names {
        // The serialized options lack these two.
        let is_secret = matches!(name, "secret" | "anchor_key");
        let is_tested = every_option().iter().any(|file| file.get(name).is_some());
        assert!(is_tested || is_secret, "{name} is not tested");
        let start = format!("| `{name}` | `QUORATE_{}` |", name.to_uppercase());
        assert!(page.lines().any(|line| line.starts_with(&start)), "no row for {name}");
    }
}

#[test]
fn option_values_parse_the_same_regardless_of_spaces_case_and_units() {
    let same: &[(&str, &str, &[&str])] = &[
        ("DATA_DIR", "My Data", &[" My Data\r", "\u{feff}My Data "]),
        ("PLAINTEXT", "true", &["TRUE", "Yes\r\n", "on", "1"]),
        ("HEARTBEAT", "1500ms", &["1.5s", "1500 MS", "1s 500ms", "1.5 Seconds", "1_500ms"]),
        ("KEEP_HISTORY", "90m", &["1h30m", "1.5H", "90 min", "5400s"]),
        ("SLOW_REQUEST", "never", &["Never", "OFF"]),
        ("QUOTA", "1610612736", &["1.5GiB", "1536 mib", "1536Mi", "1_610_612_736 B"]),
        ("QUOTA", "8000000000", &["8GB", "8 gb", "8000MB"]),
        ("QUOTA", "2010000", &["2.01MB"]),
        ("SNAPSHOT_RATE", "16MiB", &["16MiB/s", "16777216"]),
        ("SNAPSHOT_EVERY", "20000", &["20_000", "20000\r"]),
        ("FORM", "a:1,b:1", &["a:1, b:1,", "http://a:1 b:1\r"]),
        ("CLIENT_ADDRESSES", "[::1]:1,b:1", &["[::1]:1 b:1\r", " [\"[::1]:1\", \"b:1\"] "]),
        ("MEMBER_NAMES", "a,b", &[" a , b ", "[a, b]"]),
    ];
    for (name, clean, typed) in same {
        assert_ne!(one(name, clean), NodeOptions::default());
        typed.iter().for_each(|it| assert_eq!(one(name, it), one(name, clean), "{name}={it:?}"));
    }
    for off in ["false", "False", "NO", "off", " 0"] {
        assert_eq!(one("PLAINTEXT", off), NodeOptions::default());
    }
    let names = [("\u{feff}QUORATE_SOLO ", "true"), ("export QUORATE_QUOTA", "2MiB")];
    let file = parse(json!({ "Solo": "yes", "quota": 2 << 20, "data-dir": null })).unwrap();
    assert_eq!(NodeOptions::from_vars("QUORATE_", names).unwrap(), file);
    assert_eq!(parse(json!({ "form": "a:1, b:1" })).unwrap(), one("FORM", "a:1,b:1"));
}

#[test]
fn odd_sizes_and_durations_are_serialized_without_rounding() {
    let mut options = NodeOptions::default();
    options.quota = Some((3 << 30) + 1);
    options.map_size = Some(u64::MAX);
    options.patience = Some(Duration::new(400 * 86_400 + 1, 1));
    assert_eq!(parse(serde_json::to_value(&options).unwrap()).unwrap(), options);
}

#[test]
fn a_value_with_quotes_is_refused_and_not_shown() {
    for name in ["SECRET", "ANCHOR", "CERT", "FORM", "HEARTBEAT", "SOLO", "DETECT_EXITS"] {
        for value in ["\"hunter2\"\r", "'hunter2'", "“hunter2”", "\"hunter2\" # old", "\"\""] {
            let said = bad_option(read(&[(name, value)]), &[name, "without quotes"]);
            assert!(!said.contains("hunter2"), "{said}");
        }
    }
    let login = [("QUORATE_ENDPOINTS", "127.0.0.1:1"), ("QUORATE_TOKEN_FILE", "\"token\"")];
    bad_option(App::from_vars("shop", login), &["QUORATE_TOKEN_FILE", "without quotes"]);
}

#[test]
fn a_removed_option_fails_with_its_replacement_unless_it_asks_for_what_always_happens() {
    #[derive(Debug, serde::Deserialize)]
    struct Settings {
        #[serde(flatten)]
        options: NodeOptions,
    }
    let removed = [
        ("detect_exits", json!(true), json!(false), "QUORATE_TIME_TO_LIVE=1s"),
        ("refound_after", json!("2m"), json!("never"), "quorate refound"),
        ("strict_identities", json!(false), json!(true), "always strict"),
        ("revisions_from_clock", json!(false), json!(true), "begins its revisions at the clock"),
    ];
    for (field, refused, harmless, advice) in removed {
        let name = format!("QUORATE_{}", field.to_uppercase());
        let variable = |value: &Value| [(&name, value.to_string().replace('"', ""))];
        bad_option(NodeOptions::from_vars("QUORATE_", variable(&refused)), &[&name, advice]);
        bad_option(App::from_vars("shop", variable(&refused)), &[&name, advice]);
        let settings = |value| serde_json::from_value::<Settings>(json!({ field: value }));
        assert!(parse(json!({ field: &refused })).unwrap_err().contains(advice));
        assert!(settings(refused).unwrap_err().to_string().contains(advice));

        let unset = NodeOptions::default();
        assert_eq!(NodeOptions::from_vars("QUORATE_", variable(&harmless)).unwrap(), unset);
        assert_eq!(settings(harmless).unwrap().options, unset);
        assert_eq!(parse(json!({ field: null })).unwrap(), unset);
    }
}

#[test]
fn an_empty_value_means_unset_and_the_last_of_repeated_variables_wins() {
    for empty in ["", " ", "\r", "\u{feff}"] {
        let names = ["DATA_DIR", "FORM", "JOIN", "CERT", "HEARTBEAT", "QUOTA", "SOLO", "LISTEN"];
        assert_eq!(read(&names.map(|name| (name, empty))).unwrap(), NodeOptions::default());
        let file = json!({ "form": [empty], "join": [], "cert": empty, "quota": null });
        assert_eq!(parse(file).unwrap(), NodeOptions::default());
    }
    let options = read(&[("FORM", "a:1"), ("QUOTA", "?"), ("FORM", ""), ("QUOTA", "1GiB")]);
    assert_eq!(options.unwrap(), one("QUOTA", "1GiB"));
}

#[test]
fn the_error_for_an_invalid_value_names_the_option_the_value_and_the_accepted_values() {
    let wrong = [
        ("heartbeat", "200", "ambiguous: add a unit, such as 200ms or 200s"),
        ("heartbeat", "fast", "like 200ms"),
        ("heartbeat", "-1s", "like 200ms"),
        ("heartbeat", "1 5s", "like 200ms"),
        ("heartbeat", "1,5s", "like 200ms"),
        ("heartbeat", "1.2.3s", "like 200ms"),
        ("heartbeat", "5ms", "20ms to 10s"),
        ("patience", "18446744073709551615s 1000000000ns", "like 200ms"),
        ("patience", "999999999999999999999999999999999999999d", "like 200ms"),
        ("patience", "0", "add a unit"),
        ("patience", "1h 30", "like 200ms"),
        ("patience", "1h 5M", "minutes or months"),
        ("keep_history", "1M", "minutes or months"),
        ("keep_history", "1ms", "at least one second"),
        ("keep_revisions", "0", "at least one revision"),
        ("quota", "8G", "ambiguous: write 8GiB for powers of 1024, or 8GB"),
        ("quota", "8,000", "like 512MiB"),
        ("quota", "99999999TiB", "like 512MiB"),
        ("quota", "8 g", "ambiguous"),
        ("quota", "1,5GiB", "like 512MiB"),
        ("quota", "18446744073709551616", "like 512MiB"),
        ("quota", "8", "at least 1048576 bytes"),
        ("map_size", "1048576", "the minimum is 16777216 bytes"),
        ("max_client_connections", "0", "the minimum is 16"),
        ("snapshot_rate", "1024", "the minimum is 1048576 bytes a second"),
        ("snapshot_every", "0", "the minimum is 1"),
        ("snapshot_every", "20k", "a whole number"),
        ("plaintext", "maybe", "true or false"),
        ("listen", "7401", "host:port"),
        ("form", "nowhere", "port"),
        ("data_dir", "~/data", "write the whole path"),
        ("member_names", ",", "a.example.com"),
    ];
    for (field, value, accepted) in wrong {
        let name = field.to_uppercase();
        bad_option(read(&[(&name, value)]), &[&format!("QUORATE_{name} "), value, accepted]);
        let said = parse(json!({ field: value })).unwrap_err();
        assert!(
            [&format!("`{field}` "), value, accepted].iter().all(|it| said.contains(it)),
            "{said}"
        );
    }
    let bytes = [(OsStr::new("QUORATE_DATA_DIR"), OsStr::from_bytes(b"\xff"))];
    bad_option(NodeOptions::from_vars("QUORATE_", bytes), &["QUORATE_DATA_DIR", "UTF-8"]);
}

#[test]
fn a_file_with_an_unknown_field_or_a_wrong_type_is_refused() {
    let wrong = [
        (json!({ "hartbeat": "1s" }), "unknown field `hartbeat`, expected one of `data_dir`"),
        (json!({ "data_dir": "a", "data-dir": "b" }), "duplicate field `data_dir`"),
        (json!({ "heartbeat": 200 }), "`heartbeat` is \"200\", which is ambiguous"),
        (json!({ "heartbeat": { "secs": 1 } }), "for `heartbeat`"),
        (json!({ "quota": -1 }), "`quota` is \"-1\", which is not a size"),
        (json!({ "log_dir": false }), "`log_dir` is \"false\", which is not a text"),
        (json!({ "form": [7401] }), "a text in the list `form`"),
        (json!({ "form": "a:1", "join": "b:1" }), "`form` is \"a:1\" and `join` is \"b:1\""),
    ];
    for (file, text) in wrong {
        let said = parse(file).unwrap_err();
        assert!(said.contains(text), "{said:?} does not say {text:?}");
    }
}

#[test]
fn an_option_error_reveals_neither_a_private_key_nor_a_password() {
    let key = "-----BEGIN PRIVATE KEY-----\nsecret\n-----END PRIVATE KEY-----";
    let said = bad_option(read(&[("KEY", key)]), &["QUORATE_KEY", "write the path"]);
    assert!(!said.contains("secret"), "{said}");
    let said = bad_option(read(&[("JOIN", "http://me:secret@a:1")]), &["QUORATE_JOIN"]);
    assert!(!said.contains("secret"), "{said}");
}

#[test]
fn options_that_exclude_each_other_are_refused() {
    let pairs = [
        [("FORM", "a:1"), ("JOIN", "b:1")],
        [("FORM", "a:1"), ("SOLO", "true")],
        [("JOIN", "a:1"), ("SOLO", "true")],
        [("JOIN", "a:1"), ("PEERS", "b:1")],
        [("KEEP_HISTORY", "1h"), ("KEEP_REVISIONS", "5")],
        [("KEEP_REVISIONS", "5"), ("KEEP_ALL_HISTORY", "true")],
        [("CACERT", "ca.pem"), ("PLAINTEXT", "true")],
    ];
    for pair in pairs {
        let [one, other] = pair.map(|(name, value)| format!("QUORATE_{name} is {value:?}"));
        bad_option(read(&pair), &[&one, &other, "unset one"]);
    }
    let mut changed = one("FORM", "a:1");
    changed.solo = true;
    bad_option(changed.builder(), &["QUORATE_FORM", "QUORATE_SOLO"]);
}

#[tokio::test]
async fn a_wrong_or_missing_option_of_a_replica_is_named_in_the_error() {
    for (name, value) in [("VOTERS", "4"), ("LEARNERS", "17"), ("EXPECT", "0"), ("EXPECT", "1001")]
    {
        bad_option(read(&[(name, value)]), &[&format!("QUORATE_{name} is {value:?}")]);
    }
    let dir = tempfile::tempdir().unwrap();
    let mut set = vec![("DATA_DIR", dir.path().to_str().unwrap())];
    let needed = [
        ("PEERS", "127.0.0.1:1"),
        ("EXPECT", "3"),
        ("GROUP_NAME", "jobs"),
        ("LISTEN", "127.0.0.1:1"),
    ];
    for (name, value) in needed {
        let started = read(&set).unwrap().start_replica().await;
        bad_option(started, &[&format!("QUORATE_{name} is not set")]);
        set.push((name, value));
    }
    bad_option(read(&set).unwrap().start().await, &["QUORATE_PEERS", "start_replica"]);
    bad_option(one("ZONE", "north").builder(), &["QUORATE_ZONE", "QUORATE_PEERS"]);
}

#[tokio::test]
async fn a_missing_required_option_is_named_in_the_error_and_no_data_directory_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    bad_option(one("SOLO", "true").start().await, &["QUORATE_DATA_DIR is not set"]);
    bad_option(NodeOptions::default().start().await, &["`data_dir` is not set"]);
    type Variables<'a> = &'a [(&'a str, &'a str)];
    let missing: [(Variables<'_>, &[&str]); 6] = [
        (&[("SOLO", "false")], &["QUORATE_FORM", "QUORATE_JOIN", "QUORATE_SOLO"]),
        (&[("JOIN", "127.0.0.1:1")], &["QUORATE_LISTEN is not set"]),
        (&[("FORM", "127.0.0.1:1"), ("LISTEN", "0.0.0.0:1")], &["0.0.0.0:1", "QUORATE_ADVERTISE"]),
        (&[("SOLO", "1"), ("CERT", "a.pem"), ("KEY", "a.key")], &["QUORATE_CACERT is not set"]),
        (&[("SOLO", "1"), ("CACERT", "ca.pem"), ("CERT", "a.pem")], &["QUORATE_KEY is not set"]),
        (&[("SOLO", "1"), ("MEMBER_NAMES", "a")], &["QUORATE_MEMBER_NAMES asks for TLS"]),
    ];
    for (variables, texts) in missing {
        let mut options = read(variables).unwrap();
        options.data_dir = Some(data.clone());
        bad_option(options.start().await, texts);
        assert!(!data.exists());
    }
    let open = [("DATA_DIR", data.to_str().unwrap()), ("SOLO", "1"), ("LISTEN", "0.0.0.0:0")];
    refused(read(&open).unwrap().start().await, ErrorKind::InvalidInput, "QUORATE_PLAINTEXT");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_configured_by_environment_variables_form_and_join_a_tls_group() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(2));
    let file = |name: &str| format!("{}/tests/outside/tls/{name}", env!("CARGO_MANIFEST_DIR"));
    let member = |number: usize, start: &str| {
        let data = dir.path().join(number.to_string());
        let options = read(&[
            ("DATA_DIR", data.to_str().unwrap()),
            ("LISTEN", &addresses[number]),
            (start, &addresses[0]),
            ("CACERT", &file("ca.pem")),
            ("CERT", &file("member.pem")),
            ("KEY", &file("member.key")),
        ]);
        options.unwrap()
    };
    let founder = member(0, "FORM").start().await.unwrap();
    let learner = member(1, "JOIN").start().await.unwrap();
    learner.ready().await.unwrap();
    let tls = Tls::new(file("ca.pem")).identity(file("client.pem"), file("client.key"));
    let client = Client::builder().endpoints([&addresses[1]]).tls(tls).connect().await.unwrap();
    let members = client.members().await.unwrap();
    assert_eq!(members.iter().map(|it| it.is_voter).collect::<Vec<_>>(), [true, false]);
    learner.shutdown().await.unwrap();
    founder.shutdown().await.unwrap();
}

#[test]
fn the_futures_of_node_options_start_and_backup_from_folder_are_send() {
    fn is_send(_: impl Future + Send) {}
    is_send(NodeOptions::default().start());
    is_send(quorate::admin::Backup::from_folder("data", None, Vec::new()));
}

/// Collects the warnings of this process.
#[derive(Clone, Default)]
pub(crate) struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    pub(crate) fn install() -> Self {
        let warnings = Self::default();
        let subscriber = tracing_subscriber::registry().with(warnings.clone());
        tracing::subscriber::set_global_default(subscriber).unwrap();
        warnings
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl<S: tracing::Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() == tracing::Level::WARN {
            let mut text = String::new();
            event.record(&mut |_: &tracing::field::Field, it: &dyn Debug| {
                write!(text, "{it:?}").unwrap()
            });
            self.0.lock().unwrap().push(text);
        }
    }
}

#[test]
fn only_a_name_that_is_nearly_an_option_is_warned_about() {
    if !is_alone("options::only_a_name_that_is_nearly_an_option_is_warned_about") {
        return;
    }
    let warnings = Warnings::install();
    let warned = |name: &str| {
        assert_eq!(
            NodeOptions::from_vars("QUORATE_", [(name, "secret")]).unwrap(),
            NodeOptions::default()
        );
        warnings.take()
    };
    let near = [
        ("QUORATE_FROM", "FORM"),
        ("QUORATE_DATADIR", "DATA_DIR"),
        ("QUORATE_HARTBEET", "HEARTBEAT"),
        ("QUORATE_HEARTBEAT_MS", "HEARTBEAT"),
        ("QUOROATE_LISTEN", "LISTEN"),
        ("quorate_join", "JOIN"),
    ];
    for (name, meant) in near {
        let text = format!(
            "the variable {name} is not an option, and is ignored: the option is QUORATE_{meant}"
        );
        assert_eq!(warned(name), [text]);
    }
    let others = "PORT PORT_7401_TCP PORT_7401_TCP_ADDR SERVICE_HOST SERVICE_PORT JOIN_PORT ENDPOINTS TIMEOUT LOG";
    let others = others.split(' ').map(|name| format!("QUORATE_{name}"));
    for name in others.chain(["PATH".to_owned(), "#QUORATE_SOLO".to_owned(), String::new()]) {
        assert_eq!(warned(&name), [""; 0]);
    }
}

#[test]
fn from_env_reads_the_environment_of_the_process() {
    const TEST: &str = "options::from_env_reads_the_environment_of_the_process";
    if crate::kit::alone::is_alone_by(
        "env",
        &["QUORATE_QUOTA=5GiB", "QUORATE_PORT=tcp://a:1"],
        TEST,
    ) {
        assert_eq!(NodeOptions::from_env().unwrap().quota, Some(5 << 30));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_even_number_of_founders_is_warned_about_at_the_first_start() {
    if !is_alone("options::an_even_number_of_founders_is_warned_about_at_the_first_start") {
        return;
    }
    let (warnings, dir) = (Warnings::install(), tempfile::tempdir().unwrap());
    let (two, three) = (addresses(2), addresses(3));
    for (founders, expected) in [(&two, 2), (&two, 0), (&three, 0)] {
        let form = |address: &String| {
            let builder = Node::builder(dir.path().join(address)).heartbeat(HEARTBEAT);
            builder.listen(address).form(founders.clone())
        };
        let nodes: Vec<Node> =
            join_all(founders.iter().map(form)).await.into_iter().map(Result::unwrap).collect();
        nodes[0].ready().await.unwrap();
        for node in nodes {
            node.shutdown().await.unwrap();
        }
        let mut warned = warnings.take();
        warned.retain(|text| text.contains("run an odd number of voters"));
        assert_eq!(warned.len(), expected, "{warned:?}");
    }
}

#[test]
fn a_secret_excludes_certificates_and_plain_text_and_is_never_quoted() {
    for other in ["PLAINTEXT", "CACERT", "SECRET_FILE", "ANONYMOUS_CLIENTS"] {
        let said = bad_option(read(&[("SECRET", "hunter2"), (other, "true")]), &["exclude", other]);
        assert!(!said.contains("hunter2"), "{said}");
    }
    assert!(!format!("{:?}", one("SECRET", "hunter2")).contains("hunter2"));
}

#[test]
fn a_policy_file_is_json_in_any_spelling() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let options =
        read(&[("DATA_DIR", "data"), ("POLICY_FILE", file.path().to_str().unwrap())]).unwrap();
    let text = "\u{feff}{\"users\": [{\"name\": \"ann\"}]}\r\n";
    for bytes in [text.into(), Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes))] {
        std::fs::write(&file, bytes).unwrap();
        assert!(format!("{:?}", options.builder().unwrap()).contains("\"ann\""));
    }
    std::fs::write(&file, "[[users]]").unwrap();
    bad_option(options.builder(), &["QUORATE_POLICY_FILE", "export --json"]);
}

#[test]
fn serialized_options_have_no_secret_and_no_password() {
    let serialized = |variables: &[(&str, &str)]| json!(read(variables).unwrap());
    assert_eq!(serialized(&[("SECRET", "hunter2"), ("ANCHOR_KEY", "hunter2")]), json!({}));
    for (address, shown) in [
        ("postgres://ann:hunter2@db:5432/shop?a=b", json!("postgres://ann@db:5432/shop?a=b")),
        ("postgres://ann@db/shop?password_file=p", json!("postgres://ann@db/shop?password_file=p")),
        ("host=db user=ann", json!("host=db user=ann")),
        ("postgres://ann:hun@ter2@db/shop", Value::Null),
        ("postgres://ann:hunter2?@db/shop", Value::Null),
        ("postgres://db/shop?user=ann&Password=hunter2", Value::Null),
        ("host=db password = 'hunter2' user=ann", Value::Null),
    ] {
        assert_eq!(serialized(&[("ANCHOR", address)])["anchor"], shown, "{address}");
    }
}

#[test]
fn a_misspelled_option_for_security_fails_unless_it_is_harmless() {
    for (name, meant) in [
        ("SECRTE", "QUORATE_SECRET,"),
        ("SECRET_PATH", "QUORATE_SECRET_FILE,"),
        ("SECRET_KEY", "QUORATE_SECRET,"),
        ("CA_CERT", "QUORATE_CACERT,"),
        ("TLS_CERT_FILE", "QUORATE_CERT,"),
        ("REQUIRES_AUTH", "QUORATE_REQUIRE_AUTH,"),
        ("ANCHORKEY", "QUORATE_ANCHOR_KEY,"),
    ] {
        assert!(!bad_option(read(&[(name, "hunter2")]), &[name, meant]).contains("hunter2"));
    }
    read(&[("SECRET2", "part"), ("SECRET", "whole")]).unwrap();
    read(&[("SECRTE", ""), ("HEARTBEET", "1s")]).unwrap();
    // Kubernetes sets the first two for a service named quorate, and the command reads the others.
    for name in ["PORT", "SERVICE_HOST", "USER", "PASSWORD_FILE", "TOKEN_FILE", "WATCH_KEY"] {
        read(&[(name, "value")]).unwrap();
    }
    NodeOptions::from_vars("", [("KEYS", "of another program")]).unwrap();
}
