//! Replays the stored fuzz inputs (the *corpus*) in `tests/corpus`, and generates the initial inputs (the *seeds*).

use super::{Codec, Heap, MIB, TARGETS, Target, target};
use crate::api::level::Level;
use crate::api::{
    Applied, Command, Cursor, CursorId, CursorUpdate, Join, MembershipChange, Position, Proposal,
    Query, Request, RequestOrigin, Response, WatchRequest, WatchResponse,
};
use crate::codec::layout::Layout;
use crate::error::{Error, Reason};
use crate::mvcc;
use crate::types::{
    Changes, Compare, Consistency, Event, KeyRange, KeyValue, LeaseId, LeaseStatus, Member, Moment,
    NodeId, Op, OpResult, Page, Revision, Status, TxnOp, TxnOutcome,
};
use crate::wire;
use crate::{member, raft};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of the corpus. Every clone of the repository downloads it, and every test run replays it.
const CORPUS_BYTES_MAX: u64 = 300 * 1024;

/// The initial inputs of a fuzz target, each as its file name and its bytes.
type Seeds = Vec<(String, Vec<u8>)>;
type MakeSeeds = fn() -> Seeds;

/// Resolves a path relative to the root of the repository. A published package lacks the directories `tests` and
/// `fuzz`, so the tests that need them return early there.
fn path(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn is_package() -> bool {
    !path("tests").exists()
}

fn dir(target: &Target) -> PathBuf {
    path("tests/corpus").join(target.name)
}

/// Reads the inputs of a target that are stored in the repository, by file name.
fn corpus(target: &Target) -> BTreeMap<String, Vec<u8>> {
    let files = fs::read_dir(dir(target)).expect("each target has a directory");
    let files = files.map(|file| file.unwrap().path());
    let named = |path: PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        (name, fs::read(path).unwrap())
    };
    files.map(named).collect()
}

/// Runs a target on one input, and checks the peak heap use of this thread against the limit of the target.
fn check(target: &Target, input: &[u8]) {
    target.check(input, |run| allocation_counter::measure(run).bytes_max);
}

#[test]
#[expect(clippy::print_stdout, reason = "the output names the input that fails")]
fn every_stored_fuzz_input_passes_the_checks_of_its_target() {
    if is_package() {
        return;
    }
    let (mut all, mut bytes) = (0, 0);
    for target in TARGETS {
        let corpus = corpus(target);
        for (name, input) in &corpus {
            println!("{}/{name}", target.name);
            check(target, input);
            bytes += input.len() as u64;
        }
        assert!(corpus.len() >= 4, "{} replays {} inputs", target.name, corpus.len());
        all += corpus.len();
    }
    assert!(all > 100, "{all} inputs were replayed");
    assert!(bytes <= CORPUS_BYTES_MAX, "the corpus has {bytes} bytes");
}

#[test]
fn the_stored_seed_inputs_equal_those_that_the_current_code_generates() {
    if is_package() {
        return;
    }
    for (target, seeds) in seeds() {
        let corpus = corpus(target);
        for (name, seed) in seeds {
            let kept = corpus.get(&name);
            assert!(
                kept == Some(&seed),
                "{}/{name} differs: generate the inputs again with `cargo test --lib fuzz -- --ignored`",
                target.name
            );
        }
    }
}

#[test]
fn each_corpus_directory_belongs_to_exactly_one_fuzz_target() {
    if is_package() {
        return;
    }
    for dir in fs::read_dir(path("tests/corpus")).unwrap() {
        let name = dir.unwrap().file_name().to_string_lossy().into_owned();
        assert!(target(&name).is_some(), "nothing replays {name}");
    }
    let names: BTreeSet<&str> = TARGETS.iter().map(|target| target.name).collect();
    assert_eq!(names.len(), TARGETS.len());
}

