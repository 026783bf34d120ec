//! Opens a data directory in a process of its own, so that a crash does not end the other tests.
//!
//! ```text
//! test ── spawns ──▶ this binary, which only runs [`opener_process`]: open, read everything, write, shut down
//!      ◀── @ lines ──  the result of each step, and the exit status
//! ```

use super::HEARTBEAT;
use futures::TryStreamExt;
use quorate::{Client, Error, KeyRange, Node};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// A user without rights.
const UNPRIVILEGED_USER: u32 = 65534;

/// The result of opening a directory in a process of its own.
#[derive(Debug)]
pub(crate) struct Opened {
    /// The lines of its output, without the leading `@`.
    pub(crate) lines: Vec<String>,
    /// The exit status and the error message, if the process has crashed.
    pub(crate) crash: Option<String>,
}

impl Opened {
    /// The rest of the first line that begins with `word`.
    pub(crate) fn said(&self, word: &str) -> Option<&str> {
        self.lines.iter().find_map(|line| line.strip_prefix(word)).map(str::trim)
    }
}

/// Opens `dir` as a group of one in a process of its own, which reads all keys under `k/` and compares their values
/// with [`value_of`].
pub(crate) fn open_elsewhere(dir: &Path) -> Opened {
    open_as(dir, None)
}

/// The same, as a user who may not write anywhere. Only root can switch to that user; other users keep their own
/// rights.
pub(crate) fn open_without_rights(dir: &Path) -> Opened {
    let is_root = tempfile::tempfile().unwrap().metadata().unwrap().uid() == 0;
    open_as(dir, is_root.then_some(UNPRIVILEGED_USER))
}

fn open_as(dir: &Path, user: Option<u32>) -> Opened {
    // Linux's path works for any user, even if the directory of the binary is not accessible to that user.
    let is_linux = cfg!(target_os = "linux");
    let program = if is_linux { "/proc/self/exe".into() } else { std::env::current_exe().unwrap() };
    let mut command = Command::new(program);
    command
        .args(["--exact", "kit::opener::opener_process", "--nocapture", "--quiet"])
        .env("QUORATE_TEST_OPEN", dir)
        .env("RUST_BACKTRACE", "0")
        .stdin(Stdio::null());
    if let Some(user) = user {
        command.uid(user).gid(user);
    }
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let lines: Vec<String> =
        text.lines().filter_map(|line| line.strip_prefix('@')).map(str::to_owned).collect();
    let crash = (!output.status.success()).then(|| {
        let noise = String::from_utf8_lossy(&output.stderr);
        let noise = noise.lines().chain(text.lines()).find(|line| {
            line.contains("ssert") || line.contains("panicked") || line.contains("error")
        });
        format!("{}: {}", output.status, noise.unwrap_or("no word"))
    });
    Opened { lines, crash }
}

/// The expected value of a key, so that any reader can detect a wrong one.
pub(crate) fn value_of(key: &[u8]) -> Vec<u8> {
    let mut value = b"value of ".to_vec();
    value.extend_from_slice(key);
    // Some values are too large to be stored next to their key.
    if key.ends_with(b"7") {
        value.extend(std::iter::repeat_n(b'.', 3000));
    }
    value
}

/// The keys of a test directory.
pub(crate) fn keys() -> impl Iterator<Item = String> {
    (0..40).map(|number| format!("k/{number:02}"))
}

/// Not a test: this runs in the separate process. It does nothing unless its environment variable is set.
#[test]
fn opener_process() {
    let Ok(dir) = std::env::var("QUORATE_TEST_OPEN") else { return };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(open_and_read(PathBuf::from(dir)));
}

fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("@{line}\n").as_bytes()).and_then(|()| out.flush()).unwrap();
}

fn say_error(what: &str, error: &Error) {
    say(&format!("{what} {:?} {error}", error.kind()));
}

async fn open_and_read(dir: PathBuf) {
    let builder = Node::builder(dir).heartbeat(HEARTBEAT);
    let started = tokio::time::timeout(Duration::from_secs(5), builder.solo()).await;
    let node = match started {
        Ok(Ok(node)) => node,
        Ok(Err(error)) => return say_error("refused", &error),
        Err(_) => return say("stuck at the start"),
    };
    say("started");
    let failed = match read_and_write(&node.client()).await {
        Ok(()) => None,
        Err(error) => {
            say_error("answered", &error);
            Some(tokio::time::timeout(Duration::from_secs(5), node.failed()).await)
        }
    };
    match failed {
        Some(Ok(cause)) => say_error("failed", &cause),
        Some(Err(_)) => say("alive all the same"),
        None => say("served"),
    }
    match node.shutdown().await {
        Ok(()) => say("down"),
        Err(error) => say_error("down", &error),
    }
}

async fn read_and_write(client: &Client) -> quorate::Result<()> {
    let wait = Duration::from_secs(5);
    let mut wrong = Vec::new();
    for key in keys() {
        let found = client.get(&key).timeout(wait).await?;
        if found.is_none_or(|found| found.value != value_of(key.as_bytes())) {
            wrong.push(key);
        }
    }
    let all = client.range(KeyRange::prefix("k/")).timeout(wait).stream();
    let all: Vec<_> = all.try_collect().await?;
    if all.len() != keys().count() || all.iter().any(|kv| kv.value != value_of(&kv.key)) {
        wrong.push("the range".to_owned());
    }
    if !wrong.is_empty() {
        say(&format!("wrong {wrong:?}"));
    }
    client.put("later", "written").timeout(wait).await?;
    Ok(())
}
