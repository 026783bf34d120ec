//! The history of a configuration: its last good values, each in a key of its own, called a *history entry*. The
//! group's own history is not enough, because it is compacted after an hour by default.
//!
//! ```text
//! quorate/config/api%2Flimits/00000000000000000041 = {"burst":20}     api/limits had this value from revision 41 on
//! quorate/config/api%2Flimits/00000000000000000057 = {"burst":30}
//! quorate/config/api%2Flimits/00000000000000000057+ = 64              its last rewrite
//! quorate/config/api%2Flimits/seen                                    [`SeenWrites`]
//! ```
//!
//! Only a process of the application can tell that a value is good, so the readers write the entries. A reader first
//! waits for a random time, and then writes only entries that are still missing. So one of many readers usually writes.
//!
//! Invariants
//! - An entry is written only by a process whose check has accepted the value.
//! - The transaction that adds an entry also deletes all but the newest ones. It fails if another entry was added since
//!   the writer has listed them, so concurrent writers cannot exceed the limit.
//! - A value gets no entry if the entry before it has the same bytes. The key with `+` then
//!   has the revision of that *rewrite*, so that a rollback finds it after a compaction.
//! - A deletion of the key deletes the entries, because they may have a secret. No entry is added
//!   for a value from before that deletion.
//! - A failure to write an entry fails no call, and delays no change of the value.

use super::open_configs::SavedKeys;
use super::seen_writes::SeenWrites;
use crate::client::{Client, Codec};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::recipes::support::retry::{Repeats, repeat_while};
use crate::types::{Compare, Consistency, KeyRange, KeyValue, Op, Revision, recipe_prefix};
use crate::util::backoff::random;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The longest delay before a reader writes missing history entries. A value that arrives during a delay waits for two.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The delays are spread for up to this many readers of one key.
const READERS_MAX: u32 = 4096;
/// The pause after the group has refused a history entry. Each denial is a record in the audit log of a member.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(60);
/// How many earlier values of the key a process reads from the group's own history, before it turns to this one.
const LOOK_BACK_MAX: usize = 20;

/// Stored values, each by the revision that wrote it.
type Values = VecMap<Revision, AcceptedValue>;

#[derive(Clone, PartialEq, Eq)]
struct AcceptedValue {
    stored: Bytes,
    /// The create revision of the key.
    created: Revision,
}

/// A good value that the key had earlier.
pub(super) struct EarlierValue<T> {
    pub(super) value: T,
    pub(super) revision: Revision,
    pub(super) stored: Bytes,
    /// The version of the key. 0 for a history entry, which does not record it.
    version: u64,
    /// Whether the key may have had a later good value, which can no longer be read.
    pub(super) may_lack_later: bool,
}

pub(super) struct ValueHistory {
    pub(super) client: Client,
    pub(super) key: String,
    prefix: String,
    /// How many history entries stay. With 0 this process writes none.
    kept: usize,
    /// The newest values that this process has accepted, and whose history entries may be missing.
    unappended: Mutex<Values>,
    /// A revision at which the key did not exist, while the history entries before it may be left.
    deleted_at: Mutex<Option<Revision>>,
    accepted: Notify,
    /// Only a service records the writes that it has seen, and looks for gaps.
    is_of_service: bool,
    seen: Mutex<Option<SeenWrites>>,
    /// Whether this process has found the key missing, and so has used its default.
    has_seen_unset: AtomicBool,
}

impl ValueHistory {
    pub(super) fn new(client: &Client, key: &str, kept: usize, is_of_service: bool) -> Self {
        Self {
            // A process can do without the history, so an anchor must not hold it up.
            client: client.for_sessions(),
            key: key.to_owned(),
            prefix: recipe_prefix("config", key),
            kept,
            unappended: Mutex::default(),
            deleted_at: Mutex::default(),
            accepted: Notify::new(),
            is_of_service,
            seen: Mutex::default(),
            has_seen_unset: false.into(),
        }
    }

