//! Writes results to the standard output, and notes and errors to the standard error, as text or as JSON.
//!
//! All text passes through [`escape`], because keys, values and the messages of members are foreign.

use crate::escape;
use crate::failure::Failure;
use serde_json::{Value, json};
use std::fmt::{Display, Write as _};
use std::io::{self, Write};
use std::time::{Duration, SystemTime};

const SIGPIPE: i32 = 13;
/// A longer cell shifts the rest of its own row, and does not widen the column for all rows.
const COLUMN_CHARS_MAX: usize = 72;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    is_json: bool,
}

impl Output {
    pub(crate) fn new(is_json: bool) -> Self {
        Self { is_json }
    }

    pub(crate) fn is_json(self) -> bool {
        self.is_json
    }

    /// Writes bytes unchanged. If the reader has closed the pipe, the command ends silently, as after SIGPIPE.
    pub(crate) fn raw(self, bytes: impl AsRef<[u8]>) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        match stdout.write_all(bytes.as_ref()).and_then(|()| stdout.flush()) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                Err(Failure::of_signal(SIGPIPE))
            }
            Err(error) => Err(Failure::from(error).context("cannot write the output")),
        }
    }

    pub(crate) fn line(self, text: impl Display) -> Result<(), Failure> {
        self.raw(escape::text(&text.to_string()) + "\n")
    }

    pub(crate) fn json(self, value: &Value) -> Result<(), Failure> {
        self.raw(escape::json(value) + "\n")
    }

    /// Writes a result that is one line in both forms.
    pub(crate) fn either(self, text: impl Display, value: &Value) -> Result<(), Failure> {
        if self.is_json { self.json(value) } else { self.line(text) }
    }

    /// Tells the operator something that is not a part of the result.
    pub(crate) fn note(self, text: impl Display) {
        let text = text.to_string();
        self.to_stderr(&text, &json!({ "note": text }));
    }

    pub(crate) fn failure(self, failure: &Failure) {
        let text = failure.to_string();
        if !text.is_empty() {
            self.to_stderr(&text, &json!({ "error": text, "exit_code": failure.code() }));
        }
    }

    fn to_stderr(self, text: &str, value: &Value) {
        let line = match self.is_json {
            true => escape::json(value) + "\n",
            false => format!("quorate: {}\n", escape::text(text)),
        };
        // A failure of the standard error cannot be reported anywhere.
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// Rows with aligned columns. A long table can be printed in parts: its columns then never get narrower.
#[derive(Debug, Default)]
pub(crate) struct Table {
    widths: Vec<usize>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(header: &[&str]) -> Self {
        let mut table = Self::default();
        table.row(header);
        table
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        let cells: Vec<_> = cells.into_iter().map(|cell| escape::text(cell.as_ref())).collect();
        self.widths.resize(self.widths.len().max(cells.len()), 0);
        for (width, cell) in self.widths.iter_mut().zip(&cells) {
            *width = (*width).max(cell.chars().take(COLUMN_CHARS_MAX).count());
        }
        self.rows.push(cells);
    }

    /// Prints the rows that were added since the last call.
    pub(crate) fn print(&mut self, out: Output) -> Result<(), Failure> {
        let mut text = String::new();
        for row in self.rows.drain(..) {
            let Some((last, others)) = row.split_last() else { continue };
            for (cell, width) in others.iter().zip(&self.widths) {
                // Writing to a string cannot fail.
                let _ = write!(text, "{cell:width$}  ");
            }
            if last.is_empty() {
                text.truncate(text.trim_end_matches(' ').len());
            }
            let _ = writeln!(text, "{last}");
        }
        out.raw(text)
    }
}

/// A cell for a value that may be missing.
pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

/// `1 key`, `2 keys`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A duration for a table: exact to a millisecond below a second, and to a second above.
pub(crate) fn rounded(time: Duration) -> String {
    match time.as_secs() {
        0 => format!("{}ms", time.as_millis()),
        seconds => humantime::format_duration(Duration::from_secs(seconds)).to_string(),
    }
}

/// The deadline of a key, in UTC and to the millisecond.
pub(crate) fn moment(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

/// A duration for JSON, whose fields end with `_ms`.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A group id or a hash. JSON has them as text too, because many readers round large numbers.
pub(crate) fn hex(number: u128) -> String {
    format!("{number:032x}")
}
