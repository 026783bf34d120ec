//! Measures the physical limits of the machine, in the same run as a comparison.
//!
//! Results mean little without them: a put waits for the disk and the network, whose speed differs by a factor of a
//! hundred between machines. The limits show what a store could reach at best, and whether the machines of two reports
//! are comparable.
//!
//! ```text
//! fdatasync      one write in place, then a sync                the time of a put by a single caller
//! batched        256 small records, then one fdatasync          the throughput that many callers can share
//! loopback       64 bytes there and back                        the cost of a call to another process
//! copy           64 MiB from memory to memory                   the cost of large values
//! ```
//!
//! Each limit is measured for a fixed time, so that a slow disk makes the result less accurate and not the run longer.
//! The measurements use plain system calls without a runtime, so that they contain no cost of the software that is
//! compared.

use crate::report::{Limits, Machine};
use crate::store::Result;
use std::fs::{self, File};
use std::hint::black_box;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

const PAGE_BYTES: usize = 4096;
/// The size of the file that is written in place: too large for a disk to merge the writes, and small enough to
/// allocate quickly.
const FILE_PAGES: u64 = 4096;
const RECORD_BYTES: usize = 300;
const BATCH_RECORDS: usize = 256;
/// The size at which the appended file is truncated, so that a fast disk does not become full.
const APPENDED_BYTES_MAX: u64 = 64 << 20;
const MESSAGE_BYTES: usize = 64;
const COPY_BYTES: usize = 64 << 20;

/// Measures all limits, with the disk of `dir`. Takes less than 2 seconds if `quick` is set, otherwise less than 10.
pub(crate) fn measure(dir: &Path, quick: bool) -> Result<Limits> {
    let time = Duration::from_millis(if quick { 350 } else { 2000 });
    let syncs = sync_in_place(dir, time)?;
    let trips = loopback(time)?;
    let copies = copy(time);
    Ok(Limits {
        fdatasync_p50_us: percentile(&syncs, 0.5),
        fdatasync_p99_us: percentile(&syncs, 0.99),
        batched_records_per_second: append_batches(dir, time)?,
        loopback_p50_us: percentile(&trips, 0.5),
        copy_bytes_per_second: COPY_BYTES as f64 / (percentile(&copies, 0.5) / 1e6),
    })
}

/// Prints the limits as a table.
pub(crate) fn print(limits: &Limits) {
    println!("limits of this machine");
    for (name, value) in table(limits) {
        println!("  {name:<42} {value:>14}");
    }
}

/// Describes the machine, and the file system of `dir`. Unknown values are empty or 0.
pub(crate) fn machine(dir: &Path) -> Machine {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    Machine {
        cpu: field(&read("/proc/cpuinfo"), "model name").unwrap_or(std::env::consts::ARCH).into(),
        cores: std::thread::available_parallelism().map_or(0, |cores| cores.get() as u32),
        memory_bytes: field(&read("/proc/meminfo"), "MemTotal")
            .and_then(|value| value.strip_suffix(" kB")?.parse::<u64>().ok())
            .map_or(0, |kib| kib * 1024),
        kernel: read("/proc/sys/kernel/osrelease").trim().into(),
        file_system: fs::canonicalize(dir)
            .ok()
            .and_then(|dir| file_system(&read("/proc/self/mountinfo"), &dir))
            .unwrap_or_default(),
    }
}

/// Times single writes in place, each with an `fdatasync`, in microseconds and in increasing order.
fn sync_in_place(dir: &Path, time: Duration) -> Result<Vec<f64>> {
    let mut file = tempfile::tempfile_in(dir)?;
    // Write the whole file first: the first write to a reserved block also changes metadata, which would be synced too.
    for _ in 0..FILE_PAGES {
        file.write_all(&[1; PAGE_BYTES])?;
    }
    file.sync_all()?;
    let mut page = 0;
    sample(time, || {
        file.write_all_at(&[page as u8; PAGE_BYTES], page % FILE_PAGES * PAGE_BYTES as u64)?;
        file.sync_data()?;
        page += 1;
        Ok(())
    })
}

/// Appends batches of 256 records with one `fdatasync` each. Returns the records per second.
fn append_batches(dir: &Path, time: Duration) -> Result<f64> {
    let file = tempfile::tempfile_in(dir)?;
    let batch = [2; RECORD_BYTES * BATCH_RECORDS];
    let (mut end, mut batches, mut spent) = (0, 0, Duration::ZERO);
    let began = Instant::now();
    while began.elapsed() < time || batches == 0 {
        if end + batch.len() as u64 > APPENDED_BYTES_MAX {
            begin_again(&file)?;
            end = 0;
        }
        let before = Instant::now();
        file.write_all_at(&batch, end)?;
        file.sync_data()?;
        spent += before.elapsed();
        batches += 1;
        end += batch.len() as u64;
    }
    Ok((batches * BATCH_RECORDS) as f64 / spent.as_secs_f64())
}

/// Truncates the file and syncs it, so that this cost is not part of the next measurement.
fn begin_again(file: &File) -> Result {
    file.set_len(0)?;
    file.sync_all()?;
    Ok(())
}

/// Times round trips between two threads, in microseconds and in increasing order.
fn loopback(time: Duration) -> Result<Vec<f64>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let echo = std::thread::spawn(move || answer(far));
    let mut message = [3; MESSAGE_BYTES];
    let trips = sample(time, || {
        near.write_all(&message)?;
        near.read_exact(&mut message)?;
        Ok(())
    });
    // Closing the connection ends the other thread.
    drop(near);
    echo.join().map_err(|_| "the echoing thread panicked")?;
    trips
}

