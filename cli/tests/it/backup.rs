//! Tests of `backup`, `inspect`, `restore` and `recover`.

use crate::kit::{Group, Running, quorate, run, wait_for};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::process::Command;

fn names_in(dir: &str) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn backup_is_verified_never_overwritten_silently_and_restored() {
    let group = Group::start(1);
    let (dir, file) = (group.path("backups"), group.path("backups/state"));
    group.run(&["backup", &file]).exits(1, "cannot write into");
    fs::create_dir(&dir).unwrap();
    group.run(&["backup", &dir, "--force"]).exits(2, "not a regular file");
    group.run(&["put", "a", "1"]).ok();
    let saved = group.run(&["backup", &file, "--json"]).ok().json();
    assert!(saved["keys"] == 1 && saved["is_current"] == true, "{saved}");

    group.run(&["put", "b", "2"]).ok();
    group.run(&["backup", &file]).exits(2, "--force");
    let unused = group.free_address();
    group
        .run(&["backup", &file, "--force", "--endpoints", &unused, "--timeout", "1ms"])
        .exits(4, "");
    let inspect = || run(&mut quorate(&["inspect", &file, "--json"]));
    assert_eq!(inspect().ok().json()["state_hash"], saved["state_hash"]);
    group.run(&["backup", &file, "--force"]).ok();
    assert_eq!(inspect().ok().json()["keys"], 2);

    // `env` undoes a `nohup` above the test.
    for (signal, code) in [(Signal::TERM, 143), (Signal::HUP, 129)] {
        let backup = group.command(&["backup", &format!("{file}2"), "--endpoints", &unused]);
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(backup.get_program()).args(backup.get_args());
        let waiting = Running::start(&mut command);
        wait_for("the temporary file", || (names_in(&dir).len() == 2).then_some(()));
        waiting.signal(signal);
        waiting.finish().exits(code, "");
        assert_eq!(names_in(&dir), ["state"]);
    }

    let restore = |dir: &Path| run(quorate(&["restore", &file]).arg(dir));
    let new = Group::start_with(1, false, |dir| {
        assert!(restore(dir).ok().stdout.contains("Next steps"));
        restore(dir).exits(2, "");
    });
    let read = new.run(&["get", "b", "--json"]).ok().json();
    assert_eq!(read["entries"][0]["value"], "2");

    let mut bytes = fs::read(&file).unwrap();
    bytes.pop();
    fs::write(&file, bytes).unwrap();
    inspect().exits(1, "byte");
    restore(Path::new(&group.path("from damaged"))).exits(1, "byte");
}

#[test]
fn force_renames_a_file_that_is_no_earlier_backup_of_the_group() {
    let [old, new] = [1, 1].map(Group::start);
    let (dir, file) = (old.path("backups"), old.path("backups/Mon.backup"));
    fs::create_dir(&dir).unwrap();
    old.run(&["put", "a", "1"]).ok();
    let group = old.run(&["backup", &file, "--json"]).ok().json()["group"].clone();
    let (bytes, kept) = (fs::read(&file).unwrap(), format!("{file}.{}", group.as_str().unwrap()));

    new.run(&["backup", &file, "--force"]).exits(0, &format!("is kept as {kept}"));
    new.run(&["backup", &file, "--force"]).ok();
    assert_eq!(names_in(&dir).len(), 2);
    assert_eq!(run(&mut quorate(&["inspect", &file, "--json"])).ok().json()["keys"], 0);

    for (content, name) in
        [(&bytes[..], format!("{kept}.2")), (&bytes[..99], format!("{file}.unknown"))]
    {
        fs::write(&file, content).unwrap();
        new.run(&["backup", &file, "--force"]).ok();
        assert_eq!(fs::read(name).unwrap(), content);
    }
    assert_eq!(fs::read(&kept).unwrap(), bytes);
}

#[test]
fn each_restore_of_one_backup_goes_on_above_the_one_before_and_warns_of_nothing() {
    let first = Group::start(1);
    let file = first.path("state");
    first.run(&["backup", &file]).ok();
    let put =
        |group: &Group| group.run(&["put", "a", "1", "--json"]).ok().json()["revision"].as_u64();
    let mut revisions = vec![put(&first)];
    for size in [3, 1] {
        revisions.push(put(&Group::start_with(size, false, |dir| {
            let restored = run(quorate(&["restore", &file]).arg(dir)).ok();
            assert!(!restored.stderr.contains("warning"), "{restored:?}");
        })));
    }
    assert!(revisions.is_sorted_by(|earlier, later| earlier < later), "{revisions:?}");
}

