//! Which failures of endpoints make the error of a request final.

use super::rig::{Rig, SECOND};
use crate::error::{Error, Reason};

fn fail(rig: &mut Rig, address: &str, reason: Reason) -> Error {
    let error = Error::new(reason);
    rig.routing.endpoints.note_failure(rig.now, address, &error);
    rig.routing.endpoints.explain(rig.now, address, error)
}

#[test]
fn the_error_of_a_failed_or_removed_member_is_retryable_if_other_endpoints_remain() {
    let mut rig = Rig::of("abc");
    assert!(fail(&mut rig, "z", Reason::MemberRemoved { node: 9.into() }).is_retryable());
    assert!(fail(&mut rig, "a", Reason::DiskFailed { detail: String::new() }).is_retryable());
}

#[test]
fn the_error_is_final_once_all_endpoints_belong_to_another_group() {
    let mut rig = Rig::of("abc");
    let errors = ["a", "b", "c"].map(|it| fail(&mut rig, it, Reason::GroupMismatch));
    assert_eq!(errors.map(|it| it.is_retryable()), [true, true, false]);
}

#[test]
fn another_group_at_the_address_of_a_member_is_final_after_30_s_without_the_own_group() {
    let is_final_after = |rig: &mut Rig, seconds| {
        rig.now += SECOND * seconds;
        fail(rig, "b", Reason::GroupMismatch);
        !fail(rig, "a", Reason::Unreachable { detail: String::new() }).is_retryable()
    };
    for members in ["ab", "a"] {
        let mut rig = Rig::new(0, "ab", members);
        assert_eq!([0, 29].map(|it| is_final_after(&mut rig, it)), [false; 2]);
        let status = rig.status('a');
        rig.routing.update_members(&status, false);
        assert_eq!([0, 29].map(|it| is_final_after(&mut rig, it)), [false; 2]);
        assert_eq!(is_final_after(&mut rig, 1), members.contains('b'));
    }
}
