//! What the server counts itself.

use super::text::{Buckets, write_head, write_sample};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tonic::Code;

const STARTED: &str = "grpc_server_started_total";
const HANDLED: &str = "grpc_server_handled_total";
const TIMES: &str = "grpc_server_handling_seconds";

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) leader_changes: AtomicU64,
    pub(crate) watches: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    /// By gRPC path.
    calls: Mutex<BTreeMap<&'static str, CallCounts>>,
}

#[derive(Clone, Debug)]
struct CallCounts {
    labels: String,
    started: u64,
    /// By code.
    handled: BTreeMap<i32, u64>,
    times: Option<Buckets>,
}

impl CallCounts {
    fn new(path: &str, kind: &str) -> Self {
        let (service, method) = path[1..].split_once('/').unwrap_or_default();
        let labels = format!("grpc_method={method:?},grpc_service={service:?},grpc_type={kind:?}");
        // etcd's dashboard subtracts the handled streams from the started ones, so both series have to exist.
        // The codes of an outage begin at 0 too, because `rate` misses the first increase of a new series.
        let handled =
            [Code::Ok, Code::Unavailable, Code::DeadlineExceeded].map(|it| (it.into(), 0));
        Self { labels, started: 0, handled: handled.into(), times: None }
    }
}

impl Counters {
    fn calls(&self) -> MutexGuard<'_, BTreeMap<&'static str, CallCounts>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin_call(&self, path: &'static str, kind: &str) {
        self.calls().entry(path).or_insert_with(|| CallCounts::new(path, kind)).started += 1;
    }

    pub(crate) fn end_call(&self, path: &str, code: Code, took: Option<Duration>) {
        if let Some(call) = self.calls().get_mut(path) {
            *call.handled.entry(code.into()).or_default() += 1;
            if let Some(took) = took {
                call.times.get_or_insert_default().record(took.as_secs_f64());
            }
        }
    }

    pub(super) fn write_calls(&self, text: &mut String) {
        let calls: Vec<_> = self.calls().values().cloned().collect();
        write_head(text, STARTED, "counter", "Calls that have begun");
        for call in &calls {
            write_sample(text, STARTED, &call.labels, call.started);
        }
        write_head(text, HANDLED, "counter", "Finished calls");
        for CallCounts { labels, handled, .. } in &calls {
            for (code, count) in handled {
                let code = match Code::from(*code) {
                    Code::Ok => "OK".to_owned(),
                    Code::Cancelled => "Canceled".to_owned(),
                    code => format!("{code:?}"),
                };
                write_sample(text, HANDLED, &format!("grpc_code={code:?},{labels}"), count);
            }
        }
        write_head(text, TIMES, "histogram", "The time of calls that do not wait for clients");
        for call in &calls {
            if let Some(times) = &call.times {
                times.write(text, TIMES, &call.labels);
            }
        }
    }
}
