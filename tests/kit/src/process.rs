//! Child processes that end with their test.

use crate::waiting::until;
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use std::fs::{self, File};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

/// A child process that is killed when it is dropped.
#[derive(Debug)]
pub struct ChildProcess {
    child: Child,
    log: Option<PathBuf>,
}

impl ChildProcess {
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        match command.spawn() {
            Ok(child) => Self { child, log: None },
            Err(error) => {
                panic!("{:?}: {error}. `.ci/run` lists the packages", command.get_program())
            }
        }
    }

    /// Appends the standard error to the file `log`, which is printed if the test fails.
    #[track_caller]
    pub fn with_log(command: &mut Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).expect("the log opens");
        let mut process = Self::spawn(command.stderr(file));
        process.log = Some(log.to_owned());
        process
    }

    pub fn log(&self) -> String {
        self.log.as_ref().and_then(|it| fs::read_to_string(it).ok()).unwrap_or_default()
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("the process exists");
    }

    /// Waits until the process has ended.
    pub async fn ended(&mut self) -> ExitStatus {
        until("the process ends", || self.child.try_wait().expect("it is a child")).await
    }
}

impl Deref for ChildProcess {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for ChildProcess {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(log) = self.log.as_ref().filter(|_| std::thread::panicking()) {
            eprintln!("---- {}\n{}", log.display(), self.log());
        }
    }
}
