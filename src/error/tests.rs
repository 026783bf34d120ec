//! Tests of error texts and of the kinds of faults.

use super::*;
use std::time::Duration;

#[test]
fn an_error_message_states_the_reason_and_whether_the_write_may_have_been_applied() {
    let error = Error::new(Reason::DeadlinePassed { waited: Duration::from_secs(2) });
    assert_eq!(error.clone().to_string(), "no answer within 2s");
    let rest = Reason::DeadlinePassed { waited: Duration::from_nanos(4_999_997_206) };
    assert_eq!(rest.to_string(), "no answer within 5s");
    let unknown = error.unknown_outcome();
    assert_eq!(unknown.to_string(), "no answer within 2s; the write may have been applied");
    assert!(unknown.is_retryable() && unknown.may_have_applied());
}

/// Only `Fault::damaged` may count as damage of the state machine's tables, because a member reacts to such damage by
/// replacing its state with that of another member.
#[test]
fn only_damage_to_the_state_machine_tables_counts_as_repairable_from_another_member() {
    let damaged = Fault::damaged("a row");
    assert!(damaged.is_of_tables() && !damaged.clone().elsewhere().is_of_tables());
    assert_eq!(*damaged.reason(), Reason::Corrupt { detail: "a row".to_owned() });
    let others = [
        Fault::corrupt("the log"),
        Fault::format("a newer one"),
        Fault::disk("cannot read", std::io::Error::other("no")),
        Fault::assertion("a bug"),
    ];
    assert!(others.iter().all(|fault| !fault.is_of_tables()));
}

#[test]
fn an_error_has_the_size_of_a_pointer() {
    assert_eq!(size_of::<Error>(), size_of::<usize>());
}

#[test]
fn a_report_of_all_sources_has_the_cause_of_a_closing_once() {
    let error = Error::new(Reason::Closed).because(Error::new(Reason::NoLeader));
    assert!(error.to_string().contains(&Reason::NoLeader.to_string()));
    assert!(std::error::Error::source(&error).is_none());
}

#[test]
fn the_debug_form_that_main_prints_has_the_text_and_each_cause_once() {
    let open = Error::new(Reason::AlreadyOpen { path: "data".to_owned() });
    assert_eq!(format!("{open:?}"), "data is open in another node");
    assert!(format!("{open:#?}").contains("AlreadyOpen"));

    let work = anyhow::anyhow!("no space").context("cannot write the report");
    assert_eq!(format!("{:?}", Error::of_work(work)), "cannot write the report: no space");

    let stopped = Error::new(Reason::Closed).worded("it stops".to_owned()).because(open);
    assert_eq!(format!("{stopped:?}"), "it stops: data is open in another node");

    let permission = "fly".parse::<crate::types::Permission>().unwrap_err();
    assert_eq!(format!("{permission:?}"), permission.to_string());
}