    /// Fails if the keys of the history entries would be too long. That depends on the client's namespace, so the
    /// client decides.
    pub(super) async fn refuse_long_key(&self) -> Result<()> {
        if self.kept == 0 {
            return Ok(());
        }
        let read = self.client.get(self.key_of(0.into())).consistency(Consistency::Serializable);
        match read.await.as_ref().map_err(|error| (error, error.reason())) {
            Err((_, Reason::KeyTooLong { actual, limit })) => {
                let detail = format!(
                    "the keys of this configuration's history would have {actual} bytes, more than the {limit} \
                     allowed: choose a shorter key, or keep(0)"
                );
                Err(Reason::BadOption { detail }.into())
            }
            Err((error, _)) if error.kind() != ErrorKind::PermissionDenied => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Remembers a good value, so that it gets a history entry.
    pub(super) fn remember(&self, revision: Revision, created: Revision, stored: &[u8]) {
        if self.kept == 0 {
            return;
        }
        let mut unappended = self.unappended.lock().ignore_poison();
        let value = AcceptedValue { stored: Bytes::copy_from_slice(stored), created };
        // The first and the last of several equal values are enough.
        let mut equal = unappended.before(&revision).rev().take_while(|it| *it.1 == value);
        if let (Some((&last, _)), Some(_)) = (equal.next(), equal.next()) {
            unappended.remove(&last);
        }
        unappended.insert(revision, value);
        if unappended.len() > 2 * self.kept {
            unappended.pop_first();
        }
        self.accepted.notify_one();
    }

    /// Notes that the key did not exist at `revision`, so that the earlier history entries are deleted.
    pub(super) fn note_deletion(&self, revision: Revision) {
        self.has_seen_unset.store(true, Ordering::Relaxed);
        if self.kept > 0 {
            *self.deleted_at.lock().ignore_poison() = Some(revision);
            self.seen.lock().ignore_poison().take_if(|seen| seen.last <= revision);
            self.accepted.notify_one();
        }
    }

    /// Notes that this process has accepted or refused a write. Call `remember` for a good one
    /// before this.
    pub(super) fn note_seen(&self, entry: &KeyValue, is_good: bool) {
        if !self.records_seen() {
            return;
        }
        let write = SeenWrites::of(entry);
        let mut seen = self.seen.lock().ignore_poison();
        // The watch reports a write of this process after that was noted.
        if seen.is_some_and(|before| before.last >= write.last) {
            return;
        }
        let follows_default = entry.version == 1 && self.has_seen_unset.load(Ordering::Relaxed);
        *seen = match seen.and_then(|before| before.joined(write)) {
            None if follows_default => Some(SeenWrites::since(0.into(), 0, entry)),
            None if is_good => Some(write),
            joined => joined,
        };
        self.accepted.notify_one();
    }

    /// Notes that this process has refused all writes after `earlier`, up to `refused`.
    pub(super) fn note_seen_since<T>(&self, earlier: &EarlierValue<T>, refused: &KeyValue) {
        if self.records_seen() && !earlier.may_lack_later {
            let seen = SeenWrites::since(earlier.revision, earlier.version, refused);
            *self.seen.lock().ignore_poison() = Some(seen);
        }
    }

    /// Notes a write before the watch reports it, so that one save has the value and its history.
    pub(super) async fn note_own_write(&self, revision: Revision) {
        if self.records_seen()
            && let Ok(Some(entry)) = self.client.get(&self.key).await
            && entry.mod_revision == revision
        {
            self.note_seen(&entry, true);
        }
    }

    fn records_seen(&self) -> bool {
        self.kept > 0 && self.is_of_service
    }

    /// Writes the missing history entries without a delay. After a failure they are left to `append_in_background`.
    pub(super) async fn append_now(&self) {
        let seen = *self.seen.lock().ignore_poison();
        let values = self.unappended.lock().ignore_poison().clone();
        if self.append_missing(&values).await.is_ok() {
            self.settle(&values);
            _ = self.record_seen(seen).await;
        }
    }

    /// Deletes the history entries of a deleted key. After a failure they are left to `append_in_background`.
    pub(super) async fn delete_now(&self) {
        let deleted_at = *self.deleted_at.lock().ignore_poison();
        if self.delete_entries(deleted_at).await.is_ok() {
            self.deleted_at.lock().ignore_poison().take_if(|at| Some(*at) == deleted_at);
        }
    }

    pub(super) async fn append_in_background(&self, has_anchor: bool) -> ! {
        let mut was_reported = false;
        loop {
            self.accepted.notified().await;
            // This comes first, so that the record is never ahead of the history entries.
            let seen = *self.seen.lock().ignore_poison();
            // Values that arrive during the delay get a delay of their own. All readers would write them otherwise.
            let values = self.unappended.lock().ignore_poison().clone();
            let deleted_at = self.deleted_at.lock().ignore_poison().take();
            if values.is_empty() && seen.is_none() && deleted_at.is_none() {
                continue;
            }
            // Only this record lets a process that restarts now take its default again.
            let refuses_first = values.is_empty() && seen.is_some_and(|seen| seen.follow_default());
            // The saved state of an anchor has no other history, and its replicas are few.
            if !has_anchor && !refuses_first {
                self.client.sleep(delay(random() as u32)).await;
            }
            let update = || async {
                self.delete_entries(deleted_at).await?;
                self.append_missing(&values).await?;
                self.record_seen(seen).await
            };
            let copied =
                repeat_while(&self.client, Repeats::Logged, Error::is_retryable, update).await;
            self.settle(&values);
            let Err(error) = copied else { continue };
            // A good value has no history entry, so the history has a gap.
            *self.seen.lock().ignore_poison() = None;
            if error.kind() != ErrorKind::Closed && !std::mem::replace(&mut was_reported, true) {
                let key = &self.key;
                tracing::warn!(key, %error, "this process cannot add to the history of a configuration");
            }
            self.client.sleep(PAUSE_AFTER_REFUSAL).await;
        }
    }

    fn settle(&self, values: &Values) {
        self.unappended.lock().ignore_poison().retain(|revision, _| !values.contains_key(revision));
    }

    /// Deletes the history entries up to `revision`, and the whole history if the key is still missing.
    async fn delete_entries(&self, revision: Option<Revision>) -> Result<()> {
        let Some(revision) = revision else { return Ok(()) };
        let (history_entries, _) = self.revisions(Consistency::Linearizable).await?;
        if history_entries.first().is_none_or(|oldest| *oldest > revision) {
            return Ok(());
        }
        let earlier = self.prefix.clone()..self.key_of(revision.next());
        let txn = self.client.txn().when(Compare::create_revision(&self.key).equals(0));
        txn.then(Op::delete(self.all_keys())).otherwise(Op::delete(earlier)).await.map(drop)
    }

    async fn append_missing(&self, values: &Values) -> Result<()> {
        let mut left: BTreeSet<Revision> = values.keys().copied().collect();
        while !left.is_empty() {
            // The list may be stale. The comparison below then fails, and the next list is newer.
            let (mut history_entries, listed_at) =
                self.revisions(Consistency::Serializable).await?;
            // The key was deleted and created again while no process ran.
            if let Some(AcceptedValue { created, .. }) = values.values().next_back()
                && history_entries.first().is_some_and(|oldest| oldest < created)
            {
                self.client.delete(self.prefix.clone()..self.key_of(*created)).await?;
                history_entries.retain(|history_entry| history_entry >= created);
            }
            left.retain(|revision| {
                !history_entries.contains(revision)
                    && history_entries.range(revision..).count() < self.kept
            });
            let Some(&revision) = left.first() else { break };
            let AcceptedValue { stored, created } = &values[&revision];
            // `newest_before` ignores the history entries from before a deletion of the key.
            if let Some(&before) =
                history_entries.range(..revision).next_back().filter(|it| *it >= created)
                && self.value_in_entry(before).await?.as_ref() == Some(stored)
            {
                self.note_rewrite(before, revision).await?;
                left.remove(&revision);
                continue;
            }
            history_entries.insert(revision);
            let is_unchanged = Compare::mod_revision(self.all_keys()).below(listed_at.next());
            let put = Op::put(self.key_of(revision), stored.clone());
            let mut txn = self.client.txn().when(is_unchanged).then(put);
            if let Some(&oldest) = history_entries.iter().nth_back(self.kept - 1) {
                txn = txn.then(Op::delete(self.prefix.clone()..self.key_of(oldest)));
            }
            let creation = || Compare::create_revision(&self.key);
            let txn = txn.when(creation().above(0)).when(creation().below(revision.next()));
            if txn.await?.succeeded || self.is_deleted_since(revision).await? {
                left.remove(&revision);
            }
        }
        Ok(())
    }

    async fn is_deleted_since(&self, revision: Revision) -> Result<bool> {
        let (entries, _) =
            self.client.range(KeyRange::key(&self.key)).keys_only().read_all().await?;
        Ok(entries.first().is_none_or(|entry| entry.create_revision > revision))
    }

    async fn record_seen(&self, own: Option<SeenWrites>) -> Result<()> {
        let Some(own) = own else { return Ok(()) };
        loop {
            let entry = self.client.get(self.seen_key()).await?;
            let new = match entry.as_ref().and_then(seen_in) {
                Some(stored) if stored.last >= own.last => return Ok(()),
                Some(stored) => stored.joined(own).unwrap_or(own),
                None => own,
            };
            let written = entry.map_or(0.into(), |entry| entry.mod_revision);
            let new = Codec::Json.encode(&new)?;
            if self.client.update_if(self.seen_key(), written, new).await?.is_some() {
                return Ok(());
            }
        }
    }

    async fn note_rewrite(&self, history_entry: Revision, revision: Revision) -> Result<()> {
        loop {
            let (last, written) = self.last_rewrite(history_entry).await?;
            let key = self.key_of(history_entry) + "+";
            if last >= revision
                || self.client.update_if(key, written, revision.to_string()).await?.is_some()
            {
                return Ok(());
            }
        }
    }

    /// The revision of the last rewrite of a history entry's value, and that of the key that names it.
    pub(super) async fn last_rewrite(
        &self,
        history_entry: Revision,
    ) -> Result<(Revision, Revision)> {
        let Some(entry) = self.client.get(self.key_of(history_entry) + "+").await? else {
            return Ok((history_entry, 0.into()));
        };
        Ok((Codec::Json.decode(b"", &entry.value).unwrap_or(history_entry), entry.mod_revision))
    }

    /// Records that this process has used the default, and refuses `first`, which created the key.
    pub(super) async fn record_default_before(&self, first: &KeyValue) {
        self.has_seen_unset.store(true, Ordering::Relaxed);
        self.note_seen(first, false);
        self.append_now().await;
    }

    /// Whether the default is the value before all writes up to `entry`. It is not if the key was
    /// stored before any process ran, or if a process may have missed a write.
    pub(super) async fn follows_default(&self, entry: &KeyValue) -> Result<bool> {
        if !self.records_seen() {
            return Ok(false);
        }
        let seen = match self.client.get(self.seen_key()).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
            read => read?.as_ref().and_then(seen_in),
        };
        let Some(seen) = seen.filter(|seen| seen.lead_from_default_to(entry)) else {
            return Ok(false);
        };
        // This process continues the record, for the case that it is the only one.
        let mut own = self.seen.lock().ignore_poison();
        if own.is_none() {
            *own = if seen.last < entry.mod_revision {
                seen.joined(SeenWrites::of(entry))
            } else {
                Some(seen)
            };
            self.accepted.notify_one();
        }
        Ok(true)
    }

    /// Whether the history may still have all values since the key was created.
    pub(super) fn has_room(&self, history_entries: usize) -> bool {
        history_entries < self.kept
    }

    /// Whether a process has accepted a value after `revision`.
    pub(super) async fn has_entry_after(&self, revision: Revision) -> Result<bool> {
        Ok(self.revisions(Consistency::Linearizable).await?.0.last() > Some(&revision))
    }

    /// The last accepted value before `entry`, according to the keys of a saved state.
    pub(super) fn newest_in(
        &self,
        saved: &SavedKeys,
        entry: &KeyValue,
    ) -> Option<EarlierValue<()>> {
        if self.kept == 0 {
            return None;
        }
        let first = Bytes::from(self.key_of(entry.create_revision));
        let last = Bytes::from(self.key_of(u64::MAX.into()));
        let history_entries = saved
            .1
            .range(first..=last)
            .filter_map(|(_, history_entry)| self.revision_of(history_entry));
        let history_entries = BTreeSet::from_iter(history_entries);
        let revision = *history_entries.last()?;
        let stored = saved.1.get(self.key_of(revision).as_bytes())?.value.clone();
        let seen = saved.1.get(self.seen_key().as_bytes()).and_then(seen_in);
        let may_lack_later =
            seen.is_some_and(|seen| seen.has_gap(&history_entries, revision, entry));
        Some(EarlierValue { value: (), revision, stored, version: 0, may_lack_later })
    }

    /// The revisions that have a history entry, and the revision of the read.
    async fn revisions(&self, consistency: Consistency) -> Result<(BTreeSet<Revision>, Revision)> {
        let read = self.client.range(self.all_keys()).keys_only().consistency(consistency);
        let (entries, listed_at) = read.read_all().await?;
        Ok((entries.iter().filter_map(|entry| self.revision_of(entry)).collect(), listed_at))
    }

    /// All history entries, the newest first.
    pub(super) async fn all_entries(&self) -> Result<Vec<(Revision, Bytes)>> {
        let (entries, _) = self.client.range(self.all_keys()).read_all().await?;
        let history_entry = |entry: KeyValue| Some((self.revision_of(&entry)?, entry.value));
        let mut history_entries: Vec<_> = entries.into_iter().filter_map(history_entry).collect();
        // A history that version 0.1.2 has stored also has history entries of unchanged values.
        history_entries.dedup_by(|one, other| one.1 == other.1);
        history_entries.reverse();
        Ok(history_entries)
    }

    /// The value of `revision`, if the history has it. A rewrite shares the history entry before it.
    pub(super) async fn value_of(&self, revision: Revision) -> Result<Option<Bytes>> {
        if let Some(history_entry) = self.value_in_entry(revision).await? {
            return Ok(Some(history_entry));
        }
        let (history_entries, _) = self.revisions(Consistency::Linearizable).await?;
        let Some(&before) = history_entries.range(..revision).next_back() else { return Ok(None) };
        let history_entry = self.value_in_entry(before).await?;
        let is_rewrite = match self.client.get(&self.key).at(revision).await {
            Err(error) if error.is_retryable() => return Err(error),
            Err(_) => self.last_rewrite(before).await?.0 >= revision,
            Ok(read) => read
                .is_some_and(|it| it.mod_revision == revision && Some(it.value) == history_entry),
        };
        Ok(history_entry.filter(|_| is_rewrite))
    }

    async fn value_in_entry(&self, revision: Revision) -> Result<Option<Bytes>> {
        Ok(self.client.get(self.key_of(revision)).await?.map(|entry| entry.value))
    }

    /// Finds the newest value before `entry` that `accept` takes.
    ///
    /// The search ends where the key was created. A deletion has set the running processes to their default, and a new
    /// process must not differ from them.
    pub(super) async fn newest_before<T>(
        &self,
        entry: &KeyValue,
        accept: impl Fn(&[u8]) -> Result<T>,
    ) -> Result<Option<EarlierValue<T>>> {
        if self.kept == 0 {
            return Ok(None);
        }
        let accepted = |revision, version, stored: Bytes| {
            let value = accept(&stored).ok()?;
            Some(EarlierValue { value, revision, stored, version, may_lack_later: false })
        };
        // The group's own history comes first. It also has a value whose history entry is not written yet, and it needs
        // only the permission to read the key.
        let mut refused = entry.clone();
        for _ in 0..LOOK_BACK_MAX {
            if refused.mod_revision <= entry.create_revision {
                return Ok(None);
            }
            let previous = Revision::from(refused.mod_revision.get() - 1);
            let before = match self.client.get(&self.key).at(previous).await {
                Err(error) if error.kind() == ErrorKind::Compacted => None,
                before => before?,
            };
            let Some(before) = before else { break };
            if let Some(good) = accepted(before.mod_revision, before.version, before.value.clone())
            {
                return Ok(Some(good));
            }
            refused = before;
        }
        let history_entries = match self.revisions(Consistency::Linearizable).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(None),
            history_entries => history_entries?.0,
        };
        for &revision in history_entries.range(entry.create_revision..refused.mod_revision).rev() {
            let history_entry = self.value_in_entry(revision).await?;
            let Some(mut good) =
                history_entry.and_then(|history_entry| accepted(revision, 0, history_entry))
            else {
                continue;
            };
            if self.is_of_service
                && let Some(seen) =
                    self.client.get(self.seen_key()).await?.as_ref().and_then(seen_in)
            {
                good.may_lack_later = seen.has_gap(&history_entries, revision, &refused);
            }
            return Ok(Some(good));
        }
        Ok(None)
    }

