//! Tests of the list of a group's founding members. Different versions of quorate must agree on the list and its order.

use super::*;

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(|address| (*address).to_owned()).collect()
}

fn founders(list: &[&str], own: &str) -> Founders {
    Founders::new("", strings(list), own).unwrap()
}

/// An older version of quorate compares and sorts addresses as plain bytes. To stay compatible, this version must not
/// change the spelling or the order of ordinary addresses.
#[test]
fn ordinary_founder_addresses_keep_the_spelling_and_order_of_older_versions() {
    for list in [
        &["127.0.0.1:7403", "127.0.0.1:7401", "127.0.0.1:10000", "10.0.0.2:7401", "9.0.0.1:1"][..],
        &["b.example.com:7401", "a.example.com:7401", "a:7401", "node-10:7401", "node-2:7401"],
        &["localhost:7402", "localhost:7401", "localhost:7403"],
        &["[2001:db8::2]:7401", "[::1]:7401", "10.0.0.1:7401", "a:7401"],
    ] {
        let mut sorted = strings(list);
        sorted.sort();
        assert_eq!(founders(list, list[0]).addresses, sorted);
        assert_eq!(founders(list, list[0]).own, list[0]);
    }
}

/// The test writes the founding record as an older version of quorate would: with the addresses sorted by bytes, so
/// upper case comes first. This version sorts them differently, but must take the ids from the order in the record.
#[tokio::test]
async fn founder_ids_follow_the_stored_order_even_if_this_version_sorts_differently() {
    let list = ["B:1", "[0:0:0:0:0:0:0:1]:1", "a:1"];
    let incarnations = [7, 8, 9];
    for (place, own) in list.iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogStore::open(dir.path(), 16 << 20).unwrap();
        let mut records = Records::open(&log).await.unwrap();
        let incarnation =
            |at: usize| if at == place { records.incarnation } else { incarnations[at] };
        let founder = |(at, address): (usize, &&str)| Founder {
            address: (*address).to_owned(),
            incarnation: incarnation(at),
        };
        let record = list.iter().enumerate().map(founder).collect();
        let founding =
            BootstrapRecord { group: 1, name: String::new(), founders: record, base: None };
        records.found(&log, founding).await.unwrap();
        for listed in [list, ["[::1]:1", "A:1", "b:1"]] {
            // The list is accepted both in the order of the older version and in that of this version.
            let own = if listed == list { own } else { ["b:1", "[::1]:1", "A:1"][place] };
            let bootstrap = BootstrapState::new(founders(&listed, own), records.clone());
            assert_eq!(bootstrap.initializes(), place == 0, "{own}");
            let known = bootstrap.known(&log).unwrap().map(|identity| identity.node);
            // The first founder has no identity yet: it must first confirm that all other founders hold the record.
            assert_eq!(known, (place > 0).then_some(place as u64 + 1), "{own}");
        }
        let other = BootstrapState::new(founders(&["[::1]:1", "a:1", "c:1"], "a:1"), records);
        // Only the first founder still needs the addresses of the record.
        match other.known(&log) {
            Ok(known) => {
                assert_eq!(known.map(|it| it.node).filter(|_| place > 0), Some(place as u64 + 1))
            }
            Err(error) => {
                assert!(place == 0 && matches!(error.reason(), Reason::FoundersDiffer { .. }))
            }
        }
    }
}

#[test]
fn founder_lists_that_spell_the_same_addresses_differently_count_as_equal() {
    let one = founders(&["localhost:7402", "a:1", "127.0.0.1:7401"], "a:1");
    let other = founders(&["A:1", "127.0.0.1:7402", "localhost:7401"], "127.0.0.1:7401");
    assert_eq!(other.own, "localhost:7401");
    other.check("a:1", "", &one.addresses).unwrap();
    one.check("localhost:7401", "", &other.addresses).unwrap();
    assert!(other.is_first() && !one.is_first());
    assert!(one.is_other(&other.own) && !one.is_other("A.:1") && !one.is_other("c:1"));
    let twice = Founders::new("", strings(&["a:1", "A:1"]), "a:1").unwrap_err();
    assert!(twice.to_string().contains("a:1 is listed twice, also as A:1"), "{twice}");
}

#[test]
fn a_request_is_read_with_and_without_the_byte_that_0_2_0_appends() {
    let own = "a:1".to_owned();
    let base = Some(Base { revision: 7, hash: 6 });
    let ask = BootstrapRequest { addresses: vec![own.clone()], own, name: String::new(), base };
    let mut bytes = codec::encode(&ask);
    assert_eq!(bytes, b"\x03a:1\x00\x01\x03a:1\x01\x07\x06");
    assert_eq!(BootstrapRequest::decode(&bytes).unwrap().base, base);
    bytes.push(BootstrapRequest::RENUMBERS);
    assert_eq!(BootstrapRequest::decode(&bytes).unwrap().base, base);
}
