//! Uses the [`FolderNote`] of the previous process on the folder, and keeps one for the next.

use super::Pilot;
use super::own_folder::OwnNotes;
use crate::error::Result;
use crate::poison::IgnorePoison;
use crate::raft::run_blocking;
use crate::replica::folder_note::{FolderNote, NoteFile, SESSIONS_MAX};
use crate::replica::rollout::RolloutState;
use futures::future::BoxFuture;
use std::sync::{Arc, Mutex};
use tokio::time::{Instant, timeout};

impl Pilot {
    pub(super) fn open_after_restart(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let file = Arc::new(Mutex::new(NoteFile::in_folder(&self.builder.folder)));
            self.notes.file = self.roster.anchor.as_ref().map(|_| file);
            let file = self.notes.file.clone();
            let Some(note) = run_blocking(move || file?.lock().ignore_poison().read()).await?
            else {
                return self.open().await;
            };
            self.roster.own().found_crash = Some(Instant::now());
            self.roster.own().earlier_sessions = Some((note.incarnation, note.sessions.clone()));
            self.open().await?;
            self.notes.knows_store = note.store == self.autopilot.store_checksum
                && self.context().is_some_and(|it| it.identity.incarnation == note.incarnation);
            self.notes.written = Some(note);
            Ok(())
        })
    }

    pub(super) fn update_note(&mut self) {
        let has_joined = self.shared.rollout.state() == RolloutState::Joined;
        let Some(member) = self.context().filter(|it| has_joined && it.anchor().is_some()) else {
            return;
        };
        self.write_note(Some(FolderNote {
            incarnation: member.identity.incarnation,
            store: self.autopilot.store_checksum,
            sessions: self.clients.live_leases(SESSIONS_MAX),
        }));
    }

    /// Tells the next process that this one has shut down.
    pub(super) async fn clear_note(&mut self) {
        let limit = self.builder.timing.heartbeat;
        _ = timeout(limit, self.notes.writing.join_next()).await;
        self.write_note(None);
        _ = timeout(limit, self.notes.writing.join_next()).await;
    }

    fn write_note(&mut self, note: Option<FolderNote>) {
        let OwnNotes { file: Some(file), written, writing, .. } = &mut self.notes else { return };
        writing.try_join_next();
        if writing.is_empty() && *written != note {
            written.clone_from(&note);
            let file = Arc::clone(file);
            let write = move || file.lock().ignore_poison().write(note.as_ref());
            writing.spawn(async { _ = run_blocking(write).await });
        }
    }
}
