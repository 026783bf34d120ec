//! Reads the new value of a configuration, and converts it to JSON.

use crate::failure::Failure;
use crate::output::Output;
use crate::{input, syntax};
use quorate::limits;
use serde_json::{Number, Value};
use std::io::{self, IsTerminal};
use std::path::Path;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Format {
    Json,
    Toml,
    #[value(alias = "yml")]
    Yaml,
}

impl Format {
    pub(super) fn of_file(path: &Path) -> Option<Self> {
        clap::ValueEnum::from_str(path.extension()?.to_str()?, true).ok()
    }
}

pub(super) fn read_value(path: &Path, out: Output) -> Result<Vec<u8>, Failure> {
    if input::is_standard_input(path) && io::stdin().is_terminal() {
        out.note("type the value, and end it with Ctrl-D");
    }
    // UTF-16 needs up to twice the bytes of what is stored.
    input::bytes(path, "value", 2 * limits::REQUEST_BYTES_MAX)
}

/// Returns JSON in UTF-8, without a byte order mark, carriage returns and space around it. The rest
/// of a JSON text stays as typed: parsing it would reorder the fields, and round long numbers.
pub(super) fn to_json(value: &[u8], format: Option<Format>) -> Result<String, Failure> {
    let refuse = |why: &str| Failure::usage(format!("the value is not stored, because {why}"));
    let text =
        input::to_text(value).ok_or_else(|| refuse("it is not UTF-8: save it in that encoding"))?;
    let clean = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let converted = match (syntax::check_json(&text), format) {
        (Ok(()), _) => return Ok(clean.trim().to_owned()),
        (Err(why), None) if !syntax::is_json(&clean) && clean.contains(['=', ':']) => {
            return Err(refuse(&why).hint("for TOML or YAML, give --format"));
        }
        (Err(why), None | Some(Format::Json)) => Err(why),
        (_, Some(Format::Toml)) => {
            syntax::parse_toml(&clean.replace('\r', "\n")).and_then(|it| of_toml(it.into()))
        }
        (_, Some(Format::Yaml)) => of_yaml(&clean),
    };
    match converted.map_err(|why| refuse(&why))? {
        // An empty file would reset each field that has a default.
        value if value.is_null() || value.as_object().is_some_and(|it| it.is_empty()) => {
            Err(refuse("it has no settings: check the file, or type {} to store none"))
        }
        value => Ok(value.to_string()),
    }
}

fn of_toml(value: toml::Value) -> Result<Value, String> {
    Ok(match value {
        toml::Value::String(text) => text.into(),
        toml::Value::Integer(number) => number.into(),
        toml::Value::Float(number) => {
            Number::from_f64(number).ok_or("JSON has no inf and no nan: give a number")?.into()
        }
        toml::Value::Boolean(is_on) => is_on.into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(items) => items.into_iter().map(of_toml).collect::<Result<_, _>>()?,
        toml::Value::Table(fields) => {
            let each = fields.into_iter().map(|(name, it)| Ok((name, of_toml(it)?)));
            each.collect::<Result<_, String>>()?
        }
    })
}

/// Refuses a value that YAML 1.1 and 1.2 read differently, because only the application knows which
/// type it needs.
fn of_yaml(text: &str) -> Result<Value, String> {
    let read = |is_strict| {
        let mut options = serde_saphyr::Options::default();
        options.strict_booleans = is_strict;
        options.leading_zero_numbers_as_strings = is_strict;
        options.reject_unsupported_tags = true;
        // The parser's text can repeat a value, which may be secret.
        serde_saphyr::from_str_with_options::<Value>(text, options).map_err(|error| {
            let line = error.location().map_or("it".into(), |it| format!("line {}", it.line()));
            format!(
                "{line} is not YAML that JSON can represent: check the indentation and the quotes, \
                 and remove tabs, repeated keys, tags, .inf and further documents"
            )
        })
    };
    let value = read(true)?;
    let is_special = |it: char| (it.is_whitespace() && !it.is_ascii()) || it == '\u{200b}';
    let has_special = |line: &str| {
        let (name, rest) = line.split_once(':').unwrap_or_default();
        !name.contains(['#', '"']) && (name.contains(is_special) || rest.starts_with(is_special))
    };
    if let Some(index) = text.lines().position(has_special) {
        return Err(format!("line {} has a special space: type a plain one", index + 1));
    }
    if value.is_string() && !text.trim_end().ends_with(['"', '\'']) {
        return Err("YAML reads all of it as one text: write `name: value`, or quote it".to_owned());
    }
    match super::changes::between(Some(&value), Some(&read(false)?)).first() {
        None => Ok(value),
        Some(change) => Err(format!(
            "{} is ambiguous in YAML: write true or false for a switch, a number without a \
             leading zero, or a text in quotes",
            change.name()
        )),
    }
}
