//! Decides what becomes of the file that `backup --force` is about to replace.
//!
//! If all members lose their disks, they found an empty group. Its nightly backups would replace
//! the only copies of the data, one after the other.

use crate::failure::Failure;
use crate::output::{Output, hex};
use quorate::admin::{Backup, BackupInfo};
use std::fs;
use std::path::{Path, PathBuf};

/// Renames `file`, unless the backup `new` makes it needless. The caller syncs the directory.
pub(super) async fn keep_unless_continued(
    file: &Path,
    new: &BackupInfo,
    out: Output,
) -> Result<(), Failure> {
    // An empty file has nothing to lose, and is what `mktemp` makes.
    if !fs::metadata(file).is_ok_and(|found| found.len() > 0) {
        return Ok(());
    }
    let (suffix, what) = match Backup::inspect(file).await {
        // Only the same id counts. The successor of a group in its anchor may lack the data, as
        // after `accept-loss` or the restore of an older backup.
        Ok(earlier) if earlier.group == new.group => {
            if earlier.revision <= new.revision {
                return Ok(());
            }
            (hex(earlier.group), "has a later revision than the group".to_owned())
        }
        Ok(earlier) => (hex(earlier.group), "is the backup of another group".to_owned()),
        // It may be another group's, in the format of a later version or with one damaged row.
        Err(error) => ("unknown".to_owned(), format!("cannot be verified ({error})")),
    };
    let kept = unused_name(file, &suffix);
    fs::rename(file, &kept).map_err(|error| {
        Failure::from(error).context(format!("cannot rename {}", file.display()))
    })?;
    out.note(format!("warning: {} {what}, and is kept as {}", file.display(), kept.display()));
    Ok(())
}

fn unused_name(file: &Path, suffix: &str) -> PathBuf {
    let first = file.with_added_extension(suffix);
    let mut name = first.clone();
    for number in 2u64.. {
        if fs::symlink_metadata(&name).is_err() {
            break;
        }
        name = first.with_added_extension(number.to_string());
    }
    name
}
