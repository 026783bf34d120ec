//! Forms of generic functions that are compiled once, and not again for each future or closure that uses them.
//!
//! Each service that links quorate pays for these copies, in the time of its build and the size of
//! its binary:
//!
//! | the compiler emits | for each | use instead |
//! |---|---|---|
//! | four copies of tokio's task code | type of a spawned future or closure | [`Tasks`], [`spawn_blocking`] |
//! | the code of `FuturesUnordered` | type of the futures in it, or in `join_all` | [`Unordered`], [`join_all`] |
//! | a stable sort | call of `sort_by`, and `collect` into a `BTreeMap` | [`sort_by`], [`Gather`] |
//!
//! Each of these forms costs allocations or a call. So code that runs for each key or each batched request
//! keeps the generic form. `make size` measures the result.

use futures::future::BoxFuture;
use futures::stream::{FusedStream, FuturesUnordered};
use futures::{FutureExt, Stream, StreamExt};
use std::any::Any;
use std::cmp::Ordering;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle, JoinSet};

/// A boxed future that is also `Sync`. Some public futures are `Sync`, and must stay so. They await
/// this type in place of `BoxFuture`, or use `SyncFuture`.
pub(crate) type SyncBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;

/// A `JoinSet` that boxes its futures. Dropping it aborts its tasks.
#[derive(Debug, Default)]
pub(crate) struct Tasks(JoinSet<()>);

// These functions are inlined, because this module would otherwise get its own copy of each future's destructor.
impl Tasks {
    #[inline(always)]
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task), None);
    }

    #[inline(always)]
    pub(crate) fn spawn_on(
        &mut self,
        task: impl Future<Output = ()> + Send + 'static,
        runtime: &Handle,
    ) {
        self.spawn_boxed(Box::pin(task), Some(runtime));
    }

    /// Spawns on `runtime`, or else on the current runtime.
    pub(crate) fn spawn_boxed(&mut self, task: BoxFuture<'static, ()>, runtime: Option<&Handle>) {
        match runtime {
            Some(runtime) => self.0.spawn_on(task, runtime),
            None => self.0.spawn(task),
        };
    }
}

impl Deref for Tasks {
    type Target = JoinSet<()>;

    fn deref(&self) -> &JoinSet<()> {
        &self.0
    }
}

impl DerefMut for Tasks {
    fn deref_mut(&mut self) -> &mut JoinSet<()> {
        &mut self.0
    }
}

/// The output of a future, without its type.
type AnyOutput = Box<dyn Any + Send>;

fn erase<T: Send + 'static>(future: BoxFuture<'_, T>) -> BoxFuture<'_, AnyOutput> {
    Box::pin(async { Box::new(future.await) as AnyOutput })
}

fn typed<T: 'static>(output: AnyOutput) -> T {
    *output.downcast().expect("the future returns this type")
}

/// Like tokio's `spawn_blocking`: starts `work` at once, and lets it finish if the result is dropped.
#[inline(always)]
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingWork<T> {
    let work: Box<dyn FnOnce() -> AnyOutput + Send> = Box::new(|| Box::new(work()));
    BlockingWork { task: tokio::task::spawn_blocking(work), output: PhantomData }
}

/// The future of [`spawn_blocking`].
pub(crate) struct BlockingWork<T> {
    task: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingWork<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match ready!(self.task.poll_unpin(cx)) {
            Ok(output) => Poll::Ready(Ok(typed(output))),
            Err(error) => Poll::Ready(Err(error)),
        }
    }
}

/// Runs `work` as a task of `runtime`, and waits for it. Dropping the future aborts the task.
pub(crate) async fn run_as_task<T: Send + 'static>(
    work: BoxFuture<'static, T>,
    runtime: &Handle,
) -> Result<T, JoinError> {
    let mut task = JoinSet::new();
    task.spawn_on(erase(work), runtime);
    task.join_next().await.expect("the set has one task").map(typed)
}

