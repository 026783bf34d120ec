//! Repairs a state that is not trusted: replaces it with the state of another member, before the node starts. A state
//! is not trusted if its hash differs from the group's, or if its bytes have changed on the disk.
//!
//! Two files in the data directory control the repair: `UNTRUSTED` marks the state as not trusted, and `CURRENT` names
//! the directory of the state in use.
//!
//! ```text
//! UNTRUSTED names members ─▶ ask each: at which log index is your state? ─▶ does this log continue from there?
//!                                                                              │ yes
//!                     truncate contradicting log entries ◀── pull and verify ◀─┘
//!                          │
//!     the node starts ◀── remove UNTRUSTED ◀── CURRENT names the new state
//! ```
//!
//! Only the state is replaced. The log and the vote are stored apart from it, with checksums of their own, so this
//! member still has its vote and every entry that it has acknowledged. Even so, the member cannot vote before the
//! repair, because openraft needs the state's log index in order to start.
//!
//! The node finds the members to ask in the marker file `UNTRUSTED`, in the log, and in the record of the founding
//! members. All three sources can be outdated: the log may be purged beyond the entries that name members, and a
//! damaged state may not be readable. So if no member sends its state, the node also requests the current member list
//! from the known addresses and from its seeds (the addresses that it was started with).
//!
//! The fetched state can be at any log index:
//!
//! ```text
//! before the first entry     entries would be missing: another member is asked, or the same one later
//! at an entry of the log     the log continues from there
//! after the last entry       openraft purges the log up to the state at the start, as after a snapshot
//! at an index where the log  the log's entry was never committed, because a state has committed entries only. It is
//! has a different entry      truncated with all later ones, as the leader's next message would do
//! ```
//!
//! If the group [lacks committed entries](super::contradiction) of this member, the whole log is given up instead, and
//! continues after the fetched state.
//!
//! The repair also raises this member's vote to that of the leader that wrote the last entry of the fetched state.
//! Otherwise the state could contain an entry of a later term than the vote, and openraft would panic if this member
//! became the leader. (Normal replication avoids this in the same way: a member stores the leader's vote when it gets
//! entries or a snapshot.) Raising the vote is safe, because a majority has already voted for that leader.
//!
//! The vote is written before the new state becomes current. A power failure between the two steps is harmless: this
//! member then has a higher vote and its old log, like a member that has just heard of a new leader.
//!
//! The fetched state is verified like a snapshot: the hash computed from its rows must equal its stored hash. Later,
//! the periodic comparison ([`compare`](super::compare)) checks that the rest of the group has the same hash.
//!
//! Invariants
//! - At every moment either `UNTRUSTED` exists or the new state is current. While `UNTRUSTED` exists, a start repairs
//!   the state and does not open it.
//! - A damaged state is kept until its replacement is complete, because the other members may have lost their states.
//!   The damaged state is opened again only if all of its rows are correct.
//! - A state that differs is kept in a file before it is replaced, because it may have acknowledged writes.
//! - Only entries that the group has never committed, or has lost, are truncated from the log.
//! - The vote is only raised, and its term is at least that of the new state before that state becomes current.

