//! The recipes, transactions and leases, tested with `quorate::testing` as an application would test its service.
#![allow(clippy::disallowed_methods, reason = "applications spawn tasks without an owner")]
#![allow(clippy::print_stdout, reason = "some tests print the times that they have seen")]

mod alike;
mod anchor;
mod config;
mod cron;
mod deadlines;
mod defaults;
mod discovery;
mod draining;
mod edits;
mod elections;
mod existing;
mod failover;
mod few_replicas;
mod first_group;
mod fixed_members;
mod founding;
mod group;
mod job_saves;
mod jobs;
mod kit;
mod late_settings;
mod leases;
mod local_callers;
mod locked_work;
mod log;
mod maps;
mod numbers;
mod permissions;
mod plain_calls;
mod queue;
mod roles;
mod saves;
mod service;
mod shards;
mod signals;
mod slots;
mod slow_store;
mod stored_values;
mod supervised;
mod switches;
mod transact;
mod versions;
mod waiting;
mod work_reports;
