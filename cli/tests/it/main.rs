//! Tests of the built command against groups of real processes.
#![cfg(target_os = "linux")] // `lock` and `elect` run commands only on Linux

mod backup;
mod check;
mod connection;
mod documents;
mod exclusive;
mod keys;
mod kit;
mod members;
#[path = "../../../src/testing/ports.rs"]
mod ports;
mod terminal;
mod ui;
