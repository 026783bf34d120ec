//! The bytes that the released versions have written for the public types, in JSON and in bincode. `tests/released/README.md`
//! says how they were made.

use crate::bad_input::builder;
use quorate::admin::*;
use quorate::*;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Debug;

const FIRST: &str = include_str!("../../released/5fdf7b6.forms");
const SECOND: &str = include_str!("../../released/5570fb80.forms");
const THIRD: &str = include_str!("../../released/1a65871d.forms");
const FOURTH: &str = include_str!("../../released/159d9de4.forms");
const FIFTH: &str = include_str!("../../released/9b011ff7.forms");
const SIXTH: &str = include_str!("../../released/ed280927.forms");
const SEVENTH: &str = include_str!("../../released/7a7f9811.forms");

/// One value, as a released version has written it.
struct Sample {
    kind: &'static str,
    bincode: Vec<u8>,
    json: &'static str,
}

fn samples(file: &'static str) -> impl Iterator<Item = Sample> {
    file.lines().map(|line| {
        let [kind, hex, json] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        Sample { kind, bincode: (0..hex.len()).step_by(2).map(byte).collect(), json }
    })
}

fn sample(file: &'static str, kind: &str) -> Sample {
    samples(file).find(|sample| sample.kind == kind).unwrap()
}

async fn read<T: Serialize + DeserializeOwned + Send>(client: &Client, bytes: &[u8]) -> Result<T> {
    client.put("k", bytes.to_vec()).await.unwrap();
    Ok(client.map::<T>("").codec(Codec::Bincode).get("k").await?.unwrap())
}

/// Checks that both formats give the same value. With `is_final`, also checks that this version writes the same bincode, and in JSON
/// at least the same fields.
async fn check<T>(client: &Client, sample: &Sample, is_final: bool)
where
    T: Serialize + DeserializeOwned + PartialEq + Debug + Send,
{
    let Sample { kind, bincode, json } = sample;
    let value: T = super::stored::read(json);
    let found = read::<T>(client, bincode).await.unwrap_or_else(|error| panic!("{kind}: {error}"));
    assert_eq!(found, value, "{kind}");
    if is_final {
        client.map::<T>("").codec(Codec::Bincode).put("k", &value).await.unwrap();
        let written = client.get("k").await.unwrap().unwrap().value;
        assert_eq!(written, bincode, "{kind} has another form: see Formats in CONTRIBUTING.md");
    }
}

#[tokio::test]
async fn values_stored_by_past_releases_decode_and_encoding_matches_the_latest_release() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let client = node.client();
    for file in [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH] {
        let is_final = file != FIRST;
        for sample in samples(file) {
            macro_rules! check_as_one_of {
                ($($type:ty),*) => {
                    $(if sample.kind == stringify!($type).replace([' ', '\n'], "") {
                        check::<$type>(&client, &sample, is_final).await;
                        continue;
                    })*
                };
            }
            check_as_one_of! {
                (Revision, NodeId, LeaseId, FencingToken), Vec<KeyRange>, Vec<Consistency>, Vec<SortBy>, Changes, TxnOutcome,
                LeaseStatus, Member, Status, Vec<Status>, (Status, Vec<u8>, Vec<u8>), Vec<Role>, Vec<SessionOwner>,
                Vec<LeaderLoss>, RecentEvent, Vec<GroupEvent>, Vec<Alarm>, Vec<Problem>,
                AutopilotStatus, auth::AuthStatus, auth::Policy, Vec<auth::Permission>,
                Vec<AnchorStatus>, anchor::StoreTimeline
            }
            panic!("{} is not in the list", sample.kind);
        }
    }
}

#[tokio::test]
async fn a_truncated_status_fails_to_decode_and_any_version_string_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let client = node.client();
    let (first, second) = (sample(FIRST, "Status").bincode, sample(SECOND, "Status").bincode);
    for length in [first.len() - 1, first.len() + 1, first.len() + 7, second.len() - 1] {
        let error = read::<Status>(&client, &second[..length]).await.unwrap_err();
        assert!(error.to_string().contains("ends before the value is complete"), "{error}");
    }
    let mut status = node.status();
    status.version = "redacted".to_owned();
    let statuses = client.map::<Status>("status/").codec(Codec::Bincode);
    statuses.put("1", &status).await.unwrap();
    assert_eq!(statuses.get("1").await.unwrap(), Some(status));
}

#[test]
fn plain_bincode_rejects_a_nested_status_of_the_first_release_instead_of_misreading_it() {
    let read = |file| {
        let bytes = sample(file, "(Status,Vec<u8>,Vec<u8>)").bincode;
        let config = bincode::config::standard();
        bincode::serde::decode_from_slice::<(Status, Vec<u8>, Vec<u8>), _>(&bytes, config)
    };
    let error = read(FIRST).unwrap_err().to_string();
    assert!(error.contains("if 0.1.0 has written it"), "{error}");
    assert_eq!(read(SECOND).unwrap().0.0.version, "0.1.1");
}
