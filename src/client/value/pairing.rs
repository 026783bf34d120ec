//! Finds the item that a type has read from each stored item of a list.
//!
//! The place does not tell: a set has its own order and can read two items as one, and a list can
//! skip what it cannot read. So items are paired by their *facts*, the scalars in them with their
//! paths. A fact counts only if the type has written it back and has not added it as a default:
//!
//! ```text
//! stored   {"id":1,"token":"a"}   {"id":2,"plan":"Team"}
//! known    {"id":2,"plan":"Unknown"}   {"id":1,"plan":"Free"}          only `id` counts
//! ```
//!
//! Items that their facts do not tell apart are probed one by one.

use super::outline::PartKind;
use super::probes::{EditRefusal, Probes};
use super::tree::{JsonPart, TreeParser};
use std::collections::{HashMap, HashSet};

type Part<'a> = &'a JsonPart<'a>;
/// Stored items, and the known items that were read from them.
type Candidates<'a> = [Vec<Part<'a>>; 2];

/// Returns each stored item that the type has read, with its known item.
pub(super) fn pair_items<'a>(
    stored: Part<'a>,
    known: Part<'a>,
    probes: &Probes<'a>,
) -> Result<Vec<(Part<'a>, Part<'a>)>, EditRefusal<'a>> {
    let all = [stored, known].map(|list| Vec::from_iter(&list.children));
    let by_place = || Vec::from_iter(stored.children.iter().zip(&known.children));
    if known.kind == PartKind::Tuple {
        return Ok(by_place());
    }
    let signatures = signatures_of(&all, probes.parser, true);
    if known.kind == PartKind::List && signatures[0] == signatures[1] {
        return Ok(by_place());
    }
    let mut pairs = Vec::new();
    let mut unclear = Vec::new();
    for group in groups_of(&all, &signatures) {
        if is_clear(&group) {
            pair_in_order(&group, &mut pairs);
            continue;
        }
        // The path of a fact changes below an alias.
        for group in groups_of(&group, &signatures_of(&group, probes.parser, false)) {
            if is_clear(&group) {
                pair_in_order(&group, &mut pairs);
            } else {
                unclear.extend(&group[0]);
            }
        }
    }
    if !unclear.is_empty() {
        unclear.sort_unstable_by_key(|item: &Part<'a>| item.index);
        pair_by_probes([stored, known], &unclear, probes, &mut pairs)?;
    }
    Ok(pairs)
}

/// Whether all known items are equal, and there is one for each stored item.
fn is_clear([stored, known]: &Candidates<'_>) -> bool {
    stored.len() <= known.len() && known.iter().all(|item| item.value == known[0].value)
}

/// If there are more stored items than known ones, the type has read the last ones as one.
fn pair_in_order<'a>([stored, known]: &Candidates<'a>, pairs: &mut Vec<(Part<'a>, Part<'a>)>) {
    let known = known.iter().chain(known.last().into_iter().cycle());
    pairs.extend(stored.iter().copied().zip(known.copied()));
}

/// Decodes the value with only one item in the list at a time, and sees which known item is there.
fn pair_by_probes<'a>(
    [stored, known]: [Part<'a>; 2],
    items: &[Part<'a>],
    probes: &Probes<'a>,
    pairs: &mut Vec<(Part<'a>, Part<'a>)>,
) -> Result<(), EditRefusal<'a>> {
    let mut outside = HashMap::new();
    probes.known.count_values(1, &mut outside);
    known.count_values(-1, &mut outside);
    let mut by_value = HashMap::<u64, Candidates<'a>>::new();
    known.children.iter().for_each(|item| by_value.entry(item.value).or_default()[1].push(item));
    for item in items {
        let counts = probes.values_with_only(stored, item)?;
        let added = counts.iter().filter(|(value, count)| outside.get(value) < Some(count));
        // In a recursive type, a part of the item can equal another item.
        let added = added.filter_map(|(value, _)| Some(by_value.get(value)?[1][0]));
        if let Some(read) = added.max_by_key(|read| read.text.len()) {
            by_value.entry(read.value).or_default()[0].push(item);
        }
    }
    by_value.values().for_each(|group| pair_in_order(group, pairs));
    Ok(())
}

/// Groups the items by signature. Those without a counterpart form one more group.
fn groups_of<'a>(all: &Candidates<'a>, signatures: &[Vec<u64>; 2]) -> Vec<Candidates<'a>> {
    let [of_stored, of_known] = signatures.each_ref().map(HashSet::<&u64>::from_iter);
    let mut places = HashMap::new();
    let mut groups = Vec::<Candidates<'a>>::new();
    for side in [0, 1] {
        for (item, signature) in all[side].iter().zip(&signatures[side]) {
            let is_shared = of_stored.contains(signature) && of_known.contains(signature);
            let place = *places.entry(is_shared.then_some(signature)).or_insert_with(|| {
                groups.push(Candidates::default());
                groups.len() - 1
            });
            groups[place][side].push(item);
        }
    }
    groups
}

/// For each item, a hash of those of its facts that count.
fn signatures_of(all: &Candidates<'_>, parser: &TreeParser, has_paths: bool) -> [Vec<u64>; 2] {
    let mut search = FactSearch { parser, has_paths, sets: HashSet::new(), facts: Vec::new() };
    // The known items come first, because only they show which lists are sets.
    let known = Vec::from_iter(all[1].iter().map(|item| search.facts_of(item)));
    let stored = Vec::from_iter(all[0].iter().map(|item| search.facts_of(item)));
    let mut counts = HashMap::<u64, [usize; 2]>::new();
    for (side, items) in [&stored, &known].into_iter().enumerate() {
        items.iter().flatten().for_each(|fact| counts.entry(*fact).or_default()[side] += 1);
    }
    let has_merged_items = stored.len() > known.len();
    let is_kept = |fact: &&u64| {
        let [stored, known] = counts[*fact];
        known > 0 && (stored == known || has_merged_items && stored > known)
    };
    let signature = |facts: &Vec<u64>| {
        facts.iter().filter(is_kept).fold(0, |sum: u64, fact| sum.wrapping_add(*fact))
    };
    [&stored, &known].map(|items| Vec::from_iter(items.iter().map(signature)))
}

struct FactSearch<'a> {
    parser: &'a TreeParser,
    has_paths: bool,
    /// The paths of the sets. The path of an item in a set has no index.
    sets: HashSet<u64>,
    facts: Vec<u64>,
}

impl FactSearch<'_> {
    fn facts_of(&mut self, item: &JsonPart<'_>) -> Vec<u64> {
        self.collect(item, 0);
        self.facts.sort_unstable();
        self.facts.dedup();
        std::mem::take(&mut self.facts)
    }

    fn collect(&mut self, part: &JsonPart<'_>, path: u64) {
        if part.kind == PartKind::Scalar {
            self.facts.push(self.parser.hash((self.has_paths.then_some(path), part.content)));
        } else if part.kind.is_set() {
            self.sets.insert(path);
        }
        let has_indexes = !part.is_object() && !self.sets.contains(&path);
        for child in &part.children {
            let step = (path, &child.name, has_indexes.then_some(child.index));
            self.collect(child, self.parser.hash(step));
        }
    }
}
