//! Turns errors of the file system and of LMDB into [`Fault`]s that name the file. If the cause is a full disk, the
//! fault says so.
//!
//! The system reports a full disk by one of three errors: no space is left, a quota is used up, or the file has reached
//! the largest size that the process may write. But if only a part of a write fits on the disk, LMDB reports EIO
//! instead. So after an EIO from LMDB, [`cause`] writes a small test file into LMDB's directory. If that write fails
//! with one of the three errors, the disk is full. Otherwise the EIO is reported as it is.

use crate::error::Fault;
use rustix::io::Errno;
use std::error::Error as _;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// The name that LMDB gives its data file.
pub(super) const DATA: &str = "data.mdb";
/// The name of a temporary test file. It is written after an EIO to find out whether the disk is full.
const PROBE: &str = "PROBE";
/// The size of the `PROBE` file. It equals LMDB's largest single write, so that the probe fails if such a write does
/// not fit on the disk.
const PROBE_BYTES: usize = 256 << 10;

/// Returns a function that turns an I/O error into a fault with the message "cannot {action} {path}".
pub(crate) fn cannot<'a>(action: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Fault + Copy {
    move |error| disk_fault(format!("cannot {action} {}", path.display()), path, error)
}

/// Turns an I/O error into a fault with the message `context`. If the disk is full, the message also says so, and gives
/// the free space of the file system of `path`. `path` need not exist. Pass an empty path if it is unknown.
pub(crate) fn disk_fault(context: String, path: &Path, error: io::Error) -> Fault {
    let text = match error.kind() {
        ErrorKind::StorageFull => format!("disk full: {context}{}", free_space(path)),
        ErrorKind::QuotaExceeded => format!("disk full by quota: {context}"),
        ErrorKind::FileTooLarge => {
            format!("disk full by the limit to the size of files (ulimit -f): {context}")
        }
        _ => context,
    };
    Fault::disk(text, error)
}

/// Whether the process or the system had no free file descriptor. Such a fault only means that a file could not be
/// opened: no write or sync has failed.
pub(crate) fn lacks_descriptors(fault: &Fault) -> bool {
    let error = fault.source().and_then(|source| source.downcast_ref::<io::Error>());
    matches!(error.and_then(Errno::from_io_error), Some(Errno::MFILE | Errno::NFILE))
}

/// Describes the free space on the file system of `path`, as text to append to an error message.
fn free_space(path: &Path) -> String {
    // Omit the free space in a simulation, which must be reproducible. The free space differs between runs, and error
    // messages are sent over the simulated network.
    #[cfg(feature = "sim")]
    if crate::sim::world().is_some() {
        return String::new();
    }
    let found = path.ancestors().find_map(|path| rustix::fs::statvfs(path).ok());
    found.map_or(String::new(), |found| match found.f_files > 0 && found.f_favail == 0 {
        true => ", and its file system can hold no more files".to_owned(),
        false => {
            let bytes = found.f_bavail.saturating_mul(found.f_frsize);
            format!(", and its file system has {bytes} bytes left")
        }
    })
}

/// Returns a function that turns an error of LMDB into a fault that names the file of the environment.
pub(crate) fn failed<T>(env: &heed::Env<T>) -> impl Fn(heed::Error) -> Fault {
    |error| lmdb_fault("write", &env.path().join(DATA), error)
}

/// The error of a callback that may fail with an error of LMDB or with a fault. The callback does not know the path of
/// LMDB's file, so [`Self::into_fault`] adds the path afterwards.
#[derive(Debug)]
pub(crate) enum Failure {
    Lmdb(heed::Error),
    Fault(Fault),
}

impl Failure {
    /// Converts this error into a fault. For an error of LMDB, the fault names the data file of `env`.
    pub(crate) fn into_fault<T>(self, env: &heed::Env<T>) -> Fault {
        match self {
            Self::Lmdb(error) => failed(env)(error),
            Self::Fault(fault) => fault,
        }
    }
}

