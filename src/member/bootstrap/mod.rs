//! Bootstrap: the first members of a group, its *founders*, agree on the *founding record*. This happens once in the
//! life of a group. The record has the group's id and name, and each founder's address and *incarnation*: the random
//! number that identifies its data directory. `base` identifies the restored backup that a founder begins with, if any.
//!
//! Each founder repeats the same request to all others until the group is founded. There is only one kind of request,
//! so repeated, late or lost messages do no harm.
//!
//! ```text
//! request { address, founders, base } ─▶ Empty { incarnation, base } │ Founded { record } │ refused: lists differ
//!
//! founder with the lowest address: all others are empty      ─▶ creates the record, writes it, answers with it
//! every other founder:             an answer has the record  ─▶ writes the same record, answers with it
//! first founder again:             all answer with the record ─▶ the group is founded: initialize Raft
//! ```
//!
//! The other founders write the first entry of the log themselves. So they know the voters, and can
//! elect a leader if the first founder fails before it has sent that entry.
//!
//! The record names the group's [first state](first_state), which begins at the clock.
//!
//! A node that enters an existing group uses [`join`] instead.
//!
//! Invariants
//! - The record exists only if all founders have answered with the same list. A founder votes only
//!   with the record on its disk, and never takes a second one. So only one record gets a majority.
//! - The first entry follows from the record alone, and has the same log id on all founders.
//! - A founder that holds a record never founds another group.
//! - If two founders have different lists of founders, both fail, no matter which of them sends its request first.
//! - Both also fail if they begin with different states, for example if only one has restored a backup. The log of the
//!   new group does not contain the restored state, so the members' states would differ for ever.
//! - A founder is refused if its incarnation differs from the one in the record, which means that its data directory
//!   was replaced. It can neither found a second group nor vote under its old id. While all other founders are down it
//!   waits, because only their record can tell it that the group already exists.
//! - If a founder does not answer within the time limit, the error names it.

mod first_state;
pub(crate) mod join;

pub(crate) use crate::mvcc::set_first_revision;
pub(crate) use first_state::{FirstRevision, RestoredBase};

use crate::api::{Call, Request, Response, address};
use crate::codec;
use crate::error::{Error, ErrorKind, Fault, Reason};
use crate::logging::Awaited;
use crate::raft::identity::{Base, BootstrapRecord, FOUNDERS_MAX, Founder, Identity, Records};
use crate::raft::log::LogStore;
use crate::raft::{Entry, EntryPayload, LogId, Membership, Peer, Vote};
use crate::util::erased::{Gather, join_all};
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use crate::wire::RpcClient;
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::storage::{IOFlushed, RaftLogStorage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two attempts to ask the other founders.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// The time limit for one answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// A founder's request to another founder.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BootstrapRequest {
    pub(super) own: String,
    pub(super) name: String,
    pub(super) addresses: Vec<String>,
    pub(super) base: Option<Base>,
}

impl BootstrapRequest {
    /// A first founder of 0.2.0 appends this byte if it is going to renumber a restored state. That
    /// only makes founders of 0.1 refuse the request, so this version ignores the byte.
    const RENUMBERS: u8 = 6;

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let marked = || codec::decode(bytes.strip_suffix(&[Self::RENUMBERS])?).ok();
        codec::decode(bytes).ok().or_else(marked)
    }
}

/// A founder's answer to a `BootstrapRequest`: `Founded` if it holds the founding record, otherwise `Empty`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum BootstrapAnswer {
    Empty { name: String, addresses: Vec<String>, incarnation: u64, base: Option<Base> },
    Founded(BootstrapRecord),
}

/// The list of founders that the application has passed, after all checks.
#[derive(Clone, Debug)]
pub(crate) struct Founders {
    pub(crate) name: String,
    /// Sorted by the canonical form of each address, so that different spellings give the same order.
    pub(crate) addresses: Vec<String>,
    pub(crate) own: String,
    /// Identifies the restored backup that this founder begins with. `None` if it begins with an empty state.
    pub(crate) base: Option<Base>,
    restored: Option<Arc<RestoredBase>>,
    first_revision: FirstRevision,
    /// Why this founder's options may found no group without data.
    pub(crate) refusal: Option<Error>,
    /// See [`BootstrapState::runs_alone`].
    pub(crate) runs_alone: bool,
}

