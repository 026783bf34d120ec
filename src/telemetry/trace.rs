//! Follows a write through the threads of a member: for traces, and for the log of slow requests.
//!
//! ```text
//! request                   the client's span
//! └─ gateway                from the arrival at the member to the answer
//!    ├─ log                 from the append until the leader's own log is synced
//!    └─ apply               from the commit until the entry is applied
//! ```
//!
//! The spans exist only if the application's subscriber enables DEBUG for quorate. For the log of slow requests, a
//! [`Timeline`] always records when each batch of entries was synced or committed.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use tracing::dispatcher::with_default;
use tracing::{Dispatch, Id, Span};

/// A span that may end on any thread.
///
/// When a span ends, `tracing-subscriber` releases its parent through the thread's *current* subscriber. That may be a
/// different subscriber, which does not know the parent. So this wrapper makes the span's own subscriber the current
/// one while it drops the span.
#[derive(Debug)]
pub(crate) struct PortableSpan(Span);

impl PortableSpan {
    /// Returns `None` if no subscriber wants the span.
    pub(crate) fn new(span: Span) -> Option<Self> {
        (!span.is_disabled()).then(|| Self(span))
    }

    fn subscriber(&self) -> Option<(Id, Dispatch)> {
        self.0.with_subscriber(|(id, subscriber)| (id.clone(), subscriber.clone()))
    }
}

impl Drop for PortableSpan {
    fn drop(&mut self) {
        if let Some((_, subscriber)) = self.subscriber() {
            with_default(&subscriber, || self.0 = Span::none());
        }
    }
}

/// Links a log entry to the `gateway` span of the request that wrote it. The link is weak, because the log keeps the
/// entry in memory long after the write was answered, and the span has to end with the answer.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteTrace(Weak<PortableSpan>);

impl WriteTrace {
    pub(crate) fn of(gateway: &Arc<PortableSpan>) -> Self {
        Self(Arc::downgrade(gateway))
    }

    /// Creates a child of the gateway's span, unless that span is disabled or has ended. `child` gets the parent's id.
    pub(crate) fn begin(&self, child: impl FnOnce(Id) -> Span) -> Option<PortableSpan> {
        let gateway = self.0.upgrade()?;
        let (parent, subscriber) = gateway.subscriber()?;
        PortableSpan::new(with_default(&subscriber, || child(parent)))
    }
}

/// How many batches a [`Timeline`] remembers. Few are needed: each write is looked up as soon as it is answered.
const BATCHES_MAX: usize = 256;

/// The times at which the latest batches of log entries completed one step of a write, such as the sync of the log.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// The last log index of each batch, in ascending order, and the time at which that batch completed the step.
    batches: VecDeque<(u64, Instant)>,
    /// The entries below this index are not remembered any more.
    forgotten_below: u64,
}

impl Timeline {
    /// Records the current time as the time at which the entries up to index `last` completed the step.
    pub(crate) fn note(&mut self, last: u64) {
        // A truncation of the log reuses indexes, so forget the times of the batches that end at or after `last`.
        self.batches.truncate(self.batches.partition_point(|(index, _)| *index < last));
        if self.batches.len() == BATCHES_MAX
            && let Some((oldest, _)) = self.batches.pop_front()
        {
            self.forgotten_below = oldest + 1;
        }
        self.batches.push_back((last, Instant::now()));
    }

    /// When the entry at `index` completed the step. `None` if it has not yet, or if its batch was forgotten.
    pub(crate) fn time_of(&self, index: u64) -> Option<Instant> {
        let batch = self.batches.get(self.batches.partition_point(|(last, _)| *last < index));
        batch.filter(|_| index >= self.forgotten_below).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_timeline_returns_the_time_of_an_entrys_batch_until_it_is_evicted_or_truncated() {
        let (mut timeline, first) = (Timeline::default(), Instant::now());
        timeline.note(9);
        tokio::time::advance(Duration::from_secs(1)).await;
        timeline.note(19);
        let times = [0, 9, 10, 19, 20].map(|index| timeline.time_of(index));
        let second = Some(Instant::now());
        assert_eq!(times, [Some(first), Some(first), second, second, None]);
        timeline.note(12);
        assert_eq!(timeline.time_of(13), None, "the log was truncated");
        (20..20 + BATCHES_MAX as u64).for_each(|last| timeline.note(last));
        assert_eq!((timeline.time_of(12), timeline.time_of(13)), (None, second));
    }
}
