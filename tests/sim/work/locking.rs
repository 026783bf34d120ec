//! A client that takes a lock or leads, and acts for as long as it believes that it holds it.
//!
//! While it holds the lock, it records this every few milliseconds, each time after checking only its own session. It
//! also writes a key with its token now and then.

use super::Worker;
use crate::book::Act;
use quorate::{Client, Compare, Error, Op, Session};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The prefix of the keys that lock holders write.
pub const FENCED: &str = "f/";

impl Worker {
    pub(super) async fn lock(&mut self, client: &Client) -> Result<(), Error> {
        // With a long time to live, a client notices a closed connection only if it checks that.
        let longest = if self.only_locks { 200 } else { 60 };
        let (shortest, longest) = if self.dice.percent(25) { (6, 12) } else { (20, longest) };
        let ttl = self.heartbeat * self.dice.within(shortest, longest) as u32;
        let session = client.session(ttl).await?;
        for _ in 0..self.dice.within(1, 4) {
            let name = format!("lock{}", self.dice.roll(if self.only_locks { 4 } else { 2 }));
            let patience = Duration::from_millis(self.dice.within(50, 8000));
            // A client that stops waiting leaves the queue.
            let Ok(guard) = timeout(patience, session.lock(&name)).await else { continue };
            let guard = guard?;
            self.act(client, &session, &name, guard.token().get(), guard.held()).await;
            match self.dice.roll(3) {
                0 => drop(guard),
                _ => drop(guard.release().await),
            }
            if self.book.is_closing() {
                break;
            }
        }
        if self.dice.percent(50) {
            let _ = session.close().await;
        }
        Ok(())
    }

    pub(super) async fn lead(&mut self, client: &Client) -> Result<(), Error> {
        let ttl = self.heartbeat * self.dice.within(20, 60) as u32;
        let session = client.session(ttl).await?;
        let name = "election";
        let election = session.election(name);
        let patience = Duration::from_millis(self.dice.within(50, 8000));
        let Ok(leadership) = timeout(patience, election.campaign(self.name.clone())).await else {
            return Ok(());
        };
        let leadership = leadership?;
        self.act(client, &session, name, leadership.token().get(), leadership.held()).await;
        if self.dice.percent(60) {
            let _ = leadership.resign().await;
        }
        Ok(())
    }

    /// Acts as the holder for a while.
    async fn act(
        &mut self,
        client: &Client,
        session: &Session,
        what: &str,
        token: u64,
        held: Compare,
    ) {
        let acts = self.dice.within(1, if self.only_locks { 400 } else { 100 });
        for _ in 0..acts {
            if !session.is_alive() || self.book.has_stopped(self.host) || self.book.is_closing() {
                return;
            }
            self.book.act(|at| Act { what: what.to_owned(), who: self.name.clone(), token, at });
            if self.dice.percent(if self.only_locks { 2 } else { 10 }) {
                let write = Op::put(format!("{FENCED}{what}"), token.to_string());
                let _ = client.txn().when(held.clone()).then(write).await;
            }
            sleep(Duration::from_millis(self.dice.within(1, 30))).await;
        }
    }
}
