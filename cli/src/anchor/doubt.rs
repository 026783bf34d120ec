//! The check of each command that reads an anchor's saved state: does it have all acknowledged
//! writes? A script takes the exit code 0 for the present value, whatever the warnings say.

use crate::failure::{Exit, Failure};
use quorate::admin::AnchorContents;

/// Why the anchor's saved state may lack acknowledged writes, if it may.
pub(crate) fn doubt_about(contents: &AnchorContents) -> Option<String> {
    if contents.has_all_writes() {
        return None;
    }
    let has_group = contents.record.as_ref().is_some_and(|record| record.group.is_some());
    Some(match &contents.fault {
        Some(fault) => fault.clone(),
        None if has_group => "the group has the formats of 0.1, and has not ended in order".into(),
        None => "the anchor has lost its record".into(),
    })
}

pub(super) fn refusal(doubt: &str) -> Failure {
    let text = format!("the anchor's saved state may lack acknowledged writes, because {doubt}");
    Failure::new(Exit::Unavailable, text).hint(
        "try again when the group serves. To see what the anchor has, run `quorate get \
         --serializable`, or `quorate backup FILE --allow-stale`",
    )
}
