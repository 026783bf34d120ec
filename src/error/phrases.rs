//! Two refusals that have no `Reason` of their own, so that a client recognizes them by their text.
//!
//! Released members and clients depend on these words, so they are part of the wire format.

use super::Reason;

/// In `Reason::Malformed`: the member cannot decode the request.
pub(crate) const UNKNOWN_REQUEST: &str = "request, or one of a newer version";
/// In `Reason::VersionsDiffer`: the request needs a higher format level than the group has.
pub(crate) const LEVEL_TOO_LOW: &str = "and the group is at level";

impl Reason {
    /// Whether a member cannot decode the request, probably because the member is too old.
    pub(crate) fn is_unknown_request(&self) -> bool {
        matches!(self, Self::Malformed { what } if what.contains(UNKNOWN_REQUEST))
    }

    /// Whether the format level of the group is too low for the request.
    pub(crate) fn is_level_too_low(&self) -> bool {
        matches!(self, Self::VersionsDiffer { detail } if detail.contains(LEVEL_TOO_LOW))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_phrases_are_those_of_the_released_versions() {
        assert_eq!(UNKNOWN_REQUEST, "request, or one of a newer version");
        assert_eq!(LEVEL_TOO_LOW, "and the group is at level");
    }

    #[test]
    fn refusals_of_released_members_are_recognized_and_similar_ones_are_not() {
        let malformed = |what: &str| Reason::Malformed { what: what.to_owned() };
        assert!(malformed("request, or one of a newer version: method 31").is_unknown_request());
        assert!(!malformed("answer of the leader").is_unknown_request());
        let differ = |detail: &str| Reason::VersionsDiffer { detail: detail.to_owned() };
        let of_group = differ("users need format level 3, and the group is at level 2: run");
        assert!(of_group.is_level_too_low());
        let of_member =
            differ("a:1 supports the formats up to level 2, and the group uses level 3");
        assert!(!of_member.is_level_too_low());
    }
}