impl Founders {
    /// Checks that each address is listed once, that it has neither port 0 nor a wildcard host, and that `own` is in
    /// the list.
    pub(crate) fn new(name: &str, mut addresses: Vec<String>, own: &str) -> Result<Self, Error> {
        let bad = |detail: String| Err(Reason::BadMembers { detail }.into());
        address::sort(&mut addresses, |address| address);
        let meanings = address::canonical_list(&addresses);
        if let Some(place) = meanings.windows(2).position(|pair| pair[0] == pair[1]) {
            let (one, other) = (&addresses[place], &addresses[place + 1]);
            return bad(match one == other {
                true => format!("{one} is listed twice"),
                false => format!("{one} is listed twice, also as {other}"),
            });
        }
        if addresses.len() > FOUNDERS_MAX {
            return bad(format!("{} founders are more than {FOUNDERS_MAX}", addresses.len()));
        }
        let Some(place) = address::position_in(&addresses, own) else {
            let list = addresses.join(", ");
            return bad(format!(
                "this node's own address {own} is not among the members {list}: add it, or say with advertise() which of them is this node"
            ));
        };
        for address in &addresses {
            address::check_reachable(address)?;
        }
        // From here on, spell this node's address as the list does.
        let own = addresses[place].clone();
        Ok(Self::with(name, addresses, own))
    }

    fn with(name: &str, addresses: Vec<String>, own: String) -> Self {
        Self {
            name: name.to_owned(),
            addresses,
            own,
            base: None,
            restored: None,
            first_revision: FirstRevision::OfState,
            refusal: None,
            runs_alone: false,
        }
    }

    /// The list for a group of one that was started with `solo`. Its only founder has an empty address.
    pub(crate) fn alone(name: &str) -> Self {
        Self { runs_alone: true, ..Self::with(name, vec![String::new()], String::new()) }
    }

    /// The founders of an existing group, from its founding record.
    pub(crate) fn of(founding: &BootstrapRecord, own: String) -> Self {
        let addresses: Vec<String> = founding.addresses().map(str::to_owned).collect();
        let own =
            address::position_in(&addresses, &own).map_or(own, |place| addresses[place].clone());
        Self::with(&founding.name, addresses, own)
    }

    /// Sets the restored state that this founder begins with, and the source of the first revision.
    pub(crate) fn on(
        self,
        base: Option<Base>,
        restored: Option<Arc<RestoredBase>>,
        first_revision: FirstRevision,
    ) -> Self {
        Self { base, restored, first_revision, ..self }
    }

    /// The state that the first founder names in a new record.
    fn first_state(&self) -> Option<Base> {
        let Some(clock) = self.first_revision.read() else { return self.base };
        match &self.restored {
            Some(restored) => Some(restored.at_clock(clock)),
            None => self.base.or(Some(Base::empty_at(clock))),
        }
    }

    fn others(&self) -> impl Iterator<Item = &String> {
        self.addresses.iter().filter(|address| **address != self.own)
    }

    fn is_first(&self) -> bool {
        self.addresses.first() == Some(&self.own)
    }

    /// Whether `address` is the address of another founder, in any spelling.
    fn is_other(&self, address: &str) -> bool {
        let place = address::position_in(&self.addresses, address);
        place.is_some_and(|place| self.addresses[place] != self.own)
    }

    /// Warns about a list that mixes loopback and other addresses. Such a list works only if all founders run on one
    /// machine.
    fn warn_of_loopback(&self) {
        let (local, other): (Vec<&String>, Vec<&String>) =
            self.addresses.iter().partition(|address| address::is_loopback(address));
        if let (Some(local), Some(other)) = (local.first(), other.first()) {
            tracing::warn!(
                "{local} is reached only from its own machine: founders elsewhere, as at {other} perhaps, cannot connect to it"
            );
        }
    }

    /// Warns about an even number of founders. Such a group tolerates no more failures than a group with one fewer.
    fn warn_of_even_number(&self) {
        let count = self.addresses.len();
        if count.is_multiple_of(2) {
            let (majority, fewer, more) = (count / 2 + 1, count - 1, count + 1);
            tracing::warn!(
                "a group of {count} founders needs {majority} of them, so it survives no more losses than a group of {fewer}: run an odd number of voters, such as {more}"
            );
        }
    }

