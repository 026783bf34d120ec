//! Tests of the public API with real nodes. They are one binary, because each binary links the whole library.

#![expect(clippy::print_stdout, reason = "a test says its seed and what it has counted")]
#![expect(clippy::disallowed_methods, reason = "these tests run against real clocks and processes")]

mod app_sessions;
mod backup;
mod bad_input;
mod blocked;
mod cancel;
mod clients;
mod crash;
mod default_directory;
mod directory_backup;
mod disk;
mod failed_start;
mod first_founding;
mod group;
mod growing;
mod ip_versions;
mod kit;
mod large_reads;
mod leftovers;
mod lifecycle;
mod log_dir;
mod majority_lost;
mod map_consumers;
mod members;
mod moves;
mod new_groups;
mod open_files;
mod options;
mod outage_errors;
mod private_files;
mod recipes;
mod released;
mod replaced;
mod replicas;
mod requests;
mod reverted;
mod runtimes;
mod sealed;
mod sessions;
mod slow_connections;
mod taken_away;
mod takeover;
mod unreadable_entries;
mod waiting;
mod work;
