//! Runs a transaction on lists with quorate's API. Each list is the JSON value of one key.

use quorate::{Client, Compare, Consistency, KeyValue, Op, OpResult, Result, TxnOutcome};
use quorate_histories_process::{Answer, Api, Element, Key, Step, Transaction};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) async fn run(client: &Client, transaction: Transaction) -> Result<Answer> {
    let Transaction { api, steps, timeout } = transaction;
    match api {
        Api::Transact => transact(client, steps, timeout).await,
        Api::Txn | Api::UncheckedTxn => txn(client, steps, timeout, api == Api::Txn).await,
        Api::Read => read(client, steps, timeout, Consistency::Linearizable).await,
        Api::StaleRead => read(client, steps, timeout, Consistency::Serializable).await,
    }
}

/// Each step goes through the transaction, so a read also shows how that buffers its own writes.
async fn transact(client: &Client, mut steps: Vec<Step>, timeout: Duration) -> Result<Answer> {
    let call = client.transact(async move |tx| {
        for step in &mut steps {
            let mut list = decode(tx.get(name(step.key())).await?.as_ref());
            match step {
                Step::Read(_, seen) => *seen = Some(list),
                Step::Append(key, element) => {
                    list.push(*element);
                    tx.put(name(*key), encode(&list));
                }
            }
        }
        Ok(steps)
    });
    // The call has only the client's timeout. A service with a shorter one drops the future.
    match tokio::time::timeout(timeout, call).await {
        Ok(steps) => steps.map(Answer::Committed),
        Err(_) => Ok(Answer::Unknown("the call was dropped".to_owned())),
    }
}

/// Reads the lists that will grow. A second request writes them if they are unchanged, and reads
/// the other lists.
async fn txn(
    client: &Client,
    mut steps: Vec<Step>,
    timeout: Duration,
    compares: bool,
) -> Result<Answer> {
    let written: BTreeSet<Key> =
        steps.iter().filter(|step| step.is_append()).map(Step::key).collect();
    let only_read: BTreeSet<Key> =
        steps.iter().map(Step::key).filter(|key| !written.contains(key)).collect();
    let with_gets = |keys: &BTreeSet<Key>| {
        keys.iter().fold(client.txn().timeout(timeout), |txn, key| txn.then(Op::get(name(*key))))
    };

    let mut lists = BTreeMap::new();
    let mut commit = with_gets(&only_read);
    if !written.is_empty() {
        // An error here is definite, and the library says so for a request that only reads.
        let before = with_gets(&written).await?;
        for (&key, entry) in written.iter().zip(entries(&before)) {
            if compares {
                commit = commit.when(match entry {
                    Some(entry) => Compare::mod_revision(name(key)).equals(entry.mod_revision),
                    None => Compare::absent(name(key)),
                });
            }
            lists.insert(key, decode(entry));
        }
    }
    apply(&mut steps, &mut lists);
    for (key, list) in &lists {
        commit = commit.then(Op::put(name(*key), encode(list)));
    }

    let outcome = commit.await?;
    if !outcome.succeeded {
        return Ok(Answer::Failed("conflict".to_owned()));
    }
    apply(&mut steps, &mut only_read.into_iter().zip(entries(&outcome).map(decode)).collect());
    Ok(Answer::Committed(steps))
}

async fn read(
    client: &Client,
    mut steps: Vec<Step>,
    timeout: Duration,
    consistency: Consistency,
) -> Result<Answer> {
    let keys: BTreeSet<Key> = steps.iter().map(Step::key).collect();
    let (&first, &last) = keys.first().zip(keys.last()).expect("a transaction has a step");
    let found: Vec<KeyValue> = if first == last {
        let get = client.get(name(first)).consistency(consistency).timeout(timeout);
        get.await?.into_iter().collect()
    } else {
        let range = client.range(name(first)..name(last + 1));
        range.consistency(consistency).timeout(timeout).read_all().await?.0
    };
    let list_of = |key| decode(found.iter().find(|entry| entry.key == name(key)));
    apply(&mut steps, &mut keys.into_iter().map(|key| (key, list_of(key))).collect());
    Ok(Answer::Committed(steps))
}

/// Runs the steps whose keys are in `lists`.
fn apply(steps: &mut [Step], lists: &mut BTreeMap<Key, Vec<Element>>) {
    for step in steps {
        let Some(list) = lists.get_mut(&step.key()) else { continue };
        match step {
            Step::Read(_, seen) => *seen = Some(list.clone()),
            Step::Append(_, element) => list.push(*element),
        }
    }
}

/// The results of the gets in a transaction.
fn entries(outcome: &TxnOutcome) -> impl Iterator<Item = Option<&KeyValue>> {
    outcome.results.iter().filter_map(|result| match result {
        OpResult::Get(entry) => Some(entry.as_ref()),
        _ => None,
    })
}

/// The names sort as the numbers do.
fn name(key: Key) -> String {
    format!("lists/{key:010}")
}

fn decode(entry: Option<&KeyValue>) -> Vec<Element> {
    entry.map_or_default(|entry| serde_json::from_slice(&entry.value).expect("it is a list"))
}

fn encode(list: &[Element]) -> Vec<u8> {
    serde_json::to_vec(list).expect("a list is JSON")
}