use crate::api::{Call, Request, Response};
use crate::codec::layout::{Input, Layout};
use crate::error::{Error, Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::logging::Awaited;
use crate::mvcc::{Generations, LoadError, Store};
use crate::raft::config::Timing;
use crate::raft::format::log_id;
use crate::raft::identity::{Identity, Records};
use crate::raft::log::LogStore;
use crate::raft::replication::network::{CHUNK_TIMEOUT, client, method, read_answer};
use crate::raft::state::draft::{Draft, Loaded};
use crate::raft::{EntryPayload, LogId, Membership, Peer, Vote, run_blocking};
use crate::util::backoff::random;
use crate::util::erased::{Gather, join_all, sort_by_key};
use crate::wire::{Endpoint, PeerClient, PeerKind, RpcClient, Security};
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Why a state is not trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DistrustReason {
    /// A majority has a different state. This member's state is never opened again.
    Differs,
    /// Like `Differs`, and the log has committed entries that the group lacks. The group has committed this entry of a
    /// later leader instead.
    LogDiffers(LogId),
    /// `Differs`, or with an entry `LogDiffers`, as long as the state has not been kept in a file.
    NotKept(Option<LogId>),
    /// Bytes on the disk have changed, or could not be read. If no other member sends its state, the damaged state is
    /// checked once more, and is used again if all rows are correct. That can happen if the disk error was temporary,
    /// or if the file was restored.
    IsDamaged,
}

impl DistrustReason {
    /// The bytes that stand for the reasons in `UNTRUSTED`, after its checksum. 0.2.0 reads the last two as `Differs`.
    const IS_DAMAGED: u8 = 0xd1;
    const DIFFERS: u8 = 0xd0;
    const LOG_DIFFERS: u8 = 0xd2;
    const NOT_KEPT: u8 = 0xd3;

    /// Encodes the content of `UNTRUSTED`: the reason, and the members to ask.
    pub(crate) fn encode(self, membership: Option<&Membership>) -> Bytes {
        let (why, entry) = match self {
            Self::Differs => (Self::DIFFERS, Bytes::new()),
            Self::IsDamaged => (Self::IS_DAMAGED, Bytes::new()),
            Self::LogDiffers(entry) => (Self::LOG_DIFFERS, entry.to_bytes()),
            Self::NotKept(entry) => (Self::NOT_KEPT, entry.to_bytes()),
        };
        let members = membership.map(Layout::to_bytes).unwrap_or_default();
        let content = [&[why], &entry[..], &members[..]].concat();
        [&crc32c::crc32c(&content).to_be_bytes()[..], &content].concat().into()
    }

    /// Decodes the content of `UNTRUSTED`. If the content is damaged, the reason is [`Self::Differs`], so that the
    /// state is never opened again.
    fn read(content: Vec<u8>) -> (Self, Option<Membership>) {
        let mut content = Bytes::from(content);
        let said = content.split_off(content.len().min(4));
        let is_whole = crc32c::crc32c(&said).to_be_bytes() == content[..];
        let mut input = Input::new(said);
        let why = u8::read(&mut input).and_then(|why| match why {
            Self::IS_DAMAGED => Ok(Self::IsDamaged),
            Self::LOG_DIFFERS => Layout::read(&mut input).map(Self::LogDiffers),
            Self::NOT_KEPT => Layout::read(&mut input).map(Self::NotKept),
            _ => Ok(Self::Differs),
        });
        match why {
            Ok(why) if is_whole => (why, Membership::from_bytes(input.rest()).ok()),
            _ => (Self::Differs, None),
        }
    }
}

/// Advice for the operator, appended to the messages that say that no other member has sent its state.
const IF_NO_SOURCE: &str = "If no other member runs, start one. If none has its data any more, make a new group from a backup";

/// The time limit for closing the tables of a damaged state.
const CLOSING: Duration = Duration::from_secs(5);

/// Handles a `fault` that the node has found while starting. If rows are damaged and the group has another voter, marks
/// the state as untrusted, so that the next start repairs it. Returns the error for the caller.
///
/// A repair helps only if the damage is in the tables and the log could be read. A member that has lost its log has
/// forgotten its vote and the entries that it acknowledged, and must not continue with the state of another member.
pub(crate) fn distrust_damaged<'a>(
    dir: &'a Path,
    map_bytes: usize,
    log: &'a LogStore,
    fault: Fault,
) -> BoxFuture<'a, Error> {
    Box::pin(async move {
        if !fault.is_of_tables() || log.is_pristine() {
            return fault.into();
        }
        match mark_damaged(dir, map_bytes, log).await {
            Ok(true) => with_repair_advice(&fault.into()),
            Ok(false) => fault.into(),
            Err(unmarked) => {
                tracing::error!(error = %unmarked, "the state is damaged, and could not be marked for a repair");
                fault.into()
            }
        }
    })
}

