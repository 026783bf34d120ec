//! Finds, signals and reaps all descendants of this process.
//!
//! A process group would miss the descendants that leave it, as daemons and shells with job control do. So this process
//! becomes a *subreaper*: the kernel makes it the parent of each descendant whose own parent ends.

use crate::output::Output;
use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};
use tokio::time::Instant;

/// Positions after the name in /proc/PID/stat.
const PARENT_FIELD: usize = 1;
const GROUP_FIELD: usize = 2;
const POLL: Duration = Duration::from_millis(2);
/// A process that survives SIGKILL for this long is reported, and polled less often.
const REPORT_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Descendants {
    /// The children that are no part of the command: the witness, and those that this process had before, from a shell
    /// that has started it with `exec`.
    spared: Vec<Pid>,
}

impl Descendants {
    /// Call this before the first child is started.
    pub(super) fn adopt() -> io::Result<Self> {
        let own = process::getpid();
        // The ids in the /proc of another namespace would name other processes.
        let seen = fs::read_link("/proc/self").ok();
        if seen.and_then(|it| parse_pid(it.to_str()?)) != Some(own) {
            return Err(io::Error::other("/proc is not mounted for the namespace of this process"));
        }
        process::set_child_subreaper(Some(own))?;
        Ok(Self { spared: ProcessTree::read().children(own) })
    }

    pub(super) fn spare(&mut self, child: Pid) {
        self.spared.push(child);
    }

    /// Reaps all children that have ended. Returns the status of `child` if it is among them.
    pub(super) fn reap(&mut self, child: Option<Pid>) -> Option<WaitStatus> {
        let mut found = None;
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
            // A descendant can get this id next.
            self.spared.retain(|spared| *spared != pid);
            found = found.or((Some(pid) == child).then_some(status));
        }
        found
    }

    /// Sends `signal` to the descendants that are `chosen`, parents first, and returns them.
    pub(super) fn signal(&mut self, signal: Signal, chosen: impl Fn(Pid) -> bool) -> Vec<Pid> {
        let mut all = self.list();
        all.retain(|pid| chosen(*pid));
        for pid in &all {
            // The process may have ended meanwhile, or belong to another user. `kill` reports the second case.
            let _ = process::kill_process(*pid, signal);
        }
        all
    }

    pub(super) async fn ended(&mut self) {
        while !self.list().is_empty() {
            tokio::time::sleep(POLL * 5).await;
        }
    }

    /// Returns when no descendant is left, with the number of those that it has found at first. It repeats SIGKILL,
    /// because a process can fork before the signal reaches it.
    pub(super) async fn kill(&mut self, out: Output) -> usize {
        let (began, mut pause) = (Instant::now(), POLL);
        let found = self.signal(Signal::KILL, |_| true).len();
        while let Some(survivor) = self.signal(Signal::KILL, |_| true).first() {
            if pause == POLL && began.elapsed() > REPORT_AFTER {
                let pid = survivor.as_raw_nonzero();
                out.note(format!("process {pid} of the command cannot be killed: waiting for it"));
                pause = POLL * 100;
            }
            tokio::time::sleep(pause).await;
        }
        found
    }

    fn list(&mut self) -> Vec<Pid> {
        self.reap(None);
        let tree = ProcessTree::read();
        let mut all = tree.children(process::getpid());
        all.retain(|pid| !self.spared.contains(pid));
        let mut next = 0;
        while let Some(&parent) = all.get(next) {
            all.extend(tree.children(parent));
            next += 1;
        }
        all
    }
}

enum ProcessTree {
    /// The kernel lists the children of each thread, which is fast also on a host with many processes.
    Listed,
    /// The children of each process, from the parent ids of all processes.
    Scanned(HashMap<Pid, Vec<Pid>>),
}

impl ProcessTree {
    fn read() -> Self {
        if Path::new("/proc/thread-self/children").exists() { Self::Listed } else { Self::scan() }
    }

    fn scan() -> Self {
        let mut children = HashMap::<_, Vec<_>>::new();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(parse_pid) else { continue };
            if let Some(parent) = id_in_stat(&entry.path(), PARENT_FIELD) {
                children.entry(parent).or_default().push(pid);
            }
        }
        Self::Scanned(children)
    }

    fn children(&self, parent: Pid) -> Vec<Pid> {
        if let Self::Scanned(children) = self {
            return children.get(&parent).cloned().unwrap_or_default();
        }
        let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero()));
        let mut children = Vec::new();
        for thread in threads.into_iter().flatten().flatten() {
            let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            children.extend(list.split_whitespace().filter_map(parse_pid));
        }
        children
    }
}

/// `None` if the group was made outside the namespace of this process, and so has no id here.
pub(super) fn process_group_of(pid: Pid) -> Option<Pid> {
    id_in_stat(Path::new(&format!("/proc/{}", pid.as_raw_nonzero())), GROUP_FIELD)
}

/// Reads a field of the line `pid (name) state parent group ...`. The name can contain any character.
fn id_in_stat(process: &Path, field: usize) -> Option<Pid> {
    let stat = fs::read(process.join("stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    parse_pid(stat.rsplit_once(')')?.1.split_whitespace().nth(field)?)
}

pub(super) fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|pid| *pid > 0)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn both_ways_to_read_the_tree_find_a_child() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        for tree in [ProcessTree::read(), ProcessTree::scan()] {
            assert!(tree.children(process::getpid()).contains(&Pid::from_child(&child)));
        }
        child.wait().unwrap();
    }
}
