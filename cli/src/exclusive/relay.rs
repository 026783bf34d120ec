//! Finds out whether a signal for quorate has reached the command too, so that the command gets each signal once.
//!
//! The kernel does not tell a process whether a signal was sent to it alone. So the keeper waits for a moment, and
//! compares which processes have got the signal. One of them is the *witness*, which exists only for this. It has the
//! parent and the process group of the command. It is a shell, so that a search for the program `quorate` misses it.
//!
//! | front | keeper | witness | the signal was sent to | the command gets it from the keeper |
//! |---|---|---|---|---|
//! | yes | | | `quorate` | yes |
//! | | yes | | `lock-keeper` | yes |
//! | yes | | yes | the process group | only if it has left that group |
//! | yes | yes | yes | every process, as by systemd | no |
//! | yes | yes | | a list of processes, perhaps with the command | if it still runs after [`LATE`] |
//!
//! Invariant: if the witness is missing or slow, the command can get a signal twice, but it misses none.

use super::signals::{PASSED_ON, Received, Signals};
use rustix::process::{Pid, Signal};
use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep_until, timeout};

/// Signals of one kind that arrive within this time count as sent together.
pub(super) const TOGETHER: Duration = Duration::from_millis(250);
const LATE: Duration = Duration::from_secs(10);
const WITNESS_START_MAX: Duration = Duration::from_secs(2);
/// Prints an empty line when it is ready, and then the number of each signal. It ends when its input is closed.
const WITNESS: &str = r#"for it; do trap "echo $it; got=1" "$it"; done; echo; while got=; read -r _ || [ "$got" ]; do :; done"#;
const FROM_KEYBOARD: &str = " keyboard";

/// The line with which the front reports a signal to the keeper.
pub(super) fn report(signal: Signal, is_from_keyboard: bool) -> String {
    format!("{}{}\n", signal.as_raw(), if is_from_keyboard { FROM_KEYBOARD } else { "" })
}

/// Which processes of the command have got a signal from its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    None,
    ProcessGroup,
    All,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Notice {
    /// A child or the front may have ended.
    Child,
    /// The front or the keeper has got a signal. It is settled later.
    Arrived(Signal),
    Settled(Signal, Reach),
}

/// One signal, and the processes that have got it so far.
#[derive(Debug)]
struct Sending {
    signal: Signal,
    began: Instant,
    /// Whether the front and the keeper have got it.
    got: [bool; 2],
    is_late: bool,
}

const FRONT: usize = 0;
const KEEPER: usize = 1;

impl Sending {
    fn due(&self) -> Instant {
        self.began + if self.is_late { LATE } else { TOGETHER }
    }
}

#[derive(Debug)]
pub(super) struct Relay {
    own: Signals,
    front: Reports,
    witness: Reports,
    _witness_input: Option<ChildStdin>,
    /// Whether the keeper has left the process group of the command.
    is_apart: bool,
    /// An entry stays for at most [`LATE`].
    unsettled: Vec<Sending>,
    /// When the process group has last got each signal.
    seen_in_group: HashMap<i32, Instant>,
}

impl Relay {
    /// `front` is the pipe into which the front writes its reports.
    pub(super) fn listen(front: &Path) -> io::Result<Self> {
        Ok(Self {
            own: Signals::listen()?,
            front: Reports::of(pipe::OpenOptions::new().open_receiver(front)?),
            witness: Reports(None),
            _witness_input: None,
            is_apart: false,
            unsettled: Vec::new(),
            seen_in_group: HashMap::new(),
        })
    }

