//! Finds out, for each part of a stored value, what the type has read from it.
//!
//! *Known* is the JSON of the value that the type has read. A stored part with the same content as
//! its known part is read without a loss, and is not looked into. In any other part, each field and
//! item gets a [`Link`]:
//!
//! ```text
//! stored   {"mail":"a@b", "tags":null, "plan":"Enterprise", "region":"north"}
//! known    {"email":"a@b",             "plan":"Unknown"}
//! link      Read(email)   Skipped      Read(plan)           Unread
//! ```

use super::outline::PartKind;
use super::pairing::pair_items;
use super::probes::{EditRefusal, FieldUse, NONSENSE, Probes};
use super::tree::JsonPart;
use std::collections::HashMap;

type Part<'a> = &'a JsonPart<'a>;

#[derive(Clone)]
pub(super) enum Link<'a> {
    /// The type has read this known part from it. A set can read several items as one.
    Read(Part<'a>),
    /// The type reads it as its field of this name, and `skip_serializing_if` has left that out. If
    /// it can hold unknown data, it is compared with an empty stand-in.
    Skipped(String, Option<Part<'a>>),
    /// The type reads it as its field of this name, which it never writes.
    Unwritten(String),
    /// The type ignores it.
    Unread,
}

/// A stored field whose name the known object lacks.
struct Stray<'a> {
    field: Part<'a>,
    object: Part<'a>,
    known: Part<'a>,
    /// The same for all objects of one Rust type and variant.
    owner_type: u64,
}

impl<'a> Stray<'a> {
    /// The type treats all strays with this key alike, so one of them is probed.
    fn key(&self) -> (u64, &'a str) {
        (self.owner_type, &self.field.name)
    }
}

pub(super) struct StoredReading<'a> {
    pub(super) probes: Probes<'a>,
    /// By the address of the stored part.
    links: HashMap<usize, Link<'a>>,
    /// For each key of a stray: the name of the field that it is read as, if any.
    own_names: HashMap<(u64, &'a str), Option<String>>,
    /// All stand-ins look alike. So this has a type for each, by the address of the stored part.
    skipped_types: HashMap<usize, u64>,
}