impl From<heed::Error> for Failure {
    fn from(error: heed::Error) -> Self {
        Self::Lmdb(error)
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// Turns an error of LMDB into a fault of the right kind: a disk error, a damaged file, or an unknown format.
pub(super) fn lmdb_fault(action: &str, path: &Path, error: heed::Error) -> Fault {
    match error {
        heed::Error::Io(error) => cannot(action, path)(cause(path, error)),
        error => by_kind(format!("cannot {action} {}", path.display()), error),
    }
}

/// Like [`lmdb_fault`], for the opening of an environment. LMDB then creates robust mutexes, which
/// QEMU's user mode lacks. glibc ignores that on most processors, and musl reports it.
pub(super) fn open_fault(path: &Path, error: heed::Error) -> Fault {
    let is_unsupported =
        |error| matches!(Errno::from_io_error(error), Some(Errno::NOSYS | Errno::NOTSUP));
    match error {
        heed::Error::Io(error) if is_unsupported(&error) => {
            let context = format!(
                "cannot open {}: the system lacks a call that LMDB needs. Under an emulator such as \
                 QEMU, build the program with CFLAGS=-DMDB_USE_ROBUST=0, or for the host's own \
                 processor. Otherwise put the directory on a local disk",
                path.display()
            );
            Fault::disk(context, error)
        }
        error => lmdb_fault("open", path, error),
    }
}

impl From<heed::Error> for Fault {
    fn from(error: heed::Error) -> Self {
        by_kind("LMDB".to_owned(), error)
    }
}

fn by_kind(context: String, error: heed::Error) -> Fault {
    use heed::MdbError::{Corrupted, Invalid, MapFull, PageNotFound, VersionMismatch};
    match error {
        heed::Error::Mdb(Corrupted | PageNotFound | Invalid) | heed::Error::Decoding(_) => {
            Fault::damaged(format!("{context}: {error}"))
        }
        heed::Error::Mdb(VersionMismatch) => Fault::format(format!("{context}: {error}")),
        heed::Error::Io(error) => Fault::disk(context, error),
        heed::Error::Mdb(MapFull) => {
            Fault::disk("the state has reached its map_size: start with a larger one", error)
        }
        heed::Error::Mdb(_) | heed::Error::Encoding(_) | heed::Error::EnvAlreadyOpened => {
            Fault::disk(context, error)
        }
    }
}

/// If `error` is an EIO and a test write finds the disk full, returns the error of that write. Otherwise returns
/// `error`.
fn cause(path: &Path, error: io::Error) -> io::Error {
    if Errno::from_io_error(&error) != Some(Errno::IO) {
        return error;
    }
    let probe = path.with_file_name(PROBE);
    // Write non-zero bytes: some file systems do not store zeros, so a write of zeros could succeed on a full disk.
    let write = |mut file: File| file.write_all(&[0xa5; PROBE_BYTES]);
    let written = super::modes::create_file(&probe).and_then(write);
    let _ = fs::remove_file(&probe);
    let is_full = |error: &io::Error| {
        matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge
        )
    };
    written.err().filter(is_full).unwrap_or(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_full_error_names_the_file_and_the_limit_that_was_reached() {
        let dir = tempfile::tempdir().unwrap();
        // Neither the file nor its directory exists.
        let path = dir.path().join("raft/log-00000001");
        let text_of = |errno: Errno| cannot("write", &path)(errno.into()).to_string();
        let context = format!("cannot write {}", path.display());
        let text = text_of(Errno::NOSPC);
        assert!(text.starts_with(&format!("disk full: {context}, and its file system ")), "{text}");
        assert!(text.contains(" bytes left: No space left on device"), "{text}");
        let text = text_of(Errno::DQUOT);
        assert!(text.starts_with(&format!("disk full by quota: {context}: ")), "{text}");
        let text = text_of(Errno::FBIG);
        assert!(text.starts_with("disk full by the limit to the size of files"), "{text}");
        assert!(text.contains(&context), "{text}");
        let text = disk_fault("cannot write it".to_owned(), Path::new(""), Errno::NOSPC.into());
        assert!(text.to_string().starts_with("disk full: cannot write it: No space"), "{text}");
        for errno in [Errno::IO, Errno::ACCESS, Errno::ROFS] {
            let text = text_of(errno);
            assert!(text.starts_with(&format!("{context}: ")), "{text}");
        }
    }

    #[test]
    fn an_opening_without_robust_mutexes_names_the_flag_that_builds_lmdb_without_them() {
        let text_of =
            |errno: Errno| open_fault(Path::new(DATA), heed::Error::Io(errno.into())).to_string();
        for errno in [Errno::NOSYS, Errno::NOTSUP] {
            let text = text_of(errno);
            assert!(text.starts_with("cannot open data.mdb: "), "{text}");
            assert!(text.contains("CFLAGS=-DMDB_USE_ROBUST=0"), "{text}");
        }
        assert!(text_of(Errno::ACCESS).starts_with("cannot open data.mdb: Permission denied"));
    }

    #[test]
    fn an_io_error_on_a_disk_with_free_space_is_not_reported_as_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(DATA);
        let fault = lmdb_fault("write", &path, heed::Error::Io(Errno::IO.into()));
        let text = fault.to_string();
        assert!(text.starts_with(&format!("cannot write {}: ", path.display())), "{text}");
        assert!(!text.contains("disk full"), "{text}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "the probe is gone");
    }
}
