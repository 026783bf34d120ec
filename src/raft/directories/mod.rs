//! Finds the log of a member, in its data directory or in a *log directory* of its own, and refuses directories that do
//! not belong together. With a wrong or empty log the member would forget votes and acknowledged entries.
//!
//! ```text
//! data directory                                             log directory
//! raft        a directory with the log, or a link file ◀──▶  OWNER       the same link file
//! raft.new    the link file while it is being set up         raft-log/   the log
//! raft.move   `raft`, renamed by the operator                LOCK
//! raft.copy   the log while it moves in
//! ```
//!
//! The two [link files](log_link) pair the directories: both hold the same random token, and a count of the member's
//! starts. quorate 0.1.0 does not support log directories, but it refuses a data directory in which `raft` is a file,
//! so it cannot start with an empty log by mistake.
//!
//! To *move* the log, the operator renames `raft` to `raft.move` and changes the option `log_dir`. A changed option
//! alone never moves anything. To set up a new log directory or to move the log, the starting member takes these steps,
//! and syncs each before the next:
//!
//! ```text
//! to a log directory  raft.new ─▶ OWNER ─▶ raft-log/, with a copy ──▶ rename raft.new to raft ──┐
//! to the data directory                    raft.copy/, with a copy ─▶ rename raft.copy to raft ─┴▶ remove the old log
//! ```
//!
//! [`log_files`] copies and compares the files of a log.
//! [`retire`] empties the directories for a new member.
//!
//! Invariants
//! - A log is opened only after `raft` refers to it and `raft.move` is gone. So a start that is interrupted during
//!   these steps has appended nothing, and the next start can repeat them. It recognizes the half-prepared log
//!   directory by the token in `raft.new`.
//! - An old log is removed only after a comparison with its copy.
//! - Each start increments the count in `OWNER` first, and then in `raft`. So the count in `OWNER` equals that in
//!   `raft`, or is one higher. Any other difference means that one directory is an older copy.
//! - [`MemberDirectories::check`] changes nothing, and runs before every change to the directories.

mod log_files;
pub(crate) mod log_link;
pub(crate) mod private;
pub(crate) mod retire;

use super::identity::random_u128;
use crate::error::{Fault, Reason};
use crate::lmdb::{self, DirectoryLock, KnownFile};
use crate::mvcc::{Generations, Store};
use log_link::{LogLink, is_absent};
use std::fs;
use std::path::{self, Path, PathBuf};
use std::time::Duration;

const RAFT: &str = "raft";
const NEW: &str = "raft.new";
const MOVE: &str = "raft.move";
const COPY: &str = "raft.copy";
const OWNER: &str = "OWNER";
const FILES: &str = "raft-log";

/// The time limit for closing a state. Closing waits only for open readers, and there should be none.
const CLOSE_LIMIT: Duration = Duration::from_secs(10);
/// The last sentence of an error about a log that may be lost.
const IF_LOST: &str = "If it is lost and the other members are a majority, empty both directories, join as a new member, and replace this one. \
     If they are not, make a new group from another member or from a backup";

/// The data directory of a member, and its log directory if the options name one.
#[derive(Debug)]
pub(crate) struct MemberDirectories {
    data: PathBuf,
    /// The separate log directory, if any. The path is absolute, because the link files store it.
    log_dir: Option<PathBuf>,
}

/// Where the log is: `Inside` the data directory if `raft` (or `raft.move`) is a directory, `Outside` if it is a link
/// file.
#[derive(Debug)]
enum LogPlace {
    Inside,
    Outside(LogLink),
}

impl LogPlace {
    fn find(path: &Path) -> Result<Option<Self>, Fault> {
        match fs::symlink_metadata(path) {
            Ok(_) if path.is_file() => Ok(LogLink::read(path)?.map(Self::Outside)),
            // A symbolic link to an unmounted disk also counts as `Inside`. Opening the log then fails.
            Ok(_) => Ok(Some(Self::Inside)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(lmdb::cannot("read", path)(error)),
        }
    }
}

impl MemberDirectories {
    pub(crate) fn new(data: &Path, log_dir: Option<&Path>) -> Result<Self, Fault> {
        let Some(given) = log_dir else { return Ok(Self { data: data.to_owned(), log_dir: None }) };
        if given.as_os_str().is_empty() {
            return Err(refusal(
                "log_dir is empty: name a directory, or leave the option out".into(),
            ));
        }
        let (real, log_dir) = (resolve(data)?, resolve(given)?);
        let is_reserved =
            [RAFT, NEW, MOVE, COPY].iter().any(|it| log_dir.starts_with(real.join(it)));
        if log_dir == real || is_reserved || real.starts_with(log_dir.join(FILES)) {
            return Err(refusal(format!(
                "log_dir {} overlaps with the files of the data directory {}: name another directory, or leave the option out",
                given.display(),
                data.display()
            )));
        }
        Ok(Self { data: data.to_owned(), log_dir: Some(log_dir) })
    }

