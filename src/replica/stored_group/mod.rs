//! An operator's access to a group (Raft cluster) through its anchor (external store), without a
//! replica. This file only reads the anchor, and [`takeover`] writes it.

mod from_options;
mod kept_copy;
mod takeover;

pub use takeover::{AnchorDraft, Takeover};

use crate::anchor::keys::KeyOptions;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{
    AnchorError, AnchorRecord, DataPosition, PERIODS, PERMIT_DEFAULT, RecordPhase,
};
use crate::anchor::rules::{CLOCK_PART, ClaimSource, check_empty_anchor, choose_source};
use crate::anchor::{Anchor, AnchorSlot};
use crate::api::locate::LastEntry;
use crate::client::Client;
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::replica::saving::excerpts::{BackupOrigin, Excerpt, has_saved_writes, verified};
use crate::types::{AnchorUsage, BackupInfo, LostWrites};
use crate::wire::Security;
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between two reads of a record that is about to change.
const POLL: Duration = Duration::from_millis(200);

/// Direct access to what a group has stored in its [anchor](crate::_docs::anchor), for tools such
/// as the command line. The calls need a tokio runtime, and the same rights in the store as a
/// replica.
///
/// ```
/// # async fn f(anchor: impl quorate::anchor::Anchor, secret: &str) -> quorate::Result<()> {
/// let group = quorate::admin::StoredGroup::new(anchor, "billing").key(secret)?;
/// let contents = group.contents().await?;
/// println!("{} keys are saved", contents.backup.map_or(0, |it| it.keys));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct StoredGroup {
    store: Arc<dyn Anchor>,
    name: String,
    permit: Duration,
    timeout: Duration,
    keys: KeyOptions,
}

/// A summary of an anchor's record, the object that names the only group that may serve.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordInfo {
    /// The id of the only group that may serve. `None` before the first start has ended.
    pub group: Option<u128>,
    /// Whether the group has ended in order, with all its writes in the saved state.
    pub is_closed: bool,
    /// Whether [`StoredGroup::end_wait`] lets the next replica found a group at once.
    pub is_wait_ended: bool,
    /// The addresses of the members when the Raft leader last wrote the record.
    pub members: Vec<String>,
    /// How long the group may serve after that write.
    pub permit: Duration,
    /// The latest recovery that may have lost writes.
    pub lost: Option<LostWrites>,
    /// For how long replicas have seen no renewal of the record. They note that every few seconds,
    /// unless they have a list of peers.
    pub waited: Duration,
    /// The rest of the wait after `waited`. If no renewal comes, a replica then founds a group.
    pub wait_left: Duration,
}

/// The contents of an anchor: its record and its saved state.
#[derive(Clone)]
#[non_exhaustive]
pub struct AnchorContents {
    /// `None` if the record is missing or damaged.
    pub record: Option<RecordInfo>,
    /// `None` if the saved state is missing or damaged.
    pub backup: Option<BackupInfo>,
    /// The saved state in the form that [`Backup`](crate::admin::Backup) restores, or else the
    /// damaged object.
    pub bytes: Option<Bytes>,
    /// Why a new replica refuses to found a group from these objects, with the next step.
    pub fault: Option<String>,
    /// The position of the saved state, unless that is missing or damaged.
    position: Option<DataPosition>,
}

impl StoredGroup {
    /// Creates a handle to a group's anchor, without contacting the store.
    #[must_use]
    pub fn new(anchor: impl Anchor, group_name: impl Into<String>) -> Self {
        Self {
            store: Arc::new(anchor),
            name: group_name.into(),
            permit: PERMIT_DEFAULT,
            timeout: Duration::from_secs(10),
            keys: KeyOptions::default(),
        }
    }

    /// Sets the key that decrypts and encrypts the anchor's data: the group's secret, or its
    /// [`anchor_key`](crate::Autopilot::anchor_key). Several are separated by commas. It needs the
    /// feature `tls`.
    ///
    /// # Errors
    ///
    /// [`Reason::BadOption`] if the text does not have the form of a secret.
    #[cfg(feature = "tls")]
    pub fn key(mut self, secret: &str) -> Result<Self> {
        self.keys.own = crate::wire::read_anchor_key(secret.as_bytes(), "the anchor's key")?;
        Ok(self)
    }

    /// Allows unencrypted data in an empty anchor, for replicas that have chosen
    /// [plain text](crate::NodeBuilder::plaintext). An anchor that is unencrypted stays so anyway.
    #[must_use]
    pub fn plaintext(mut self) -> Self {
        self.keys.security = Security::Plaintext;
        self
    }

    /// Makes a saved state that no key opens count as a [fault](AnchorContents::fault), so that a
    /// takeover can replace it. **With a mistyped key, that takeover deletes all data.**
    #[must_use]
    pub fn secret_is_lost(mut self) -> Self {
        self.keys.replaces_sealed = true;
        self
    }

