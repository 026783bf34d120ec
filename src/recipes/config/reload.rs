//! Finds the first value of a configuration, and keeps the value current.

use super::history::{EarlierValue, ValueHistory};
use super::local::{ValueOrigin, ValueUpdater};
use super::open_configs::SavedKeys;
use super::rules::{Decoded, ValueRules};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::support::range_watch::{RangeUpdate, RangeWatch};
use crate::recipes::support::retry::report_retry;
use crate::types::{Consistency, Event, KeyRange, KeyValue, Revision};
use crate::util::backoff::Backoff;
use futures::future::{BoxFuture, join};
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

/// How long the group may take to answer before a configuration opens without it.
const OUTAGE_AFTER: Duration = Duration::from_secs(2);
/// The timeout of a read of the member's data, and the pause before the next one.
const MEMBER_READ_TIME: Duration = Duration::from_secs(1);
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// The subject under which a service remembers that it has found a key missing.
const UNSET: &str = "unset";

/// How long opening waits for the group, and then for the first read of the member's data.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    group: Duration,
    member: Duration,
}

impl Patience {
    pub(super) const USUAL: Self = Self { group: OUTAGE_AFTER, member: MEMBER_READ_TIME };
    /// A service opens its configurations one after the other, so the usual waits would add up.
    pub(super) const IN_KNOWN_OUTAGE: Self =
        Self { group: Duration::from_millis(50), member: Duration::from_millis(50) };
}

/// What opening does if the group does not answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InOutage {
    Fail,
    TakeStale,
    TakeStaleOrDefault,
}

/// Turns what is stored under the key into the local value.
pub(super) struct Reload<T> {
    pub(super) client: Client,
    pub(super) rules: Arc<ValueRules<T>>,
    pub(super) history: Arc<ValueHistory>,
    pub(super) default: Arc<T>,
}

/// The watch of the key, and the revision of the key's last write if it exists.
type KeyPosition = (RangeWatch, Option<Revision>);

