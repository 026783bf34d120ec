//! Receives the signals that are passed on to the command, and SIGCHLD.

use crate::interrupt::is_ignored;
use rustix::process::Signal;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use std::{io, thread};
use tokio::sync::mpsc;

pub(super) const PASSED_ON: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];
/// The `si_code` of a signal that no process has sent.
const SI_KERNEL: i32 = 0x80;

#[derive(Clone, Copy, Debug)]
pub(super) enum Received {
    /// SIGCHLD: a child may have ended.
    Child,
    Signal {
        signal: Signal,
        /// Ctrl-C or Ctrl-\. The terminal has sent it to the whole process group.
        is_from_keyboard: bool,
    },
}

#[derive(Debug)]
pub(super) struct Signals(mpsc::Receiver<Received>);

impl Signals {
    /// A signal that this process ignores, as under `nohup`, gets no handler. The command then ignores it too.
    pub(super) fn listen() -> io::Result<Self> {
        let mut heeded = vec![SIGCHLD];
        for signal in PASSED_ON {
            if !is_ignored(signal)? {
                heeded.push(signal);
            }
        }
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(heeded)?;
        let (sender, receiver) = mpsc::channel(16);
        thread::Builder::new().spawn(move || {
            for info in signals.forever() {
                let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
                let received = match info.si_signo {
                    SIGCHLD => Received::Child,
                    number => {
                        let has_key = matches!(number, SIGINT | SIGQUIT);
                        let is_from_keyboard = has_key && info.si_code == SI_KERNEL;
                        Received::Signal { signal, is_from_keyboard }
                    }
                };
                if sender.blocking_send(received).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self(receiver))
    }

    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Received {
        self.0.recv().await.expect("the thread runs as long as the receiver exists")
    }
}
