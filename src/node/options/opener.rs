//! The anchor that a program gives to its options, or the function that opens one.

use crate::anchor::{Anchor, OpenAnchor};
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

#[derive(Clone, Default)]
pub(super) struct AnchorOpener {
    pub(super) open: Option<OpenAnchor>,
    pub(super) object: Option<Arc<dyn Anchor>>,
}

// `NodeOptions` has these traits in released versions, and would lose them through `dyn Anchor`.
impl UnwindSafe for AnchorOpener {}
impl RefUnwindSafe for AnchorOpener {}

impl fmt::Debug for AnchorOpener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnchorOpener").finish_non_exhaustive()
    }
}

impl Eq for AnchorOpener {}

/// Always equal, because functions cannot be compared.
impl PartialEq for AnchorOpener {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
