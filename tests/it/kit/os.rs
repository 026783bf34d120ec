//! System calls that the standard library does not offer: forking, limits, and a clock that all processes of a
//! machine share.

#![expect(unsafe_code, reason = "functions of the C library, which take nothing but numbers")]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// A forked child that does not call `exec`. It keeps all file descriptors of its parent and does nothing. It ends when
/// this is dropped, or after a minute.
pub(crate) struct Forked(libc::pid_t);

impl Forked {
    pub(crate) fn new() -> Self {
        // SAFETY: other threads may hold locks, so the child calls nothing but functions that take none.
        match unsafe { libc::fork() } {
            0 => loop {
                // SAFETY: likewise.
                unsafe {
                    libc::alarm(60);
                    libc::pause();
                }
            },
            child => {
                assert!(child > 0, "{}", std::io::Error::last_os_error());
                Self(child)
            }
        }
    }
}

impl Drop for Forked {
    fn drop(&mut self) {
        // SAFETY: no memory is handed over, and the child is this process's own until it was waited for.
        unsafe {
            libc::kill(self.0, libc::SIGKILL);
            libc::waitpid(self.0, std::ptr::null_mut(), 0);
        }
    }
}

/// Nanoseconds of the monotonic clock, which is the same for all processes and keeps running while a process is
/// stopped.
pub(crate) fn clock() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: it writes into the variable that it is given.
    let read = unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    assert_eq!(read, 0, "{}", std::io::Error::last_os_error());
    u64::try_from(time.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap()
}

/// Sets the limit of open files of this process. Files that are open stay open, so with 0 no further one can be opened.
pub(crate) fn limit_open_files(count: u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: they read and write the variable that they are given.
    let set = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit);
        limit.rlim_cur = count as libc::rlim_t;
        libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit)
    };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}

/// If this process runs as root, it changes to an unprivileged user, because root has no limit of threads.
pub(crate) fn give_up_root() {
    // SAFETY: no memory is handed over.
    let set = unsafe { if libc::geteuid() == 0 { libc::setuid(65534) } else { 0 } };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}

/// Makes Linux refuse each further thread of this process, unless it runs as root.
pub(crate) fn forbid_new_threads() {
    let limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: it reads the variable that it is given.
    let set = unsafe { libc::setrlimit(libc::RLIMIT_NPROC, &raw const limit) };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}

/// How a child process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Well,
    Panicked,
    /// Killed by this signal: the child crashed or exceeded its time.
    Killed(i32),
}

/// Forks this process without `exec`. The child runs `work` and exits. It is killed after `patience`.
pub(crate) fn fork(patience: Duration, work: impl FnOnce()) -> libc::pid_t {
    // SAFETY: no memory is handed over. The child has one thread, and what it does is what the test is about.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "{}", std::io::Error::last_os_error());
    if child == 0 {
        // SAFETY: the default action of its signal ends the process.
        unsafe { libc::alarm(libc::c_uint::try_from(patience.as_secs()).unwrap()) };
        let done = catch_unwind(AssertUnwindSafe(work));
        // SAFETY: it does not return, and runs nothing of the parent's.
        unsafe { libc::_exit(i32::from(done.is_err())) }
    }
    child
}

/// Waits until a child has ended.
pub(crate) fn wait(child: libc::pid_t) -> Ended {
    let mut status = 0;
    // SAFETY: it writes into the variable that it is given.
    let waited = unsafe { libc::waitpid(child, &raw mut status, 0) };
    assert_eq!(waited, child, "{}", std::io::Error::last_os_error());
    match (libc::WIFEXITED(status), libc::WEXITSTATUS(status)) {
        (true, 0) => Ended::Well,
        (true, _) => Ended::Panicked,
        (false, _) => Ended::Killed(libc::WTERMSIG(status)),
    }
}
