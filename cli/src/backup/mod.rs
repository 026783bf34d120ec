//! `backup`, `inspect`, `restore` and `recover`: the commands for the state of a group in a file.
//!
//! A backup gets its name last: it is written to a temporary file, synced and verified first. So a file with the
//! requested name is always a whole backup.

mod earlier;
mod encrypted;
mod pipe;

use crate::anchor::copy::{self, BackupCopy};
use crate::anchor::doubt::doubt_about;
use crate::anchor::locate::{anchor_of_member, required_group};
use crate::anchor::replace::{self, ReplacingAll, RestoreSource};
use crate::connection::{Connection, Unserved};
use crate::failure::{Exit, Failure};
use crate::interrupt::until_interrupted;
use crate::output::{Output, Table, hex};
use crate::progress;
use crate::survey::{Survey, confirm_majority};
use indicatif::HumanBytes;
use quorate::admin::{AnchorContents, Backup, BackupInfo, RecoveryPurpose, Restored};
use quorate::auth::Permission;
use quorate::{Reason, Revision};
use serde_json::{Value, json};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};
use tempfile::NamedTempFile;

#[derive(Debug, clap::Args)]
pub(crate) struct Save {
    /// The file to write; - is the standard output
    file: PathBuf,
    /// Replace the file if it is an earlier backup of this group, and otherwise rename it
    #[arg(long)]
    force: bool,
    /// Accept a backup that may lack acknowledged writes, as without a majority. Such a one replaces no file
    #[arg(long)]
    allow_stale: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Inspect {
    /// The backup; - is the standard input
    file: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    /// The backup; - is the standard input
    file: PathBuf,
    /// The new data directory
    #[arg(required_unless_present = "into_anchor")]
    #[arg(conflicts_with_all = ["into_anchor", "force", "take_over", "keep_in", "secret_is_lost"])]
    dir: Option<PathBuf>,
    /// Replace the data in the anchor of QUORATE_ANCHOR and QUORATE_GROUP_NAME instead
    #[arg(long)]
    into_anchor: bool,
    /// With --into-anchor: accept the backup of a group with another name, or with none
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    replacing: ReplacingAll,
    /// Switch authentication off in the new group, as after a lost root password; the same on all founders
    #[arg(long)]
    without_auth: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Recover {
    /// The data directory of a member that is left. The member has to be stopped
    data_dir: PathBuf,
    /// The directory of that member's log, if it has one of its own
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
    /// The new data directory
    #[arg(long, value_name = "NEW_DIR")]
    into: PathBuf,
    /// Keep the state in this file too, to restore it on the other founders
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// The new group replaces the old one, whose members stop when they reach it
    #[arg(long)]
    replace_group: bool,
    /// The old group goes on. The command asks for one of these two if it cannot tell
    #[arg(long, conflicts_with = "replace_group")]
    trial: bool,
}

impl Recover {
    fn purpose(&self) -> RecoveryPurpose {
        match (self.replace_group, self.trial) {
            (true, _) => RecoveryPurpose::Replacement,
            (_, true) => RecoveryPurpose::Trial,
            _ => RecoveryPurpose::Unstated,
        }
    }
}

pub(crate) async fn save(args: Save, connection: &Connection, out: Output) -> Result<(), Failure> {
    let is_piped = args.file == Path::new("-");
    let mut draft = if is_piped {
        pipe::check_output(out)?;
        // The reader of the pipe gets no byte before the backup is verified.
        Draft::create_in(&std::env::temp_dir())?
    } else {
        check_target(&args.file, args.force, "choose another name, or add --force to replace it")?;
        Draft::create_in(directory_of(&args.file))?
    };
    let (mut info, doubt) = match connection.unserved() {
        Some(Unserved { group, cause }) => {
            out.note(format!("{cause}: the command reads the anchor's saved state"));
            let contents = group.contents().await?;
            copy::require_data(group, &contents)?;
            (fill_from_anchor(&draft, &contents, connection).await?, doubt_about(&contents))
        }
        None => fill_from_member(&draft, &args, connection, out).await?,
    };
    if let Some(doubt) = &doubt {
        args.check_stale(doubt)?;
        let stale = Draft::create_in(directory_of(draft.path()))?;
        Backup::copy_as_stale(draft.path(), stale.path()).await?;
        info = Backup::inspect(stale.path()).await?;
        draft = stale;
        out.note(format!("warning: the backup may lack acknowledged writes, because {doubt}"));
    }
    if is_piped {
        pipe::send(draft.path(), out)?;
        out.note(format!("the backup of revision {} is verified, and written", info.revision));
        return Ok(());
    }
    let name = args.file.display();
    if args.force {
        earlier::keep_unless_continued(&args.file, &info, out).await?;
    }
    draft.persist(&args.file, args.force)?;
    out.note(format!("the backup is verified, and written to {name}"));
    let mut value = info_json(&info);
    value["is_current"] = doubt.is_none().into();
    if out.is_json() { out.json(&value) } else { info_table(&info).print(out) }
}

impl Save {
    /// Fails unless a backup may be written that is stale because of `doubt`.
    fn check_stale(&self, doubt: &str) -> Result<(), Failure> {
        let name = self.file.display();
        if !self.allow_stale {
            let text = format!(
                "{name} was not written: the backup may lack acknowledged writes, because {doubt}"
            );
            let hint = "try again when the group serves, or accept that with --allow-stale";
            return Err(Failure::new(Exit::Unavailable, text).hint(hint));
        }
        if self.file.exists() {
            let text = format!("{name} is kept, because it may be newer than this backup");
            return Err(
                Failure::new(Exit::Unavailable, text).hint("try again, or name another file")
            );
        }
        Ok(())
    }
}

/// Also returns why the backup may lack acknowledged writes, if it may.
async fn fill_from_member(
    draft: &Draft,
    args: &Save,
    connection: &Connection,
    out: Output,
) -> Result<(BackupInfo, Option<String>), Failure> {
    let spinner = progress::spinner("asking for a majority");
    let client = connection.connect().await?;
    let confirmed = confirm_majority(&client).await;
    drop(spinner);
    let error = match confirmed {
        Ok(confirmed) => {
            let info = draft.fill(async |file| Ok(client.backup(file).await?)).await?;
            // The client may have changed to a member that lags, after the read.
            let lags = info.revision < confirmed;
            return Ok((info, lags.then(|| "it is from a member that lags".to_owned())));
        }
        Err(error) if error.is_retryable() => error,
        Err(error) => return Err(error.into()),
    };
    // An anchor that cannot be read leaves the member as the only source.
    if let Some(group) = anchor_of_member(connection).await
        && let Ok(contents) = group.contents().await
        && contents.has_all_writes()
    {
        out.note("no majority answers: the command reads the anchor's saved state");
        return Ok((fill_from_anchor(draft, &contents, connection).await?, None));
    }
    let doubt = format!("no majority answers ({error})");
    args.check_stale(&doubt)?;
    let survey = Survey::take(connection).await?;
    let newest = survey.answers().max_by_key(|answer| answer.status.applied_index);
    let client = newest.map_or(client, |answer| answer.client.clone());
    Ok((draft.fill(async |file| Ok(client.backup(file).await?)).await?, Some(doubt)))
}

async fn fill_from_anchor(
    draft: &Draft,
    contents: &AnchorContents,
    connection: &Connection,
) -> Result<BackupInfo, Failure> {
    let data = copy::data_of(contents).unwrap_or_default();
    copy::require(&BackupCopy::of_bytes(data).await?.node, connection, Permission::Backup).await?;
    let written = fs::write(draft.path(), data);
    written.and_then(|()| draft.0.as_file().sync_all()).map_err(cannot("write", draft.path()))?;
    Ok(Backup::inspect(draft.path()).await?)
}

pub(crate) async fn inspect(
    args: Inspect,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let received = pipe::receive(&args.file, connection)?;
    let spinner = progress::spinner("verifying");
    let name = args.file.display();
    let file = received.as_deref().unwrap_or(&args.file);
    let found = until_interrupted(async { Ok(Backup::inspect_with_staleness(file).await) }).await?;
    let (info, is_stale) =
        found.map_err(|error| Failure::from(error).context(format!("cannot verify {name}")))?;
    drop(spinner);
    out.note(format!("the backup {name} is intact"));
    let mut value = info_json(&info);
    value["is_stale"] = is_stale.into();
    let mut table = info_table(&info);
    if is_stale {
        table.row(["stale", "yes: when it was written, it may have lacked acknowledged writes"]);
    }
    if out.is_json() { out.json(&value) } else { table.print(out) }
}

pub(crate) async fn restore(
    args: Restore,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let received = pipe::receive(&args.file, connection)?;
    let file = received.as_deref().unwrap_or(&args.file);
    let Some(dir) = args.dir.as_ref().filter(|_| !args.into_anchor) else {
        let group = args.replacing.applied_to(required_group(connection).await?);
        let source =
            RestoreSource { file, without_auth: args.without_auth, allows_other_name: args.force };
        return until_interrupted(replace::restore(
            &group,
            source,
            &args.replacing.flags,
            connection,
            out,
        ))
        .await;
    };
    let restored = until_interrupted(restore_into(file, dir, args.without_auth)).await?;
    let flag = if args.without_auth { ", also with --without-auth" } else { "" };
    let new = dir.display();
    let mut steps = vec![
        "Stop the old group, if it still runs.".to_owned(),
        format!(
            "Fixed members: restore the same file on the other founders{flag}. All show the same \
             new state hash. Start them on the new directories, here {new}, with `form`."
        ),
        step_for_replicas(dir),
    ];
    steps.extend(args.without_auth.then(|| {
        "Every client may do everything in the new group, until you run `quorate user passwd root` \
         and `quorate auth enable`."
            .to_owned()
    }));
    print_restored(&restored, &steps, out)
}

pub(crate) async fn recover(args: Recover, out: Output) -> Result<(), Failure> {
    let Recover { data_dir, log_dir, into, backup, .. } = &args;
    // The operator deletes the old directories later, and would delete a new one inside them too.
    if is_within(into, data_dir) || log_dir.as_ref().is_some_and(|old| is_within(into, old)) {
        return Err(Failure::usage(
            "--into is within a directory of the old member: name a new one beside it, and keep \
             the old one until the new group works",
        ));
    }
    if let Some(file) = backup {
        check_target(file, false, "choose another name")?;
    }
    // The parent of the new directory may be read-only, as that of a volume is. So the temporary file is inside it.
    let _dir = NewDirectory::create(into)?;
    let draft = Draft::create_in(backup.as_deref().map_or(into, directory_of))?;
    let written = draft.fill(async |file| {
        let written =
            Backup::for_recovery(data_dir, log_dir.as_deref(), args.purpose(), file).await;
        written.map_err(|error| match error.reason() {
            Reason::BadMembers { .. } => Failure::usage(error.to_string()).hint(
                "add --replace-group if the old group is given up: its members then stop when they \
                 reach the new one. Add --trial if it has to go on",
            ),
            _ => hint_if_open("stop that member first")(error),
        })
    });
    written.await?;
    let restored = restore_into(draft.path(), into, false).await?;
    if let Some(file) = backup {
        let kept = draft.persist(file, false);
        kept.map_err(|it| it.hint(format!("{} is restored all the same", into.display())))?;
    }
    print_restored(&restored, &steps_after_recovery(&args, restored.backup.revision), out)
}

fn steps_after_recovery(args: &Recover, revision: Revision) -> Vec<String> {
    let (old, new) = (args.data_dir.display(), args.into.display());
    let separation = match args.trial {
        true => {
            "Give the new group addresses and clients of its own: the old one goes on beside it."
        }
        false => {
            "Make sure that no member of the old group starts again. It stops only if it finds the \
             new group at one of the old addresses."
        }
    };
    let mut steps = vec![
        separation.to_owned(),
        format!(
            "If other members are left, recover each, and go on with the one that has the highest \
             revision, unless it was cut off as the leader. This one has {revision}."
        ),
    ];
    let start =
        format!("Start the service on {new}, with an empty log directory if it uses one, and");
    match &args.backup {
        Some(file) => {
            steps.push(format!(
                "Copy {} to each other founder, and run `quorate restore FILE NEW_DIR` there.",
                file.display()
            ));
            steps.push(format!(
                "{start} `form` with the addresses of all founders. Start them too."
            ));
        }
        None => {
            steps.push(format!("{start} `form` with only its own address."));
            steps.push(
                "Start the other members with empty directories and `join`. Restart this one with \
                 `join` in place of `form`, and then run `quorate promote` for each of them."
                    .to_owned(),
            );
        }
    }
    steps.push(step_for_replicas(&args.into) + " --backup FILE writes such a file.");
    steps.push(format!("Restart the remote clients. Keep {old} until the new group works."));
    steps
}

async fn restore_into(file: &Path, dir: &Path, without_auth: bool) -> Result<Restored, Failure> {
    let _spinner = progress::spinner("restoring");
    let restored = match without_auth {
        true => Backup::restore_without_auth(file, dir).await,
        false => Backup::restore(file, dir).await,
    };
    restored.map_err(hint_if_open("name a new directory"))
}

/// Adds `hint` to the error for a directory that a running member uses.
fn hint_if_open(hint: &str) -> impl Fn(quorate::Error) -> Failure {
    move |error| match error.reason() {
        Reason::AlreadyOpen { .. } => Failure::from(error).hint(hint),
        _ => error.into(),
    }
}

/// Whether `path`, which need not exist, is `dir` or lies in it.
fn is_within(path: &Path, dir: &Path) -> bool {
    let mut ancestors = path.ancestors().chain([Path::new(".")]);
    let existing = ancestors.find_map(|it| fs::canonicalize(it).ok());
    existing.zip(fs::canonicalize(dir).ok()).is_some_and(|(path, old)| path.starts_with(old))
}

fn step_for_replicas(dir: &Path) -> String {
    format!(
        "Replicas instead: start one on {}, and the others with empty directories. With an anchor, \
         no directory is needed: run `quorate restore FILE --into-anchor`.",
        dir.display()
    )
}

fn print_restored(restored: &Restored, steps: &[String], out: Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(&json!({
            "backup": info_json(&restored.backup),
            "state_hash": hex(restored.state_hash),
            "next_steps": steps,
        }));
    }
    let mut table = info_table(&restored.backup);
    table.row(["new state hash", &hex(restored.state_hash)]);
    table.print(out)?;
    out.raw("\nNext steps:\n")?;
    steps.iter().zip(1..).try_for_each(|(step, number)| out.line(format!("{number}. {step}")))
}

fn info_json(info: &BackupInfo) -> Value {
    json!({
        "group_name": info.group_name,
        "group": hex(info.group),
        "revision": info.revision,
        "compact_revision": info.compact_revision,
        "keys": info.keys,
        "leases": info.leases,
        "bytes": info.bytes,
        "state_hash": hex(info.state_hash),
    })
}

fn info_table(info: &BackupInfo) -> Table {
    let mut table = Table::default();
    table.row(["group name", if info.group_name.is_empty() { "-" } else { &info.group_name }]);
    table.row(["group", &hex(info.group)]);
    table.row(["revision", &info.revision.to_string()]);
    table.row(["compact revision", &info.compact_revision.to_string()]);
    table.row(["keys", &info.keys.to_string()]);
    table.row(["leases", &info.leases.to_string()]);
    table.row(["size", &HumanBytes(info.bytes).to_string()]);
    table.row(["state hash", &hex(info.state_hash)]);
    table
}

/// Refuses a name for a backup before the long work begins.
fn check_target(file: &Path, may_replace: bool, advice: &str) -> Result<(), Failure> {
    let name = file.display();
    if file == Path::new("-") {
        return Err(Failure::usage("this command needs the name of a file, not -"));
    }
    let is_file = fs::symlink_metadata(file).ok().map(|found| found.is_file());
    if is_file == Some(false) || name.to_string().ends_with(std::path::is_separator) {
        return Err(Failure::usage(format!(
            "{name} is not a regular file: name the file to write"
        )));
    }
    if is_file.is_some() && !may_replace {
        return Err(Failure::usage(format!("{name} exists: {advice}")));
    }
    Ok(())
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn cannot(what: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::from(error).context(format!("cannot {what} {}", path.display()))
}

/// A directory that is removed again if this process has created it, and nothing was restored into
/// it.
struct NewDirectory<'a>(Option<&'a Path>);

impl<'a> NewDirectory<'a> {
    fn create(path: &'a Path) -> Result<Self, Failure> {
        if path.is_dir() {
            return Ok(Self(None));
        }
        let is_new = |it: &&Path| !it.as_os_str().is_empty() && !it.is_dir();
        let new: Vec<&Path> = path.ancestors().take_while(is_new).collect();
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .map_err(cannot("create", path))?;
        new.into_iter().map(directory_of).try_for_each(sync_directory)?;
        Ok(Self(Some(path)))
    }
}

impl Drop for NewDirectory<'_> {
    fn drop(&mut self) {
        // This fails for a directory that is not empty, as it should.
        let _ = self.0.map(fs::remove_dir);
    }
}

