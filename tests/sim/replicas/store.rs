//! The store of an anchor, as one replica reaches it.

use crate::book::Book;
use crate::dice::{Delay, Dice};
use crate::history::Moment;
use crate::net::HostId;
use futures::FutureExt;
use quorate::admin::LostWrites;
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use quorate::testing::MemoryAnchor;
use std::collections::BTreeMap;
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
    /// Only swaps of the backup fail. Random faults do not include this one.
    RefusesBackups,
    /// The replica uses [`Store::standby`]. Random faults do not include this one either.
    UsesStandby,
    /// Nor this one: the answer to the next swap of the record is slow, and the store then refuses.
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
}

pub struct Store {
    pub objects: MemoryAnchor,
    pub standby: MemoryAnchor,
    pub bytes_max: usize,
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
    pub fn new(dice: Dice, book: Book) -> Self {
        let (objects, faults, late, losses, phases) = Default::default();
        Self {
            objects,
            standby: MemoryAnchor::default(),
            bytes_max: quorate::limits::ANCHOR_BYTES_MAX,
            faults,
            delay: None,
            late,
            losses,
            phases,
            dice,
            book,
        }
    }

    fn apply(&mut self, Swap { slot, old, new }: Swap) -> io::Result<bool> {
        let sealed = serde_json::from_slice::<serde_json::Value>(&new);
        let is_written = self.objects.swap(slot, old, new).now_or_never().unwrap()?.is_written();
        if let Some(record) = sealed.as_ref().ok().filter(|_| is_written).map(|it| &it["record"]) {
            self.book.say(|| format!("record: {record}"));
            *self.phases.entry(format!("records: {}", record["phase"])).or_default() += 1;
            self.losses.extend(serde_json::from_value::<LostWrites>(record["lost"].clone()));
            self.losses.dedup();
        }
        Ok(is_written)
    }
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

    /// An adapter need not tell the version, so a fifth of the answers lack it.
    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(self.call(move |store| {
            if !self.try_swap(store, Swap { slot, old, new })? {
                return Ok(SwapOutcome::Refused);
            }
            let version = self.read_in(store, slot)?.map(|object| object.version);
            Ok(SwapOutcome::Written(if store.dice.percent(20) { None } else { version }))
        }))
    }
}

impl StoreClient {
    fn read_in(&self, store: &Store, slot: AnchorSlot) -> io::Result<Option<StoredObject>> {
        match store.faults.get(&self.host) {
            Some(StoreFault::UsesStandby) => store.standby.read(slot).now_or_never().unwrap(),
            _ => store.objects.read(slot).now_or_never().unwrap(),
        }
    }

    fn try_swap(&self, store: &mut Store, swap: Swap) -> io::Result<bool> {
        let slot = swap.slot;
        match store.faults.get(&self.host) {
            Some(StoreFault::Late) => {
                let delay = Duration::from_millis(store.dice.within(0, 15_000));
                store.late.push((store.book.now() + delay, swap));
                Err(io::ErrorKind::TimedOut.into())
            }
            Some(StoreFault::ReadOnly) => Err(io::Error::other("the store is read-only")),
            Some(StoreFault::RefusesBackups) if slot == AnchorSlot::Backup => {
                Err(io::ErrorKind::StorageFull.into())
            }
            Some(StoreFault::UsesStandby) => Ok(store
                .standby
                .swap(slot, swap.old, swap.new)
                .now_or_never()
                .unwrap()?
                .is_written()),
            Some(StoreFault::LastAnswerIsSlow) if slot == AnchorSlot::Record => {
                store.faults.insert(self.host, StoreFault::AnswersSlowly);
                store.apply(swap)
            }
            _ => store.apply(swap),
        }
    }
}
