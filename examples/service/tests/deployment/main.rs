//! Runs the service as real processes, in the way that the manifests in `examples/kubernetes` describe.

#![cfg(target_os = "linux")] // for LD_PRELOAD

mod cluster;
mod manifest;
mod monitoring;
mod operations;
mod pod;
mod probes;
mod replicas;

use quorate_test_kit::{PATIENCE, eventually};
