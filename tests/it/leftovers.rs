//! Comments, variables and quotes that a loader of variables has left in the options, and words with two meanings.

use crate::options::{bad_option, one, parse, read};
use quorate::admin::Backup;
use quorate::{Node, NodeOptions};
use serde_json::json;
use std::time::Duration;

#[test]
fn a_path_option_with_a_comment_or_unexpanded_variable_is_refused_in_env_and_file() {
    let leftovers = [
        ("data  # on the SSD", "a comment"),
        ("data\t#SSD", "a comment"),
        ("data ; SSD", "a comment"),
        ("data // SSD", "a comment"),
        (" # not set", "a comment"),
        ("$HOME/data", "a variable"),
        ("data/${POD}", "a variable"),
        ("data/$(POD)", "a variable"),
        ("data/`hostname`", "a variable"),
        ("data/{{ name }}", "a variable"),
        ("%APP_DATA%\\jobs", "a variable"),
        ("%S/jobs", "a variable"),
        ("jobs-%i", "a variable"),
        ("~jobs/data", "the whole path"),
        ("data QUORATE_SOLO=true", "its own line"),
        ("data/\"jobs\"/1", "a quote"),
        ("data\u{200b}", "an invisible character"),
        ("data;", "a separator"),
        ("data \\", "a separator"),
        ("None", "leave the value empty"),
        ("off", "leave the value empty"),
    ];
    for field in ["data_dir", "log_dir"] {
        for (value, why) in leftovers {
            let name = field.to_uppercase();
            let options = read(&[("DATA_DIR", "data"), (&name, value)]).unwrap();
            bad_option(options.builder(), &[&format!("QUORATE_{name} is"), "ambiguous", why]);
            let mut file = json!({ "data_dir": "data" });
            file[field] = value.into();
            bad_option(parse(file).unwrap().builder(), &[&format!("`{field}` is"), why]);
        }
    }
    for path in ["My Data", "a#1", "host$/data", "100%", "a%20b", "Bob's", "a~", "a=b", "./off"] {
        assert!(one("DATA_DIR", path).builder().is_ok(), "{path}");
    }
}

#[test]
fn a_name_or_address_option_with_a_comment_or_unexpanded_variable_is_refused() {
    let builder = |name, value| read(&[("DATA_DIR", "data"), (name, value)])?.builder();
    for (name, value) in [
        ("GROUP_NAME", "jobs # production"),
        ("GROUP_NAME", "${GROUP}"),
        ("GROUP_NAME", "shop\u{200b}"),
        ("MEMBER_NAMES", "a.example.com # and localhost"),
        ("CLIENT_ADDRESSES", "http://$(POD):2379"),
        ("LISTEN", "127.0.0.1:7401 # local"),
        ("ADVERTISE", "${POD}.jobs:7401"),
        ("FORM", "a:1,b:1 # c:1"),
        ("JOIN", "%SEED%:7401"),
        ("SOLO", "true # for now"),
        ("QUOTA", "2GiB # small"),
    ] {
        bad_option(builder(name, value), &[&format!("QUORATE_{name} ")]);
    }
    assert!(builder("DISPLAY_NAME", "rack #2").is_ok());
    assert!(builder("CLIENT_ADDRESSES", "http://[fe80::1%eth0]:2379").is_ok());
    let joining = read(&[("DATA_DIR", "data"), ("GROUP_NAME", "${GROUP}"), ("JOIN", "a:1")]);
    assert!(joining.unwrap().builder().is_ok(), "the group may have that name");
}

