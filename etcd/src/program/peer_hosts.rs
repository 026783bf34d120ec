//! Decides which certificates count as those of members, and keeps that in step with the group.
//!
//! etcd's tools give each member a certificate for its own host, and the same authority often signs those of clients. So
//! a certificate counts as a member's only if it names the host of a member, or a host that an operator has admitted.

use crate::flags::Flags;
use crate::process::Failure;
use crate::tls::is_valid_for;
use crate::urls::Url;
use futures::future::join_all;
use quorate::admin::Status;
use quorate::{Client, Node, Tls};
use quorate_etcd::admissions::Admissions;
use quorate_etcd::rustls::pki_types::ServerName;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

const MEMBER_NAME: &str = "member.quorate.internal";
/// The file in the data directory that has the members' addresses, one a line. A node with damaged data fetches a copy
/// from another member during its start. It cannot read the list of members from that data, so it trusts the hosts in
/// this file until it has started.
const FILE: &str = "PEERS";
/// The policy cannot be watched, so a member reads it at this interval.
const PAUSE: Duration = Duration::from_millis(500);
const ANSWER_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct PeerHosts {
    pub(crate) tls: Tls,
    /// The addresses in `--initial-cluster`.
    seeds: Vec<String>,
    /// If the operator has chosen names for the members, a host gains nothing by being a member's.
    is_fixed: bool,
    file: PathBuf,
}

impl PeerHosts {
    pub(crate) fn new(
        flags: &Flags,
        members: &[Url],
        own: &Url,
        data_dir: &str,
    ) -> Result<Self, Failure> {
        let file = |name| flags.required(name, "an https:// peer URL");
        let (authority, certificate) = (file("peer-trusted-ca-file")?, file("peer-cert-file")?);
        let mut names: Vec<&str> = flags.list("peer-cert-allowed-hostname").collect();
        let is_fixed = !names.is_empty() || is_valid_for(certificate, MEMBER_NAME);
        if names.is_empty() {
            names.push(MEMBER_NAME);
            names.extend(members.iter().map(Url::host_name));
        }
        if !is_fixed && !names.contains(&own.host_name()) {
            names.push(own.host_name());
        }
        let tls = Tls::new(authority).identity(certificate, file("peer-key-file")?);
        let seeds = members.iter().map(Url::address).collect();
        let file = Path::new(data_dir).join(FILE);
        let hosts = Self { tls: tls.member_names(names), seeds, is_fixed, file };
        if !is_fixed {
            hosts.accept(std::fs::read_to_string(&hosts.file).unwrap_or_default().lines());
        }
        Ok(hosts)
    }

    /// Accepts the hosts of all members and of all open admissions.
    pub(crate) async fn follow(hosts: Option<Self>, node: &Node) -> ! {
        let Some(hosts) = hosts.filter(|it| !it.is_fixed) else { std::future::pending().await };
        let admissions = Admissions::new(node);
        // A removed member stays in `members`, because it has to connect to learn of its removal.
        let (mut members, mut admitted) = (BTreeSet::new(), Vec::new());
        let mut saved = BTreeSet::new();
        let mut has_caught_up = false;
        loop {
            let present = addresses(node.status());
            members.extend(present.iter().cloned());
            hosts.accept(members.iter().chain(&admitted).map(String::as_str));
            if present != saved {
                hosts.save(&present).await;
                saved = present;
            }
            sleep(PAUSE).await;
            if let Ok(Ok(now)) = timeout(ANSWER_TIME, admissions.addresses(node)).await {
                admitted = now;
            }
            if !node.health().has_leader {
                members.extend(hosts.ask_others(node.status()).await);
            } else if !has_caught_up
                && matches!(timeout(ANSWER_TIME, node.ready()).await, Ok(Ok(_)))
            {
                // Until now, the node may have listed members that were removed while it was down.
                members.clear();
                has_caught_up = true;
            }
        }
    }

    async fn save(&self, addresses: &BTreeSet<String>) {
        let lines: String = addresses.iter().flat_map(|it| [it, "\n"]).collect();
        let new = self.file.with_extension("new");
        let written = async {
            let mut options = tokio::fs::File::options();
            options.write(true).create(true).truncate(true).mode(0o600);
            let mut file = options.open(&new).await?;
            file.write_all(lines.as_bytes()).await?;
            file.flush().await?;
            tokio::fs::rename(&new, &self.file).await
        };
        if let Err(error) = written.await {
            tracing::warn!(%error, file = ?self.file, "cannot save the members: a repair will need them in --initial-cluster");
        }
    }

    fn accept<'a>(&self, addresses: impl Iterator<Item = &'a str>) {
        // The seeds are trusted as the flag spells them. The address of `localhost` would add the name 127.0.0.1.
        let addresses = addresses.filter(|it| !self.seeds.iter().any(|seed| seed == it));
        let hosts =
            addresses.filter_map(|it| Some(it.rsplit_once(':')?.0.trim_matches(['[', ']'])));
        let hosts = hosts.filter(|host| ServerName::try_from(*host).is_ok());
        self.tls.set_further_member_names(hosts).expect("invalid names are left out");
    }

    /// The addresses of the members that the other members know. The leader may have joined while this member was down.
    /// This member would then refuse the only source of the log entry that names the leader.
    async fn ask_others(&self, status: Status) -> BTreeSet<String> {
        let group = status.group;
        let ask = async |address: String| {
            let builder = Client::builder().endpoints([address]).only_endpoints().group(group);
            builder.tls(self.tls.clone()).connect().await?.status().await
        };
        let mut known = addresses(status);
        known.extend(self.seeds.iter().cloned());
        let answers = join_all(known.into_iter().map(|it| timeout(ANSWER_TIME, ask(it)))).await;
        answers.into_iter().flatten().flatten().flat_map(addresses).collect()
    }
}

fn addresses(status: Status) -> BTreeSet<String> {
    status.members.into_iter().map(|(_, address)| address).collect()
}
