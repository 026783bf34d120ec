//! Tests for requests that a client sends more than once. The [`model`](super::model) test covers random sequences of
//! such requests.
//!
//! The tuple that `send` takes holds the client id, the sequence number of the request, and the client's *lowest
//! outstanding number*: the lowest sequence number whose answer the client still waits for.

use super::kit::{Lab, TERM, single};
use crate::api::{Applied, CLIENT_TICKS, Command, Proposal, RequestOrigin};
use crate::error::Reason;
use crate::mvcc::dedup::Outcome;
use crate::mvcc::{CommittedEntry, EntryBody};
use crate::types::{Op, OpResult, limits};

fn register(lab: &mut Lab) -> u64 {
    match lab.apply(Command::Register) {
        Ok(Applied::Registered { client, .. }) => client,
        other => panic!("{other:?}"),
    }
}

fn send(lab: &mut Lab, id: (u64, u64, u64), op: Op) -> Outcome {
    let entry = request(lab, id, op);
    lab.store().apply(&[entry]).unwrap().outcomes.remove(0).unwrap().map(Applied::expanded)
}

fn request(lab: &mut Lab, (client, sequence, lowest): (u64, u64, u64), op: Op) -> CommittedEntry {
    let origin = RequestOrigin { client, sequence, lowest_outstanding: lowest, again: false };
    let proposal = Proposal { origin: Some(origin), command: single(op) };
    lab.entry(EntryBody::Command(proposal.into()))
}

fn age(lab: &mut Lab, ticks: u64) {
    for _ in 0..ticks {
        assert!(lab.apply(Command::ClientTick { deciding_term: TERM }).is_ok());
    }
}

#[test]
fn a_repeated_request_is_applied_once_and_gets_the_same_answer() {
    let mut lab = Lab::new();
    let client = register(&mut lab);
    let first = send(&mut lab, (client, 1, 1), Op::put("k", "1").prev());
    lab.reopen();
    assert_eq!(send(&mut lab, (client, 1, 1), Op::put("k", "1").prev()), first);
    // A request with the same sequence number counts as a retry, even if its content differs.
    assert_eq!(send(&mut lab, (client, 1, 1), Op::delete("k")), first);
    assert_eq!(lab.get("k").unwrap().version, 1);
    // The retry of a rejected request gets the same rejection, even if the request would succeed now.
    let refused = send(&mut lab, (client, 2, 1), Op::put("new", "").ignore_value());
    assert_eq!(refused, Err(Reason::KeyNotFound));
    lab.put("new", "there");
    assert_eq!(send(&mut lab, (client, 2, 1), Op::put("new", "").ignore_value()), refused);
    // Requests can arrive out of order, and another client can use the same numbers.
    let other = register(&mut lab);
    for (who, sequence) in [(client, 4), (other, 1), (client, 3), (other, 4)] {
        send(&mut lab, (who, sequence, 1), Op::put(format!("{who}.{sequence}"), "v")).unwrap();
    }
    // A lowest outstanding number of 4 confirms that the client has answers 1 to 3, so the state machine drops them.
    send(&mut lab, (client, 5, 4), Op::put("k", "5")).unwrap();
    for sequence in 1..4 {
        let late = send(&mut lab, (client, sequence, 1), Op::put("k", "late"));
        assert_eq!(late, Err(Reason::AlreadyAnswered));
    }
    assert_eq!(lab.get("k").unwrap().value, "5");
    lab.view().verify().unwrap();
}