#[test]
#[should_panic(expected = "bytes of heap")]
fn a_decoder_that_allocates_for_an_unchecked_length_fails_the_heap_check() {
    fn greedy(input: &[u8]) {
        let length = input.first_chunk().map_or(0, |length| u32::from_be_bytes(*length));
        let allocated: Vec<u8> = Vec::with_capacity(length as usize);
        drop(std::hint::black_box(allocated));
    }
    let target =
        Target { name: "greedy", run: greedy, heap: Heap { for_each_byte: 4, constant: 64 } };
    check(&target, &[0, 0, 0, 9, 1, 2]);
    check(&target, &(MIB as u32).to_be_bytes());
}

/// Regenerates the seed inputs. Run it after changing a format: `cargo test --lib fuzz -- --ignored`.
#[test]
#[ignore = "writes the corpus"]
fn generate_the_initial_inputs() {
    for (target, seeds) in seeds() {
        let dir = dir(target);
        fs::create_dir_all(&dir).unwrap();
        for (name, seed) in seeds {
            fs::write(dir.join(name), seed).unwrap();
        }
    }
}

fn seeds() -> Vec<(&'static Target, Seeds)> {
    let all: &[(&str, MakeSeeds)] = &[
        ("preamble", wire::fuzz::seeds::preamble),
        ("frames", wire::fuzz::seeds::frames),
        ("request", requests),
        ("response", responses),
        ("command", commands),
        ("value", values),
        ("value_bincode", values_with_bincode),
        ("entry", member::fuzz::seeds::entry),
        ("peer_call", member::fuzz::seeds::peer_call),
        ("founding", member::fuzz::seeds::founding),
        ("log_record", raft::log::fuzz::seeds::record),
        ("log", raft::log::fuzz::seeds::log),
        ("tables", mvcc::fuzz::seeds::tables),
        ("snapshot", mvcc::fuzz::seeds::snapshot),
        ("backup", mvcc::fuzz::seeds::backup),
        ("apply", mvcc::fuzz::seeds::apply),
        ("lmdb_file", mvcc::fuzz::seeds::lmdb_file),
        // These inputs are written by hand.
        ("token", Vec::new),
        ("key_set", Vec::new),
        ("anchor", Vec::new),
    ];
    assert_eq!(all.len(), TARGETS.len());
    all.iter().map(|(name, seeds)| (target(name).unwrap(), seeds())).collect()
}

fn seed(name: &str, bytes: impl AsRef<[u8]>) -> (String, Vec<u8>) {
    (name.to_owned(), bytes.as_ref().to_vec())
}

/// One command of each kind. The first contains each kind of comparison and operation.
fn each_command() -> Vec<Proposal> {
    let lease = LeaseId::from(7);
    let when = [
        Compare::absent("a"),
        Compare::value("b").equals("2"),
        Compare::mod_revision(KeyRange::prefix("c")).above(3u64),
        Compare::version("d").below(4u64),
    ];
    let then = [
        Op::put("k", "v").lease(lease).prev(),
        Op::delete("x".."z").prev(),
        Op::range(KeyRange::all()).limit(3),
        Op::txn([], [Op::get("deep")], []),
        Op::put("l", "v").ttl(Duration::from_secs(9)),
        Op::put("m", "v").expiry(Moment::MAX.system_time()),
        Op::put("n", "v").keep_deadline(),
    ];
    let txn = TxnOp { when: when.into(), then: then.into(), otherwise: vec![Op::get("k")] };
    let origin =
        Some(RequestOrigin { client: 1, sequence: 2, lowest_outstanding: 2, again: false });
    vec![
        Proposal { origin, command: Command::Txn(txn) },
        Command::Grant { id: None, ttl: Duration::from_secs(9) }.into(),
        Command::Grant { id: Some(lease), ttl: Duration::MAX }.into(),
        Command::Revoke(lease).into(),
        Command::Expire { deciding_term: 5, leases: vec![lease, LeaseId::from(8)] }.into(),
        Command::Compact(Revision::from(u64::MAX)).into(),
        Command::HistoryTick { deciding_term: 5 }.into(),
        Command::SpaceAlarm { is_raised: true }.into(),
        Command::Register.into(),
        Command::ClientTick { deciding_term: 5 }.into(),
        Command::RaiseLevel { level: Level::NEWEST }.into(),
        Command::LeaseTick(crate::api::LeaseTick {
            deciding_term: 5,
            time: Duration::from_secs(1),
            grants: 1,
            deadlines: vec![(lease, Some(Duration::from_secs(9))), (LeaseId::from(8), None)],
        })
        .into(),
        Command::ExpireKeys { time: Moment::MAX, keys_max: 3 }.into(),
    ]
}

