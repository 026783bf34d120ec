//! `config status`: what the processes of a service report about a configuration.

use crate::failure::{Exit, Failure};
use crate::holders::unescape;
use crate::output::{Output, Table, or_dash};
use crate::replicas;
use futures::{StreamExt, TryStreamExt, stream};
use quorate::admin::Member;
use quorate::recipes::config::ConfigUse;
use quorate::{Client, KeyRange, KeyValue, Op, OpResult, Revision};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a replica without a vote has for an answer to the Raft leader.
const LOST_AFTER: Duration = Duration::from_secs(2);
const KEYS_PER_READ: usize = 100;
const READS_AT_ONCE: usize = 16;
pub(super) const NO_PROCESS: &str = "check the spelling, and that a service runs, \
                          opens it with `App::config`, and may write its report";

/// The reports for one key.
pub(crate) struct KeyStatus {
    /// The revision of the stored value; 0 if the key does not exist.
    pub(crate) revision: Revision,
    pub(super) uses: Vec<ConfigUse>,
    /// The addresses of the members without a report, if the service runs in the members.
    pub(super) silent: Vec<String>,
    /// Empty unless the service runs in the members.
    pub(super) members: MemberAddresses,
}

impl KeyStatus {
    pub(crate) async fn read(client: &Client, key: &str) -> quorate::Result<Self> {
        let uses = client.admin().config_uses(key).await?;
        let stored = client.range(KeyRange::key(key)).keys_only().await?.entries.pop();
        let members = MemberAddresses::read_for(client, uses.iter()).await?;
        Ok(Self::of(uses, stored.as_ref(), &members))
    }

    /// All keys with reports. No key gets a request of its own.
    async fn read_all(client: &Client) -> quorate::Result<Vec<(String, Self)>> {
        let uses = all_uses(client).await?;
        let keys = Vec::from_iter(uses.keys());
        let read = |keys: &[&String]| {
            let ranges = keys.iter().map(|key| Op::range(KeyRange::key(key)).keys_only());
            ranges.fold(client.txn(), |txn, range| txn.then(range)).into_future()
        };
        let reads = stream::iter(Vec::from_iter(keys.chunks(KEYS_PER_READ).map(read)));
        let outcomes: Vec<_> = reads.buffered(READS_AT_ONCE).try_collect().await?;
        let members = MemberAddresses::read_for(client, uses.values().flatten()).await?;
        let status = |((key, mut uses), result): ((String, Vec<ConfigUse>), &OpResult)| {
            let stored =
                if let OpResult::Range(page) = result { page.entries.first() } else { None };
            uses.sort_by(|one, other| one.process.cmp(&other.process));
            (key, Self::of(uses, stored, &members))
        };
        let results = outcomes.iter().flat_map(|outcome| &outcome.results);
        Ok(uses.into_iter().zip(results).map(status).collect())
    }

    fn of(uses: Vec<ConfigUse>, stored: Option<&KeyValue>, members: &MemberAddresses) -> Self {
        let reporting = BTreeSet::from_iter(uses.iter().filter_map(|it| it.member.as_ref()));
        let members =
            if reporting.is_empty() { MemberAddresses::default() } else { members.clone() };
        let silent = members.present.iter().filter(|address| !reporting.contains(address));
        let silent = silent.cloned().collect();
        let revision = stored.map_or(0.into(), |entry| entry.mod_revision);
        Self { revision, uses, silent, members }
    }

    /// Counts a lost replica as present until it has looked lost in all reads for [`LOST_AFTER`].
    /// A learner that works looks lost too, from a write or an election until its next answer.
    pub(super) fn confirm_losses(
        &mut self,
        lost_since: &mut BTreeMap<String, Instant>,
        now: Instant,
    ) {
        lost_since.retain(|address, _| self.members.lost.contains(address));
        for address in std::mem::take(&mut self.members.lost) {
            let since = *lost_since.entry(address.clone()).or_insert(now);
            if now - since >= LOST_AFTER {
                self.members.lost.push(address);
                continue;
            }
            if !self.uses.iter().any(|report| report.member.as_ref() == Some(&address)) {
                self.silent.push(address.clone());
            }
            self.members.present.push(address);
        }
    }