    pub(super) fn with_keys(self, keys: KeyOptions) -> Self {
        Self { keys, ..self }
    }

    /// Fails if a write of this tool would decide that the anchor is unencrypted.
    async fn check_keys(&self) -> Result<()> {
        let link = self.link(self.permit);
        link.fetch_saved_state().await.map_err(|error| self.error(error))?;
        if self.keys.has_choice() || link.keys.is_stored_plain() {
            return Ok(());
        }
        let detail = "nothing was changed, because no key encrypts the anchor: set QUORATE_SECRET, \
                      QUORATE_ANCHOR_KEY or QUORATE_PLAINTEXT as the replicas have it. In code, \
                      call StoredGroup::key or plaintext";
        Err(Reason::BadOption { detail: detail.to_owned() }.into())
    }

    /// For quorate's own programs, and no part of the API: fails if the secret is too weak for the
    /// first data of an anchor. Replicas would take that data for an existing group's.
    #[doc(hidden)]
    pub fn check_first_secret(&self) -> Result<()> {
        let Some(weakness) = self.keys.security.secret_weakness() else { return Ok(()) };
        let detail = format!("nothing was changed, because {weakness}");
        Err(Reason::BadOption { detail }.into())
    }

    /// Sets the [permit](crate::Autopilot::permit) of the replicas. It counts only if the record is
    /// missing or damaged.
    #[must_use]
    pub fn permit(mut self, time: Duration) -> Self {
        self.permit = time.clamp(Duration::from_secs(1), Duration::from_secs(3600));
        self
    }

    /// Sets how long to wait for each answer of the store: 10 s by default, and at most a minute.
    /// A call that has to connect first needs several answers.
    #[must_use]
    pub fn timeout(mut self, time: Duration) -> Self {
        self.timeout = time.min(crate::types::limits::CALL_TIMEOUT_MAX);
        self
    }

    /// The name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The name of an object in its store.
    #[must_use]
    pub fn object_name(&self, slot: AnchorSlot) -> String {
        self.store.object_name(slot)
    }

    fn link(&self, permit: Duration) -> AnchorLink {
        let period = permit.min(PERMIT_DEFAULT) / PERIODS;
        let keys = KeyOptions { is_tool: true, ..self.keys.clone() };
        let store = Arc::clone(&self.store);
        let mut link = AnchorLink::new(store, &self.name, permit, period, false, keys);
        link.step_limit = Some(self.timeout);
        link
    }

    fn error(&self, error: AnchorError) -> Error {
        let error = self.link(self.permit).explain(error);
        let detail = error.to_string();
        match error {
            AnchorError::Away(text) => Error::from(Reason::Unreachable { detail }).worded(text),
            _ => Reason::BadOption { detail }.into(),
        }
    }

    /// The name of the group in the record, whatever name this value has.
    pub(super) async fn recorded_name(&self) -> Result<Option<String>> {
        let found = self.link(self.permit).fetch(AnchorSlot::Record).await;
        let found = found.map_err(|it| self.error(it))?;
        Ok(found.and_then(|it| AnchorRecord::decode_any(&it.bytes).ok()).map(|it| it.name))
    }

    async fn fetch_record(&self) -> Result<Option<AnchorRecord>, AnchorError> {
        Ok(self.link(self.permit).fetch_record().await?.map(|(record, _)| record))
    }