impl<T: Send + Sync + 'static> Reload<T> {
    /// Puts the group's value into effect.
    pub(super) fn read_group<'a>(
        &'a self,
        updater: &'a ValueUpdater<T>,
        in_outage: InOutage,
    ) -> BoxFuture<'a, Result<KeyPosition>> {
        Box::pin(async move {
            let mut pauses = Backoff::outage();
            loop {
                match self.read_once(updater).await {
                    Err(error) if in_outage != InOutage::Fail && error.is_retryable() => {
                        report_retry(&self.client, &error);
                    }
                    // No caller could try again, so wait as a watch does.
                    Err(error) if updater.is_provisional() && !self.client.is_final(&error) => {
                        if error.kind() == ErrorKind::PermissionDenied {
                            updater.report_denial(&error);
                        }
                        self.client.warn("a configuration cannot be read, and stays stale", error);
                        self.client.sleep(REFUSAL_PAUSE).await;
                    }
                    read => return read,
                }
                self.client.sleep(pauses.next()).await;
            }
        })
    }

    async fn read_once(&self, updater: &ValueUpdater<T>) -> Result<KeyPosition> {
        let Self { client, rules, history, .. } = self;
        history.refuse_long_key().await?;
        let (range, entries, read_at) = RangeWatch::open(client, KeyRange::key(&rules.key)).await?;
        match entries.first() {
            Some(entry) => {
                self.begin_with(entry, read_at, updater).await?;
                // A handler may drop the configuration before its task has written the history.
                if updater.row.is_some() && updater.is_first_time("history", entry.mod_revision) {
                    history.append_now().await;
                }
            }
            None => {
                history.note_deletion(read_at);
                self.take_default(read_at, updater);
                // The key may have been deleted while no process ran.
                if updater.is_first_time("history", 0.into()) {
                    history.delete_now().await;
                }
            }
        }
        Ok((range, entries.first().map(|entry| entry.mod_revision)))
    }

    /// Takes the default, because the group has no such key at `known_at`.
    fn take_default(&self, known_at: Revision, updater: &ValueUpdater<T>) {
        updater.take_effect(self.default.clone(), ValueOrigin::of_default(known_at));
        updater.confirm_default();
        updater.is_first_time(UNSET, 0.into());
    }

    /// Completes when `in_outage` allows the configuration to open with its present value.
    pub(super) async fn open_without_group(
        &self,
        updater: &ValueUpdater<T>,
        in_outage: InOutage,
        patience: Patience,
    ) {
        if in_outage == InOutage::Fail {
            return pending().await;
        }
        self.client.sleep(patience.group).await;
        if in_outage == InOutage::TakeStaleOrDefault {
            // A store that does not answer must not delay the default.
            return select_biased! {
                _ = self.take_stale_value(updater, patience.member).fuse() => {}
                () = self.client.sleep(MEMBER_READ_TIME + MEMBER_READ_TIME / 10).fuse() => {}
            };
        }
        let mut timeout = patience.member;
        while self.client.ended().is_none() {
            if self.take_stale_value(updater, timeout).await {
                return;
            }
            self.client.sleep(timeout).await;
            timeout = MEMBER_READ_TIME;
        }
        pending().await
    }

    /// Takes the value from the member's data or the anchor's saved state, whichever is newer. Returns
    /// whether the configuration can open. With an answer of the anchor it always can.
    fn take_stale_value<'a>(
        &'a self,
        updater: &'a ValueUpdater<T>,
        timeout: Duration,
    ) -> BoxFuture<'a, bool> {
        let of_member = async move {
            let read = || {
                let read = self.client.range(KeyRange::key(&self.rules.key)).timeout(timeout);
                read.consistency(Consistency::Serializable)
            };
            let Ok(page) = read().await else { return false };
            // Only a read that names its revision waits until the anchor has the value.
            let Ok(page) = read().at(page.revision).await else { return false };
            match page.entries.first() {
                Some(entry) => self.take_entry(entry, None, updater).await,
                // A new member lacks all keys until it has received the group's data.
                None if page.revision == Revision::FIRST => false,
                None => {
                    updater.note_unset_at_member();
                    true
                }
            }
        };
        join(of_member, self.take_saved_state(updater))
            .map(|(is_good, is_read)| is_good || is_read)
            .boxed()
    }

    /// Takes the value in the anchor's saved state, unless the process knows a later state of the key.
    /// Returns whether the anchor has answered.
    async fn take_saved_state(&self, updater: &ValueUpdater<T>) -> bool {
        let Some(reader) = updater.saved_state_reader() else { return false };
        let Some(saved) = (reader.read)().await else { return false };
        let (revision, keys) = &*saved;
        let has_value = match keys.get(self.rules.key.as_bytes()) {
            Some(entry) => self.take_entry(entry, Some(&saved), updater).await,
            None => {
                updater.take_effect(self.default.clone(), ValueOrigin::of_default(*revision));
                true
            }
        };
        updater.set_fits_saved_state(has_value);
        true
    }

    /// Keeps the value as current as the anchor's saved state, whenever no group serves the process.
    pub(super) fn follow_saved_state<'a>(
        &'a self,
        updater: &'a ValueUpdater<T>,
    ) -> BoxFuture<'a, !> {
        Box::pin(async move {
            let Some(reader) = updater.saved_state_reader() else { return pending().await };
            let mut changes = reader.changes.clone();
            if !updater.is_provisional() {
                changes.mark_unchanged();
            }
            while changes.changed().await.is_ok() {
                while !self.take_saved_state(updater).await && self.client.ended().is_none() {
                    self.client.sleep(REFUSAL_PAUSE).await;
                }
            }
            pending().await
        })
    }

    /// Takes `entry` if it is good, or else the last accepted value in the saved state. Returns whether
    /// one of them is good.
    async fn take_entry(
        &self,
        entry: &KeyValue,
        saved: Option<&SavedKeys>,
        updater: &ValueUpdater<T>,
    ) -> bool {
        let known_at = saved.map_or(entry.mod_revision, |it| it.0);
        let error = match self.decode_in_background(entry).await {
            Ok(Ok(decoded)) => {
                self.put_into_effect(entry, decoded, known_at, updater);
                return true;
            }
            Ok(Err(error)) => error,
            Err(_) => return false,
        };
        let mut has_value = false;
        if let Some(history_entry) = saved.and_then(|it| self.history.newest_in(it, entry))
            && let earlier = earlier_entry(entry, &history_entry)
            && let Ok(Ok(decoded)) = self.decode_in_background(&earlier).await
        {
            has_value = true;
            if earlier.mod_revision > updater.revision() {
                self.put_into_effect(&earlier, decoded, known_at, updater);
            }
            updater.set_may_lack_later(history_entry.may_lack_later);
        }
        if !updater.has_refused(entry.mod_revision) {
            updater.report_refusal(error, entry.mod_revision, known_at);
        }
        has_value
    }

    /// Keeps the value current, and returns the error that has ended that. Without `opened`, first
    /// waits for the group. A possibly stale value replaces the default meanwhile.
    pub(super) async fn follow(
        &self,
        opened: Option<KeyPosition>,
        updater: &ValueUpdater<T>,
    ) -> Error {
        let opened = match opened {
            Some(opened) => Ok(opened),
            None => select_biased! {
                opened = self.read_group(updater, InOutage::TakeStale).fuse() => opened,
                never = self.open_without_group(updater, InOutage::TakeStale, Patience::USUAL).then(|()| pending()) => never,
            },
        };
        let (range, seen) = match opened {
            Ok(position) => position,
            Err(error) => return error,
        };
        updater.set_provisional(false);
        let check = updater.check_earlier_value(&self.history);
        select_biased! {
            error = self.keep_current(range, seen, updater).fuse() => error,
            never = check.fuse() => never,
        }
    }

    /// Puts the stored value into effect, or else the newest earlier value that is good.
    async fn begin_with(
        &self,
        entry: &KeyValue,
        read_at: Revision,
        updater: &ValueUpdater<T>,
    ) -> Result<()> {
        // This normally runs in the application's task. After an outage it runs on the thread
        // that renews sessions, which a slow check must not block.
        let decoded = match updater.is_provisional() {
            true => self.decode_in_background(entry).await?,
            false => self.rules.decode_stored(&entry.value),
        };
        let Err(error) = decoded.map(|value| self.adopt(entry, value, read_at, updater)) else {
            return Ok(());
        };
        let accept = |stored: &[u8]| self.rules.decode_stored(stored);
        // A handler opens the key for each request, so no watch has seen its creation.
        if entry.version == 1 && updater.row.as_ref().is_some_and(|row| row.has_noted(UNSET)) {
            self.history.record_default_before(entry).await;
        }
        // Without an earlier value the process may still have one that it took during the outage, of any age.
        let mut may_lack_later = true;
        if let Some(good) = self.history.newest_before(entry, accept).await?
            && good.revision >= updater.revision()
        {
            may_lack_later = good.may_lack_later;
            self.history.remember(good.revision, entry.create_revision, &good.stored);
            self.history.note_seen_since(&good, entry);
            self.put_into_effect(&earlier_entry(entry, &good), good.value, read_at, updater);
        } else if updater.revision().get() == 0 && self.history.follows_default(entry).await? {
            may_lack_later = false;
            updater.confirm_default();
        }
        updater.set_may_lack_later(may_lack_later);
        updater.report_refusal(error, entry.mod_revision, read_at);
        Ok(())
    }

    /// Applies each change of the key to the local value, until the watch fails permanently. Returns that error. `seen`
    /// is the revision of the key's last write, if the key exists.
    async fn keep_current(
        &self,
        mut range: RangeWatch,
        mut seen: Option<Revision>,
        updater: &ValueUpdater<T>,
    ) -> Error {
        loop {
            // `None` stands for a deletion.
            let (writes, known_at) = match range.next().await {
                Ok(RangeUpdate::Reread(mut entries, read_at)) => {
                    let entry = entries.pop();
                    if let Some(entry) = entry.as_ref().filter(|it| Some(it.mod_revision) != seen) {
                        self.catch_up_to(entry, read_at, updater).await;
                    }
                    (vec![entry], read_at)
                }
                Ok(RangeUpdate::Changes(changes)) => {
                    (Vec::from_iter(changes.events.into_iter().map(entry_of)), changes.revision)
                }
                Err(error) => return error,
            };
            let Some(last) = writes.last() else { continue };
            if writes.iter().any(Option::is_none) {
                let before_creation = last.as_ref().map(|entry| entry.create_revision.get() - 1);
                self.history.note_deletion(before_creation.map_or(known_at, Revision::from));
            }
            // A read after a compaction can return the same value again, whose refusal must not count twice.
            let written = last.as_ref().map(|entry| entry.mod_revision);
            if std::mem::replace(&mut seen, written) == written && updater.is_refusing() {
                continue;
            }
            if let Err(closed) = self.take_newest_good(writes, known_at, updater).await {
                return closed;
            }
        }
    }

    /// The watch has lost the writes before `entry`. If that is refused, they may have a good
    /// value.
    async fn catch_up_to(&self, entry: &KeyValue, read_at: Revision, updater: &ValueUpdater<T>) {
        if !matches!(self.decode_in_background(entry).await, Ok(Err(_))) {
            return;
        }
        let accept = |stored: &[u8]| self.rules.decode_stored(stored);
        if let Ok(Some(good)) = Box::pin(self.history.newest_before(entry, accept)).await
            && good.revision > updater.revision()
        {
            self.put_into_effect(&earlier_entry(entry, &good), good.value, read_at, updater);
        }
    }

    /// A good value and a mistake can arrive together. The mistake must not hide the good value.
    async fn take_newest_good(
        &self,
        writes: Vec<Option<KeyValue>>,
        known_at: Revision,
        updater: &ValueUpdater<T>,
    ) -> Result<()> {
        let mut refused = Vec::new();
        for write in writes.into_iter().rev() {
            let Some(entry) = write else {
                self.take_default(known_at, updater);
                break;
            };
            match self.decode_in_background(&entry).await? {
                Ok(value) => {
                    self.adopt(&entry, value, known_at, updater);
                    break;
                }
                Err(refusal) => refused.push((entry, refusal)),
            }
        }
        for (entry, _) in refused.iter().rev() {
            self.history.note_seen(entry, false);
        }
        if let Some((newest, refusal)) = refused.into_iter().next() {
            updater.report_refusal(refusal, newest.mod_revision, known_at);
        }
        Ok(())
    }

    /// Decodes and checks a value. The outer error means that the client has ended.
    async fn decode_in_background(&self, entry: &KeyValue) -> Result<Result<Decoded<T>>> {
        let rules = Arc::clone(&self.rules);
        let stored = entry.value.clone();
        let decode = move || rules.decode_stored(&stored);
        if self.rules.is_slow_for(&entry.value) {
            self.client.run_blocking(decode).await
        } else {
            Ok(decode())
        }
    }

    /// Puts `value`, the good value of `entry`, into the history and into effect.
    fn adopt(
        &self,
        entry: &KeyValue,
        value: Decoded<T>,
        known_at: Revision,
        updater: &ValueUpdater<T>,
    ) {
        // The application may ask for the history as soon as it sees the value, so this comes first.
        self.history.remember(entry.mod_revision, entry.create_revision, &entry.value);
        self.history.note_seen(entry, true);
        self.put_into_effect(entry, value, known_at, updater);
    }

    fn put_into_effect(
        &self,
        entry: &KeyValue,
        Decoded { value, unknown }: Decoded<T>,
        known_at: Revision,
        updater: &ValueUpdater<T>,
    ) {
        let mut origin = ValueOrigin::of_write(entry.mod_revision, &entry.value, known_at);
        origin.unknown_fields.clone_from(&unknown);
        if updater.take_effect(Arc::new(value), origin)
            && let Some(fields) = unknown
            && updater.is_first_time("unknown fields", entry.mod_revision)
        {
            let key = &self.rules.key;
            tracing::warn!(key, fields, "a configuration has unknown fields, which have no effect");
        }
    }
}

fn entry_of(event: Event) -> Option<KeyValue> {
    match event {
        Event::Put { kv, .. } => Some(kv),
        Event::Delete { .. } => None,
    }
}

/// `entry` as it was with an earlier value.
fn earlier_entry<T>(entry: &KeyValue, earlier: &EarlierValue<T>) -> KeyValue {
    KeyValue { mod_revision: earlier.revision, value: earlier.stored.clone(), ..entry.clone() }
}
