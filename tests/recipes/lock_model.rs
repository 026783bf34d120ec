//! A model test of `App::with_lock`: each result has to agree with what the work really did.
//!
//! Each piece of work writes its own history into a [`Ledger`], and its caller adds the result. The
//! model is the rules in [`check_call`] and [`check_order`], which compare the two after each round.
//! Callers are cancelled at a chosen `await`, while sessions are lost or the anchor is full.

use crate::anchor::start;
use crate::kit::{SECOND, count, fill};
use futures::future::poll_fn;
use quorate::recipes::LockGuard;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{App, Client, KeyRange, Reason, Result};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, future};
use tokio::time::{Instant, sleep};

const PROCESSES: usize = 3;
const LOCKS: [&str; 2] = ["a", "b"];

struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % limit
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

#[derive(Clone, Debug)]
struct Plan {
    process: usize,
    lock: &'static str,
    wait: Duration,
    steps: Vec<Step>,
    fails: bool,
    /// Whether the caller is itself work under another lock. Its work then has no task of its own.
    is_nested: bool,
    /// See [`cancelled_at`].
    cancel_at: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Sleep(Duration),
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    RevokedSession,
    Isolation,
    FullAnchor,
    AnchorAway,
}

/// The application's own error, with the number of its call.
#[derive(Debug, PartialEq)]
struct Declined(usize);

impl fmt::Display for Declined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "call {} is declined", self.0)
    }
}

impl std::error::Error for Declined {}

#[derive(Debug, PartialEq)]
enum Ending {
    Paid(usize),
    Declined(usize),
    /// A write of the work has failed, or the call has failed by itself.
    Failed(Reason),
}

/// What has happened in one call.
#[derive(Debug, Default)]
struct History {
    token: Option<u64>,
    /// Whether the work has begun and not yet left.
    is_working: bool,
    /// Whether other work under the same lock ran when this began.
    has_overlapped: bool,
    acknowledged_writes: usize,
    /// What the work has returned and when, if it still held the lock then.
    ending: Option<(Ending, Instant)>,
    /// What the call has returned and when, unless it was cancelled.
    result: Option<(Result<usize>, Instant)>,
    /// Whether the lock's key still existed after the call.
    has_left_key: bool,
}

#[derive(Clone)]
struct Ledger {
    plans: Arc<Vec<Plan>>,
    histories: Arc<Mutex<Vec<History>>>,
    /// The calls in the order in which their work began.
    order: Arc<Mutex<Vec<usize>>>,
}

impl Ledger {
    fn note(&self, id: usize, edit: impl FnOnce(&mut History)) {
        edit(&mut self.histories.lock().unwrap()[id]);
    }

    fn is_working_under(&self, lock: &str) -> bool {
        let histories = self.histories.lock().unwrap();
        histories
            .iter()
            .zip(&*self.plans)
            .any(|(other, plan)| other.is_working && plan.lock == lock)
    }
}

struct Working(Ledger, usize);

impl Drop for Working {
    fn drop(&mut self) {
        self.0.note(self.1, |history| history.is_working = false);
    }
}

async fn work(
    client: Client,
    ledger: Ledger,
    id: usize,
    lock: Arc<LockGuard>,
) -> anyhow::Result<usize> {
    let plan = &ledger.plans[id];
    let has_overlapped = ledger.is_working_under(plan.lock);
    ledger.order.lock().unwrap().push(id);
    ledger.note(id, |history| {
        history.token = Some(lock.token().get());
        history.is_working = true;
        history.has_overlapped = has_overlapped;
    });
    let _working = Working(ledger.clone(), id);
    let end = |ending| {
        if lock.is_held() {
            ledger.note(id, |history| history.ending = Some((ending, Instant::now())));
        }
    };
    for (number, step) in plan.steps.iter().enumerate() {
        match step {
            Step::Sleep(time) => sleep(*time).await,
            Step::Write => {
                let put = client.put(format!("paid/{id}/{number}"), vec![0; 500]).timeout(SECOND);
                put.await.inspect_err(|error| end(Ending::Failed(error.reason().clone())))?;
                ledger.note(id, |history| history.acknowledged_writes += 1);
            }
        }
    }
    if plan.fails {
        end(Ending::Declined(id));
        return Err(Declined(id).into());
    }
    end(Ending::Paid(id));
    Ok(id)
}

