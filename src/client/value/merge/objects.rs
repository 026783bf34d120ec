//! Merges an object. A field is identified by its name, so its unknown data stays even if it changes.

use super::{Merge, Merged, Part, join};
use crate::client::value::outline::PartKind;
use crate::client::value::probes::EditRefusal;
use crate::client::value::reading::Link;
use crate::client::value::two_names::{CHANGED, UNCHANGED, entry, mark_before};
use std::collections::HashMap;

const FLATTENED_TAG: &str = "the edit changes the variant of a flattened enum, and it is unclear \
    whether the unknown fields beside it belong to the old variant";
const SKIPPED_BESIDE_FLATTEN: &str = "this field has data that the type does not know, and the type \
    does not write it. Beside `flatten`, it is unclear whether the field is gone or has its default";

impl<'a> Merge<'a> {
    pub(super) fn object(
        &mut self,
        stored: Part<'a>,
        known: Part<'a>,
        new: Part<'a>,
    ) -> Merged<'a> {
        let mut kept = Vec::new();
        let mut by_own_name = HashMap::new();
        for field in &stored.children {
            match self.reading.link(field) {
                Link::Read(read) => _ = by_own_name.insert(&*read.name, field),
                Link::Skipped(own, _) | Link::Unwritten(own) => _ = by_own_name.insert(own, field),
                Link::Unread => {
                    let mark = mark_before(stored.text, field.text);
                    kept.push((field.index, entry(&field.name, mark, field.text)));
                }
            }
        }
        let is_other_variant = self.is_other_variant(stored, known, new)?;
        if is_other_variant && !kept.is_empty() {
            if [known.kind, new.kind] == [PartKind::Flattened; 2] {
                return Err(EditRefusal { part: stored.text, why: FLATTENED_TAG });
            }
            // They belong to the variant that is gone.
            kept.clear();
        }
        // An unknown field may be another name of one that the type writes, and a mark says which of
        // them counts. A flattened map has read such a field, and a `Value` both.
        let adds_marks = !kept.is_empty() || new.kind == PartKind::Flattened;
        let keeps_marks = adds_marks || new.kind != PartKind::Struct;
        let known_fields = known.fields();
        let mut pieces = Vec::new();
        for field in &new.children {
            let old = by_own_name.remove(&*field.name);
            let text = match old.map(|old| (old, self.reading.link(old))) {
                Some((old, Link::Read(read) | Link::Skipped(_, Some(read)))) => {
                    self.part(old, read, field)?
                }
                _ => field.text.to_owned(),
            };
            self.has_added_field |= old.is_none();
            let mark = match old {
                Some(old) if keeps_marks => mark_before(stored.text, old.text),
                None if adds_marks => UNCHANGED,
                _ => "",
            };
            let read = known_fields.get(&*field.name);
            let is_changed = read.is_none_or(|read| read.value != field.value);
            let mark = if mark == UNCHANGED && is_changed { CHANGED } else { mark };
            // An older release may read only the stored name. Another variant may lack that alias.
            let name = match old {
                Some(old) if !is_other_variant => &old.name,
                _ => &field.name,
            };
            pieces.push((old.map(|old| old.index), entry(name, mark, &text)));
        }
        let mut unwritten = Vec::from_iter(by_own_name);
        unwritten.sort_unstable_by_key(|(_, field)| field.index);
        for (own, field) in unwritten {
            let mark = if keeps_marks { mark_before(stored.text, field.text) } else { "" };
            let is_skipped = new.skips(own) && !is_other_variant;
            if let Some((mark, text)) = self.unwritten_field(field, mark, is_skipped, new)? {
                kept.push((field.index, entry(&field.name, mark, &text)));
            }
        }
        kept.sort_unstable_by_key(|(index, _)| *index);
        Ok(format!("{{{}}}", join(pieces, kept)))
    }

    /// The mark and the text that remain of a stored field which the type reads, and `new` lacks.
    fn unwritten_field(
        &mut self,
        field: Part<'a>,
        mark: &'static str,
        is_skipped: bool,
        new: Part<'a>,
    ) -> Merged<'a, Option<(&'static str, String)>> {
        let read = match self.reading.link(field) {
            // It has its default before and after the edit. Another release may have another default.
            Link::Skipped(..) if is_skipped => return Ok(Some((mark, field.text.to_owned()))),
            Link::Skipped(_, Some(empty))
                if new.kind == PartKind::Flattened && self.reading.has_unknown(field, empty)? =>
            {
                return Err(EditRefusal { part: field.text, why: SKIPPED_BESIDE_FLATTEN });
            }
            Link::Read(read) => *read,
            Link::Skipped(..) | Link::Unwritten(_) | Link::Unread => return Ok(None),
        };
        let empty = self.reading.probes.stand_in_for(read);
        if is_skipped && !read.is_optional && read.kind != PartKind::Scalar {
            // The struct or the list is still there, with its default. So its unknown data stays.
            let text = self.part(field, read, empty)?;
            if text != empty.text {
                return Ok(Some((mark, text)));
            }
        } else {
            self.removed.push((field, read));
        }
        // If a marked field just vanished, the outdated value under its other name would count again.
        let cleared = match read.text {
            _ if !is_skipped || mark.is_empty() => return Ok(None),
            _ if read.is_optional => "null",
            _ if read.kind != PartKind::Scalar => empty.text,
            "true" => "false",
            "false" => "true",
            // The default of a number or a text is unknown.
            _ => return Ok(None),
        };
        Ok(Some((CHANGED, cleared.to_owned())))
    }

    fn is_other_variant(
        &mut self,
        stored: Part<'a>,
        known: Part<'a>,
        new: Part<'a>,
    ) -> Merged<'a, bool> {
        if known.is_stand_in || new.is_stand_in {
            return Ok(false);
        }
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
}
