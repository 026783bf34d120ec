//! Reads the options for encryption, and the policy of a new group.

use super::{NodeOptions, bad_option};
use crate::error::Result;
use crate::types::Policy;
use crate::util::text;
#[cfg(feature = "tls")]
use crate::wire::Tls;

impl NodeOptions {
    /// Uses this policy in place of the content of [`policy_file`](Self::policy_file).
    #[must_use]
    pub fn initial_policy(mut self, policy: Policy) -> Self {
        self.policy = Some(policy);
        self
    }

    pub(super) fn read_policy(&self) -> Result<Option<Policy>> {
        let (None, Some(path)) = (&self.policy, &self.policy_file) else {
            return Ok(self.policy.clone());
        };
        let refuse = |why| bad_option(format!("{}: {why}", self.describe("policy_file")));
        let text = text::read(path).map_err(|error| refuse(format!("cannot read it: {error}")))?;
        if let Err(error) = crate::client::check_json_syntax(text.as_bytes()) {
            return Err(refuse(format!(
                "{error}: give the JSON that `quorate auth export --json` prints"
            )));
        }
        serde_json::from_str(&text).map(Some).map_err(|error| {
            refuse(format!("{error}: give the JSON that `quorate auth export --json` prints"))
        })
    }

    /// The settings of a member or a client that has a secret.
    #[cfg(feature = "tls")]
    pub(super) fn secret_tls(&self) -> Option<Tls> {
        let given = self.secret.as_ref().map(|secret| Tls::secret(&secret.0));
        let tls = given.or_else(|| self.secret_file.as_ref().map(Tls::secret_file))?;
        Some(if self.tls_optional { tls.optional() } else { tls })
    }

    #[cfg(feature = "tls")]
    pub(super) fn tls(&self) -> Result<Option<Tls>> {
        let Some(asking) = self.tls_option() else { return Ok(None) };
        if let Some(tls) = self.secret_tls() {
            return Ok(Some(tls));
        }
        let why = format!("{} asks for TLS, which needs this PEM file", self.naming.of(asking));
        let file = |field, path: &Option<std::path::PathBuf>| {
            path.clone().ok_or_else(|| self.missing(field, &why))
        };
        let mut tls = Tls::new(file("cacert", &self.cacert)?)
            .identity(file("cert", &self.cert)?, file("key", &self.key)?);
        if !self.member_names.is_empty() {
            tls = tls.member_names(&self.member_names);
        }
        if self.tls_optional {
            tls = tls.optional();
        }
        Ok(Some(if self.anonymous_clients { tls.anonymous_clients() } else { tls }))
    }
}
