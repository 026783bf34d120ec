//! Paces the attempts of a call that reads a key and writes it under a condition.
//!
//! The callers of one process take turns, so each process has one contender for the key. But the
//! process that is nearest to the Raft leader would win each race, and a failed write leaves no
//! trace that could tell it of the others. So a line that keeps a key busy leaves gaps:
//!
//! ```text
//! alone       ████████ ████████  ████████ ████████    ████████    after 64 turns, of three lengths
//! contested   █  █ █   █ █  █                                     after 8, for about half the time
//! ```
//!
//! A caller that loses a race keeps its turn, and tries again often enough to find a gap.

use super::line::{Line, Turn};
use crate::client::Client;
use crate::client::sender::Freshness;
use crate::error::{Error, Reason, Result};
use crate::types::{Compare, Consistency, TxnOp};
use crate::util::backoff::{jitter, random};
use crate::util::poison::IgnorePoison;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::mem::take;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

const TURNS_ALONE: u32 = 64;
const TURNS_CONTESTED: u32 = 8;
/// A key counts as contested for this many turns after a lost race.
const CONTEST_TURNS: u32 = 32;
const GAP_MAX: Duration = Duration::from_millis(50);
/// The shortest time that tokio's timer can wait.
const TICK: Duration = Duration::from_millis(1);

/// The place of one call among the callers of its key.
pub(crate) struct KeyTurn<'a> {
    client: &'a Client,
    deadline: Instant,
    /// `None` until the call knows its key.
    key: Option<Arc<KeyLine>>,
    turn: Option<Turn>,
    /// When the present attempt began.
    began: Instant,
    first_loss: Option<Instant>,
    /// Whether the caller before this one still waits for the answer to its write.
    follows_open_write: bool,
}

#[derive(Default)]
struct KeyLine {
    line: Line,
    pace: Mutex<Pace>,
}

#[derive(Default)]
struct Pace {
    /// The turns in a row, without an idle time or a lost race between them.
    turns: u32,
    /// The moving average of the time of an attempt.
    attempt: Duration,
    last_end: Option<Instant>,
    contested_for: u32,
    /// Whether the last turn has ended before the answer to its write.
    has_open_write: bool,
}

impl Pace {
    /// How long the next turn has to leave the key to other processes.
    fn next_gap(&mut self, now: Instant) -> Duration {
        if self.last_end.is_none_or(|end| now > end + self.attempt) {
            self.turns = 0;
        }
        let attempts = match self.turns {
            0 => 0,
            turns if self.contested_for > 0 && turns.is_multiple_of(TURNS_CONTESTED) => {
                TURNS_CONTESTED / 2 + random() as u32 % TURNS_CONTESTED
            }
            // A process that is further away needs a longer gap.
            turns if turns.is_multiple_of(4 * TURNS_ALONE) => 16,
            turns if turns.is_multiple_of(2 * TURNS_ALONE) => 8,
            turns if turns.is_multiple_of(TURNS_ALONE) => 4,
            _ => 0,
        };
        (self.attempt * attempts).min(GAP_MAX)
    }

    fn note_turn(&mut self, took: Duration, now: Instant) {
        self.attempt = if self.turns == 0 { took } else { (self.attempt * 7 + took) / 8 };
        self.turns = self.turns.wrapping_add(1);
        self.contested_for = self.contested_for.saturating_sub(1);
        self.last_end = Some(now);
    }
}

impl<'a> KeyTurn<'a> {
    /// For a call that begins now, and has the timeout of `client`.
    pub(crate) fn new(client: &'a Client) -> Self {
        let began = Instant::now();
        let deadline = began + client.sender().timeout();
        Self {
            client,
            deadline,
            key: None,
            turn: None,
            began,
            first_loss: None,
            follows_open_write: false,
        }
    }

    pub(crate) fn of_key(client: &'a Client, key: &[u8]) -> Self {
        let mut turn = Self::new(client);
        turn.key = Some(client.find_state(key, None));
        turn
    }

    /// For a call that learns its key during an attempt. Returns `false` if other callers of the
    /// key come first, whose writes make the attempt useless. The first key stays that of the call.
    pub(crate) async fn try_take(&mut self, key: &[u8]) -> bool {
        if self.key.is_some() {
            return true;
        }
        let key = self.key.insert(self.client.find_state(key, None));
        let Some(turn) = key.line.try_enter() else {
            return key.line.has_stalled();
        };
        self.begin(turn).await;
        true
    }

