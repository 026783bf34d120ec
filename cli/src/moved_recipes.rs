//! Checks that the state of recipes stays right when `export` and `import` move it.
//!
//! `Client::ids` and queues make their ids from revisions, so a group with a lower revision would
//! repeat them. A barrier stores the revision up to which parties pass, and so would admit all.
//! A queue is imported nevertheless, because a push skips the id of a stored task.

use crate::escape;
use crate::failure::{Exit, Failure};
use crate::output::Output;
use futures::TryStreamExt;
use quorate::{Client, KeyRange, KeyValue};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};

/// How many recipes a message names.
const NAMED_MAX: usize = 10;
/// A group reaches this revision only by beginning at the clock, above those of earlier groups.
const CLOCK_REVISION_MIN: u64 = 1 << 50;

/// A key of the form `<namespace>quorate/<kind>/<name>/<rest>`.
pub(crate) struct RecipeKey<'a> {
    /// All before `rest`.
    prefix: &'a [u8],
    pub(crate) kind: &'a str,
    pub(crate) rest: &'a str,
}

impl<'a> RecipeKey<'a> {
    pub(crate) fn of(key: &'a [u8]) -> Option<Self> {
        (0..key.len()).rev().find_map(|at| {
            let below = str::from_utf8(key[at..].strip_prefix(b"quorate/")?).ok()?;
            let (kind, named) = below.split_once('/')?;
            let (_, rest) = named.split_once('/')?;
            Some(Self { prefix: &key[..key.len() - rest.len()], kind, rest })
        })
    }

    /// Whether the revisions of the writes of this key are ids. The library does not use its value.
    fn is_sequence(&self) -> bool {
        matches!((self.kind, self.rest), ("queue", "sequence") | ("ids", "reserved"))
    }

    fn task_id(&self) -> Option<u64> {
        let id = match self.rest.split_once('/')? {
            ("task" | "dead", id) => id.trim_end_matches('/'),
            ("retry", rest) => rest.split('/').nth(1)?,
            _ => return None,
        };
        id.parse().ok().filter(|_| self.kind == "queue")
    }
}

/// The value to export in place of the stored one: the revision of the last id of a sequence.
pub(crate) fn exported_value(entry: &KeyValue) -> Option<String> {
    RecipeKey::of(&entry.key).filter(RecipeKey::is_sequence)?;
    Some(entry.mod_revision.get().max(number(&entry.value).unwrap_or(0)).to_string())
}

