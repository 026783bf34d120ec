//! Tests that small requests are batched into shared calls, and that each caller gets its own answer without delay.

use super::*;
use crate::api::{Applied, Command, EncodedProposal, Query};
use crate::types::{Consistency, KeyValue, Op, OpKind, OpResult, Revision, TxnOp, TxnOutcome};
use futures::future::join_all;

/// The key of each test write is a number. While `is_shut` is set, the handler blocks writes with keys below `HELD`.
const HELD: u64 = 100;

/// A handler that counts its calls. It answers a read with the requested key. It answers a write with a revision that
/// equals the number in the write's key.
#[derive(Default)]
struct Echo {
    calls: AtomicU64,
    is_shut: tokio::sync::watch::Sender<bool>,
    answers_bytes: AtomicU64,
}

impl Echo {
    fn get(&self, query: &Query) -> Result<TxnOutcome, Error> {
        let get = query.txn.as_get().expect("only gets are asked for");
        if get.key.starts_with(b"bad") {
            return Err(Reason::Compacted { at: Revision::from(9) }.into());
        }
        let kv = KeyValue {
            key: get.key.clone(),
            value: vec![7; self.answers_bytes.load(Ordering::SeqCst) as usize].into(),
            create_revision: 1.into(),
            mod_revision: 1.into(),
            version: 1,
            lease: None,
            expires_at: None,
        };
        let results = vec![OpResult::Get(Some(kv))];
        Ok(TxnOutcome { succeeded: true, revision: 5.into(), results })
    }

    async fn propose(&self, proposals: &[EncodedProposal]) -> Result<Response, Error> {
        let numbers: Vec<u64> = proposals.iter().map(number).collect();
        if numbers.contains(&REFUSED) {
            return Err(Reason::DuplicateKey.into());
        }
        if numbers.iter().any(|number| *number < HELD) {
            let _ = self.is_shut.subscribe().wait_for(|is_shut| !is_shut).await;
        }
        let applied = |number: u64| {
            let (revision, results) = (number.into(), vec![OpResult::Put { prev: None }]);
            Ok(Applied::Txn(TxnOutcome { succeeded: true, revision, results }))
        };
        Ok(Response::Propose(numbers.into_iter().map(applied).collect()))
    }

    async fn handle(self: Arc<Self>, call: Call) -> Result<Response, Error> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        Ok(match call.request {
            Request::Query(query) => Response::Query(self.get(&query)?),
            Request::Queries(queries) => {
                let bytes = self.answers_bytes.load(Ordering::SeqCst);
                let mut room = 1 << 20;
                let answer = |query| {
                    if room < bytes {
                        return Err(Reason::ResultTooLarge { limit: 1 << 20 }.into());
                    }
                    room -= bytes;
                    self.get(query)
                };
                Response::Queries(queries.iter().map(answer).collect())
            }
            Request::Propose { proposals, .. } => self.propose(&proposals).await?,
            _ => Response::ReadIndex(7),
        })
    }
}

/// If a call contains a write with this number as its key, the handler refuses the whole call.
const REFUSED: u64 = 666;

