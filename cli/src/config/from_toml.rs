//! Converts TOML to JSON, with the order of its fields and the digits of its numbers.

use super::document::{self, BYTES_MAX, DEPTH_MAX, NOT_FINITE, OUT_OF_RANGE};
use crate::syntax;
use std::collections::HashMap;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// The offset in the text, and the cause.
type Refusal = (usize, String);

pub(super) fn to_json(text: &str) -> Result<String, String> {
    let with_line = |(offset, cause): Refusal| {
        let breaks = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        format!("line {} {cause}", breaks + 1)
    };
    check_size(text).map_err(with_line)?;
    let table = DeTable::parse(text)
        .map_err(|error| syntax::parse_toml(text).err().unwrap_or(error.message().to_owned()))?;
    let root = Spanned::new(table.span(), DeValue::Table(table.into_inner()));
    Ok(convert(&root, 0).map_err(with_line)?.json)
}

/// The parser needs up to a hundred times the memory of its text. So this first adds up the least
/// bytes that the keys, the values and the punctuation have in JSON.
fn check_size(text: &str) -> Result<(), Refusal> {
    let mut count = SizeCount::default();
    for token in Source::new(text).lex() {
        let span = token.span();
        count.add(token.kind(), &text[span.start()..span.end()]);
        if count.bytes > BYTES_MAX {
            return Err((span.start(), document::too_large()));
        }
    }
    Ok(())
}

#[derive(Default)]
struct SizeCount<'a> {
    bytes: usize,
    /// The parts of the present key or value, which has dots between them.
    words: Vec<&'a str>,
    /// The open brackets of a value.
    depth: usize,
    is_in_value: bool,
    /// The tables that headers have named.
    headed: TableNames<'a>,
    /// The tables that dotted keys have named since the last header.
    dotted: TableNames<'a>,
}

/// Gives each table a number, by the number of its parent and its name. The root has 0.
type TableNames<'a> = HashMap<(usize, &'a str), usize>;

impl<'a> SizeCount<'a> {
    fn add(&mut self, kind: TokenKind, token: &'a str) {
        match kind {
            TokenKind::Whitespace | TokenKind::Comment | TokenKind::Dot => {}
            TokenKind::Equals => {
                self.bytes += self.words.pop().map_or(0, |name| least_bytes(name, true) + 1);
                self.bytes += bytes_of_new_tables(&mut self.dotted, &self.words);
                self.words.clear();
                self.is_in_value = true;
            }
            TokenKind::LeftSquareBracket if !self.is_in_value => self.dotted = HashMap::new(),
            TokenKind::RightSquareBracket if !self.is_in_value => {
                // The second bracket of a header adds an item to a list.
                self.bytes += if self.words.is_empty() { "{,".len() } else { 0 };
                self.bytes += bytes_of_new_tables(&mut self.headed, &self.words);
                self.words.clear();
            }
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => {
                self.bytes += "[,".len();
                self.depth += 1;
            }
            TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => {
                self.end_value();
                self.depth = self.depth.saturating_sub(1);
            }
            TokenKind::Comma => self.end_value(),
            TokenKind::Newline | TokenKind::Eof => {
                self.end_value();
                self.is_in_value = self.depth > 0;
            }
            _ => self.words.push(token),
        }
    }

    fn end_value(&mut self) {
        // Each word has a dot or a comma after it.
        self.bytes += self.words.drain(..).map(|word| least_bytes(word, false) + 1).sum::<usize>();
    }
}

fn bytes_of_new_tables<'a>(known: &mut TableNames<'a>, path: &[&'a str]) -> usize {
    let mut bytes = 0;
    let mut parent = 0;
    for name in path {
        let next = known.len() + 1;
        parent = *known.entry((parent, name.trim_matches(['"', '\'']))).or_insert(next);
        if parent == next {
            bytes += least_bytes(name, true) + ":{,".len();
        }
    }
    bytes
}

/// Escapes, further quotes, and the spelling of a number or a time can take more bytes than JSON.
fn least_bytes(word: &str, is_key: bool) -> usize {
    match word.as_bytes() {
        [b'"', ..] if word.contains('\\') => 2,
        [b'"', b'"', b'"', ..] | [b'\'', b'\'', b'\'', ..] => word.len().saturating_sub(5),
        [b'"' | b'\'', ..] => word.len(),
        _ if is_key => word.len() + 2,
        [b't' | b'f', ..] => word.len(),
        digits if digits.iter().all(u8::is_ascii_digit) => word.len(),
        _ => 1,
    }
}

struct Converted {
    json: String,
    /// The offset of the first key in the value. A table's header can follow those of its parts.
    first_key: usize,
}

fn convert(value: &Spanned<DeValue<'_>>, depth: usize) -> Result<Converted, Refusal> {
    let refuse = |cause: &str| (value.span().start, cause.to_owned());
    let mut first_key = usize::MAX;
    let json = match value.get_ref() {
        DeValue::String(text) => document::quoted(text),
        DeValue::Boolean(is_on) => is_on.to_string(),
        DeValue::Datetime(time) => document::quoted(&time.to_string()),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map_err(|_| refuse(OUT_OF_RANGE))?
            .to_string(),
        DeValue::Float(number) => match number.as_str().trim_start_matches('+') {
            word if word.ends_with(['f', 'n']) => return Err(refuse(NOT_FINITE)),
            digits if document::is_in_range(digits) => digits.to_owned(),
            _ => return Err(refuse(OUT_OF_RANGE)),
        },
        _ if depth == DEPTH_MAX => return Err(refuse(&document::too_deep())),
        DeValue::Array(items) => {
            let each = items.iter().map(|item| Ok(convert(item, depth + 1)?.json));
            document::list(each.collect::<Result<Vec<_>, Refusal>>()?)
        }
        DeValue::Table(table) => {
            let mut fields = Vec::new();
            for (name, part) in table {
                let part = convert(part, depth + 1)?;
                let offset = name.span().start.min(part.first_key);
                first_key = first_key.min(offset);
                fields.push((offset, name.get_ref(), part.json));
            }
            fields.sort_by_key(|(offset, ..)| *offset);
            document::object(fields.into_iter().map(|(_, name, json)| (name, json)))
        }
    };
    Ok(Converted { json, first_key })
}
