//! Functions of the C library that a simulation replaces: randomness, the clock, and all functions that change files.
//!
//! The linker prefers functions of the program to those of a shared library, so LMDB, the standard library and all
//! crates call the functions below. Outside of a simulation they do what the system does.
//!
//! ```text
//! getrandom, clock_gettime ──▶ the seed, and the simulated time
//! open pwrite fdatasync rename … ──▶ the system, and a notice to the simulated [disk](super::disk)
//! ```
//!
//! Invariant: for files outside of the simulated disk, nothing here allocates, locks or fails, except to examine the
//! path or the file descriptor.

#![allow(unsafe_code, reason = "functions of the C library are replaced")]
#![allow(clippy::missing_safety_doc, reason = "each is as safe as the one it replaces")]

use crate::dice::Dice;
use crate::disk;
use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

static RANDOM: Mutex<Option<Dice>> = Mutex::new(None);
/// The simulated time in nanoseconds, or 0 for the system clock.
static CLOCK: AtomicU64 = AtomicU64::new(0);

/// The time at which a simulation begins. It is not 0, so that durations can be subtracted. It is also before the
/// system's own time, so that a thread that waits for a lock with a timeout gives up at once: no other thread could
/// release the lock.
const BEGINNING: Duration = Duration::from_secs(100);

/// Makes `dice` the source of all randomness of this process.
pub fn take_over_randomness(dice: Dice) {
    *RANDOM.lock().unwrap() = Some(dice);
}

/// What a right wall clock shows at the simulated time `now`.
pub fn wall_time(now: Duration) -> std::time::SystemTime {
    std::time::UNIX_EPOCH + BEGINNING + now
}

/// Sets the simulated time.
pub fn set_clock(now: Duration) {
    CLOCK.store((BEGINNING + now).as_nanos() as u64, Ordering::Relaxed);
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: u32) -> isize {
    let mut random = RANDOM.lock().unwrap();
    let Some(dice) = random.as_mut() else {
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
    };
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&dice.next().to_be_bytes()[..chunk.len()]);
    }
    length as isize
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let now = Duration::from_nanos(CLOCK.load(Ordering::Relaxed));
    if now.is_zero() {
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int };
    }
    let time = unsafe { &mut *time };
    time.tv_sec = now.as_secs() as libc::time_t;
    time.tv_nsec = i64::from(now.subsec_nanos());
    0
}

/// Ends this process after so many seconds of real time.
pub fn end_after(seconds: u32) {
    unsafe { libc::alarm(seconds) };
}

/// Has large allocations come from fresh pages, which are zero already. LMDB allocates and clears two megabytes for each
/// environment. All threads share one heap that never shrinks, because only one of them runs at a time.
pub fn tune_allocator() {
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 1 << 30);
    }
}

/// Binds this process to one processor, so that its threads run one at a time and switch faster. A thread that is woken
/// then waits until the other one sleeps, instead of contending for a lock that the other one still holds.
pub fn stay_on(processor: usize) {
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    let batch = libc::sched_param { sched_priority: 0 };
    unsafe {
        libc::CPU_SET(processor, &mut set);
        // Without this permission the simulation is only slower.
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set);
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &batch);
    }
}

fn fail(error: c_int) -> isize {
    unsafe { *libc::__errno_location() = error };
    -1
}

/// The absolute path of an argument.
unsafe fn path(dir: c_int, name: *const c_char) -> PathBuf {
    let name = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()));
    if name.is_absolute() || dir == libc::AT_FDCWD {
        return name.to_owned();
    }
    match std::fs::read_link(format!("/proc/self/fd/{dir}")) {
        Ok(dir) => dir.join(name),
        Err(_) => name.to_owned(),
    }
}

