//! Tests of the fields that a type does not know: they are found and named.

use crate::client::Codec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv6Addr;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Old {
    rate: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Plain {
        rate: u32,
    },
    Secure {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<u32>,
    },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Rich {
    #[serde(alias = "former")]
    renamed: Option<Old>,
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<serde_json::Value>,
    tagged: Vec<Tagged>,
    tenants: BTreeMap<String, Old>,
    #[serde(flatten)]
    flat: Option<Old>,
}

#[test]
fn unknown_fields_are_found_at_any_depth_and_aliases_and_omitted_fields_are_known() {
    let stored = r#" {"former": {"rate":1, "a":1}, "omitted":null, "rate":2, "b":[],
        "tagged":[{"kind":"Plain","rate":1,"key":2}, {"kind":"Secure","key":null}],
        "tenants":{"sk-123":{"rate":1,"c":{"d":1}}}} "#;
    let found = Codec::Json.unknown_fields::<Rich>(format!("\u{feff}{stored}").as_bytes());
    assert_eq!(found, ["former.a", "b", "tagged.0.key", "tenants.*.c"]);
    let (_, reported) = Codec::Json.decode_with_ignored::<Rich>(b"", stored.as_bytes()).unwrap();
    assert_eq!(reported, ["former.a", "tenants.*.c"]);
    assert!(Codec::Json.unknown_fields::<BTreeMap<Ipv6Addr, u8>>(br#"{"0::1":1}"#).is_empty());
    assert!(Codec::Json.unknown_fields::<serde_json::Value>(stored.as_bytes()).is_empty());

    let many = format!("[{}]", vec![r#"{"omitted":null,"new":1}"#; 5000].join(","));
    assert_eq!(Codec::Json.unknown_fields::<Vec<Rich>>(many.as_bytes()).len(), 5000);
    let deep = format!(r#"{{"rate":1,"x":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert_eq!(Codec::Json.unknown_fields::<Old>(deep.as_bytes()), ["x"]);
}

#[test]
fn an_error_names_the_field() {
    for value in ["\"fast\"", "-1", "[1]", "{}", "true", "null"] {
        let stored = format!("{{\r\n \"tenants\": {{\"sk-1\": {{\"rate\": {value}}}}}}}");
        let error = Codec::Json.decode::<Rich>(b"", stored.as_bytes()).err().unwrap();
        assert!(error.to_string().contains("in `tenants.*.rate`"), "{error}");
    }
}
