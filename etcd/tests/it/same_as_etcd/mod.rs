//! Sends the same random requests to etcd and to quorate, and compares the answers, with the codes and texts of errors.
//! `SEED` repeats a run, and `REQUESTS` sets its length. `ETCD_BIN` names another etcd than the one in `PATH`.
//!
//! Where the two may differ, the test avoids the request or removes the field. `etcd/MANUAL.md` has each such case in the table
//! "Answers that differ".

use crate::kit::{Etcd, PROGRAM, Process, bytes, operation};
use bytes::Bytes;
use fastrand::Rng;
use quorate_etcd::messages::compare::TargetUnion;
use quorate_etcd::messages::range_request::SortTarget;
use quorate_etcd::messages::request_op::Request;
use quorate_etcd::messages::response_op::Response;
use quorate_etcd::messages::watch_request::RequestUnion;
use quorate_etcd::messages::*;
use quorate_test_kit::needs;
use std::any::type_name;
use std::collections::BTreeMap;
use std::fmt::Debug;
use tonic::{Code, Status};

const KEYS: [&[u8]; 10] =
    [b"a", b"a/1", b"a/2", b"a\0", b"ab", b"b", b"b/1", b"c", b"\xff", b"\xff\xff"];
/// The last key of each range that a watch test covers. A write to it marks the end of the watch's events.
const FENCE: &[u8] = b"az";
/// Longer than any run, so that no lease expires.
const TTL: i64 = 100_000;

/// Makes random requests.
struct Dice {
    rng: Rng,
    revision: i64,
    compacted: i64,
}

impl Dice {
    fn percent(&mut self, percent: u8) -> bool {
        self.rng.u8(..100) < percent
    }

    fn key(&mut self) -> Bytes {
        if self.percent(1) { Bytes::new() } else { bytes(KEYS[self.rng.usize(..KEYS.len())]) }
    }

    /// A key and the end of a range: one key, all keys from one on, or two random bounds in any order.
    fn range(&mut self) -> (Bytes, Bytes) {
        let key = if self.percent(10) { bytes([0]) } else { self.key() };
        let end = match self.rng.u8(..10) {
            0..4 => Bytes::new(),
            4..6 => bytes([0]),
            _ => self.key(),
        };
        (key, end)
    }

    fn value(&mut self) -> Bytes {
        bytes(["", "x", "y", "zz", "\0"][self.rng.usize(..5)])
    }

    fn lease(&mut self) -> i64 {
        [1, 2, 3, 77, i64::MAX][self.rng.usize(..5)]
    }

    /// A revision near the present one or near the compacted one, or none.
    fn revision(&mut self, percent: u8) -> i64 {
        match self.rng.u8(..10) {
            _ if !self.percent(percent) => 0,
            0 => -1,
            1..3 => self.compacted + self.rng.i64(-1..=1),
            _ => self.revision + self.rng.i64(-12..=1),
        }
    }

    fn read(&mut self) -> RangeRequest {
        let (key, range_end) = self.range();
        let sort_target = if self.percent(40) { self.rng.i32(0..5) } else { 0 };
        // Without an order, etcd applies the limit before it sorts.
        let sort_order = self.rng.i32(i32::from(sort_target != 0)..3);
        RangeRequest {
            key,
            range_end,
            limit: if self.percent(40) { self.rng.i64(-1..4) } else { 0 },
            revision: self.revision(25),
            sort_order,
            sort_target,
            serializable: self.percent(20),
            keys_only: self.percent(15),
            count_only: self.percent(10),
            min_mod_revision: self.revision(8),
            max_mod_revision: self.revision(8),
            min_create_revision: self.revision(8),
            max_create_revision: self.revision(8),
        }
    }

