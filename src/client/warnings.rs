//! Limits the rate of warnings that thousands of locks, entries or instances could log at once.

use crate::util::backoff::random;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::fmt::Display;
use std::sync::Mutex;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::Instant;
use tracing::dispatcher;
use tracing::subscriber::NoSubscriber;

const WARN_EVERY: Duration = Duration::from_secs(60);
/// Within `WARN_EVERY`, a message is logged for at most this many subjects, such as maps.
const SUBJECTS_MAX: usize = 16;
/// A search for unknown fields slows a read by a third. So a client searches all values up to this
/// many bytes a second, and beyond that one value in `SEARCHED_PART`.
const SEARCHED_BYTES_MAX: usize = 64 * 1024;
const SEARCHED_PART: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct LastWarnings(Mutex<VecMap<&'static str, RecentLines>>);

/// The lines of one message.
#[derive(Debug, Default)]
struct RecentLines {
    subjects: Vec<(Vec<u8>, Instant)>,
    /// The thread of the last line that was logged in the background.
    thread: Option<JoinHandle<()>>,
    /// The start of the present second, and the bytes of the values that were read in it.
    read: Option<(Instant, usize)>,
}

impl RecentLines {
    fn is_due(&mut self, subject: &[u8]) -> bool {
        self.subjects.retain(|(_, at)| at.elapsed() < WARN_EVERY);
        self.subjects.len() < SUBJECTS_MAX
            && self.subjects.iter().all(|(other, _)| other != subject)
            && self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl LastWarnings {
    /// Whether the caller should search a value of `bytes` for a reason to log `message`.
    pub(super) fn may_search(&self, message: &'static str, subject: &[u8], bytes: usize) -> bool {
        let mut all = self.0.lock().ignore_poison();
        let recent = all.get_or_default(message);
        let read = recent.read.filter(|(since, _)| since.elapsed() < Duration::from_secs(1));
        let (since, before) = read.unwrap_or_else(|| (Instant::now(), 0));
        recent.read = Some((since, before.saturating_add(bytes)));
        recent.is_due(subject)
            && (before < SEARCHED_BYTES_MAX || random().is_multiple_of(SEARCHED_PART))
    }

    /// Counts a line if one is due.
    fn admit(&self, message: &'static str, subject: &[u8]) -> bool {
        let mut all = self.0.lock().ignore_poison();
        let recent = all.get_or_default(message);
        let is_due = recent.is_due(subject);
        recent.subjects.extend(is_due.then(|| (subject.to_vec(), Instant::now())));
        is_due
    }

    /// Logs in this thread, so that a program that exits next does not lose the line.
    pub(super) fn warn_about(&self, message: &'static str, subject: &[u8], detail: &dyn Display) {
        if self.admit(message, subject) {
            log(message, detail);
        }
    }

    /// Logs in a new thread. The caller's thread may also run the application's work under a lock.
    /// If a subscriber blocked that thread, the work would not be dropped when the lock is lost.
    pub(super) fn warn_in_background(&self, message: &'static str, detail: &dyn Display) {
        if crate::util::world::is_simulated() {
            return self.warn_about(message, b"", detail);
        }
        if !self.admit(message, b"") {
            return;
        }
        let detail = detail.to_string();
        let subscriber = dispatcher::get_default(Clone::clone);
        let span = tracing::Span::current();
        let work = move || {
            // Once any subscriber was set, `tracing` no longer forwards events to the `log` crate.
            let _default =
                (!subscriber.is::<NoSubscriber>()).then(|| dispatcher::set_default(&subscriber));
            span.in_scope(|| log(message, &detail));
        };
        // If the system refuses the thread, a later retry logs the line.
        let thread = std::thread::Builder::new().name("quorate-warn".to_owned()).spawn(work).ok();
        self.0.lock().ignore_poison().get_or_default(message).thread = thread;
    }
}

fn log(message: &str, detail: &dyn Display) {
    tracing::warn!(target: "quorate::client", %detail, "{message}");
}