    /// Those that lack the stored value come first.
    pub(crate) fn processes(&self) -> Vec<ProcessRow> {
        let silent = self.silent.iter().map(|address| ProcessRow {
            process: address.clone(),
            revision: None,
            state: "silent",
            detail: Some(match self.members.in_touch.contains(address) {
                true => "this member has not opened the key".to_owned(),
                false => "this member is down, or lags behind the leader".to_owned(),
            }),
        });
        let reporting = self.uses.iter().map(|it| ProcessRow {
            process: it.process.clone(),
            revision: Some(it.revision),
            state: match &it.refused {
                Some(_) if it.is_blocked => "blocked",
                Some(_) => "refuses",
                None if it.revision == self.revision => "current",
                None => "behind",
            },
            detail: it.refused.as_ref().map(|it| it.reason.clone()).or_else(|| ignored_by(it)),
        });
        let mut rows = Vec::from_iter(reporting.chain(silent));
        rows.sort_by_key(|it| it.state == "current");
        rows
    }
}

#[derive(Clone, Default)]
pub(super) struct MemberAddresses {
    present: Vec<String>,
    /// The members that the Raft leader reaches.
    pub(super) in_touch: Vec<String>,
    /// The replicas that are unreachable and have no vote. The Raft leader gives the vote of a dead
    /// replica to its successor, and removes the dead one only much later.
    lost: Vec<String>,
}

impl MemberAddresses {
    /// Empty unless one of `uses` is of a member.
    async fn read_for(
        client: &Client,
        mut uses: impl Iterator<Item = &ConfigUse>,
    ) -> quorate::Result<Self> {
        if uses.all(|report| report.member.is_none()) {
            return Ok(Self::default());
        }
        // The Raft leader answers this. A follower raises `Alarm::Unreachable` only seconds later.
        let members = client.members().await?;
        // A member with a fixed address returns, so none takes its place.
        let has_lost_replicas =
            members.iter().any(is_lost) && replicas::autopilot(client).await.is_some();
        let mut addresses = Self::default();
        for member in members {
            if member.is_leader || member.behind == Some(0) {
                addresses.in_touch.push(member.address.clone());
            }
            match has_lost_replicas && is_lost(&member) {
                true => addresses.lost.push(member.address),
                false => addresses.present.push(member.address),
            }
        }
        Ok(addresses)
    }

    pub(super) fn has_lost(&self, report: &ConfigUse) -> bool {
        report.member.as_ref().is_some_and(|member| self.lost.contains(member))
    }

    /// Whether the member of the report is lost, or has left the group.
    pub(super) fn lacks(&self, report: &ConfigUse) -> bool {
        !self.present.is_empty()
            && report.member.as_ref().is_some_and(|member| !self.present.contains(member))
    }
}

/// In an idle group with a long heartbeat, a learner that works is silent too, but lacks no entry.
fn is_lost(member: &Member) -> bool {
    let is_silent = member.silent_for.is_none_or(|silent_for| silent_for >= LOST_AFTER);
    !member.is_voter && is_silent && member.behind != Some(0)
}

#[derive(serde::Serialize)]
pub(crate) struct ProcessRow {
    pub(crate) process: String,
    pub(crate) revision: Option<Revision>,
    pub(crate) state: &'static str,
    pub(crate) detail: Option<String>,
}

pub(super) fn ignored_by(report: &ConfigUse) -> Option<String> {
    report.unknown_fields.as_ref().map(|it| format!("ignores the unknown fields {it}"))
}

