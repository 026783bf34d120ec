//! The secrets with which a process opens the anchor's data, and the choice whether to seal it.
//!
//! A process with a secret seals what it writes, unless the saved state is plain and other
//! processes may still need it so:
//!
//! | the saved state stays plain | for |
//! |---|---|
//! | below level 6 | replicas of 0.1.5 |
//! | while TLS is optional | replicas that have no secret yet |
//! | if a tool writes it | replicas that have chosen plain text |
//!
//! Invariant: a process replaces a saved state that it cannot open only if it has opened or sealed
//! an earlier one. Otherwise one mistyped key would lock all other replicas out.

use super::objects::{AnchorChange, AnchorError, DataPosition, SavedState, StoredForm};
use super::sealing::Envelope;
use crate::api::level::Level;
use crate::codec::layout::Layout;
use crate::util::poison::IgnorePoison;
use crate::wire::{SealingKey, Security};
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// What the options of a process say about the encryption of its anchor.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyOptions {
    /// The keys of the option `anchor_key`.
    pub(crate) own: Vec<SealingKey>,
    /// It has the group's secrets, or the choice of plain text.
    pub(crate) security: Security,
    pub(crate) is_tool: bool,
    /// Whether an operator has said that the secret of the saved state is lost.
    pub(crate) replaces_sealed: bool,
}

pub(crate) struct AnchorKeys {
    options: KeyOptions,
    /// The name of the group.
    name: String,
    state: Mutex<KeyState>,
}

#[derive(Default)]
struct KeyState {
    stored: StoredSeal,
    check: KeyCheck,
    /// The secrets for which this process has last written the saved state. Empty for plain text.
    written_for: Option<Vec<SealingKey>>,
}

/// What the process has seen of the saved state.
#[derive(Default)]
enum StoredSeal {
    #[default]
    Unknown,
    Plain,
    /// The process has opened or sealed a saved state with this envelope.
    Sealed(Envelope),
}

/// Whether the secrets of the process open the saved state.
#[derive(Clone, Copy, Default)]
enum KeyCheck {
    #[default]
    Due,
    Done,
    Failed(Instant),
}

impl KeyOptions {
    fn secrets(&self) -> Vec<SealingKey> {
        [self.own.clone(), self.security.sealing_keys()].concat()
    }

    pub(crate) fn has_secret(&self) -> bool {
        !self.secrets().is_empty()
    }

    /// Whether the process has a secret, or has chosen plain text.
    pub(crate) fn has_choice(&self) -> bool {
        self.has_secret() || matches!(self.security, Security::Plaintext)
    }
}

