//! Processes, ports, waiting and PostgreSQL, for the tests of all crates and for the benchmarks.
//!
//! This crate does not depend on quorate, so the tests of released versions can use it too.

mod ports;
mod postgres;
mod process;
pub mod programs;
mod waiting;

pub use ports::{free_address, free_addresses, free_port};
pub use postgres::Postgres;
pub use process::{ChildProcess, Signal};
pub use quorate_test_needs::needs;
pub use waiting::{Condition, PATIENCE, eventually, until, wait_for};

/// A group's secret, or the key of an anchor.
pub const SECRET: &str = "5f1c9e0b7a3d48621fe0c4b8d97a35e2";
