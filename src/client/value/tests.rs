//! Tests of codecs: each value is read back unchanged or is refused, and no error reveals a value's content.

use super::*;
use crate::error::ErrorKind;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _};
use serde::ser::Serializer;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::time::Duration;

const BOTH: [Codec; 2] = [Codec::Json, Codec::Bincode];

/// Encodes and decodes a value.
fn round_trip<T: Serialize + DeserializeOwned>(codec: Codec, value: &T) -> Result<T> {
    codec.decode(b"k", &codec.encode_readable(value)?)
}

#[track_caller]
fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(codec: Codec, value: &T) {
    assert_eq!(round_trip(codec, value).expect("it can be stored"), *value, "{codec:?}");
}

/// Asserts that the codec refuses to encode the value, and returns the error text.
#[track_caller]
fn refusal<T: Serialize + DeserializeOwned>(codec: Codec, value: &T) -> String {
    let error = codec.encode_readable(value).expect_err("it is refused");
    assert_eq!(error.kind(), ErrorKind::Codec);
    assert!(error.to_string().contains(std::any::type_name::<T>()), "{error}");
    error.to_string()
}

fn read<T: DeserializeOwned>(stored: impl AsRef<[u8]>) -> Result<T, String> {
    Codec::Json.decode(b"k", stored.as_ref()).map_err(|error| {
        assert_eq!(error.kind(), ErrorKind::Codec);
        format!("{error} {error:?}")
    })
}