async fn mark_damaged(dir: &Path, map_bytes: usize, log: &LogStore) -> Result<bool, Fault> {
    let records = Records::open(log).await?;
    let Some(founding) = &records.founding else { return Ok(false) };
    let generations = Generations::open(dir)?;
    let in_log = members_in_log(log).await?.newest;
    let members = in_log.or_else(|| members_in(&generations, map_bytes));
    // A repair needs another member that has the state. Count only voters, because a learner may not have it yet.
    let voters: Vec<Peer> = match &members {
        None => founding.members().map(|(_, peer)| peer).collect(),
        Some(members) => {
            let votes = |node: u64| members.voter_ids().any(|voter| voter == node);
            nodes(members).filter(|(node, _)| votes(*node)).map(|(_, peer)| peer).collect()
        }
    };
    if voters.iter().all(|peer| peer.incarnation == records.incarnation) {
        return Ok(false);
    }
    generations.distrust(&DistrustReason::IsDamaged.encode(members.as_ref()))?;
    Ok(true)
}

/// The membership that is stored in the damaged state, if it can still be read.
fn members_in(generations: &Generations, map_bytes: usize) -> Option<Membership> {
    let store = Store::open(&generations.current(), map_bytes).ok()?;
    let members = store.view().ok().and_then(|view| view.membership());
    store.close(CLOSING);
    Membership::from_bytes(members?.1).ok()
}

/// The members that the log's membership entries name.
#[derive(Default)]
struct InLog {
    /// The members of all membership entries.
    all: BTreeMap<u64, Peer>,
    /// The latest membership.
    newest: Option<Membership>,
}

async fn members_in_log(log: &LogStore) -> Result<InLog, Fault> {
    let (mut log, (purged, last)) = (log.clone(), log.ends());
    let end = last.map_or(0, |last| last.index + 1);
    let mut next = purged.map_or(0, |purged| purged.index + 1);
    let mut members = InLog::default();
    while next < end {
        let unread = |error| Fault::disk("cannot read the log", error);
        // Read the log in parts, because it can be as large as a gibibyte.
        let entries = log.limited_get_log_entries(next, end).await.map_err(unread)?;
        let Some(read) = entries.last() else { break };
        next = read.log_id.index + 1;
        for entry in &entries {
            if let EntryPayload::Membership(named) = &entry.payload {
                members.all.extend(nodes(named));
                members.newest = Some(named.clone());
            }
        }
    }
    Ok(members)
}

fn nodes(members: &Membership) -> impl Iterator<Item = (u64, Peer)> {
    members.nodes().map(|(node, peer)| (*node, peer.clone()))
}

/// Extends an error about damaged bytes with the advice to restart the member, which repairs the state.
pub(crate) fn with_repair_advice(error: &Error) -> Error {
    let detail = format!("{error}: start this member again, and it gets the state of another");
    Reason::Corrupt { detail }.into()
}

/// The pending repair of a data directory whose state is marked as untrusted. It must run before the node starts.
#[derive(Debug)]
pub(crate) struct StateRepair {
    generations: Generations,
    map_bytes: usize,
    why: DistrustReason,
    members: Option<Membership>,
}

/// The identity of the member whose state is repaired, and its settings for connecting to the other members.
#[derive(Debug)]
pub(crate) struct RepairClient {
    pub(crate) identity: Identity,
    pub(crate) timing: Timing,
    pub(crate) security: Security,
    /// The addresses of members that the application passed when it started this node.
    pub(crate) seeds: Vec<String>,
    pub(crate) awaited: Awaited,
}

/// Why the state of another member was not used.
enum Refused {
    /// The other member cannot provide a usable state now. The repair asks the next member, and tries again later.
    Now(Error),
    /// This member's own disk failed.
    Fault(Fault),
}

impl From<Fault> for Refused {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<LoadError> for Refused {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Malformed(_) => Self::Now(Fault::from(error).into()),
            LoadError::Fault(fault) => Self::Fault(fault),
        }
    }
}

impl StateRepair {
    /// Returns a repair if the state in `dir` is marked as untrusted.
    pub(crate) fn find(dir: &Path, map_bytes: usize) -> Result<Option<Self>, Fault> {
        let content = Generations::untrusted(dir)?;
        if mutant(Mutant::UntrustedIsOpened) {
            return Ok(None);
        }
        let Some(content) = content else { return Ok(None) };
        let generations = Generations::open(dir)?;
        let (why, members) = DistrustReason::read(content);
        Ok(Some(Self { generations, map_bytes, why, members }))
    }

