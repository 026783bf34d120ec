//! `config status` and `--wait`: what the processes of a service report about a configuration.

use super::document::Document;
use super::ignored;
use crate::failure::{Exit, Failure};
use crate::output::{Output, Table, or_dash, rounded};
use crate::{replicas, scan, typed};
use futures::future::try_join;
use quorate::admin::Member;
use quorate::recipes::config::ConfigUse;
use quorate::{Client, ErrorKind, KeyRange, Revision};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);
/// How long a replica without a vote has for an answer to the leader.
const LOST_AFTER: Duration = Duration::from_secs(2);
/// How many processes an error names.
const NAMED_MAX: usize = 10;
const NO_PROCESS: &str = "check the spelling, and that a service runs, \
                          opens it with `App::config`, and may write its report";

#[derive(Debug, clap::Args)]
pub(super) struct Waiting {
    /// Wait up to --timeout until all processes have taken the value. Fail if one refuses it or
    /// stays silent, or if none follows the key
    #[arg(long, conflicts_with = "take_over")]
    pub(super) wait: bool,
    /// Wait for at least this many processes, and not for members that report nothing
    #[arg(long, requires = "wait", value_name = "COUNT", value_parser = typed::number)]
    processes: Option<u64>,
}

/// The reports for one key.
pub(crate) struct KeyStatus {
    /// The revision of the stored value; 0 if the key does not exist.
    pub(crate) revision: Revision,
    uses: Vec<ConfigUse>,
    /// The addresses of the members without a report, if the service runs in the members.
    silent: Vec<String>,
    /// Empty unless the service runs in the members.
    members: MemberAddresses,
}

impl KeyStatus {
    pub(crate) async fn read(client: &Client, key: &str) -> quorate::Result<Self> {
        let uses = client.config_uses(key).await?;
        let stored = client.range(KeyRange::key(key)).keys_only().await?.entries.pop();
        let reporting = BTreeSet::from_iter(uses.iter().filter_map(|it| it.member.as_ref()));
        let members = match reporting.is_empty() {
            true => MemberAddresses::default(),
            false => MemberAddresses::read(client).await?,
        };
        let silent = members.present.iter().filter(|address| !reporting.contains(address));
        let silent = silent.cloned().collect();
        let revision = stored.map_or(0.into(), |entry| entry.mod_revision);
        Ok(Self { revision, uses, silent, members })
    }

