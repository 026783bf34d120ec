//! Tests with three scripted members and a paused clock. The client's endpoint is member 1.

use super::*;
use crate::api::{Applied, Command, RequestOrigin};
use crate::client::fake::Fake;
use crate::types::{Op, Revision, TxnOp};
use tokio::task::JoinSet;

/// The timeout of a put.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What the members do. The address of a member is its id.
#[derive(Default)]
struct Script {
    /// The leader that each member names.
    leaders: [u64; 3],
    term: u64,
    /// The member that answers nothing.
    hangs: Option<u64>,
    write_takes: Duration,
    write_fails: Option<Reason>,
    /// How many stubs the task has made, and how many calls the members have got.
    connections: usize,
    calls: usize,
}

struct Rig {
    writes: Arc<DirectWrites>,
    script: Arc<Mutex<Script>>,
    _task: JoinSet<Option<()>>,
}

fn member(id: u64, script: Arc<Mutex<Script>>) -> Service {
    Service::new(tower::service_fn(move |call: Call| {
        let mut script = script.lock().unwrap();
        script.calls += 1;
        let (hangs, leader) = (script.hangs == Some(id), script.leaders[id as usize - 1]);
        let (term, takes, fails) = (script.term, script.write_takes, script.write_fails.clone());
        async move {
            if hangs {
                sleep(call.timeout).await;
                return Err(Reason::DeadlinePassed { waited: call.timeout }.into());
            }
            if call.request == Request::Status {
                let members = (1..=3u64).map(|id| (id.into(), id.to_string())).collect();
                let (id, leader) = (id.into(), Some(leader.into()));
                let status = Status { id, leader, term, members, ..Fake::status_of(1) };
                return Ok(Response::Status(Arc::new(status)));
            }
            sleep(takes).await;
            let applied = Applied::Put { revision: Revision::from(2) };
            Ok(Response::Propose(vec![fails.map_or(Ok(applied), |reason| Err(reason.into()))]))
        }
    }))
}

fn call_of(proposal: EncodedProposal, timeout: Duration) -> Call {
    Call { request: Request::Propose { proposals: vec![proposal], forwarded: false }, timeout }
}

fn proposal_of(op: Op) -> EncodedProposal {
    EncodedProposal::of_client(Command::Txn(TxnOp::single(op.0)))
}

fn put() -> Call {
    call_of(proposal_of(Op::put("k", "v")), TIMEOUT)
}

impl Rig {
    fn with_leader(leader: u64) -> Self {
        let script =
            Arc::new(Mutex::new(Script { leaders: [leader; 3], term: 1, ..Script::default() }));
        let (writes, mut task) = (Arc::<DirectWrites>::default(), JoinSet::new());
        let (of_task, members) = (Arc::clone(&writes), Arc::clone(&script));
        task.spawn(async move {
            let connect = |address: &str| {
                members.lock().unwrap().connections += 1;
                Some(member(address.parse().unwrap(), Arc::clone(&members)))
            };
            of_task.run(|| Some(member(1, Arc::clone(&members))), connect).await
        });
        Self { writes, script, _task: task }
    }

    /// A client that is busy, and has a route to member 2.
    async fn with_route() -> Self {
        let rig = Self::with_leader(2);
        assert_eq!(rig.write_for(PERIOD).await.as_deref(), Some("2"));
        rig
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    /// Begins a term in which the members name these leaders.
    fn elect(&self, leaders: [u64; 3]) {
        let mut script = self.script();
        (script.leaders, script.term) = (leaders, script.term + 1);
    }

    /// The address to which the next put would go directly.
    fn next(&self) -> Option<String> {
        self.writes.choose(&put()).map(|route| route.leader.address.clone())
    }

    /// Keeps the client busy. Returns the address to which the last put goes directly.
    async fn write_for(&self, time: Duration) -> Option<String> {
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.next();
            sleep(PERIOD / (2 * BUSY_CALLS)).await;
        }
        self.next()
    }