#[test]
fn both_codecs_round_trip_values_and_refuse_invalid_data() {
    let value: BTreeMap<String, (u8, Option<f64>)> =
        [("a".to_owned(), (1, Some(0.5))), ("b".to_owned(), (255, None))].into();
    for codec in BOTH {
        let bytes = codec.encode(&value).unwrap();
        assert_eq!(codec.encode_readable(&value).unwrap(), bytes);
        assert_eq!(codec.decode::<BTreeMap<_, _>>(b"k", &bytes).unwrap(), value);
        let cut = codec.decode::<BTreeMap<String, (u8, Option<f64>)>>(b"k", &bytes[1..]);
        assert_eq!(cut.unwrap_err().kind(), ErrorKind::Codec);
        let longer = [&bytes[..], b"!"].concat();
        let longer = codec.decode::<BTreeMap<String, (u8, Option<f64>)>>(b"k", &longer);
        assert_eq!(longer.unwrap_err().kind(), ErrorKind::Codec);
    }
    let keys: BTreeMap<(u8, u8), u8> = [((1, 2), 3)].into();
    assert_eq!(Codec::Json.encode(&keys).unwrap_err().kind(), ErrorKind::Codec);
    assert_round_trip(Codec::Bincode, &keys);
    let huge = Codec::Bincode.encode(&u64::MAX).unwrap();
    assert!(Codec::Bincode.decode::<Vec<u64>>(b"k", &huge).is_err(), "it takes no such memory");
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flat {
    #[serde(flatten)]
    number: Number,
    #[serde(flatten)]
    rest: BTreeMap<String, f64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Number {
    double: f64,
    single: f32,
    count: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Number(Number),
    None,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Count(u64),
    Double(f64),
    Text(String),
}

#[test]
fn floats_are_read_back_unchanged() {
    let odd =
        [985.6906946328695, 0.9073038322028689, -0.0, 5e-324, 2.225_073_858_507_201e-308, f64::MAX];
    let mut seed = 88_172_645_463_325_252_u64;
    let random = std::iter::repeat_with(|| {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        f64::from_bits(seed)
    });
    let random = random.filter(|float| float.is_finite()).take(2000);
    for double in odd.into_iter().chain(random) {
        let single = f32::from_bits((double.to_bits() >> 32) as u32);
        let single = if single.is_finite() { single } else { f32::MIN_POSITIVE / 2.0 };
        for codec in BOTH {
            assert_eq!(round_trip(codec, &double).unwrap().to_bits(), double.to_bits());
            assert_eq!(round_trip(codec, &single).unwrap().to_bits(), single.to_bits());
        }
        let number = || Number { double, single, count: u64::MAX - 1 };
        let rest = [("x".to_owned(), double)].into();
        assert_round_trip(Codec::Json, &Flat { number: number(), rest });
        assert_round_trip(Codec::Json, &Tagged::Number(number()));
        assert_round_trip(Codec::Json, &Untagged::Double(double));
    }
}

/// If serde_json's feature `arbitrary_precision` is enabled and decoding fails, the codec tries again with
/// `from_plain_numbers`.
#[test]
fn the_fallback_decoding_for_arbitrary_precision_keeps_numbers_exact() {
    let value = Flat {
        number: Number { double: 985.6906946328695, single: 0.1, count: u64::MAX },
        rest: [("x".to_owned(), -0.0)].into(),
    };
    let json = serde_json::to_vec(&value).unwrap();
    let error = serde_json::from_slice::<u8>(&json).unwrap_err();
    assert_eq!(from_plain_numbers(&json, &error), Some(value));
}

/// JSON stores map keys as strings, so a float key is converted to text and back.
#[test]
fn floats_as_keys_are_read_back_unchanged() {
    #[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct Bits(#[serde(with = "as_float")] u64);
    mod as_float {
        use super::{Deserialize, Deserializer, Serializer};
        pub(super) fn serialize<S: Serializer>(bits: &u64, to: S) -> Result<S::Ok, S::Error> {
            to.serialize_f64(f64::from_bits(*bits))
        }
        pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
            f64::deserialize(from).map(f64::to_bits)
        }
    }
    let keys = [985.6906946328695f64, -0.0, 5e-324];
    let map: HashMap<Bits, u8> = keys.into_iter().map(|key| (Bits(key.to_bits()), 1)).collect();
    for codec in BOTH {
        assert_round_trip(codec, &map);
    }
    let infinite: HashMap<Bits, u8> = [(Bits(f64::INFINITY.to_bits()), 1)].into();
    assert!(refusal(Codec::Json, &infinite).contains("must be finite"));
    assert_round_trip(Codec::Bincode, &infinite);
}

#[test]
fn integers_are_read_back_unchanged_or_refused() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Long {
        Exact(u128),
        Rounded(f64),
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Inner {
        id: u128,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Outer {
        #[serde(flatten)]
        inner: Inner,
    }
    for codec in BOTH {
        assert_round_trip(codec, &[u64::MAX, (1 << 53) + 1]);
        assert_round_trip(codec, &[i64::MIN, -(1 << 53) - 1]);
        assert_round_trip(codec, &[u128::MAX, 1 << 64, 1 << 53]);
        assert_round_trip(codec, &[i128::MIN, i128::MAX]);
        assert_round_trip(codec, &BTreeMap::from([(u128::MAX, i128::MIN)]));
    }
    assert_round_trip(Codec::Json, &Untagged::Count((1 << 53) + 1));
    let text = refusal(Codec::Json, &vec![Long::Rounded(0.5), Long::Exact(u128::MAX)]);
    assert!(text.contains("`[1]`") && text.contains("rounded"), "{text}");
    refusal(Codec::Json, &Outer { inner: Inner { id: u128::MAX } });
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Limits {
    api: BTreeMap<String, Vec<Option<f64>>>,
}

#[test]
fn json_refuses_nan_and_infinity_with_an_error_that_names_the_field() {
    for float in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let text = refusal(Codec::Json, &float);
        assert!(text.contains("JSON has no number") && text.contains("Codec::Bincode"), "{text}");
        let text = refusal(
            Codec::Json,
            &Limits { api: [("x".to_owned(), vec![None, Some(float)])].into() },
        );
        assert!(text.contains("`api[0][1]`"), "{text}");
        refusal(Codec::Json, &Some(float as f32));
        assert!(round_trip(Codec::Bincode, &float).unwrap().total_cmp(&float).is_eq());
        // Unlike `encode_readable`, `encode` cannot read the value back, so it refuses every NaN and infinity. Service
        // registrations use `encode`.
        assert_eq!(Codec::Json.encode(&Some(float)).unwrap_err().kind(), ErrorKind::Codec);
    }
}

/// Some applications store NaN in JSON, and read `null` as NaN.
#[test]
fn json_accepts_nan_but_not_infinity_in_a_type_that_decodes_null_as_nan() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Sample(#[serde(deserialize_with = "null_as_nan")] f64);
    fn null_as_nan<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
        Ok(Option::deserialize(from)?.unwrap_or(f64::NAN))
    }
    assert!(round_trip(Codec::Json, &Sample(f64::NAN)).unwrap().0.is_nan());
    refusal(Codec::Json, &Sample(f64::INFINITY));
}

#[test]
fn json_refuses_an_option_that_would_change_from_some_to_none_in_a_round_trip() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Patch {
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "some")]
        name: Option<Option<String>>,
    }
    fn some<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<String>>, D::Error> {
        Option::deserialize(from).map(Some)
    }
    assert!(refusal(Codec::Json, &Some(None::<u8>)).contains("come back as `None`"));
    refusal(Codec::Json, &Some(()));
    assert_round_trip(Codec::Bincode, &Some(None::<u8>));
    for name in [None, Some(None), Some(Some("x".to_owned()))] {
        assert_round_trip(Codec::Json, &Patch { name });
    }
    // For `Option<serde_json::Value>`, `Some(Null)` and `None` mean the same, so the codec accepts the value.
    assert_eq!(round_trip(Codec::Json, &Some(serde_json::Value::Null)).unwrap(), None);
}