/// Drops `call` at its point number `point`. It has two for each wait: when the wait begins, and
/// when it is over but the future has not been polled again.
async fn cancelled_at<T>(point: Option<usize>, call: impl Future<Output = T>) -> Option<T> {
    let mut call = pin!(call);
    let mut points = 0..;
    poll_fn(|context| {
        if points.next() == point {
            return Poll::Ready(None);
        }
        match call.as_mut().poll(context) {
            Poll::Pending if points.next() == point => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}

async fn call(app: App, ledger: Ledger, id: usize) {
    let plan = &ledger.plans[id];
    let (client, own_ledger) = (app.client().clone(), ledger.clone());
    let locked = app.with_lock(plan.lock, move |lock| work(client, own_ledger, id, lock));
    let Some(result) = cancelled_at(plan.cancel_at, locked.timeout(plan.wait).into_future()).await
    else {
        return;
    };
    ledger.note(id, |history| history.result = Some((result, Instant::now())));
    if let Ok(page) = app.client().range(KeyRange::prefix("quorate/lock/")).await {
        ledger.note(id, |history| {
            let is_own = |created: quorate::Revision| Some(created.get()) == history.token;
            history.has_left_key = page.entries.iter().any(|kv| is_own(kv.create_revision));
        });
    }
}

async fn caller(app: App, ledger: Ledger, id: usize) {
    if !ledger.plans[id].is_nested {
        return call(app, ledger, id).await;
    }
    let inner = app.clone();
    // A fault may end the outer work, which is one more way to cancel the call.
    _ = app
        .with_lock(format!("outer/{id}"), async move |_| {
            call(inner, ledger, id).await;
            Ok(())
        })
        .await;
}

fn ending_of(result: &Result<usize>) -> Ending {
    match result {
        Ok(id) => Ending::Paid(*id),
        Err(error) => match error.downcast_ref() {
            Some(Declined(id)) => Ending::Declined(*id),
            None => Ending::Failed(error.reason().clone()),
        },
    }
}

fn check_call(plan: &Plan, history: &History, stored_writes: usize, fault: Fault) {
    let case = format!("{fault:?}, {plan:?}, {history:?}");
    let has_begun = history.token.is_some();
    let keeps_sessions = matches!(fault, Fault::None | Fault::FullAnchor);
    assert!(stored_writes >= history.acknowledged_writes, "a write is lost: {case}");
    assert!(has_begun || stored_writes == 0, "a write has no work: {case}");
    if has_begun && keeps_sessions && !(plan.is_nested && plan.cancel_at.is_some()) {
        assert!(history.ending.is_some(), "work was dropped without a cause: {case}");
    }
    let Some((result, returned_at)) = &history.result else { return };
    if let Err(error) = result {
        assert_eq!(error.may_have_applied(), has_begun, "the error misleads a retry: {case}");
    }
    match &history.ending {
        Some((ending, ended_at)) => {
            assert_eq!(ending_of(result), *ending, "the result is replaced: {case}");
            assert!(*returned_at - *ended_at < SECOND, "the result is late: {case}");
        }
        None if has_begun => {
            assert_eq!(ending_of(result), Ending::Failed(Reason::SessionLost), "{case}");
        }
        None => assert!(matches!(ending_of(result), Ending::Failed(_)), "no work has run: {case}"),
    }
    assert!(!(keeps_sessions && history.has_left_key), "the lock is still held: {case}");
}

/// Holders of one lock follow each other in the order of their tokens.
fn check_order(ledger: &Ledger) {
    let histories = ledger.histories.lock().unwrap();
    let mut last_tokens = BTreeMap::new();
    for &id in &*ledger.order.lock().unwrap() {
        let history = &histories[id];
        assert!(!history.has_overlapped, "two holders: {histories:?}");
        let last = last_tokens.insert(ledger.plans[id].lock, history.token).flatten();
        assert!(last < history.token, "a token has fallen: {histories:?}");
    }
}

struct World {
    group: Group,
    anchor: MemoryAnchor,
}

impl World {
    async fn start() -> Self {
        let anchor = MemoryAnchor::default();
        Self { group: start(PROCESSES, &anchor).await.unwrap(), anchor }
    }

    async fn strike(&self, fault: Fault, process: usize, time: Duration) {
        let group = &self.group;
        match fault {
            Fault::None | Fault::FullAnchor => {}
            Fault::RevokedSession => group.lose_sessions(process).await,
            Fault::Isolation => {
                group.isolate(process).await;
                group.run_for(time).await;
                group.heal().await;
            }
            Fault::AnchorAway => {
                self.anchor.set_fault(Some(AnchorFault::Away));
                group.run_for(time).await;
                self.anchor.set_fault(None);
            }
        }
    }

    /// Makes the calls side by side, lets `strike` happen meanwhile, and checks them.
    async fn round(&self, plans: Vec<Plan>, fault: Fault, strike: impl Future) -> Vec<History> {
        let group = &self.group;
        let histories = Arc::new(Mutex::new(plans.iter().map(|_| History::default()).collect()));
        let ledger = Ledger { plans: Arc::new(plans), histories, order: Arc::default() };
        let mut callers = Vec::new();
        for (id, plan) in ledger.plans.iter().enumerate() {
            let caller = caller(group.app(plan.process).await, ledger.clone(), id);
            group.on(plan.process, async |_| callers.push(tokio::spawn(caller))).await;
        }
        strike.await;
        group.run_until(|| callers.iter().all(|caller| caller.is_finished())).await;
        for caller in callers {
            caller.await.unwrap();
        }
        self.check_locks_become_free().await;
        // Work whose caller has gone outlasts its key for a moment if its session was revoked.
        group.run_until(|| !LOCKS.iter().any(|lock| ledger.is_working_under(lock))).await;

        let mut stored_writes = Vec::new();
        for id in 0..ledger.plans.len() {
            stored_writes.push(count(group, &format!("paid/{id}/")).await as usize);
        }
        // After a revocation, the next holder may begin before the last one knows.
        if fault != Fault::RevokedSession {
            check_order(&ledger);
        }
        let histories = std::mem::take(&mut *ledger.histories.lock().unwrap());
        for (id, history) in histories.iter().enumerate() {
            check_call(&ledger.plans[id], history, stored_writes[id], fault);
        }
        let clear = async |client: Client| client.delete(KeyRange::prefix("paid/")).await;
        group.on(0, clear).await.unwrap();
        histories
    }

    /// No cancelled or failed call leaves its key behind, and each process can take each free lock.
    async fn check_locks_become_free(&self) {
        let group = &self.group;
        let until_free = async |client: Client| {
            let locks = || client.range(KeyRange::prefix("quorate/lock/"));
            while !locks().await.is_ok_and(|page| page.entries.is_empty()) {
                sleep(SECOND / 10).await;
            }
        };
        for process in 0..PROCESSES {
            group.on(process, until_free).await;
            let app = group.app(process).await;
            for lock in LOCKS {
                let take = app.with_lock(lock, |_| future::ready(anyhow::Ok(())));
                group.on(process, async |_| take.timeout(Duration::ZERO).await).await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_caller_that_is_cancelled_at_any_await_leaves_whole_work_or_none_and_a_free_lock() {
    let world = World::start().await;
    let holder = Plan {
        process: 0,
        lock: "a",
        wait: Duration::MAX,
        steps: vec![Step::Sleep(SECOND / 5), Step::Write],
        fails: false,
        is_nested: false,
        cancel_at: None,
    };
    for (wait, is_contended) in [(Duration::ZERO, false), (SECOND, false), (SECOND, true)] {
        for is_nested in [false, true] {
            for point in 0.. {
                let cancel_at = Some(point);
                let cancelled = Plan { process: 1, wait, is_nested, cancel_at, ..holder.clone() };
                let mut plans = Vec::from_iter(is_contended.then(|| holder.clone()));
                plans.push(cancelled);
                let histories = world.round(plans, Fault::None, async {}).await;
                if let Some((result, _)) = &histories.last().unwrap().result {
                    assert!(result.is_ok() && point >= 4, "{result:?} after {point} points");
                    break;
                }
            }
        }
    }
}

fn random_plan(dice: &mut Dice) -> Plan {
    let steps =
        [Step::Write, Step::Sleep(SECOND / 20), Step::Sleep(SECOND), Step::Sleep(SECOND * 4)];
    Plan {
        process: dice.below(PROCESSES),
        lock: dice.pick(&LOCKS),
        wait: dice.pick(&[Duration::ZERO, SECOND, SECOND * 10, Duration::MAX]),
        steps: (0..dice.below(4)).map(|_| dice.pick(&steps)).collect(),
        fails: dice.below(3) == 0,
        is_nested: dice.below(4) == 0,
        cancel_at: (dice.below(3) == 0).then(|| dice.below(12)),
    }
}

/// `SEEDS` sets the number of seeds.
#[tokio::test]
async fn under_random_faults_each_result_agrees_with_what_the_work_did() {
    use Fault::{AnchorAway, FullAnchor, Isolation, RevokedSession};
    for seed in 0..std::env::var("SEEDS").map_or(1, |count| count.parse().unwrap()) {
        eprintln!("seed {seed}");
        let mut dice = Dice(seed);
        let world = World::start().await;
        let faults = [Fault::None, RevokedSession, Isolation, Isolation, AnchorAway];
        // The anchor stays full, so those rounds come last.
        for fault in faults.repeat(3).into_iter().chain([FullAnchor; 3]) {
            if fault == FullAnchor {
                world.group.on(0, async |client| fill(&client).await).await;
            }
            let plans = Vec::from_iter((0..8).map(|_| random_plan(&mut dice)));
            // The first call is likely to hold a lock.
            let victim = plans[0].process;
            let delay = Duration::from_millis(dice.below(1500) as u64);
            let time = SECOND * dice.pick(&[2, 6, 12]);
            let strike = async {
                world.group.run_for(delay).await;
                world.strike(fault, victim, time).await;
            };
            world.round(plans, fault, strike).await;
        }
    }
}