    /// Sends a put directly. `TooManyRequests` counts as a failure of the leader.
    async fn send(&self) -> Result<Applied, Error> {
        let route = self.writes.choose(&put()).expect("there is a route");
        let is_failure = |error: &Error| *error.reason() == Reason::TooManyRequests;
        match self.writes.send(route, put(), is_failure).await.1? {
            Response::Propose(mut outcomes) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_busy_client_writes_directly() {
    let rig = Rig::with_leader(2);
    for _ in 0..20 {
        (1..BUSY_CALLS).for_each(|_| assert_eq!(rig.next(), None));
        sleep(PERIOD).await;
    }
    assert_eq!(rig.script().calls, 0);
    for _burst in 0..3 {
        assert_eq!(rig.write_for(20 * PERIOD).await.as_deref(), Some("2"));
        sleep(3 * PERIOD).await;
        assert_eq!(rig.next(), None);
    }
    assert_eq!(rig.script().connections, 1);
}

/// The future of the last call is never polled, and keeps its route.
#[tokio::test(start_paused = true)]
async fn an_idle_client_closes_its_route_and_sends_no_more_status_requests() {
    let rig = Rig::with_route().await;
    let route = rig.writes.choose(&put()).unwrap();
    sleep(TIMEOUT + 2 * PERIOD).await;
    assert_eq!(Arc::strong_count(&route), 1);
    let calls = rig.script().calls;
    sleep(TIMEOUT).await;
    assert_eq!(rig.script().calls, calls);
    assert_eq!(rig.write_for(PERIOD).await.as_deref(), Some("2"));
}

#[tokio::test(start_paused = true)]
async fn each_burst_gets_a_route_at_once() {
    let rig = Rig::with_leader(2);
    let timeout = TIMEOUT_FLOOR + PERIOD;
    let put = call_of(proposal_of(Op::put("k", "v")), timeout);
    for burst in 1..=10 {
        (0..BUSY_CALLS).for_each(|_| assert!(rig.writes.choose(&put).is_none()));
        sleep(PERIOD / 10).await;
        assert!(rig.writes.choose(&put).is_some(), "burst {burst}");
        sleep(timeout + 2 * PERIOD).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_at_the_leader_opens_no_route() {
    let rig = Rig::with_leader(1);
    assert_eq!(rig.write_for(5 * PERIOD).await, None);
    assert_eq!(rig.script().connections, 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_is_direct_only_if_it_is_small_can_be_retried_and_is_no_repetition() {
    let rig = Rig::with_route().await;
    let small = || proposal_of(Op::put("k", "v"));
    let is_direct = |proposal, timeout| rig.writes.choose(&call_of(proposal, timeout)).is_some();
    assert!(is_direct(small(), TIMEOUT));
    assert!(!is_direct(small(), TIMEOUT_FLOOR));
    assert!(!is_direct(small().with_origin(None), TIMEOUT));
    let repeated = small().origin().map(|origin| RequestOrigin { again: true, ..origin });
    assert!(!is_direct(small().with_origin(repeated), TIMEOUT));
    assert!(!is_direct(proposal_of(Op::put("k", "v").prev()), TIMEOUT));
    assert!(rig.writes.choose(&Call { request: Request::Status, ..put() }).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_route_opens_only_if_the_endpoint_and_the_leader_agree_on_the_leader() {
    let rig = Rig::with_route().await;
    // Member 2 still considers itself the leader, as it does when it is cut off from the others.
    rig.elect([3, 2, 3]);
    assert_eq!(rig.write_for(2 * PERIOD).await.as_deref(), Some("3"));
    rig.script().leaders = [3, 2, 2];
    assert_eq!(rig.write_for(2 * PERIOD).await, None);
    // The client has changed to an endpoint that has missed the election.
    *rig.script() = Script { leaders: [2; 3], term: 1, ..Script::default() };
    assert_eq!(rig.write_for(TIMEOUT).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_call_to_a_leader_that_hangs_ends_soon_after_the_election() {
    for successor in [1, 3] {
        let rig = Rig::with_route().await;
        rig.script().hangs = Some(2);
        let election = async {
            assert_eq!(rig.write_for(2 * PERIOD + STATUS_TIMEOUT).await, None);
            sleep(Duration::from_secs(2)).await;
            rig.elect([successor; 3]);
            Instant::now()
        };
        let (written, elected) = futures::join!(rig.send(), election);
        let error = written.unwrap_err();
        assert!(error.is_retryable() && error.may_have_applied(), "{error}");
        assert!(
            elected.elapsed() <= PERIOD + 2 * STATUS_TIMEOUT + GRACE,
            "{:?}",
            elected.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_write_completes_although_its_route_closes() {
    for silent in [1, 2] {
        let rig = Rig::with_route().await;
        rig.script().write_takes = TIMEOUT / 2;
        let silence = async {
            rig.script().hangs = Some(silent);
            rig.write_for(2 * PERIOD + STATUS_TIMEOUT).await
        };
        let (written, next) = futures::join!(rig.send(), silence);
        assert!(written.is_ok() && next.is_none(), "{written:?}, {next:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_leader_may_still_answer() {
    let rig = Rig::with_route().await;
    rig.script().write_takes = GRACE / 2;
    let (written, _) = futures::join!(rig.send(), async { rig.writes.term.send_replace(2) });
    written.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_failure_of_the_leader_closes_the_route_and_a_rejected_write_does_not() {
    let rig = Rig::with_route().await;
    rig.script().write_fails = Some(Reason::NoSpace);
    rig.send().await.unwrap_err();
    assert!(rig.next().is_some());
    rig.script().write_fails = Some(Reason::TooManyRequests);
    rig.send().await.unwrap_err();
    assert_eq!(rig.next(), None);
    assert!(rig.write_for(4 * PERIOD).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn connections_to_a_failing_or_unreachable_leader_back_off() {
    for hangs in [None, Some(2)] {
        let rig = Rig::with_leader(2);
        rig.script().hangs = hangs;
        rig.script().write_fails = Some(Reason::TooManyRequests);
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(60) {
            if rig.write_for(PERIOD).await.is_some() {
                rig.send().await.unwrap_err();
            }
        }
        let connections = rig.script().connections;
        assert!((6..=17).contains(&connections), "{connections}");
        rig.elect([3; 3]);
        assert_eq!(rig.write_for(2 * PERIOD + STATUS_TIMEOUT).await.as_deref(), Some("3"));
    }
}
