//! The store of an anchor, as one replica reaches it.

use crate::book::Book;
use crate::dice::{Delay, Dice};
use crate::history::Moment;
use crate::net::HostId;
use futures::FutureExt;
use quorate::admin::LostWrites;
use quorate::anchor::{
    Anchor, AnchorFuture, AnchorSlot, SEALED_PREFIXES, StoreTimeline, StoredObject, SwapOutcome,
};
use quorate::testing::MemoryAnchor;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// How the store fails for one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    Refuses,
    Silent,
    /// Requests and answers take up to a second, which is the time limit of the shortest permit.
    Slow,
    /// Half of the calls take effect, and then fail.
    LosesAnswers,
    /// Swaps fail, and take effect up to 15 s later.
    Late,
    ReadOnly,
    /// Only swaps of the saved state fail. Random faults do not include this one.
    RefusesSavedStates,
    /// The replica uses [`Store::standby`]. Random faults do not include this one either.
    UsesStandby,
    /// Nor this one: the answer to the next renewal of the record is slow, and the store then refuses.
    LastAnswerIsSlow,
    /// That answer is on its way.
    AnswersSlowly,
}

impl StoreFault {
    pub const ALL: [Self; 6] =
        [Self::Refuses, Self::Silent, Self::Slow, Self::LosesAnswers, Self::Late, Self::ReadOnly];
}

pub struct Swap {
    slot: AnchorSlot,
    old: Option<String>,
    new: Vec<u8>,
    /// For an append: the number of the change, and its bytes.
    change: Option<(u32, Vec<u8>)>,
}

pub struct Store {
    pub objects: MemoryAnchor,
    pub standby: MemoryAnchor,
    /// That of `objects`. `None` if the replicas cannot read it.
    pub timeline: Option<StoreTimeline>,
    /// The primary before the latest promotion, and the hosts that still write to it.
    pub old_primary: MemoryAnchor,
    pub on_old_primary: BTreeSet<HostId>,
    /// Whether unencrypted data is a violation.
    pub is_sealed_only: bool,
    pub bytes_max: usize,
    pub changes_bytes_max: usize,
    /// Whether a plot has deleted an object, or put an older one back.
    pub has_lost_data: bool,
    pub faults: BTreeMap<HostId, StoreFault>,
    /// How long each call takes, from the request to the answer.
    pub delay: Option<Delay>,
    pub late: Vec<(Moment, Swap)>,
    /// The losses that records have reported.
    pub losses: Vec<LostWrites>,
    /// How many records of each phase were written.
    pub phases: BTreeMap<String, u64>,
    dice: Dice,
    book: Book,
}

impl Store {
    pub fn new(mut dice: Dice, book: Book) -> Self {
        let (objects, faults, late, losses, phases) = Default::default();
        let mut of_timeline = dice.fork("timeline");
        let timeline = StoreTimeline { system: of_timeline.roll(1 << 60), number: 1 };
        Self {
            objects,
            timeline: of_timeline.percent(80).then_some(timeline),
            old_primary: MemoryAnchor::default(),
            on_old_primary: BTreeSet::new(),
            is_sealed_only: false,
            standby: MemoryAnchor::default(),
            bytes_max: quorate::limits::ANCHOR_BYTES_MAX,
            // The small limits cause frequent whole saves.
            changes_bytes_max: *dice.pick(&[0, 0, 2 << 10, 8 << 10, 1 << 20]),
            has_lost_data: false,
            faults,
            delay: None,
            late,
            losses,
            phases,
            dice,
            book,
        }
    }

    /// The bytes of the saved state and of all changes.
    pub fn data(&self) -> Vec<u8> {
        let mut parts = at_once(self.objects.read_changes());
        parts.extend(self.objects.get(AnchorSlot::Backup));
        parts.concat()
    }

    /// Whether the record names another group than that of `standby`.
    pub fn has_new_group(&self, standby: &MemoryAnchor) -> bool {
        let [new, old] = [&self.objects, standby].map(|objects| {
            let bytes = objects.get(AnchorSlot::Record).unwrap();
            serde_json::from_slice::<serde_json::Value>(&bytes).unwrap()["record"]["group"].take()
        });
        new != old
    }

    pub fn data_is_missing(&self) -> bool {
        self.objects.get(AnchorSlot::Backup).is_none()
    }

    pub fn copy_to(&self, copy: &MemoryAnchor) {
        for slot in [AnchorSlot::Record, AnchorSlot::Backup] {
            self.objects.get(slot).into_iter().for_each(|bytes| copy.put(slot, bytes));
        }
        for (change, number) in at_once(self.objects.read_changes()).into_iter().zip(0..) {
            let Some(record) = at_once(copy.read(AnchorSlot::Record)) else { return };
            at_once(copy.append(record.version, record.bytes, number, change));
        }
    }