    fn put(&mut self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.percent(8), self.percent(8));
        let value = if ignore_value && self.percent(80) { Bytes::new() } else { self.value() };
        let lease = if self.percent(20) { self.lease() } else { 0 };
        PutRequest {
            key: self.key(),
            value,
            lease,
            prev_kv: self.percent(40),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) =
            if self.percent(70) { (self.key(), Bytes::new()) } else { self.range() };
        DeleteRangeRequest { key, range_end, prev_kv: self.percent(50) }
    }

    fn compare(&mut self) -> Compare {
        let ((key, range_end), target) = (self.range(), self.rng.i32(0..5));
        let operand = match if self.percent(5) { self.rng.i32(0..6) } else { target } {
            0 => Some(TargetUnion::Version(self.rng.i64(-1..4))),
            1 => Some(TargetUnion::CreateRevision(self.revision(70))),
            2 => Some(TargetUnion::ModRevision(self.revision(70))),
            3 => Some(TargetUnion::Value(self.value())),
            4 => Some(TargetUnion::Lease(if self.percent(50) { self.lease() } else { 0 })),
            _ => None,
        };
        Compare { result: self.rng.i32(0..4), target, key, range_end, target_union: operand }
    }

    fn txn(&mut self, depth: u8) -> TxnRequest {
        let compare = (0..self.rng.u8(..3)).map(|_| self.compare()).collect();
        let mut branch = || {
            let operations = (0..self.rng.u8(..4)).map(|_| match self.rng.u8(..10) {
                0..4 => Request::RequestPut(self.put()),
                4 => Request::RequestDeleteRange(self.delete()),
                5 if depth < 2 => Request::RequestTxn(self.txn(depth + 1)),
                _ => {
                    let read = self.read();
                    Request::RequestRange(RangeRequest { revision: read.revision.max(0), ..read })
                }
            });
            operations.map(operation).collect()
        };
        TxnRequest { compare, success: branch(), failure: branch() }
    }

    fn watch(&mut self) -> WatchCreateRequest {
        let (key, range_end) = match self.rng.u8(..10) {
            0 => (Bytes::new(), bytes([0])),
            1 => (bytes("b"), bytes("a")),
            2..6 => (bytes("a"), bytes([0])),
            _ => (bytes("a/2"), bytes("b")),
        };
        let start_revision = self.revision(80).max(0).min(self.revision + 1);
        let filters = if self.percent(30) { vec![self.rng.i32(0..2)] } else { Vec::new() };
        let (prev_kv, watch_id) = (self.percent(50), if self.percent(30) { 7 } else { 0 });
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            filters,
            prev_kv,
            watch_id,
            ..Default::default()
        }
    }
}

/// Whether one of the operations may put a key that another one deletes. etcd notices only some of these cases.
fn puts_and_deletes_a_key(txn: &TxnRequest) -> bool {
    fn all(ops: &[RequestOp]) -> Vec<&Request> {
        let requests = ops.iter().filter_map(|op| op.request.as_ref());
        requests
            .flat_map(|request| match request {
                Request::RequestTxn(nested) => {
                    [all(&nested.success), all(&nested.failure)].concat()
                }
                request => vec![request],
            })
            .collect()
    }
    let is_nested =
        |ops: &[RequestOp]| ops.iter().any(|op| matches!(op.request, Some(Request::RequestTxn(_))));
    [&txn.success, &txn.failure].into_iter().any(|ops| {
        all(ops).iter().flat_map(|one| all(ops).into_iter().map(move |other| (*one, other))).any(
            |pair| {
                let (Request::RequestPut(put), Request::RequestDeleteRange(delete)) = pair else {
                    return false;
                };
                match &delete.range_end[..] {
                    [0] => put.key >= delete.key,
                    [] => is_nested(ops) && put.key == delete.key,
                    end => is_nested(ops) && put.key >= delete.key && put.key < end,
                }
            },
        )
    })
}

/// Leaves only the revision in a header: the ids and the term belong to each server.
fn only_revision(header: &mut Option<ResponseHeader>) {
    *header =
        Some(ResponseHeader { revision: header.map_or(0, |it| it.revision), ..Default::default() });
}