    /// Fails if the founder `sender` has a different group name or founder list, which could create two groups (split
    /// brain).
    fn check(&self, sender: &str, name: &str, addresses: &[String]) -> Result<(), Error> {
        if name == self.name && address::is_same_list(addresses, &self.addresses) {
            return Ok(());
        }
        // Name both founders by address. Each of them reports this error, so "this node" would be ambiguous.
        let detail = format!(
            "{sender} would found {name:?} with {}, and {} {:?} with {}",
            addresses.join(", "),
            self.own,
            self.name,
            self.addresses.join(", ")
        );
        Err(Reason::FoundersDiffer { detail }.into())
    }

    /// Fails if `sender` has restored a different backup than this founder, or if only one of the two has restored one.
    fn check_base(&self, sender: &str, base: Option<Base>) -> Result<(), Error> {
        if base == self.base {
            return Ok(());
        }
        let empty = || "an empty state".to_owned();
        let show = |base: Option<Base>| base.map_or_else(empty, |it| it.to_string());
        let detail = format!(
            "{sender} begins with {}, and {} with {}: restore one backup into new directories on \
             all founders, or none on any",
            show(base),
            self.own,
            show(self.base)
        );
        Err(Reason::FoundersDiffer { detail }.into())
    }

    /// Fails unless this founder can begin with the state that the founding record names. The first founder decides
    /// whether revisions begin at the clock, and any founder can follow.
    fn check_record_base(&self, base: Option<Base>) -> Result<(), Error> {
        match (&self.restored, base) {
            (None, Some(base)) if self.base.is_none() && base.is_empty() => Ok(()),
            (Some(restored), Some(base)) if restored.leads_to(base) => Ok(()),
            _ => self.check_base("the group", base),
        }
    }
}

/// The bootstrap state of this member. It is shared between the task that asks the other founders and the handler that
/// answers them.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapState {
    founders: Founders,
    records: Arc<Mutex<Records>>,
    /// Set if another founder has sent a request with a different group name, founder list or `base`. The request
    /// handler stores the error here so that this member's own bootstrap fails too. The bootstrap might not see the
    /// conflict in any answer, because the other founder stops as soon as its request is refused.
    conflict: Arc<OnceLock<Error>>,
    /// Whether this member has received a request from another founder. Used only to explain a stuck bootstrap.
    is_reached: Arc<AtomicBool>,
}

impl BootstrapState {
    pub(crate) fn new(founders: Founders, records: Records) -> Self {
        let records = Arc::new(Mutex::new(records));
        Self { founders, records, conflict: Arc::default(), is_reached: Arc::default() }
    }

