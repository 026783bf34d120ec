//! Tests of `quorate-etcd` as its users meet it. They need `etcd` and `etcdctl` in `PATH`.
#![expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]

mod auth;
mod bad_input;
mod callers;
mod deadlines;
mod documents;
mod fuzz;
mod grpc;
mod json;
mod kit;
mod large;
mod locks;
mod probes;
mod program;
mod same_as_etcd;
mod stopping;
mod supervised;
mod watches;
