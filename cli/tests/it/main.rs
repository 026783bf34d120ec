//! Tests of the built command against groups of real processes.
#![cfg(target_os = "linux")] // the kit uses further addresses of 127.0.0.0/8

mod backup;
mod check;
mod connection;
mod documents;
mod exclusive;
mod keys;
mod kit;
mod members;
mod terminal;
mod ui;
