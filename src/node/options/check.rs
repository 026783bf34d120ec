//! Validates [`NodeOptions`] after parsing: finds values out of range, options that exclude each other, and missing
//! options. The builders have no checks of their own. An error names the variable, or the field
//! and its setter, that the user has set.

use super::{NodeOptions, bad_option, fields};
use crate::api::address;
use crate::error::{Error, Result};
use crate::types::limits::TTL_MAX;

/// Sets of options of which at most one may be set.
const EXCLUSIVE: [&[&str]; 4] = [
    &["anchor_key", "anchor_key_file"],
    &["form", "join", "solo", "anchor"],
    &["form", "join", "solo", "peers"],
    &["keep_history", "keep_revisions", "keep_all_history"],
];
/// The options that ask for a member in this process.
const OF_MEMBERS: [&str; 6] = ["solo", "anchor", "peers", "form", "join", "data_dir"];
/// The options that only a replica uses.
const OF_REPLICAS: [&str; 9] = [
    "expect",
    "voters",
    "learners",
    "zone",
    "host_id",
    "durable_folder",
    "accept_data_loss",
    "leave_within",
    "permit",
];
/// The options that ask for TLS.
pub(super) const OF_TLS: [&str; 8] = [
    "secret",
    "secret_file",
    "cacert",
    "cert",
    "key",
    "member_names",
    "anonymous_clients",
    "tls_optional",
];

impl NodeOptions {
    /// Checks that each value is in its range, that no two options conflict, and that TLS is available if requested.
    pub(super) fn check(&self) -> Result<()> {
        if !cfg!(feature = "node")
            && let Some(field) = OF_MEMBERS.into_iter().find(|field| self.is_set(field))
        {
            let why = "that asks for a member, but this program is built without the feature \
                `node` of quorate. Unset it, and set QUORATE_ENDPOINTS=<host>:7401 to use a group \
                that runs elsewhere, as in `quorate serve`. Or enable the feature, which needs Unix";
            return Err(self.refuse(field, why));
        }
        #[cfg(feature = "node")]
        self.check_ranges()?;
        if self.time_to_live.is_some_and(|time| time.is_zero() || time > TTL_MAX) {
            return Err(self.refuse("time_to_live", "give a finite time above zero, such as 5s"));
        }
        for fields in EXCLUSIVE {
            let mut set = fields.iter().filter(|field| self.is_set(field));
            if let (Some(one), Some(other)) = (set.next(), set.next()) {
                return Err(self.conflict(one, other));
            }
        }
        let mut of_tls = OF_TLS.into_iter().filter(|it| *it != "tls_optional" && self.is_set(it));
        if let (Some(one @ ("secret" | "secret_file")), Some(other)) =
            (of_tls.next(), of_tls.next())
        {
            return Err(self.conflict(one, other));
        }
        let anchor_key = ["anchor_key", "anchor_key_file"].into_iter().find(|key| self.is_set(key));
        if let Some(field) = self.tls_option().or(anchor_key)
            && !cfg!(feature = "tls")
        {
            let why = "this program cannot encrypt: build it with the feature `tls` of quorate, or \
                       unset the option";
            return Err(self.refuse(field, why));
        }
        match self.tls_option() {
            Some(field) if self.plaintext => Err(self.conflict(field, "plaintext")),
            _ => Ok(()),
        }
    }

