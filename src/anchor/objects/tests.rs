//! The bytes of both objects, and the errors for objects that must not be used.

use super::*;

const RECORD: &str = concat!(
    r#"{"name":"billing","nonce":1,"phase":"serving","#,
    r#""group":{"first_revision":2,"id":"00000000000000000000000000000003"},"#,
    r#""permit_ms":4,"revision":5,"members":["a:1"],"#,
    r#""saved":{"group":{"first_revision":2,"id":"00000000000000000000000000000003"},"#,
    r#""term":6,"leader":7,"index":8},"lost":{"after":1,"before":2}}"#
);

fn sealed() -> String {
    format!(r#"{{"format":1,"checksum":{},"record":{RECORD}}}"#, crc32c::crc32c(RECORD.as_bytes()))
}

#[test]
fn both_objects_keep_their_bytes_and_no_damage_changes_their_meaning() {
    let record = AnchorRecord::decode(sealed().as_bytes(), "billing").unwrap();
    assert_eq!(record.encode(), sealed().as_bytes());
    let saved_state =
        SavedState { name: "b".into(), position: record.saved.unwrap(), data: "d".into() };
    let position = [2, 0, 3, 6, 7, 8].map(u64::to_be_bytes).concat();
    let bytes = saved_state.encode(StoredForm::Plain);
    assert_eq!(
        bytes[..bytes.len() - 4],
        [b"QANC\x01\0\0\0\x01b", &position[..], b"\0\0\0\x01d"].concat()
    );
    assert_eq!(SavedState::decode(&bytes, "b"), Ok((saved_state, StoredForm::Plain)));

    let damaged = |bytes: Vec<u8>| {
        (0..bytes.len()).flat_map(move |at| {
            let mut flipped = bytes.clone();
            flipped[at] ^= 2;
            [flipped, bytes[..at].to_vec()]
        })
    };
    // Damage to the name of a field whose value is `null` changes nothing.
    let decoded = |it: Vec<u8>| AnchorRecord::decode(&it, "billing").ok();
    assert!(damaged(record.encode()).filter_map(decoded).all(|it| it == record));
    assert!(
        damaged(bytes)
            .all(|it| SavedState::decode(&it, "b") == Err(AnchorError::DamagedSavedState))
    );
}

#[test]
fn a_record_of_another_service_or_a_newer_version_names_the_next_step() {
    let error = |text: &str| AnchorRecord::decode(text.as_bytes(), "mail").unwrap_err().to_string();
    assert!(error(&sealed()).contains(r#""billing", not to "mail": give each service"#));
    assert!(error(r#"{"format":2,"other":[]}"#).contains("run the newer version"));
}

#[test]
fn notes_leave_the_sealed_record_unchanged_and_damaged_notes_are_ignored() {
    let plain = AnchorRecord::decode_any(sealed().as_bytes()).unwrap();
    let notes = RecordNotes { watched_ms: 11_000, ..RecordNotes::default() };
    let noted = AnchorRecord { notes, ..plain.clone() };
    let text = String::from_utf8(noted.encode()).unwrap();
    assert!(text.starts_with(sealed().strip_suffix('}').unwrap()));
    assert_eq!(AnchorRecord::decode_any(text.as_bytes()), Ok(noted));
    assert_eq!(AnchorRecord::decode_any(text.replace("11000", "31000").as_bytes()), Ok(plain));
}

#[test]
fn a_change_keeps_its_byte_encoding_and_any_damage_is_noticed() {
    let at = |index| DataPosition {
        group: RecordedGroup { first_revision: 1, id: 2 },
        term: 3,
        leader: 4,
        index,
    };
    let change = AnchorChange { from: at(5), to: at(6), rows: "r".into() };
    let position = |index: u64| {
        let numbers = [1, 0, 2, 3, 4, index];
        numbers.map(u64::to_be_bytes).concat()
    };
    let bytes = change.encode(StoredForm::Plain);
    let golden = [&b"QCHG\x01"[..], &position(5), &position(6), b"\0\0\0\x01r"].concat();
    assert_eq!(bytes[..bytes.len() - 4], golden);
    assert_eq!(AnchorChange::decode(&bytes), Ok((change, StoredForm::Plain)));
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert_eq!(AnchorChange::decode(&damaged), Err(AnchorError::DamagedSavedState));
    }
}

#[test]
fn waiting_addresses_follow_the_unchanged_notes_and_are_ignored_if_damaged() {
    let notes = RecordNotes { watched_ms: 11_000, ..RecordNotes::default() };
    let noted = AnchorRecord { notes, ..AnchorRecord::decode_any(sealed().as_bytes()).unwrap() };
    let waiting = noted.with_waiting("b:1").unwrap().with_waiting("c:1").unwrap();
    let [before, text] = [&noted, &waiting].map(|it| String::from_utf8(it.encode()).unwrap());
    let checksum = crc32c::crc32c(format!(r#"{RECORD}["c:1","b:1"]"#).as_bytes());
    let before = before.strip_suffix('}').unwrap();
    assert_eq!(text, format!(r#"{before},"waiting":[{checksum},["c:1","b:1"]]}}"#));
    assert_eq!(AnchorRecord::decode_any(text.as_bytes()), Ok(waiting));
    assert_eq!(AnchorRecord::decode_any(text.replace("c:1", "d:1").as_bytes()), Ok(noted));
}

#[test]
fn the_oldest_waiting_addresses_make_room_and_the_record_stays_below_2_kib() {
    let longest_notes =
        RecordNotes { period_ms: Some(u32::MAX), watched_ms: u32::MAX, ..RecordNotes::default() };
    for (length, kept) in [(20, 7), (150, 3), (300, 1)] {
        let mut record = AnchorRecord::decode_any(sealed().as_bytes()).unwrap();
        record.members = vec!["m".repeat(250); 4];
        for number in 0..20 {
            let address = format!("{number:length$}");
            record = record.with_waiting(&address).unwrap();
            assert_eq!(record.waiting[0], address);
        }
        assert_eq!(record.waiting.len(), kept);
        record.notes = longest_notes;
        assert!(record.encode().len() < 2048);
        record.name = "n".repeat(300);
        assert_eq!(record.with_waiting(&"a".repeat(300)), None);
    }
}