/// etcd does not define the order of entries that compare as equal. So this keeps only the field that they are sorted by.
fn without_ties(request: &RangeRequest, answer: &mut RangeResponse) {
    for kv in &mut answer.kvs {
        let empty = KeyValue::default();
        *kv = match request.sort_target() {
            SortTarget::Key => continue,
            SortTarget::Version => KeyValue { version: kv.version, ..empty },
            SortTarget::Create => KeyValue { create_revision: kv.create_revision, ..empty },
            SortTarget::Mod => KeyValue { mod_revision: kv.mod_revision, ..empty },
            SortTarget::Value => KeyValue { value: kv.value.clone(), ..empty },
        };
    }
}

fn txn_without_ties(request: &TxnRequest, answer: &mut TxnResponse) {
    let ops = if answer.succeeded { &request.success } else { &request.failure };
    for (op, answer) in ops.iter().zip(&mut answer.responses) {
        match (&op.request, &mut answer.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(answer))) => {
                without_ties(request, answer)
            }
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(answer))) => {
                txn_without_ties(request, answer)
            }
            _ => {}
        }
    }
}

/// Whether both errors can belong to one transaction with several faults. etcd checks all puts before the reads, and the key
/// of a put before its lease. quorate checks the operations in their order, and the lease first.
fn is_another_fault(of_etcd: &str, of_quorate: &str) -> bool {
    let is_of_read = of_quorate.contains("mvcc: required revision");
    match of_etcd {
        "etcdserver: key not found" => is_of_read || of_quorate.ends_with("lease not found"),
        "etcdserver: requested lease not found" => is_of_read,
        _ => false,
    }
}

/// The two servers, and how often each outcome was seen.
struct Pair {
    clients: [Etcd; 2],
    seed: u64,
    outcomes: BTreeMap<String, u32>,
}

impl Pair {
    /// Makes a call at both servers, and returns the answer if it is not an error.
    async fn same<A: PartialEq + Debug>(
        &mut self,
        request: &impl Debug,
        call: impl AsyncFn(&Etcd) -> Result<A, Status>,
    ) -> Option<A> {
        let plain =
            |answer: Result<A, Status>| answer.map_err(|it| (it.code(), it.message().to_owned()));
        let (of_etcd, of_quorate) = tokio::join!(call(&self.clients[0]), call(&self.clients[1]));
        let (of_etcd, mut of_quorate) = (plain(of_etcd), plain(of_quorate));
        if let (Err(theirs), Err(ours)) = (&of_etcd, &mut of_quorate)
            && type_name::<A>() == type_name::<TxnResponse>()
            && is_another_fault(&theirs.1, &ours.1)
        {
            *self.outcomes.entry("another of several faults".to_owned()).or_default() += 1;
            ours.clone_from(theirs);
        }
        assert!(
            of_etcd == of_quorate,
            "SEED={}\n{request:?}\n   etcd: {of_etcd:?}\nquorate: {of_quorate:?}",
            self.seed
        );
        let kind = type_name::<A>().rsplit("::").next().unwrap_or_default();
        *self
            .outcomes
            .entry(of_etcd.as_ref().map_or_else(|(_, text)| text.clone(), |_| kind.to_owned()))
            .or_default() += 1;
        of_etcd.ok()
    }
}

/// Makes a call at both servers, and compares the answers after `$edit` has removed what may differ.
macro_rules! same {
    ($pair:ident.$call:ident($request:expr) $(, |$answer:ident| $edit:expr)?) => {{
        let request = &$request;
        let answer = $pair.same(request, async |etcd| {
            let mut answer = etcd.$call(Clone::clone(request)).await?;
            only_revision(&mut answer.header);
            $(let $answer = &mut answer; $edit;)?
            Ok(answer)
        });
        answer.await.and_then(|answer| answer.header).map(|header| header.revision)
    }};
}

