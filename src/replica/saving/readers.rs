//! Lets the readers on each member go on as soon as the anchor has their changes.
//! [`crate::raft::state::unsaved`] has the rules.
//!
//! While a follower has unsaved changes, it keeps one question waiting at the leader. It does so
//! even without readers, so that it knows what is saved if it becomes the leader during an outage
//! of the store.

use super::permit::want_save;
use crate::anchor::link::AnchorLink;
use crate::api::{Call, Request, Response, SavesQuestion};
use crate::error::{Error, Reason};
use crate::member::context::MemberContext;
use crate::raft::leadership::tracker::LeadershipTerm;
use futures::{FutureExt, select_biased};
use std::sync::Arc;
use tokio::time::sleep;

/// Runs for as long as the member does.
pub(in crate::replica) async fn release_readers(anchor: &AnchorLink, member: &MemberContext) -> ! {
    let unsaved = &member.state.unsaved;
    let mut leadership = member.leader.changes();
    let mut additions = unsaved.additions();
    let mut releases = unsaved.releases().subscribe();
    loop {
        let current = leadership.borrow_and_update().clone();
        additions.mark_unchanged();
        releases.mark_unchanged();
        if current.is_me {
            // A writer asks for its save itself, but it may have been dropped before that.
            want_save(anchor, unsaved.needed().map(|entry| member.position_of(entry)));
        } else if let Some(question) = unsaved.question() {
            if ask_leader(member, &current, question).await.is_err() {
                sleep(member.timing.heartbeat / 10).await;
            }
            continue;
        }
        select_biased! {
            _ = additions.changed().fuse() => {}
            _ = releases.changed().fuse() => {}
            changed = leadership.changed().fuse() => {
                if changed.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        }
    }
}

async fn ask_leader(
    member: &MemberContext,
    leadership: &LeadershipTerm,
    question: SavesQuestion,
) -> Result<(), Error> {
    let leader = member.leader.client(leadership).ok_or(Reason::NoLeader)?;
    let call = Call { request: Request::Saves(question), timeout: member.timing.patience() };
    match leader.call_until(call, member.leader.wait_until_replaced(leadership)).await? {
        Response::Saves(answer) => {
            member.state.unsaved.take_answer(question, Arc::unwrap_or_clone(answer));
            Ok(())
        }
        _ => Err(Reason::Malformed { what: "answer of the leader".to_owned() }.into()),
    }
}