    #[cfg(feature = "node")]
    fn check_ranges(&self) -> Result<()> {
        use crate::node::map_size;
        use crate::raft::rate_limit::RATE_MIN;
        use crate::wire::limits::CLIENT_CONNECTIONS_MIN;

        let history = if self.keep_history.is_some() { "keep_history" } else { "keep_revisions" };
        let refusals = [
            ("heartbeat", self.timing().check().err()),
            (history, self.history().check().err()),
            ("quota", self.quota().within(map_size::DEFAULT).err()),
        ];
        for (field, refusal) in refusals {
            refusal.map_or(Ok(()), |why| Err(self.refuse(field, &why.to_string())))?;
        }
        if self.expect.is_some_and(|count| !(1..=1000).contains(&count)) {
            return Err(self.refuse("expect", "choose from 1 to 1000, normally 3"));
        }
        if !matches!(self.voters, None | Some(3 | 5)) {
            let why = "choose 3 or 5. An even number survives no more losses than one voter \
                less, and more than 5 slow down each write";
            return Err(self.refuse("voters", why));
        }
        if self.learners.is_some_and(|count| count > 16) {
            return Err(self.refuse("learners", "the maximum is 16, because each gets every write"));
        }
        let minimums = [
            ("map_size", self.map_size, map_size::MIN, " bytes"),
            // The file of the state and the log grow while a snapshot is sent.
            ("snapshot_rate", self.snapshot_rate, RATE_MIN, " bytes a second"),
            // Nodes that found or join a group connect as clients.
            ("max_client_connections", self.max_client_connections, CLIENT_CONNECTIONS_MIN, ""),
            ("snapshot_every", self.snapshot_every, 1, ""),
        ];
        for (field, value, least, unit) in minimums {
            if value.is_some_and(|value| value < least) {
                return Err(self.refuse(field, &format!("the minimum is {least}{unit}")));
            }
        }
        self.profile().check().map_err(bad_option)
    }

    /// Checks the options that each start uses, and cleans up the address on which the node
    /// listens. Unlike `check`, it reads files.
    #[cfg(feature = "node")]
    pub(crate) fn settle(&mut self) -> Result<()> {
        use crate::api::auth::PolicyChange;
        use crate::api::{Command, check_command, check_keys};

        self.listen = self.listen.as_deref().map(address::parse_one).transpose()?;
        self.check()?;
        self.security().check()?;
        if self.security().is_loopback_only() {
            self.refuse_empty_secret()?;
        }
        let Some(policy) = self.policy.clone() else { return Ok(()) };
        let change = PolicyChange::Apply(policy);
        let checked = check_keys(&change).and(check_command(&Command::Policy(Box::new(change))));
        checked.map_err(|why| bad_option(format!("the initial policy: {why}")))
    }

    /// Checks that no option of replicas is set without `peers`. Such an option would have no effect.
    pub(super) fn check_peers(&self) -> Result<()> {
        match OF_REPLICAS.into_iter().find(|field| !self.is_replica() && self.is_set(field)) {
            Some(field) => {
                let peers = self.naming.of("peers");
                Err(self
                    .refuse(field, &format!("only a replica uses it: set {peers}, or unset it")))
            }
            None => Ok(()),
        }
    }

    /// Checks that the options which a replica needs are set, and fit each other.
    #[cfg(feature = "node")]
    pub(crate) fn check_replica(&self) -> Result<()> {
        use crate::api::locate::TEXT_BYTES_MAX;

        if !self.has_list() && !self.is_set("anchor") {
            let why = "a replica needs the name of all replicas, such as jobs.internal:7401";
            return Err(self.missing("peers", why));
        }
        if self.has_list() && self.expect.is_none() {
            let why = "a replica needs the number of replicas that found a group, normally 3";
            return Err(self.missing("expect", why));
        }
        if self.name().trim().is_empty() {
            let why = "replicas need a name, because their addresses pass to other services";
            return Err(self.missing("group_name", why));
        }
        if self.listen.is_none() {
            return Err(self.missing("listen", "a replica needs a port, such as 0.0.0.0:7401"));
        }
        let names =
            [("group_name", &self.group_name), ("zone", &self.zone), ("host_id", &self.host_id)];
        for (field, name) in names {
            if name.as_ref().is_some_and(|name| name.len() > TEXT_BYTES_MAX) {
                return Err(self.refuse(field, &format!("the maximum is {TEXT_BYTES_MAX} bytes")));
            }
        }
        for peer in &address::parse_list(&self.peers)? {
            address::check_reachable(peer).map_err(|why| self.refuse("peers", &why.to_string()))?;
        }
        self.check_anchor()
    }

