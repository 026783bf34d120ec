//! The rollouts of `docs/old-lock.md`, with two processes and an advisory lock.

use super::{connect, number};
use quorate::{Client, KeyRange};
use quorate_test_kit::{ChildProcess, Postgres, Signal, eventually, free_address, needs, until};
use std::process::Command;
use tempfile::TempDir;

/// Counts the pairs of terms in which one has begun before the other's last step.
const OVERLAPS: &str = "
    WITH terms AS (SELECT min(number) AS first, max(number) AS last FROM steps GROUP BY term)
    SELECT count(*) FROM terms a, terms b WHERE a.first < b.first AND b.first < a.last";

struct Process {
    child: ChildProcess,
    release: i64,
    address: String,
}

struct Deployment {
    /// The oldest comes first.
    processes: Vec<Process>,
    db: tokio_postgres::Client,
    postgres: Postgres,
    dir: TempDir,
}

impl Deployment {
    /// Starts two processes of the release 0.
    async fn start() -> Self {
        let postgres = Postgres::new().await;
        postgres.execute("CREATE TABLE steps (number bigserial, term integer, release bigint)");
        let db = connect(&postgres).await;
        let dir = tempfile::tempdir().unwrap();
        let mut deployment = Self { processes: Vec::new(), db, postgres, dir };
        deployment.add(0).await;
        deployment.add(0).await;
        deployment
    }

    /// Returns when the new process contends, and the work has gone on beside it.
    async fn add(&mut self, release: i64) {
        let address = free_address();
        let dir = self.dir.path().join(address.replace([':', '.'], "-"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-example-old-lock"));
        command.env_clear().env("RELEASE", release.to_string());
        command.env("DATABASE_URL", self.postgres.url());
        command.env("QUORATE_ANCHOR", self.postgres.url()).env("QUORATE_PERMIT", "6s");
        command.env("QUORATE_ANCHOR_KEY", quorate_test_kit::SECRET);
        command.env("QUORATE_LISTEN", &address).env("QUORATE_DATA_DIR", &dir);
        let child = ChildProcess::with_log(&mut command, &dir.with_extension("log"));
        until("the process is ready", || child.log().contains("the rollout may go on")).await;

        if release >= 2 {
            let client = Client::connect([&address]).await.unwrap();
            let earlier = self.processes.iter().filter(|process| process.release >= 2).count();
            eventually("the process campaigns", async || {
                let candidates = client.range(KeyRange::prefix("quorate/election/relay/")).await;
                candidates.is_ok_and(|page| page.entries.len() > earlier)
            })
            .await;
        } else {
            until("the process contends", || child.log().contains("asking for the old lock")).await;
        }
        self.processes.push(Process { child, release, address });
        self.works().await;
    }

    /// Replaces one process at a time, and starts the new one first.
    async fn roll_to(&mut self, release: i64) {
        for _ in 0..2 {
            self.add(release).await;
            let mut old = self.processes.remove(0);
            old.child.signal(Signal::TERM);
            let status = old.child.ended().await;
            // The release 0 handles no signal.
            assert!(status.success() || old.release == 0, "{status}");
            self.works().await;
        }
        let latest = "SELECT release FROM steps ORDER BY number DESC LIMIT 1";
        assert_eq!(number(&self.db, latest).await, release);
        assert_eq!(number(&self.db, OVERLAPS).await, 0, "two leaders on the way to {release}");
    }

    async fn works(&self) {
        let steps = async || number(&self.db, "SELECT count(*) FROM steps").await;
        let before = steps().await;
        eventually("the work goes on", async || steps().await >= before + 10).await;
    }
}

#[needs(postgres)]
#[tokio::test]
async fn one_process_works_at_a_time_through_three_releases_and_back() {
    let mut deployment = Deployment::start().await;
    deployment.roll_to(1).await;
    let client = Client::connect([&deployment.processes[0].address]).await.unwrap();
    eventually("the group serves", async || client.get("any key").await).await;

    for release in [2, 3, 2, 1] {
        deployment.roll_to(release).await;
    }
    deployment.postgres.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_jump_from_the_old_lock_to_quorate_alone_has_two_leaders() {
    let mut deployment = Deployment::start().await;
    assert_eq!(number(&deployment.db, OVERLAPS).await, 0);

    deployment.add(3).await;
    eventually("two processes work", async || number(&deployment.db, OVERLAPS).await > 0).await;
    deployment.postgres.stop().await;
}
