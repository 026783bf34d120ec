//! Converts YAML to JSON, with the order of its fields and the digits of its numbers.
//!
//! This reads the events of serde-saphyr's parser. Its deserializer rounds long numbers, puts
//! merged fields last, and limits counts of aliases and nodes instead of the size of the value.
//! No error repeats a value, which may be secret.

use super::document::{self, BYTES_MAX, DEPTH_MAX};
use super::yaml_scalar::{self, SPECIAL_SPACE, has_space_after_sign, is_special_space};
use serde_saphyr::granit_parser::{
    ErrorKind, Event, Options, Parser, ScalarStyle, ScanError, Span, StrInput, Tag,
};
use std::collections::HashMap;

/// Bounds the time and the memory for copies that the value does not keep: those in nested
/// anchors, and merged fields that a map replaces.
const COPIED_BYTES_MAX: usize = 16 * BYTES_MAX;
/// About the memory that an anchor needs beside its JSON.
const ANCHOR_BYTES: usize = 200;
/// Merging a field takes about as long as copying this many bytes.
const MERGED_FIELD_BYTES: usize = 64;
const STANDARD_TAGS: &str = "tag:yaml.org,2002:";
const UNKNOWN_TAG: &str = "has a tag that JSON cannot represent: write the value itself, or \
                           `name: value` in place of `!name value` for the variant of an enum";

pub(super) fn to_json(text: &str) -> Result<String, String> {
    let mut options = Options::default();
    // The parser limits the number of comments that it has to keep.
    options.emit_comments = false;
    let parser = Parser::new_from_str_with_options(text, options);
    Converter { text, parser, anchors: HashMap::new(), copied: 0 }.stream()
}

#[derive(Clone)]
struct Node {
    json: String,
    /// How many lists and objects are nested in `json`.
    depth: usize,
}

#[derive(Clone)]
enum Anchored<'a> {
    /// An alias can make a key or a value of it.
    Scalar(Event<'a>),
    Collection(Node),
}

struct Converter<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Anchored<'a>>,
    copied: usize,
}

fn refusal(span: Span, cause: &str) -> String {
    format!("line {} {cause}", span.tag_start.unwrap_or(span.start).line())
}

impl<'a> Converter<'a> {
    fn stream(&mut self) -> Result<String, String> {
        let mut json = None;
        loop {
            let (event, span) = self.next()?;
            match event {
                Event::StreamEnd { .. } => return Ok(json.unwrap_or("null".to_owned())),
                Event::StreamStart { .. }
                | Event::DocumentStart { .. }
                | Event::DocumentEnd { .. } => {}
                Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. }
                    if value == "~" => {}
                _ if json.is_some() => {
                    return Err(refusal(span, "begins a second value: remove further documents"));
                }
                event => {
                    let is_plain =
                        matches!(event, Event::Scalar { style: ScalarStyle::Plain { .. }, .. });
                    let node = self.node(event, span, 0)?;
                    if is_plain && node.json.starts_with('"') {
                        let cause = "and the rest are one text in YAML: write `name: value`, or \
                                     quote it";
                        return Err(refusal(span, cause));
                    }
                    json = Some(node.json);
                }
            }
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), String> {
        match self.parser.next_event() {
            Some(parsed) => parsed.map_err(|error| describe(&error, self.text)),
            None => Err("it ends before the value is complete".to_owned()),
        }
    }

    /// Converts the node that begins with `event`, inside of `outer` lists and maps.
    fn node(&mut self, event: Event<'a>, span: Span, outer: usize) -> Result<Node, String> {
        let node = match event {
            Event::Alias { anchor_id: id, .. } => match self.recall(id, span)? {
                Anchored::Scalar(event) => scalar(&event).map_err(|cause| refusal(span, cause))?,
                Anchored::Collection(node) => node,
            },
            Event::Scalar { value: ref text, style, .. } => {
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && !text.is_ascii();
                if is_plain && has_space_after_sign(text) && self.begins_line(span) {
                    return Err(refusal(span, SPECIAL_SPACE));
                }
                self.keep_scalar(&event, span)?;
                scalar(&event).map_err(|cause| refusal(span, cause))?
            }
            _ if outer >= DEPTH_MAX => return Err(refusal(span, &document::too_deep())),
            _ => self.collection(&event, span, outer + 1)?,
        };
        if outer + node.depth > DEPTH_MAX {
            return Err(refusal(span, &document::too_deep()));
        }
        check_size(node.json.len(), span)?;
        Ok(node)
    }

    fn begins_line(&self, span: Span) -> bool {
        let before = self.text.get(..span.start.byte_offset().unwrap_or(0)).unwrap_or("");
        let before = before.trim_end_matches([' ', '-']);
        before.is_empty() || before.ends_with('\n')
    }

