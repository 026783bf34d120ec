//! A large configuration changes many times, and then its only replica is lost. Both stores run it.

use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use quorate::{Autopilot, Node};
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// An anchor that takes no write after `lives` is dropped, like that of a killed replica.
struct Mortal {
    anchor: Arc<dyn Anchor>,
    lives: Weak<()>,
}

impl Mortal {
    fn if_alive<'a, T>(&self, write: AnchorFuture<'a, T>) -> AnchorFuture<'a, T> {
        match self.lives.upgrade() {
            Some(_) => write,
            None => Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
        }
    }
}

impl Anchor for Mortal {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        self.anchor.read(slot)
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        self.if_alive(self.anchor.swap(slot, old, new))
    }

    fn backup_bytes_max(&self) -> usize {
        self.anchor.backup_bytes_max()
    }

    fn changes_bytes_max(&self) -> usize {
        self.anchor.changes_bytes_max()
    }

    fn append(
        &self,
        old: String,
        record: Vec<u8>,
        number: u32,
        change: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        self.if_alive(self.anchor.append(old, record, number, change))
    }

    fn read_changes(&self) -> AnchorFuture<'_, Vec<Vec<u8>>> {
        self.anchor.read_changes()
    }

    fn interrupt(&self) -> AnchorFuture<'_, Option<StoredObject>> {
        self.if_alive(self.anchor.interrupt())
    }
}

/// Returns the length of the history that is left.
pub async fn survive(address: &str, dir: &Path, changes: usize) -> io::Result<usize> {
    let value = |version: usize| format!("{version:04}").repeat(25_000);
    let start = async |name: &str, lives: &Arc<()>| {
        let anchor = Mortal {
            anchor: quorate_anchors::open(address, "large")?,
            lives: Arc::downgrade(lives),
        };
        let listen = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
        let builder = Node::builder(dir.join(name)).listen(listen).group_name("large").plaintext();
        let replica =
            builder.autopilot(Autopilot::anchor(anchor).permit(Duration::from_secs(6))).await?;
        let routes = replica.client().config_with("routes", String::new()).await?;
        io::Result::Ok((replica, routes))
    };
    let lives = Arc::new(());
    let (replica, routes) = start("first", &lives).await?;
    for version in 1..=changes {
        routes.set(&value(version)).await?;
    }
    drop((lives, replica));

    let lives = Arc::new(());
    let (replica, routes) = start("second", &lives).await?;
    assert!(*routes.get() == value(changes), "version {} is back", &routes.get()[..4]);
    let kept = routes.history().await?.len();
    replica.shutdown().await?;
    Ok(kept)
}
