//! Replaces the data of an anchor while no member serves.
//!
//! ```text
//! try it on a copy ─▶ take the anchor over ─▶ keep the old saved state in a file ─▶ write the new one
//! ```
//!
//! A takeover stops the service for a permit. So each refusal that can come before it does.

use super::copy::{self, BackupCopy, client_of, data_of, private_directory, private_file};
use super::locate::{Need, is_refused_secret, search};
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, counted};
use crate::progress;
use quorate::admin::{AnchorContents, Backup, StoredGroup, Takeover};
use quorate::anchor::SEALED_PREFIXES;
use quorate::auth::Permission;
use quorate::{Client, Node, Reason};
use serde_json::json;
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct Replacing {
    /// Change the anchor although replicas renew it. They stop serving for one permit
    #[arg(long)]
    pub(crate) take_over: bool,
    /// The directory for the anchor's old saved state, if the command replaces that
    #[arg(long, value_name = "DIR", default_value = ".")]
    keep_in: PathBuf,
}

/// The flags of the commands that replace all data.
#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct ReplacingAll {
    #[command(flatten)]
    pub(crate) flags: Replacing,
    /// Also replace a saved state that is encrypted for another secret than this command has
    #[arg(long)]
    secret_is_lost: bool,
}

impl ReplacingAll {
    pub(crate) fn applied_to(&self, group: StoredGroup) -> StoredGroup {
        if self.secret_is_lost { group.secret_is_lost() } else { group }
    }
}

/// Makes a write to the anchor's data. Calls `write` twice, the first time on a copy. With
/// `may_create`, an empty anchor gets the result of the write as its first data.
pub(crate) async fn change<T>(
    group: &StoredGroup,
    flags: &Replacing,
    may_create: bool,
    connection: &Connection,
    out: Output,
    write: impl AsyncFn(Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if let Some(unserved) = connection.unserved() {
        refuse_without_secret(&unserved.cause)?;
    }
    let creates = |contents: &AnchorContents| may_create && copy::is_empty(contents);
    let contents = group.contents().await?;
    if creates(&contents) {
        group.check_first_secret()?;
    }
    let copy = match creates(&contents) {
        true => BackupCopy::empty().await?,
        false => BackupCopy::of_bytes(complete_data(group, &contents)?).await?,
    };
    write(client_of(&copy.node, connection).await?).await?;
    check_size(group, &copy.node).await?;
    let dir = private_directory()?;
    let (takeover, _) = take_over(group, flags, out).await?;
    if !creates(takeover.contents()) {
        complete_data(group, takeover.contents())?;
    }
    let data = data_of(takeover.contents()).map(private_file).transpose()?;
    let draft = takeover.draft(data.as_deref(), dir.path()).await.map_err(refused)?;
    let written = write(client_of(draft.node(), connection).await?).await?;
    draft.commit().await.map_err(refused)?;
    Ok(written)
}

/// The options of `restore --into-anchor`.
pub(crate) struct RestoreSource<'a> {
    pub(crate) file: &'a Path,
    pub(crate) without_auth: bool,
    pub(crate) allows_other_name: bool,
}

pub(crate) async fn restore(
    group: &StoredGroup,
    source: RestoreSource<'_>,
    flags: &Replacing,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    if source.file.exists() && !source.file.is_file() {
        return Err(Failure::usage(
            "the command reads the backup several times: name a regular file",
        ));
    }
    let info = Backup::inspect(source.file).await.map_err(|error| {
        Failure::from(error).context(source.file.display().to_string()).hint("nothing was changed")
    })?;
    if info.group_name != group.name() && !source.allows_other_name {
        let text =
            format!("the file is of the group {:?}, not of {:?}", info.group_name, group.name());
        return Err(Failure::new(Exit::Refused, text).hint("add --force if you mean that"));
    }
    check_size(group, &BackupCopy::of_file(source.file).await?.node).await?;
    let contents = group.contents().await?;
    if !source.without_auth {
        require_operator(&contents, connection).await?;
    }
    refuse_if_serving(group, &contents, flags, connection, "stop all replicas first").await?;
    let dir = private_directory()?;
    let (takeover, old) = take_over(group, flags, out).await?;
    let spinner = progress::spinner("waiting until the old sessions have ended");
    let draft = takeover.draft(Some(source.file), dir.path()).await.map_err(refused)?;
    drop(spinner);
    if source.without_auth && draft.node().authenticator().is_enabled() {
        draft.node().client().auth().disable().await?;
        out.note("authentication is off: run `quorate user passwd root` and `quorate auth enable`");
    }
    draft.commit().await.map_err(refused)?;
    report(info.keys, old, out)
}

pub(super) async fn accept_loss(
    group: &StoredGroup,
    flags: &Replacing,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let contents = group.contents().await?;
    // A replica that has had data leaves a record before it refuses an empty anchor.
    let is_emptied = contents.record.is_some() && copy::is_empty(&contents);
    if contents.fault.is_none() && !is_emptied {
        contents.bytes.as_ref().ok_or_else(|| copy::no_saved_state(group))?;
        let text = "the anchor shows no loss, so nothing was changed";
        return Err(Failure::new(Exit::Refused, text).hint("see `quorate anchor show`"));
    }
    require_operator(&contents, connection).await?;
    let advice = "it has the data, so run `quorate backup`, and see `quorate status`";
    refuse_if_serving(group, &contents, flags, connection, advice).await?;
    if contents.backup.is_none() {
        out.note(
            "warning: no saved state is left, so the service will start without data and users",
        );
    }
    let dir = private_directory()?;
    let (takeover, old) = take_over(group, flags, out).await?;
    let keys = takeover.contents().backup.as_ref().map(|it| it.keys);
    let data = data_of(takeover.contents()).map(private_file).transpose()?;
    let spinner = progress::spinner("waiting until the old sessions have ended");
    let draft = takeover.draft(data.as_deref(), dir.path()).await.map_err(refused)?;
    drop(spinner);
    draft.commit().await.map_err(refused)?;
    report(keys.unwrap_or(0), old, out)
}

