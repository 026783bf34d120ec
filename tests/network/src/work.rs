//! What members and remote clients do: they campaign, write, read and watch, and report what they believe.

use crate::report::{log, now};
use quorate::recipes::Leadership;
use quorate::{Client, Event, KeyRange, KeyValue, Op, Result, Revision};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const COUNTER: &str = "d/counter";
/// The time between two writes of one kind.
const PAUSE: Duration = Duration::from_secs(3);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("only text is written")
}

/// Works until the client fails. `sessions` is the number of sessions beside the one of the election.
pub async fn serve(client: Client, name: String, election: &str, (ttl, sessions): (Duration, u32)) {
    let unique = format!("{name}.{}", std::process::id());
    for _ in 0..sessions {
        tokio::spawn(canary(client.clone(), ttl));
    }
    let campaign = async {
        let session = loop {
            match client.session(ttl).await {
                Err(error) if error.is_retryable() => {}
                session => break session?,
            }
        };
        let (client, election) = (client.clone(), election.to_owned());
        session
            .election(&election)
            .run_as_leader(name, async move |leadership| work(&client, &election, leadership).await)
            .await
    };
    let done = tokio::select! {
        done = campaign => done,
        done = watch(&client) => done,
        () = put(&client, &unique) => Ok(()),
        () = increment(&client, &unique) => Ok(()),
        () = read(&client, PAUSE / 2) => Ok(()),
    };
    log!("failed {done:?}");
}

/// The work of a leader: an action outside of the group every 50 ms, and now and then a fenced write.
async fn work(client: &Client, election: &str, leadership: Arc<Leadership>) -> Result<()> {
    struct Term(String);
    impl Drop for Term {
        fn drop(&mut self) {
            log!("end {}", self.0);
        }
    }
    let term = Term(leadership.token().to_string());
    log!("begin {}", term.0);
    let act = async {
        loop {
            log!("act {}", term.0);
            sleep(ms(50)).await;
        }
    };
    let write = async {
        loop {
            let fenced = Op::put(format!("d/fence/{election}"), term.0.clone());
            if client.txn().when(leadership.held()).then(fenced).await.is_ok_and(|it| !it.succeeded)
            {
                log!("fenced {}", term.0);
            }
            sleep(PAUSE).await;
        }
    };
    tokio::select! { () = act => Ok(()), () = write => Ok(()) }
}

/// Keeps a further session. It shows the losses of processes that do not lead, which the election hides.
async fn canary(client: Client, ttl: Duration) {
    loop {
        if let Ok(session) = client.session(ttl).await {
            log!("session");
            session.lost().await;
            log!("lost");
        }
        sleep(ms(100)).await;
    }
}

async fn put(client: &Client, unique: &str) {
    for number in 0..u64::MAX {
        let (client, key) = (client.clone(), format!("d/put/{unique}.{number}"));
        tokio::spawn(async move {
            match client.put(&key, "x").await {
                Ok(revision) => log!("write {key} x {revision}"),
                Err(error) if error.may_have_applied() => log!("write {key} x unknown"),
                Err(_) => log!("write {key} x no"),
            }
        });
        sleep(PAUSE).await;
    }
}

/// The value of the counter is `COUNT/TAG`, so that each attempt can be found in the history.
async fn increment(client: &Client, unique: &str) {
    for number in 0..u64::MAX {
        if let Ok(old) = client.get(COUNTER).await {
            let count =
                |kv: &KeyValue| text(&kv.value).split('/').next().unwrap().parse::<u64>().unwrap();
            let value = format!("{}/{unique}.{number}", old.as_ref().map_or(0, count) + 1);
            let seen = old.map_or(Revision::from(0), |kv| kv.mod_revision);
            match client.update_if(COUNTER, seen, value.clone()).await {
                Ok(Some(revision)) => log!("write {COUNTER} {value} {revision}"),
                Err(error) if error.may_have_applied() => log!("write {COUNTER} {value} unknown"),
                Ok(None) | Err(_) => log!("write {COUNTER} {value} no"),
            }
        }
        sleep(PAUSE).await;
    }
}

/// Reads without waiting for the read before.
async fn read(client: &Client, pause: Duration) {
    loop {
        let client = client.clone();
        tokio::spawn(async move {
            let sent = now();
            if let Ok(kv) = client.get(COUNTER).await {
                log!("read {sent:.4} {}", kv.map_or(0, |kv| kv.mod_revision.get()));
            }
        });
        sleep(pause).await;
    }
}

async fn watch(client: &Client) -> Result<()> {
    let mut watch = client.watch(KeyRange::prefix("d/")).await?;
    loop {
        watch.recv().await?.events.iter().for_each(|event| log!("seen {}", event.revision()));
    }
}

/// Writes the final state and its history.
pub async fn dump(endpoints: &[&str]) -> Result<()> {
    let client =
        Client::builder().endpoints(endpoints.iter().copied()).plaintext().connect().await?;
    let last = client.put("d/end", "x").await?;
    let state = client.range(KeyRange::prefix("d/")).at(last).await?;
    for kv in &state.entries {
        log!("state {} {} {} {}", text(&kv.key), text(&kv.value), kv.mod_revision, kv.version);
    }
    assert!(!state.more, "one page holds the state");
    let mut history = client.watch(KeyRange::prefix("d/")).from(Revision::from(1)).await?;
    loop {
        for event in history.recv().await?.events {
            if let Event::Put { kv, .. } = event {
                log!("history {} {} {}", text(&kv.key), text(&kv.value), kv.mod_revision);
                if kv.mod_revision == last {
                    return Ok(());
                }
            }
        }
    }
}
