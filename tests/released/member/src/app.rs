//! A service that starts from its `QUORATE_` variables, for the test of rolling updates.
//!
//! ```text
//! app SHARED NAME   obeys the orders of rollout.rs, and leads as recipes.rs describes
//! ```
//!
//! `QUORATE_ANCHOR` names a directory.

use crate::anchor::DirectoryAnchor;
use crate::recipes::{Leading, TTL};
use crate::rollout::serve;
use quorate::App;
use quorate::recipes::Leadership;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone)]
struct Candidate {
    shared: PathBuf,
    name: String,
}

pub(crate) async fn run(shared: &Path, name: &str) -> Result<(), Box<dyn Error>> {
    let candidate = Candidate { shared: shared.to_owned(), name: name.to_owned() };
    let builder = App::from_env("rolled")?.time_to_live(TTL);
    let builder = builder.anchors(|dir, _| Ok(Arc::new(DirectoryAnchor(dir.into()))));
    let running = builder.run(async |app| {
        app.spawn_leader("boss", candidate, lead);
        // A rolling update waits for this probe.
        while app.readiness().is_err() {
            sleep(Duration::from_millis(20)).await;
        }
        serve(app.client(), name).await.map_err(|error| error.to_string())
    });
    Ok(running.await?)
}

async fn lead(candidate: Candidate, leadership: Arc<Leadership>) -> quorate::Result<()> {
    let _leading = Leading::begin(&candidate.shared, &candidate.name, &leadership);
    leadership.stop_requested().await;
    Ok(())
}