    /// Counts a lost replica as present until it has looked lost in all reads for [`LOST_AFTER`].
    /// A learner that works looks lost too, from a write or an election until its next answer.
    fn confirm_losses(&mut self, lost_since: &mut BTreeMap<String, Instant>, now: Instant) {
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
            detail: Some("this member is down or older, or has not opened the key".to_owned()),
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

#[derive(Default)]
struct MemberAddresses {
    present: Vec<String>,
    /// The replicas that are unreachable and have no vote. The leader gives the vote of a dead
    /// replica to its successor, and removes the dead one only much later.
    lost: Vec<String>,
}

impl MemberAddresses {
    async fn read(client: &Client) -> quorate::Result<Self> {
        // The leader answers this. A follower raises `Alarm::Unreachable` only seconds later.
        let members = client.members().await?;
        // A member with a fixed address returns, so none takes its place.
        let has_lost_replicas =
            members.iter().any(is_lost) && replicas::autopilot(client).await.is_some();
        let mut addresses = Self::default();
        for member in members {
            match has_lost_replicas && is_lost(&member) {
                true => addresses.lost.push(member.address),
                false => addresses.present.push(member.address),
            }
        }
        Ok(addresses)
    }

    fn has_lost(&self, report: &ConfigUse) -> bool {
        report.member.as_ref().is_some_and(|member| self.lost.contains(member))
    }

    /// Whether the member of the report is lost, or has left the group.
    fn lacks(&self, report: &ConfigUse) -> bool {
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

fn ignored_by(report: &ConfigUse) -> Option<String> {
    report.unknown_fields.as_ref().map(|it| format!("ignores the unknown fields {it}"))
}

pub(super) async fn show(client: &Client, key: Option<String>, out: Output) -> Result<(), Failure> {
    let keys = match key {
        Some(key) => vec![key],
        None => scan::recipe_names(client, "config-use", usize::MAX).await?,
    };
    let mut table = Table::new(&["KEY", "PROCESS", "STATE", "USES", "DETAIL"]);
    let mut listed = Vec::new();
    let mut all_agree = true;
    for key in keys {
        let status = KeyStatus::read(client, &key).await?;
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

impl Waiting {
    /// Returns the processes that follow `key`. A misspelt key fails here, before it is written.
    pub(super) async fn followers(
        client: &Client,
        key: &str,
        limit: Duration,
    ) -> Result<Vec<ConfigUse>, Failure> {
        let began = Instant::now();
        while began.elapsed() < limit {
            // Only a missing key stops the write, which may be that of an urgent switch.
            let Ok(status) = KeyStatus::read(client, key).await else { return Ok(Vec::new()) };
            if !status.uses.is_empty() || status.revision.get() > 0 {
                return Ok(status.uses);
            }
            sleep(POLL_MAX).await;
        }
        let text = "nothing was written, because the key does not exist, and no process follows it";
        Err(Failure::new(Exit::NotTaken, text).hint(NO_PROCESS))
    }

    /// Returns how many processes have taken the write of `revision`.
    pub(super) async fn until_taken(
        &self,
        (client, key, revision): (&Client, &str, Revision),
        before: Vec<ConfigUse>,
        limit: Duration,
        out: Output,
    ) -> Result<usize, Failure> {
        let began = Instant::now();
        let fail = |why: String| not_taken(revision, &why);
        let unreadable = |error| fail(format!("the reports cannot be read: {error}"));
        let mut known = before.clone();
        let mut lost_since = BTreeMap::new();
        loop {
            let mut status = KeyStatus::read(client, key).await.map_err(unreadable)?;
            if status.revision != revision
                && !is_same(client, key, revision).await.map_err(unreadable)?
            {
                return Err(fail("another write has replaced it".to_owned()));
            }
            status.confirm_losses(&mut lost_since, Instant::now());
            status.silent.retain(|_| self.processes.is_none());
            let vanished = vanished(&known, &status.uses);
            known = [&status.uses[..], &vanished].concat();
            let unreplaced = self.unreplaced(vanished, &status, &before);
            let is_late = began.elapsed() >= limit;
            // The session of a dead replica can outlast the wait.
            let (dead, all): (Vec<_>, Vec<_>) = status.uses.iter().cloned().partition(|report| {
                is_late && !report.has_seen(revision) && status.members.has_lost(report)
            });
            let needed = self.processes.unwrap_or(1).max(1);
            let is_enough = all.len() as u64 >= needed;
            let have_answered = status.silent.is_empty()
                && unreplaced.is_empty()
                && all.iter().all(|report| report.has_seen(revision));
            if !(is_enough && have_answered || is_late) {
                sleep((began.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
                continue;
            }
            let silence = |report: &ConfigUse| {
                format!("{} is silent after {}", report.process, rounded(limit))
            };
            let mut faults = Vec::from_iter(all.iter().filter_map(|it| match &it.refused {
                _ if !it.has_seen(revision) => Some(silence(it)),
                refused => Some(format!("{} refuses it: {}", it.process, refused.as_ref()?.reason)),
            }));
            faults.extend(unreplaced.iter().map(silence));
            faults.extend(status.silent.iter().map(|it| {
                format!("the member {it} is silent: give --processes if it need not follow the key")
            }));
            faults.extend((!is_enough).then(|| match all.len() {
                0 => format!("no process follows the key: {NO_PROCESS}"),
                count => format!("only {count} of {needed} processes follow the key"),
            }));
            if faults.is_empty() {
                check_added_fields((client, key, revision), &before, &all).await?;
                for ConfigUse { process, .. } in dead {
                    out.note(format!(
                        "{process} does not count, because the group cannot reach it"
                    ));
                }
                let ignored = BTreeSet::from_iter(all.iter().filter_map(ignored_by));
                ignored.into_iter().for_each(|it| out.note(format!("a process {it}")));
                return Ok(all.len());
            }
            faults.truncate(NAMED_MAX);
            return Err(fail(faults.join("; ")));
        }
    }

    /// A process that is cut off loses its report with its session, but has not agreed. So a
    /// process of `vanished` counts until another one has taken its place.
    fn unreplaced(
        &self,
        mut vanished: Vec<ConfigUse>,
        status: &KeyStatus,
        before: &[ConfigUse],
    ) -> Vec<ConfigUse> {
        if self.processes.is_some() || (1..=status.uses.len()).contains(&before.len()) {
            return Vec::new();
        }
        let has_restarted = |report: &ConfigUse| {
            report.member.is_some() && status.uses.iter().any(|other| other.member == report.member)
        };
        vanished.retain(|report| !status.members.lacks(report) && !has_restarted(report));
        vanished
    }
}

/// Fails if the write has added a field that all processes ignore, such as a misspelt one.
async fn check_added_fields(
    (client, key, revision): (&Client, &str, Revision),
    before: &[ConfigUse],
    reports: &[ConfigUse],
) -> Result<(), Failure> {
    if reports.iter().any(|report| report.unknown_fields.is_none()) {
        return Ok(());
    }
    let read = async |at: u64| -> quorate::Result<_> {
        let entry = client.get(key).at(Revision::from(at)).await?;
        Ok(entry.map(|entry| Document::of_stored(&entry.value)))
    };
    let both = try_join(read(revision.get() - 1), read(revision.get())).await;
    let (old, new) = match both {
        Ok((old, Some(new))) => (old, new),
        Err(error) if error.kind() != ErrorKind::Compacted => {
            return Err(not_taken(revision, &format!("its fields cannot be checked: {error}")));
        }
        _ => return Ok(()),
    };
    let mut added = ignored::added(old.as_ref(), &new, before, reports);
    if added.is_empty() {
        return Ok(());
    }
    added.truncate(NAMED_MAX);
    let why = format!(
        "it adds fields that all processes ignore: {}; correct the spelling, or leave out --wait \
         if they are for a later release",
        added.join(", ")
    );
    Err(not_taken(revision, &why))
}

pub(super) fn not_taken(revision: Revision, why: &str) -> Failure {
    Failure::new(Exit::NotTaken, format!("the value is stored at revision {revision}, but {why}"))
        .hint("see `quorate config status`; `config history KEY` has the revisions for a rollback")
}

/// The reports of `known` that `present` lacks. Several processes can have one name.
fn vanished(known: &[ConfigUse], present: &[ConfigUse]) -> Vec<ConfigUse> {
    let mut vanished = known.to_vec();
    for report in present {
        if let Some(at) = vanished.iter().position(|other| other.process == report.process) {
            vanished.remove(at);
        }
    }
    vanished
}

/// Whether the key still has the bytes of the write of `revision`.
async fn is_same(client: &Client, key: &str, revision: Revision) -> quorate::Result<bool> {
    let written = match client.get(key).at(revision).await {
        Err(error) if error.kind() == ErrorKind::Compacted => return Ok(false),
        read => read?,
    };
    Ok(written.map(|it| it.value) == client.get(key).await?.map(|it| it.value))
}

/// A line for each configuration that keeps a process from working.
pub(crate) async fn blocking(client: &Client) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    for key in scan::recipe_names(client, "config-use", usize::MAX).await? {
        let uses = client.config_uses(&key).await?;
        let blocked = uses.iter().filter(|it| it.is_blocked).count();
        if blocked > 0 {
            lines.push(format!(
                "{blocked} of {} processes do no work, because they refuse the configuration \
                 {key:?}: see `quorate config status`",
                uses.len()
            ));
        }
    }
    Ok(lines)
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
            let members = MemberAddresses { present: Vec::new(), lost };
            let mut status =
                KeyStatus { revision: 1.into(), uses: Vec::new(), silent: Vec::new(), members };
            status.confirm_losses(&mut lost_since, began + Duration::from_millis(millis));
            assert_eq!(status.silent == ["a:1"], is_awaited, "after {millis} ms");
            assert_eq!(status.members.lost == ["a:1"], looks_lost && !is_awaited);
        }
    }
}