#[test]
fn json_refuses_a_map_with_two_keys_that_serialize_to_the_same_string() {
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Key {
        Number(u8),
        Text(String),
    }
    let both = BTreeMap::from([(Key::Number(1), 1), (Key::Text("1".to_owned()), 2)]);
    assert!(refusal(Codec::Json, &both).contains("the same as text"));
    let rest = [("double".to_owned(), 1.0)].into();
    refusal(Codec::Json, &Flat { number: Number { double: 0.0, single: 0.0, count: 0 }, rest });
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Backend {
    #[serde(skip_serializing_if = "Option::is_none", default)]
    limit: Option<u8>,
    weight: u8,
    zones: Vec<u8>,
}

#[test]
fn bincode_refuses_a_value_with_a_skipped_field() {
    let with = |limit| Backend { limit, weight: 0, zones: vec![1, 9] };
    assert_round_trip(Codec::Bincode, &with(Some(1)));
    assert_round_trip(Codec::Json, &with(None));
    let text = refusal(Codec::Bincode, &vec![with(Some(1)), with(None)]);
    assert!(text.contains("`[1].limit`") && text.contains("skip_serializing_if"), "{text}");
}

#[test]
fn bincode_refuses_a_value_that_would_be_read_back_as_a_different_value() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Written {
        #[serde(skip_serializing)]
        secret: u8,
        zones: Vec<u8>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Read {
        #[serde(skip_deserializing)]
        count: u8,
        zones: Vec<u8>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shifted {
        First,
        #[serde(skip)]
        Cache,
        Second,
        Third,
        Fourth,
    }
    refusal(Codec::Bincode, &Written { secret: 0, zones: vec![1, 9] });
    refusal(Codec::Bincode, &Written { secret: 0, zones: vec![] });
    refusal(Codec::Bincode, &Read { count: 1, zones: vec![7] });
    refusal(Codec::Bincode, &Shifted::Second);
    refusal(Codec::Bincode, &Shifted::Fourth);
    assert_round_trip(Codec::Bincode, &Shifted::First);
    assert_round_trip(Codec::Json, &Shifted::Second);
    assert_ne!(Shifted::Cache, Shifted::Third);
}

#[test]
fn bincode_refuses_to_write_types_that_need_a_self_describing_format() {
    let number = || Number { double: 0.5, single: 0.5, count: 1 };
    for text in [
        refusal(Codec::Bincode, &Tagged::Number(number())),
        refusal(Codec::Bincode, &Tagged::None),
        refusal(Codec::Bincode, &Untagged::Count(1)),
        refusal(Codec::Bincode, &serde_json::json!({ "a": 1 })),
        refusal(Codec::Bincode, &Flat { number: number(), rest: BTreeMap::new() }),
    ] {
        assert!(text.contains("flatten"), "{text}");
    }
    assert_round_trip(Codec::Bincode, &Vec::<Tagged>::new());
}

/// These types deliberately change a value when they read it. The read-back check of a write must not refuse them.
#[test]
fn the_round_trip_check_accepts_types_that_normalize_their_values() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Cached {
        #[serde(skip)]
        hits: u64,
        names: HashSet<String>,
        #[serde(with = "minutes")]
        every: Duration,
    }
    mod minutes {
        use super::{Deserialize, Deserializer, Duration, Serializer};
        pub(super) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
            to.serialize_u64(time.as_secs() / 60)
        }
        pub(super) fn deserialize<'de, D: Deserializer<'de>>(
            from: D,
        ) -> Result<Duration, D::Error> {
            u64::deserialize(from).map(|minutes| Duration::from_secs(minutes * 60))
        }
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(from = "String")]
    struct Trimmed(String);
    impl From<String> for Trimmed {
        fn from(text: String) -> Self {
            Self(text.trim().to_lowercase())
        }
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(try_from = "u8")]
    struct Even(u8);
    impl TryFrom<u8> for Even {
        type Error = String;
        fn try_from(number: u8) -> Result<Self, String> {
            if number.is_multiple_of(2) {
                Ok(Self(number))
            } else {
                Err(format!("{number} is odd"))
            }
        }
    }
    let names = (0..100).map(|name| "x".repeat(name)).collect();
    let cached = Cached { hits: 7, names, every: Duration::from_secs(90) };
    for codec in BOTH {
        let back = Cached { hits: 0, every: Duration::from_secs(60), ..cached.clone() };
        assert_eq!(round_trip(codec, &cached).unwrap(), back);
        assert_eq!(round_trip(codec, &Trimmed(" A ".to_owned())).unwrap(), Trimmed("a".to_owned()));
        assert_round_trip(codec, &Even(2));
        let text = refusal(codec, &Even(113));
        assert!(!text.contains("113"), "{text}");
        assert_round_trip(codec, &std::net::IpAddr::from([127, 0, 0, 1]));
        assert_round_trip(codec, &(bytes::Bytes::from_static(&[0, 255]), 'é', Some(Duration::MAX)));
    }
}