#[test]
fn group_without_a_majority_is_backed_up_only_if_a_stale_file_is_allowed_and_is_recovered() {
    let mut group = Group::start(3);
    group.run(&["put", "a", "kept"]).ok();
    // The linearizable read makes this member apply the write.
    group.run(&["get", "a", "--endpoints", &group.members[0].address]).ok();
    group.kill(1);
    group.kill(2);
    let backup = |name: &str, flags: &[&str]| {
        run(group.command(&["backup", &group.path(name), "--timeout", "3s"]).args(flags))
    };
    backup("online", &[]).exits(4, "no majority answers").exits(4, "--allow-stale");
    assert!(!Path::new(&group.path("online")).exists());
    let online = backup("online", &["--json", "--allow-stale"]);
    let online = online.exits(0, "no majority answers").json();
    assert!(online["keys"] == 1 && online["is_current"] == false, "{online}");
    fs::write(group.path("newer"), "kept").unwrap();
    backup("newer", &["--force"]).exits(4, "was not written");
    backup("newer", &["--force", "--allow-stale"]).exits(4, "is kept");
    assert_eq!(fs::read(group.path("newer")).unwrap(), b"kept");

    let (old, file) = (group.path("member-0"), group.path("recovered"));
    let recover = |old: &str, new: &Path, flags: &[&str]| {
        run(quorate(&["recover", old, "--into"]).arg(new).args(flags))
    };
    let unused = group.path("unused");
    recover(&old, Path::new(&unused), &[]).exits(1, "stop that member");
    group.kill(0);
    recover(&old, Path::new(&old), &[]).exits(2, "name a new one");
    recover(&old, &Path::new(&old).join("a/new"), &[]).exits(2, "name a new one");
    recover(&old, Path::new(&unused), &["--backup", &group.path("online")]).exits(2, "exists");
    let mistyped = recover(&group.path("mistyped"), Path::new(&unused), &[]);
    assert!(mistyped.code != Some(0) && mistyped.stderr.contains("mistyped"), "{mistyped:?}");
    assert!(!Path::new(&unused).exists() && !Path::new(&group.path("mistyped")).exists());

    let three = Group::start_with(3, false, |dir| match Path::new(&file).exists() {
        false => {
            assert!(recover(&old, dir, &["--backup", &file]).ok().stdout.contains("restore"))
        }
        true => drop(run(quorate(&["restore", &file]).arg(dir)).ok()),
    });
    let one = Group::start_with(1, false, |dir| {
        assert_eq!(recover(&old, dir, &["--json"]).ok().json()["backup"]["keys"], 1);
        assert!(names_in(dir.to_str().unwrap()).iter().all(|it| !it.contains("backup")));
    });
    for new in [three, one] {
        assert_eq!(new.run(&["get", "a", "--value-only"]).ok().stdout, "kept");
        let written = new.run(&["put", "b", "new", "--json"]).ok().json();
        assert!(written["revision"].as_u64() > Some(1_000_000_000));
    }
}

#[test]
fn recover_asks_for_its_purpose_while_the_old_group_runs() {
    let mut group = Group::start(3);
    group.run(&["put", "a", "1"]).ok();
    group.kill(0);
    let recover = |new: &str, flags: &[&str]| {
        run(quorate(&["recover", &group.path("member-0"), "--into", &group.path(new)]).args(flags))
    };
    recover("asked", &[]).exits(2, "--replace-group").exits(2, "--trial");
    assert!(!Path::new(&group.path("asked")).exists());
    assert!(recover("trial", &["--trial"]).ok().stdout.contains("goes on beside it"));
    assert!(recover("new", &["--replace-group"]).ok().stdout.contains("It stops only if"));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_log_directory_of_its_own_is_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let [data, log, new] = ["data", "log", "a/b/new"].map(|it| dir.path().join(it));
    let node = quorate::Node::builder(&data).log_dir(&log).solo().await.unwrap();
    node.client().put("a", "1").await.unwrap();
    node.shutdown().await.unwrap();
    let mut command = quorate(&["recover", "--json"]);
    let recovered = run(command.arg(&data).arg("--log-dir").arg(&log).arg("--into").arg(&new));
    assert_eq!(recovered.ok().json()["backup"]["keys"], 1);
}
