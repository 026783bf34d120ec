//! What the Raft leader does in a group with an anchor: it saves each write there before it
//! answers, and it serves only while it has the permit.
//!
//! | file | what it does |
//! |---|---|
//! | [`writes`] | admits a write, appends it, and waits for its save |
//! | [`permit`] | the wait for a save, and how the permit limits answers and leases |
//! | [`saver`] | the task that writes to the anchor |
//! | [`readers`] | tells each member which changes are saved, so that it may show them |
//! | [`transfers`] | writes and reads the whole saved state, also beside appends |
//! | [`excerpts`] | reads the data for a save from the member's state |

pub(super) mod excerpts;
mod permit;
pub(super) mod readers;
pub(super) mod saver;
mod transfers;
mod writes;

use crate::anchor::link::AnchorLink;
use crate::member::context::MemberContext;
use crate::member::requests::gateway::Gateway;

/// The gateway of a member whose group has an anchor, for the duration of one request.
pub(super) struct AnchoredGateway<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) context: &'a MemberContext,
    pub(super) anchor: &'a AnchorLink,
}
