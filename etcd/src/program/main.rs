//! The program `quorate-etcd`: a member of a quorate group that takes etcd's flags, and serves etcd's API.

mod copy;
mod flags;
mod member;
mod settings;
mod tls;
mod urls;

use flags::Flags;
use std::io::Write;
use std::process::ExitCode;

/// Why the program ends with a failure.
#[derive(Debug)]
enum Failure {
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

fn main() -> ExitCode {
    let (text, code) = match run() {
        Ok(()) => return ExitCode::SUCCESS,
        Err(Failure::Usage(text)) => (text, 2),
        Err(Failure::Other(text)) => (text, 1),
    };
    // If the error output is closed, the exit code still tells.
    let _ = writeln!(std::io::stderr(), "quorate-etcd: {text}");
    ExitCode::from(code)
}

fn run() -> Result<(), Failure> {
    let not_text = |argument| Failure::Usage(format!("the argument {argument:?} is not UTF-8"));
    let arguments =
        std::env::args_os().skip(1).map(|argument| argument.into_string().map_err(not_text));
    let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
    let has = |names: &[&str]| {
        arguments
            .iter()
            .any(|it| it.starts_with('-') && names.contains(&it.trim_start_matches('-')))
    };
    let is_copy = arguments.first().is_some_and(|it| it == "copy");
    if has(&["h", "help"]) {
        print(&if is_copy {
            flags::help(copy::USAGE, copy::FLAGS)
        } else {
            flags::help(member::USAGE, flags::MEMBER)
        });
        return Ok(());
    }
    if has(&["version"]) {
        // Tools look for the first line.
        let versions = (quorate_etcd::REPORTED_VERSION, env!("CARGO_PKG_VERSION"));
        print(&format!("etcd Version: {}\nquorate-etcd Version: {}", versions.0, versions.1));
        return Ok(());
    }
    let runtime = tokio::runtime::Runtime::new()
        .map_err(|error| Failure::Other(format!("cannot start: {error}")))?;
    if is_copy {
        return runtime.block_on(copy::run(&Flags::of_arguments(copy::FLAGS, &arguments[1..])?));
    }
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let variables = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
    runtime.block_on(member::run(&Flags::of_member(&arguments, variables)?))
}

/// Prints a line, and ignores errors, such as a pipe that `head` has closed.
fn print(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Begins to catch the signals that ask the process to end. The future completes when one has arrived.
#[cfg(unix)]
fn end_signal() -> Result<impl Future<Output = ()>, Failure> {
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
fn end_signal() -> Result<impl Future<Output = ()>, Failure> {
    Ok(async { drop(tokio::signal::ctrl_c().await) })
}
