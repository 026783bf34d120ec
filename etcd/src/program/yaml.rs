//! Reads YAML into a tree, with the parser and the limits of `quorate config set`.
//!
//! An alias shares its node, and counts with its whole size. So a small file cannot fill the
//! memory.

use quorate::limits::REQUEST_BYTES_MAX;
use serde_saphyr::granit_parser::{Event, Options, Parser, ScalarStyle, StrInput};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

const DEPTH_MAX: usize = 127;

#[derive(Debug)]
pub(super) enum Content {
    /// A plain scalar has neither quotes nor a tag, so it can be a number, a switch or null.
    Scalar {
        text: String,
        is_plain: bool,
    },
    List(Vec<Rc<Node>>),
    Map(Vec<(Rc<Node>, Rc<Node>)>),
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) content: Content,
    /// The size with all aliases expanded.
    bytes: usize,
    depth: usize,
}

pub(super) struct YamlFile {
    pub(super) documents: Vec<Rc<Node>>,
    /// The keys whose values define an anchor.
    pub(super) anchored: BTreeSet<String>,
}

struct Loader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Rc<Node>>,
    anchored: BTreeSet<String>,
    line: usize,
    /// The size of all nodes so far, with their aliases expanded.
    bytes: usize,
}

pub(super) fn load(text: &str) -> Result<YamlFile, String> {
    let mut options = Options::default();
    // The parser limits the number of comments that it has to keep.
    options.emit_comments = false;
    let parser = Parser::new_from_str_with_options(text, options);
    let mut loader =
        Loader { parser, anchors: HashMap::new(), anchored: BTreeSet::new(), line: 1, bytes: 0 };
    let mut documents = Vec::new();
    loop {
        match loader.next()? {
            Event::StreamEnd { .. } => {
                return Ok(YamlFile { documents, anchored: loader.anchored });
            }
            Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. } => {
            }
            event => documents.push(loader.node(event, 0)?),
        }
    }
}

impl Node {
    pub(super) fn scalar(&self) -> Option<&str> {
        match &self.content {
            Content::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }
}

impl<'a> Loader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        let parsed = self.parser.next_event().ok_or("it is not YAML: it ends too early")?;
        let (event, span) = parsed.map_err(|error| {
            format!("it is not YAML: {} at line {}", error.kind(), error.marker().line())
        })?;
        self.line = span.start.line();
        Ok(event)
    }

    /// Reads the node that begins with `event`, inside of `outer` lists and maps.
    fn node(&mut self, event: Event<'a>, outer: usize) -> Result<Rc<Node>, String> {
        let anchor = event.anchor_id();
        let before = self.bytes;
        let (content, depth) = match event {
            Event::Alias { anchor_id: id, .. } => {
                let node = self.anchors.get(&id).cloned();
                let node = node.ok_or(format!("line {} refers to itself", self.line))?;
                self.count(node.bytes, outer + node.depth)?;
                return Ok(node);
            }
            Event::Scalar { value: text, style, tag, .. } => {
                self.count(text.len() + 1, outer)?;
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && tag.is_none();
                (Content::Scalar { text: text.into_owned(), is_plain }, 0)
            }
            Event::SequenceStart { .. } => self.list(outer + 1)?,
            _ => self.map(outer + 1)?,
        };
        let node = Rc::new(Node { content, bytes: self.bytes - before, depth });
        self.anchors.extend(anchor.map(|id| (id, Rc::clone(&node))));
        Ok(node)
    }

    fn list(&mut self, level: usize) -> Result<(Content, usize), String> {
        self.count(2, level)?;
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd { .. } => break,
                event => items.push(self.node(event, level)?),
            }
        }
        let depth = items.iter().map(|item| item.depth).max().unwrap_or(0) + 1;
        Ok((Content::List(items), depth))
    }

    fn map(&mut self, level: usize) -> Result<(Content, usize), String> {
        self.count(2, level)?;
        let mut entries = Vec::new();
        let mut names = BTreeSet::new();
        loop {
            let key = match self.next()? {
                Event::MappingEnd { .. } => break,
                event => self.node(event, level)?,
            };
            let name = key.scalar().unwrap_or_default().to_owned();
            if !names.insert(name.clone()) {
                return Err(format!("line {} repeats the key `{name}`: remove one", self.line));
            }
            let event = self.next()?;
            if event.anchor_id().is_some() {
                self.anchored.insert(name);
            }
            entries.push((key, self.node(event, level)?));
        }
        let depths = entries.iter().map(|(key, value)| key.depth.max(value.depth));
        let depth = depths.max().unwrap_or(0) + 1;
        Ok((Content::Map(entries), depth))
    }

    fn count(&mut self, bytes: usize, level: usize) -> Result<(), String> {
        let line = self.line;
        self.bytes += bytes;
        if level > DEPTH_MAX {
            return Err(format!("line {line} nests more than {DEPTH_MAX} lists and maps"));
        }
        if self.bytes > REQUEST_BYTES_MAX {
            return Err(format!(
                "line {line} takes the file beyond {REQUEST_BYTES_MAX} bytes, with its aliases"
            ));
        }
        Ok(())
    }
}
