//! Lets the processes of a service judge a write of `config set` or `config rollback`.
//!
//! Only they have the type and the check. So the command writes, waits for their reports, and puts
//! the earlier value back if none of them can use the new one.

use super::document::Document;
use super::ignored;
use super::status::{KeyStatus, NO_PROCESS, ignored_by};
use crate::failure::{Exit, Failure};
use crate::output::{Output, rounded};
use crate::{scan, typed};
use futures::future::try_join;
use quorate::recipes::config::ConfigUse;
use quorate::{Client, Compare, ErrorKind, KeyValue, Op, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);
/// A process reports a key that it opens after its start only a second later.
const FIRST_REPORT_TIME: Duration = Duration::from_secs(2);
/// How many processes, fields or keys an error names.
const NAMED_MAX: usize = 10;
/// Among how many keys an error looks for those that are near.
const SEARCHED_KEYS_MAX: usize = 10_000;

#[derive(Debug, clap::Args)]
pub(super) struct Waiting {
    /// Store the value without asking the service, also under a key that no process follows
    #[arg(long, conflicts_with_all = ["wait", "processes"])]
    pub(super) no_wait: bool,
    /// Also fail if no process confirms the value, or if a member reports nothing
    #[arg(long, conflicts_with = "take_over")]
    wait: bool,
    /// Wait for at least this many processes, and not for members that report nothing
    #[arg(long, conflicts_with = "take_over", value_name = "COUNT", value_parser = typed::number)]
    processes: Option<u64>,
}

impl Waiting {
    /// Whether a write fails that no process confirms.
    pub(super) fn is_required(&self) -> bool {
        self.wait || self.processes.is_some()
    }
}

pub(super) struct Judging<'a> {
    client: Client,
    key: &'a str,
    waiting: &'a Waiting,
    limit: Duration,
    /// The reports from before the write.
    before: Vec<ConfigUse>,
}

/// What the wait has found.
struct Answers {
    /// The reports of the processes that have taken or refused the write.
    judged: Vec<ConfigUse>,
    /// Why others have not.
    silences: Vec<String>,
}

impl<'a> Judging<'a> {
    /// Returns `None` if no process can judge the write. A misspelt key fails here, unwritten.
    pub(super) async fn prepare(
        client: Client,
        key: &'a str,
        waiting: &'a Waiting,
        may_create: bool,
        limit: Duration,
    ) -> Result<Option<Self>, Failure> {
        let began = Instant::now();
        let patience = if waiting.is_required() { limit } else { limit.min(FIRST_REPORT_TIME) };
        let before = loop {
            // Only a missing key stops the write, which may be that of an urgent switch.
            let Ok(status) = KeyStatus::read(&client, key).await else { break Vec::new() };
            let is_known = may_create || status.revision.get() > 0;
            if !status.uses.is_empty() || (is_known && waiting.is_required()) {
                break status.uses;
            }
            if is_known {
                return Ok(None);
            }
            if began.elapsed() >= patience {
                return Err(unknown_key(&client, key).await);
            }
            sleep(POLL_MAX).await;
        };
        Ok(Some(Self { client, key, waiting, limit, before }))
    }

    /// Returns how many processes have taken the write of `revision`.
    pub(super) async fn until_taken(
        &self,
        revision: Revision,
        out: Output,
    ) -> Result<usize, Failure> {
        let Answers { judged, silences } = self.answers(revision, out).await?;
        let refusal = |report: &ConfigUse| {
            Some(format!("{} refuses it: {}", report.process, report.refused.as_ref()?.reason))
        };
        let mut faults = Vec::from_iter(judged.iter().filter_map(refusal).take(NAMED_MAX));
        let accepting = Vec::from_iter(judged.iter().filter(|one| one.refused.is_none()).cloned());
        let ignored = self.ignored_fields(revision, &accepting).await?;
        if !ignored.is_empty() {
            faults.push(format!(
                "it adds fields that all processes ignore: {}; correct the spelling, or give \
                 --no-wait if they are for a later release",
                ignored.join(", ")
            ));
        }
        if !faults.is_empty() && (accepting.is_empty() || !ignored.is_empty()) {
            return Err(self.put_back(revision, &faults.join("; ")).await);
        }
        faults.extend(silences);
        faults.truncate(NAMED_MAX);
        if !faults.is_empty() {
            return Err(not_taken(revision, &faults.join("; ")));
        }
        for fields in BTreeSet::from_iter(accepting.iter().filter_map(ignored_by)) {
            out.note(format!("a process {fields}"));
        }
        Ok(accepting.len())
    }