/// A backup under a temporary name, which only its owner can read. Dropping it deletes the file.
struct Draft(NamedTempFile);

impl Draft {
    fn create_in(dir: &Path) -> Result<Self, Failure> {
        let file = tempfile::Builder::new().prefix(".quorate-backup-").tempfile_in(dir);
        file.map(Self).map_err(|error| cannot("write into", dir)(error.kind().into()))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Lets `write` fill the file, syncs it, and reads it back.
    async fn fill(
        &self,
        write: impl AsyncFnOnce(&mut tokio::fs::File) -> Result<BackupInfo, Failure>,
    ) -> Result<BackupInfo, Failure> {
        let mut file = tokio::fs::File::from_std(self.0.as_file().try_clone()?);
        let bar = progress::bytes("writing the backup");
        let show = async || bar.set_position(self.0.as_file().metadata().map_or(0, |it| it.len()));
        let written = progress::track(&bar, write(&mut file), show).await?;
        file.sync_all().await.map_err(cannot("sync", self.path()))?;
        drop(bar);
        let _spinner = progress::spinner("verifying");
        if Backup::inspect(self.path()).await? != written {
            return Err(Failure::new(
                Exit::Failed,
                "the file differs from the backup that was sent",
            ));
        }
        Ok(written)
    }

    fn persist(self, file: &Path, may_replace: bool) -> Result<(), Failure> {
        let renamed =
            if may_replace { self.0.persist(file) } else { self.0.persist_noclobber(file) };
        renamed.map_err(|failed| cannot("write", file)(failed.error))?;
        sync_directory(directory_of(file))
    }
}

/// A new name survives a loss of power only after its directory is synced.
fn sync_directory(dir: &Path) -> Result<(), Failure> {
    if !cfg!(unix) {
        return Ok(()); // other systems cannot open a directory as a file
    }
    fs::File::open(dir).and_then(|it| it.sync_all()).map_err(cannot("sync", dir))
}