    pub(crate) fn log_dir(&self) -> Option<&Path> {
        self.log_dir.as_deref()
    }

    /// The directory of the log's files: `raft-log` in `log_dir` if that option is set, otherwise `raft` in `data`.
    fn files(&self) -> PathBuf {
        self.log_dir.as_ref().map_or_else(|| self.data.join(RAFT), |log_dir| log_dir.join(FILES))
    }

    /// During a move of the log, the directory that its files are moved from.
    fn old_files(&self, old: &LogPlace) -> PathBuf {
        match old {
            LogPlace::Inside => self.data.join(MOVE),
            LogPlace::Outside(link) => link.log_dir.join(FILES),
        }
    }

    /// The places of the logs that `raft` and `raft.move` refer to. Each is `None` if that name does not exist.
    fn places(&self) -> Result<(Option<LogPlace>, Option<LogPlace>), Fault> {
        Ok((LogPlace::find(&self.data.join(RAFT))?, LogPlace::find(&self.data.join(MOVE))?))
    }

    /// Fails unless a member can start with these directories. Needs no lock.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        if self.data.join(FILES).is_dir()
            && let Ok(Some(owner)) = LogLink::read(&self.data.join(OWNER))
        {
            return Err(refusal(format!(
                "{} is a log directory, and not a data directory: pass it as log_dir, with the data directory {}",
                self.data.display(),
                owner.data
            )));
        }
        match self.places()? {
            (Some(place), old) => {
                self.check_place(&place)?;
                old.map_or(Ok(()), |old| self.check_moved(&old))
            }
            (None, Some(old)) => self.check_movable(&old).and_then(|()| self.check_unused(true)),
            (None, None) => self.check_unused(false),
        }
    }

    /// Checks that the option `log_dir` agrees with `place`, the location of the log that the data directory records.
    fn check_place(&self, place: &LogPlace) -> Result<(), Fault> {
        let data = self.data.display();
        let to_move =
            format!("To move the log, rename {RAFT} to {MOVE} in the data directory first");
        match (place, &self.log_dir) {
            (LogPlace::Inside, None) => Ok(()),
            (LogPlace::Outside(link), Some(log_dir)) => self.check_pair(link, log_dir),
            (LogPlace::Inside, Some(log_dir)) => Err(refusal(format!(
                "the log of {data} is in that directory, and not in {}: leave log_dir out. {to_move}",
                log_dir.display()
            ))),
            (LogPlace::Outside(link), None) => Err(refusal(format!(
                "the log of {data} is in a directory of its own, last at {}: set log_dir to that directory. {to_move}",
                link.log_dir.display()
            ))),
        }
    }

    /// Checks that `log_dir` has the log to which the data directory's `link` refers.
    fn check_pair(&self, link: &LogLink, log_dir: &Path) -> Result<(), Fault> {
        let (data, log, last) = (self.data.display(), log_dir.display(), link.log_dir.display());
        let find = format!(
            "mount the volume of the log, or correct log_dir, which was {last} at the last start"
        );
        let files = log_dir.join(FILES);
        let why = match LogLink::read(&log_dir.join(OWNER))? {
            None => format!("{log} does not have the log of {data}: {find}"),
            Some(owner) if owner.token != link.token => format!(
                "{log} has the log of another member, whose data directory was {}, and not that of {data}: {find}",
                owner.data
            ),
            Some(owner) if owner.starts < link.starts => {
                format!("{log} is an older copy of the log of {data}: {find}")
            }
            Some(owner) if owner.starts - link.starts > 1 => format!(
                "{data} is an older copy of the data directory of the log in {log}: use the current one, last at {}",
                owner.data
            ),
            // The first start creates a log file before it sets `starts` to 1. So if there is none, the log was lost.
            Some(owner) if owner.starts > 0 && !log_files::has_log(&files)? => {
                format!("{} has lost the log of {data}: put its files back", files.display())
            }
            Some(_) => return Ok(()),
        };
        Err(refusal(format!("{why}. {IF_LOST}")))
    }