    /// Waits until all processes have judged the write of `revision`, or the time is over.
    async fn answers(&self, revision: Revision, out: Output) -> Result<Answers, Failure> {
        let Self { client, key, waiting, limit, .. } = self;
        let began = Instant::now();
        let unreadable = |error| {
            let why = format!("the reports cannot be read, which --no-wait leaves out: {error}");
            not_taken(revision, &why)
        };
        let mut known = self.before.clone();
        let mut lost_since = BTreeMap::new();
        loop {
            let mut status = KeyStatus::read(client, key).await.map_err(unreadable)?;
            if status.revision != revision
                && !is_same(client, key, revision).await.map_err(unreadable)?
            {
                return Err(not_taken(revision, "another write has replaced it"));
            }
            status.confirm_losses(&mut lost_since, Instant::now());
            if waiting.processes.is_some() {
                status.silent.clear();
            } else if !waiting.wait {
                // A member that runs would report the key if it followed it.
                status.silent.retain(|member| !status.members.in_touch.contains(member));
            }
            let vanished = vanished(&known, &status.uses);
            known = [&status.uses[..], &vanished].concat();
            let unreplaced = self.unreplaced(vanished, &status);
            let is_late = began.elapsed() >= *limit;
            let (judged, mut behind): (Vec<_>, Vec<_>) =
                status.uses.iter().cloned().partition(|report| report.has_seen(revision));
            // The session of a dead replica can outlast the wait.
            for dead in behind.extract_if(.., |report| is_late && status.members.has_lost(report)) {
                let process = dead.process;
                out.note(format!("{process} does not count, because the group cannot reach it"));
            }
            let silence = |report: &ConfigUse| {
                format!("{} is silent after {}", report.process, rounded(*limit))
            };
            let mut silences = Vec::from_iter(behind.iter().chain(&unreplaced).map(silence));
            silences.extend(status.silent.iter().map(|member| {
                format!(
                    "the member {member} is silent: give --processes if it need not follow the key"
                )
            }));
            let needed = waiting.processes.unwrap_or(1).max(1);
            match (judged.len() + behind.len()) as u64 {
                0 => silences.push(format!("no process follows the key: {NO_PROCESS}")),
                count if count < needed => {
                    silences.push(format!("only {count} of {needed} processes follow the key"));
                }
                _ => {}
            }
            if silences.is_empty() || is_late {
                return Ok(Answers { judged, silences });
            }
            sleep((began.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
        }
    }

    /// The fields that the write has added, and that all of `reports` ignore.
    async fn ignored_fields(
        &self,
        revision: Revision,
        reports: &[ConfigUse],
    ) -> Result<Vec<String>, Failure> {
        if reports.is_empty() || reports.iter().any(|report| report.unknown_fields.is_none()) {
            return Ok(Vec::new());
        }
        let document = |entry: KeyValue| Document::of_stored(&entry.value);
        let (old, new) = match self.around(revision).await {
            Ok((old, Some(new))) => (old.map(document), document(new)),
            Err(error) if error.kind() != ErrorKind::Compacted => {
                return Err(not_taken(revision, &format!("its fields cannot be checked: {error}")));
            }
            _ => return Ok(Vec::new()),
        };
        let mut added = ignored::added(old.as_ref(), &new, &self.before, reports);
        added.truncate(NAMED_MAX);
        Ok(added)
    }

    /// The key before and after the write of `revision`.
    async fn around(
        &self,
        revision: Revision,
    ) -> quorate::Result<(Option<KeyValue>, Option<KeyValue>)> {
        let read = |at: u64| self.client.get(self.key).at(at.into()).into_future();
        try_join(read(revision.get() - 1), read(revision.get())).await
    }

    /// Undoes the write of `revision`, which no process can use. Returns the command's failure.
    async fn put_back(&self, revision: Revision, why: &str) -> Failure {
        match self.undo(revision).await {
            Ok(outcome) => {
                Failure::new(Exit::NotTaken, format!("the value is not taken: {why}")).hint(outcome)
            }
            Err(error) => not_taken(
                revision,
                &format!("{why}; the earlier value cannot be put back: {error}"),
            ),
        }
    }

    /// Restores the entry from before the write of `revision`, with its expiry. Returns what has happened.
    async fn undo(&self, revision: Revision) -> quorate::Result<&'static str> {
        let client = self.client.with_reserve();
        let write = async |op, outcome| {
            let is_unchanged = Compare::mod_revision(self.key).equals(revision);
            let undone = client.txn().when(is_unchanged).then(op).await?;
            Ok(if undone.succeeded { outcome } else { "another write has replaced it meanwhile" })
        };
        if let (Some(old), new) = self.around(revision).await? {
            let put = Op::put(self.key, old.value);
            let put = match (old.expires_at, old.lease) {
                (Some(deadline), _) => put.expiry(deadline),
                // Keeping a lease needs no right to use it.
                (_, Some(_)) if new.is_some_and(|new| new.lease == old.lease) => put.ignore_lease(),
                (_, Some(lease)) => put.lease(lease),
                (None, None) => put,
            };
            let written: quorate::Result<_> = write(put, "the earlier value is stored again").await;
            // If the lease has ended, the earlier value would be gone by now.
            if !written.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                return written;
            }
        }
        write(Op::delete(self.key), "the key is deleted again, so the default applies").await
    }

