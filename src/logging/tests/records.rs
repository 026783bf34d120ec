//! A subscriber for tests, which stores the log as lines of text.

use crate::util::poison::IgnorePoison;
use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Collects the records and spans of all targets up to a log level, as an unfiltered `tracing_subscriber::fmt` would
/// print them. Clones share the records.
#[derive(Clone)]
pub(crate) struct Records {
    level: Level,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Records {
    pub(crate) fn up_to(level: Level) -> Self {
        Self { level, lines: Arc::default() }
    }

    /// Removes and returns the records so far.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.lines.lock().ignore_poison())
    }

    /// The records that contain all of `words`.
    pub(crate) fn containing(&self, words: &[&str]) -> Vec<String> {
        let lines = self.lines.lock().ignore_poison();
        let has_all = |line: &&String| words.iter().all(|word| line.contains(word));
        lines.iter().filter(has_all).cloned().collect()
    }

    fn note(&self, metadata: &Metadata<'_>, what: impl FnOnce(&mut Line)) {
        let mut line = Line(format!("{} {}:", metadata.level(), metadata.target()));
        what(&mut line);
        self.lines.lock().ignore_poison().push(line.0);
    }
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let written = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
        written.expect("a string takes all");
    }
}

impl Subscriber for Records {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= self.level
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level.into())
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.note(span.metadata(), |line| line.0.push_str(" a span"));
        Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        self.note(event.metadata(), |line| event.record(line));
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
