//! Writes the program's value, and puts back the stored data that its type cannot read.
//!
//! It walks three trees: the *stored* value, the *known* value that the type has read from it, and
//! the *new* value. Each part is judged by itself:
//!
//! | the part | the result |
//! |---|---|
//! | was read without a loss | the new part |
//! | is a scalar | the stored one if it is unchanged, else the new one |
//! | is an object or a tuple | all new fields, under their stored names, and the unknown ones |
//! | is a list or a set | the new items. Only an unchanged item keeps its unknown data |
//!
//! ```text
//! stored   {"seats":1,"plan":"Enterprise","region":"north"}
//! known    {"seats":1,"plan":"Unknown"}
//! new      {"seats":2,"plan":"Unknown"}
//! result   {"seats":2,"plan":"Enterprise","region":"north"}
//! ```

use super::origins::{Origins, origins};
use super::outline::PartKind;
use super::probes::EditRefusal;
use super::reading::{Link, Reading};
use super::tree::JsonPart;
use super::two_names::{CHANGED, UNCHANGED, entry, mark_before};
use std::collections::HashMap;

const CHANGED_ITEM: &str = "this item of a list has data that the type does not know, and the edit \
    changes it, or removes it and adds another. It is unclear which item that data now belongs to";
const ALIKE_ITEMS: &str = "this item of a list differs from another only in data that the type \
    does not know, so it is unclear which of them the edit has removed or moved";
const MOVED_PART: &str = "this part has data that the type does not know, and the edit removes it \
    and adds an equal one elsewhere. It is unclear whether that data belongs to the new one";
const FLATTENED_TAG: &str = "the edit changes the variant of a flattened enum, and it is unclear \
    whether the unknown fields beside it belong to the old variant";

type Part<'a> = &'a JsonPart<'a>;
type Merged<'a, T = String> = Result<T, EditRefusal<'a>>;
/// The text of a field or an item, and the stored index of what it has come from.
type Piece = (Option<usize>, String);