/// Sends back all data until the connection is closed.
fn answer(mut stream: TcpStream) {
    let mut message = [0; MESSAGE_BYTES];
    while stream.read_exact(&mut message).is_ok() && stream.write_all(&message).is_ok() {}
}

/// Times copies of 64 MiB, in microseconds and in increasing order.
fn copy(time: Duration) -> Vec<f64> {
    let from = vec![4_u8; COPY_BYTES];
    // Fill the target first, because the first write to a page is slower.
    let mut to = vec![5_u8; COPY_BYTES];
    sample(time, || {
        to.copy_from_slice(black_box(&from));
        black_box(&mut to);
        Ok(())
    })
    .expect("copying in memory does not fail")
}

/// Repeats an operation for some time, at least once. Returns the times in microseconds, in increasing order.
fn sample(time: Duration, mut turn: impl FnMut() -> Result) -> Result<Vec<f64>> {
    let mut times = Vec::new();
    let began = Instant::now();
    while began.elapsed() < time || times.is_empty() {
        let before = Instant::now();
        turn()?;
        times.push(before.elapsed().as_secs_f64() * 1e6);
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

/// A percentile of sorted times: the smallest time that the given share of all times does not exceed.
fn percentile(rising: &[f64], share: f64) -> f64 {
    let rank = (rising.len() as f64 * share).ceil() as usize;
    rising.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

fn table(limits: &Limits) -> [(&'static str, String); 5] {
    [
        ("4 KiB in place and fdatasync, median", format!("{:.0} µs", limits.fdatasync_p50_us)),
        ("4 KiB in place and fdatasync, 99 %", format!("{:.0} µs", limits.fdatasync_p99_us)),
        (
            "300 B appended, fdatasync for each 256",
            format!("{:.0} /s", limits.batched_records_per_second),
        ),
        ("64 B over loopback and back, median", format!("{:.1} µs", limits.loopback_p50_us)),
        (
            "copying 64 MiB in memory",
            format!("{:.1} GiB/s", limits.copy_bytes_per_second / f64::from(1 << 30)),
        ),
    ]
}

/// The value of the first line `name : value` of a file in `/proc`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let (found, value) = line.split_once(':')?;
        (found.trim() == name).then_some(value.trim())
    })
}

/// The type of the file system that contains a directory, from the text of `mountinfo`.
///
/// The device number would be simpler, but on btrfs and overlays `stat` returns a different one.
fn file_system(mounts: &str, dir: &Path) -> Option<String> {
    mounts
        .lines()
        .filter_map(|line| {
            // 36 35 98:0 /root /mount/point options optional… - type source options
            let (before, after) = line.split_once(" - ")?;
            let point = unescape(before.split(' ').nth(4)?);
            let depth = Path::new(&point).components().count();
            dir.starts_with(&point).then_some((depth, after.split(' ').next()?))
        })
        // If several mounts have the same path, the last one hides the others.
        .max_by_key(|(depth, _)| *depth)
        .map(|(_, kind)| kind.to_string())
}

/// Replaces escapes like `\040`, which `mountinfo` uses for spaces.
fn unescape(point: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(point.to_string(), |point, (escape, plain)| point.replace(escape, plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_are_measured_within_their_time() {
        let dir = tempfile::tempdir().unwrap();
        let began = Instant::now();
        let limits = measure(dir.path(), true).unwrap();
        // A generous limit, because a busy disk may take long to allocate the file.
        assert!(began.elapsed() < Duration::from_secs(20));
        for (name, value) in [
            ("fdatasync p50", limits.fdatasync_p50_us),
            ("batched", limits.batched_records_per_second),
            ("loopback", limits.loopback_p50_us),
            ("copy", limits.copy_bytes_per_second),
        ] {
            assert!(value.is_finite() && value > 0.0, "{name} is {value}");
        }
        assert!(limits.fdatasync_p50_us <= limits.fdatasync_p99_us);
        assert!(
            fs::read_dir(dir.path()).unwrap().next().is_none(),
            "the measurement has left a file"
        );
        print(&limits);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "it reads /proc")]
    fn the_machine_is_described() {
        let dir = tempfile::tempdir().unwrap();
        let machine = machine(dir.path());
        println!("{machine:?}");
        assert!(machine.cores > 0 && machine.memory_bytes > 0);
        assert!(!machine.cpu.is_empty() && !machine.kernel.is_empty());
        assert!(!machine.file_system.is_empty());
    }

    #[test]
    fn the_deepest_and_last_mount_names_the_file_system() {
        let mounts = "\
            1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
            2 1 0:5 / /data rw shared:1 - xfs /dev/sdb rw\n\
            3 1 0:6 / /data rw - btrfs /dev/sdc rw\n\
            4 1 0:7 / /with\\040space rw - tmpfs none rw\n";
        let of = |dir: &str| file_system(mounts, Path::new(dir));
        assert_eq!(of("/home"), Some("ext4".into()));
        assert_eq!(of("/data/group"), Some("btrfs".into()));
        assert_eq!(of("/database"), Some("ext4".into()));
        assert_eq!(of("/with space/x"), Some("tmpfs".into()));
        assert_eq!(file_system("", Path::new("/")), None);
    }

    #[test]
    fn a_percentile_is_one_of_the_samples() {
        let hundred: Vec<f64> = (1..=100).map(f64::from).collect();
        assert_eq!(percentile(&hundred, 0.5), 50.0);
        assert_eq!(percentile(&hundred, 0.99), 99.0);
        assert_eq!(percentile(&[7.0], 0.99), 7.0);
        assert_eq!(percentile(&[], 0.5), 0.0);
    }
}
