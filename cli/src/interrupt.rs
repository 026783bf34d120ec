//! Ends a command on a signal in a way that lets it delete its temporary files.

use crate::failure::Failure;

/// Drops `work` on SIGHUP, SIGINT or SIGTERM, so that its destructors run.
#[cfg(unix)]
pub(crate) async fn until_interrupted<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    use futures::stream::{FuturesUnordered, StreamExt};
    use tokio::signal::unix::{SignalKind, signal};
    // A handler for SIGHUP would undo `nohup`, so it is installed only if the signal is known not to be ignored.
    let hangup = SignalKind::hangup();
    let hangup = is_ignored(hangup.as_raw_value()).is_ok_and(|it| !it).then_some(hangup);
    let mut signals = FuturesUnordered::new();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
        let mut listener = signal(kind)?;
        signals.push(async move {
            listener.recv().await;
            kind.as_raw_value()
        });
    }
    tokio::select! {
        result = work => result,
        Some(signal) = signals.next() => Err(Failure::of_signal(signal)),
    }
}

#[cfg(not(unix))]
pub(crate) async fn until_interrupted<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    work.await
}

/// Whether this process ignores `signal`, as it does SIGHUP under `nohup`. Fails on other systems than Linux.
#[cfg(unix)]
pub(crate) fn is_ignored(signal: i32) -> std::io::Result<bool> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    Ok(mask.unwrap_or(0) & (1 << (signal - 1)) != 0)
}
