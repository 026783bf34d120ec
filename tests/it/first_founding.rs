//! Options with which an existing group goes on, and no new one is founded: a weak secret, and a
//! name from a variable that differs from the program's.

use crate::kit::{HEARTBEAT, addresses, free_address};
use crate::options::{bad_option, parse, read};
use futures::future::{join_all, select_all};
use quorate::admin::{Alarm, Backup};
use quorate::anchor::AnchorSlot;
use quorate::testing::MemoryAnchor;
use quorate::{App, Autopilot, Node, NodeBuilder, NodeOptions, Reason, Result, Tls};
use quorate_test_kit::{SECRET, eventually, until};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

const PATH: &str = "/run/secrets/quorate/group-secret";
const PERMIT: Duration = Duration::from_secs(3);

fn with_secret(dir: &Path, address: &str, secret: &str) -> NodeBuilder {
    let builder = Node::builder(dir).listen(address).group_name("shop").heartbeat(HEARTBEAT);
    builder.tls(Tls::secret(secret))
}

#[tokio::test]
async fn a_weak_secret_founds_no_group_in_any_mode() {
    let dir = tempfile::tempdir().unwrap();
    let new = |name: &str, secret| with_secret(&dir.path().join(name), &free_address(), secret);
    let guessable = "0".repeat(32);
    bad_option(new("solo", PATH).solo().await, &["no group is founded", "QUORATE_SECRET_FILE"]);
    bad_option(new("solo", &guessable).solo().await, &["can be guessed"]);
    new("solo", SECRET).solo().await.unwrap().shutdown().await.unwrap();

    let founders = addresses(3);
    let starts = founders.iter().map(|address| {
        Box::pin(with_secret(&dir.path().join(address), address, PATH).form(&founders))
    });
    bad_option(select_all(starts).await.0, &["looks like a path"]);

    let address = free_address();
    let listed = with_secret(&dir.path().join("listed"), &address, PATH);
    bad_option(listed.autopilot(Autopilot::dns(&address, 1)).await, &["looks like a path"]);

    let anchor = MemoryAnchor::default();
    let autopilot = Autopilot::anchor(anchor.clone()).permit(PERMIT);
    bad_option(new("anchored", PATH).autopilot(autopilot).await, &["looks like a path"]);
    // With a list, only the claim can tell that no peer has the group.
    let adopting = with_secret(&dir.path().join("adopting"), &address, PATH);
    let autopilot = Autopilot::dns(&address, 1).with_anchor(anchor.clone()).permit(PERMIT);
    bad_option(adopting.autopilot(autopilot).await, &["looks like a path"]);
    assert!(anchor.get(AnchorSlot::Backup).is_none());
}

#[tokio::test]
async fn a_group_restarts_and_is_restored_with_a_weak_secret_and_has_an_alarm_until_it_changes() {
    let dir = tempfile::tempdir().unwrap();
    let [data, restored, file, backup] =
        ["data", "restored", "secret", "backup"].map(|name| dir.path().join(name));
    let address = free_address();
    let start = async |data: &Path| {
        let builder = with_secret(data, &address, SECRET).tls(Tls::secret_file(&file));
        builder.solo().await.unwrap()
    };
    let has_alarm = |node: &Node| node.status().alarms.contains(&Alarm::WeakSecret);
    std::fs::write(&file, SECRET).unwrap();
    let node = start(&data).await;
    node.backup(&mut tokio::fs::File::create(&backup).await.unwrap()).await.unwrap();
    node.shutdown().await.unwrap();

    std::fs::write(&file, PATH).unwrap();
    Backup::restore(&backup, &restored).await.unwrap();
    start(&restored).await.shutdown().await.unwrap();
    let node = start(&data).await;
    until("the alarm", || has_alarm(&node)).await;

    std::fs::write(&file, SECRET).unwrap();
    let client = quorate::Client::builder().endpoints([&address]).tls(Tls::secret(SECRET));
    eventually("the new secret", async || client.clone().connect().await.is_ok()).await;
    until("no alarm", || !has_alarm(&node)).await;
}

#[tokio::test]
async fn a_founder_that_has_lost_its_directory_learns_that_and_joins_with_the_weak_secret() {
    let dir = tempfile::tempdir().unwrap();
    let founders = addresses(3);
    let form_all = async |secret| {
        let form =
            |address| with_secret(&dir.path().join(address), address, secret).form(&founders);
        let nodes = join_all(founders.iter().map(String::as_str).map(form)).await;
        let nodes: Vec<_> = nodes.into_iter().map(Result::unwrap).collect();
        nodes[0].client().put("key", "").await.unwrap();
        nodes
    };
    join_all(form_all(SECRET).await.into_iter().map(Node::shutdown)).await;
    let mut nodes = form_all(PATH).await;
    nodes.pop().unwrap().shutdown().await.unwrap();

    let emptied = with_secret(&dir.path().join("emptied"), &founders[2], PATH);
    let error = emptied.clone().form(&founders).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::IncarnationRefused { .. }), "{error}");
    emptied.join(&founders).await.unwrap();
}

