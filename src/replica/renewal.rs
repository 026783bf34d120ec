//! The task that reads the record in the anchor (the external store), every 5 s by default. While
//! the replica's member is the Raft leader, the task also renews the group's permit (its lease),
//! and runs the [saver](super::saving::saver).
//!
//! A renewal is rule 2 of [`crate::anchor::rules`], and its order matters:
//!
//! ```text
//! note the time ─▶ read the record ─▶ confirm the majority ─▶ swap the record
//! ```
//!
//! - A leader without a majority does not swap. So its permit expires, and the other replicas can
//!   recover the group.
//! - The swap fails if another replica has claimed the record since the read.
//! - The permit counts from the noted time. Other replicas begin to wait when they read the swap,
//!   which is later. So the permit ends before their wait does, however late the store answers.

use super::saving::saver::save_while_leading;
use crate::anchor::link::{AnchorFailure, AnchorLink};
use crate::anchor::objects::{AnchorError, AnchorRecord};
use crate::anchor::rules::MissingData;
use crate::api::locate::Locate;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::logging::LoggedCondition;
use crate::member::addresses::locator::Locator;
use crate::member::context::MemberContext;
use crate::replica::roster::Roster;
use crate::types::StoreTimeline;
use crate::util::backoff::random;
use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt, select_biased};
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use tokio::sync::{MutexGuard, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The most bytes of addresses in the record, which keeps the record below 2 KiB.
const ADDRESS_BYTES_MAX: usize = 1000;

struct RecordTask<'a> {
    anchor: &'a AnchorLink,
    roster: &'a Roster,
    failing: LoggedCondition,
}

/// A running read of the record. It goes on when the replica's member changes. Dropping it would
/// close the connection, and connecting to a slow store again can take longer than a permit.
struct RecordRead<'a> {
    /// Gives the [turn](AnchorLink::record_turn) for the swap that follows.
    call: BoxFuture<'a, Result<MutexGuard<'a, ()>, AnchorError>>,
    began: Instant,
    /// The nonce that the replica has known before.
    nonce: Option<u64>,
}

/// Does nothing if the replica has no anchor.
pub(super) async fn run(
    roster: &Roster,
    mut member: watch::Receiver<Option<Arc<MemberContext>>>,
) -> ! {
    let Some(anchor) = &roster.anchor else { pending().await };
    let mut task = RecordTask { anchor, roster, failing: LoggedCondition::new(anchor.period()) };
    let mut read = None;
    loop {
        let current = member.borrow_and_update().clone();
        anchor.rules().missing_data = None;
        let saver =
            current.as_ref().map(|member| save_while_leading(anchor, member).boxed().fuse());
        select_biased! {
            _ = member.changed().fuse() => {}
            never = task.run(current.as_deref(), &mut read).fuse() => never,
            _ = OptionFuture::from(saver) => {}
        }
    }
}

impl<'a> RecordTask<'a> {
    async fn run(
        &mut self,
        member: Option<&MemberContext>,
        read: &mut Option<RecordRead<'a>>,
    ) -> ! {
        let mut leadership = member.map(|member| member.leader.changes());
        let leader = || member.filter(|member| member.leader.current().is_me);
        loop {
            let RecordRead { began, nonce, .. } = *read.get_or_insert_with(|| self.begin_read());
            let attempt = async {
                let answer = OptionFuture::from(read.as_mut().map(|read| &mut read.call)).await;
                *read = None;
                let _turn = answer.transpose()?;
                match leader() {
                    Some(leader) => self.renew(leader, began).await,
                    None => Ok(true),
                }
            };
            let outcome = select_biased! {
                outcome = attempt.fuse() => outcome,
                never = self.report_delay(began).fuse() => never,
            };
            // A joiner waits for a new nonce.
            let group = self.roster.own().group.map_or(0, |group| group.id);
            let is_news =
                |record: &AnchorRecord| Some(record.nonce) != nonce && !record.names(group);
            if self.anchor.rules().record().is_some_and(is_news) {
                self.roster.prompted.notify_one();
            }
            let next = began + self.anchor.period();
            let is_done = outcome == Ok(true);
            self.report(outcome.err().map(|error| self.anchor.explain(error)));
            loop {
                let changed = leadership.as_mut().map(|changes| changes.changed().boxed().fuse());
                let is_due = select_biased! {
                    () = self.anchor.prompted.notified().fuse() => true,
                    _ = OptionFuture::from(changed) => leader().is_some(),
                    () = sleep_until(next).fuse() => true,
                    () = sleep(self.anchor.short_pause()).fuse() => !is_done || self.is_urgent(leader()),
                };
                if is_due {
                    break;
                }
            }
        }
    }