impl<'a> StoredReading<'a> {
    pub(super) fn new(probes: Probes<'a>) -> Result<Self, EditRefusal<'a>> {
        let mut pending = vec![(probes.stored, probes.known)];
        let mut reading = Self {
            probes,
            links: HashMap::new(),
            own_names: HashMap::new(),
            skipped_types: HashMap::new(),
        };
        // The strays of a pass share their probes. What lies below an alias needs another pass.
        while !pending.is_empty() {
            let mut strays = Vec::new();
            while let Some((stored, known)) = pending.pop() {
                reading.link_children(stored, known, &mut pending, &mut strays)?;
            }
            reading.link_strays(&strays, &mut pending)?;
        }
        Ok(reading)
    }

    pub(super) fn link(&self, stored: &JsonPart<'_>) -> &Link<'a> {
        self.links.get(&stored.address()).unwrap_or(&Link::Unread)
    }

    /// Whether `stored` has data that the type cannot read.
    pub(super) fn has_unknown(
        &self,
        stored: Part<'a>,
        known: Part<'a>,
    ) -> Result<bool, EditRefusal<'a>> {
        self.has_unknown_of(stored, known, &|_| true)
    }

    /// Like `has_unknown`, but only data counts whose owner, a known part, passes `counts`.
    pub(super) fn has_unknown_of(
        &self,
        stored: Part<'a>,
        known: Part<'a>,
        counts: &dyn Fn(Part<'a>) -> bool,
    ) -> Result<bool, EditRefusal<'a>> {
        if stored.content == known.content {
            return Ok(false);
        }
        if !stored.is_like(known) {
            return Ok(counts(known) && self.is_unreadable(stored)?);
        }
        for child in &stored.children {
            let has_unknown = match self.link(child) {
                Link::Read(inner) => self.has_unknown_of(child, inner, counts)?,
                Link::Skipped(_, Some(empty)) => counts(known) && self.has_unknown(child, empty)?,
                Link::Skipped(_, None) | Link::Unwritten(_) => false,
                Link::Unread => {
                    counts(known) && (stored.is_object() || self.is_unreadable(child)?)
                }
            };
            if has_unknown {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a part that the type does not write back is lost, and not only spelled differently.
    fn is_unreadable(&self, stored: Part<'a>) -> Result<bool, EditRefusal<'a>> {
        if stored.text.starts_with('"') {
            return self.probes.is_catch_all(stored);
        }
        Ok(stored.text != "null")
    }

    fn link_children(
        &mut self,
        stored: Part<'a>,
        known: Part<'a>,
        pending: &mut Vec<(Part<'a>, Part<'a>)>,
        strays: &mut Vec<Stray<'a>>,
    ) -> Result<(), EditRefusal<'a>> {
        if stored.content == known.content || !stored.is_like(known) {
            return Ok(());
        }
        if !stored.is_object() {
            for (item, read) in pair_items(stored, known, &self.probes)? {
                self.note_read(item, read, pending);
            }
            return Ok(());
        }
        let fields = known.fields();
        let skipped_type = self.skipped_types.get(&stored.address()).copied();
        let owner_type = skipped_type.unwrap_or_else(|| self.type_and_variant(known));
        for field in &stored.children {
            match fields.get(&*field.name) {
                Some(read) => self.note_read(field, read, pending),
                None => strays.push(Stray { field, object: stored, known, owner_type }),
            }
        }
        Ok(())
    }

    fn note_read(
        &mut self,
        stored: Part<'a>,
        known: Part<'a>,
        pending: &mut Vec<(Part<'a>, Part<'a>)>,
    ) {
        self.links.insert(stored.address(), Link::Read(known));
        pending.push((stored, known));
    }

    fn type_and_variant(&self, known: Part<'a>) -> u64 {
        // The variants of an untagged enum differ only in the names of their fields.
        let names = known.children.iter().map(|field| &*field.name);
        let names = if known.kind == PartKind::Struct { Vec::from_iter(names) } else { Vec::new() };
        let tags = Vec::from_iter(known.tags().map(|tag| tag.value));
        self.probes.parser.hash((known.type_id, names, tags))
    }

    fn link_strays(
        &mut self,
        strays: &[Stray<'a>],
        pending: &mut Vec<(Part<'a>, Part<'a>)>,
    ) -> Result<(), EditRefusal<'a>> {
        let mut fields = Vec::new();
        for stray in strays {
            if self.own_names.contains_key(&stray.key()) {
                continue;
            }
            // A map ignores no key. It can read one as another, or leave the entry out.
            let is_key = matches!(stray.known.kind, PartKind::Map | PartKind::HashMap);
            let own = if is_key { self.search_own_name(stray)? } else { None };
            self.own_names.insert(stray.key(), own);
            if !is_key {
                fields.push(stray);
            }
        }
        self.find_read_fields(&fields)?;
        for of_object in strays.chunk_by(|one, next| one.object.address() == next.object.address())
        {
            let mut written = of_object[0].known.fields();
            // Of several keys that a map reads as one, the last has the value.
            for stray in of_object.iter().rev() {
                let Some(own) = self.own_names[&stray.key()].clone() else { continue };
                if let Some(read) = written.remove(&*own) {
                    self.note_read(stray.field, read, pending);
                } else if stray.known.skips(&own) || stray.known.kind == PartKind::Flattened {
                    self.note_skipped(stray, own, pending)?;
                } else if !matches!(stray.known.kind, PartKind::Map | PartKind::HashMap) {
                    self.links.insert(stray.field.address(), Link::Unwritten(own));
                }
            }
        }
        Ok(())
    }

    fn note_skipped(
        &mut self,
        stray: &Stray<'a>,
        own: String,
        pending: &mut Vec<(Part<'a>, Part<'a>)>,
    ) -> Result<(), EditRefusal<'a>> {
        let field = stray.field;
        let empty = self.probes.stand_in_for(field);
        let can_hold_unknown = match field.kind {
            PartKind::Scalar => field.text.starts_with('"'),
            _ if field.children.is_empty() => false,
            // Unless the type has skipped all items, they are those of its default.
            PartKind::List => self.probes.is_same_with(&[field], empty.text)?,
            _ => true,
        };
        if can_hold_unknown {
            self.skipped_types.insert(field.address(), self.probes.parser.hash(stray.key()));
            pending.push((field, empty));
        }
        self.links.insert(field.address(), Link::Skipped(own, can_hold_unknown.then_some(empty)));
        Ok(())
    }

    /// Bisects `strays`, so that any number of unknown fields takes one probe.
    fn find_read_fields(&mut self, strays: &[&Stray<'a>]) -> Result<(), EditRefusal<'a>> {
        if strays.is_empty() {
            return Ok(());
        }
        let fields = Vec::from_iter(strays.iter().map(|stray| stray.field));
        let mut usage = self.probes.use_of(&fields)?;
        // A flattened enum reads the first field that names a variant, and ignores a repetition.
        if matches!(usage, FieldUse::Ignored)
            && strays.iter().any(|stray| stray.known.kind == PartKind::Flattened)
            && !self.probes.is_same_with(&fields, NONSENSE)?
        {
            usage = FieldUse::Read;
        }
        let (stray, own) = match (usage, strays) {
            (FieldUse::Ignored, _) => return Ok(()),
            (FieldUse::ReadAs(own), [stray]) => (stray, own),
            (FieldUse::Read, [stray]) => {
                let own = self.search_own_name(stray)?;
                (stray, own.unwrap_or_else(|| stray.field.name.to_string()))
            }
            _ => {
                let (first, second) = strays.split_at(strays.len() / 2);
                self.find_read_fields(first)?;
                return self.find_read_fields(second);
            }
        };
        self.own_names.insert(stray.key(), Some(own));
        Ok(())
    }

    /// Tries the names that the known object has and the stored one lacks.
    fn search_own_name(&self, stray: &Stray<'a>) -> Result<Option<String>, EditRefusal<'a>> {
        let stored = stray.object.fields();
        let gained = stray.known.children.iter().filter(|own| !stored.contains_key(&*own.name));
        let mut gained = Vec::from_iter(gained);
        // Each probe decodes the whole value, so the likely names come first.
        gained.sort_by_cached_key(|own| {
            (!own.name.eq_ignore_ascii_case(&stray.field.name), own.content != stray.field.content)
        });
        for own in gained {
            if self.probes.is_alias(stray.object, stray.field, &own.name)? {
                return Ok(Some(own.name.to_string()));
            }
        }
        Ok(None)
    }
}
