//! Tests of the tracing spans of a write, and of the warnings that are logged for slow requests.

use super::reports::is_alone;
use super::*;
use crate::logging::tests::process_log;
use futures::future::try_join_all;
use std::sync::Mutex;
use tracing::Instrument;
use tracing::span::{Attributes, Id};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, Registry};

/// Records each of quorate's tracing spans when it closes. A record consists of the span names from the root down, and
/// the span's fields, such as `job/request: of=…`.
#[derive(Clone, Default)]
struct EndedSpans(Arc<Mutex<Vec<String>>>);

/// The text of the fields of a span.
struct Fields(String);

impl<S: tracing::Subscriber + for<'a> LookupSpan<'a>> Layer<S> for EndedSpans {
    fn enabled(&self, metadata: &tracing::Metadata<'_>, _: Context<'_, S>) -> bool {
        metadata.target().starts_with("quorate")
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut text = String::new();
        attributes.record(&mut |field: &tracing::field::Field, value: &dyn fmt::Debug| {
            text += &format!(" {field}={value:?}");
        });
        context.span(id).unwrap().extensions_mut().insert(Fields(text));
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let span = context.span(&id).unwrap();
        let names: Vec<&str> = span.scope().from_root().map(|span| span.name()).collect();
        let fields = span.extensions().get::<Fields>().unwrap().0.clone();
        self.0.lock().unwrap().push(format!("{}:{fields}", names.join("/")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_goes_through_client_gateway_log_and_apply() {
    if !is_alone("tracing_writes::a_trace_goes_through_client_gateway_log_and_apply") {
        return;
    }
    let ended = EndedSpans::default();
    tracing::subscriber::set_global_default(Registry::default().with(ended.clone())).unwrap();
    let spans = |beginning: &str| {
        let all = ended.0.lock().unwrap();
        all.iter().filter(|span| span.starts_with(beginning)).cloned().collect::<Vec<_>>()
    };
    let group = Group::start(3, Duration::from_secs(1)).await;
    let leader = group.leader().await;
    let client = group.node(leader).client();
    client.put("k", "v").into_future().instrument(tracing::info_span!("job")).await.unwrap();
    // Wait until the root span `job` has ended. A span ends only after all its children, so this shows that no span
    // outlives the write, although the log still holds the entry.
    until("the root has ended", || !spans("job:").is_empty()).await;
    for name in ["job/request:", "job/request/gateway/log:", "job/request/gateway/apply:"] {
        assert_eq!(spans(name).len(), 1, "{name} in {:#?}", spans(""));
    }

    // Write through a follower, which forwards to the leader. The spans on both members share the field `write`.
    let client = group.node((leader + 1) % 3).client();
    client.delete("k").into_future().instrument(tracing::info_span!("far")).await.unwrap();
    until("the root has ended", || !spans("far:").is_empty()).await;
    let write = spans("far/request:")[0].split_once(" write=").unwrap().1.to_owned();
    assert!(spans("far/request/gateway:")[0].ends_with(&write));
    let at_leader =
        format!("gateway: node={} kind=\"delete\" write={write}", group.node(leader).id());
    until("the leader has a span", || spans(&at_leader).len() == 1).await;

    // Traced writes are batched like all others. The field `write` links each request's span to its gateway spans.
    let puts = (0..50).map(|_| client.put("k", "v").into_future());
    try_join_all(puts).instrument(tracing::info_span!("many")).await.unwrap();
    until("the root has ended", || !spans("many:").is_empty()).await;
    assert_eq!(spans("many/request:").len(), 50);
    assert_eq!(spans("many/request/gateway:").len(), 1, "only the first write goes alone");
    for request in &spans("many/request:") {
        let write = format!(" write={}", request.split_once(" write=").unwrap().1);
        let is_its = |span: &&String| span.contains("gateway:") && span.ends_with(&write);
        let on_both = || spans("").iter().filter(is_its).count() == 2;
        until("follower and leader have a span", on_both).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_request_is_logged_with_its_phases_and_a_flood_of_them_is_not() {
    let name =
        "tracing_writes::a_slow_request_is_logged_with_its_phases_and_a_flood_of_them_is_not";
    if !is_alone(name) {
        return;
    }
    let records = process_log();
    let slow = |words: &[&str]| records.containing(&[&["a request was slow"], words].concat());
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path()).slow_request(Duration::from_secs(1));
    let node = builder.solo().await.unwrap();
    let client = node.client();
    let revision = client.put("k", "fast").await.unwrap();
    disk(dir.path()).set(Disk::Slow(Duration::from_millis(1100)));
    let read = client.get("k").min_revision(revision.next()).timeout(LONG).into_future();
    futures::try_join!(client.put("k", "slow").timeout(LONG).into_future(), read).unwrap();
    until("both are logged", || ["\"put\"", "\"get\""].iter().all(|it| !slow(&[it]).is_empty()))
        .await;
    let seconds = |line: &str, phase: &str| -> Option<f64> {
        let time = line.split_once(phase).expect(line).1.split(' ').next()?;
        time.strip_suffix('s')?.parse().ok()
    };
    let write = slow(&["kind=\"put\"", "outcome=\"ok\"", " wait=", " apply="]).pop().unwrap();
    assert!(seconds(&write, " sync=") > Some(1.0), "{write}");
    assert!(seconds(&write, " commit=") > Some(1.0), "{write}");
    let read = slow(&["kind=\"get\"", " quorum=", " read="]).pop().unwrap();
    assert!(seconds(&read, " apply=") > Some(0.5), "{read}");

    // Cause 100 slow requests (puts with `prev` are not batched). Only five may be logged per minute.
    let puts = (0..100).map(|_| client.put("k", "slow").prev().timeout(LONG).into_future());
    try_join_all(puts).await.unwrap();
    until("five are logged", || slow(&[]).len() >= 5).await;
    node.shared().observation.slow_requests.log_queued();
    assert_eq!(slow(&[]).len(), 5);
}
