//! Shared configuration: a value that every process reads locally, and that any process or operator can change.
//!
//! ```text
//! api/limits = {"requests_per_second":100,"burst":20}      JSON, under a key of your choice
//!      └─ watch ─▶ decode ─▶ check ─ good ────▶ the value ─▶ get() returns an Arc, without waiting
//!                                  │                ├─▶ map ─▶ a derived value
//!                                  │                └─▶ the history in quorate/config/api%2Flimits/<revision>
//!                                  └ refused ─▶ last_error(); the last known good value stays
//! ```
//!
//! [`Client::config_with`](crate::Client::config_with) opens a value with a check and a history.
//! The [manual](crate::_docs::configuration) has a page on it.
//!
//! Invariants
//! - `get()` always returns a value: the stored one, an earlier one, or the application's default.
//! - The default is never stored. It applies while the key does not exist.
//! - A value that does not decode or fails the check never takes effect, and does not end the watch, even if the
//!   decoding or the check panics.

mod builder;
mod derived;
mod earlier_value;
mod handle;
mod history;
mod local;
mod open_configs;
mod reload;
mod rules;
mod seen_writes;
mod uses;

pub use builder::ConfigBuilder;
pub use derived::Derived;
pub use handle::{Config, ConfigVersion};
pub(crate) use open_configs::{IN_WORK, OpenConfigs, SavedKeysReader, is_in_work};
pub use uses::{ConfigRefusal, ConfigUse};
pub(crate) use uses::{defaults_prefix, reports_prefix};

#[cfg(test)]
mod tests;
