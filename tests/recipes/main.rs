//! The recipes, transactions and leases, tested with `quorate::testing` as an application would test its service.

mod config;
mod discovery;
mod elections;
mod group;
mod leases;
mod permissions;
mod transact;
mod versions;