    /// Calls `keep` if the state may have writes that the group lacks, and has not been kept in a file yet. Call this
    /// before [`run`](Self::run). Blocks.
    pub(crate) fn keep_state(
        &mut self,
        keep: impl FnOnce() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let DistrustReason::NotKept(entry) = self.why else { return Ok(()) };
        keep()?;
        self.why = entry.map_or(DistrustReason::Differs, DistrustReason::LogDiffers);
        self.generations.distrust(&self.why.encode(self.members.as_ref()))
    }

    /// Replaces the state with that of another member. Requests it from `founders` (the group's founding members), and
    /// from the members that the log or `UNTRUSTED` names.
    ///
    /// If no member sends its state within the timeout `patience`, a state that was marked as damaged is checked once
    /// more. If all its rows are correct, the mark is removed.
    ///
    /// # Errors
    /// If no member sends its state and this member's own state is still unusable, or if the disk fails. The repair can
    /// be retried.
    ///
    /// # Cancel safety
    /// If the future is dropped, the next start repeats the repair.
    pub(crate) async fn run(
        mut self,
        log: &LogStore,
        requester: &RepairClient,
        founders: impl Iterator<Item = (u64, Peer)>,
        patience: Duration,
    ) -> Result<(), Error> {
        let started = Instant::now();
        let mut others = self.others(log, requester, founders).await?;
        tracing::warn!(
            node = requester.identity.node,
            "the state is not trusted, and is being replaced with that of another member"
        );
        let describe = |others: &[(u64, Peer)], so_far: &str| {
            let addresses: Vec<&str> = others.iter().map(|(_, peer)| &*peer.address).collect();
            requester.awaited.set(format!(
                "the state of another member, at {}, to replace its own: {so_far}. {IF_NO_SOURCE}",
                addresses.join(", ")
            ));
        };
        describe(&others, "a large state takes its time");
        loop {
            let mut refused = Vec::new();
            for (node, peer) in &others {
                match self.try_from(log, requester, (*node, peer)).await {
                    Ok(at) => {
                        tracing::info!(
                            node = requester.identity.node,
                            from = node,
                            index = at.index,
                            "the state was replaced"
                        );
                        return Ok(());
                    }
                    // The group has removed this member, so every other member will refuse too.
                    Err(Refused::Now(error)) if is_gone(&error, requester) => return Err(error),
                    Err(Refused::Now(error)) => refused.push(format!("{}: {error}", peer.address)),
                    Err(Refused::Fault(fault)) => return Err(fault.into()),
                }
            }
            if started.elapsed() > patience {
                if self.why == DistrustReason::IsDamaged && self.is_whole().await? {
                    tracing::warn!(
                        node = requester.identity.node,
                        "all rows of the state are correct, so it is trusted again"
                    );
                    return Ok(self.generations.trust()?);
                }
                return Err(no_repair_source(&refused));
            }
            describe(&others, &format!("the last attempt has failed with {}", refused.join("; ")));
            others.splice(0..0, requester.newcomers(&others).await);
            tokio::time::sleep(requester.timing.heartbeat).await;
        }
    }

    /// Whether all rows of the state have correct checksums, and the hash computed from them equals the stored hash.
    async fn is_whole(&self) -> Result<bool, Error> {
        let (path, map_bytes) = (self.generations.current(), self.map_bytes);
        let looked = run_blocking(move || {
            let store = Store::open(&path, map_bytes)?;
            let _walk = store.walk();
            let looked = store.view().and_then(|view| view.verify());
            store.close(CLOSING);
            looked
        });
        match looked.await? {
            Ok(()) => Ok(true),
            Err(fault) if fault.is_of_tables() => Ok(false),
            Err(fault) => Err(fault.into()),
        }
    }

    /// The members to ask, in this order: the latest known leader, the members that `UNTRUSTED` names, and all others
    /// that were ever members. `UNTRUSTED` may not name all current members.
    async fn others(
        &self,
        log: &LogStore,
        requester: &RepairClient,
        founders: impl Iterator<Item = (u64, Peer)>,
    ) -> Result<Vec<(u64, Peer)>, Fault> {
        let mut others: BTreeMap<u64, Peer> = founders.gather();
        others.extend(members_in_log(log).await?.all);
        let named: BTreeMap<u64, Peer> = self.members.iter().flat_map(nodes).gather();
        others.extend(named.clone());
        others.remove(&requester.identity.node);
        let led = log.vote().map(|vote| vote.leader_id.node_id);
        let mut others: Vec<_> = others.into_iter().collect();
        sort_by_key(&mut others, |(node, _)| (Some(*node) != led, !named.contains_key(node)));
        Ok(others)
    }

