//! The options that have no field any more. A process that still asks for their behaviour fails at
//! its start, because it would otherwise run without something that its operator relies on.
//!
//! Each function accepts the value that asks for what always happens now, because configuration
//! files often spell such a value out. The errors continue the name of the option.

use super::values::{self, OptionValue};
use std::time::Duration;

pub(super) fn detect_exits(value: &OptionValue) -> Result<(), String> {
    if values::switch(value) == Ok(false) {
        return Ok(());
    }
    Err(removed(
        "it could give a lock two holders. For a quick takeover, give sessions a time to live of \
         1s: QUORATE_TIME_TO_LIVE=1s for an `App`, the argument of `Client::session`, or --ttl 1s \
         for `quorate lock` and `quorate elect`",
    ))
}

pub(super) fn refound_after(value: &OptionValue) -> Result<(), String> {
    if values::duration(value) == Ok(Duration::MAX) {
        return Ok(());
    }
    Err(removed(
        "it could give a lock two holders. Give the replicas an anchor (QUORATE_ANCHOR), with \
         which they recover by themselves, or run `quorate refound` after the loss of a majority",
    ))
}

pub(super) fn strict_identities(value: &OptionValue) -> Result<(), String> {
    if values::switch(value)? {
        return Ok(());
    }
    Err(removed(
        "identities are always strict, so that a leaked certificate can be shut out. Name each \
         identity in the policy",
    ))
}

pub(super) fn revisions_from_clock(value: &OptionValue) -> Result<(), String> {
    if values::switch(value)? {
        return Ok(());
    }
    Err(removed(
        "each new group begins its revisions at the clock, so that its fencing tokens exceed \
         those of a lost group. An existing group keeps its revisions",
    ))
}

fn removed(why: &str) -> String {
    format!("is no longer an option, so unset it: {why}")
}