    /// Waits until the next attempt may begin.
    ///
    /// # Errors
    ///
    /// `DeadlinePassed` if the callers before this one leave it too little time.
    pub(crate) async fn take(&mut self) -> Result<()> {
        if let (Some(key), None) = (&self.key, &self.turn) {
            let sender = self.client.sender();
            // An attempt that began just before the deadline would have an unknown outcome.
            let too_late = self.deadline - sender.timeout() / 10;
            let entered = select_biased! {
                turn = key.line.enter(sender, self.first_loss.is_some()).fuse() => turn,
                () = sender.sleep_until(too_late).fuse() => return Err(self.crowded_out()),
            };
            if let Some(turn) = entered {
                self.begin(turn).await;
            }
        }
        self.began = Instant::now();
        Ok(())
    }

    async fn begin(&mut self, turn: Turn) {
        self.turn = Some(turn);
        self.follows_open_write =
            self.change_pace(|pace| take(&mut pace.has_open_write)) == Some(true);
        self.began = Instant::now();
        let gap = self.change_pace(|pace| pace.next_gap(self.began)).unwrap_or_default();
        self.pause(gap.min(self.deadline.saturating_duration_since(self.began) / 8)).await;
        self.began = Instant::now();
    }

    /// Awaits `work` of an attempt. Any other wait lets the line stall.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let (Some(key), Some(_)) = (&self.key, &self.turn) else { return work.await };
        let sender = self.client.sender();
        // The callers behind a call that hangs keep most of their time for their own attempts.
        key.line.alive_during(sender, self.began + sender.timeout() / 4, work).await
    }

    pub(crate) async fn pause(&self, time: Duration) {
        if !time.is_zero() {
            self.during(self.client.sleep(time)).await;
        }
    }

    /// Awaits `write`, whose conditions are `when`. With an anchor its answer comes only after the
    /// save, but the next update can build on the new value before. So the turn ends as soon as the
    /// conditions no longer hold, which means that the write is applied or will fail.
    pub(crate) async fn during_write<T>(
        &mut self,
        when: &[Compare],
        write: impl Future<Output = T>,
    ) -> T {
        let mut write = pin!(write.fuse());
        if let (Some(key), Some(_)) = (&self.key, &self.turn) {
            let client = self.client;
            let decided = key.line.until_awaited().then(|()| until_false(client, when).boxed());
            let answered = self.during(async {
                select_biased! {
                    answer = write => Some(answer),
                    () = decided.fuse() => None,
                }
            });
            if let Some(answer) = answered.await {
                return answer;
            }
            self.change_pace(|pace| pace.has_open_write = true);
            self.end();
        }
        write.await
    }

    /// Records that the write of an attempt has failed. Returns the pause before the next one.
    pub(crate) fn note_loss(&mut self) -> Duration {
        self.change_pace(|pace| (pace.turns, pace.contested_for) = (0, CONTEST_TURNS));
        let Some(first) = self.first_loss else {
            self.first_loss = Some(Instant::now());
            return Duration::ZERO;
        };
        // The pause grows slowly: a caller has some hundred attempts in ten seconds.
        jitter(TICK.max(first.elapsed() / 32))
    }

    /// Whether the key has just been written by a call that still waits for its save. A linearizable
    /// read would wait for that save too. True at most once for each turn.
    pub(crate) fn follows_open_write(&mut self) -> bool {
        take(&mut self.follows_open_write)
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    pub(crate) fn has_lost(&self) -> bool {
        self.first_loss.is_some()
    }

    /// Lets the next caller go on.
    pub(crate) fn end(&mut self) {
        // The pace is recorded before the next caller goes on. In a forked child, a thread of the
        // parent may have held its mutex.
        if let Some(_turn) = self.turn.take()
            && !self.client.is_forked()
        {
            self.change_pace(|pace| pace.note_turn(self.began.elapsed(), Instant::now()));
        }
    }

    fn change_pace<T>(&self, change: impl FnOnce(&mut Pace) -> T) -> Option<T> {
        Some(change(&mut self.key.as_ref()?.pace.lock().ignore_poison()))
    }

    fn crowded_out(&self) -> Error {
        let waited = self.client.sender().timeout();
        self.client.ended().unwrap_or_else(|| {
            Error::new(Reason::DeadlinePassed { waited }).worded(format!(
                "the call has written nothing within its timeout of {waited:?}, because too many \
                 calls of this process change the same key: spread them over several keys, or \
                 let a counter add them up"
            ))
        })
    }
}

impl Drop for KeyTurn<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

/// Stays pending after an error, because the write then fails too, or the line stalls.
async fn until_false(client: &Client, when: &[Compare]) {
    let fresh = Freshness { consistency: Consistency::Serializable, revision_min: None };
    let mut pause = TICK;
    loop {
        client.sleep(pause).await;
        pause = pause.saturating_mul(2);
        let check = TxnOp { when: when.to_vec(), ..TxnOp::default() };
        match client.sender().query(check, fresh, None).await {
            Ok(outcome) if outcome.succeeded => {}
            Ok(_) => return,
            Err(_) => pending().await,
        }
    }
}