#[test]
fn requests_with_unknown_or_forgotten_client_ids_are_rejected() {
    let mut lab = Lab::new();
    let (idle, busy) = (register(&mut lab), register(&mut lab));
    send(&mut lab, (idle, 1, 1), Op::put("idle", "1")).unwrap();
    for slice in 1..=CLIENT_TICKS {
        age(&mut lab, 1);
        send(&mut lab, (busy, slice, slice), Op::put("busy", "1")).unwrap();
    }
    // The idle client is still registered, so this retry is not applied again. It restarts the client's idle timeout.
    send(&mut lab, (idle, 1, 1), Op::put("idle", "2")).unwrap();
    assert_eq!(lab.get("idle").unwrap().version, 1, "it is still known");
    age(&mut lab, CLIENT_TICKS);
    lab.reopen();
    age(&mut lab, 1);
    for client in [idle, busy, 99] {
        let refused = send(&mut lab, (client, 50, 50), Op::put("k", "v"));
        assert_eq!(refused, Err(Reason::ClientForgotten));
    }
    assert_eq!(lab.get("k"), None);
    assert_eq!(register(&mut lab), busy + 1, "no id is given twice");
    let before = Command::ClientTick { deciding_term: TERM - 1 };
    assert_eq!(lab.apply(before), Err(Reason::LeaderChanged));
    lab.view().verify().unwrap();
}

#[test]
fn at_the_limit_of_outstanding_requests_a_newer_one_is_rejected_but_the_oldest_is_accepted() {
    let mut lab = Lab::new();
    let client = register(&mut lab);
    let far = limits::OUTSTANDING_MAX as u64;
    let requests: Vec<_> = (2..=far)
        .map(|sequence| request(&mut lab, (client, sequence, 1), Op::put("k", "v")))
        .collect();
    // Use large batches to keep the test fast: each `Store::apply` reads and writes all stored answers of the client.
    for batch in requests.chunks(1000) {
        let outcomes = lab.store().apply(batch).unwrap().outcomes;
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Some(Ok(_)))));
    }
    let refused = send(&mut lab, (client, far + 1, 1), Op::put("k", "far"));
    assert_eq!(refused, Err(Reason::TooManyOutstanding { limit: far }));
    send(&mut lab, (client, 1, 1), Op::put("k", "lowest")).unwrap();
    assert_eq!(lab.get("k").unwrap().value, "lowest");
    send(&mut lab, (client, far + 1, 2), Op::put("k", "far")).unwrap();
    // Invalid pairs of sequence number and lowest outstanding number are rejected.
    for (sequence, lowest) in [(0, 0), (5, 0), (5, 6), (u64::MAX, 1), (u64::MAX, u64::MAX)] {
        let refused = send(&mut lab, (client, sequence, lowest), Op::put("k", "wild"));
        assert!(refused.is_err(), "{sequence}, {lowest}");
    }
    assert_eq!(lab.get("k").unwrap().value, "far");
    lab.view().verify().unwrap();
}

/// The retry of a request with a large answer is not applied again, and gets `AnswerNotKept` with the revision.
#[test]
fn a_retry_of_a_write_with_a_large_answer_gets_only_the_revision_and_is_not_reapplied() {
    let mut lab = Lab::new();
    let client = register(&mut lab);
    lab.run(Op::put("k", vec![7; 20_000])).unwrap();
    let Ok(Applied::Txn(outcome)) = send(&mut lab, (client, 1, 1), Op::put("k", "1").prev()) else {
        panic!("it was carried out")
    };
    assert!(matches!(&outcome.results[..], [OpResult::Put { prev: Some(_) }]));
    let again = send(&mut lab, (client, 1, 1), Op::put("k", "1").prev());
    assert_eq!(again, Err(Reason::AnswerNotKept { revision: outcome.revision }));
    assert_eq!(lab.get("k").unwrap().version, 2);
}

#[test]
fn registration_is_rejected_when_there_are_too_many_clients() {
    let mut lab = Lab::new();
    let limit = limits::CLIENTS_MAX;
    let batch = lab.batch(std::iter::repeat_n(Command::Register, limit + 1));
    let refused = Some(Err(Reason::TooManyClients { limit: limit as u64 }));
    assert_eq!(batch.outcomes.last(), Some(&refused));
    assert!(batch.outcomes[..limit].iter().all(|it| matches!(it, Some(Ok(_)))));
    age(&mut lab, CLIENT_TICKS + 1);
    assert_eq!(register(&mut lab), limit as u64 + 1);
    lab.view().verify().unwrap();
}