unsafe fn open_at(dir: c_int, name: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    let open = || unsafe { libc::syscall(libc::SYS_openat, dir, name, flags, mode) as c_int };
    if !disk::is_on() {
        return open();
    }
    let path = unsafe { path(dir, name) };
    let change = match disk::before_open(&path, flags) {
        Ok(change) => change,
        Err(error) => return fail(error) as c_int,
    };
    let opened = open();
    if opened >= 0 {
        disk::opened(opened, &path, flags, change);
    }
    opened
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn open(name: *const c_char, flags: c_int, mut rest: ...) -> c_int {
    // The caller passes a mode only if it may create the file.
    let creates = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
    let mode = if creates { unsafe { rest.next_arg() } } else { 0 };
    unsafe { open_at(libc::AT_FDCWD, name, flags, mode) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn open64(name: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    unsafe { open_at(libc::AT_FDCWD, name, flags, mode) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn openat(
    dir: c_int,
    name: *const c_char,
    flags: c_int,
    mode: libc::mode_t,
) -> c_int {
    unsafe { open_at(dir, name, flags, mode) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn openat64(
    dir: c_int,
    name: *const c_char,
    flags: c_int,
    mode: libc::mode_t,
) -> c_int {
    unsafe { open_at(dir, name, flags, mode) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn close(file: c_int) -> c_int {
    if disk::is_on() {
        disk::closed(file);
    }
    unsafe { libc::syscall(libc::SYS_close, file) as c_int }
}

/// Writes, unless the simulated disk fails.
unsafe fn write_at(file: c_int, bytes: *const c_void, length: usize, at: Option<i64>) -> isize {
    let write = || unsafe {
        match at {
            Some(at) => libc::syscall(libc::SYS_pwrite64, file, bytes, length, at) as isize,
            None => libc::syscall(libc::SYS_write, file, bytes, length) as isize,
        }
    };
    if !disk::is_on() {
        return write();
    }
    let bytes = unsafe { std::slice::from_raw_parts(bytes.cast::<u8>(), length) };
    disk::write(file, bytes, at, write).unwrap_or_else(fail)
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(file: c_int, bytes: *const c_void, length: usize) -> isize {
    unsafe { write_at(file, bytes, length, None) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite(
    file: c_int,
    bytes: *const c_void,
    length: usize,
    at: i64,
) -> isize {
    unsafe { write_at(file, bytes, length, Some(at)) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite64(
    file: c_int,
    bytes: *const c_void,
    length: usize,
    at: i64,
) -> isize {
    unsafe { write_at(file, bytes, length, Some(at)) }
}

/// Writes several buffers, at `at` or at the position of the file.
unsafe fn write_all(
    file: c_int,
    parts: *const libc::iovec,
    count: c_int,
    at: Option<i64>,
) -> isize {
    let parts = unsafe { std::slice::from_raw_parts(parts, count as usize) };
    let mut written = 0;
    for part in parts {
        let at = at.map(|at| at + written as i64);
        let one = unsafe { write_at(file, part.iov_base, part.iov_len, at) };
        if one < 0 {
            return if written > 0 { written } else { one };
        }
        written += one;
        if (one as usize) < part.iov_len {
            break;
        }
    }
    written
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn writev(file: c_int, parts: *const libc::iovec, count: c_int) -> isize {
    unsafe { write_all(file, parts, count, None) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwritev(
    file: c_int,
    parts: *const libc::iovec,
    count: c_int,
    at: i64,
) -> isize {
    unsafe { write_all(file, parts, count, Some(at)) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwritev64(
    file: c_int,
    parts: *const libc::iovec,
    count: c_int,
    at: i64,
) -> isize {
    unsafe { write_all(file, parts, count, Some(at)) }
}

unsafe fn seek(file: c_int, offset: i64, whence: c_int) -> i64 {
    let at = unsafe { libc::syscall(libc::SYS_lseek, file, offset, whence) };
    if at >= 0 && disk::is_on() {
        disk::stands(file, at as usize);
    }
    at
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn lseek(file: c_int, offset: i64, whence: c_int) -> i64 {
    unsafe { seek(file, offset, whence) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn lseek64(file: c_int, offset: i64, whence: c_int) -> i64 {
    unsafe { seek(file, offset, whence) }
}

unsafe fn sync(file: c_int, system: libc::c_long) -> c_int {
    if disk::is_on() {
        match disk::sync(file) {
            disk::Synced::Elsewhere => {}
            disk::Synced::Here => return 0,
            disk::Synced::Failed(error) => return fail(error) as c_int,
        }
    }
    unsafe { libc::syscall(system, file) as c_int }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn fdatasync(file: c_int) -> c_int {
    unsafe { sync(file, libc::SYS_fdatasync) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn fsync(file: c_int) -> c_int {
    unsafe { sync(file, libc::SYS_fsync) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    let rename = || unsafe {
        let here = libc::AT_FDCWD;
        libc::syscall(libc::SYS_renameat2, here, from, here, to, 0) as c_int
    };
    if !disk::is_on() {
        return rename();
    }
    let paths = unsafe { (path(libc::AT_FDCWD, from), path(libc::AT_FDCWD, to)) };
    match disk::before_rename(&paths.0, &paths.1) {
        Ok(()) => rename(),
        Err(error) => fail(error) as c_int,
    }
}

unsafe fn unlink_at(dir: c_int, name: *const c_char, flags: c_int) -> c_int {
    if disk::is_on() {
        disk::before_unlink(&unsafe { path(dir, name) });
    }
    unsafe { libc::syscall(libc::SYS_unlinkat, dir, name, flags) as c_int }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn unlink(name: *const c_char) -> c_int {
    unsafe { unlink_at(libc::AT_FDCWD, name, 0) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn unlinkat(dir: c_int, name: *const c_char, flags: c_int) -> c_int {
    unsafe { unlink_at(dir, name, flags) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn rmdir(name: *const c_char) -> c_int {
    unsafe { unlink_at(libc::AT_FDCWD, name, libc::AT_REMOVEDIR) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn mkdir(name: *const c_char, mode: libc::mode_t) -> c_int {
    let made = unsafe { libc::syscall(libc::SYS_mkdirat, libc::AT_FDCWD, name, mode) as c_int };
    if made == 0 && disk::is_on() {
        disk::made_directory(&unsafe { path(libc::AT_FDCWD, name) });
    }
    made
}
