//! Processes, ports and waiting, for the tests of all crates and for the benchmarks.
//!
//! This crate does not depend on quorate, so the tests of released versions can use it too.

mod ports;
mod process;
mod waiting;

pub use ports::{free_address, free_addresses, free_port};
pub use process::{ChildProcess, Signal};
pub use waiting::{Condition, PATIENCE, eventually, until, wait_for};