fn report(keys: u64, old: Option<PathBuf>, out: Output) -> Result<(), Failure> {
    let text = format!("the anchor has {} now, and replicas can start", counted(keys, "key"));
    out.either(text, &json!({ "keys": keys, "old_backup": old.map(|it| it.display().to_string()) }))
}

/// Fails if a replica would refuse the saved state.
fn complete_data<'a>(
    group: &StoredGroup,
    contents: &'a AnchorContents,
) -> Result<&'a [u8], Failure> {
    match &contents.fault {
        Some(fault) => Err(Failure::new(Exit::Refused, fault)),
        None => data_of(contents).ok_or_else(|| copy::no_saved_state(group)),
    }
}

async fn check_size(group: &StoredGroup, node: &Node) -> Result<(), Failure> {
    let usage = group.usage_of(node).await?;
    let text = format!("nothing was changed, because the result is too large: {usage}");
    usage.fits().then_some(()).ok_or_else(|| Failure::new(Exit::NoSpace, text))
}

pub(super) async fn require_operator(
    contents: &AnchorContents,
    connection: &Connection,
) -> Result<(), Failure> {
    let Some(data) = data_of(contents) else { return Ok(()) };
    copy::require(&BackupCopy::of_bytes(data).await?.node, connection, Permission::Operate).await
}

async fn refuse_if_serving(
    group: &StoredGroup,
    contents: &AnchorContents,
    flags: &Replacing,
    connection: &Connection,
    advice: &str,
) -> Result<(), Failure> {
    if flags.take_over {
        return Ok(());
    }
    match search(group, contents.record.as_ref(), connection, Need::Majority).await? {
        Ok(address) => {
            let text =
                format!("nothing was changed, because the group serves at {address}: {advice}");
            Err(Failure::new(Exit::Refused, text))
        }
        Err(cause) => refuse_without_secret(&cause),
    }
}

/// Fails if `cause` says that a member has refused this command's secret. That member runs, so the
/// anchor must not be changed behind it.
fn refuse_without_secret(cause: &str) -> Result<(), Failure> {
    if !is_refused_secret(cause) {
        return Ok(());
    }
    let failure = Failure::new(Exit::Refused, cause).context("nothing was changed");
    Err(failure.hint("set QUORATE_SECRET as the replicas have it"))
}

/// Also returns the file with the old saved state, if the anchor has one.
async fn take_over(
    group: &StoredGroup,
    flags: &Replacing,
    out: Output,
) -> Result<(Takeover, Option<PathBuf>), Failure> {
    let cannot_keep = |error| {
        let failure = Failure::from(error).context("cannot keep the old saved state");
        failure.hint("the data is unchanged: name another directory with --keep-in")
    };
    let mut names = tempfile::Builder::new();
    let file = names.prefix("anchor-").suffix(".backup").tempfile_in(&flags.keep_in);
    let mut file = file.map_err(cannot_keep)?;
    let record = group.record().await?;
    // With too short a wait, a recovered group could serve beside the old group.
    if record.is_none() && std::env::var_os("QUORATE_PERMIT").is_none() {
        let text = "nothing was changed, because no record says how long a group may still serve";
        return Err(
            Failure::usage(text).hint("set QUORATE_PERMIT as for the replicas: 30s by default")
        );
    }
    let has_had_group = record.as_ref().is_some_and(|record| record.group.is_some());
    if record.is_none_or(|it| !it.is_closed && !it.is_wait_ended) {
        out.note(match has_had_group {
            true => {
                "the group has not ended in order, so the command waits for the end of its permit. \
                 If it succeeds, writes that only the directories of replicas have are lost. If \
                 you end it, replicas go on with the old data after a permit"
            }
            false => {
                "the command waits for one permit, because a new record looks like a deleted one. \
                 If this service has run before, the command replaces all its data"
            }
        });
    }
    let spinner = progress::spinner("taking the anchor over");
    let takeover =
        group.take_over(flags.take_over).await.map_err(|error| match error.reason() {
            Reason::ConditionFailed if !flags.take_over => refused(error).hint(
                "the group lives, so nothing was changed. Run the command where it reaches the \
                 replicas, as through `kubectl port-forward POD 7401`, with their secret",
            ),
            _ => refused(error),
        })?;
    drop(spinner);
    let Some(bytes) = group.copy_to_keep(takeover.contents())? else { return Ok((takeover, None)) };
    file.write_all(&bytes).and_then(|()| file.as_file().sync_all()).map_err(cannot_keep)?;
    std::fs::File::open(&flags.keep_in).and_then(|it| it.sync_all()).map_err(cannot_keep)?;
    let (_, path) = file.keep().map_err(|it| cannot_keep(it.error))?;
    let form = if bytes.starts_with(SEALED_PREFIXES[0]) { "encrypted" } else { "not encrypted" };
    out.note(match takeover.contents().backup {
        Some(_) => format!("the anchor's old saved state is in {} ({form})", path.display()),
        None => format!("the old object, which this command cannot read, is in {}", path.display()),
    });
    Ok((takeover, Some(path)))
}

pub(super) fn refused(error: quorate::Error) -> Failure {
    match *error.reason() == Reason::ConditionFailed && !error.may_have_applied() {
        true => Failure::from(error).with_exit(Exit::Refused),
        false => error.into(),
    }
}
