//! A client that watches keys from some revision on and records the events, and a client that compacts history.

use super::{AtEnd, PREFIX, Worker};
use crate::access::{Action, Needs, Right};
use crate::book::Watched;
use quorate::{Client, Error, ErrorKind, KeyRange, Revision, Watch};
use std::time::Duration;
use tokio::time::timeout;

impl Worker {
    /// Watches until it has enough events, or until the watch fails.
    pub(super) async fn watch(&mut self, client: &Client) -> Result<(), Error> {
        let prefix = match self.dice.percent(50) {
            true => PREFIX.to_owned(),
            false => self.key(),
        };
        let (puts, deletes) =
            *self.dice.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        let mut builder = client.watch(KeyRange::prefix(&prefix)).prev();
        if !deletes {
            builder = builder.puts_only();
        }
        if !puts {
            builder = builder.deletes_only();
        }
        if self.dice.percent(70) {
            let back = self.dice.roll(60);
            builder = builder.from(Revision::from(self.highest.saturating_sub(back).max(1)));
        }
        let needs = Needs::of([Right::Read(prefix.clone())]).stale_if(true);
        let start = self.book.stamp();
        let mut watch =
            builder.await.inspect_err(|it| self.note_error(needs.clone(), start, it))?;
        let from = watch.position().get();
        let (client_id, name) = (self.client, self.name.clone());
        let number = self.book.watch(Watched {
            client: client_id,
            name,
            prefix,
            puts,
            deletes,
            from,
            delivered: Vec::new(),
            delivered_at: Vec::new(),
            positions: Vec::new(),
            compacted: None,
            is_alive: true,
            endpoint: self.endpoint.clone(),
        });
        self.book.say(|| format!("{} watches, number {number}, from {from}", self.name));
        // The watch is no longer read, whether the client has stopped or its member has ended.
        let book = self.book.clone();
        let _ends = AtEnd(move || book.watched(number, |watched| watched.is_alive = false));
        self.note(needs.clone(), start, Action::Watch(number));
        let ended = self.listen(client, &mut watch, number).await;
        ended.inspect_err(|error| self.note_error(needs, start, error))
    }

    async fn listen(
        &mut self,
        client: &Client,
        watch: &mut Watch,
        number: usize,
    ) -> Result<(), Error> {
        let batches = self.dice.within(1, 400);
        for _ in 0..batches {
            let delivered =
                timeout(Duration::from_millis(self.dice.within(100, 5000)), watch.recv()).await;
            if self.book.has_stopped(self.host) {
                return Ok(());
            }
            let position = watch.position().get();
            match delivered {
                Ok(Ok(changes)) => {
                    self.book.delivered(number, changes, position);
                    // Later reads of this client must not return an older state.
                    if self.dice.percent(20) {
                        self.read_any_member(client).await;
                    }
                }
                Ok(Err(error)) if error.kind() == ErrorKind::Compacted => {
                    self.book.watched(number, |watched| watched.compacted = Some(position));
                    return Ok(());
                }
                Ok(Err(error)) => return Err(error),
                // No event came in time. The position is still worth recording.
                Err(_) => self.book.watched(number, |watched| {
                    watched.positions.push((watched.delivered.len(), position));
                }),
            }
        }
        Ok(())
    }

    /// Compacts history, but not the part that the checks have not read yet.
    pub(super) async fn compact(&mut self, client: &Client) -> Result<(), Error> {
        let observed = self.book.pages().observed;
        let keep = self.dice.roll(40);
        if observed <= keep + 2 {
            return Ok(());
        }
        let at = observed - keep;
        self.book.pages().compactions.push(at);
        match client.compact(Revision::from(at)).await {
            Err(error) if error.kind() == ErrorKind::Compacted => Ok(()),
            compacted => compacted.map(drop),
        }
    }
}
