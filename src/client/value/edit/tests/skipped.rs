//! Unknown data in a field that `skip_serializing_if` leaves out.

use super::{Limit, Plan, assert_refused, edit};
use serde::{Deserialize, Serialize};

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Resources {
    cpu: Option<u32>,
}

#[derive(Serialize, Deserialize)]
struct Service {
    count: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    resources: Resources,
    #[serde(default = "unknown", skip_serializing_if = "is_unknown")]
    plan: Plan,
    #[serde(default, skip_serializing_if = "is_default")]
    is_public: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<Limit>,
}

fn unknown() -> Plan {
    Plan::Unknown
}

fn is_unknown(plan: &Plan) -> bool {
    *plan == Plan::Unknown
}

#[test]
fn a_skipped_field_stays_as_it_is_stored() {
    let stored = r#"{"count":1,"resources":{"memory":5},"plan":"Team","is_public":false}"#;
    assert_eq!(edit(stored, |service: &mut Service| service.count = 2), stored.replace('1', "2"));
    let free = edit(stored, |service: &mut Service| service.plan = Plan::Free);
    assert_eq!(free, stored.replace("Team", "Free"));
    for item in [r#"{"count":1,"resources":{"memory":5}}"#, r#"{"count":1,"plan":"Team"}"#] {
        assert_refused(
            &format!("[{item}]"),
            |all: &mut Vec<Service>| all[0].count = 2,
            "this item",
        );
    }
    let defaults = r#"[{"count":1,"resources":{"cpu":null},"is_public":false,"limit":null}]"#;
    assert_eq!(
        edit(defaults, |all: &mut Vec<Service>| all[0].count = 2),
        defaults.replace('1', "2")
    );
}

#[test]
fn a_struct_keeps_its_unknown_fields_when_it_leaves_or_reaches_its_default() {
    let default = r#"{"count":1,"resources":{"memory":5}}"#;
    let raised = edit(default, |service: &mut Service| service.resources.cpu = Some(2));
    assert_eq!(raised.replace('\t', ""), r#"{"count":1,"resources":{"memory":5,"cpu":2}}"#);
    let stored = r#"{"count":1,"resources":{"cpu":2,"memory":5}}"#;
    assert_eq!(edit(stored, |service: &mut Service| service.resources.cpu = None), default);
}

#[test]
fn none_removes_the_owner() {
    let stored = r#"{"count":1,"limit":{"rate":1,"burst":5}}"#;
    assert_eq!(edit(stored, |service: &mut Service| service.limit = None), r#"{"count":1}"#);
}

#[test]
fn beside_flatten_a_skipped_field_with_unknown_data_fails_the_edit() {
    #[derive(Serialize, Deserialize)]
    struct Outer {
        #[serde(flatten)]
        service: Service,
    }
    let raise = |outer: &mut Outer| outer.service.count = 2;
    assert_refused(r#"{"count":1,"resources":{"memory":5}}"#, raise, "`resources`");
    assert_eq!(
        edit(r#"{"count":1,"resources":{"cpu":null},"limit":null}"#, raise),
        r#"{"count":2}"#
    );
}
