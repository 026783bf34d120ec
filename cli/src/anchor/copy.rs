//! A private node with the data of a backup or of an anchor's saved state, to which a command connects as to a group.

use super::doubt::{doubt_about, refusal};
use crate::connection::{Connection, Unserved};
use crate::failure::{Exit, Failure};
use crate::output::Output;
use quorate::admin::{AnchorContents, Backup, StoredGroup};
use quorate::anchor::AnchorSlot;
use quorate::auth::{Login, Permission};
use quorate::{Client, Node, NodeBuilder};
use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::{NamedTempFile, TempDir, TempPath};

pub(crate) struct BackupCopy {
    pub(crate) node: Node,
    _dir: TempDir,
}

impl BackupCopy {
    pub(crate) async fn of_bytes(data: &[u8]) -> Result<Self, Failure> {
        Self::of_file(&private_file(data)?).await
    }

    pub(super) async fn of_file(file: &Path) -> Result<Self, Failure> {
        let dir = private_directory()?;
        let last = Backup::restore(file, dir.path()).await?.backup.revision;
        // Commands show the revision of the copy, which has to stay near that of the backup.
        Self::start(Node::builder(dir.path()).revisions_from(last.get() + 1), dir).await
    }

    /// The data of a new group.
    pub(super) async fn empty() -> Result<Self, Failure> {
        let dir = private_directory()?;
        Self::start(Node::builder(dir.path()).revisions_without_clock(), dir).await
    }

    async fn start(builder: NodeBuilder, dir: TempDir) -> Result<Self, Failure> {
        Ok(Self { node: builder.hold_format_level().solo().await?, _dir: dir })
    }

    /// Like `to_read`, but an anchor that has never had data gives an empty copy.
    pub(crate) async fn to_read_or_empty(
        unserved: &Unserved,
        out: Output,
    ) -> Result<Self, Failure> {
        match is_empty(&unserved.group.contents().await?) {
            true => Self::empty().await,
            false => Self::to_read(unserved, false, out).await,
        }
    }

    /// Copies the anchor's saved state. Fails if it may lack writes, unless the reader `allows_stale`.
    pub(crate) async fn to_read(
        Unserved { group, cause }: &Unserved,
        allows_stale: bool,
        out: Output,
    ) -> Result<Self, Failure> {
        let contents = group.contents().await?;
        let data = require_data(group, &contents)?;
        out.note(format!("{cause}: the command reads the anchor's saved state"));
        if let Some(doubt) = doubt_about(&contents) {
            if !allows_stale {
                return Err(refusal(&doubt));
            }
            out.note(format!("warning: it may lack acknowledged writes, because {doubt}"));
        }
        Self::of_bytes(data).await
    }
}

/// The saved state, unless it is missing or damaged.
pub(crate) fn data_of(contents: &AnchorContents) -> Option<&[u8]> {
    contents.backup.as_ref().and(contents.bytes.as_deref())
}

/// Fails if the saved state is missing or damaged.
pub(crate) fn require_data<'a>(
    group: &StoredGroup,
    contents: &'a AnchorContents,
) -> Result<&'a [u8], Failure> {
    data_of(contents).ok_or_else(|| match &contents.fault {
        Some(fault) => Failure::new(Exit::Failed, fault),
        None => no_saved_state(group),
    })
}

/// Whether the anchor has no saved state, and its record knows of none that is lost.
pub(super) fn is_empty(contents: &AnchorContents) -> bool {
    contents.bytes.is_none() && contents.fault.is_none()
}

/// The exit code is not `NotFound`, which a script would take for a missing key.
pub(super) fn no_saved_state(group: &StoredGroup) -> Failure {
    let object = group.object_name(AnchorSlot::Backup);
    Failure::new(
        Exit::Unavailable,
        format!("the anchor has no data, because {object} does not exist"),
    )
    .hint(
        "check QUORATE_ANCHOR and QUORATE_GROUP_NAME. For a new service, start it first, or \
         store its first values with `quorate config set --create` and QUORATE_PERMIT",
    )
}

/// The data has all values and the hashes of passwords.
pub(crate) fn private_directory() -> Result<TempDir, Failure> {
    let made = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir();
    made.map_err(no_room_for_copy)
}

/// A file with `data` that only this user can read. Dropping the path deletes it.
pub(crate) fn private_file(data: &[u8]) -> Result<TempPath, Failure> {
    let mut file = NamedTempFile::new().map_err(no_room_for_copy)?;
    file.write_all(data).map_err(no_room_for_copy)?;
    Ok(file.into_temp_path())
}

fn no_room_for_copy(error: std::io::Error) -> Failure {
    Failure::from(error).hint("set TMPDIR to a directory for a copy of the data")
}

/// A client of `node` with the permissions that the operator has in the running group.
pub(crate) async fn client_of(node: &Node, connection: &Connection) -> Result<Client, Failure> {
    let login = login_of(node, connection).await?;
    Ok(login.map_or_else(|| node.client(), |it| node.authenticator().client_as(&it)))
}

pub(crate) async fn require(
    node: &Node,
    connection: &Connection,
    permission: Permission,
) -> Result<(), Failure> {
    let Some(login) = login_of(node, connection).await? else { return Ok(()) };
    Ok(node.authenticator().require(&login, permission).await?)
}

/// `None` if the operator may do everything. Only a member could verify a secret or a certificate,
/// so these checks stop mistakes. The rights in the store are what stops an attacker.
async fn login_of(node: &Node, connection: &Connection) -> Result<Option<Login>, Failure> {
    let users = node.authenticator();
    if !users.is_enabled() {
        return Ok(None);
    }
    if let Some(credentials) = connection.login().credentials()? {
        return Ok(Some(users.log_in(&credentials).await?));
    }
    match connection.certificate()? {
        Some(certificate) if connection.names_member(&certificate) => Ok(None),
        Some(certificate) => Ok(Some(users.log_in_with_certificate(&certificate).await?)),
        None => Ok(connection.secret().is_none().then(Login::anonymous)),
    }
}
