//! Local failures of one member: a disk error, damaged data, or a failed internal check.

use super::{Error, Reason};
use std::fmt;
use std::path::Path;

/// A local failure of this member. It stops the node, and is never the replicated result of a command.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    error: Error,
    /// Whether the damage is confined to the state machine's tables, which this member can fetch from another member.
    is_of_tables: bool,
}

impl Fault {
    #[cold]
    fn new(error: Error) -> Self {
        Self { error, is_of_tables: false }
    }

    /// A disk operation failed.
    pub(crate) fn disk(
        tried: impl Into<String>,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self::new(Error::new(Reason::DiskFailed { detail: tried.into() }).because(source))
    }

    /// Data on the disk has changed since it was written.
    pub(crate) fn corrupt(what: impl Into<String>) -> Self {
        Self::from_reason(Reason::Corrupt { detail: what.into() })
    }

    /// The state machine's tables are damaged. If the log is damaged or does not match the state, use `corrupt`.
    pub(crate) fn damaged(what: impl Into<String>) -> Self {
        Self { is_of_tables: true, ..Self::corrupt(what) }
    }

    /// Marks the fault as not repairable by fetching the state machine's tables from another member. Use this method if
    /// the damage is outside the live tables, for example in an unfinished copy of them.
    pub(crate) fn elsewhere(self) -> Self {
        Self { is_of_tables: false, ..self }
    }

    /// Whether only the state machine's tables are damaged, so that a copy from another member can repair the damage.
    pub(crate) fn is_of_tables(&self) -> bool {
        self.is_of_tables
    }

    /// The data has a format that this version cannot read.
    pub(crate) fn format(found: impl Into<String>) -> Self {
        Self::from_reason(Reason::UnreadableFormat { detail: found.into() })
    }

    pub(crate) fn reason(&self) -> &Reason {
        self.error.reason()
    }

    pub(crate) fn from_reason(reason: Reason) -> Self {
        Self::new(Error::new(reason))
    }

    /// Replaces the text of the reason.
    pub(crate) fn worded(self, text: String) -> Self {
        Self { error: self.error.worded(text), ..self }
    }

    pub(crate) fn assertion(detail: impl Into<String>) -> Self {
        Self::from_reason(Reason::AssertionFailed { detail: detail.into() })
    }

    /// A backup cannot be restored into `dir`, because the directory's entry `name` holds data of a member.
    pub(crate) fn not_empty(dir: &Path, name: &str) -> Self {
        let path = dir.display().to_string();
        let reason = Reason::FolderNotEmpty { path };
        let text = format!("{reason}: {name} is in the way");
        Self::new(Error::new(reason).worded(text))
    }

    /// Another node has the directory open.
    pub(crate) fn already_open(path: &Path) -> Self {
        Self::from_reason(Reason::AlreadyOpen { path: path.display().to_string() })
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        fault.error
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl std::error::Error for Fault {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.error.source()
    }
}