    fn seen_key(&self) -> String {
        format!("{}seen", self.prefix)
    }

    fn all_keys(&self) -> KeyRange {
        KeyRange::prefix(&self.prefix)
    }

    /// The revision has a fixed width, so that the order of the keys is that of the revisions.
    fn key_of(&self, revision: Revision) -> String {
        format!("{}{:020}", self.prefix, revision.get())
    }

    /// `None` for a key that is no history entry. An entry is written after its value. A key that claims a later
    /// revision was imported from another group, and would displace all real entries.
    fn revision_of(&self, entry: &KeyValue) -> Option<Revision> {
        let digits = str::from_utf8(entry.key.strip_prefix(self.prefix.as_bytes())?).ok()?;
        let revision = Revision::from(digits.parse::<u64>().ok()?);
        (revision < entry.mod_revision && entry.key == self.key_of(revision)).then_some(revision)
    }
}

/// `None` for a record that claims a later revision than its own, and so is from another group.
fn seen_in(entry: &KeyValue) -> Option<SeenWrites> {
    let seen: SeenWrites = Codec::Json.decode(b"", &entry.value).ok()?;
    (seen.last < entry.mod_revision).then_some(seen)
}

/// Turns a random number into a delay. Short delays are exponentially rare, so the first reader has usually written the
/// history entry before the second one looks, however many readers there are. With even odds, the writers would grow in
/// proportion to the readers.
fn delay(random: u32) -> Duration {
    DELAY_MAX.mul_f64(f64::from(random % READERS_MAX + 1).log(f64::from(READERS_MAX)))
}
