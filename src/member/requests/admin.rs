//! Answers the requests with which a client fetches a backup of this member's state.

use super::gateway::Gateway;
use crate::api::Response;
use crate::error::{Error, Reason};
use crate::member::backup::running_member::Piece;
use crate::raft::run_blocking;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum size of a backup chunk. A chunk is larger only if a single row of the state exceeds this size.
const CHUNK_BYTES: usize = 512 << 10;
/// A longer pause after a chunk could make its request time out.
const PAUSE_MAX: Duration = Duration::from_millis(100);

impl Gateway {
    /// Returns the chunk of a backup that begins at `offset`, or the summary after the last chunk. Offset 0 begins a
    /// backup, under the id `transfer` that the client has chosen. A chunk cannot be requested twice, so if an answer
    /// is lost, the client must begin again.
    pub(crate) fn backup(
        &self,
        transfer: u64,
        offset: u64,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            let backups = &self.context.client_backups;
            let reading = if offset == 0 {
                // A node that has just joined has no state yet, and its backup would be valid but
                // empty.
                if self.context.progress().applied.is_none() {
                    return Err(Reason::Starting.into());
                }
                backups.check_room()?;
                self.context.backup().await?
            } else {
                backups.take(transfer, offset)?
            };
            let (context, read) = (Arc::clone(&self.context), Arc::clone(&reading));
            let began = Instant::now();
            match run_blocking(move || context.read_backup(&read, CHUNK_BYTES)).await?? {
                Piece::Chunk(chunk) => {
                    backups.keep(transfer, offset + chunk.len() as u64, reading)?;
                    // The pause leaves disk and processor time for the group's writes. It follows
                    // the time of the read, so a slow or busy member gets a longer one.
                    sleep((began.elapsed() / 2).min(PAUSE_MAX)).await;
                    if self.context.limits_backups {
                        self.context.rate_limiter.after(chunk.len()).await;
                    }
                    Ok(Response::BackupChunk(chunk))
                }
                Piece::End(info) => Ok(Response::BackupEnd(info.into())),
            }
        })
    }
}
