//! Batches the callers of a key: all that arrive during one request are served together by the next one.

use super::line::Line;
use crate::client::Client;
use crate::client::answers::malformed;
use crate::error::Result;
use crate::util::poison::IgnorePoison;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, WeakShared};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The next batch waits at most this long, because that time adds to the timeout of its callers.
const BATCH_WAIT_MAX: Duration = Duration::from_secs(1);

struct KeyBatches<Q, A> {
    line: Line,
    next: Mutex<Option<NextBatch<Q, A>>>,
}

/// The calls that wait for the batch in flight.
struct NextBatch<Q, A> {
    calls: Vec<(Q, oneshot::Sender<Result<A>>)>,
    /// The callers own this future, and any of them can poll it.
    run: WeakShared<BoxFuture<'static, ()>>,
}

impl<Q, A> Default for KeyBatches<Q, A> {
    fn default() -> Self {
        Self { line: Line::default(), next: Mutex::default() }
    }
}

impl Client {
    /// Adds `question` to the next batch of `key`, and returns its answer. The `serve` of the
    /// batch's first caller answers all questions, in their order. It begins after all their calls
    /// have begun, so its requests are linearizable for each caller.
    ///
    /// # Cancel safety
    ///
    /// A batch that has begun goes on as long as any of its callers waits.
    pub(crate) async fn in_batch<Q: Send + 'static, A: Send + 'static>(
        &self,
        key: &str,
        question: Q,
        serve: impl FnOnce(Vec<Q>) -> BoxFuture<'static, Result<Vec<A>>> + Send + 'static,
    ) -> Result<A> {
        let batches = self.local_state::<KeyBatches<Q, A>>(key);
        let (reply, answer) = oneshot::channel();
        let run = {
            let mut next = batches.next.lock().ignore_poison();
            match next.as_mut().and_then(|next| Some((next.run.upgrade()?, &mut next.calls))) {
                Some((run, calls)) => {
                    calls.push((question, reply));
                    run
                }
                None => {
                    let (batches, sender) = (batches.clone(), self.sender().clone());
                    let run = async move {
                        let turn = batches.line.enter(&sender, false).await;
                        let alive_for =
                            if turn.is_some() { BATCH_WAIT_MAX } else { Duration::ZERO };
                        let (until, work) = (Instant::now() + alive_for, batches.serve_next(serve));
                        batches.line.alive_during(&sender, until, work).await;
                    };
                    let run = run.boxed().shared();
                    let calls = vec![(question, reply)];
                    *next = run.downgrade().map(|run| NextBatch { calls, run });
                    run
                }
            }
        };
        run.await;
        answer.await.unwrap_or_else(|_| Err(malformed("number of answers")))
    }
}

impl<Q, A> KeyBatches<Q, A> {
    async fn serve_next(&self, serve: impl FnOnce(Vec<Q>) -> BoxFuture<'static, Result<Vec<A>>>) {
        let next = self.next.lock().ignore_poison().take();
        let calls = next.into_iter().flat_map(|next| next.calls);
        let (questions, replies): (Vec<_>, Vec<_>) =
            calls.filter(|(_, reply)| !reply.is_canceled()).unzip();
        // A reply fails only if its caller has gone.
        match serve(questions).await {
            Ok(answers) => {
                replies
                    .into_iter()
                    .zip(answers)
                    .for_each(|(reply, answer)| _ = reply.send(Ok(answer)));
            }
            Err(error) => replies.into_iter().for_each(|reply| _ = reply.send(Err(error.clone()))),
        }
    }
}
