//! The process that the operator has started. It starts the keeper, and stands in for the command towards its caller.

use super::args::not_started;
use super::descendants::Descendants;
use super::signals::{Received, Signals};
use super::{keeper, relay};
use crate::failure::{Exit, Failure};
use crate::output::Output;
use rustix::process::{Pid, Signal};
use std::io::{self, Write};

pub(super) async fn run(out: Output) -> Result<(), Failure> {
    let mut descendants = Descendants::adopt().map_err(not_started)?;
    let mut signals = Signals::listen().map_err(not_started)?;
    let (reader, mut reports) = io::pipe().map_err(not_started)?;
    let keeper = keeper::command(&reader).spawn().map_err(not_started)?;
    let keeper = Pid::from_child(&keeper);
    let mut has_seen_ctrl_c = false;
    let status = loop {
        match signals.next().await {
            Received::Child => match descendants.reap(Some(keeper)) {
                Some(status) => break status,
                None => continue,
            },
            Received::Signal { signal, is_from_keyboard } => {
                has_seen_ctrl_c |= is_from_keyboard && signal == Signal::INT;
                // This process keeps the other end open, so the write does not fail.
                let _ = reports.write_all(relay::report(signal, is_from_keyboard).as_bytes());
            }
        }
    };
    descendants.kill(out).await;
    if has_seen_ctrl_c && status.exit_status() == Some(128 + Signal::INT.as_raw()) {
        // A shell leaves its loop or script after Ctrl-C only if the signal has ended its child.
        signal_hook::low_level::emulate_default_handler(Signal::INT.as_raw())?;
    }
    match (status.exit_status(), status.terminating_signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(Failure::silent(code as u8)),
        (None, signal) => Err(Failure::new(
            Exit::SessionLost,
            format!(
                "signal {} has ended the process that held the session, so the command was killed",
                signal.unwrap_or(0)
            ),
        )),
    }
}