fn commands() -> Seeds {
    let names = ["txn", "grant", "grant-with-an-id", "revoke", "expire", "compact"];
    let commands = names.iter().zip(each_command());
    let mut all: Seeds = commands.map(|(name, it)| seed(name, it.to_bytes())).collect();
    all.push(seed("an-unknown-command", [1, 0, 99]));
    all.push(seed("a-wild-count", [1, 0, 1, 255, 255, 255, 255]));
    // Transactions that are nested deeper than the limit.
    let level = [5, 0, 0, 0, 0, 0, 0, 0, 1];
    let deep = [&[1, 0, 1][..], &[0, 0, 0, 0, 0, 0, 0, 1], &level.repeat(100)].concat();
    all.push(seed("too-deep", deep));
    all.push(seed("outcome", outcome().to_bytes()));
    all
}

fn requests() -> Seeds {
    let cursor = |range: KeyRange| Cursor {
        range,
        next: Position { revision: Revision::from(3), sub: 1 },
        puts: true,
        deletes: false,
        prev: true,
    };
    let follow = WatchRequest {
        stream: 1,
        call: 2,
        after: 1,
        added: vec![(CursorId(1), cursor(KeyRange::all())), (CursorId(2), cursor("a".into()))],
        removed: vec![CursorId(9)],
        wait: Duration::from_secs(1),
        bytes_max: 1 << 20,
        pushes: None,
    };
    let query = Query {
        txn: TxnOp::single(Op::range(KeyRange::prefix("a")).0),
        consistency: Consistency::Serializable,
        revision_min: Some(Revision::from(4)),
    };
    let get =
        |consistency| Query { txn: TxnOp::single(Op::get("a").0), consistency, revision_min: None };
    let leases = vec![LeaseId::from(1), LeaseId::from(u64::MAX)];
    let join = Join {
        address: "d:1".into(),
        incarnation: 7,
        name: "jobs".into(),
        heartbeat: Duration::from_millis(200),
    };
    let change = |change| Request::ChangeMembers { change, forwarded: true };
    let all = [
        (
            "propose",
            Request::Propose {
                proposals: each_command().into_iter().map(Into::into).collect(),
                forwarded: true,
            },
        ),
        ("query", Request::Query(query)),
        (
            "queries",
            Request::Queries(vec![get(Consistency::Serializable), get(Consistency::Linearizable)]),
        ),
        ("follow", Request::Watch(follow)),
        ("keep-alive", Request::KeepAlive { leases: leases.clone(), forwarded: false }),
        ("leases", Request::Leases { only: Some(leases), keys: true, forwarded: false }),
        ("leases-all", Request::Leases { only: None, keys: false, forwarded: true }),
        ("read-index", Request::ReadIndex),
        ("status", Request::Status),
        ("founding", Request::Bootstrap(Bytes::from_static(b"question"))),
        ("join", Request::Join { join, forwarded: true }),
        ("members", Request::Members { forwarded: false }),
        ("promote", change(MembershipChange::Promote(NodeId::from(1030)))),
        ("remove", change(MembershipChange::Remove(NodeId::from(2)))),
        (
            "replace",
            change(MembershipChange::Replace { old: NodeId::from(2), new: Some(NodeId::from(7)) }),
        ),
    ];
    let body = |request: &Request| {
        let mut bytes = vec![request.method() as u8];
        request.write_body(&mut bytes);
        bytes
    };
    let mut seeds: Seeds = all.iter().map(|(name, it)| seed(name, body(it))).collect();
    seeds.push(seed("an-unknown-method", [9]));
    seeds.push(seed("a-wild-count", [4, 0, 0, 16, 1, 0, 0]));
    // The worst case for the heap limit: this input needs the most memory per byte when it is decoded.
    let empty = [5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0].repeat(500);
    let many = [&[2, 0, 0, 0, 0, 0, 0, 1, 244][..], &empty, &[0, 0, 0, 0, 1, 0]].concat();
    seeds.push(seed("many-empty-transactions", many));
    seeds
}