    #[cfg(feature = "node")]
    fn check_anchor(&self) -> Result<()> {
        let has_anchor = self.is_set("anchor");
        if has_anchor && self.durable_folder {
            let why = "an anchor decides by itself when a group is lost, so unset it";
            return Err(self.refuse("durable_folder", why));
        }
        if self.accept_data_loss && !self.has_list() {
            let why = "the anchor keeps the data, so a rolling update goes on without it: unset it";
            return Err(self.refuse("accept_data_loss", why));
        }
        let Some(permit) = self.permit else { return Ok(()) };
        if !has_anchor {
            let why = "only a replica with an anchor has a permit: add one, or unset it";
            return Err(self.refuse("permit", why));
        }
        let shortest = self.shortest_permit();
        if !(shortest..=std::time::Duration::from_secs(3600)).contains(&permit) {
            let why = format!("choose from {shortest:?} to an hour, normally 30s");
            return Err(self.refuse("permit", &why));
        }
        Ok(())
    }

    /// Checks that `solo`, `form` or `join` is set. `form` and `join` also need a reachable address.
    pub(super) fn check_start(&self) -> Result<()> {
        let [form, join, solo, advertise] =
            ["form", "join", "solo", "advertise"].map(|field| self.naming.of(field));
        if self.is_replica() {
            return Err(self.refuse(
                if self.peers.is_empty() { "anchor" } else { "peers" },
                "that starts a replica: call start_replica() instead of start()",
            ));
        }
        if self.solo {
            return Ok(());
        }
        if self.form.is_empty() && self.join.is_empty() {
            return Err(bad_option(format!(
                "the options name no group: set {form} to the addresses of all founders, or {join} to addresses of \
                 members, or {solo} to true for a group of one"
            )));
        }
        let needed = "a member of a group needs an address, such as 10.0.0.1:7401";
        let listen = self.listen.as_ref().ok_or_else(|| self.missing("listen", needed))?;
        let (field, own) =
            self.advertise.as_ref().map_or(("listen", listen), |it| ("advertise", it));
        address::check_reachable(&address::parse_one(own)?).map_err(|_| {
            let why = format!(
                "other members cannot connect to that: set {advertise} to the host and port at which they reach this one"
            );
            self.refuse(field, &why)
        })
    }

    /// The name of the first TLS option that is set, if any.
    pub(super) fn tls_option(&self) -> Option<&'static str> {
        OF_TLS.into_iter().find(|field| self.is_set(field))
    }

    pub(crate) fn missing(&self, field: &str, why: &str) -> Error {
        bad_option(format!("{} is not set: {why}", self.naming.of(field)))
    }

    pub(super) fn is_replica(&self) -> bool {
        !self.peers.is_empty() || self.is_set("anchor")
    }

    pub(super) fn is_set(&self, field: &str) -> bool {
        #[cfg(feature = "node")]
        if field == "anchor" && self.code.anchor.is_some() {
            return true;
        }
        fields::get(self, field).is_some()
    }

    fn refuse(&self, field: &str, why: &str) -> Error {
        bad_option(format!("{}: {why}", self.describe(field)))
    }

    fn conflict(&self, one: &str, other: &str) -> Error {
        let (one, other) = (self.describe(one), self.describe(other));
        bad_option(format!("{one} and {other}, but they exclude each other: unset one of them"))
    }

    /// Formats an option for an error message, as in `QUORATE_SOLO is "true"`.
    pub(super) fn describe(&self, field: &str) -> String {
        let value = fields::get(self, field).map(|value| value.quoted()).unwrap_or_default();
        let value = if fields::HIDDEN.contains(&field) { "set" } else { &value };
        format!("{} is {value}", self.naming.of(field))
    }
}