    fn begin_read(&self) -> RecordRead<'a> {
        let nonce = self.anchor.rules().record().map(|record| record.nonce);
        let anchor = self.anchor;
        let call = async move {
            let turn = anchor.record_turn.lock().await;
            anchor.read_record().await.map(|()| turn)
        };
        RecordRead { call: call.boxed(), began: Instant::now(), nonce }
    }

    /// Reports an attempt as failing once it has taken a third of the permit (10 s of 30 s),
    /// although the attempt goes on. The leader can then hand its leadership over while the permit
    /// lasts.
    async fn report_delay(&self, began: Instant) -> ! {
        sleep_until(began + self.anchor.permit / 3).await;
        let error = AnchorError::Away("the anchor's store answers slowly. Check its load".into());
        self.anchor.troubles().record.get_or_insert(AnchorFailure { error, at: Instant::now() });
        pending().await
    }

    /// Whether the replica has no serving leader, or leads and has to record other members.
    fn is_urgent(&self, leader: Option<&MemberContext>) -> bool {
        let is_outdated =
            |members| self.anchor.rules().record().is_some_and(|record| record.members != members);
        self.roster.led_group().is_none_or(|group| self.anchor.lacks_permit(group.id))
            || leader.map(addresses).is_some_and(is_outdated)
    }

    fn report(&mut self, error: Option<AnchorError>) {
        if let Some(error) = &error {
            if self.failing.is_due(true) {
                tracing::error!(group = self.roster.name, "{error}");
            }
        } else if let Some(after) = self.failing.ends() {
            tracing::info!(?after, "the anchor works again");
        }
        let mut troubles = self.anchor.troubles();
        let at = troubles.record.as_ref().map_or_else(Instant::now, |first| first.at);
        troubles.record = error.map(|error| AnchorFailure { error, at });
    }

    /// Renews the permit after a read that has begun at `began`. Returns whether the permit was
    /// renewed.
    async fn renew(&self, leader: &MemberContext, began: Instant) -> Result<bool, AnchorError> {
        let anchor = self.anchor;
        let group = leader.origin();
        let own = anchor.rules().record().filter(|record| record.names(group.id)).cloned();
        if own.as_ref().is_some_and(|record| record.notes.has_cut_off_replica) {
            self.roster.own().read_cut_off = Some(Instant::now());
        }
        let is_resuming = own.is_some() && anchor.permit_left(group.id).is_zero();
        // After a new claim, the timelines are not compared again. The founder has asked the other
        // replicas just before it, and silent addresses would delay its start.
        let is_new_claim = anchor.rules().is_new_claim(Instant::now());
        if let Some(record) = &own
            && is_resuming
            && let Some(timeline) = record.read_on
            && !is_new_claim
        {
            self.compare_timelines(leader, record, timeline).await;
        }
        // If the claimant has waited for the old permit to expire, no client still trusts a session
        // (a lease) of the old group, so these can end at once. That does not hold while the anchor
        // is adopted: replicas without it may have renewed sessions for longer than a permit.
        let ends_sessions =
            !anchor.is_adopting && own.is_some_and(|own| own.has_only_dead_sessions());
        let swap = anchor.rules().renewal(Instant::now(), group.into(), random());
        let Some(mut swap) = swap else { return Ok(false) };
        let Ok(Some(term)) = timeout(anchor.period(), confirmed_term(leader)).await else {
            return Ok(false);
        };
        let is_current = || timeout(anchor.period(), self.is_current(leader, &swap.record));
        if is_resuming && is_current().await != Ok(true) {
            return Ok(false);
        }
        failpoint(Failpoint::PermitConfirmed);
        swap.record.revision = swap.record.revision.max(leader.progress().revision.get());
        swap.record.members = addresses(leader);
        if !anchor.swap_record(&swap).await? {
            return Ok(false);
        }
        if ends_sessions {
            leader.state.lessor.end_early(term, leader.sessions());
        }
        if mutant(Mutant::PermitCountsFromAnswer) {
            anchor.rules().note_permit(group.id, Instant::now() + anchor.permit);
        }
        anchor.rules().note_permit(group.id, began + anchor.permit);
        anchor.saving.send_modify(|progress| progress.renewals += 1);
        Ok(true)
    }

    /// Rule 17: while the group had no permit, one of its replicas may have founded a recovered
    /// group on a promoted standby. The old primary's record would not show that.
    async fn compare_timelines(
        &self,
        leader: &MemberContext,
        record: &AnchorRecord,
        timeline: StoreTimeline,
    ) {
        if mutant(Mutant::ResumesWithoutAsking) {
            return;
        }
        let all = BTreeSet::from_iter(record.addresses().cloned().chain(leader.other_addresses()));
        let own = leader.addresses.own();
        let others = all.into_iter().filter(|address| Some(address) != own.as_ref());
        // A callee tells its timeline only to a caller that names its own.
        let requests = others.map(|address| (address, Locate::of_timeline(timeline))).collect();
        let mut locator = Locator::new(leader.security.clone(), leader.timing);
        for (_, answer) in locator.ask(requests, &mut |_| false).await {
            answer.iter().for_each(|located| self.roster.compare_timelines(&located.callee));
        }
    }

    /// Whether the confirmed `leader` has all that its group has written into `record`. Raft cannot
    /// notice that the data directories of a majority were put back to an older state, as when the
    /// volume of a single voter is restored from a snapshot.
    async fn is_current(&self, leader: &MemberContext, record: &AnchorRecord) -> bool {
        let has_saved = match record.saved_in(leader.identity.group) {
            Some(entry) => leader.has_entry(entry).await,
            None => Some(true),
        };
        if mutant(Mutant::RevertedDirectoryCounts) {
            return true;
        }
        let missing_data = match has_saved {
            None => return false,
            Some(false) => MissingData::SavedWrites,
            Some(true) if leader.progress().revision.get() < record.revision => {
                MissingData::Revisions
            }
            Some(true) => return true,
        };
        tracing::error!(
            group = self.roster.name,
            "the data directory is older than the anchor's record, as after a restore of its \
             volume: a recovered group with all saved writes begins after one permit"
        );
        self.anchor.rules().missing_data = Some(missing_data);
        self.roster.prompted.notify_one();
        false
    }
}

/// The term in which a majority has confirmed `leader`. Waits until it has applied all committed
/// entries, and tracks the leases.
async fn confirmed_term(leader: &MemberContext) -> Option<u64> {
    let confirmed = leader.read_index.confirm().await.ok()?;
    if confirmed.node != leader.identity.node {
        return None;
    }
    leader.applied(confirmed.index).await.ok()?;
    while leader.state.lessor.remaining(Some(&[])).is_none() {
        sleep(leader.timing.heartbeat / 50).await;
    }
    Some(confirmed.term)
}

/// The addresses for the record: the leader's, and then those of the newest members.
fn addresses(leader: &MemberContext) -> Vec<String> {
    let all = leader.addresses.own().into_iter().chain(leader.other_addresses().into_iter().rev());
    let mut bytes = 0;
    let fits = |address: &String| {
        bytes += address.len();
        bytes <= ADDRESS_BYTES_MAX
    };
    all.take_while(fits).collect()
}