fn key_value() -> KeyValue {
    KeyValue {
        key: "k".into(),
        value: "v".into(),
        create_revision: Revision::from(2),
        mod_revision: Revision::from(3),
        version: 2,
        lease: Some(LeaseId::from(7)),
        expires_at: None,
    }
}

fn outcome() -> TxnOutcome {
    let kv = key_value();
    let revision = Revision::from(3);
    let expires_at = Some(Moment::MAX.system_time());
    let expiring = KeyValue { lease: None, expires_at, ..kv.clone() };
    let page = Page::new(vec![kv.clone(), expiring], true, 9, revision);
    let nested = TxnOutcome { succeeded: false, revision, results: vec![OpResult::Get(None)] };
    let results = vec![
        OpResult::Put { prev: Some(kv.clone()) },
        OpResult::Get(Some(kv.clone())),
        OpResult::Deleted { count: 1, prev: vec![kv] },
        OpResult::Range(page),
        OpResult::Txn(nested),
    ];
    TxnOutcome { succeeded: true, revision, results }
}

fn responses() -> Seeds {
    let (kv, revision) = (key_value(), Revision::from(3));
    let applied = [
        Ok(Applied::Txn(outcome())),
        Ok(Applied::Granted { id: 7.into(), ttl: Duration::from_secs(9), revision }),
        Ok(Applied::Revoked { revision }),
        Ok(Applied::Expired { leases: vec![7.into()], revision }),
        Ok(Applied::Compacted { revision }),
        Ok(Applied::Acknowledged { revision }),
        Err(Error::from(Reason::KeyNotFound)),
    ];
    let events = vec![
        Event::Put { kv: kv.clone(), prev: Some(kv) },
        Event::Delete { key: "k".into(), revision, prev: None },
    ];
    let updates = CursorUpdate::Changes {
        changes: vec![Changes { revision, events }],
        next: Position { revision, sub: 1 },
        fragment: true,
    };
    let ended = CursorUpdate::Ended(Reason::Compacted { at: revision });
    let updates = vec![(CursorId(1), updates), (CursorId(2), ended)];
    let status = LeaseStatus {
        id: 7.into(),
        ttl: Duration::from_secs(9),
        remaining: Duration::from_secs(8),
        keys: vec!["k".into()],
    };
    let node = Status {
        id: NodeId::from(1),
        group: 1 << 100,
        leader: Some(NodeId::from(2)),
        term: 3,
        revision,
        applied_index: Some(4),
        state_hash: 5,
        bytes_in_use: 6,
        bytes_on_disk: 7,
        quota: 8,
        is_short_of_room: true,
        members: vec![(NodeId::from(1), "a:1".into())],
        states_differ_at: Some(9),
        format_level: 2,
        ..Status::blank()
    };
    let member = Member {
        id: NodeId::from(1030),
        address: "d:1".into(),
        is_voter: false,
        is_leader: false,
        behind: Some(9),
        silent_for: Some(Duration::from_millis(200)),
    };
    let followed = WatchResponse::Step { number: 1, progress: revision, updates };
    let alive = vec![Ok(Duration::from_secs(9)), Err(Reason::LeaseNotFound { lease: 7.into() })];
    let all: Vec<(&str, Result<Response, Error>)> = vec![
        ("propose", Ok(Response::Propose(applied.into()))),
        ("query", Ok(Response::Query(outcome()))),
        ("queries", Ok(Response::Queries(vec![Ok(outcome()), Err(Reason::NoLeader.into())]))),
        ("follow", Ok(Response::Watch(followed))),
        ("follow-unknown", Ok(Response::Watch(WatchResponse::UnknownStream))),
        ("keep-alive", Ok(Response::KeepAlive(alive))),
        (
            "leases",
            Ok(Response::Leases { leases: vec![Some(status), None], revision: Revision::from(7) }),
        ),
        ("read-index", Ok(Response::ReadIndex(u64::MAX))),
        ("timed-read-index", Ok(Response::TimedReadIndex(9, Moment::MAX))),
        ("status", Ok(Response::Status(Arc::new(node)))),
        ("founding", Ok(Response::Bootstrap("answer".into()))),
        ("join", Ok(Response::Join { node: NodeId::from(1030), bootstrap: "record".into() })),
        ("members", Ok(Response::Members(vec![member]))),
        ("change", Ok(Response::ChangeMembers)),
        ("refused", Err(Reason::NotLeader { leader: Some(NodeId::from(2)) }.into())),
        ("unknown", Err(Error::from(Reason::ConnectionLost).unknown_outcome())),
    ];
    let mut seeds: Seeds = all.iter().map(|(name, it)| seed(name, it.to_bytes())).collect();
    // Add an error response for each `Reason` whose wire number is at most 64. The size of a reason's fields is unknown
    // here, so try several lengths until the response decodes.
    for number in 1..=64 {
        let fields = [&[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2][..], &[0; 24]].concat();
        for length in [0, 1, 4, 8, 12, 16, 40] {
            let reason = [&[number], &fields[..length]].concat();
            let length = (reason.len() as u32).to_be_bytes();
            let bytes = [&[0, 1, 0, 0, 0, 0][..], &length, &reason].concat();
            if matches!(Result::<Response, Error>::from_bytes(bytes.clone().into()),
                Ok(Err(error)) if !matches!(error.reason(), Reason::Unrecognized { .. }))
            {
                seeds.push(seed(&format!("reason-{number}"), bytes));
                break;
            }
        }
    }
    // The worst case for the heap limit: this input needs the most memory per byte when it is decoded.
    let many = [&[1, 5, 0, 0, 16, 0][..], &[0; 4096]].concat();
    seeds.push(seed("many-unknown-leases", many));
    seeds.push(seed("a-wild-count", [1, 5, 255, 255, 255, 255, 0]));
    seeds
}

