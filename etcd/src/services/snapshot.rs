//! The call `Snapshot`: sends a backup of quorate in the form that `etcdctl snapshot save` accepts.
//!
//! ```text
//! backup │ zeros │ PADDING_MARK │ length of the backup, 8 bytes │ SHA-256 of everything before
//! └────────────────── whole blocks of 512 bytes ────────────────┘
//! ```
//!
//! quorate's `Backup::inspect` and `Backup::restore` recognize the mark, and read only the backup.

use crate::codec::Messages;
use crate::connection::Connection;
use crate::errors::to_status;
use crate::messages::{SnapshotRequest, SnapshotResponse};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use ring::digest::{Context, SHA256};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, DuplexStream};
use tonic::Status;

const PADDING_MARK: &[u8; 8] = b"QRTEPADS";
const BLOCK_BYTES: u64 = 512;
const CHUNK_BYTES: usize = 256 << 10;

/// A backup in progress. It advances only while the client reads, and holds at most two chunks.
struct Transfer {
    /// Writes the backup into `pipe`. `None` once it has written all of it.
    backup: Option<BoxFuture<'static, Result<(), Status>>>,
    pipe: DuplexStream,
    bytes: u64,
    digest: Context,
}

pub(crate) fn snapshot(
    connection: Arc<Connection>,
    _: Messages<SnapshotRequest>,
) -> Messages<SnapshotResponse> {
    let (writer, pipe) = tokio::io::duplex(CHUNK_BYTES);
    let backup = async move {
        // Catch up if there is a leader, so that the backup has all acknowledged writes. Without one, back up what this
        // member has, as etcd does: that is how a group that has lost its majority is recovered.
        if connection.status().await?.leader.is_some() {
            _ = connection.client.txn().await.map_err(to_status)?;
        }
        connection.client.backup(writer).await.map(drop).map_err(to_status)
    };
    let transfer =
        Transfer { backup: Some(Box::pin(backup)), pipe, bytes: 0, digest: Context::new(&SHA256) };
    let next = async |transfer: Option<Transfer>| {
        let Some(mut transfer) = transfer else { return Ok(None) };
        let chunk = transfer.next_chunk().await?;
        // The total size is not known in advance. Clients only need to know whether more follows.
        let response =
            |blob, remaining_bytes| SnapshotResponse { header: None, remaining_bytes, blob };
        Ok(Some(match chunk.is_empty() {
            false => (response(chunk, 1), Some(transfer)),
            true => (response(transfer.padding(), 0), None),
        }))
    };
    stream::try_unfold(Some(transfer), next).boxed()
}

impl Transfer {
    /// The next bytes of the backup. They are empty only after the backup has succeeded.
    async fn next_chunk(&mut self) -> Result<Bytes, Status> {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        // The pipe ends when `backup` drops its writer, also after an error. So wait for the result of `backup` then.
        if let Some(backup) = &mut self.backup {
            let ended = tokio::select! {
                biased;
                Ok(1..) = self.pipe.read_buf(&mut chunk) => None,
                ended = backup => Some(ended),
            };
            if ended.transpose()?.is_some() {
                self.backup = None;
            }
        }
        if chunk.is_empty() {
            self.pipe.read_buf(&mut chunk).await?;
        }
        self.bytes += chunk.len() as u64;
        self.digest.update(&chunk);
        Ok(chunk.freeze())
    }

    fn padding(mut self) -> Bytes {
        let marked = self.bytes + 16;
        let mut padding = vec![0; (marked.next_multiple_of(BLOCK_BYTES) - marked) as usize];
        padding.extend(PADDING_MARK.iter().chain(&self.bytes.to_be_bytes()));
        self.digest.update(&padding);
        padding.extend(self.digest.finish().as_ref());
        padding.into()
    }
}
