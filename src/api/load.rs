//! How many clients a member has. Remote clients ask regularly, and some of them leave a member that has too many.

use crate::codec::layout::layout;
use crate::types::NodeId;

/// The answer to [`Request::Load`](super::Request::Load).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberLoad {
    pub(crate) id: NodeId,
    /// The number of open connections of clients.
    pub(crate) connections: u64,
    /// Whether the member is below its limit of connections.
    pub(crate) has_room: bool,
    pub(crate) is_ready: bool,
    /// Whether the member's latest renewal of leases has reached the leader only through another member.
    pub(crate) relays: bool,
    /// The members of the group with their addresses, as in the status.
    pub(crate) members: Vec<(NodeId, String)>,
    /// The members that could take clients of this member, each with its number of connections.
    pub(crate) others: Vec<(NodeId, u64)>,
}

layout!(struct MemberLoad { id, connections, has_room, is_ready, relays, members, others });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::layout::tests::assert_encoding;
    use crate::api::{Request, Response};
    use crate::codec::layout::Layout;

    #[test]
    fn the_load_keeps_its_byte_encoding() {
        assert_encoding(&Request::Load, 24, &[]);
        let (members, others) = (vec![(2.into(), "a".into())], vec![(3.into(), 4)]);
        let load = MemberLoad {
            id: 2.into(),
            connections: 1,
            has_room: true,
            is_ready: false,
            relays: true,
            members,
            others,
        };
        let (number, one) = (u64::to_be_bytes, &[0, 0, 0, 1]);
        let golden: [&[u8]; 11] = [
            &[26],
            &number(2),
            &number(1),
            &[1, 0, 1],
            one,
            &number(2),
            one,
            b"a",
            one,
            &number(3),
            &number(4),
        ];
        assert_eq!(Response::Load(load.into()).to_bytes(), golden.concat());
    }
}
