//! Says who calls a gateway: a client in this process, a remote client, or another member.
//!
//! The kind of caller is fixed when its gateway is created. Which *user* calls
//! ([`Caller`]) follows from the proof, and a `Login` can change it.

use crate::api::auth::Caller;
use crate::member::credentials::proof::CallerProof;
use arc_swap::ArcSwap;
use std::sync::Arc;

/// What a caller has shown to prove who it is. A `Login` replaces the value, and the caller's watch
/// streams share it, so that they are checked by the new login too.
pub(super) type SharedProof = Arc<ArcSwap<CallerProof>>;

/// The kind of caller that a gateway serves.
#[derive(Clone, Debug)]
pub(super) enum CallerKind {
    /// A client in this process, or a task of this member. It may do everything.
    Local,
    /// The batches that join the writes of all clients in this process.
    LocalBatches,
    /// A client in this process that has only the rights of a login.
    LocalUser(SharedProof),
    /// The connection of a client.
    RemoteClient(SharedProof),
    /// The connection of another member, which forwards the requests of its clients.
    RemoteMember(SharedProof),
}

impl CallerKind {
    /// Whether the requests come over a connection. They then run on the node's runtime, whereas
    /// those of a client in this process run on the application's runtime.
    pub(super) fn is_remote(&self) -> bool {
        matches!(self, Self::RemoteClient(_) | Self::RemoteMember(_))
    }

    pub(super) fn is_remote_client(&self) -> bool {
        matches!(self, Self::RemoteClient(_))
    }

    pub(super) fn is_remote_member(&self) -> bool {
        matches!(self, Self::RemoteMember(_))
    }

    /// Whether a write may wait for a leader, for capacity or for the format level.
    ///
    /// A batch may not: a write in it could be applied long after its caller had dropped it. So the
    /// batch fails at once, and each caller then sends its write alone. A batch does wait if one of
    /// its writes uses a lease whose deadline has passed, until that lease has expired.
    pub(super) fn lets_writes_wait(&self) -> bool {
        !matches!(self, Self::LocalBatches)
    }

    /// The caller's proof. `None` for a caller that needs none, because it is this member itself.
    pub(super) fn proof(&self) -> Option<&SharedProof> {
        match self {
            Self::Local | Self::LocalBatches => None,
            Self::LocalUser(proof) | Self::RemoteClient(proof) | Self::RemoteMember(proof) => {
                Some(proof)
            }
        }
    }

    /// Whether the caller has the rights of a member, and so needs no check. A client replica has
    /// them too, once it has logged in.
    pub(super) fn is_trusted(&self) -> bool {
        let Some(proof) = self.proof() else { return true };
        matches!(&**proof.load(), CallerProof::Login(login) if login.caller == Caller::Member)
    }
}
