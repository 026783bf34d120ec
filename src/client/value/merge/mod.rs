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

mod lists;
mod objects;

use super::outline::PartKind;
use super::probes::EditRefusal;
use super::reading::StoredReading;
use super::tree::JsonPart;
use std::collections::HashMap;

const MOVED_PART: &str = "this part has data that the type does not know, and the edit removes it \
    and adds an equal one elsewhere. It is unclear whether that data belongs to the new one";

type Part<'a> = &'a JsonPart<'a>;
type Merged<'a, T = String> = Result<T, EditRefusal<'a>>;
/// The text of a field or an item, and the stored index of what it has come from.
type Piece = (Option<usize>, String);

pub(super) struct Merge<'a> {
    reading: &'a StoredReading<'a>,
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
    pub(super) fn new(reading: &'a StoredReading<'a>) -> Self {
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
        if known.kind != PartKind::Scalar && !known.is_stand_in {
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