pub(super) async fn show(client: &Client, key: Option<String>, out: Output) -> Result<(), Failure> {
    let statuses = match key {
        Some(key) => vec![(key.clone(), KeyStatus::read(client, &key).await?)],
        None => KeyStatus::read_all(client).await?,
    };
    let mut table = Table::new(&["KEY", "PROCESS", "STATE", "USES", "DETAIL"]);
    let mut listed = Vec::new();
    let mut all_agree = true;
    for (key, status) in statuses {
        let processes = status.processes();
        for ProcessRow { process, revision, state, detail } in &processes {
            let uses =
                revision.map(|it| if it.get() == 0 { "default".into() } else { it.to_string() });
            table.row([key.as_str(), process, state, &or_dash(uses), &or_dash(detail.as_ref())]);
            all_agree &= *state == "current";
        }
        if !processes.is_empty() {
            listed.push(json!({ "key": key, "revision": status.revision, "processes": processes }));
        }
    }
    if listed.is_empty() {
        let text = "no process reports such a configuration";
        return Err(Failure::new(Exit::NotFound, text).hint(NO_PROCESS));
    }
    match out.is_json() {
        true => out.json(&Value::from(listed))?,
        false => table.print(out)?,
    }
    all_agree.then_some(()).ok_or(Failure::silent(Exit::Degraded as u8))
}

/// The reports of all keys, which one read has.
pub(crate) async fn all_uses(client: &Client) -> quorate::Result<BTreeMap<String, Vec<ConfigUse>>> {
    const REPORTS: &str = "quorate/config-use/";
    let (entries, _) = client.range(KeyRange::prefix(REPORTS)).read_all().await?;
    let mut by_key = BTreeMap::<_, Vec<ConfigUse>>::new();
    // A key without a lease comes from an import, so its process is gone.
    for entry in entries.iter().filter(|entry| entry.lease.is_some()) {
        let name = entry.key[REPORTS.len()..].split(|byte| *byte == b'/').next();
        let key = String::from_utf8_lossy(&unescape(name.unwrap_or_default())).into_owned();
        let report = serde_json::from_slice(&entry.value).unwrap_or_default();
        by_key.entry(key).or_default().push(report);
    }
    Ok(by_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(is_voter: bool, behind: Option<u64>, silent_ms: Option<u64>) -> Member {
        let member = json!({
            "id": 1,
            "address": "a:1",
            "is_voter": is_voter,
            "is_leader": false,
            "behind": behind,
            "silent_for": silent_ms.map(Duration::from_millis),
        });
        serde_json::from_value(member).unwrap()
    }

    #[test]
    fn only_a_silent_learner_that_lacks_entries_is_lost() {
        assert!(is_lost(&member(false, Some(3), Some(2000))));
        assert!(is_lost(&member(false, None, None)), "it has never answered this leader");
        assert!(!is_lost(&member(true, Some(3), Some(60_000))), "no learner has replaced it");
        assert!(!is_lost(&member(false, Some(5000), Some(100))), "it catches up");
        assert!(!is_lost(&member(false, Some(0), Some(9000))), "the heartbeat is long");
    }

    #[test]
    fn a_wait_counts_a_replica_until_it_has_looked_lost_without_a_break() {
        let began = Instant::now();
        let mut lost_since = BTreeMap::new();
        for (millis, looks_lost, is_awaited) in [
            (0, true, true),
            (1900, true, true),
            (1950, false, false),
            (2100, true, true),
            (4000, true, true),
            (4100, true, false),
        ] {
            let lost = Vec::from_iter(looks_lost.then(|| "a:1".to_owned()));
            let members = MemberAddresses { lost, ..MemberAddresses::default() };
            let mut status =
                KeyStatus { revision: 1.into(), uses: Vec::new(), silent: Vec::new(), members };
            status.confirm_losses(&mut lost_since, began + Duration::from_millis(millis));
            assert_eq!(status.silent == ["a:1"], is_awaited, "after {millis} ms");
            assert_eq!(status.members.lost == ["a:1"], looks_lost && !is_awaited);
        }
    }
}
