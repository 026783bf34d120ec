//! Merges a list or a set. An item is identified only by its value, so its unknown data can stay only
//! while it is unchanged.

use super::{Merge, Merged, Part, Piece, join};
use crate::client::value::origins::{Origins, origins};
use crate::client::value::outline::PartKind;
use crate::client::value::probes::EditRefusal;
use crate::client::value::reading::Link;
use std::collections::HashMap;

const CHANGED_ITEM: &str = "this item of a list has data that the type does not know, and the edit \
    changes it, or removes it and adds another. It is unclear which item that data now belongs to";
const ALIKE_ITEMS: &str = "this item of a list differs from another only in data that the type \
    does not know, so it is unclear which of them the edit has removed or moved";

/// An item of the known list, and the stored items that it was read from.
struct OldItem<'a> {
    known: Part<'a>,
    stored: Vec<Part<'a>>,
}

impl<'a> Merge<'a> {
    pub(super) fn list(&mut self, stored: Part<'a>, known: Part<'a>, new: Part<'a>) -> Merged<'a> {
        let mut unread = Vec::new();
        let mut old =
            Vec::from_iter(known.children.iter().map(|known| OldItem { known, stored: vec![] }));
        for item in &stored.children {
            match self.reading.link(item) {
                Link::Read(read) => old[read.index].stored.push(item),
                Link::Skipped(..) | Link::Unwritten(_) | Link::Unread => {
                    unread.push((item.index, item.text.to_owned()))
                }
            }
        }
        let values = |list: Part<'a>| Vec::from_iter(list.children.iter().map(|item| item.value));
        let origins = origins(&values(known), &values(new));
        self.refuse_alike_items(&old, new, &origins)?;
        let mut is_kept = vec![false; old.len()];
        origins.of_new.iter().flatten().for_each(|index| is_kept[*index] = true);
        let gone = old.iter().filter(|item| !is_kept[item.known.index]);
        let mut plain = self.remove_items(gone, origins.of_new.contains(&None))?.into_iter();

        self.list_depth += 1;
        let mut pieces = Vec::new();
        for (item, origin) in new.children.iter().zip(&origins.of_new) {
            if let Some(index) = origin {
                self.unchanged_item(&old[*index], item, &mut pieces)?;
            } else if let Some((stored, known)) = plain.next() {
                // This may or may not be the same item. It gets no data from it, only its spelling:
                // an older release needs the stored names.
                pieces.push((None, self.part(stored, known, item)?));
            } else {
                pieces.push((None, item.text.to_owned()));
            }
        }
        self.list_depth -= 1;
        Ok(format!("[{}]", join(pieces, unread)))
    }

    fn unchanged_item(
        &mut self,
        old: &OldItem<'a>,
        new: Part<'a>,
        pieces: &mut Vec<Piece>,
    ) -> Merged<'a, ()> {
        // Items that this type reads as one stay apart for the release that knows their difference.
        let stays_apart = old.stored.len() > 1 && self.has_unknown(old)?;
        self.has_stored_text_in_list |= stays_apart;
        for stored in old.stored.iter().take(if stays_apart { usize::MAX } else { 1 }) {
            pieces.push((Some(stored.index), self.part(stored, old.known, new)?));
        }
        if old.stored.is_empty() {
            pieces.push((None, new.text.to_owned()));
        }
        Ok(())
    }

    /// Fails if it matters which of several equal items is which.
    fn refuse_alike_items(
        &self,
        old: &[OldItem<'a>],
        new: Part<'a>,
        origins: &Origins,
    ) -> Merged<'a, ()> {
        // For each doubtful value: the content of its first item, and whether another one differs.
        let mut contents = HashMap::<u64, (Option<u64>, bool)>::new();
        let doubtful = || old.iter().filter(|item| origins.doubtful.contains(&item.known.value));
        for item in doubtful() {
            let (first, differs) = contents.entry(item.known.value).or_default();
            for stored in &item.stored {
                *differs |= *first.get_or_insert(stored.ordered) != stored.ordered;
            }
        }
        for (item, _) in new.children.iter().zip(&origins.of_new).filter(|(_, old)| old.is_none()) {
            contents.entry(item.value).and_modify(|(_, differs)| *differs = true);
        }
        for item in doubtful() {
            if contents[&item.known.value].1 && self.has_unknown(item)? {
                return Err(EditRefusal { part: item.stored[0].text, why: ALIKE_ITEMS });
            }
        }
        Ok(())
    }

    /// Notes the items that the new list lacks, and fails if unknown data would be lost by a guess.
    /// Returns the removed items without unknown data, if the list has new items.
    fn remove_items<'old>(
        &mut self,
        gone: impl Iterator<Item = &'old OldItem<'a>>,
        has_new_items: bool,
    ) -> Merged<'a, Vec<(Part<'a>, Part<'a>)>>
    where
        'a: 'old,
    {
        let mut plain = Vec::new();
        for item in gone {
            let Some(&first) = item.stored.first() else { continue };
            // A scalar has no part that could outlive a change, so it is simply replaced.
            if has_new_items && item.known.kind != PartKind::Scalar {
                if self.has_unknown(item)? {
                    return Err(EditRefusal { part: first.text, why: CHANGED_ITEM });
                }
                plain.push((first, item.known));
            } else {
                self.removed.extend(item.stored.iter().map(|stored| (*stored, item.known)));
            }
        }
        Ok(plain)
    }

    fn has_unknown(&self, item: &OldItem<'a>) -> Merged<'a, bool> {
        for stored in &item.stored {
            if self.reading.has_unknown(stored, item.known)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