    /// A process that is cut off loses its report with its session, but has not agreed. So a
    /// process of `vanished` counts until another one has taken its place.
    fn unreplaced(&self, mut vanished: Vec<ConfigUse>, status: &KeyStatus) -> Vec<ConfigUse> {
        if self.waiting.processes.is_some() || (1..=status.uses.len()).contains(&self.before.len())
        {
            return Vec::new();
        }
        let has_restarted = |report: &ConfigUse| {
            report.member.is_some() && status.uses.iter().any(|other| other.member == report.member)
        };
        vanished.retain(|report| !status.members.lacks(report) && !has_restarted(report));
        vanished
    }
}

async fn unknown_key(client: &Client, key: &str) -> Failure {
    let mut known = BTreeSet::new();
    for kind in ["config-use", "config"] {
        known.extend(scan::recipe_names(client, kind, SEARCHED_KEYS_MAX).await.unwrap_or_default());
    }
    let typed = key.to_lowercase();
    let distance = |other: &String| {
        let other = other.to_lowercase();
        // The operator may have left a prefix out.
        let is_part = other.ends_with(&typed) || typed.ends_with(&other);
        if is_part { 0 } else { strsim::osa_distance(&typed, &other) }
    };
    let near = known.iter().filter(|other| *other != key).map(|other| (distance(other), other));
    let near = BTreeSet::from_iter(near.filter(|(distance, _)| *distance <= 2 + key.len() / 8));
    let near = Vec::from_iter(near.iter().take(NAMED_MAX).map(|(_, other)| format!("{other:?}")));
    let advice = match near.is_empty() {
        true => NO_PROCESS.to_owned(),
        false => format!("did you mean {}", near.join(" or ")),
    };
    let text = "nothing was written, because the key does not exist, and no process follows it";
    Failure::new(Exit::NotTaken, text).hint(format!("{advice}; --no-wait stores it all the same"))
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
