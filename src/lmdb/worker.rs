//! Threads for writing to the disk. A [`Worker`] owns one thread, which handles the messages of a queue in order.

use crate::error::{Fault, Reason};
use crate::util::poison::panic_text;
#[cfg(feature = "testing")]
use crate::util::world::workers::{Baton, Pump};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;

/// A thread that handles messages in order. It takes all queued messages at once, as one batch.
///
/// The queue has no size limit of its own, but cannot grow without bound. Senders of log entries limit how many bytes
/// they queue. Every other message is small, and its sender waits for the answer.
///
/// If the handler panics, the thread ends, and every later [`Worker::send`] fails with the cause. A dropped worker
/// still handles the queued messages, in the background; [`Worker::join`] waits until they are handled.
pub(crate) struct Worker<M> {
    messages: mpsc::Sender<M>,
    /// In a simulation test, the pump schedules this worker's thread.
    ///
    /// Keep this field after `messages`, because fields are dropped in order. Dropping the pump waits for the thread to
    /// end, and the thread ends only after `messages` is dropped. The other order would deadlock.
    #[cfg(feature = "testing")]
    pump: Option<Pump>,
    thread: thread::JoinHandle<()>,
    cause: Arc<OnceLock<Fault>>,
}

impl<M> std::fmt::Debug for Worker<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Worker").field(&self.thread.thread().name()).finish()
    }
}

impl<M: Send + 'static> Worker<M> {
    /// Starts a thread that hands each batch of messages to `handle`.
    pub(crate) fn spawn(
        name: &str,
        mut handle: impl FnMut(Vec<M>) + Send + 'static,
    ) -> Result<Self, Fault> {
        Self::spawn_with(name, move |inbox| {
            while let Some(batch) = inbox.next() {
                handle(batch);
            }
        })
    }

    /// Starts a thread that receives its messages itself. `run` owns the loop, so it can decide when to take the next
    /// batch, and keep local state between batches.
    pub(crate) fn spawn_with(
        name: &str,
        run: impl FnOnce(&Inbox<M>) + Send + 'static,
    ) -> Result<Self, Fault> {
        let (messages, waiting) = mpsc::channel::<M>();
        let cause = Arc::new(OnceLock::new());
        let panicked = Arc::clone(&cause);
        let inbox = Inbox {
            waiting,
            #[cfg(feature = "testing")]
            baton: None,
        };
        let run = move |inbox: &Inbox<M>| {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(inbox))) {
                let _ = panicked.set(Fault::assertion(panic_text(&*panic)));
            }
        };
        #[cfg(feature = "testing")]
        let mut pump = Pump::new();
        #[cfg(feature = "testing")]
        let (inbox, run) = simulated(inbox, run, pump.as_ref());
        let started = thread::Builder::new().name(name.to_owned()).spawn(move || run(&inbox));
        let thread =
            started.map_err(|error| Fault::disk(format!("cannot start thread {name}"), error))?;
        #[cfg(feature = "testing")]
        pump.iter_mut().for_each(Pump::start);
        Ok(Self {
            messages,
            #[cfg(feature = "testing")]
            pump,
            thread,
            cause,
        })
    }

    /// Queues a message. Fails with the cause if the thread has ended.
    pub(crate) fn send(&self, message: M) -> Result<(), Fault> {
        self.messages.send(message).map_err(|_| self.cause())?;
        #[cfg(feature = "testing")]
        self.pump.iter().for_each(Pump::wake);
        Ok(())
    }

    /// The thread's panic as a fault, or `Closed` if it did not panic. A sender calls this if it got no answer.
    pub(crate) fn cause(&self) -> Fault {
        self.cause.get().cloned().unwrap_or_else(|| Fault::from_reason(Reason::Closed))
    }

    /// Waits until all queued messages are handled and the thread has ended. It blocks the calling thread, so async
    /// code must not call it.
    pub(crate) fn join(self) {
        drop(self.messages);
        #[cfg(feature = "testing")]
        drop(self.pump);
        // The thread catches the panic of its handler, so there is no error to report.
        let _ = self.thread.join();
    }
}

/// The receiving end of a [`Worker`]'s queue.
pub(crate) struct Inbox<M> {
    waiting: mpsc::Receiver<M>,
    #[cfg(feature = "testing")]
    baton: Option<Arc<Baton>>,
}

/// Puts the thread under the control of a simulation, if there is one. The simulation lets only one thread run at a
/// time, and the thread waits for its turn ([`Baton`]).
#[cfg(feature = "testing")]
fn simulated<M>(
    inbox: Inbox<M>,
    run: impl FnOnce(&Inbox<M>) + Send + 'static,
    pump: Option<&Pump>,
) -> (Inbox<M>, impl FnOnce(&Inbox<M>) + Send + 'static) {
    let baton = pump.map(Pump::baton);
    let inbox = Inbox { baton: baton.clone(), ..inbox };
    let run = move |inbox: &Inbox<M>| {
        let _clock = baton.as_ref().map(|baton| baton.hold());
        run(inbox);
        baton.iter().for_each(|baton| baton.end());
    };
    (inbox, run)
}

impl<M> Inbox<M> {
    /// Waits for a message, and returns all that are queued by then. Returns `None` when the worker was dropped or
    /// joined.
    pub(crate) fn next(&self) -> Option<Vec<M>> {
        #[cfg(feature = "testing")]
        let first = match &self.baton {
            Some(baton) => loop {
                match self.waiting.try_recv() {
                    Err(mpsc::TryRecvError::Empty) => baton.idle(),
                    received => break received.ok()?,
                }
            },
            None => self.waiting.recv().ok()?,
        };
        #[cfg(not(feature = "testing"))]
        let first = self.waiting.recv().ok()?;
        let mut batch = vec![first];
        batch.extend(self.waiting.try_iter());
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[test]
    fn a_worker_handles_all_queued_messages_in_order_before_join_returns() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&seen);
        let worker = Worker::spawn("test", move |batch: Vec<u32>| {
            sink.lock().unwrap().extend(batch);
        })
        .unwrap();
        (0..1000).for_each(|number| worker.send(number).unwrap());
        worker.join();
        assert_eq!(*seen.lock().unwrap(), (0..1000).collect::<Vec<_>>());
    }

    #[test]
    fn a_panic_in_the_handler_ends_the_worker_and_is_reported_as_the_cause() {
        let worker =
            Worker::spawn("test", |batch: Vec<u32>| assert!(batch.is_empty(), "not empty"))
                .unwrap();
        worker.send(1).unwrap();
        while worker.send(2).is_ok() {
            thread::yield_now();
        }
        assert!(worker.cause().to_string().contains("not empty"));
    }
}
