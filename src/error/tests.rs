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

#[test]
fn an_error_of_this_crate_leaves_anyhow_unless_it_has_a_context() {
    let late = || anyhow::Error::from(Error::new(Reason::NoLeader));
    let plain = Error::of_work(late());
    assert_eq!(*plain.reason(), Reason::NoLeader);
    assert!(plain.may_have_applied());
    assert_eq!(plain.to_string(), Reason::NoLeader.to_string());

    let explained = Error::of_work(late().context("cannot pay"));
    assert_eq!(*explained.reason(), Reason::WorkFailed);
    assert!(explained.to_string().starts_with("cannot pay: "));
    assert_eq!(explained.downcast_ref().map(Error::reason), Some(&Reason::NoLeader));
}

#[test]
fn a_downcast_that_fails_leaves_the_error_of_the_work_in_place() {
    let work = anyhow::Error::from(std::fmt::Error).context("cannot print");
    let error = Error::of_work(work).downcast::<std::io::Error>().unwrap_err();
    let clone = error.clone();
    let error = error.downcast::<std::fmt::Error>().unwrap_err();
    assert!(error.downcast_ref::<std::fmt::Error>().is_some());
    assert!(clone.into_anyhow().is::<Error>());
    let work = error.into_anyhow();
    assert!(work.is::<std::fmt::Error>() && work.to_string() == "cannot print");
}

#[test]
fn a_downcast_does_not_take_the_cause_of_a_failed_call_for_an_error_of_the_work() {
    let error = Error::new(Reason::NoLeader).because(std::io::Error::other("reset"));
    assert!(error.downcast_ref::<std::io::Error>().is_none());
    assert!(error.downcast::<std::io::Error>().is_err());
}