    /// Makes `standby` the primary. Only the hosts `on_old_primary` go on with the old one.
    pub fn promote(&mut self, standby: MemoryAnchor, on_old_primary: &[HostId]) {
        self.book.say(|| format!("a standby is promoted, and {on_old_primary:?} miss that"));
        self.old_primary = std::mem::replace(&mut self.objects, standby);
        self.on_old_primary = on_old_primary.iter().copied().collect();
        self.timeline.iter_mut().for_each(|timeline| timeline.number += 1);
        self.late.clear();
    }

    /// Whether the record has a saved position, by which a recovered group would miss the saved
    /// state.
    pub fn counts_saves(&self) -> bool {
        self.saved().is_some()
    }

    /// The first revision of the saved group, and the saved log index.
    fn saved(&self) -> Option<(u64, u64)> {
        let bytes = self.objects.get(AnchorSlot::Record)?;
        let sealed = serde_json::from_slice::<serde_json::Value>(&bytes).ok()?;
        let saved = &sealed["record"]["saved"];
        saved["group"]["first_revision"].as_u64().zip(saved["index"].as_u64())
    }

    fn apply(&mut self, swap: Swap) -> io::Result<bool> {
        let sealed = serde_json::from_slice::<serde_json::Value>(&swap.new);
        let before = self.saved();
        let backup = (swap.slot == AnchorSlot::Backup).then_some(&swap.new);
        let data = backup.or(swap.change.as_ref().map(|(_, change)| change));
        let is_plain = |data: &Vec<u8>| {
            !data.is_empty() && !SEALED_PREFIXES.iter().any(|prefix| data.starts_with(*prefix))
        };
        if self.is_sealed_only && data.is_some_and(is_plain) {
            self.book.violation("leak: the store gets unencrypted data".to_owned());
        }
        let is_written = swap.apply_to(&self.objects);
        if self.saved().is_some() && self.saved() < before {
            self.book.violation(format!("lost writes: the record has gone back from {before:?}"));
        }
        if let Some(record) = sealed.as_ref().ok().filter(|_| is_written).map(|it| &it["record"]) {
            self.book.say(|| format!("record: {record}"));
            *self.phases.entry(format!("records: {}", record["phase"])).or_default() += 1;
            self.losses.extend(serde_json::from_value::<LostWrites>(record["lost"].clone()));
            self.losses.dedup();
        }
        Ok(is_written)
    }
}

impl Swap {
    fn apply_to(self, objects: &MemoryAnchor) -> bool {
        let Self { slot, old, new, change } = self;
        at_once(match change {
            Some((number, change)) => objects.append(old.unwrap(), new, number, change),
            None => objects.swap(slot, old, new),
        })
        .is_written()
    }
}

/// The result of a call of a [`MemoryAnchor`] that has no fault.
fn at_once<T>(call: AnchorFuture<'_, T>) -> T {
    call.now_or_never().unwrap().unwrap()
}

pub struct StoreClient {
    pub host: HostId,
    pub store: Arc<Mutex<Store>>,
}

impl StoreClient {
    /// Divides the [`Store::delay`] of a call between its request and its answer.
    fn slow_travel(&self) -> (Option<Duration>, Option<Duration>) {
        let store = &mut *self.store.lock().unwrap();
        let Some(delay) = store.delay else { return (None, None) };
        let whole = delay.draw(&mut store.dice);
        let there = whole * store.dice.roll(3) as u32 / 2;
        (Some(there), Some(whole - there))
    }

    async fn travel(&self, fixed: Option<Duration>) {
        if let Some(time) = fixed {
            return sleep(time).await;
        }
        let millis = {
            let store = &mut *self.store.lock().unwrap();
            match store.faults.get(&self.host) {
                Some(StoreFault::Silent) => 60_000,
                Some(StoreFault::AnswersSlowly) => 500,
                Some(StoreFault::Slow) => *store.dice.pick(&[0, 0, 100, 450, 950]),
                _ => *store.dice.pick(&[0, 0, 5, 30]),
            }
        };
        sleep(Duration::from_millis(millis)).await;
    }

    async fn call<T>(&self, work: impl FnOnce(&mut Store) -> io::Result<T>) -> io::Result<T> {
        let (there, back) = self.slow_travel();
        self.travel(there).await;
        let answer = {
            let store = &mut *self.store.lock().unwrap();
            let now = store.book.now();
            for (_, swap) in store.late.extract_if(.., |it| it.0 <= now).collect::<Vec<_>>() {
                store.apply(swap)?;
            }
            let broken = Err(io::ErrorKind::ConnectionReset.into());
            match store.faults.get(&self.host).copied() {
                _ if store.book.has_stopped(self.host) => broken,
                Some(StoreFault::Refuses | StoreFault::AnswersSlowly) => broken,
                Some(StoreFault::LosesAnswers) if store.dice.percent(50) => work(store).and(broken),
                _ => work(store),
            }
        };
        self.travel(back).await;
        answer
    }
}

