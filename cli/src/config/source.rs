//! Reads the new value of a configuration, and converts it to JSON.

use super::document::BYTES_MAX;
use super::{from_toml, from_yaml};
use crate::failure::Failure;
use crate::output::Output;
use crate::{input, syntax};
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
    input::bytes(path, "value", 2 * BYTES_MAX)
}

/// Returns JSON in UTF-8, without a byte order mark, carriage returns and space around it. The rest
/// of a JSON text stays as typed: parsing it would reorder the fields, and round long numbers.
pub(super) fn to_json(value: &[u8], format: Option<Format>) -> Result<String, Failure> {
    let refuse = |why: &str| Failure::usage(format!("the value is not stored, because {why}"));
    let text = quorate::text::decode(value).map_err(|cause| refuse(&cause.to_string()))?;
    let clean = text.replace("\r\n", "\n");
    let size = clean.trim().len();
    // The check needs many times the memory of its text.
    let checked = match size > BYTES_MAX {
        true => Err(format!("it has {size} bytes, more than the {BYTES_MAX} allowed")),
        false => syntax::check_json(&text),
    };
    let converted = match (checked, format) {
        (Ok(()), _) => return Ok(clean.trim().to_owned()),
        (Err(why), None) if !syntax::is_json(&clean) && clean.contains(['=', ':']) => {
            return Err(refuse(&why).hint("for TOML or YAML, give --format"));
        }
        (Err(why), None | Some(Format::Json)) => Err(why),
        (_, Some(Format::Toml)) => from_toml::to_json(&clean.replace('\r', "\n")),
        (_, Some(Format::Yaml)) => from_yaml::to_json(&clean.replace('\r', "\n")),
    };
    match converted.map_err(|why| refuse(&why))? {
        // An empty file would reset each field that has a default.
        json if json == "null" || json == "{}" => {
            Err(refuse("it has no settings: check the file, or type {} to store none"))
        }
        json if json.len() > BYTES_MAX => {
            let size = json.len();
            Err(refuse(&format!("its JSON has {size} bytes, more than the {BYTES_MAX} allowed")))
        }
        json => Ok(json),
    }
}
