//! Tests of the built command against groups of real processes.
#![cfg(target_os = "linux")] // `lock` and `elect` run commands only on Linux

mod advice;
mod advised;
mod anchor;
mod auth;
mod backup;
mod bounds;
mod check;
mod config;
mod config_files;
mod config_wait;
mod connection;
mod documents;
mod exclusive;
mod expiry;
mod ids;
mod keys;
mod kit;
mod members;
mod names;
mod other_users;
mod queues;
mod removed_flags;
mod replicas;
mod scripting;
mod secrecy;
mod serve;
mod service_work;
mod signals;
mod spellings;
mod terminal;
mod transfer;
mod ui;
mod verdict;
mod waiting;
mod work;
