//! What a reader has seen that may be an operator's slip, and that the fields of the options cannot
//! show. An empty `QUORATE_DATA_DIR`, for example, leaves `data_dir` unset.
//!
//! A slip does not fail the reading, because it may turn out harmless: the program may set the
//! option itself, or the data may exist already.

use super::{NodeOptions, bad_option};
use crate::error::Result;

impl NodeOptions {
    /// Notes that `field` was given with an empty value.
    pub(super) fn note_empty(&mut self, field: &str) {
        let slip = match field {
            "data_dir" => &mut self.slips.data_dir,
            "secret" | "secret_file" => &mut self.slips.secret,
            _ => return,
        };
        *slip = Some(format!("{} is empty", self.naming.of(field)));
    }

    /// Call this if the process has neither TLS nor `plaintext`. An empty secret, as from a failed
    /// `$(cat file)`, must not switch the protection off.
    pub(super) fn refuse_empty_secret(&self) -> Result<()> {
        let Some(slip) = &self.slips.secret else { return Ok(()) };
        Err(bad_option(format!(
            "{slip}, which would leave the group without encryption: give the secret, or unset \
             it to use loopback without one"
        )))
    }

    /// Sets `data_dir` to `default` unless it is set. Fails if the operator has meant another
    /// directory: the default is in the working directory, which a container loses.
    #[cfg(feature = "node")]
    pub(super) fn default_data_dir(&mut self, default: &std::path::Path) -> Result<()> {
        if self.data_dir.is_some() {
            return Ok(());
        }
        // A service that has run with the slip has its data in the default directory.
        if let Some(slip) = &self.slips.data_dir
            && !default.is_dir()
        {
            return Err(bad_option(format!(
                "{slip}, so the data would go into the new directory {default} below the working \
                 directory, which a container loses: set {option} to the directory for the data. \
                 To use the default, set it to {default}",
                default = default.display(),
                option = self.naming.of("data_dir"),
            )));
        }
        self.data_dir = Some(default.to_owned());
        Ok(())
    }
}
