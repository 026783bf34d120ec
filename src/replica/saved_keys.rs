//! Reads the keys in the anchor's saved state, for a service that no group serves.

use crate::anchor::link::AnchorLink;
use crate::anchor::rules::choose_source;
use crate::client::Client;
use crate::replica::saving::excerpts::keys_of_backup;
use crate::types::{KeyValue, Revision};
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

type KeysAtRevision = Arc<(Revision, BTreeMap<Bytes, KeyValue>)>;
pub(super) type SavedKeysRead = BoxFuture<'static, Option<KeysAtRevision>>;

/// Concurrent calls of the returned function share one read of the store.
pub(super) fn reader(anchor: Arc<AnchorLink>, client: Client) -> impl Fn() -> SavedKeysRead {
    let running = Mutex::new(None::<WeakShared<SavedKeysRead>>);
    move || {
        let mut running = running.lock().ignore_poison();
        let start = || on_own_runtime(Arc::clone(&anchor), client.clone()).boxed().shared();
        let read = running.as_ref().and_then(WeakShared::upgrade).unwrap_or_else(start);
        *running = read.downgrade();
        read.boxed()
    }
}

/// Only tasks on the replica's runtime may call the store.
async fn on_own_runtime(anchor: Arc<AnchorLink>, client: Client) -> Option<KeysAtRevision> {
    let (sender, answer) = oneshot::channel();
    let _task = client.spawn(async move { _ = sender.send(complete_saved_state(&anchor).await) });
    let Some(saved_state) = answer.await.ok()?? else { return Some(Arc::default()) };
    client.run_blocking(move || keys_of_backup(&saved_state)).await.ok()?.ok().map(Arc::new)
}

/// Returns `Some(None)` for a new service, and `None` if the anchor may have lost saved writes.
pub(super) async fn complete_saved_state(anchor: &AnchorLink) -> Option<Option<Bytes>> {
    // A store that has never answered must not delay a read of the member's own data.
    anchor.rules().record()?;
    let (record, _) = anchor.fetch_record().await.ok()??;
    let saved_state = anchor.read_saved_state().await.ok()?;
    choose_source(&record, None, Ok(saved_state.as_ref().map(|saved_state| saved_state.position)))
        .ok()?;
    let is_new =
        record.group.is_none() && !anchor.is_adopting && anchor.rules().check_empty_start().is_ok();
    (saved_state.is_some() || is_new).then(|| saved_state.map(|saved_state| saved_state.data))
}