    pub(crate) fn records(&self) -> Records {
        self.records.lock().ignore_poison().clone()
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = &String> {
        self.founders.others()
    }

    /// The group's name from the founding record, or the configured name if this member has no record yet.
    pub(crate) fn name(&self) -> String {
        self.founding().map_or_else(|| self.founders.name.clone(), |founding| founding.name)
    }

    /// The members that founded the group.
    pub(crate) fn members(&self) -> impl Iterator<Item = (u64, Peer)> {
        let founding = self.records().founding;
        founding.map(|founding| founding.members().collect::<Vec<_>>()).into_iter().flatten()
    }

    /// Whether this member is the first founder, and so must initialize Raft. Call this only after this member's
    /// bootstrap is complete.
    pub(crate) fn initializes(&self) -> bool {
        let records = self.records();
        self.is_first(&records) && records.joined.is_none()
    }

    /// Whether this member is a founder, but not the first one.
    pub(crate) fn is_later_founder(&self) -> bool {
        !self.has_joined() && self.founding().is_some() && !self.initializes()
    }

    /// Gives the pristine log of a later founder the entry that openraft's `initialize` writes on
    /// the first founder. Call this before Raft starts. A call of `initialize` on this member would
    /// give the entry another log id, and begin a second election.
    pub(crate) async fn store_first_entry(&self, log: &LogStore) -> Result<(), Fault> {
        if !self.is_later_founder() || !log.is_pristine() {
            return Ok(());
        }
        let founders: BTreeMap<u64, Peer> = self.members().gather();
        let id = LogId::new(Vote::new(0, 1).leader_id, 0);
        let entry = Entry::new(id, EntryPayload::Membership(Membership::from(founders)));
        // A failed append makes the log fail, and `flush` returns that fault.
        _ = log.clone().append([entry], IOFlushed::noop()).await;
        log.flush().await
    }

    /// Whether this member is the first founder, which creates the record and initializes Raft. If a record exists, its
    /// order of founders decides, because an older version of quorate may have sorted the addresses differently.
    fn is_first(&self, records: &Records) -> bool {
        match &records.founding {
            Some(founding) => founding.id_by_incarnation(records.incarnation) == Some(1),
            None => self.founders.is_first(),
        }
    }

    /// The founding record. `None` only until this member has founded or joined a group.
    pub(crate) fn founding(&self) -> Option<BootstrapRecord> {
        self.records().founding
    }

    /// Whether the group began with a restored backup or at a later revision than 1, so that its log does not contain its whole state.
    pub(crate) fn began_restored(&self) -> bool {
        self.founding().is_some_and(|founding| founding.base.is_some())
    }

    /// Whether this process was started with `solo`, or with `form` and only its own address. On an
    /// empty directory it would found a group without asking anyone.
    pub(crate) fn runs_alone(&self) -> bool {
        self.founders.runs_alone
    }

    /// Whether this member joined after the group was founded.
    pub(crate) fn has_joined(&self) -> bool {
        self.records().joined.is_some()
    }

    /// The identity of this member, if its bootstrap is complete. A member's bootstrap is complete when it holds the
    /// founding record. The first founder must also have initialized Raft, which it does only after all others hold the
    /// record. From then on the addresses may differ from those in the record.
    pub(crate) fn known(&self, log: &LogStore) -> Result<Option<Identity>, Error> {
        let (records, Founders { name, addresses, own, .. }) = (self.records(), &self.founders);
        let Some(founding) = &records.founding else { return Ok(None) };
        if records.joined.is_none() || !name.is_empty() {
            founding.check_name(name)?;
        }
        let is_founding = self.initializes() && log.is_pristine();
        // A node that was started with `solo()` has an empty address. Only the founder of such a group may do that.
        if own.is_empty() && records.joined.is_some() {
            let detail =
                "this member has joined a group: start it with join(), and not alone, with solo()";
            return Err(Reason::FoundersDiffer { detail: detail.to_owned() }.into());
        }
        if own.is_empty() || is_founding {
            founding.check(name, addresses)?;
            let identity = founding.identity(own, records.incarnation)?;
            return Ok((!is_founding).then_some(identity));
        }
        self.identity().map_or_else(|| founding.identity(own, records.incarnation), Ok).map(Some)
    }

    /// For the only member of a group: fails if it has founded the group alone, and is now given other founders. They
    /// would never become members, and the application would believe that its data is replicated.
    pub(crate) fn check_alone(&self) -> Result<(), Error> {
        let Founders { name, addresses, .. } = &self.founders;
        let founding = self.founding().filter(|it| it.founders.len() == 1 && !self.has_joined());
        founding.filter(|_| addresses.len() > 1).map_or(Ok(()), |it| it.check(name, addresses))
    }

    /// The identity that the records give this member, whatever its address is.
    pub(crate) fn identity(&self) -> Option<Identity> {
        let records = self.records();
        let node = records.member_id()?;
        Some(Identity { group: records.founding?.group, node, incarnation: records.incarnation })
    }

    /// Founds a group of one.
    pub(crate) fn found_alone<'a>(
        &'a self,
        log: &'a LogStore,
    ) -> BoxFuture<'a, Result<Identity, Error>> {
        Box::pin(async move {
            self.consider(log, &[]).await?;
            let identity = self.consider(log, &[]).await?;
            identity.ok_or_else(|| {
                Fault::assertion("the only founder must complete the bootstrap at once").into()
            })
        })
    }

    /// The incarnation of a founder, if this member holds the founding record.
    pub(crate) fn incarnation(&self, node: u64) -> Option<u64> {
        let founding = self.records().founding?;
        let mut members = founding.members();
        members.find(|(id, _)| *id == node).map(|(_, peer)| peer.incarnation)
    }

    /// Answers the request of another founder.
    pub(crate) fn answer(&self, question: &Bytes) -> Result<Bytes, Error> {
        let malformed = || Reason::Malformed { what: "founding message".to_owned() };
        let ask = BootstrapRequest::decode(question).ok_or_else(malformed)?;
        let records = self.records();
        let is_founder = self.founders.is_other(&ask.own);
        self.is_reached.fetch_or(is_founder, Ordering::Relaxed);
        let answer = match records.founding {
            Some(founding) => BootstrapAnswer::Founded(founding),
            None => {
                let same = self.founders.check(&ask.own, &ask.name, &ask.addresses);
                let same = same.and_then(|()| self.founders.check_base(&ask.own, ask.base));
                if let Err(error) = same {
                    // Fail this member's own bootstrap too, but only if the sender is in this member's list of
                    // founders.
                    if is_founder {
                        let _ = self.conflict.set(error.clone());
                    }
                    return Err(error);
                }
                BootstrapAnswer::Empty {
                    name: self.founders.name.clone(),
                    addresses: self.founders.addresses.clone(),
                    incarnation: records.incarnation,
                    base: self.founders.base,
                }
            }
        };
        Ok(codec::encode(&answer).into())
    }

    /// Runs the bootstrap: repeats the request to all other founders until this member has its identity. The first
    /// founder continues until all other founders hold the founding record.
    pub(crate) fn found<'a>(
        &'a self,
        log: &'a LogStore,
        clients: VecMap<String, RpcClient>,
        limit: Duration,
        awaited: &'a Awaited,
    ) -> BoxFuture<'a, Result<Identity, Error>> {
        Box::pin(async move {
            let started = Instant::now();
            self.founders.warn_of_loopback();
            self.founders.warn_of_even_number();
            let others = self.others().map(String::as_str).collect::<Vec<_>>().join(", ");
            let describe = |why: &str| {
                awaited.set(format!(
                    "the other founders at {others}: {why}. Start each of them, with the same list of founders"
                ));
            };
            describe("they have not answered yet");
            loop {
                let answers = self.ask_all(&clients).await;
                if let Some(identity) = self.consider(log, &answers).await? {
                    return Ok(identity);
                }
                if let Some(conflict) = self.conflict.get() {
                    return Err(conflict.clone());
                }
                let detail = self.why_not_founded(&answers);
                if started.elapsed() > limit {
                    return Err(Reason::Unreachable { detail }.into());
                }
                describe(&detail);
                tokio::time::sleep(ASK_EVERY).await;
            }
        })
    }

    async fn ask_all<'a>(
        &'a self,
        clients: &'a VecMap<String, RpcClient>,
    ) -> Vec<(&'a str, Result<BootstrapAnswer, Error>)> {
        let Founders { own, name, addresses, base, .. } = self.founders.clone();
        let ask = BootstrapRequest { own, name, addresses, base };
        let question = Bytes::from(codec::encode(&ask));
        let others = self.founders.others().filter_map(|address| clients.get_key_value(address));
        let (addresses, calls): (Vec<_>, Vec<_>) = others
            .map(|(address, client)| {
                let call =
                    Call { request: Request::Bootstrap(question.clone()), timeout: ASK_TIMEOUT };
                (address.as_str(), async move { read_answer(client.call(call).await) })
            })
            .unzip();
        addresses.into_iter().zip(join_all(calls).await).collect()
    }

    /// Takes the next step of the bootstrap if the answers allow it. Returns the identity when the bootstrap is
    /// complete.
    async fn consider(
        &self,
        log: &LogStore,
        answers: &[(&str, Result<BootstrapAnswer, Error>)],
    ) -> Result<Option<Identity>, Error> {
        let mut records = self.records();
        let mut seen = VecMap::from_iter([(records.incarnation, self.founders.own.as_str())]);
        for (address, answer) in answers {
            match answer {
                Ok(BootstrapAnswer::Empty { name, addresses, incarnation, base }) => {
                    self.founders.check(address, name, addresses)?;
                    self.founders.check_base(address, *base)?;
                    if let Some(same) = seen.insert(*incarnation, address) {
                        let detail = format!("{same} and {address} are one and the same node");
                        return Err(Reason::BadMembers { detail }.into());
                    }
                }
                // Give up if another founder refuses the request. But keep asking if the cause is an untrusted
                // certificate, because a trusted one may still be installed before the time limit.
                Err(error)
                    if !error.is_retryable() && error.kind() != ErrorKind::Unauthenticated =>
                {
                    return Err(error.clone());
                }
                Ok(BootstrapAnswer::Founded(_)) | Err(_) => {}
            }
        }
        // Only the answers tell a first founding from a founder that has lost its directory.
        if let (Some(refusal), None, None) =
            (&self.founders.refusal, &records.founding, self.founders.base)
            && answers.iter().all(|(_, answer)| matches!(answer, Ok(BootstrapAnswer::Empty { .. })))
        {
            return Err(refusal.clone());
        }
        let received = answers.iter().find_map(|(_, answer)| match answer {
            Ok(BootstrapAnswer::Founded(founding)) => Some(founding),
            _ => None,
        });
        match (&records.founding, received) {
            (None, Some(founding)) => {
                founding.check(&self.founders.name, &self.founders.addresses)?;
                let identity = founding.identity(&self.founders.own, records.incarnation)?;
                self.founders.check_record_base(founding.base)?;
                records.found(log, founding.clone()).await?;
                *self.records.lock().ignore_poison() = records;
                Ok(Some(identity))
            }
            (None, None) if self.founders.is_first() => {
                if let Some(founding) = self.create_record(&records, answers) {
                    records.found(log, founding).await?;
                    *self.records.lock().ignore_poison() = records;
                }
                Ok(None)
            }
            (None, None) => Ok(None),
            (Some(own), _) => {
                let is_complete = answers.iter().all(|(_, answer)| match answer {
                    Ok(BootstrapAnswer::Founded(founding)) => founding == own,
                    Ok(BootstrapAnswer::Empty { .. }) | Err(_) => false,
                });
                self.check_empty(own, answers)?;
                let identity = own.identity(&self.founders.own, records.incarnation)?;
                Ok(is_complete.then_some(identity))
            }
        }
    }

    /// Creates the founding record if all other founders have answered `Empty`, which means that they hold no record.
    fn create_record(
        &self,
        records: &Records,
        answers: &[(&str, Result<BootstrapAnswer, Error>)],
    ) -> Option<BootstrapRecord> {
        let own = Founder { address: self.founders.own.clone(), incarnation: records.incarnation };
        let mut founders = vec![own];
        for (address, answer) in answers {
            let Ok(BootstrapAnswer::Empty { incarnation, .. }) = answer else { return None };
            founders.push(Founder { address: (*address).to_owned(), incarnation: *incarnation });
        }
        let record =
            BootstrapRecord::new(&self.founders.name, founders, self.founders.first_state());
        Some(match self.founders.restored.as_ref().and_then(|restored| restored.replaces) {
            Some(old) => record.replacing(old),
            None => record,
        })
    }

    /// Fails if a founder that answers `Empty` has another incarnation than in the record: its data directory was
    /// replaced during the bootstrap. Also fails if a founder holds a different record.
    fn check_empty(
        &self,
        own: &BootstrapRecord,
        answers: &[(&str, Result<BootstrapAnswer, Error>)],
    ) -> Result<(), Error> {
        answers.iter().try_for_each(|(address, answer)| match answer {
            Ok(BootstrapAnswer::Empty { incarnation, .. }) => {
                own.identity(address, *incarnation).map(drop)
            }
            Ok(BootstrapAnswer::Founded(other)) if other != own => {
                Err(Reason::GroupMismatch.into())
            }
            Ok(BootstrapAnswer::Founded(_)) | Err(_) => Ok(()),
        })
    }

    /// Explains why the group is not founded yet: some founders do not answer this member, or cannot reach each other.
    fn why_not_founded(&self, answers: &[(&str, Result<BootstrapAnswer, Error>)]) -> String {
        let why = |address: &str, error: &Error| match error.reason() {
            Reason::Unreachable { detail } => detail.clone(),
            _ => format!("{address}: {error}"),
        };
        let unanswered = answers.iter();
        let unanswered =
            unanswered.filter_map(|(address, it)| it.as_ref().err().map(|it| why(address, it)));
        let unanswered: Vec<String> = unanswered.collect();
        if !unanswered.is_empty() {
            format!(
                "the group is not founded, because some founders do not answer: {}",
                unanswered.join("; ")
            )
        } else if self.is_reached.load(Ordering::Relaxed) {
            "the group is not founded: all founders answer this one, but not each other".to_owned()
        } else {
            format!(
                "the group is not founded: all founders answer this one, and none of them has reached it at {}: \
                 can they connect to that address?",
                self.founders.own
            )
        }
    }
}

fn read_answer(answer: Result<Response, Error>) -> Result<BootstrapAnswer, Error> {
    let malformed = || Error::from(Reason::Malformed { what: "founding message".to_owned() });
    match answer? {
        Response::Bootstrap(bytes) => codec::decode(&bytes).map_err(|_| malformed()),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests;
