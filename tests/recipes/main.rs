//! The recipes, transactions and leases, tested with `quorate::testing` as an application would test its service.
#![allow(clippy::disallowed_methods, reason = "applications spawn tasks without an owner")]
#![allow(clippy::print_stdout, reason = "some tests print the times that they have seen")]

mod config;
mod discovery;
mod elections;
mod group;
mod leases;
mod permissions;
mod transact;
mod versions;
