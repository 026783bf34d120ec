//! The options of a member about users and roles.

use super::NodeBuilder;
use crate::api::auth::PolicyChange;
use crate::api::{Command, check_command, check_keys};
use crate::error::{Reason, Result};
use crate::types::Policy;

impl NodeBuilder {
    /// Gives this policy to each group that has never had one, and switches authentication on.
    /// Later changes of the group's policy stay. Includes [`require_auth`](Self::require_auth).
    ///
    /// A policy has no passwords, so a new group knows its users only by certificates and JSON Web
    /// Tokens.
    ///
    /// ```
    /// use quorate::auth::{Policy, User};
    /// let builder =
    /// quorate::Node::builder("data").initial_policy(Policy::new().user(User::root()));
    /// # let _ = builder;
    /// ```
    pub fn initial_policy(mut self, policy: Policy) -> Self {
        self.auth.initial_policy = Some(policy);
        self.require_auth()
    }

    /// While authentication is off, serves only members and the clients in this process, and raises
    /// the alarm [`AuthIsOff`](crate::Alarm::AuthIsOff). Also refuses to switch it off.
    pub fn require_auth(mut self) -> Self {
        self.auth.is_required = true;
        self
    }

    /// Checks these options.
    pub(super) fn check_auth(&self) -> Result<()> {
        let Some(policy) = self.auth.initial_policy.clone() else { return Ok(()) };
        let change = PolicyChange::Apply(policy);
        let checked = check_keys(&change).and(check_command(&Command::Policy(Box::new(change))));
        let refuse = |why| Reason::BadOption { detail: format!("the initial policy: {why}") };
        Ok(checked.map_err(refuse)?)
    }
}
