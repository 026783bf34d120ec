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
            None => self.check_new_name(),
        }
    }

    /// A shell may have exported the variable for the command line, to look at another service. A
    /// process that founded a group of that name would lead beside the service's real leader.
    fn check_new_name(&self) -> Result<()> {
        let (Some(service), Some(name)) = (&self.code.service, &self.group_name) else {
            return Ok(());
        };
        let is_from_variable = self.slips.group_name == self.group_name;
        if !is_from_variable || name == service || self.new_group == self.group_name {
            return Ok(());
        }
        let [variable, new_group] = ["group_name", "new_group"].map(|field| self.naming.of(field));
        Err(bad_option(format!(
            "no group is founded, because {variable} is {name:?}, and this program is {service:?}. \
             A second group would have its own leaders and locks: unset {variable}. To found \
             {name:?} on purpose, set {new_group} to that name too"
        )))
    }
}