    /// Fetches the state of the member `from`, and installs it as this member's current state.
    async fn try_from(
        &mut self,
        log: &LogStore,
        requester: &RepairClient,
        from: (u64, &Peer),
    ) -> Result<LogId, Refused> {
        let RepairClient { identity, timing, ref security, .. } = *requester;
        // In the handshake, offer every level (version of the log and message formats) that this member supports. The
        // level that the group uses is unknown here: it is stored in the state, which is not open.
        let own = (identity, move || Endpoint::new(identity.group, identity.node));
        let mut client = client(PeerKind::Snapshot, own, timing, security.clone(), from);
        let transfer = random();
        let said = call(&mut client, method::REPAIR_BEGIN, transfer.to_bytes()).await?;
        let at: LogId = read_answer(said).map_err(Refused::Now)?;
        // Before the transfer, check that the log can continue from `at`. A useless transfer would be costly: it can be
        // gigabytes, and slows the other member down.
        match self.why {
            // A state with that entry has all entries that the group may count on this member for.
            DistrustReason::LogDiffers(entry) if at < entry => {
                return Err(unfit("the state of that member is behind the group"));
            }
            DistrustReason::LogDiffers(_) => {}
            _ => _ = cut_for(log, at)?,
        }
        // Create the new LMDB file that receives the state only after that check, so that a refusal wastes no file.
        let draft = Draft::beside(&self.generations, self.map_bytes)?;
        let loaded = pull(&mut client, transfer, draft).await?;
        if loaded.view()?.applied().map(log_id) != Some(at) {
            return Err(unfit(
                "the state of that member is not at the log index that it announced",
            ));
        }
        if matches!(self.why, DistrustReason::LogDiffers(_)) {
            raise_vote(log, at).await?;
            log.restart_after(at).await?;
        } else {
            fit(log, at).await?;
            raise_vote(log, at).await?;
        }
        if mutant(Mutant::TrustedTooEarly) {
            self.generations.trust()?;
            failpoint(Failpoint::RepairLogFits);
            loaded.become_current(&self.generations)?;
            failpoint(Failpoint::RepairTrusted);
            return Ok(at);
        }
        failpoint(Failpoint::RepairLogFits);
        loaded.become_current(&self.generations)?;
        self.generations.trust()?;
        failpoint(Failpoint::RepairTrusted);
        Ok(at)
    }
}

impl RepairClient {
    /// Asks all known addresses for the current members, and returns those that are not in `known` or have
    /// moved. The result is empty if the group has no leader.
    async fn newcomers(&self, known: &[(u64, Peer)]) -> Vec<(u64, Peer)> {
        let Identity { group, node: own, .. } = self.identity;
        let places = known.iter().map(|(_, peer)| &peer.address).chain(&self.seeds);
        let asked = places.gather::<BTreeSet<_>>().into_iter().map(|address| async move {
            let (who, security) = (Endpoint::new(group, 0), self.security.clone());
            let client = RpcClient::new(address.clone(), who, security, Handle::current());
            let request = Request::Members { forwarded: false };
            client.call(Call { request, timeout: self.timing.patience() }).await
        });
        let members = join_all(asked).await.into_iter().find_map(|answer| match answer {
            Ok(Response::Members(members)) => Some(members),
            _ => None,
        });
        let mut members: Vec<(u64, Peer)> = members
            .into_iter()
            .flatten()
            // The answer does not include the member's incarnation (the random id of its data directory), so use 0. The
            // node id is enough to identify the member, because ids are never reused.
            .map(|member| (member.id.get(), Peer { address: member.address, incarnation: 0 }))
            .collect();
        members.retain(|(id, peer)| {
            *id != own && known.iter().all(|(node, old)| node != id || old.address != peer.address)
        });
        members
    }
}

