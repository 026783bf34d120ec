//! The lines that a process writes for `checks.py`: `SECONDS EVENT FIELD...`.

use rustix::time::{ClockId, clock_gettime};

/// The seconds of the monotonic clock, which all processes of a machine share.
pub fn now() -> f64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Writes a line in one piece, so that a kill cannot cut it.
macro_rules! log {
    ($($text:tt)*) => {{
        let line = format!("{:.4} {}\n", $crate::report::now(), format_args!($($text)*));
        let _ = std::io::Write::write_all(&mut std::io::stdout(), line.as_bytes());
    }};
}
pub(crate) use log;
