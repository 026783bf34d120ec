//! Notices that the other one of two voters is silent, sooner than the member loses its leader.
//! Only a replica with an anchor can act on that, by a claim.

use crate::member::context::MemberContext;
use crate::replica::machine::observed::SILENT_HEARTBEATS;
use std::future::pending;
use std::sync::Weak;
use tokio::time::sleep;

/// Completes when the silence reaches its limit. Never completes if it has already.
pub(super) async fn until_silent(member: Option<Weak<MemberContext>>) {
    let time_left = || {
        let member = member.as_ref()?.upgrade()?;
        let limit = member.timing.heartbeat * SILENT_HEARTBEATS;
        Some(limit.saturating_sub(member.silence_of_other_voter()?))
    };
    let mut next = time_left().filter(|left| !left.is_zero());
    while let Some(pause) = next {
        if pause.is_zero() {
            return;
        }
        sleep(pause).await;
        next = time_left();
    }
    pending().await
}
