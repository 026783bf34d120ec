//! The calls that take work or closures accept them as applications write them: with their own errors, with
//! `async move`, with captured state that changes, and without type annotations. Most of this is checked by compiling.

use quorate::recipes::{Election, Leadership};
use quorate::{ErrorKind, Node, Reason, Session};
use std::error::Error;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::task::JoinSet;

async fn solo() -> (tempfile::TempDir, Node, Session) {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).solo().await.unwrap();
    let session = node.client().session(Duration::from_secs(60)).await.unwrap();
    (dir, node, session)
}

async fn job(name: &str) -> anyhow::Result<usize> {
    tokio::task::yield_now().await;
    Ok(name.len())
}

async fn failing(_: Arc<Leadership>) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::StorageFull, "no space for the report"))
}

async fn borrowing(election: &Election, name: &str) -> anyhow::Result<usize> {
    Ok(election.run_as_leader(name, async |_| job(name).await).await?)
}

#[tokio::test]
async fn run_as_leader_accepts_borrowing_moving_and_mutating_work() -> Result<(), Box<dyn Error>> {
    let (dir, _node, session) = solo().await;
    let (election, report) = (session.election("e"), dir.path().join("report"));

    let with_mixed_errors = async |_| {
        tokio::fs::write(&report, "done").await?;
        session.client().put("k", "v").await?;
        job("a").await?;
        Ok(())
    };
    election.run_as_leader("a", with_mixed_errors).await?;
    assert_eq!(std::fs::read(&report)?, b"done");

    let mut tokens = Vec::new();
    let collecting = election.run_as_leader("a", async |leadership| {
        tokens.push(leadership.token());
        Ok(())
    });
    collecting.await?;
    assert_eq!(tokens.len(), 1);

    assert_eq!(election.run_as_leader("a", |_| async move { job("four").await }).await?, 4);

    let mut tasks = JoinSet::new();
    let (spawned, name, mut terms) = (election.clone(), String::from("owned"), 0);
    tasks.spawn(async move {
        let owning = spawned.run_as_leader("a", async move |leadership| {
            terms += 1;
            anyhow::ensure!(leadership.token().get() > 0, "no token");
            Ok(terms + job(&name).await?)
        });
        anyhow::Ok(owning.await?)
    });
    assert_eq!(borrowing(&election, "borrow").await?, 6);
    assert_eq!(tasks.join_next().await.unwrap()??, 6);
    Ok(())
}

#[tokio::test]
async fn run_as_leader_resigns_and_returns_the_error_when_its_work_fails() {
    let (_dir, _node, session) = solo().await;
    let election = session.election("e");
    let error = election.run_as_leader("a", failing).await.unwrap_err();
    assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::Work, false));
    assert_eq!(error.to_string(), "no space for the report");
    let source = error.source().and_then(|it| it.downcast_ref::<io::Error>());
    assert_eq!(source.map(io::Error::kind), Some(io::ErrorKind::StorageFull));
    assert_eq!(election.leader().await.unwrap(), None);

    let refused = election.run_as_leader("a", async |_| Ok(session.client().put("", "v").await?));
    assert_eq!(*refused.await.unwrap_err().reason(), Reason::EmptyKey);
}

/// The boxed error has a lifetime, which makes it harder for the compiler to prove that a task is `Send`.
#[tokio::test]
async fn work_without_an_error_type_annotation_compiles_and_runs_in_a_spawned_task() {
    let (_dir, _node, session) = solo().await;
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let (election, name) = (session.election("e"), String::from("four"));
        let led = election.run_as_leader("a", async move |_| Ok(job(&name).await?)).await?;
        let ran = session.try_run(async { Ok(job("four").await? + led) }).await?;
        session.client().map("n").try_update("", |_| Ok(Some(ran + "1".parse::<usize>()?))).await
    });
    assert_eq!(tasks.join_next().await.unwrap().unwrap().unwrap(), Some(9));
}

