//! A worker: a remote client that keeps the names of its own tenants in a file.

use super::Tenant;
use quorate::{App, MapChange, MapCursor};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The cursor is in the same file as the tenants, so no crash can separate them.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    cursor: Option<MapCursor>,
    tenants: BTreeMap<String, String>,
    fresh_starts: u32,
}

pub(crate) async fn run(app: App) -> anyhow::Result<()> {
    let name = std::env::var("NAME")?;
    let file = PathBuf::from(format!("{name}.json"));
    let mut saved: Saved = match file.try_exists()? {
        true => serde_json::from_slice(&tokio::fs::read(&file).await?)?,
        false => Saved::default(),
    };
    let registration = app.session().await?.register("worker", &name).await?;
    let mut watch = app.client().map::<Tenant>("tenants/").watch().resume(saved.cursor).await?;
    loop {
        let batch = tokio::select! {
            batch = watch.recv() => batch?,
            () = app.stopping() => return Ok(registration.leave().await?),
        };
        for change in batch.changes {
            match change {
                MapChange::Reset => saved.tenants.clear(),
                MapChange::Synced => saved.fresh_starts += 1,
                MapChange::Put(entry) if entry.value.worker.as_ref() == Some(&name) => {
                    saved.tenants.insert(entry.key, entry.value.name);
                }
                MapChange::Put(entry) => drop(saved.tenants.remove(&entry.key)),
                MapChange::Delete(id) => drop(saved.tenants.remove(&id)),
                // The tenant may have moved, so the worker stops serving it. A release that can read
                // the entry gets it when it resumes from this cursor.
                MapChange::Unreadable(id, error) => {
                    eprintln!("the tenant {id} is not served: {error}");
                    saved.tenants.remove(&id);
                }
            }
        }
        saved.cursor = Some(batch.cursor);
        tokio::fs::write(file.with_extension("new"), serde_json::to_vec(&saved)?).await?;
        tokio::fs::rename(file.with_extension("new"), &file).await?;
    }
}
