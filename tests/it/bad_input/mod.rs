//! Bad input gets a clear typed error, and no data is lost.
//!
//! Each test passes wrong input and checks the error: its kind, its reason, its advice, and a text that names the
//! input. Then it checks that earlier writes are still there and that the node accepts new ones.
//!
//! | file | wrong input |
//! |---|---|
//! | `requests` | keys, values, transactions, leases, revisions |
//! | `options` | settings of a node, addresses, ports |
//! | `addresses` | addresses as people type them, and addresses that do not lead to a member |
//! | `directories` | data directories that belong to another member, are open, or are not writable |
//! | `damage` | data directories that changed while the node was down |
//! | `founders` | lists of members, and founders with wiped directories |
//! | `peers` | connections with a wrong identity, version or content |

mod addresses;
mod damage;
mod directories;
mod founders;
mod options;
mod peers;
mod requests;

use crate::kit::HEARTBEAT;
use quorate::{Client, Error, ErrorKind, Node, NodeBuilder, Result, Revision};
use std::fmt::Debug;
use std::path::Path;
use std::sync::{Arc, Weak};
use tempfile::TempDir;
use tokio::sync::Mutex;

/// Checks an error that is final: the call has had no effect, and a retry fails in the same way.
#[track_caller]
pub(crate) fn refused<T: Debug>(result: Result<T>, kind: ErrorKind, text: &str) -> Error {
    let error = checked(result, kind, text);
    assert!(!error.is_retryable(), "the error claims to be retryable: {error}");
    error
}

/// Checks an error that may pass: the call has had no effect, and a retry can succeed.
#[track_caller]
fn refused_for_now<T: Debug>(result: Result<T>, kind: ErrorKind, text: &str) -> Error {
    let error = checked(result, kind, text);
    assert!(error.is_retryable(), "the error claims to be final: {error}");
    error
}

#[track_caller]
fn checked<T: Debug>(result: Result<T>, kind: ErrorKind, text: &str) -> Error {
    let error = result.expect_err("the call succeeded");
    assert_eq!(error.kind(), kind, "{error}");
    assert!(!error.may_have_applied(), "the call may have had an effect: {error}");
    let said = error.to_string();
    assert!(said.contains(text), "{said:?} does not say {text:?}");
    error
}

/// A node builder with the short heartbeat of the tests.
pub(crate) fn builder(dir: &Path) -> NodeBuilder {
    Node::builder(dir).heartbeat(HEARTBEAT)
}

/// A group of one that several tests share. It ends when the last of them drops it.
struct Solo {
    node: Node,
    _dir: TempDir,
}

impl Solo {
    async fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Solo>> = Mutex::const_new(Weak::new());
        let mut shared = SHARED.lock().await;
        if let Some(solo) = shared.upgrade() {
            return solo;
        }
        let dir = tempfile::tempdir().unwrap();
        let node = builder(dir.path()).listen("127.0.0.1:0").solo().await.unwrap();
        let solo = Arc::new(Self { node, _dir: dir });
        *shared = Arc::downgrade(&solo);
        solo
    }

    fn client(&self) -> Client {
        self.node.client()
    }

    fn address(&self) -> String {
        self.node.local_address().unwrap().to_string()
    }
}

/// A write that was acknowledged before the bad input, and has to survive it.
struct Kept {
    key: String,
    revision: Revision,
}

impl Kept {
    /// Writes a key with this name.
    async fn write(client: &Client, name: &str) -> Self {
        let key = format!("kept/{name}");
        let revision = client.put(&key, "before").await.unwrap();
        Self { key, revision }
    }

    /// Checks that the write is still there, and that a new write succeeds.
    async fn check(&self, client: &Client) {
        self.is_there(client).await;
        let after = format!("{}/after", self.key);
        let revision = client.put(&after, "after").await.unwrap();
        assert!(revision > self.revision);
        let found = client
            .get(&after)
            .await
            .unwrap()
            .expect("a write that was just acknowledged is missing");
        assert_eq!((&found.value[..], found.mod_revision), (&b"after"[..], revision));
    }

    async fn is_there(&self, client: &Client) {
        let found = client.get(&self.key).await.unwrap().expect("an acknowledged write is lost");
        assert_eq!((&found.value[..], found.mod_revision), (&b"before"[..], self.revision));
    }
}