    /// Starts the witness, in `group` if the keeper has left that. Call this right before the command starts, because
    /// a signal that the witness gets counts as having reached the command. `None` if there is no shell.
    pub(super) async fn start_witness(&mut self, group: Option<Pid>) -> Option<Pid> {
        self.is_apart = group.is_some();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", WITNESS, "signal-witness"]).args(PASSED_ON.map(|it| it.to_string()));
        command.env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        if let Some(group) = group {
            command.process_group(group.as_raw_nonzero().get());
        }
        let mut child = command.spawn().ok()?;
        self._witness_input = child.stdin.take();
        let output = child.stdout.take().map(|it| pipe::Receiver::from_owned_fd(it.into()));
        if let Some(Ok(output)) = output {
            self.witness = Reports::of(output);
            let _ = timeout(WITNESS_START_MAX, self.witness.line()).await;
        }
        Some(Pid::from_child(&child))
    }

    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Notice {
        loop {
            let first = (0..self.unsettled.len()).min_by_key(|at| self.unsettled[*at].due());
            let due = first.map_or_else(Instant::now, |at| self.unsettled[at].due());
            tokio::select! {
                // After a pause of this process, the reports that have arrived meanwhile still count.
                biased;
                (signal, _) = self.witness.next() => {
                    self.seen_in_group.insert(signal.as_raw(), Instant::now());
                }
                (signal, is_from_keyboard) = self.front.next() => {
                    return self.arrived(signal, FRONT, is_from_keyboard);
                }
                received = self.own.next() => return match received {
                    Received::Child => Notice::Child,
                    Received::Signal { signal, is_from_keyboard } => {
                        self.arrived(signal, KEEPER, is_from_keyboard)
                    }
                },
                () = sleep_until(due), if first.is_some() => {
                    if let Some(settled) = first.and_then(|at| self.settle(at)) {
                        return settled;
                    }
                }
            }
        }
    }

    /// Whether a signal has arrived within the last moment.
    pub(super) fn is_settling(&self) -> bool {
        self.unsettled.iter().any(|it| !it.is_late)
    }

    fn arrived(&mut self, signal: Signal, receiver: usize, is_from_keyboard: bool) -> Notice {
        let began = Instant::now();
        if is_from_keyboard {
            self.seen_in_group.insert(signal.as_raw(), began);
        }
        let is_same = |it: &Sending| it.signal == signal && !it.is_late && !it.got[receiver];
        let at = self.unsettled.iter().position(is_same).unwrap_or_else(|| {
            self.unsettled.push(Sending { signal, began, got: [false; 2], is_late: false });
            self.unsettled.len() - 1
        });
        self.unsettled[at].got[receiver] = true;
        Notice::Arrived(signal)
    }

    fn settle(&mut self, at: usize) -> Option<Notice> {
        let sending = self.unsettled.remove(at);
        let seen = self.seen_in_group.get(&sending.signal.as_raw());
        let reach = match seen.is_some_and(|seen| *seen + TOGETHER >= sending.began) {
            true if sending.got[KEEPER] && self.is_apart => Reach::All,
            true => Reach::ProcessGroup,
            false if sending.got == [true; 2] && !sending.is_late => {
                self.unsettled.push(Sending { is_late: true, ..sending });
                return None;
            }
            false => Reach::None,
        };
        Some(Notice::Settled(sending.signal, reach))
    }
}

/// The lines of the front or of the witness. `None` when no more can come.
#[derive(Debug)]
struct Reports(Option<Lines<BufReader<pipe::Receiver>>>);

impl Reports {
    fn of(pipe: pipe::Receiver) -> Self {
        Self(Some(BufReader::new(pipe).lines()))
    }

    async fn line(&mut self) -> Option<String> {
        let line = self.0.as_mut()?.next_line().await.ok().flatten();
        self.0.take_if(|_| line.is_none());
        line
    }

    /// The next signal, and whether it has come from the keyboard. Cancel safe.
    async fn next(&mut self) -> (Signal, bool) {
        while let Some(line) = self.line().await {
            let number = line.trim_end_matches(FROM_KEYBOARD);
            if let Some(signal) = number.parse().ok().and_then(Signal::from_named_raw) {
                return (signal, number != line);
            }
        }
        pending().await
    }
}