#[tokio::test]
async fn a_replica_without_data_recovers_its_group_with_a_weak_secret() {
    let dir = tempfile::tempdir().unwrap();
    let anchor = MemoryAnchor::default();
    let both = format!("{SECRET},{PATH}");
    for (run, secret) in [SECRET, &both, PATH].into_iter().enumerate() {
        let builder = with_secret(&dir.path().join(run.to_string()), &free_address(), secret);
        let replica = builder.autopilot(Autopilot::anchor(anchor.clone()).permit(PERMIT)).await;
        let replica = replica.unwrap();
        assert_eq!(replica.client().counter("runs").add(1).await.unwrap() as usize, run + 1);
        replica.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn an_empty_secret_is_refused_unless_the_options_or_the_program_choose_a_protection() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let solo = |more: &[(&str, &str)]| {
        read(&[&[("SOLO", "true"), ("DATA_DIR", data)][..], more].concat()).unwrap()
    };
    let file = |secret| parse(json!({ "solo": true, "data_dir": data, "secret": secret })).unwrap();
    bad_option(solo(&[("SECRET", " ")]).start().await, &["QUORATE_SECRET is empty"]);
    bad_option(solo(&[("SECRET_FILE", "")]).start().await, &["QUORATE_SECRET_FILE is empty"]);
    bad_option(file(json!("")).start().await, &["`secret` is empty"]);
    let remote = [("QUORATE_ENDPOINTS", "127.0.0.1:1"), ("QUORATE_SECRET", "")];
    bad_option(App::from_vars("shop", remote), &["QUORATE_SECRET is empty"]);

    let pem = |name| format!("{}/tests/outside/tls/{name}", env!("CARGO_MANIFEST_DIR"));
    let [ca, cert, key] = ["ca.pem", "member.pem", "member.key"].map(pem);
    for options in [
        solo(&[("SECRET", ""), ("PLAINTEXT", "true")]),
        solo(&[("SECRET", ""), ("CACERT", &ca), ("CERT", &cert), ("KEY", &key)]),
        solo(&[("SECRET", SECRET), ("SECRET_FILE", "")]),
        file(json!(null)),
    ] {
        options.start().await.unwrap().shutdown().await.unwrap();
    }
    let builder = solo(&[("SECRET", "")]).builder().unwrap();
    builder.tls(Tls::secret(SECRET)).solo().await.unwrap();
}

/// Starts and stops the service `shop`, and returns how often it has run in its group.
async fn run_shop(options: NodeOptions) -> Result<i64> {
    let app = App::from_options("shop", options)?.start().await?;
    let runs = app.client().counter("runs").add(1).await?;
    app.shutdown().await.map(|()| runs)
}

#[tokio::test]
async fn a_name_from_a_variable_founds_a_group_only_on_purpose_and_that_group_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let anchor = MemoryAnchor::default();
    let replica = |more: &[(&str, &str)]| {
        let address = free_address();
        let usual = [("LISTEN", &*address), ("PLAINTEXT", "true"), ("GROUP_NAME", "billing")];
        let mut options = read(&[&usual[..], more].concat()).unwrap().with_anchor(anchor.clone());
        options.data_dir = Some(dir.path().join(&address));
        options.heartbeat = Some(HEARTBEAT);
        options.permit = Some(PERMIT);
        options
    };
    let advice = [r#"QUORATE_GROUP_NAME is "billing""#, "set QUORATE_NEW_GROUP"];
    bad_option(run_shop(replica(&[])).await, &advice);
    bad_option(run_shop(replica(&[("NEW_GROUP", "other")])).await, &advice);
    assert!(anchor.get(AnchorSlot::Record).is_none(), "the anchor is free for the right name");
    assert_eq!(run_shop(replica(&[("NEW_GROUP", "billing")])).await.unwrap(), 1);
    assert_eq!(run_shop(replica(&[])).await.unwrap(), 2);

    let solo = |data: &str, name| {
        let data = dir.path().join(data);
        read(&[("SOLO", "true"), ("DATA_DIR", data.to_str().unwrap()), ("GROUP_NAME", name)])
            .unwrap()
    };
    bad_option(run_shop(solo("one", "billing")).await, &advice);
    assert_eq!(run_shop(solo("one", "shop")).await.unwrap(), 1);
    let mut named_in_code = solo("two", "");
    named_in_code.group_name = Some("billing".to_owned());
    assert_eq!(run_shop(named_in_code).await.unwrap(), 1);
    assert_eq!(run_shop(solo("two", "billing")).await.unwrap(), 2);
}
