//! Finds the items of a list that an edit has left unchanged.
//!
//! Only the value says which item is which, so the input is the hash of each item's value before and
//! after the edit. That is certain unless several items have the same value:
//!
//! ```text
//! a b a  ─▶  b a      the first `a` is removed, because the order has stayed
//! a a    ─▶  a        doubtful: either may be removed
//! a b    ─▶  a b a    nothing is removed, so the first `a` is the old one
//! ```

use std::collections::{HashMap, HashSet};

pub(super) struct Origins {
    /// For each new item, the index of the old item that it is.
    pub(super) of_new: Vec<Option<usize>>,
    /// The values for which another choice among equal items would also explain the edit.
    pub(super) doubtful: HashSet<u64>,
}

/// An item's index in its list, and its value.
type Item = (usize, u64);

pub(super) fn origins(old: &[u64], new: &[u64]) -> Origins {
    let mut old_items = also_in(old, new);
    let mut new_items = also_in(new, old);
    let mut origins = Origins { of_new: vec![None; new.len()], doubtful: HashSet::new() };
    let Some(from_start) = in_same_order(&old_items, &new_items) else {
        origins.pair_in_any_order(&old_items, &new_items);
        return origins;
    };
    from_start.iter().for_each(|(old, new)| origins.of_new[*new] = Some(*old));
    if from_start.len() < old.len() {
        old_items.reverse();
        new_items.reverse();
        let from_end = in_same_order(&old_items, &new_items).unwrap_or_default();
        let both = from_start.iter().zip(from_end.iter().rev());
        origins
            .doubtful
            .extend(both.filter(|(one, other)| one != other).map(|(one, _)| old[one.0]));
    }
    origins
}

impl Origins {
    fn pair_in_any_order(&mut self, old: &[Item], new: &[Item]) {
        let mut free = HashMap::<u64, Vec<usize>>::new();
        old.iter().rev().for_each(|(index, value)| free.entry(*value).or_default().push(*index));
        for (index, value) in new {
            let equal = free.entry(*value).or_default();
            if equal.len() != 1 {
                self.doubtful.insert(*value);
            }
            self.of_new[*index] = equal.pop();
        }
    }
}

fn also_in(list: &[u64], other: &[u64]) -> Vec<Item> {
    let other = HashSet::<&u64>::from_iter(other);
    Vec::from_iter(list.iter().copied().enumerate().filter(|(_, value)| other.contains(value)))
}

/// If the longer list has all items of the shorter one in their order: the old and the new index of
/// each, with the earliest match in the longer list.
fn in_same_order(old: &[Item], new: &[Item]) -> Option<Vec<(usize, usize)>> {
    let has_grown = new.len() > old.len();
    let (shorter, mut longer) = if has_grown { (old, new.iter()) } else { (new, old.iter()) };
    let pair = |(index, value): &Item| {
        let (other, _) = longer.find(|(_, other)| other == value)?;
        Some(if has_grown { (*index, *other) } else { (*other, *index) })
    };
    shorter.iter().map(pair).collect()
}
