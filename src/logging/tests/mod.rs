//! Tests of how often a lasting condition is logged, and of which records reach the application's log.

mod records;

use super::*;
use futures::FutureExt;
pub(crate) use records::Records;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use tokio::time::advance;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::{set_global_default, with_default};
use tracing::{Event, Level, Subscriber, info, warn};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::{Layer, Registry};

/// The warnings of all tests in this process. To find its own warnings, a test filters by a unique directory or
/// address.
pub(crate) fn warnings() -> &'static Records {
    static WARNINGS: LazyLock<Records> = LazyLock::new(|| {
        let records = Records::up_to(Level::WARN);
        set_global_default(records.clone()).expect("only this sets one");
        records
    });
    &WARNINGS
}

/// Installs a global subscriber that collects all records up to INFO. The calling test must run in its own process.
pub(crate) fn process_log() -> Records {
    let records = Records::up_to(Level::INFO);
    set_global_default(records.clone()).expect("the process runs one test");
    records
}

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_condition_is_logged_when_it_begins_when_it_ends_and_once_a_minute() {
    let mut episode = LoggedCondition::new(Duration::ZERO);
    assert_eq!(episode.ends(), None, "nothing has begun");
    let mut due = Vec::new();
    for second in 0..150 {
        // Report the condition ten times a second, about as often as a leader calls a member that is down.
        for _ in 0..10 {
            due.extend(episode.holds().map(|due| (second, due)));
            advance(SECOND / 10).await;
        }
    }
    let lasts = |seconds: u32| Due::Lasts(SECOND * seconds);
    assert_eq!(due, [(0, Due::Begins), (60, lasts(60)), (120, lasts(120))]);
    assert_eq!(episode.ends(), Some(SECOND * 150));
    assert_eq!(episode.ends(), None, "the end is logged once");
}

#[tokio::test(start_paused = true)]
async fn a_condition_that_ends_before_its_minimum_duration_is_not_logged() {
    let mut episode = LoggedCondition::new(SECOND);
    for _ in 0..100 {
        assert_eq!(episode.holds(), None);
        advance(SECOND / 2).await;
        assert_eq!(episode.holds(), None);
        assert_eq!(episode.ends(), None);
    }
    episode.holds();
    advance(SECOND).await;
    assert_eq!(episode.holds(), Some(Due::Begins));
    assert_eq!(episode.ends(), Some(SECOND));
}

#[tokio::test(start_paused = true)]
async fn a_flapping_condition_is_logged_only_three_times_a_minute() {
    let mut episode = LoggedCondition::new(Duration::ZERO);
    let (mut begun, mut ended) = (0, 0);
    for _ in 0..600 {
        begun += usize::from(episode.holds().is_some());
        advance(SECOND / 2).await;
        ended += usize::from(episode.ends().is_some());
        advance(SECOND / 2).await;
    }
    assert_eq!((begun, ended), (10 * BURST, 10 * BURST));
}

/// Writes log records from nested scopes, as if openraft called quorate, and quorate called tarpc.
fn work() {
    let library = quietly(Library::Openraft, async {
        info!(target: "openraft", "a message");
        audible(async {
            warn!("from quorate");
            quietly(Library::Tarpc, async { info!(target: "tarpc", "a call") }).await;
            warn!("from quorate");
        })
        .await;
        warn!(target: "openraft", "a message");
    });
    library.now_or_never().expect("it waits for nothing");
    warn!("after it");
}

#[test]
fn a_subscriber_at_debug_level_gets_no_records_of_openraft_or_tarpc() {
    let records = Records::up_to(Level::DEBUG);
    with_default(records.clone(), work);
    let target = "WARN quorate::logging::tests:";
    let own = ["from quorate", "from quorate", "after it"].map(|it| format!("{target} {it}"));
    assert_eq!(records.take(), own);
}

#[test]
fn a_subscriber_that_names_openraft_for_debug_gets_its_records() {
    let records = Records::up_to(Level::TRACE);
    let filter: tracing_subscriber::filter::Targets = "info,openraft=debug".parse().unwrap();
    with_default(records.clone().with(filter), work);
    assert_eq!(records.containing(&["a message"]).len(), 2);
    assert_eq!(records.containing(&["a call"]).len(), 0);
}

#[test]
fn a_subscriber_at_trace_level_gets_the_records_of_openraft_and_tarpc() {
    let records = Records::up_to(Level::TRACE);
    with_default(records.clone(), work);
    assert_eq!(records.containing(&["a message"]).len(), 2);
    assert_eq!(records.containing(&["tarpc", "a call"]).len(), 1);
    assert_eq!(records.take().len(), 6);
}

/// tracing caches for each callsite whether it is enabled. A first use under `quiet` must not cache "disabled".
#[test]
fn a_callsite_first_reached_while_records_are_discarded_still_logs_afterwards() {
    let records = Records::up_to(Level::INFO);
    let log = || info!(target: "tarpc", "at one place");
    with_default(records.clone(), || {
        quiet(Library::Tarpc, log);
        assert!(records.take().is_empty());
        log();
        assert_eq!(records.take().len(), 1);
    });
}

/// Counts the records that reach it.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicUsize>);

impl<S: Subscriber> Layer<S> for Counter {
    fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The subscriber has one layer for INFO and one for DEBUG. `quiet` asks whether DEBUG is enabled, and the INFO layer
/// remembers its "no" until the next record. That stale answer must not make the layer drop the INFO record that
/// follows.
#[test]
fn silencing_a_library_loses_no_application_record_with_per_layer_filters() {
    let (terminal, file) = (Counter::default(), Counter::default());
    let application = Registry::default()
        .with(terminal.clone().with_filter(LevelFilter::INFO))
        .with(file.clone().with_filter(LevelFilter::DEBUG));
    with_default(application, || {
        for _ in 0..3 {
            quiet(Library::Openraft, || ());
            info!("a record of the application");
        }
    });
    let counted = [terminal, file].map(|it| it.0.load(Ordering::Relaxed));
    assert_eq!(counted, [3, 3]);
}
