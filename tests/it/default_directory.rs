//! A solo service without a chosen data directory, in several working directories.
//!
//! The test starts itself again, because the working directory belongs to the whole process.

use quorate::App;
use std::path::Path;
use std::process::Command;

/// Only the child process has this variable.
const IS_CHILD: &str = "STARTS_SOLO";

#[tokio::main]
async fn count_starts() {
    let counted = async {
        let app = App::from_env("shop")?.start().await?;
        let starts = app.client().counter("starts").add(1).await?;
        app.shutdown().await.map(|()| starts)
    };
    match counted.await {
        Ok(starts) => eprintln!("start {starts}"),
        Err(error) => eprintln!("{error}"),
    }
}

/// Runs the present test again in the working directory `dir`, and returns what it says.
fn start_in(dir: &Path, home: &Path, variables: &[(&str, &str)]) -> String {
    std::fs::create_dir_all(dir).unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([std::thread::current().name().unwrap(), "--exact", "--nocapture"]);
    command.env_clear().env(IS_CHILD, "").env("QUORATE_SOLO", "true").env("HOME", home);
    let output = command.envs(variables.iter().copied()).current_dir(dir).output().unwrap();
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn an_empty_or_misspelled_variable_makes_no_default_directory_but_an_existing_one_is_used() {
    if std::env::var_os(IS_CHILD).is_some() {
        return count_starts();
    }
    let root = tempfile::tempdir().unwrap();
    let start = |variables: &[(&str, &str)]| start_in(root.path(), "/dev/null".as_ref(), variables);
    let slips = [
        ("QUORATE_DATA_DIR", ""),
        ("QUORATE_DATADIR", "volume"),
        ("QUORATE_DATA_PATH", "volume"),
        ("QUORATE_DATA_DIRECTORY", "volume"),
    ];
    let replica = [("QUORATE_SOLO", "false"), ("QUORATE_PEERS", "127.0.0.1:1")];
    for slip in slips {
        for refusal in [start(&[slip]), start(&[slip, replica[0], replica[1]])] {
            assert!(refusal.contains(slip.0) && refusal.contains("container loses"), "{refusal}");
        }
    }
    assert!(!root.path().join("quorate-data").exists());

    assert_eq!(start(&[slips[2], ("QUORATE_DATA_DIR", "volume")]), "start 1\n");
    // Kubernetes sets these for a service named quorate-data.
    let of_kubernetes = [("QUORATE_DATA_PORT", "tcp://a:1"), ("QUORATE_DATA_SERVICE_HOST", "a")];
    assert_eq!(start(&of_kubernetes), "start 1\n");
    assert_eq!(start(&[slips[0]]), "start 2\n");
    assert_eq!(start(&[slips[1]]), "start 3\n");
}

#[test]
fn a_second_working_directory_is_refused_unless_it_has_data_or_a_directory_is_chosen() {
    if std::env::var_os(IS_CHILD).is_some() {
        return count_starts();
    }
    let root = tempfile::tempdir().unwrap();
    let start = |dir: &str, home: &Path, variables: &[(&str, &str)]| {
        start_in(&root.path().join(dir), home, variables)
    };
    let home = &root.path().join("home");
    // Without a home that it can write, the service keeps no note, like the release before.
    assert_eq!(start("old", Path::new("/dev/null"), &[]), "start 1\n");
    assert_eq!(start("one", home, &[]), "start 1\n");

    let refusal = start("two", home, &[]);
    assert!(refusal.contains("one/quorate-data/shop, and would begin with empty"), "{refusal}");
    assert!(!root.path().join("two/quorate-data").exists());
    assert_eq!(start("one", home, &[]), "start 2\n");
    assert_eq!(start("old", home, &[]), "start 2\n");
    assert_eq!(
        start("two", home, &[("QUORATE_DATA_DIR", "../one/quorate-data/shop")]),
        "start 3\n"
    );
    assert_eq!(start("two", home, &[("QUORATE_DATA_DIR", "own")]), "start 1\n");

    std::fs::remove_dir_all(root.path().join("one")).unwrap();
    assert_eq!(start("three", home, &[]), "start 1\n");
}