    /// Reads only the record. `None` if it is missing or damaged.
    ///
    /// # Errors
    ///
    /// [`Reason::Unreachable`] in an outage of the store. [`Reason::BadOption`] if the store denies
    /// access, or has the objects of another group or of a newer version.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn record(&self) -> Result<Option<RecordInfo>> {
        match self.fetch_record().await {
            Err(AnchorError::DamagedRecord) => Ok(None),
            found => Ok(found.map_err(|it| self.error(it))?.map(info_of)),
        }
    }

    /// Reads both objects, and verifies the saved state.
    ///
    /// # Errors
    ///
    /// As for [`record`](Self::record). [`Reason::BadOption`] also if no key opens the saved state.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn contents(&self) -> Result<AnchorContents> {
        self.read_contents().await.map_err(|it| self.error(it))
    }

    async fn read_contents(&self) -> Result<AnchorContents, AnchorError> {
        let link = self.link(self.permit);
        let mut fault = None;
        let mut note_damage = |error| match error {
            AnchorError::OtherSecret if !self.keys.replaces_sealed => Err(error),
            AnchorError::DamagedRecord
            | AnchorError::DamagedSavedState
            | AnchorError::OtherSecret => {
                fault = Some(error);
                Ok(())
            }
            _ => Err(error),
        };
        // Read the record first. A saved state that was read before a save would seem to lack
        // writes.
        let record = self.fetch_record().await.or_else(|it| note_damage(it).map(|()| None))?;
        let backup = link.read_saved_state().await.or_else(|it| note_damage(it).map(|()| None))?;
        let mut damaged = None;
        if matches!(fault, Some(AnchorError::DamagedSavedState | AnchorError::OtherSecret)) {
            damaged = link.fetch(AnchorSlot::Backup).await?.map(|it| Bytes::from(it.bytes));
        }
        let position = backup.as_ref().map(|it| it.position);
        let refusal = |record: &AnchorRecord| match choose_source(record, None, Ok(position)) {
            Ok(ClaimSource::Empty) => check_empty_anchor(record).err(),
            source => source.err(),
        };
        let fault = fault.or_else(|| record.as_ref().and_then(refusal));
        Ok(AnchorContents {
            record: record.map(info_of),
            backup: backup.as_ref().map(|it| verified(&it.data)).transpose()?,
            bytes: backup.map(|it| it.data).or(damaged),
            fault: fault.map(|it| link.explain(it).to_string()),
            position,
        })
    }

    /// Whether the group of `client` writes this anchor's record. Ask that before you use the
    /// addresses in the record: a clone of the store has those of the original service. The call
    /// takes up to a third of a permit.
    ///
    /// # Errors
    ///
    /// As for [`record`](Self::record), and the error of the client if its member does not answer.
    /// [`Reason::ConditionFailed`] if the group uses another primary of this store.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn is_renewed_by(&self, client: &Client) -> Result<bool> {
        let group = client.status().await?.group;
        let read = async || {
            let record = self.fetch_record().await.map_err(|it| self.error(it))?;
            Result::<_>::Ok(record.filter(|it| it.names(group) && it.phase != RecordPhase::Closed))
        };
        let Some(first) = read().await? else { return Ok(false) };
        let began = Instant::now();
        while began.elapsed() < first.period() * 2 {
            client.ask_for_renewal().await;
            sleep(began.elapsed().clamp(POLL / 10, POLL * 5)).await;
            match read().await? {
                Some(record) if record.nonce == first.nonce => {}
                changed => return Ok(changed.is_some()),
            }
        }
        // Unlike a clone, this store has the same service, and lacks its latest writes.
        if let Some(own) = first.read_on
            && let Some(its) = client.members_timeline(own).await
            && its.system == own.system
            && its.number != own.number
        {
            let text = format!(
                "the database has two primaries: this address leads to timeline {}, and the group \
                 uses timeline {}. Stop the old primary, which has the lower one",
                own.number, its.number
            );
            return Err(Error::from(Reason::ConditionFailed).worded(text));
        }
        Ok(false)
    }

    /// How much of this anchor the data of `node` would need.
    ///
    /// # Errors
    ///
    /// If the node has failed, or has no Raft leader.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn usage_of(&self, node: &Node) -> Result<AnchorUsage> {
        Ok(self.excerpt_of(node, 0).await?.1.usage)
    }

    /// The data of `node` as the saved state of `group`.
    async fn excerpt_of(&self, node: &Node, group: u128) -> Result<(LastEntry, Excerpt)> {
        let context = Arc::clone(node.shared());
        let origin = BackupOrigin::new(group, self.name.clone());
        let bytes_max = self.store.backup_bytes_max();
        let read = async move { context.excerpt_for(origin, bytes_max).await };
        node.runtime.run(Box::pin(read)).await
    }
}

fn info_of(record: AnchorRecord) -> RecordInfo {
    let is_closed = record.phase == RecordPhase::Closed;
    let waited = Duration::from_millis(record.notes.watched_ms.into());
    let wait = match is_closed || record.notes.is_wait_ended {
        true => Duration::ZERO,
        false => record.permit() + record.permit() / CLOCK_PART,
    };
    RecordInfo {
        group: record.group.map(|it| it.id),
        is_closed,
        waited,
        wait_left: wait.saturating_sub(waited),
        is_wait_ended: record.notes.is_wait_ended,
        permit: record.permit(),
        lost: record.lost,
        members: record.members,
    }
}

impl AnchorContents {
    /// Whether the saved state certainly has all acknowledged writes, apart from those of sessions
    /// and of [`Client::unsaved`]. That is unknown if the anchor is faulty or has lost its record,
    /// and for a group of 0.1 that has not ended in order. The call may read all bytes of the saved
    /// state.
    #[must_use]
    pub fn has_all_writes(&self) -> bool {
        let (Some(record), Some(bytes), None) = (&self.record, &self.bytes, &self.fault) else {
            return false;
        };
        // A record without a group has replaced a deleted one, and knows no save.
        record.is_closed || (record.group.is_some() && has_saved_writes(bytes))
    }
}

/// Leaves the bytes out, because they contain all values.
impl fmt::Debug for AnchorContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnchorContents")
            .field("record", &self.record)
            .field("backup", &self.backup)
            .field("fault", &self.fault)
            .finish_non_exhaustive()
    }
}