fn number(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// What the recipes in a file need of the group, by their prefixes.
#[derive(Default)]
pub(crate) struct RecipeNeeds {
    recipes: BTreeMap<Vec<u8>, Need>,
    counters: Vec<(Vec<u8>, i64)>,
    hasher: RandomState,
}

#[derive(Default)]
struct Need {
    /// The group must have reached this revision.
    revision: u64,
    /// The export of version 0.1.2 lacks the revision, so the group must have the recipe already,
    /// or must have begun at the clock.
    is_revision_unknown: bool,
    /// Without its history a configuration still works.
    is_history: bool,
    is_queue: bool,
    /// The hash of each task, by its id.
    tasks: HashMap<u64, u64>,
}

impl RecipeNeeds {
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        let Some(key) = RecipeKey::of(key) else { return };
        let revision = match (key.kind, key.rest) {
            _ if key.is_sequence() => number(value),
            ("barrier", "released") => number(value),
            ("config", revision) => revision.parse().ok(),
            ("queue", _) => key.task_id(),
            ("counter", "value") => {
                let count = serde_json::from_slice(value).ok();
                return self.counters.extend(count.map(|it| (key.prefix.to_vec(), it)));
            }
            _ => return,
        };
        let need = self.recipes.entry(key.prefix.to_vec()).or_default();
        need.revision = need.revision.max(revision.unwrap_or(0));
        need.is_revision_unknown |= key.is_sequence() && revision.is_none();
        need.is_history = key.kind == "config";
        need.is_queue = key.kind == "queue";
        need.tasks.extend(key.task_id().map(|id| (id, self.hasher.hash_one(value))));
    }

    /// Names what a dry run cannot check.
    pub(crate) fn note_unchecked(&self, out: Output) {
        let may_be_refused = |it: &Need| !it.tasks.is_empty() || !(it.is_history || it.is_queue);
        let each = self.recipes.iter().filter(|it| may_be_refused(it.1));
        let prefixes = Vec::from_iter(each.map(|it| escape::bytes(it.0)));
        if !prefixes.is_empty() {
            out.note(format!("the group can still refuse the ids in {}", named(&prefixes)));
        }
    }

    async fn note_falling_counters(&self, client: &Client, out: Output) {
        let mut falling = Vec::new();
        for (prefix, count) in &self.counters {
            // The user may lack the right to read.
            let Ok(stored) = client.get([prefix, &b"value"[..]].concat()).await else { break };
            if stored.and_then(|it| serde_json::from_slice(&it.value).ok()) > Some(*count) {
                falling.push(escape::bytes(prefix));
            }
        }
        if !falling.is_empty() {
            out.note(format!("the import lowers {}, so numbers can repeat", named(&falling)));
        }
    }

    pub(crate) async fn check(&self, client: &Client, out: Output) -> Result<(), Failure> {
        let mut refused = Vec::new();
        let mut histories = Vec::new();
        let mut queues = Vec::new();
        let mut unchecked = Vec::new();
        for (prefix, need) in &self.recipes {
            let found = match client.range(KeyRange::prefix(prefix)).count_only().await {
                Err(_) if need.is_history => continue,
                found => found?,
            };
            unchecked.extend(need.is_revision_unknown.then(|| escape::bytes(prefix)));
            let may_be_lower = found.count == 0 && found.revision.get() < CLOCK_REVISION_MIN;
            if found.revision.get() < need.revision || (need.is_revision_unknown && may_be_lower) {
                let list = match need {
                    Need { is_history: true, .. } => &mut histories,
                    Need { is_queue: true, .. } => &mut queues,
                    _ => &mut refused,
                };
                list.push(escape::bytes(prefix));
            }
            if !need.tasks.is_empty() {
                self.refuse_used_ids(client, prefix, need).await?;
            }
        }
        if !refused.is_empty() {
            let text = format!(
                "nothing was written, because this group could repeat the ids in {}, which are \
                 revisions of another group",
                named(&refused)
            );
            return Err(Failure::new(Exit::ConditionFailed, text).hint(
                "use `backup` and `restore`; or export with this version, and import into a new \
                 group; or remove these lines; or give --force",
            ));
        }
        self.note_falling_counters(client, out).await;
        if !queues.is_empty() {
            out.note(format!(
                "new tasks in {} can come before the imported ones, and repeat the ids of finished \
                 ones. Until the imported tasks are done, producers need \
                 the right to read. A new group avoids all that",
                named(&queues)
            ));
        }
        if !unchecked.is_empty() {
            out.note(format!(
                "the file lacks the last ids of {}, so they can repeat if it is from another \
                 group: export it with this version then",
                named(&unchecked)
            ));
        }
        if !histories.is_empty() {
            out.note(format!(
                "this group ignores the later revisions of the history in {}: `backup` and \
                 `restore` keep them",
                named(&histories)
            ));
        }
        Ok(())
    }

    async fn refuse_used_ids(
        &self,
        client: &Client,
        queue: &[u8],
        need: &Need,
    ) -> Result<(), Failure> {
        let mut stored = client.range(KeyRange::prefix(queue)).stream();
        while let Some(entry) = stored.try_next().await? {
            let imported = RecipeKey::of(&entry.key).and_then(|it| need.tasks.get(&it.task_id()?));
            if imported.is_some_and(|hash| *hash != self.hasher.hash_one(&entry.value[..])) {
                let key = escape::bytes(&entry.key);
                let text = format!("nothing was written, because another task has the id of {key}");
                return Err(Failure::new(Exit::ConditionFailed, text).hint(
                    "import when this group's queue is empty, or overwrite it with --force",
                ));
            }
        }
        Ok(())
    }
}

fn named(prefixes: &[String]) -> String {
    match prefixes.split_at_checked(NAMED_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => prefixes.join(", "),
    }
}
