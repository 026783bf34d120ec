//! The metrics of the process, from Linux's `/proc`. Other systems get none.

use super::text::{write_head, write_sample};
use std::fs;

/// The unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// The number at `index` among the words that follow the last `label` in a file.
fn number(file: &str, label: &str, index: usize) -> Option<f64> {
    let text = fs::read_to_string(file).ok()?;
    text.rsplit_once(label)?.1.split_whitespace().nth(index)?.parse().ok()
}

pub(super) fn metrics() -> String {
    let memory = |label| Some(number("/proc/self/status", label, 0)? * 1024.0);
    // `field` is the number in proc(5). The name of the program is field 2, and ends with a bracket.
    let time = |field: usize| Some(number("/proc/self/stat", ")", field - 3)? / TICKS_PER_SECOND);
    let sum = |parts: [Option<f64>; 2]| parts.into_iter().sum::<Option<f64>>();
    let open = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
    #[rustfmt::skip]
    let rows = [
        ("process_resident_memory_bytes", "gauge", "Resident memory, with mapped files", memory("VmRSS:")),
        ("process_virtual_memory_bytes", "gauge", "The size of the address space", memory("VmSize:")),
        ("process_cpu_seconds_total", "counter", "Processor time", sum([time(14), time(15)])),
        ("process_start_time_seconds", "gauge", "The Unix time of the start", sum([number("/proc/stat", "btime", 0), time(22)])),
        ("process_open_fds", "gauge", "Open file descriptors", open),
        ("process_max_fds", "gauge", "The limit of file descriptors", number("/proc/self/limits", "Max open files", 0)),
    ];
    let mut text = String::new();
    for (name, kind, help, value) in rows {
        if let Some(value) = value {
            write_head(&mut text, name, kind, help);
            write_sample(&mut text, name, "", value);
        }
    }
    text
}