#[tokio::test]
async fn a_path_with_a_comment_or_unexpanded_variable_is_accepted_only_if_it_holds_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let [data, log, restored] = ["data # SSD", "$LOG", "$NEW"].map(|it| dir.path().join(it));
    let mut options = read(&[("SOLO", "true"), ("GROUP_NAME", "jobs # live")]).unwrap();
    (options.data_dir, options.log_dir) = (Some(data.clone()), Some(log.clone()));
    bad_option(options.start().await, &["QUORATE_DATA_DIR", "a comment"]);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    // A script that starts the service may create the directory from the same variable.
    std::fs::create_dir(&data).unwrap();
    bad_option(options.start().await, &["QUORATE_DATA_DIR", "a comment"]);

    // An earlier version has passed the values on as they were.
    let node = Node::builder(&data).log_dir(&log).group_name("jobs # live").solo().await.unwrap();
    node.client().put("key", "value").await.unwrap();
    let mut backup = Vec::new();
    node.backup(&mut backup).await.unwrap();
    node.shutdown().await.unwrap();
    let file = dir.path().join("backup");
    std::fs::write(&file, backup).unwrap();
    Backup::restore(&file, &restored).await.unwrap();

    for (data, log) in [(data, Some(log)), (restored, None)] {
        (options.data_dir, options.log_dir) = (Some(data), log);
        let node = options.start().await.unwrap();
        assert_eq!(node.client().get("key").await.unwrap().unwrap().value, "value");
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_quoted_path_or_group_name_is_refused_also_for_an_existing_member() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    Node::builder(data).group_name("jobs").solo().await.unwrap().shutdown().await.unwrap();
    let plain = read(&[("SOLO", "true"), ("DATA_DIR", data), ("GROUP_NAME", "jobs")]).unwrap();
    for (open, close) in [('"', '"'), ('\'', '\''), ('“', '”')] {
        let quoted = |text: &str| format!("{open}{text}{close}");
        for (name, value) in [("DATA_DIR", data), ("LOG_DIR", data), ("GROUP_NAME", "jobs")] {
            bad_option(read(&[(name, &quoted(value))]), &[name, "without quotes"]);
        }
        // A program that fills in the fields does not pass the reader of variables.
        let mut changed = [plain.clone(), plain.clone(), plain.clone()];
        changed[0].data_dir = Some(quoted(data).into());
        changed[1].log_dir = Some(quoted(data).into());
        changed[2].group_name = Some(quoted("jobs"));
        for options in changed {
            bad_option(options.builder(), &["a quote has become a part"]);
        }
    }
    plain.start().await.unwrap().shutdown().await.unwrap();
}

#[test]
fn a_file_of_variables_gives_the_same_options_or_an_error_that_hides_its_secret() {
    let file = "QUORATE_DATA_DIR=data\nQUORATE_SECRET=hunter2\nQUORATE_QUOTA=1.5GiB\n";
    let load = |file: &str| {
        let variables = file.split('\n').filter_map(|line| line.split_once('='));
        NodeOptions::from_vars("QUORATE_", variables)
    };
    let plain = load(file).unwrap();
    assert_eq!(plain.data_dir, Some("data".into()));
    for same in [format!("\u{feff}{file}"), file.replace('\n', "\r\n"), file.replace('\n', " \n")] {
        assert_eq!(load(&same).unwrap(), plain, "{same:?}");
    }
    for (end, cause) in [("\r", "LF or CRLF"), (" ", "its own line")] {
        let builder = load(&file.replace('\n', end)).and_then(|options| options.builder());
        let said = bad_option(builder, &["QUORATE_DATA_DIR", cause]);
        assert!(!said.contains("hunter2"), "{said}");
    }
}

#[test]
fn an_option_set_to_off_or_never_is_refused_with_advice_if_the_word_is_ambiguous() {
    for word in ["off", "never", "Never\r"] {
        let spellings = ["ambiguous", "QUORATE_KEEP_ALL_HISTORY", "QUORATE_KEEP_REVISIONS"];
        bad_option(read(&[("KEEP_HISTORY", word)]), &spellings);
        let said = parse(json!({ "keep_history": word })).unwrap_err();
        assert!(said.contains("`keep_all_history`") && said.contains("`keep_revisions`"), "{said}");
    }
    bad_option(read(&[("PATIENCE", "off")]), &["ambiguous", "0s", "never"]);
    assert_eq!(one("PATIENCE", "never").patience, Some(Duration::MAX));

    let mut longest = NodeOptions::default();
    longest.keep_history = Some(Duration::MAX);
    assert_eq!(parse(serde_json::to_value(&longest).unwrap()).unwrap(), longest);
}