    fn collection(&mut self, start: &Event<'a>, span: Span, outer: usize) -> Result<Node, String> {
        let (kind, node) = match start {
            Event::SequenceStart { .. } => ("seq", self.list(outer)?),
            _ => ("map", self.map(outer)?),
        };
        let node = match meaning(start.tag()).map_err(|cause| refusal(span, cause))? {
            TagMeaning::Variant(name) => variant(name, node),
            TagMeaning::Standard(tag) if tag != kind => return Err(refusal(span, UNKNOWN_TAG)),
            _ => node,
        };
        if let Some(id) = start.anchor_id() {
            self.count_copy(ANCHOR_BYTES + node.json.len(), span)?;
            self.anchors.insert(id, Anchored::Collection(node.clone()));
        }
        Ok(node)
    }

    fn list(&mut self, outer: usize) -> Result<Node, String> {
        let mut list = Node { json: "[".to_owned(), depth: 1 };
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                list.json.push(']');
                return Ok(list);
            }
            let item = self.node(event, span, outer)?;
            if list.json.len() > 1 {
                list.json.push(',');
            }
            list.json.push_str(&item.json);
            list.depth = list.depth.max(item.depth + 1);
            check_size(list.json.len(), span)?;
        }
    }

    fn map(&mut self, outer: usize) -> Result<Node, String> {
        let mut map = MapFields::default();
        let mut depth = 1;
        loop {
            let (event, key_span) = self.next()?;
            if matches!(event, Event::MappingEnd { .. }) {
                return Ok(Node { json: map.into_json(), depth });
            }
            let name = self.key(event, key_span)?;
            let (event, span) = self.next()?;
            let value = self.node(event, span, outer)?;
            let refuse = |cause| refusal(key_span, cause);
            match name {
                Some(name) => {
                    depth = depth.max(value.depth + 1);
                    map.set(name, value.json).map_err(refuse)?;
                }
                None => {
                    depth = depth.max(value.depth);
                    let count = map.merge(&value.json).map_err(refuse)?;
                    self.count_copy(count * MERGED_FIELD_BYTES, key_span)?;
                }
            }
            check_size(map.bytes, key_span)?;
        }
    }

    /// The name of a field as it is written; `None` for the merge key `<<`.
    fn key(&mut self, mut event: Event<'a>, span: Span) -> Result<Option<String>, String> {
        self.keep_scalar(&event, span)?;
        if let Event::Alias { anchor_id: id, .. } = event
            && let Anchored::Scalar(anchored) = self.recall(id, span)?
        {
            event = anchored;
        }
        let Event::Scalar { value: name, style, tag, .. } = event else {
            return Err(refusal(span, "has a list or a map as a key: quote the key"));
        };
        let is_plain = matches!(style, ScalarStyle::Plain { .. }) && tag.is_none();
        let has_special_space = || {
            !name.is_ascii()
                && (name.trim_matches(is_special_space) != name || has_space_after_sign(&name))
        };
        let cause = match meaning(tag.as_deref()) {
            Ok(TagMeaning::Standard(kind)) if kind == "merge" => return Ok(None),
            Ok(TagMeaning::Variant(_)) | Err(_) => "has a tag on a key: remove it",
            _ if is_plain && name == "<<" => return Ok(None),
            _ if is_plain && yaml_scalar::is_null(&name) => "has an empty or null key: quote it",
            _ if is_plain && has_special_space() => SPECIAL_SPACE,
            _ => return Ok(Some(name.into_owned())),
        };
        Err(refusal(span, cause))
    }

    fn keep_scalar(&mut self, event: &Event<'a>, span: Span) -> Result<(), String> {
        if let Event::Scalar { value: text, anchor_id: id @ 1.., .. } = event {
            self.count_copy(ANCHOR_BYTES + text.len(), span)?;
            self.anchors.insert(*id, Anchored::Scalar(event.clone()));
        }
        Ok(())
    }

    fn recall(&mut self, id: usize, span: Span) -> Result<Anchored<'a>, String> {
        let endless = || refusal(span, "has an alias inside of its own anchor");
        let anchored = self.anchors.get(&id).ok_or_else(endless)?.clone();
        let bytes = match &anchored {
            Anchored::Scalar(event) => event.scalar().map_or(0, |(text, _)| text.len()),
            Anchored::Collection(node) => node.json.len(),
        };
        self.count_copy(bytes, span)?;
        Ok(anchored)
    }

    fn count_copy(&mut self, bytes: usize, span: Span) -> Result<(), String> {
        self.copied += bytes;
        if self.copied <= COPIED_BYTES_MAX {
            return Ok(());
        }
        let cause = format!("makes anchors and aliases copy more than {COPIED_BYTES_MAX} bytes");
        Err(refusal(span, &cause))
    }
}

fn check_size(bytes: usize, span: Span) -> Result<(), String> {
    if bytes > BYTES_MAX { Err(refusal(span, &document::too_large())) } else { Ok(()) }
}

/// The fields of a map. If the map and a merge (`<<`) both have a key, the map's value wins, at the
/// position where the key first appears.
#[derive(Default)]
struct MapFields {
    by_name: HashMap<String, MapField>,
    /// The JSON has at least this many bytes.
    bytes: usize,
}