fn values_with_bincode() -> Seeds {
    let table = BTreeMap::from([("a", vec![Some((1u64, "one")), None])]);
    let table = Codec::Bincode.encode(&table).unwrap();
    let results = Codec::Bincode.encode(&vec![Ok::<i8, char>(-1), Err('x')]).unwrap();
    let duration = Codec::Bincode.encode(&Some(Duration::from_millis(1500))).unwrap();
    let many = Codec::Bincode.encode(&vec![None::<Duration>; 5000]).unwrap();
    vec![
        seed("table", table),
        seed("results", results),
        seed("duration", duration),
        seed("many", many),
        seed("a-wild-length", [253, 255, 255, 255, 255, 255, 255, 255, 255]),
        seed("a-wild-length-in-a-list", [1, 1, b'a', 252, 255, 255, 255, 255]),
        seed("no-text", [1, 2, 0xff, 0xfe, 0]),
    ]
}

fn values() -> Seeds {
    let table = BTreeMap::from([("a", vec![Some((1u64, "one")), None])]);
    let table = Codec::Json.encode(&table).unwrap();
    let results = Codec::Json.encode(&vec![Ok::<i8, char>(-1), Err('x')]).unwrap();
    let duration = Codec::Json.encode(&Some(Duration::from_millis(1500))).unwrap();
    vec![
        seed("table", table),
        seed("results", results),
        seed("duration", duration),
        seed("a-number", "1e308"),
        seed("a-number-too-large", "-1e999999999"),
        seed("too-deep", "[".repeat(1000)),
        seed("no-text", [0xff, 0xfe, b'"', 0xc0]),
        seed("cut-off", "{\"a\":[[1,\"\\ud800"),
        seed("a-duration-too-long", "{\"secs\":18446744073709551615,\"nanos\":4294967295}"),
    ]
}
