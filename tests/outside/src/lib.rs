//! What a service does with a group. .ci/package runs it with the crate from a package and from git.
//!
//! | program | features of quorate |
//! |---|---|
//! | `member` | the default ones |
//! | `client` | none |
//! | `encrypted` | the default ones and `tls` |

use quorate::{Client, Event, Op, Result};
use std::time::Duration;

/// Writes, reads, watches and takes a lock, and checks each result.
pub async fn use_group(client: &Client) -> Result<()> {
    let mut watch = client.watch("greeting").await?;
    let written = client.put("greeting", "hello").await?;
    let read = client.get("greeting").await?.expect("it was just written");
    assert_eq!((&read.value[..], read.mod_revision), (&b"hello"[..], written));
    let changes = watch.recv().await?;
    assert_eq!(changes.events, [Event::Put { kv: read, prev: None }]);

    let session = client.session(Duration::from_secs(10)).await?;
    let lock = session.lock("report").await?;
    let report = client.txn().when(lock.held()).then(Op::put("report", "done")).await?;
    assert!(report.succeeded, "the lock is held");
    lock.release().await?;
    session.close().await
}
