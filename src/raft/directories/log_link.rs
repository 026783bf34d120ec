//! The small file that ties a data directory and a separate log directory to each other. Both directories have a copy.
//!
//! It is text, so that an operator can read where the other directory was:
//!
//! ```text
//! quorate log link 1           the version of this format
//! crc32c 5d2a07c1              of all that follows
//! token 3f0c…                  random, drawn when the log directory is first used
//! starts 12
//! data "/var/lib/jobs"         for messages only
//! log /mnt/fast/jobs           the bytes of the path, up to the final line break
//! ```

use crate::error::Fault;
use crate::lmdb;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io, str};

const MAGIC: &str = "quorate log link ";
const VERSION: &str = "1";

/// The content of the link file, which pairs a data directory with its separate log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogLink {
    pub(super) token: u128,
    /// How often the member has started with both directories. An older copy of a directory has a lower number.
    pub(super) starts: u64,
    /// The path of the data directory at the last start, in quotes. It is used only in messages.
    pub(super) data: String,
    /// The log directory at the last start.
    pub(super) log_dir: PathBuf,
}

impl LogLink {
    pub(super) fn new(token: u128, starts: u64, data: &Path, log_dir: &Path) -> Self {
        Self { token, starts, data: format!("{data:?}"), log_dir: log_dir.to_owned() }
    }

    /// Reads the file, if it exists.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, Fault> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if is_absent(&error) => return Ok(None),
            Err(error) => return Err(lmdb::cannot("read", path)(error)),
        };
        let (path, mut rest) = (path.display(), &bytes[..]);
        let is_number = |text: &&str| text.parse::<u32>().is_ok();
        match line(&mut rest, MAGIC).filter(is_number) {
            Some(version) if version != VERSION => Err(Fault::format(format!(
                "{path} has format {version}, and this version of quorate supports {VERSION}: use the version that wrote it"
            ))),
            version => version.and_then(|_| Self::decode(rest)).map(Some).ok_or_else(|| {
                Fault::corrupt(format!(
                    "{path} is damaged: the file `raft` in the data directory and the file `OWNER` in the log directory of one \
                     member are equal, so copy the other one over it"
                ))
            }),
        }
    }

    /// Decodes the file's content after its first line. Returns `None` if it is malformed or its checksum is wrong.
    pub(crate) fn decode(mut rest: &[u8]) -> Option<Self> {
        let sum = u32::from_str_radix(line(&mut rest, "crc32c ")?, 16).ok()?;
        (sum == crc32c::crc32c(rest)).then_some(())?;
        let token = u128::from_str_radix(line(&mut rest, "token ")?, 16).ok()?;
        let starts = line(&mut rest, "starts ")?.parse().ok()?;
        let data = line(&mut rest, "data ")?.to_owned();
        let log_dir = OsStr::from_bytes(rest.strip_prefix(b"log ")?.strip_suffix(b"\n")?).into();
        Some(Self { token, starts, data, log_dir })
    }

    /// Creates or replaces the file atomically, and returns when it is on the disk.
    pub(super) fn write(&self, path: &Path) -> Result<(), Fault> {
        let Self { token, starts, data, log_dir } = self;
        let lines = format!("token {token:032x}\nstarts {starts}\ndata {data}\nlog ");
        let content = [lines.as_bytes(), log_dir.as_os_str().as_bytes(), b"\n"].concat();
        let head = format!("{MAGIC}{VERSION}\ncrc32c {:08x}\n", crc32c::crc32c(&content));
        lmdb::replace_file(path, &[head.as_bytes(), &content].concat())
    }
}

/// Takes the next line, and returns its text after `label`.
fn line<'a>(rest: &mut &'a [u8], label: &str) -> Option<&'a str> {
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let text = str::from_utf8(&rest[..end]).ok()?;
    *rest = &rest[end + 1..];
    text.strip_prefix(label)
}

/// Whether the error means that nothing exists at a path.
pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