pub(super) struct Merge<'a> {
    reading: &'a Reading<'a>,
    /// Whether the result has a field that the stored text lacks.
    pub(super) has_added_field: bool,
    /// Whether the type reads stored text in an item of a list, where a wrong pairing would show.
    pub(super) has_stored_text_in_list: bool,
    list_depth: usize,
    /// The stored parts that the edit has removed, with their known parts.
    removed: Vec<(Part<'a>, Part<'a>)>,
    /// By the type of an object and the name of a field that may be its tag.
    is_free_text: HashMap<(u64, &'a str), bool>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(reading: &'a Reading<'a>) -> Self {
        Self {
            reading,
            has_added_field: false,
            has_stored_text_in_list: false,
            list_depth: 0,
            removed: Vec::new(),
            is_free_text: HashMap::new(),
        }
    }

    pub(super) fn run(&mut self, new: Part<'a>) -> Merged<'a> {
        let (stored, known) = (self.reading.probes.stored, self.reading.probes.known);
        let merged = self.part(stored, known, new)?;
        self.refuse_moves(known, new)?;
        Ok(merged)
    }

    /// Fails if a removed part with unknown data turns up elsewhere, as in another list. If it has
    /// moved, that data has to follow it. If it is only equal, it must not get that data.
    fn refuse_moves(&self, known: Part<'a>, new: Part<'a>) -> Merged<'a, ()> {
        if self.removed.is_empty() {
            return Ok(());
        }
        let mut added = HashMap::new();
        new.count_values(1, &mut added);
        known.count_values(-1, &mut added);
        // Several stored items of a set can share one known item.
        for same in self.removed.chunk_by(|one, next| one.1.address() == next.1.address()) {
            same[0].1.count_values(1, &mut added);
        }
        // A number or a null elsewhere says nothing about a move.
        let is_added =
            |owner: Part<'a>| owner.text.starts_with(['{', '[', '"']) && added[&owner.value] > 0;
        for (stored, known) in &self.removed {
            if self.reading.has_unknown_of(stored, known, &is_added)? {
                return Err(EditRefusal { part: stored.text, why: MOVED_PART });
            }
        }
        Ok(())
    }

    fn part(&mut self, stored: Part<'a>, known: Part<'a>, new: Part<'a>) -> Merged<'a> {
        if stored.content == known.content {
            return Ok(new.text.to_owned());
        }
        if stored.is_like(known) && known.is_like(new) {
            return match [known.kind, new.kind] {
                _ if known.is_object() => self.object(stored, known, new),
                [PartKind::Tuple, PartKind::Tuple] => self.tuple(stored, known, new),
                _ => self.list(stored, known, new),
            };
        }
        if known.ordered == new.ordered {
            self.has_stored_text_in_list |= self.list_depth > 0;
            return Ok(stored.text.to_owned());
        }
        // A changed scalar is overwritten, and has not moved.
        if known.kind != PartKind::Scalar {
            self.removed.push((stored, known));
        }
        Ok(new.text.to_owned())
    }

    fn tuple(&mut self, stored: Part<'a>, known: Part<'a>, new: Part<'a>) -> Merged<'a> {
        let mut items = Vec::new();
        for item in &new.children {
            let old = stored.children.get(item.index).zip(known.children.get(item.index));
            self.has_added_field |= old.is_none();
            let text = match old {
                Some((stored, known)) => self.part(stored, known, item)?,
                None => item.text.to_owned(),
            };
            items.push(text);
        }
        Ok(format!("[{}]", items.join(",")))
    }

    fn object(&mut self, stored: Part<'a>, known: Part<'a>, new: Part<'a>) -> Merged<'a> {
        let mut unknown = Vec::new();
        let mut by_own_name = HashMap::new();
        for field in &stored.children {
            match self.reading.link(field) {
                Link::Read(read) => _ = by_own_name.insert(&*read.name, field),
                Link::Unwritten(own) => _ = by_own_name.insert(own.as_str(), field),
                Link::Unread => {
                    let mark = mark_before(stored.text, field.text);
                    unknown.push((field.index, entry(&field.name, mark, field.text)));
                }
            }
        }
        let is_other_variant = self.is_other_variant(stored, known, new)?;
        if is_other_variant && !unknown.is_empty() {
            if [known.kind, new.kind] == [PartKind::Flattened; 2] {
                return Err(EditRefusal { part: stored.text, why: FLATTENED_TAG });
            }
            // They belong to the variant that is gone.
            unknown.clear();
        }
        let known_fields = known.fields();
        let mut pieces = Vec::new();
        for field in &new.children {
            let old = by_own_name.remove(&*field.name);
            let read = known_fields.get(&*field.name).copied();
            let text = match old.zip(read) {
                Some((old, read)) => self.part(old, read, field)?,
                None => field.text.to_owned(),
            };
            self.has_added_field |= old.is_none();
            // An unknown field may be another name of this one. The mark says which of them counts.
            let is_changed = read.is_none_or(|read| read.value != field.value);
            let mark = match old.map_or(UNCHANGED, |old| mark_before(stored.text, old.text)) {
                _ if unknown.is_empty() => "",
                UNCHANGED if is_changed => CHANGED,
                mark => mark,
            };
            // An older release may read only the stored name. Another variant may lack that alias.
            let name = match old {
                Some(old) if !is_other_variant => &old.name,
                _ => &field.name,
            };
            pieces.push((old.map(|old| old.index), entry(name, mark, &text)));
        }
        for field in &stored.children {
            if let Link::Read(read) = self.reading.link(field)
                && by_own_name.contains_key(&*read.name)
            {
                self.removed.push((field, read));
            }
        }
        Ok(format!("{{{}}}", join(pieces, unknown)))
    }

    fn is_other_variant(
        &mut self,
        stored: Part<'a>,
        known: Part<'a>,
        new: Part<'a>,
    ) -> Merged<'a, bool> {
        if known.type_id != new.type_id {
            return Ok(true);
        }
        for (old, new) in known.tags().zip(new.tags()).filter(|(old, new)| old.value != new.value) {
            // A handwritten `Serialize` can pass an ordinary field in the way of a tag.
            let key = (known.type_id, &*old.name);
            let field = stored.children.iter().find(|field| field.name == old.name);
            if let (Some(field), false) = (field, self.is_free_text.contains_key(&key)) {
                self.is_free_text.insert(key, self.reading.probes.is_free_text(field)?);
            }
            if old.name == new.name && self.is_free_text.get(&key) == Some(&false) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn list(&mut self, stored: Part<'a>, known: Part<'a>, new: Part<'a>) -> Merged<'a> {
        let mut unread = Vec::new();
        let mut old =
            Vec::from_iter(known.children.iter().map(|known| OldItem { known, stored: vec![] }));
        for item in &stored.children {
            match self.reading.link(item) {
                Link::Read(read) => old[read.index].stored.push(item),
                Link::Unwritten(_) | Link::Unread => {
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

/// An item of the known list, and the stored items that it was read from.
struct OldItem<'a> {
    known: Part<'a>,
    stored: Vec<Part<'a>>,
}

/// Joins the `pieces` in their order, and puts each `kept` text before the piece that followed it in
/// the stored text.
fn join(mut pieces: Vec<Piece>, kept: Vec<(usize, String)>) -> String {
    // An added piece goes after the kept texts that are in its gap.
    let mut next = None;
    for (index, _) in pieces.iter_mut().rev() {
        next = index.or(next);
        *index = next;
    }
    let mut kept = kept.into_iter().peekable();
    let mut texts = Vec::new();
    for (index, text) in pieces {
        while let Some((_, kept)) = kept.next_if(|(at, _)| index.is_none_or(|index| *at < index)) {
            texts.push(kept);
        }
        texts.push(text);
    }
    texts.extend(kept.map(|(_, text)| text));
    texts.join(",")
}
