//! The queue behind locks and elections. It has the keys of etcd's Go package `concurrency`, so that callers of the
//! services and of that package exclude each other.
//!
//! Each caller has an *entry*: the key `<name>/<its lease in hex>`, attached to that lease. The entry with the lowest
//! create revision is the *first*, and holds the lock or leads. Each other caller waits for the entry before its own.

use super::lease::grant_at_least;
use super::numbers::lease;
use crate::connection::Connection;
use crate::errors::{stopped, to_status, unexpected_result};
use bytes::Bytes;
use quorate::auth::Permission;
use quorate::{
    Client, Compare, ErrorKind, KeyRange, KeyValue, Op, OpResult, Revision, SortBy, TxnOutcome,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

/// The time to live of the lease that a caller gets if it names none. The server does not renew it.
const DEFAULT_TTL_SECONDS: u64 = 60;
const WITHDRAW_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) lease: i64,
    pub(super) created: Revision,
    /// The revision at which this call has written the entry.
    written: Revision,
}

pub(super) fn entries(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

/// Reads the first entry of a queue.
pub(super) fn read_first(name: &[u8]) -> Op {
    Op::range(entries(name)).sort(SortBy::CreateRevision).limit(1)
}

/// The key that the last operation of a transaction, a range, has found.
pub(super) fn found(mut outcome: TxnOutcome) -> Result<Option<KeyValue>, Status> {
    match outcome.results.pop() {
        Some(OpResult::Range(page)) => Ok(page.entries.into_iter().next()),
        _ => Err(unexpected_result()),
    }
}

/// Adds an entry and waits until it is the first. Returns it, and a revision at which it was the first.
///
/// # Cancel safety
/// If the future is dropped, the entry is removed, so that a caller that has given up does not block the queue.
pub(super) async fn wait_for_turn(
    connection: &Connection,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Result<(Entry, Revision), Status> {
    // Check first, so that a denied call leaves no lease behind.
    connection.require(Permission::read_write(entries(&name))).await?;
    let (client, (mut answer, answered)) = (connection.client.clone(), oneshot::channel());
    let shared = Arc::clone(&connection.shared);
    #[expect(
        clippy::disallowed_methods,
        reason = "the task has to outlive this future. It ends with the node at the latest"
    )]
    tokio::spawn(async move {
        let (entry, is_first) = match add(&client, &name, lease, value).await {
            Ok(added) => added,
            Err(error) => return drop(answer.send(Err(error))),
        };
        let turn = tokio::select! {
            biased;
            turn = wait_until_first(&client, &name, &entry, is_first) => turn,
            () = answer.closed() => Err(Status::cancelled("the caller has gone")),
            () = shared.stopping() => {
                // Withdraw before the answer, because the node shuts down once all calls are answered.
                let _ = withdraw(&client, &name, &entry).await;
                Err(stopped())
            }
        };
        let has_failed = turn.is_err();
        if answer.send(turn.map(|revision| (entry.clone(), revision))).is_err() || has_failed {
            // If the entry stayed, it would get the lock, and no caller would release it. So outlast an outage.
            while withdraw(&client, &name, &entry).await.is_err_and(|error| error.is_retryable()) {
                tokio::time::sleep(WITHDRAW_PAUSE).await;
            }
        }
    });
    answered.await.unwrap_or_else(|_| Err(stopped()))
}

/// Removes the entry of a call whose caller has not got its turn, unless another call with the same lease may need it.
///
/// A later call has written the entry again, so the entry is removed only if it is unchanged. An earlier call may have got the
/// lock by now, so an entry that this call has not created is removed only while another one is before it.
async fn withdraw(client: &Client, name: &[u8], entry: &Entry) -> quorate::Result<()> {
    let mut delete = Op::delete(&entry.key);
    if entry.created != entry.written {
        let is_first = Compare::create_revision(entries(name)).above(entry.created.get() - 1);
        delete = Op::txn([is_first], [], [delete]);
    }
    client
        .txn()
        .when(Compare::mod_revision(&entry.key).equals(entry.written))
        .then(delete)
        .await
        .map(drop)
}

/// Writes the entry, which keeps its place if it exists. Returns it, and whether it is the first.
async fn add(
    client: &Client,
    name: &[u8],
    mut id: i64,
    value: Bytes,
) -> Result<(Entry, bool), Status> {
    if id == 0 {
        id = grant_at_least(client, 0, DEFAULT_TTL_SECONDS).await?.id.get().cast_signed();
    }
    let sign = if id < 0 { "-" } else { "" };
    let key = Bytes::from([name, format!("/{sign}{:x}", id.unsigned_abs()).as_bytes()].concat());
    let txn =
        client.txn().then(Op::put(&key, value).lease(lease(id))).then(Op::range(&key).keys_only());
    let outcome = txn.then(read_first(name).keys_only()).await.map_err(to_status)?;
    let written = outcome.revision;
    let Some(OpResult::Range(own)) = outcome.results.get(1) else {
        return Err(unexpected_result());
    };
    let created = own.entries.first().ok_or_else(unexpected_result)?.create_revision;
    let is_first = found(outcome)?.is_some_and(|first| first.key == key);
    Ok((Entry { key, lease: id, created, written }, is_first))
}

async fn wait_until_first(
    client: &Client,
    name: &[u8],
    entry: &Entry,
    is_first: bool,
) -> Result<Revision, Status> {
    if is_first {
        return Ok(entry.written);
    }
    let earlier = Op::range(entries(name)).max_create_revision((entry.created.get() - 1).into());
    let read_predecessor = earlier.sort(SortBy::CreateRevision).descending().limit(1).keys_only();
    loop {
        let txn = client.txn().when(Compare::create_revision(&entry.key).equals(entry.created));
        let outcome = txn.then(read_predecessor.clone()).await.map_err(to_status)?;
        if !outcome.succeeded {
            return Err(Status::unknown("mutex: session is expired"));
        }
        let revision = outcome.revision;
        let Some(predecessor) = found(outcome)? else { return Ok(revision) };
        let deletion = async |key: &Bytes| {
            client.watch(key).from(revision.next()).deletes_only().await?.recv().await
        };
        let deleted = tokio::select! {
            deleted = deletion(&predecessor.key) => deleted,
            deleted = deletion(&entry.key) => deleted,
        };
        // After a compaction, the next read tells whether the key is still there.
        if let Err(error) = deleted
            && error.kind() != ErrorKind::Compacted
        {
            return Err(to_status(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client has sent `Lock` twice with one lease. The call that has written last fails, and the other one gets the lock.
    #[tokio::test]
    async fn a_failed_call_does_not_release_the_lock_that_its_twin_holds() {
        let dir = tempfile::tempdir().unwrap();
        let node = quorate::Node::builder(dir.path()).solo().await.unwrap();
        let client = node.client();
        let join = async |lease| add(&client, b"lock", lease, Bytes::new()).await.unwrap().0;
        let (holder, earlier) = (join(0).await, join(0).await);
        let later = join(earlier.lease).await;
        withdraw(&client, b"lock", &holder).await.unwrap();
        wait_until_first(&client, b"lock", &earlier, false).await.unwrap();
        for entry in [&later, &earlier] {
            withdraw(&client, b"lock", entry).await.unwrap();
            assert!(client.get(&entry.key).await.unwrap().is_some());
        }
        let waiter = join(join(0).await.lease).await;
        withdraw(&client, b"lock", &waiter).await.unwrap();
        assert_eq!(client.get(&waiter.key).await.unwrap(), None);
    }
}
