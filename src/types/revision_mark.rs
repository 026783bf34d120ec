//! The ages of revisions.

use super::Revision;
use std::time::Duration;

/// A mark that tells the age of a run of revisions: those after the previous mark, up to this one.
/// Returned by [`Admin::revision_marks`](crate::admin::Admin::revision_marks).
///
/// ```
/// # fn f(marks: Vec<quorate::admin::RevisionMark>, entry: quorate::KeyValue) {
/// if let Some(mark) = marks.iter().find(|mark| mark.revision >= entry.mod_revision) {
///     println!("the key has not changed for at least {:?}", mark.age);
/// }
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevisionMark {
    /// The last revision that the mark covers.
    pub revision: Revision,
    /// The revisions are at least this old.
    pub age: Duration,
    /// Whether they are at most twenty heartbeats and a sixteenth older than `age`. It is `false`
    /// for revisions from before the member's start, or from a time in which it was not ready.
    pub is_exact: bool,
}