// It is declared here so that it sees the macro.
mod users;

/// Opens a watch, and returns its answers up to the end of the history: the answer to its creation, all its events, and the
/// answer that ends it.
async fn history(
    etcd: &Etcd,
    request: &WatchCreateRequest,
    compacted: i64,
) -> Result<Vec<WatchResponse>, Status> {
    let mut watches = etcd.watch(request.clone()).await;
    let mut created = watches.next().await;
    only_revision(&mut created.header);
    // The filter of the watch lets at least one of these two changes pass.
    etcd.set(FENCE, "").await;
    let deleted =
        etcd.delete(DeleteRangeRequest { key: bytes(FENCE), ..Default::default() }).await?;
    let last = deleted.header.unwrap().revision - i64::from(request.filters == [1]);
    if created.canceled {
        return Ok(vec![created]);
    }
    let mut all = WatchResponse::default();
    while all.events.last().is_none_or(|event| event.kv.as_ref().unwrap().mod_revision < last) {
        let answer = watches.next().await;
        if answer.canceled {
            return Ok(vec![created, WatchResponse { header: None, ..answer }]);
        }
        all.events.extend(answer.events);
    }
    // At the compacted revision itself, etcd has lost the deletions and the previous values.
    all.events.retain(|event| event.kv.as_ref().unwrap().mod_revision != compacted);
    watches.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: created.watch_id }));
    let mut canceled = watches.next().await;
    only_revision(&mut canceled.header);
    Ok(vec![created, all, canceled])
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect(name))
}

async fn start_pair(dir: &std::path::Path, seed: u64) -> (Pair, [Process; 2]) {
    let servers = tokio::join!(Process::etcd(dir), Process::alone(PROGRAM, dir, "quorate"));
    let clients = [Etcd::connect(servers.0.port).await, Etcd::connect(servers.1.port).await];
    (Pair { clients, seed, outcomes: BTreeMap::new() }, [servers.0, servers.1])
}

#[needs(etcd)]
#[tokio::test]
async fn random_requests_get_the_answers_of_etcd() {
    let (seed, dir) = (number("SEED").unwrap_or(1), tempfile::tempdir().unwrap());
    let requests = number("REQUESTS").unwrap_or(5000);
    println!("SEED={seed} REQUESTS={requests}");
    let (mut pair, _servers) = start_pair(dir.path(), seed).await;
    let mut dice = Dice { rng: Rng::with_seed(seed), revision: 1, compacted: 0 };
    for _ in 0..requests {
        let revision = match dice.rng.u8(..100) {
            0..22 => same!(pair.put(dice.put())),
            22..47 => {
                let request = dice.read();
                same!(pair.range(request), |answer| without_ties(&request, answer))
            }
            47..52 => same!(pair.delete(dice.delete())),
            52..84 => {
                let request = std::iter::repeat_with(|| dice.txn(0))
                    .find(|it| !puts_and_deletes_a_key(it))
                    .unwrap();
                same!(pair.txn(request), |answer| txn_without_ties(&request, answer))
            }
            84 => {
                let revision = dice.revision(100);
                let answer = same!(pair.compact(CompactionRequest { revision, physical: true }));
                dice.compacted = answer.map_or(dice.compacted, |_| revision);
                answer
            }
            85..91 => {
                let ttl = if dice.percent(5) { i64::MAX } else { TTL };
                same!(pair.grant(LeaseGrantRequest { ttl, id: dice.lease() }))
            }
            91..93 => same!(pair.revoke(LeaseRevokeRequest { id: dice.lease() })),
            93..95 => same!(pair.renew(LeaseKeepAliveRequest { id: dice.lease() })),
            95..98 => same!(
                pair.time_to_live(LeaseTimeToLiveRequest {
                    id: dice.lease(),
                    keys: dice.percent(70)
                }),
                |answer| {
                    answer.keys.sort();
                    answer.ttl = answer.ttl.min(TTL / 2);
                }
            ),
            98 => same!(pair.leases(LeaseLeasesRequest {}), |answer| answer
                .leases
                .sort_by_key(|it| it.id)),
            _ => {
                let request = dice.watch();
                pair.same(&request, async |etcd| history(etcd, &request, dice.compacted).await)
                    .await;
                Some(dice.revision + 2)
            }
        };
        dice.revision = revision.unwrap_or(dice.revision);
    }
    println!("{:#?}", pair.outcomes);
    let errors = pair.outcomes.keys().filter(|outcome| outcome.starts_with("etcdserver: ")).count();
    assert!(errors >= 10 && pair.outcomes["TxnResponse"] > 300, "the requests reach too few cases");
}

