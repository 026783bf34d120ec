//! The program `quorate-etcd`: a member of a quorate group that takes etcd's flags, and serves etcd's API.

mod config_file;
mod copy;
mod copy_users;
mod flags;
mod member;
mod peer_hosts;
mod process;
mod settings;
mod source;
mod systemd;
mod text;
mod tls;
mod urls;
mod yaml;

use flags::Flags;
use process::{Failure, print};
use std::io::Write;
use std::process::ExitCode;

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