    /// Checks that no other member uses the log directory. If `is_move` is set, the directory may contain the files
    /// from an interrupted copy of this member's log.
    fn check_unused(&self, is_move: bool) -> Result<(), Fault> {
        let Some(log_dir) = &self.log_dir else { return Ok(()) };
        let (data, log) = (self.data.display(), log_dir.display());
        let Some(owner) = LogLink::read(&log_dir.join(OWNER))? else {
            let found = [FILES, RAFT, MOVE, "CURRENT"].iter().any(|it| log_dir.join(it).exists());
            if found || log_files::has_log(log_dir)? {
                return Err(refusal(format!(
                    "log_dir {log} has the log or the data of another member: give the log a directory of its own"
                )));
            }
            return Ok(());
        };
        let is_own = self.pending_token()? == Some(owner.token) && owner.starts == 0;
        if is_own && (is_move || !log_files::has_log(&self.files())?) {
            return Ok(());
        }
        Err(refusal(format!(
            "{log} has the log of a member whose data directory was {}, and {data} is not that member: mount the volume of \
             the data, or correct the paths. If {data} is meant to be a new member, or has a restored backup, give it an \
             empty log directory",
            owner.data
        )))
    }

    /// The token in `raft.new`, if an earlier start was interrupted while it set up the log
    /// directory.
    fn pending_token(&self) -> Result<Option<u128>, Fault> {
        Ok(LogLink::read(&self.data.join(NEW))?.map(|link| link.token))
    }

    /// Checks that the log to be moved exists, and that the options name a different location for it.
    fn check_movable(&self, old: &LogPlace) -> Result<(), Fault> {
        let (files, asking) = (self.old_files(old), self.data.join(MOVE));
        let old_dir = match old {
            LogPlace::Inside => None,
            LogPlace::Outside(link) => {
                self.check_pair(link, &link.log_dir).map_err(|fault| {
                    refusal(format!(
                        "{} cannot be moved, so rename it back to {RAFT}: {fault}",
                        asking.display()
                    ))
                })?;
                Some(&link.log_dir)
            }
        };
        let why = if old_dir == self.log_dir.as_ref() {
            "the options name the place where it is: change log_dir".to_owned()
        } else if self.log_dir.as_ref().is_some_and(|new| new.starts_with(&files)) {
            format!("log_dir is inside {}, which the move deletes: change log_dir", files.display())
        } else if !log_files::has_log(&files)? {
            format!("{} has no log: put its files back", files.display())
        } else {
            return Ok(());
        };
        let asking = asking.display();
        Err(refusal(format!(
            "{asking} asks to move the log, but {why}, or rename it back to {RAFT}"
        )))
    }

    /// Checks that the `old` log can be deleted: the current log must be a complete copy of it.
    fn check_moved(&self, old: &LogPlace) -> Result<(), Fault> {
        if log_files::is_copied(&self.old_files(old), &self.files())? {
            return Ok(());
        }
        Err(refusal(format!(
            "{} has both {RAFT} and {MOVE}, and the first is not a new copy of the second: keep the one with which the \
             member ran last under the name {RAFT}, and take the other one out of the directory",
            self.data.display()
        )))
    }

    /// Refuses a data directory whose state has applied entries, but which has neither `raft` nor `raft.move`: its log
    /// is lost. Call this before a new log directory is set up for it. The caller holds the lock of the data directory.
    pub(crate) fn check_log_is_not_lost(&self, map_bytes: usize) -> Result<(), Fault> {
        let (None, None) = self.places()? else { return Ok(()) };
        let Some(state) = Generations::find_current(&self.data)? else { return Ok(()) };
        if Generations::untrusted(&self.data)?.is_none() {
            let store = Store::open(&state, map_bytes)?;
            let applied = store.view().map(|view| view.applied());
            store.close(CLOSE_LIMIT);
            if applied?.is_none() {
                return Ok(());
            }
        }
        Err(Fault::corrupt(format!(
            "{} has a state, and has lost the log that led to it: put {RAFT} back, or {MOVE} to move the log. {IF_LOST}",
            self.data.display()
        )))
    }

    /// Sets up a new log directory and moves the log, if either is needed. Returns the directory of the log's files, or
    /// `None` if the log is in the data directory. The caller must hold the locks of both directories.
    pub(crate) fn prepare(&self) -> Result<Option<PathBuf>, Fault> {
        self.check()?;
        let (place, old) = self.places()?;
        let old_files = old.as_ref().map(|old| self.old_files(old));
        let old_dir = old.as_ref().map(Self::old_log_dir).transpose()?.flatten();
        let _lock = old_dir.map(DirectoryLock::take).transpose()?;
        match (place, &self.log_dir, &old_files) {
            (None, Some(log_dir), from) => self.set_up(log_dir, from.as_deref())?,
            (None, None, Some(from)) => {
                log_files::copy(from, &self.data.join(COPY))?;
                log_files::rename(&self.data.join(COPY), &self.data.join(RAFT))?;
            }
            (Some(LogPlace::Inside) | None, _, None) => {}
            // An earlier start may have crashed between the rename to `raft` and the sync of the directory, so sync
            // now.
            (Some(_), _, _) => lmdb::sync_existing_names(&self.data)?,
        }
        if let Some(old) = &old {
            self.check_moved(old)?;
            if let Some(old_dir) = old_dir {
                log_files::remove(&old_dir.join(FILES))?;
                log_files::remove(&old_dir.join(OWNER))?;
            }
            log_files::remove(&self.data.join(MOVE))?;
        }
        Ok(self.log_dir.is_some().then(|| self.files()))
    }

