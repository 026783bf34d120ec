//! Tests with three scripted members and a paused clock. The client's endpoint is member 1.

use super::*;
use crate::api::{Applied, Command};
use crate::client::fake::Fake;
use crate::types::{Op, Revision, TxnOp};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// What the members do. The address of a member is its id.
#[derive(Default)]
struct Script {
    /// The leader that each member names.
    leaders: [u64; 3],
    /// The member that answers nothing.
    hangs: Option<u64>,
    write_takes: Duration,
    write_fails: Option<Reason>,
    /// How many stubs the task has made.
    connections: usize,
}

struct Rig {
    writes: Arc<DirectWrites>,
    script: Arc<Mutex<Script>>,
    _task: JoinSet<Option<()>>,
}

fn member(id: u64, script: Arc<Mutex<Script>>) -> Service {
    Service::new(tower::service_fn(move |call: Call| {
        let script = script.lock().unwrap();
        let (hangs, leader) = (script.hangs == Some(id), script.leaders[id as usize - 1]);
        let (takes, fails) = (script.write_takes, script.write_fails.clone());
        async move {
            if hangs {
                sleep(call.timeout).await;
                return Err(Reason::DeadlinePassed { waited: call.timeout }.into());
            }
            if call.request == Request::Status {
                let members = (1..=3u64).map(|id| (id.into(), id.to_string())).collect();
                let (id, leader) = (id.into(), Some(leader.into()));
                let status = Status { id, leader, members, ..Fake::status_of(1) };
                return Ok(Response::Status(Box::new(status)));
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
    call_of(proposal_of(Op::put("k", "v")), Duration::from_secs(10))
}

impl Rig {
    fn with_leader(leader: u64) -> Self {
        let script = Arc::new(Mutex::new(Script { leaders: [leader; 3], ..Script::default() }));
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

    /// The address to which the next put would go directly.
    fn next(&self) -> Option<String> {
        self.writes.choose(&put()).map(|chosen| chosen.route.address.clone())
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
        let chosen = self.writes.choose(&put()).expect("there is a route");
        let is_failure = |error: &Error| *error.reason() == Reason::TooManyRequests;
        match self.writes.send(chosen, put(), is_failure).await.1? {
            Response::Propose(mut outcomes) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_has_a_route_only_while_it_is_busy() {
    let rig = Rig::with_leader(2);
    for _ in 0..20 {
        (1..BUSY_CALLS).for_each(|_| assert_eq!(rig.next(), None));
        sleep(PERIOD).await;
    }
    assert_eq!(rig.script().connections, 0);
    assert_eq!(rig.write_for(20 * PERIOD).await.as_deref(), Some("2"));
    assert_eq!(rig.script().connections, 1);
    let route = Arc::downgrade(rig.writes.route.borrow().as_ref().unwrap());
    sleep(4 * PERIOD).await;
    assert!(route.upgrade().is_none(), "the connection to the leader is still open");
    assert_eq!(rig.write_for(PERIOD).await.as_deref(), Some("2"));
}

#[tokio::test(start_paused = true)]
async fn a_client_at_the_leader_opens_no_route() {
    let rig = Rig::with_leader(1);
    assert_eq!(rig.write_for(5 * PERIOD).await, None);
    assert_eq!(rig.script().connections, 0);
}

#[tokio::test(start_paused = true)]
async fn only_writes_that_can_be_repeated_are_direct() {
    let rig = Rig::with_route().await;
    let small = || proposal_of(Op::put("k", "v"));
    let is_direct = |proposal, timeout| rig.writes.choose(&call_of(proposal, timeout)).is_some();
    assert!(is_direct(small(), TIMEOUT_MIN));
    assert!(!is_direct(small(), TIMEOUT_MIN / 2));
    assert!(!is_direct(small().with_origin(None), TIMEOUT_MIN));
    assert!(!is_direct(proposal_of(Op::put("k", "v").prev()), TIMEOUT_MIN));
    assert!(rig.writes.choose(&Call { request: Request::Status, ..put() }).is_none());
}

/// The former leader still considers itself the leader, as it does when it is cut off from the other members.
#[tokio::test(start_paused = true)]
async fn the_route_follows_the_leader_that_the_endpoint_names() {
    let rig = Rig::with_route().await;
    rig.script().leaders = [3, 2, 3];
    assert_eq!(rig.write_for(2 * PERIOD).await.as_deref(), Some("3"));
    rig.script().leaders = [1, 2, 3];
    assert_eq!(rig.write_for(2 * PERIOD).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_call_to_a_leader_that_hangs_leaves_time_for_another_attempt() {
    let rig = Rig::with_route().await;
    rig.script().hangs = Some(2);
    let error = timeout(TIMEOUT_MIN * 2 / 3, rig.send()).await.unwrap().unwrap_err();
    assert!(error.is_retryable() && error.may_have_applied(), "{error}");
    assert_eq!(rig.write_for(5 * PERIOD).await, None);
}

/// The client stops being busy during the call.
#[tokio::test(start_paused = true)]
async fn a_slow_write_is_not_given_up() {
    let rig = Rig::with_route().await;
    rig.script().write_takes = Duration::from_secs(5);
    let meanwhile = async {
        sleep(Duration::from_secs(4)).await;
        rig.next()
    };
    let (written, next) = futures::join!(rig.send(), meanwhile);
    written.unwrap();
    assert_eq!(next, None, "a call in flight keeps the route open only for itself");
}

#[tokio::test(start_paused = true)]
async fn a_call_on_a_closed_route_may_still_succeed() {
    let rig = Rig::with_route().await;
    rig.script().write_takes = GRACE / 2;
    let route = rig.writes.route.borrow().clone().unwrap();
    let (written, ()) = futures::join!(rig.send(), async { rig.writes.close(&route) });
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
    assert!(rig.write_for(2 * PERIOD).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_leader_out_of_reach_is_tried_ever_more_rarely() {
    let rig = Rig::with_leader(2);
    rig.script().hangs = Some(2);
    assert_eq!(rig.write_for(Duration::from_secs(60)).await, None);
    let connections = rig.script().connections;
    assert!((6..=17).contains(&connections), "{connections}");
    rig.script().hangs = None;
    assert!(rig.write_for(PAUSE_MAX + 3 * PERIOD).await.is_some());
}