fn number(proposal: &EncodedProposal) -> u64 {
    match &proposal.command().unwrap() {
        Command::Txn(txn) => match &txn.then[..] {
            [Op(OpKind::Put(put))] => std::str::from_utf8(&put.key).unwrap().parse().unwrap(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

async fn kit() -> (Arc<Echo>, Server, RpcClient) {
    let echo = Arc::<Echo>::default();
    let listener = bind("127.0.0.1:0", Security::Loopback).await.unwrap();
    let shared = echo.clone();
    let service = Service::new(tower::service_fn(move |call| shared.clone().handle(call)));
    let server = serve(listener, Arc::new(TestHandler { state: HandlerState::new(), service }));
    let client = client_of(&server.local_address().to_string());
    (echo, server, client)
}

fn get(key: &str, consistency: Consistency) -> Request {
    let txn = TxnOp::single(Op::get(key).0);
    Request::Query(Query { txn, consistency, revision_min: None })
}

/// Builds a write to the key `number`, marked as forwarded by a follower.
fn put(number: u64) -> Request {
    let command = Command::Txn(TxnOp::single(Op::put(number.to_string(), "v").0));
    Request::Propose { proposals: vec![command.into()], forwarded: true }
}

async fn read(client: &RpcClient, key: &str, consistency: Consistency) -> Result<String, Error> {
    match send(client, get(key, consistency), TIMEOUT).await? {
        Response::Query(outcome) => match &outcome.results[..] {
            [OpResult::Get(Some(kv))] => Ok(String::from_utf8_lossy(&kv.key).into_owned()),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

async fn write(client: &RpcClient, number: u64) -> Result<u64, Error> {
    match send(client, put(number), TIMEOUT).await? {
        Response::Propose(outcomes) => match &outcomes[..] {
            [Ok(applied)] => Ok(applied.revision().get()),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

/// A read whose `revision_min` the server has not reported yet may have to wait, so the client does not batch it. The
/// client batches such reads once any answer of the server has had that revision.
#[tokio::test]
async fn reads_with_a_minimum_revision_are_batched_only_after_the_server_has_reported_it() {
    const READS: u64 = 50;
    let (echo, _server, client) = kit().await;
    let calls_for = async |revision: u64| {
        let (txn, consistency) = (TxnOp::single(Op::get("k").0), Consistency::Serializable);
        let read = Request::Query(Query { txn, consistency, revision_min: Some(revision.into()) });
        let before = echo.calls.load(Ordering::SeqCst);
        for answer in join_all((0..READS).map(|_| send(&client, read.clone(), TIMEOUT))).await {
            answer.unwrap();
        }
        echo.calls.load(Ordering::SeqCst) - before
    };
    // The answers of `Echo` have revision 5.
    assert_eq!(calls_for(5).await, READS);
    assert!(calls_for(5).await < READS / 2);
    assert_eq!(calls_for(7).await, READS);
    assert_eq!(write(&client, 7).await.unwrap(), 7);
    assert!(calls_for(7).await < READS / 2);
}

/// 1,000 callers send reads and writes at once, some of them invalid. The client must batch them into far fewer calls.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_are_batched_and_each_caller_gets_its_own_answer() {
    let (echo, server, client) = kit().await;
    let client = &client;
    let callers = (0..1000u64).map(|n| async move {
        match n % 4 {
            0 => assert_eq!(write(client, n).await.unwrap(), n),
            1 => {
                let key = format!("bad{n}");
                let error = read(client, &key, Consistency::Serializable).await.unwrap_err();
                assert_eq!(*error.reason(), Reason::Compacted { at: 9.into() });
                assert!(!error.may_have_applied());
            }
            rest => {
                let key = format!("k{n}");
                let consistency =
                    if rest == 2 { Consistency::Serializable } else { Consistency::Linearizable };
                assert_eq!(read(client, &key, consistency).await.unwrap(), key);
            }
        }
    });
    join_all(callers).await;
    let calls = echo.calls.load(Ordering::SeqCst);
    assert!(calls < 250, "{calls} calls");
    server.shutdown(TIMEOUT).await;
}

/// Reads and writes are batched separately, so reads must succeed while the server blocks all writes.
#[tokio::test(flavor = "multi_thread")]
async fn writes_that_hang_do_not_delay_reads() {
    let (echo, server, client) = kit().await;
    echo.is_shut.send_replace(true);
    let hang: Vec<_> = (0..20).map(|n| send(&client, put(n), BRIEF)).collect();
    for error in join_all(hang).await {
        let error = error.unwrap_err();
        let may_have_left = matches!(error.reason(), Reason::DeadlinePassed { .. });
        // A write that failed for any other reason was still queued, so its error must say that it was not applied.
        assert!(may_have_left || !error.may_have_applied(), "{error}");
    }
    let mut slow = std::pin::pin!(join_all((0..20).map(|n| send(&client, put(n), TIMEOUT))));
    assert!(futures::poll!(slow.as_mut()).is_pending());
    for consistency in [Consistency::Serializable, Consistency::Linearizable] {
        assert_eq!(read(&client, "k", consistency).await.unwrap(), "k");
    }
    echo.is_shut.send_replace(false);
    assert!(slow.await.iter().all(Result::is_ok));
    server.shutdown(TIMEOUT).await;
}

/// One invalid write makes the server refuse the whole call. The client must send the other writes of that call again.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_write_does_not_fail_the_other_writes_in_its_batch() {
    let (_echo, server, client) = kit().await;
    for _ in 0..10 {
        let numbers = (200..240).chain([REFUSED]).chain(240..280);
        let writes = numbers.map(|n| write(&client, n).map(move |written| (n, written)));
        for (number, written) in join_all(writes).await {
            match written {
                Ok(revision) => assert_eq!(revision, number),
                Err(error) => {
                    assert_eq!((number, error.reason()), (REFUSED, &Reason::DuplicateKey))
                }
            }
        }
    }
    server.shutdown(TIMEOUT).await;
}

/// The test makes each answer half a megabyte large, so that only two answers fit into the test handler's response.
#[tokio::test(flavor = "multi_thread")]
async fn batched_reads_whose_answers_overflow_the_response_are_resent_one_by_one() {
    let (echo, server, client) = kit().await;
    echo.answers_bytes.store(500_000, Ordering::SeqCst);
    let keys: Vec<String> = (0..50).map(|n| format!("k{n}")).collect();
    let reads = keys.iter().map(|key| read(&client, key, Consistency::Serializable));
    let answers: Vec<String> = join_all(reads).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(answers, keys);
    server.shutdown(TIMEOUT).await;
}

/// A follower cancels its forwarded writes when the leader changes. Each error must say whether the write was sent,
/// because the follower may forward only unsent writes to the next leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_write_has_an_unknown_outcome_only_if_it_was_sent() {
    let (echo, server, client) = kit().await;
    echo.is_shut.send_replace(true);
    let (cancel, is_cancelled) = tokio::sync::watch::channel(false);
    let forward = |number| {
        let mut is_cancelled = is_cancelled.clone();
        let cancelled = async move {
            let _ = is_cancelled.wait_for(|is_cancelled| *is_cancelled).await;
            Reason::NoLeader
        };
        client.call_until(Call { request: put(number), timeout: TIMEOUT }, cancelled)
    };
    // The first write bypasses the queue. The next four reach the limit of batched calls, so later writes stay queued.
    let mut sent = Vec::new();
    for n in 0..5 {
        sent.push(Box::pin(forward(n)));
        while echo.calls.load(Ordering::SeqCst) <= n {
            assert!(futures::poll!(&mut sent[n as usize]).is_pending());
            tokio::task::yield_now().await;
        }
    }
    let queued = join_all((5..50).map(forward));
    let cancel = async { cancel.send(true).unwrap() };
    let (queued, ()) = futures::future::join(queued, cancel).await;
    for (answers, was_sent) in [(join_all(sent).await, true), (queued, false)] {
        for error in answers.into_iter().map(Result::unwrap_err) {
            assert_eq!((error.reason(), error.may_have_applied()), (&Reason::NoLeader, was_sent));
        }
    }
    echo.is_shut.send_replace(false);
    server.shutdown(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_time_out_while_connecting_are_reported_as_not_applied() {
    // This port accepts connections, and never answers.
    let silent = tcp::bind("127.0.0.1:0", &Security::Loopback).await.unwrap();
    let client = client_of(&silent.local_address().unwrap().to_string());
    let writes = (0..20).map(|n| send(&client, put(n), BRIEF * 5));
    for error in join_all(writes).await {
        let error = error.unwrap_err();
        assert!(!error.may_have_applied(), "{error}");
    }
}