    /// The log directory that the log is moved out of. `None` if the old log is in the data directory, or if the old
    /// log directory no longer belongs to this member.
    fn old_log_dir(old: &LogPlace) -> Result<Option<&Path>, Fault> {
        let LogPlace::Outside(link) = old else { return Ok(None) };
        let owner = LogLink::read(&link.log_dir.join(OWNER))?;
        Ok(owner.filter(|owner| owner.token == link.token).map(|_| link.log_dir.as_path()))
    }

    /// Pairs `log_dir` with the data directory by writing both link files. If `from` is given, copies the log from
    /// there.
    fn set_up(&self, log_dir: &Path, from: Option<&Path>) -> Result<(), Fault> {
        let token = self.pending_token()?.unwrap_or_else(random_u128);
        let link = LogLink::new(token, 0, &resolve(&self.data)?, log_dir);
        link.write(&self.data.join(NEW))?;
        link.write(&log_dir.join(OWNER))?;
        match from {
            Some(from) => log_files::copy(from, &self.files())?,
            None => lmdb::make_directory(&self.files())?,
        }
        log_files::rename(&self.data.join(NEW), &self.data.join(RAFT))
    }

    /// Increments the count of starts in both link files, and records the current paths. Call this before the member
    /// writes entries or votes, so that any directory copy without those writes has a lower count and is seen as
    /// outdated.
    pub(crate) fn count_start(&self) -> Result<(), Fault> {
        let Some(log_dir) = &self.log_dir else { return Ok(()) };
        let Some(last) = LogLink::read(&self.data.join(RAFT))? else { return Ok(()) };
        let link =
            LogLink::new(last.token, last.starts.saturating_add(1), &resolve(&self.data)?, log_dir);
        match link.write(&log_dir.join(OWNER)).and_then(|()| link.write(&self.data.join(RAFT))) {
            // Tolerate a failed write: a member must be able to start on a full disk, so that clients can delete keys.
            // But fail if `log_dir` has changed. A copy of the log may remain at the old path, and later starts refuse
            // that copy only if the count of starts has been incremented.
            Err(error) if last.log_dir == *log_dir => {
                tracing::warn!(%error, "this start is not counted, so an older copy of the log directory may go unnoticed");
                Ok(())
            }
            counted => counted,
        }
    }

    /// Finds the directory that holds the log's files, so that they can be read without starting the member. Returns
    /// `None` if there is no log.
    pub(crate) fn existing_files(&self) -> Result<Option<PathBuf>, Fault> {
        match self.places()? {
            (None, Some(_)) => Err(refusal(format!(
                "the log of {} is about to be moved: rename {MOVE} back to {RAFT}, and name the log directory that it had",
                self.data.display()
            ))),
            (None, None) => {
                // There is no log. Run `check` without `log_dir` anyway, to fail if a log directory was passed as
                // `data`.
                Self { data: self.data.clone(), log_dir: None }.check().map(|()| None)
            }
            (Some(_), _) => {
                self.check()?;
                Ok(log_files::has_log(&self.files())?.then(|| self.files()))
            }
        }
    }
}

/// The extra files that must keep existing if a member uses a log directory: both link files, and that directory's lock
/// file.
pub(crate) fn known_files(data: &Path, log_dir: &Path) -> [KnownFile; 3] {
    let (link, owner) = (data.join(RAFT), log_dir.join(OWNER));
    [KnownFile::any_at(&link), KnownFile::any_at(&owner), KnownFile::lock_of(log_dir)]
}

/// The absolute path of a directory. Symbolic links are resolved in the leading part of the path that already exists.
fn resolve(dir: &Path) -> Result<PathBuf, Fault> {
    let absolute = path::absolute(dir).map_err(lmdb::cannot("find the directory", dir))?;
    let real = absolute.ancestors().find_map(|above| {
        let (real, rest) = (above.canonicalize().ok()?, absolute.strip_prefix(above).ok()?);
        Some(real.components().chain(rest.components()).collect())
    });
    Ok(real.unwrap_or(absolute))
}

pub(crate) fn refusal(detail: String) -> Fault {
    Fault::from_reason(Reason::BadOption { detail })
}