/// Fetches the other member's state chunk by chunk into `draft`, and verifies it. Call this after `REPAIR_BEGIN`.
async fn pull(client: &mut PeerClient, transfer: u64, mut draft: Draft) -> Result<Loaded, Refused> {
    let mut offset = 0u64;
    loop {
        let piece = call(client, method::REPAIR_NEXT, (transfer, offset).to_bytes()).await?;
        if piece.is_empty() {
            break;
        }
        offset += piece.len() as u64;
        let pushed = run_blocking(move || draft.push(&piece).map(|()| draft));
        draft = pushed.await.map_err(Refused::Now)??;
    }
    Ok(run_blocking(move || draft.finish()).await.map_err(Refused::Now)??)
}

async fn call(client: &mut PeerClient, method: u16, body: Bytes) -> Result<Bytes, Refused> {
    client.call(method, body, CHUNK_TIMEOUT).await.map_err(Refused::Now)
}

/// Truncates the entries that conflict with a state whose last entry is `at`. Fails if the state does not fit the log.
async fn fit(log: &LogStore, at: LogId) -> Result<(), Refused> {
    let Some(Cut { kept }) = cut_for(log, at)? else { return Ok(()) };
    let cut = log.clone().truncate_after(kept).await;
    cut.map_err(|error| Fault::disk("cannot cut the log", error))?;
    log.flush().await?;
    Ok(())
}

/// A required truncation of the log: the entries after `kept` conflict with the fetched state.
#[derive(Debug)]
struct Cut {
    kept: Option<LogId>,
}

/// Finds the truncation, if any, that lets the log continue from a state whose last entry is `at`. Changes nothing.
fn cut_for(log: &LogStore, at: LogId) -> Result<Option<Cut>, Refused> {
    let (purged, last) = log.ends();
    if purged.is_some_and(|purged| purged.index > at.index) {
        return Err(unfit("the state of that member ends before the own log begins"));
    }
    let own = log.id_at(at.index)?;
    if own == Some(at) {
        return Ok(None);
    }
    let kept = before(log, at.index)?;
    // Refuse the state if this log has an entry of a later term at or before the index of `at`. If `at` were committed,
    // every later leader would have all entries up to `at`, and would append only after them. So an entry of a later
    // term proves that the other member has applied an entry that was never committed.
    if [own, kept].into_iter().flatten().any(|id| id.leader_id > at.leader_id) {
        return Err(unfit("the own log has entries of later terms than the state of that member"));
    }
    if kept == last {
        return Ok(None);
    }
    if kept < purged || kept < log.committed() {
        return Err(unfit("the own log has other committed entries than the state of that member"));
    }
    Ok(Some(Cut { kept }))
}

/// Raises this member's vote to the vote of the leader that wrote the entry `at`. A higher vote is kept.
async fn raise_vote(log: &LogStore, at: LogId) -> Result<(), Fault> {
    let leaders = Vote { leader_id: *at.committed_leader_id(), committed: true };
    if log.vote().is_none_or(|own| own < leaders) {
        let saved = log.clone().save_vote(&leaders).await;
        saved.map_err(|error| Fault::disk("cannot write the vote", error))?;
    }
    Ok(())
}

/// The id of the log's last entry before `index`. The last purged entry counts too.
fn before(log: &LogStore, index: u64) -> Result<Option<LogId>, Fault> {
    let (_, Some(last)) = log.ends() else { return Ok(None) };
    let Some(below) = index.checked_sub(1) else { return Ok(None) };
    log.id_at(below.min(last.index))
}

/// Whether `error`, the answer of another member, says that the group has removed this member.
fn is_gone(error: &Error, requester: &RepairClient) -> bool {
    matches!(error.reason(), Reason::MemberRemoved { node } if node.get() == requester.identity.node)
}

fn unfit(what: &str) -> Refused {
    Refused::Now(Reason::Malformed { what: what.to_owned() }.into())
}

/// The error for a repair in which no member has sent its state. `refused` holds each member's error message.
fn no_repair_source(refused: &[String]) -> Error {
    let why = if refused.is_empty() { "there is none".to_owned() } else { refused.join("; ") };
    let detail = format!(
        "the state of this member is damaged or differs from the group's, and no other member hands out its state: {why}. \
         {IF_NO_SOURCE}"
    );
    Reason::Unreachable { detail }.into()
}

#[cfg(test)]
mod tests;
