//! Property tests of edits. The model is a Rust value that gets the same change, and all comparisons
//! are `==` on Rust values.
//!
//! One case makes [`EDITS`] edits of each shape. `PROPTEST_CASES` sets the number of cases.

mod shapes;

use crate::client::{Codec, Edit};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use shapes::*;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

const EDITS: usize = 5;

/// Edits as `update` does, or else as `update_if`, whose value is of another read.
fn edit<T: Shape>(stored: &[u8], dice: &mut Dice) -> (T, crate::error::Result<Vec<u8>>) {
    let mut value: T = Codec::Json.decode(b"", stored).unwrap();
    let edit = match dice.clone().below(2) {
        0 => Edit::of_read(Codec::Json, stored, &value),
        _ => Edit::of_stored::<T>(Codec::Json, stored),
    };
    value.change(dice);
    let written = edit.encode(&value).map(Vec::from);
    (value, written)
}

/// With one type no edit is wrong or refused, also beside a field that the type does not know.
fn one_type<T: Shape>(dice: &mut Dice) {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Beside<T> {
        part: T,
    }
    impl<T: Shape> Shape for Beside<T> {
        fn draw(dice: &mut Dice) -> Self {
            Self { part: T::draw(dice) }
        }
        fn change(&mut self, dice: &mut Dice) {
            self.part.change(dice);
        }
    }
    let first = serde_json::to_string(&T::draw(dice)).unwrap();
    edits_read_as_puts::<T>(first.clone(), dice);
    let last = edits_read_as_puts::<Beside<T>>(format!(r#"{{"part":{first},"next":7}}"#), dice);
    assert!(last.ends_with(r#","next":7}"#), "{last}");
}

fn edits_read_as_puts<T: Shape>(mut stored: String, dice: &mut Dice) -> String {
    for _ in 0..EDITS {
        let (value, written) = edit::<T>(stored.as_bytes(), dice);
        let put = serde_json::to_string(&value).unwrap();
        let written = written.unwrap_or_else(|error| panic!("{put} over {stored}: {error}"));
        let written = String::from_utf8(written).unwrap();
        let [read, expected] =
            [&written, &put].map(|json| serde_json::from_str::<T>(json).unwrap());
        assert_eq!(read, expected, "{put} over {stored} is {written}");
        stored = written;
    }
    stored
}

/// Two releases edit in turn. The newer one has to read all that it has written, in its place.
fn two_types<Old: Shape, New: Shape>(dice: &mut Dice) {
    dice.is_newer = true;
    let mut stored = serde_json::to_vec(&New::draw(dice)).unwrap();
    for _ in 0..EDITS {
        let mut model: New = Codec::Json.decode(b"", &stored).unwrap();
        (dice.is_newer, dice.needs_guess) = (dice.below(4) == 0, false);
        model.change(&mut dice.clone());
        let before = String::from_utf8_lossy(&stored).into_owned();
        let written = if dice.is_newer {
            edit::<New>(&stored, dice).1
        } else {
            let (value, written) = edit::<Old>(&stored, dice);
            if let Ok(written) = &written {
                assert_eq!(serde_json::from_slice::<Old>(written).unwrap(), value, "{before}");
            }
            written
        };
        match written {
            Ok(written) => stored = written,
            Err(error) => {
                assert!(dice.needs_guess, "{model:?} over {before}: {error}");
                continue;
            }
        }
        let read: New = Codec::Json.decode(b"", &stored).unwrap();
        assert_eq!(read, model, "{before} has become {}", String::from_utf8_lossy(&stored));
    }
}

fn containers_of<Old: Member, New: Member>(dice: &mut Dice) {
    macro_rules! each {
        ($($shape:ty),* $(,)?) => {$({
            type Of<T> = $shape;
            two_types::<Of<Old>, Of<New>>(dice);
        })*};
    }
    each!(
        T,
        Option<T>,
        (T, Vec<T>),
        Vec<T>,
        Vec<Vec<T>>,
        HashSet<T>,
        BTreeSet<T>,
        HashSet<(T, u8)>,
        HashSet<Vec<T>>,
        HashMap<u8, T>,
        BTreeMap<u8, HashSet<T>>,
        Vec<(HashSet<u8>, T)>,
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        failure_persistence: None,
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    })]

    #[test]
    fn with_one_type_no_edit_is_wrong_or_refused(seed: u64) {
        let dice = &mut Dice::new(seed);
        one_type::<HashSet<(u8, u8)>>(dice);
        one_type::<HashSet<Vec<u8>>>(dice);
        one_type::<HashSet<Vec<(u8, u8)>>>(dice);
        one_type::<BTreeSet<BTreeSet<u8>>>(dice);
        one_type::<HashMap<u8, HashSet<(u8, u8)>>>(dice);
        one_type::<BTreeMap<u8, Vec<HashSet<u8>>>>(dice);
        one_type::<Vec<Vec<u8>>>(dice);
        one_type::<VecDeque<Option<(u8, u8)>>>(dice);
        one_type::<Vec<HashMap<u8, u8>>>(dice);
        one_type::<Vec<Tagged>>(dice);
        one_type::<Vec<Adjacent>>(dice);
        one_type::<HashMap<u8, Untagged>>(dice);
        one_type::<Vec<Flattened>>(dice);
        one_type::<HashSet<(Lowercase, u8)>>(dice);
        one_type::<Vec<(Lowercase, HashSet<Lowercase>)>>(dice);
    }

    #[test]
    fn with_two_types_no_unknown_field_moves_or_vanishes(seed: u64) {
        let dice = &mut Dice::new(seed);
        containers_of::<OldUser, NewUser>(dice);
        containers_of::<OldTarget, NewTarget>(dice);
    }
}