#[needs(etcd)]
#[tokio::test]
async fn requests_at_the_limits_get_the_answers_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let (mut pair, _servers) = start_pair(dir.path(), 0).await;
    let put = |key: Vec<u8>, bytes| PutRequest {
        key: key.into(),
        value: vec![b'v'; bytes].into(),
        ..Default::default()
    };
    for (key, bytes) in [(1, 1_572_000), (1, 1_573_000), (1_600_000, 0), (1024, 0)] {
        pair.same(&(key, bytes), async |etcd| {
            Ok(etcd.put(put(vec![b'k'; key], bytes)).await?.prev_kv)
        })
        .await;
    }
    let code = async |etcd: &Etcd| Ok(etcd.put(put(vec![b'k'], 3 << 20)).await.unwrap_err().code());
    assert_eq!(
        pair.same(&"above the limit of a message", code).await,
        Some(Code::ResourceExhausted)
    );
    for (key, range_end) in
        [(vec![b'k'; 2000], vec![]), (vec![b'k'; 2], vec![b'k'; 2000]), (vec![0, 1], vec![])]
    {
        same!(pair.range(RangeRequest {
            key: key.clone().into(),
            range_end: range_end.into(),
            ..Default::default()
        }));
        same!(pair.delete(DeleteRangeRequest { key: key.into(), ..Default::default() }));
    }
    let puts = |count: usize| -> Vec<_> {
        (0..count)
            .map(|index| operation(Request::RequestPut(put(format!("{count}/{index}").into(), 0))))
            .collect()
    };
    for (outer, nested) in [(128, 0), (129, 0), (99, 28), (99, 29)] {
        let nested =
            (nested > 0).then(|| TxnRequest { success: puts(nested), ..Default::default() });
        let success =
            puts(outer).into_iter().chain(nested.map(Request::RequestTxn).map(operation)).collect();
        same!(pair.txn(TxnRequest { success, ..Default::default() }));
    }
    same!(pair.txn(TxnRequest { success: vec![RequestOp::default()], ..Default::default() }));
    for (ttl, id) in [(0, 1), (-5, 2), (1, 3), (60, -7)] {
        same!(pair.grant(LeaseGrantRequest { ttl, id }));
    }
    let lock = LockRequest { name: bytes("lock"), lease: -7 };
    same!(pair.lock(lock));
    same!(pair.unlock(UnlockRequest { key: bytes("lock/-7") }));
    same!(pair.leader(LeaderRequest { name: bytes("none") }));
    same!(pair.proclaim(ProclaimRequest::default()));
    same!(pair.promote(MemberPromoteRequest { id: 4711 }));
    let taken = WatchCreateRequest { key: bytes("k"), watch_id: 5, ..Default::default() };
    let twice = async |etcd: &Etcd| {
        let mut watches = etcd.watch(taken.clone()).await;
        watches.send(RequestUnion::CreateRequest(taken.clone()));
        Ok([watches.next().await, watches.next().await]
            .map(|answer| WatchResponse { header: None, ..answer }))
    };
    assert!(
        pair.same(&taken, twice).await.unwrap()[1].cancel_reason.contains("duplicate watch ID")
    );
}