#[tokio::test]
async fn try_run_and_try_update_accept_work_with_application_error_types() -> anyhow::Result<()> {
    let (_dir, _node, session) = solo().await;
    let (lock, leadership) = (session.lock("l").await?, session.election("e").campaign("a").await?);
    let mut runs = 0;
    let counting = lock.try_run(async {
        runs += "2".parse::<usize>()? + job("a").await?;
        Ok(())
    });
    counting.await?;
    assert_eq!(runs, 3);
    assert_eq!(leadership.try_run(async move { Ok(runs + job("a").await?) }).await?, 4);
    let failed = session.try_run(async { "x".parse::<u8>() }).await;
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::Work);

    let texts = session.client().map::<String>("texts/");
    texts.put("n", &"x".to_owned()).await?;
    let mut edits = 0;
    let doubled = texts.try_update("n", |old| {
        edits += 1;
        Ok(Some((old.unwrap_or_default().parse::<u8>()? * 2).to_string()))
    });
    assert_eq!(doubled.await.unwrap_err().kind(), ErrorKind::Work);
    assert_eq!((edits, texts.get("n").await?.as_deref()), (1, Some("x")));
    Ok(())
}

#[derive(Debug, PartialEq)]
struct Declined;

impl fmt::Display for Declined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("declined")
    }
}

impl Error for Declined {}

fn decline() -> anyhow::Result<()> {
    Err(Declined.into())
}

#[tokio::test]
async fn each_call_gives_the_error_of_its_work_back_with_its_type_also_from_anyhow() {
    let app = quorate::testing::app().await.unwrap();
    let (client, session) = (app.client(), app.session().await.unwrap());
    let lock = session.lock("held").await.unwrap();
    let permit = session.semaphore("s", 1).acquire().await.unwrap();
    let leadership = session.election("held").campaign("a").await.unwrap();
    let shards = session.shards("s", 1).settle_after(Duration::ZERO);
    let of_work = [
        app.with_lock("a", async |_| Err::<(), _>(Declined)).await,
        app.with_lock("a", async |_| decline()).await,
        // Here `?` converts the error, before the call sees it.
        app.with_lock("a", async |_| Ok(decline()?)).await,
        session.try_run(async { Ok(decline()?) }).await,
        lock.try_run(async { Ok(decline()?) }).await,
        permit.try_run(async { Ok(decline()?) }).await,
        leadership.try_run(async { Ok(decline()?) }).await,
        session.election("e").run_as_leader("a", async |_| Ok(decline()?)).await,
        shards.own("a", async |_| Ok(decline()?)).await,
    ];
    let of_closures = [
        client.transact(async |_| decline()).await,
        client.transact(async |_| Ok(decline()?)).await,
        client.map("m/").try_update("k", |_| Ok(Some(decline()?))).await.map(drop),
    ];
    for (results, may_have_applied) in [(Vec::from(of_work), true), (Vec::from(of_closures), false)]
    {
        for (number, result) in results.into_iter().enumerate() {
            let error = result.unwrap_err();
            assert_eq!(error.to_string(), "declined", "{number}");
            assert_eq!(error.may_have_applied(), may_have_applied, "{number}");
            assert!(error.source().unwrap().is::<Declined>(), "{number}");
            assert_eq!(error.downcast::<Declined>().unwrap(), Declined, "{number}");
        }
    }
    app.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_loss_says_whether_the_work_has_begun() {
    let (_dir, _node, session) = solo().await;
    let lock = session.lock("l").await.unwrap();
    let permit = session.semaphore("s", 1).acquire().await.unwrap();
    let leadership = session.election("held").campaign("a").await.unwrap();
    let election = session.election("e");
    let runs = async || {
        let (of_session, of_lock, of_permit, of_leader) = tokio::join!(
            session.run(pending::<()>()),
            lock.run(pending::<()>()),
            permit.run(pending::<()>()),
            leadership.run(pending::<()>()),
        );
        [of_session, of_lock, of_permit, of_leader].map(|ran| ran.unwrap_err().may_have_applied())
    };
    let lead_and_close = async || {
        let closing = async |_| {
            session.clone().close().await?;
            pending::<quorate::Result<()>>().await
        };
        election.run_as_leader("a", closing).await.unwrap_err().may_have_applied()
    };
    assert_eq!(tokio::join!(runs(), lead_and_close()), ([true; 4], true));
    assert_eq!(tokio::join!(runs(), lead_and_close()), ([false; 4], false));
}
