//! How the process prints and ends: its failures, and the signals that ask it to end.

use std::io::Write;

/// Why the program ends with a failure.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The flags, the variables or the configuration file are wrong. Starting again does not help.
    Usage(String),
    Other(String),
}

impl From<quorate::Error> for Failure {
    fn from(error: quorate::Error) -> Self {
        match error.kind() {
            quorate::ErrorKind::InvalidInput => Self::Usage(error.to_string()),
            _ => Self::Other(error.to_string()),
        }
    }
}

/// Prints a line, and ignores errors, such as a pipe that `head` has closed.
pub(crate) fn print(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Begins to catch the signals that ask the process to end. The future completes when one has arrived.
#[cfg(unix)]
pub(crate) fn end_signal() -> Result<impl Future<Output = ()>, Failure> {
    use tokio::signal::unix::{SignalKind, signal};
    let catch = |kind| {
        signal(kind).map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))
    };
    let (mut terminate, mut interrupt) =
        (catch(SignalKind::terminate())?, catch(SignalKind::interrupt())?);
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

#[cfg(not(unix))]
pub(crate) fn end_signal() -> Result<impl Future<Output = ()>, Failure> {
    Ok(async { drop(tokio::signal::ctrl_c().await) })
}