impl Anchor for StoreClient {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(self.call(move |store| self.read_in(store, slot)))
    }

    fn backup_bytes_max(&self) -> usize {
        self.store.lock().unwrap().bytes_max
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        self.write(Swap { slot, old, new, change: None })
    }

    fn changes_bytes_max(&self) -> usize {
        self.store.lock().unwrap().changes_bytes_max
    }

    fn append(
        &self,
        old: String,
        new: Vec<u8>,
        number: u32,
        change: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        let change = Some((number, change));
        self.write(Swap { slot: AnchorSlot::Record, old: Some(old), new, change })
    }

    fn read_changes(&self) -> AnchorFuture<'_, Vec<Vec<u8>>> {
        Box::pin(self.call(|store| {
            let mut changes = at_once(self.objects_in(store).read_changes());
            store.dice.shuffle(&mut changes);
            Ok(changes)
        }))
    }

    fn timeline(&self, version: &str) -> Option<StoreTimeline> {
        serde_json::from_str(version.split_once('/')?.1).unwrap()
    }

    fn interrupt(&self) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(self.call(|store| match store.faults.get(&self.host) {
            Some(StoreFault::ReadOnly) => Err(io::Error::other("the store is read-only")),
            _ => {
                at_once(self.objects_in(store).interrupt());
                self.read_in(store, AnchorSlot::Record)
            }
        }))
    }
}

impl StoreClient {
    fn objects_in<'a>(&self, store: &'a Store) -> &'a MemoryAnchor {
        match store.faults.get(&self.host) {
            Some(StoreFault::UsesStandby) => &store.standby,
            _ if store.on_old_primary.contains(&self.host) => &store.old_primary,
            _ => &store.objects,
        }
    }

    /// What follows the number in each version that this replica reads.
    fn version_suffix(&self, store: &Store) -> String {
        let mut timeline = store.timeline;
        if store.faults.get(&self.host) == Some(&StoreFault::UsesStandby) {
            // That store is a clone without the history of this one.
            timeline = None;
        } else if store.on_old_primary.contains(&self.host) {
            timeline.iter_mut().for_each(|timeline| timeline.number -= 1);
        }
        format!("/{}", serde_json::json!(timeline))
    }

    fn read_in(&self, store: &Store, slot: AnchorSlot) -> io::Result<Option<StoredObject>> {
        let mut found = at_once(self.objects_in(store).read(slot));
        found.iter_mut().for_each(|object| object.version += &self.version_suffix(store));
        Ok(found)
    }

    /// An adapter need not tell the version, so a fifth of the answers lack it.
    fn write(&self, swap: Swap) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(self.call(move |store| {
            let slot = swap.slot;
            if !self.try_swap(store, swap)? {
                return Ok(SwapOutcome::Refused);
            }
            let version = self.read_in(store, slot)?.map(|object| object.version);
            Ok(SwapOutcome::Written(if store.dice.percent(20) { None } else { version }))
        }))
    }

    fn try_swap(&self, store: &mut Store, mut swap: Swap) -> io::Result<bool> {
        let slot = swap.slot;
        if let Some(old) = &mut swap.old {
            let Some(number) = old.strip_suffix(&self.version_suffix(store)) else {
                return Ok(false);
            };
            *old = number.to_owned();
        }
        match store.faults.get(&self.host) {
            Some(StoreFault::Late) => {
                let delay = Duration::from_millis(store.dice.within(0, 15_000));
                store.late.push((store.book.now() + delay, swap));
                Err(io::ErrorKind::TimedOut.into())
            }
            Some(StoreFault::ReadOnly) => Err(io::Error::other("the store is read-only")),
            Some(StoreFault::RefusesSavedStates) if slot == AnchorSlot::Backup => {
                Err(io::ErrorKind::StorageFull.into())
            }
            Some(StoreFault::UsesStandby) => Ok(swap.apply_to(&store.standby)),
            _ if store.on_old_primary.contains(&self.host) => Ok(swap.apply_to(&store.old_primary)),
            Some(StoreFault::LastAnswerIsSlow) if is_renewal(store, &swap) => {
                store.faults.insert(self.host, StoreFault::AnswersSlowly);
                store.apply(swap)
            }
            _ => store.apply(swap),
        }
    }
}

/// Whether `swap` gives the record a new nonce.
fn is_renewal(store: &Store, swap: &Swap) -> bool {
    let nonce = |bytes: &[u8]| {
        serde_json::from_slice::<serde_json::Value>(bytes)
            .ok()
            .map(|it| it["record"]["nonce"].clone())
    };
    let old = store.objects.get(AnchorSlot::Record).unwrap_or_default();
    swap.slot == AnchorSlot::Record && nonce(&swap.new) != nonce(&old)
}