impl AnchorKeys {
    pub(crate) fn new(options: KeyOptions, name: &str) -> Self {
        Self { options, name: name.to_owned(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, KeyState> {
        self.state.lock().ignore_poison()
    }

    /// Reads a file with the group's secrets again.
    pub(super) async fn refresh(&self) {
        self.options.security.refresh_secrets().await;
    }

    /// The secrets for which data of this `level` is sealed. Empty if it stays plain.
    fn secrets_for(&self, level: Level) -> Vec<SealingKey> {
        let KeyOptions { security, is_tool, .. } = &self.options;
        let may_be_needed_plain =
            level < Level::SEALED_ANCHOR || security.is_optional() || *is_tool;
        if may_be_needed_plain && self.is_stored_plain() {
            return Vec::new();
        }
        self.options.secrets()
    }

    pub(crate) fn is_stored_plain(&self) -> bool {
        matches!(self.state().stored, StoredSeal::Plain)
    }

    /// Whether this process would now seal its latest saved state for other secrets.
    pub(crate) fn is_seal_outdated(&self, level: Level) -> bool {
        let secrets = self.secrets_for(level);
        self.state().written_for.as_ref().is_some_and(|written_for| *written_for != secrets)
    }

    /// Whether the process may write over a saved state that it cannot open. The store may have
    /// gone back to a time before a change of the secret.
    pub(super) fn may_replace_sealed(&self) -> bool {
        self.options.replaces_sealed || matches!(self.state().stored, StoredSeal::Sealed(_))
    }

    /// Whether a replica has to read the saved state before it may trust its secrets. Fails for
    /// `pause` after they have not opened it, because each attempt reads the whole object.
    pub(super) fn needs_check(
        &self,
        has_saved_state: bool,
        pause: Duration,
    ) -> Result<bool, AnchorError> {
        let mut state = self.state();
        let is_due = match state.check {
            _ if self.options.is_tool => false,
            KeyCheck::Due => has_saved_state,
            KeyCheck::Done => false,
            KeyCheck::Failed(at) if at.elapsed() < pause => return Err(AnchorError::OtherSecret),
            KeyCheck::Failed(_) => true,
        };
        // A slow read must not delay each renewal. A leader checks again before it writes.
        if is_due {
            state.check = KeyCheck::Done;
        }
        Ok(is_due)
    }

    /// A new table may refuse plain data, so a lost saved state is replaced by a sealed one.
    pub(super) fn note_missing_saved_state(&self) {
        let mut state = self.state();
        if matches!(state.stored, StoredSeal::Plain) {
            state.stored = StoredSeal::Unknown;
        }
    }

    fn label(&self, from: Option<DataPosition>, to: DataPosition) -> Vec<u8> {
        let mut label = Vec::new();
        self.name.write(&mut label);
        (from, to).write(&mut label);
        label
    }

    pub(super) fn open_saved_state(
        &self,
        stored: SavedState,
        form: StoredForm,
    ) -> Result<SavedState, AnchorError> {
        if form == StoredForm::Plain {
            let mut state = self.state();
            // A group that has sealed its data does not follow a store that goes back in time.
            if matches!(state.stored, StoredSeal::Unknown) {
                state.stored = StoredSeal::Plain;
            }
            state.check = KeyCheck::Done;
            return Ok(stored);
        }
        let label = self.label(None, stored.position);
        let opened = Envelope::open(&stored.data, &label, &self.options.secrets());
        if matches!(opened, Err(AnchorError::OtherSecret)) && !self.may_replace_sealed() {
            self.state().check = KeyCheck::Failed(Instant::now());
        }
        let (data, envelope) = opened?;
        let mut state = self.state();
        state.stored = StoredSeal::Sealed(envelope);
        state.check = KeyCheck::Done;
        Ok(SavedState { data, ..stored })
    }

    /// The object for the store. Pass the second value to [`Self::note_written`] after the write.
    pub(super) fn seal_saved_state(
        &self,
        saved_state: &SavedState,
        level: Level,
    ) -> Result<(Vec<u8>, NewSeal), AnchorError> {
        let secrets = self.secrets_for(level);
        if secrets.is_empty() {
            return Ok((
                saved_state.encode(StoredForm::Plain),
                NewSeal { secrets, envelope: None },
            ));
        }
        let mut envelope = match &self.state().stored {
            // While the group changes its secret, the replicas may list one that the tool lacks.
            StoredSeal::Sealed(envelope) if self.options.is_tool => envelope.clone(),
            _ => Envelope::new()?,
        };
        envelope.add(&secrets)?;
        let data = envelope.seal(&self.label(None, saved_state.position), &saved_state.data)?;
        let sealed = SavedState { data, ..saved_state.clone() }.encode(StoredForm::Sealed);
        Ok((sealed, NewSeal { secrets, envelope: Some(envelope) }))
    }

    pub(super) fn note_written(&self, seal: NewSeal) {
        *self.state() = KeyState {
            stored: seal.envelope.map_or(StoredSeal::Plain, StoredSeal::Sealed),
            check: KeyCheck::Done,
            written_for: Some(seal.secrets),
        };
    }

    pub(crate) fn seal_change(&self, change: &AnchorChange) -> Result<Vec<u8>, AnchorError> {
        let secrets = self.secrets_for(Level::SEALED_ANCHOR);
        if secrets.is_empty() {
            return Ok(change.encode(StoredForm::Plain));
        }
        let mut envelope = Envelope::new()?;
        envelope.add(&secrets)?;
        let rows = envelope.seal(&self.label(Some(change.from), change.to), &change.rows)?;
        Ok(AnchorChange { rows, ..*change }.encode(StoredForm::Sealed))
    }

    pub(super) fn open_change(
        &self,
        stored: AnchorChange,
        form: StoredForm,
    ) -> Result<AnchorChange, AnchorError> {
        if form == StoredForm::Plain {
            return Ok(stored);
        }
        let label = self.label(Some(stored.from), stored.to);
        let (rows, _) = Envelope::open(&stored.rows, &label, &self.options.secrets())?;
        Ok(AnchorChange { rows, ..stored })
    }
}

/// How a saved state on its way to the store is sealed.
pub(super) struct NewSeal {
    secrets: Vec<SealingKey>,
    envelope: Option<Envelope>,
}

/// Leaves the keys out.
impl fmt::Debug for AnchorKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnchorKeys").finish_non_exhaustive()
    }
}
