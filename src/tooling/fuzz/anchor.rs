//! The fuzz target for the objects of an anchor.

use super::objects::{AnchorChange, AnchorRecord, SavedState};

/// Decodes the input as each object. Also adds correct checksums, which a fuzzer would not find.
pub(crate) fn objects(input: &[u8]) {
    let _ = AnchorRecord::decode(input, "a").map_err(|error| error.to_string());
    if let Ok(record) = serde_json::from_slice::<AnchorRecord>(input) {
        let _ = (record.permit(), record.has_only_dead_sessions());
        assert_eq!(AnchorRecord::decode(&record.encode(), &record.name), Ok(record));
    }
    let sealed = [input, &crc32c::crc32c(input).to_be_bytes()].concat();
    if let Ok((saved_state, form)) = SavedState::decode(&sealed, "a") {
        assert_eq!(SavedState::decode(&saved_state.encode(form), "a"), Ok((saved_state, form)));
    }
    if let Ok((change, form)) = AnchorChange::decode(&sealed) {
        assert_eq!(AnchorChange::decode(&change.encode(form)), Ok((change, form)));
    }
    #[cfg(feature = "tls")]
    assert!(
        super::sealing::Envelope::open(input, b"", &[crate::wire::SealingKey([0; 32])]).is_err()
    );
}
