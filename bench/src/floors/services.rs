//! The trials of `floors` that time what an `App` starts, and the commands that list it.

use super::work::{Start, Timing, Work};
use crate::store::Result;
use quorate::recipes::{Config, Schedule};
use quorate::{App, Client, KeyRange, Node};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// The process in which trials run.
pub(super) struct Host {
    pub(super) client: Client,
    pub(super) node: Option<Node>,
    pub(super) dir: PathBuf,
    pub(super) members: Vec<String>,
}

impl Host {
    /// A remote service in the process of the remote client, and otherwise a solo one.
    pub(super) async fn start_app(&self) -> Result<App> {
        let dir = self.dir.join(format!("solo-{}", fastrand::u64(..)));
        let variables = match self.node {
            Some(_) => vec![
                ("QUORATE_SOLO", "true".to_owned()),
                ("QUORATE_DATA_DIR", dir.display().to_string()),
            ],
            None => vec![("QUORATE_ENDPOINTS", self.members.join(","))],
        };
        let app = App::from_vars("bench", variables)?.start().await?;
        app.ready().await?;
        Ok(app)
    }

    async fn run_command(&self, arguments: &[&str]) -> Result {
        let program = std::env::current_exe()?.with_file_name("quorate");
        let mut command = Command::new(&program);
        let output = command.args(arguments).env("QUORATE_ENDPOINTS", self.members.join(","));
        let output = output.output().await.map_err(|error| {
            format!("cannot run {}: {error}. Use `make measure ONLY=floors`", program.display())
        })?;
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).into()),
        }
    }
}

pub(super) async fn run(host: &Host, start: Start, work: &Work) -> Result<Timing> {
    // The commands would also list the names of earlier trials.
    host.client.delete(KeyRange::prefix("quorate/")).await?;
    let app = host.start_app().await?;
    let mut _settings = Vec::new();
    match start {
        Start::SettingsBesideElections => {
            lead(&app, work).await?;
            until_reported(&app, "quorate/work-report/", work).await?;
        }
        Start::JobsCommand => {
            let hourly = Schedule::every(Duration::from_secs(3600))?;
            for name in names(work) {
                app.spawn_job(name, hourly.clone(), (), async |(), _| Ok::<_, quorate::Error>(()));
            }
            until_reported(&app, "quorate/work-report/", work).await?;
        }
        Start::ConfigStatusCommand => {
            _settings = open_settings(&app, work).await?;
            until_reported(&app, "quorate/config-use/", work).await?;
        }
        Start::Shards | Start::Elections => {}
    }
    let began = Instant::now();
    match start {
        Start::Shards => own_shards(&app, work).await?,
        Start::Elections => lead(&app, work).await?,
        Start::SettingsBesideElections => {
            _settings = open_settings(&app, work).await?;
        }
        Start::JobsCommand => host.run_command(&["jobs"]).await?,
        Start::ConfigStatusCommand => host.run_command(&["config", "status"]).await?,
    }
    let seconds = began.elapsed().as_secs_f64();
    app.shutdown().await?;
    Ok(Timing { seconds, operations: work.size, ..Timing::default() })
}

fn names(work: &Work) -> impl Iterator<Item = String> {
    (0..work.size).map(|number| format!("{}-{number}", work.name))
}

async fn open_settings(app: &App, work: &Work) -> Result<Vec<Config<String>>> {
    let mut settings = Vec::new();
    for name in names(work) {
        settings.push(app.config(name, work.value()).await?);
    }
    Ok(settings)
}

/// Returns when each election has begun its work.
async fn lead(app: &App, work: &Work) -> Result {
    let begun = Arc::new(Semaphore::new(0));
    for name in names(work) {
        app.spawn_leader(name, Arc::clone(&begun), async |begun, lead| {
            begun.add_permits(1);
            lead.stop_requested().await;
            Ok::<_, quorate::Error>(())
        });
    }
    Ok(begun.acquire_many(work.size.try_into()?).await.map(drop)?)
}

/// Returns when each shard has begun its work.
async fn own_shards(app: &App, work: &Work) -> Result {
    let (begun, count) = (Arc::new(Semaphore::new(0)), work.size.try_into()?);
    app.spawn_shards(&work.name, count, Arc::clone(&begun), async |begun, shard| {
        begun.add_permits(1);
        shard.stop_requested().await;
        Ok::<_, quorate::Error>(())
    });
    Ok(begun.acquire_many(count).await.map(drop)?)
}

async fn until_reported(app: &App, prefix: &str, work: &Work) -> Result {
    let reports = KeyRange::prefix(prefix);
    while app.client().range(reports.clone()).count_only().await?.count < work.size as u64 {
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