struct MapField {
    place: usize,
    json: String,
    is_merged: bool,
}

impl MapFields {
    fn set(&mut self, name: String, json: String) -> Result<(), &'static str> {
        match self.by_name.get_mut(&name) {
            None => self.add(name, json, false),
            Some(field) if field.is_merged => {
                self.bytes = self.bytes + json.len() - field.json.len();
                *field = MapField { place: field.place, json, is_merged: false };
            }
            Some(_) => return Err("repeats a key of its map: remove one of the two"),
        }
        Ok(())
    }

    fn add(&mut self, name: String, json: String, is_merged: bool) {
        self.bytes += name.len() + "\"\":,".len() + json.len();
        self.by_name.insert(name, MapField { place: self.by_name.len(), json, is_merged });
    }

    /// Returns how many fields `json` has.
    fn merge(&mut self, json: &str) -> Result<usize, &'static str> {
        let mut count = 0;
        let sources = if json.starts_with('[') { document::items(json) } else { vec![json] };
        for source in sources {
            if !source.starts_with('{') && source != "null" {
                return Err("has a `<<` that needs a map, or a list of maps");
            }
            for (name, part) in document::fields(source) {
                count += 1;
                if !self.by_name.contains_key(&name) {
                    self.add(name, part.to_owned(), true);
                }
            }
        }
        Ok(count)
    }

    fn into_json(self) -> String {
        let mut fields = Vec::from_iter(self.by_name);
        fields.sort_unstable_by_key(|(_, field)| field.place);
        document::object(fields.into_iter().map(|(name, field)| (name, field.json)))
    }
}

enum TagMeaning<'a> {
    Absent,
    /// `!`, which makes a text of a scalar.
    NonSpecific,
    /// Such as `!!str`, without the `!!`.
    Standard(String),
    /// serde_yaml writes the variant of an enum as `!Name`. A tag in lower case is more often an
    /// instruction for another program, such as `!include` or `!secret`.
    Variant(&'a str),
}

fn meaning(tag: Option<&Tag>) -> Result<TagMeaning<'_>, &'static str> {
    let Some(tag) = tag else { return Ok(TagMeaning::Absent) };
    if let Some(kind) = tag.suffix_in_namespace(STANDARD_TAGS) {
        return Ok(TagMeaning::Standard(kind.into_owned()));
    }
    match tag.parts() {
        ("", "!") | ("!", "") => Ok(TagMeaning::NonSpecific),
        ("!", name) if name.starts_with(char::is_uppercase) => Ok(TagMeaning::Variant(name)),
        _ => Err(UNKNOWN_TAG),
    }
}

/// The form in which serde_json reads a variant.
fn variant(name: &str, data: Node) -> Node {
    Node { json: document::object([(name, data.json)]), depth: data.depth + 1 }
}

fn scalar(event: &Event<'_>) -> Result<Node, &'static str> {
    let (text, style) = event.scalar().ok_or("is not a single value")?;
    let meaning = meaning(event.tag())?;
    let json = match &meaning {
        TagMeaning::Standard(kind) => yaml_scalar::tagged(kind, text)?,
        TagMeaning::Absent | TagMeaning::Variant(_)
            if matches!(style, ScalarStyle::Plain { .. }) =>
        {
            yaml_scalar::plain(text)?
        }
        _ => document::quoted(text),
    };
    let node = Node { json, depth: 0 };
    Ok(if let TagMeaning::Variant(name) = meaning { variant(name, node) } else { node })
}

fn describe(error: &ScanError, text: &str) -> String {
    let line = error.marker().line();
    if let Some(line) = line_with_special_space(text, line) {
        return format!("line {line} {SPECIAL_SPACE}");
    }
    let cause = match error.kind() {
        ErrorKind::RecursionLimitExceeded => {
            return format!("line {line} {}", document::too_deep());
        }
        ErrorKind::MappingValueNotAllowed => {
            "a `:` is out of place: check the indentation, or quote the text".to_owned()
        }
        ErrorKind::SimpleKeyExpected => "a key lacks its `: `".to_owned(),
        kind if kind.to_string().contains("unknown anchor") => {
            format!("{kind}. Put a text that begins with `*` in quotes")
        }
        kind => kind.to_string(),
    };
    format!("line {line} is not YAML: {cause}")
}

/// Finds the line in which a space such as U+00A0 has caused an error. After `:` such a space is no
/// separator, so the parser reports the next line, and the line before has to be checked too.
fn line_with_special_space(text: &str, stopped_at: usize) -> Option<usize> {
    let lines = (1..=stopped_at).zip(text.lines().map(|line| line.trim_start_matches(' ')));
    let filled = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let (before, last) = filled.fold((None, None), |(_, last), line| (last, Some(line)));
    let (number, line) = last?;
    if line.starts_with(is_special_space) || has_space_after_sign(line) {
        return Some(number);
    }
    before.filter(|(_, line)| has_space_after_sign(line)).map(|(number, _)| number)
}
