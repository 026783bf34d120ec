//! Stops a fixed member whose group an operator has replaced with `recover`.
//!
//! The lost members can return, and be a majority of the old group. Both groups would then grant the
//! same locks.
//!
//! ```text
//! a restart, or another group at a member's address ─▶ `Locate` ─▶ does that group's id replace ours?
//!                                                                      │ yes
//!                                        no later start ◀── REPLACED ◀─┴─▶ the member stops
//! ```
//!
//! The recovered group calls no one. A member believes only the nodes at its own group's addresses
//! and at its seeds, so a group that runs elsewhere stops nothing.

use super::locator::Locator;
use crate::api::address;
use crate::api::locate::{Locate, Located};
use crate::error::{Fault, Reason};
use crate::lmdb;
use crate::member::local_member::LocalMember;
use crate::raft::directories::private::REPLACED;
use crate::raft::identity::is_replaced_by;
use crate::raft::replication::refusals::Refusals;
use crate::raft::run_blocking;
use futures::future::BoxFuture;
use std::io::ErrorKind::NotFound;
use std::path::Path;
use std::sync::Arc;
use tokio::time::{sleep, timeout};

/// Fails if the member in `dir` has stopped because its `group` was replaced. Without this, it would
/// serve again whenever the recovered group is out of reach.
pub(crate) fn check_not_replaced(dir: &Path, group: u128) -> Result<(), Fault> {
    let path = dir.join(REPLACED);
    match std::fs::read(&path) {
        // The file outlasts the member's other files if an operator deletes those by name.
        Ok(noted) if noted == note(group).as_bytes() => Err(replaced(dir, "a recovered one")),
        Err(error) if error.kind() != NotFound => Err(lmdb::cannot("read", &path)(error)),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// A member that `has_run` before asks at once, to stop before the old group has elected a leader.
pub(crate) fn stop_when_replaced(
    local: Arc<LocalMember>,
    refusals: Refusals,
    seeds: Vec<String>,
    has_run: bool,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if !has_run {
            refusals.other_group().await;
        }
        loop {
            if let Some(address) = find_replacement(&local, &seeds).await {
                return stop(&local, &address).await;
            }
            // An unrelated group can keep an address, and refuse each heartbeat.
            sleep(local.timing.election_max()).await;
            refusals.other_group().await;
        }
    })
}

/// The address of a node whose group replaces that of this member.
async fn find_replacement(local: &LocalMember, seeds: &[String]) -> Option<String> {
    let (own, mut addresses) = (local.addresses.own().unwrap_or_default(), local.other_addresses());
    addresses.extend(seeds.iter().filter(|seed| !address::is_same(seed, &own)).cloned());
    addresses.sort_unstable();
    addresses.dedup();
    let requests = addresses.into_iter().map(|address| (address, Locate::default())).collect();
    let old = local.identity.group;
    let mut replaces =
        |located: &Located| located.callee.group.is_some_and(|new| is_replaced_by(old, new.id));
    let mut locator = Locator::new(local.security.clone(), local.timing);
    let (address, answer) = locator.ask(requests, &mut replaces).await.pop()?;
    replaces(&answer.ok()?).then_some(address)
}

async fn stop(local: &LocalMember, address: &str) {
    let (path, note) = (local.state.dir().join(REPLACED), note(local.identity.group));
    let written = run_blocking(move || lmdb::replace_file(&path, note.as_bytes()));
    // A disk that stalls must not keep the old group working. The next start then asks again.
    if !matches!(timeout(local.timing.election_max(), written).await, Ok(Ok(Ok(())))) {
        tracing::warn!(node = local.identity.node, "cannot write the file {REPLACED}");
    }
    local.state.end_with(replaced(local.state.dir(), &format!("the recovered one at {address}")));
}

fn note(group: u128) -> String {
    format!("{group:032x}\n")
}

fn replaced(dir: &Path, by: &str) -> Fault {
    Fault::from_reason(Reason::GroupMismatch).worded(format!(
        "the group of this member was replaced by {by}: start this node with an empty directory and \
         `join`. To go back to the old group instead, stop the recovered one, and delete {}",
        dir.join(REPLACED).display()
    ))
}