/// A `FuturesUnordered` that boxes its futures and their outputs.
pub(crate) struct Unordered<'a, T> {
    futures: FuturesUnordered<BoxFuture<'a, AnyOutput>>,
    output: PhantomData<fn(T) -> T>,
}

impl<'a, T: Send + 'static> Unordered<'a, T> {
    pub(crate) fn new() -> Self {
        Self { futures: FuturesUnordered::new(), output: PhantomData }
    }

    #[inline(always)]
    pub(crate) fn push(&self, future: impl Future<Output = T> + Send + 'a) {
        self.futures.push(erase(Box::pin(future)));
    }
}

impl<'a, F: Future<Output: Send + 'static> + Send + 'a> FromIterator<F>
    for Unordered<'a, F::Output>
{
    #[inline(always)]
    fn from_iter<I: IntoIterator<Item = F>>(futures: I) -> Self {
        let all = Self::new();
        for future in futures {
            all.push(future);
        }
        all
    }
}

impl<T: 'static> Stream for Unordered<'_, T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.futures.poll_next_unpin(cx).map(|output| output.map(typed))
    }
}

impl<T: 'static> FusedStream for Unordered<'_, T> {
    fn is_terminated(&self) -> bool {
        self.futures.is_terminated()
    }
}

/// Like `futures::future::join_all`: runs the futures at once, and returns their outputs in the same order.
#[inline(always)]
pub(crate) fn join_all<'a, T: Send + 'static>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut erased = Vec::new();
    for future in futures {
        erased.push(erase(Box::pin(future)));
    }
    join_erased(erased)
}

fn join_erased<T: Send + 'static>(futures: Vec<BoxFuture<'_, AnyOutput>>) -> BoxFuture<'_, Vec<T>> {
    Box::pin(async {
        let mut outputs = Vec::new();
        for output in futures::future::join_all(futures).await {
            outputs.push(typed(output));
        }
        outputs
    })
}

/// Sorts like `slice::sort_by`: equal items keep their order.
pub(crate) fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let swaps = sorting_swaps(items.len(), &|one, other| compare(&items[one], &items[other]));
    for (place, other) in swaps.into_iter().enumerate() {
        items.swap(place, other);
    }
}

/// Sorts like `slice::sort_by_key`.
pub(crate) fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |one, other| key(one).cmp(&key(other)));
}

/// For each place of a list in turn, returns the place to swap it with, so that the list is sorted at the end.
fn sorting_swaps(length: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_unstable_by(|one, other| compare(*one, *other).then(one.cmp(other)));
    for place in 0..length {
        // An earlier swap has moved the item away from a lower place. Follow the item to where it is by then.
        while sources[place] < place {
            sources[place] = sources[sources[place]];
        }
    }
    sources
}

/// Collects by inserting one item after the other. `collect` into a `BTreeMap` or `BTreeSet` would sort them first.
pub(crate) trait Gather: IntoIterator + Sized {
    fn gather<C: Default + Extend<Self::Item>>(self) -> C {
        let mut all = C::default();
        all.extend(self);
        all
    }
}

impl<I: IntoIterator> Gather for I {}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use proptest::prelude::*;
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn unordered_yields_outputs_as_they_come_and_join_all_keeps_their_order() {
        let sleeps = || [3, 1, 2].map(|it| sleep(Duration::from_secs(it)).map(move |()| it));
        assert_eq!(super::Unordered::from_iter(sleeps()).collect::<Vec<_>>().await, [1, 2, 3]);
        let began = Instant::now();
        assert_eq!(super::join_all(sleeps()).await, [3, 1, 2]);
        assert_eq!(began.elapsed().as_secs(), 3);
    }

    proptest! {
        #[test]
        fn the_sort_gives_the_order_of_the_standard_stable_sort(keys in prop::collection::vec(0..20u8, 0..100)) {
            let mut items: Vec<_> = keys.into_iter().enumerate().collect();
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.1);
            super::sort_by_key(&mut items, |item| item.1);
            prop_assert_eq!(items, expected);
        }
    }
}
