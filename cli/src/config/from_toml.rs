//! Converts TOML to JSON, with the order of its fields and the digits of its numbers.

use super::document::{self, DEPTH_MAX, NOT_FINITE, OUT_OF_RANGE};
use crate::syntax;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The offset in the text, and the cause.
type Refusal = (usize, String);

pub(super) fn to_json(text: &str) -> Result<String, String> {
    let with_line = |(offset, cause): Refusal| {
        let breaks = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        format!("line {} {cause}", breaks + 1)
    };
    let table = DeTable::parse(text)
        .map_err(|error| syntax::parse_toml(text).err().unwrap_or(error.message().to_owned()))?;
    let root = Spanned::new(table.span(), DeValue::Table(table.into_inner()));
    Ok(convert(&root, 0).map_err(with_line)?.json)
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