#[test]
fn json_refuses_a_value_whose_fields_would_come_back_changed() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Limit {
        Rate { rate: u32 },
        Burst { rate: u32, burst: u32 },
        Share(f64),
        Count(u64),
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default, rename_all(serialize = "camelCase"))]
    struct Switches {
        payouts_paused: bool,
    }
    #[derive(Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        switches: Switches,
    }
    #[derive(Serialize, Deserialize)]
    struct Zones {
        #[serde(default = "all_zones", skip_serializing_if = "Vec::is_empty")]
        zones: Vec<u8>,
    }
    fn all_zones() -> Vec<u8> {
        vec![1, 2]
    }
    let limits = vec![Limit::Rate { rate: 1 }, Limit::Burst { rate: 1, burst: 5 }];
    assert!(refusal(Codec::Json, &limits).contains("`1.burst`"));
    assert!(refusal(Codec::Json, &Limit::Count(5)).contains("as a float"));
    let paused = || Switches { payouts_paused: true };
    assert!(refusal(Codec::Json, &paused()).contains("`payoutsPaused`"));
    refusal(Codec::Json, &Flattened { switches: paused() });
    assert!(refusal(Codec::Json, &Zones { zones: Vec::new() }).contains("`zones`"));
    round_trip(Codec::Json, &(Switches::default(), Limit::Share(5.0), Zones { zones: vec![7] }))
        .unwrap();
}

