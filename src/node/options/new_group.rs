//! The options with which a process may run in an existing group, but founds no new one.
//!
//! A group that has data has to start with the options that it has always had, so these checks
//! apply only to a first founding without data. There a refusal loses nothing.

use super::{NodeOptions, bad_option};
use crate::error::Result;

impl NodeOptions {
    /// Fails if these settled options must not found a group without data.
    pub(crate) fn check_new_group(&self) -> Result<()> {
        match self.security().secret_weakness() {
            Some(weakness) => Err(bad_option(format!("no group is founded, because {weakness}"))),
            None => Ok(()),
        }
    }
}
