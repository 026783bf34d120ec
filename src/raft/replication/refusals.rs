//! Records which members refuse the calls of this member for good.

use crate::error::{Error, ErrorKind, Reason};
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// The members that permanently reject this member's calls (for a wrong group or timing, say), each with its error.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusals {
    by: Arc<Mutex<VecMap<u64, Error>>>,
    removed: Arc<Notify>,
    other_group: Arc<Notify>,
}

impl Refusals {
    pub(crate) fn note<T>(&self, member: u64, answer: &Result<T, Error>) {
        let mut refusals = self.by.lock().ignore_poison();
        match answer {
            Ok(_) => drop(refusals.remove(&member)),
            // The called member reports that it was removed itself. That is not a refusal of the caller.
            Err(error) if is_removed(error) == Some(member) => {}
            // Another member has the address now. The called member has moved, and will announce its new address.
            Err(error) if matches!(error.reason(), Reason::NodeMismatch { .. }) => {}
            Err(error) if error.kind() == ErrorKind::WrongGroup => {
                refusals.insert(member, error.clone());
                // Wake the task that waits in `removed`. One member's report is enough, because members report only
                // committed removals. Any other refusal can be a single member's mistake, and proves nothing.
                if is_removed(error).is_some() {
                    self.removed.notify_one();
                }
                if matches!(error.reason(), Reason::GroupMismatch) {
                    self.other_group.notify_one();
                }
            }
            Err(_) => {}
        }
    }

    /// Forgets a member that the group has removed.
    pub(crate) fn forget(&self, member: u64) {
        self.by.lock().ignore_poison().remove(&member);
    }

    /// Completes when another member reports that the group has removed this member.
    pub(crate) fn removed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.removed.notified().await;
        })
    }

    /// Completes when a node of another group has answered at the address of a member.
    pub(crate) fn other_group(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.other_group.notified().await;
        })
    }

    /// If so many `voters` refuse this member that the remaining voters are not a majority, returns the error of the
    /// first refusing voter.
    pub(crate) fn by_too_many(&self, voters: &BTreeSet<u64>) -> Option<Error> {
        let refusals = self.by.lock().ignore_poison();
        let mut refusing = refusals.iter().filter(|(member, _)| voters.contains(member));
        let others = voters.len() - refusing.clone().count();
        refusing.next().filter(|_| 2 * others <= voters.len()).map(|(_, error)| error.clone())
    }
}

/// The id of the removed member, if the error reports a removal.
fn is_removed(error: &Error) -> Option<u64> {
    match error.reason() {
        Reason::MemberRemoved { node } => Some(node.get()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    /// Other members refuse the calls of this member. Refusals by learners are ignored, except one that says that this
    /// member was removed: any member reports a removal only after the group has committed it.
    #[tokio::test]
    async fn refusals_by_learners_are_ignored_unless_they_report_this_members_removal() {
        let refusals = Refusals::default();
        let refused = |reason: Reason| Err::<(), Error>(reason.into());
        let voters = BTreeSet::from([1, 2, 3]);
        for learner in [1030, 1031, 1032] {
            refusals.note(learner, &refused(Reason::TimingDiffers));
        }
        assert!(refusals.by_too_many(&voters).is_none());
        refusals.note(2, &refused(Reason::TimingDiffers));
        assert!(
            refusals.by_too_many(&voters).is_none(),
            "this member and one other are a majority"
        );
        refusals.note(3, &refused(Reason::GroupMismatch));
        let cause = refusals.by_too_many(&voters).expect("too few members accept this one");
        assert_eq!(
            *cause.reason(),
            Reason::TimingDiffers,
            "the reason of the first one is reported"
        );
        // A lost connection leaves an earlier refusal in place; a successful answer clears it.
        refusals.note(3, &refused(Reason::ConnectionLost));
        assert!(refusals.by_too_many(&voters).is_some());
        refusals.note(3, &Ok(()));
        assert!(refusals.by_too_many(&voters).is_none());
        // Refusals of members that are no longer voters do not count.
        refusals.note(3, &refused(Reason::GroupMismatch));
        assert!(refusals.by_too_many(&BTreeSet::from([1, 2, 1030])).is_some());
        assert!(refusals.by_too_many(&BTreeSet::from([1, 4, 5])).is_none());
        assert!(refusals.removed().now_or_never().is_none());
        refusals.note(1030, &refused(Reason::MemberRemoved { node: 1.into() }));
        refusals.removed().now_or_never().expect("the removal was committed");
    }
}