#[test]
fn json_accepts_a_type_that_empties_sorts_or_completes_what_it_reads() {
    #[derive(Serialize, Deserialize)]
    struct Form {
        #[serde(default, deserialize_with = "not_blank", skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        #[serde(deserialize_with = "sorted")]
        tags: Vec<u8>,
        #[serde(deserialize_with = "headers")]
        headers: HashMap<String, u8>,
    }
    fn not_blank<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
        Ok(Option::<String>::deserialize(from)?.filter(|text| !text.trim().is_empty()))
    }
    fn sorted<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        Ok(std::collections::BTreeSet::deserialize(from)?.into_iter().collect())
    }
    fn headers<'de, D: Deserializer<'de>>(from: D) -> Result<HashMap<String, u8>, D::Error> {
        let given = HashMap::<String, u8>::deserialize(from)?.into_iter().filter(|it| it.1 > 0);
        Ok(given.map(|(name, it)| (name.to_lowercase(), it)).chain([("host".into(), 1)]).collect())
    }
    let headers = [("Accept".to_owned(), 1), ("none".to_owned(), 0)].into();
    let form = Form { note: Some(" ".to_owned()), tags: vec![3, 1, 3], headers };
    let back = round_trip(Codec::Json, &form).unwrap();
    assert_eq!((back.note, back.tags, back.headers.len()), (None, vec![1, 3], 2));
}

/// A list of lists, nested to any depth.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Nested(Vec<Nested>);

fn nested(levels: usize) -> Nested {
    (1..levels).fold(Nested::default(), |inner, _| Nested(vec![inner]))
}

fn release(mut nested: Nested) {
    while let Some(inner) = nested.0.pop() {
        nested = inner;
    }
}

#[test]
fn a_value_that_is_nested_too_deep_is_refused_without_a_stack_overflow() {
    round_trip(Codec::Json, &nested(127)).unwrap();
    assert!(refusal(Codec::Json, &nested(128)).contains("nests too deep"));
    assert!(Codec::Json.encode(&nested(128)).is_err());
    round_trip(Codec::Bincode, &nested(200)).unwrap();
    for codec in BOTH {
        let deep = nested(100_000);
        assert!(refusal(codec, &deep).contains("nests too deep"));
        release(deep);
    }
    // Decoding must refuse deep nesting too: a program that does not limit the depth may have stored the value.
    let deep = [vec![1; 1_000_000], vec![0]].concat();
    let error = Codec::Bincode.decode::<Nested>(b"k", &deep).unwrap_err();
    assert!(error.to_string().contains("nests too deep"), "{error}");
}

/// Some versions of serde_json parse a text under this key again, with a new limit for the depth.
#[test]
fn json_that_nests_through_the_key_of_raw_values_is_refused_without_a_stack_overflow() {
    let (open, close) = ("[".repeat(120), "]".repeat(120));
    let mut json = "1".to_owned();
    for round in 1..=150 {
        let text = json.replace('\\', "\\u005c").replace('"', "\\u0022");
        json = format!(r#"{open}{{"$serde_json::private::RawValue":"{text}"}}{close}"#);
        if [2, 20, 150].contains(&round) {
            let error = Codec::Json.decode::<serde_json::Value>(b"k", json.as_bytes()).unwrap_err();
            assert!(matches!(error.reason(), Reason::WrongType { .. }), "{error}");
        }
    }
}

/// Editors on Windows write a byte order mark, and `>` in PowerShell writes UTF-16.
#[test]
fn json_in_utf8_or_utf16_is_decoded_with_or_without_a_byte_order_mark() {
    let text = "{\r\n  \"ä\": 985.6906946328695\r\n}\r\n\r\n";
    let value = BTreeMap::from([("ä".to_owned(), 985.6906946328695)]);
    let bytes = |order: fn(u16) -> [u8; 2], text: &str| -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    };
    let little = |unit: u16| [unit as u8, (unit >> 8) as u8];
    let big = |unit: u16| [(unit >> 8) as u8, unit as u8];
    let marked = format!("\u{feff}{text}");
    for stored in [
        text.as_bytes().to_vec(),
        marked.as_bytes().to_vec(),
        bytes(little, &marked),
        bytes(big, &marked),
        bytes(little, text),
        bytes(big, text),
    ] {
        assert_eq!(read::<BTreeMap<String, f64>>(&stored), Ok(value.clone()), "{stored:?}");
    }
    assert!(read::<String>("\u{feff}").unwrap_err().contains("is empty"));
}

