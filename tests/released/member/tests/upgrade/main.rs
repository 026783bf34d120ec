//! Groups whose processes run two versions. `OLD_MEMBER` names the program of the released one.

#![expect(clippy::disallowed_methods, reason = "these tests run against real clocks and processes")]

mod expiry;
mod group;
mod members;
mod permissions;
mod process;
mod recipes;
mod refusal;
mod rollout;
