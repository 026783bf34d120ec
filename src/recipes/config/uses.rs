//! What each process of a service reports about a configuration.
//!
//! ```text
//! quorate/config-use/api%2Flimits/<lease> = {"process":"10.0.0.7:8080","revision":57}
//! quorate/config-default/api%2Flimits/<lease> = {"burst":20}
//! ```
//!
//! A default can be a secret, so it is not in the report, which the permission `monitor` can read.

use crate::client::Codec;
use crate::client::operator::Admin;
use crate::error::Result;
use crate::types::{KeyRange, KeyValue, Revision, recipe_prefix};
use crate::util::erased::sort_by;
use serde::{Deserialize, Serialize};

/// A report of the configuration value that one process uses. Returned by [`Admin::config_uses`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ConfigUse {
    /// The address of the application, or the name of its process.
    pub process: String,
    /// The address of the process's replica or member. `None` for a remote client.
    pub member: Option<String>,
    /// The revision of the value in use; 0 for the default.
    pub revision: Revision,
    /// The default as JSON, while the process uses it.
    #[serde(skip)]
    pub(crate) default: Option<String>,
    /// A later value that the process refuses.
    pub refused: Option<ConfigRefusal>,
    /// Whether that refusal keeps the process from working, and from becoming ready.
    pub is_blocked: bool,
    /// The fields of the value in use that have no effect, because the type lacks them.
    pub unknown_fields: Option<String>,
    /// The types of the process's [derived values](super::Config::map), without their modules.
    pub derived: Vec<String>,
}

/// A report of a stored configuration value that a process refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConfigRefusal {
    /// The revision of the value.
    pub revision: Revision,
    /// The start of the text of [`Config::last_error`](super::Config::last_error).
    pub reason: String,
}

impl ConfigUse {
    /// Whether the process has taken or refused the write of this revision, or a later one.
    #[must_use]
    pub fn has_seen(&self, revision: Revision) -> bool {
        self.refused.as_ref().map_or(self.revision, |it| it.revision) >= revision
    }
}

/// # Configurations
impl Admin<'_> {
    /// Lists the processes that have opened this key with `App::config`, in the order of their
    /// names. A process is missing while it has no session, and if it
    /// [may not write](crate::_docs::configuration#permissions) its report. After its start, a
    /// process reports a key only if it keeps that open for a second, or refuses its value.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the read.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn config_uses(self, key: impl AsRef<str>) -> Result<Vec<ConfigUse>> {
        let reports = KeyRange::prefix(reports_prefix(key.as_ref()));
        let (entries, _) = self.client.range(reports).read_all().await?;
        Ok(reports_in(&entries))
    }

    /// The default of this key as JSON, from each process of an `App` that uses it now. A process
    /// leaves out a default of more than 16 KiB, or [without a
    /// history](super::ConfigBuilder::keep).
    ///
    /// # Errors
    ///
    /// As for [`config_uses`](Self::config_uses).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn config_defaults(self, key: impl AsRef<str>) -> Result<Vec<String>> {
        let (entries, _) =
            self.client.range(KeyRange::prefix(defaults_prefix(key.as_ref()))).read_all().await?;
        let of_sessions = entries.into_iter().filter(|entry| entry.lease.is_some());
        Ok(of_sessions.filter_map(|entry| String::from_utf8(entry.value.into()).ok()).collect())
    }
}

pub(crate) fn reports_prefix(key: &str) -> String {
    recipe_prefix("config-use", key)
}

pub(crate) fn defaults_prefix(key: &str) -> String {
    recipe_prefix("config-default", key)
}

/// An unreadable report counts as a process that has seen no value.
fn reports_in(entries: &[KeyValue]) -> Vec<ConfigUse> {
    let of_sessions = entries.iter().filter(|it| it.lease.is_some());
    let mut reports: Vec<ConfigUse> =
        of_sessions.map(|it| Codec::Json.decode(b"", &it.value).unwrap_or_default()).collect();
    sort_by(&mut reports, |one, other| one.process.cmp(&other.process));
    reports
}