#[test]
fn a_syntax_error_is_reported_with_its_line_and_column() {
    for (stored, expected) in [
        ("", "it is empty; expected JSON"),
        (" \r\n", "it is empty; expected JSON"),
        ("rate: 1\n", "it is not JSON: expected value at line 1 column 1"),
        ("{\n  \"rate\": 1, // per second\n}", "key must be a string at line 2 column 14"),
        ("{\"rate\": 1,}", "a comma follows the last item at line 1 column 12"),
        ("{\"rate\": 1", "it ends before the value is complete at line 1 column 10"),
        ("{\"rate\": 1}{\"rate\": 1}", "something follows"),
        ("{\"D:\\data\": 1}", "a backslash in a text has to be doubled"),
        ("{\"a\nb\": 1}", "a text has a line break"),
        ("[abc]", "it is not JSON: expected value at line 1 column 2"),
    ] {
        let error = read::<BTreeMap<String, f64>>(stored).unwrap_err();
        assert!(error.contains(expected), "{stored:?}: {error}");
    }
    let error = read::<String>(b"\"caf\xe9\"").unwrap_err();
    assert!(error.contains("not UTF-8"), "{error}");
}

#[test]
fn codec_errors_never_reveal_the_content_of_a_value() {
    #[derive(Debug, Deserialize, Serialize)]
    #[serde(deny_unknown_fields)]
    struct Login {
        user: Option<u32>,
        mode: Option<Mode>,
        host: Option<std::net::IpAddr>,
        pin: Option<Pin>,
    }
    #[derive(Debug, Deserialize, Serialize)]
    enum Mode {
        Auto,
        Fixed,
    }
    #[derive(Debug, Serialize)]
    struct Pin(String);
    impl<'de> Deserialize<'de> for Pin {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            let pin = serde_json::Value::deserialize(from)?;
            Err(D::Error::custom(format!("no pin: {pin:?}")))
        }
    }
    #[derive(Debug, Deserialize)]
    #[serde(try_from = "String")]
    struct Name;
    impl TryFrom<String> for Name {
        type Error = String;
        fn try_from(name: String) -> Result<Self, String> {
            Err(format!("no name: {name}"))
        }
    }
    let login = |text: &str| read::<Login>(text).unwrap_err();
    for (stored, expected) in [
        (r#"{"user": "hunter2"}"#, "invalid type: a string, expected u32 at line 1 column 18"),
        (r#"{"user": "a, expected hunter2"}"#, "invalid type: a string, expected u32"),
        (r#"{"user": -98765}"#, "invalid value: an integer, expected u32"),
        (r#"{"user": 98765.5}"#, "invalid type: a number with a fraction, expected u32"),
        (r#"{"mode": "hunter2"}"#, "unknown variant, expected `Auto` or `Fixed`"),
        (r#"{"hunter2": 1}"#, "unknown field, expected one of `user`"),
        (r#"{"host": "hunter2"}"#, "a text that is left out here"),
        (r#"{"pin": "hunter2"}"#, "a text that is left out here"),
        (r#"{"pin": "hunt\u0065r2"}"#, "a text that is left out here"),
        (r#"{"pin": 98.765e3}"#, "a text that is left out here"),
        (r#"{"pin": 10, "user": 1}"#, "may repeat the value at line 1 column 10, in `pin`"),
        (r#"{"user": hunter2}"#, "it is not JSON"),
        ("password: hunter2", "it is not JSON"),
    ] {
        let error = login(stored);
        assert!(error.contains(expected), "{stored}: {error}");
        assert!(!error.contains("hunter") && !error.contains("98765"), "{stored}: {error}");
    }
    // Errors of bincode must not contain the stored value either.
    let stored = Codec::Bincode.encode(&"hunter2").unwrap();
    let error = Codec::Bincode.decode::<Name>(b"k", &stored).unwrap_err();
    assert!(!format!("{error} {error:?}").contains("hunter"), "{error}");
    // Errors of serialization must not contain the value either.
    struct Refusing;
    impl Serialize for Refusing {
        fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("not hunter2"))
        }
    }
    for codec in BOTH {
        let error = codec.encode(&[Refusing]).unwrap_err();
        assert!(!format!("{error} {error:?}").contains("hunter"), "{error}");
        assert!(error.to_string().contains("`[0]`"), "{error}");
    }
}
