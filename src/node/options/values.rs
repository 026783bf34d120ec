//! Parses option values in the various spellings that people use, and formats them in one canonical spelling.
//!
//! A *reader* is a function that parses one kind of value. Its error is the rest of a sentence that begins with the
//! name of the option, such as `is "abc", which is not a count: write a whole number, such as 20000`.
//!
//! Durations and sizes are both parsed as a number and a unit. The arithmetic uses integers, so there are no
//! floating-point errors. Units that mean different things in different programs, such as `M`, are refused.

use crate::api::address;
use std::path::PathBuf;
use std::time::Duration;

/// An error message quotes at most this many characters of a value.
const QUOTED_MAX: usize = 200;
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];
/// The word for `Duration::MAX`.
const NEVER: &str = "never";

const SECOND: u128 = 1_000_000_000;
/// The spellings of each time unit and its length in nanoseconds, largest unit first. Output uses the first spelling.
const TIME_UNITS: [(&[&str], u128); 7] = [
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["h", "hr", "hour", "hours"], 3600 * SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["ms", "msec", "millis", "millisecond", "milliseconds"], 1_000_000),
    (&["us", "µs"], 1000),
    (&["ns"], 1),
];
/// The spellings of each unit of size, and its number of bytes. A size is written in the first unit that divides it, so
/// `TiB`, `GiB` and `MiB` come first.
const SIZE_UNITS: [(&[&str], u128); 9] = [
    (&["TiB", "Ti"], 1 << 40),
    (&["GiB", "Gi"], 1 << 30),
    (&["MiB", "Mi"], 1 << 20),
    (&["TB"], 1_000_000_000_000),
    (&["GB"], 1_000_000_000),
    (&["MB"], 1_000_000),
    (&["KiB", "Ki"], 1 << 10),
    (&["kB"], 1000),
    (&["B", "byte", "bytes", ""], 1),
];

/// The value of an option as it is written in a variable or a file, before it is parsed.
#[derive(Clone, Debug)]
pub(super) enum OptionValue {
    Text(String),
    Switch(bool),
    Count(u64),
    List(Vec<String>),
}

impl OptionValue {
    /// Whether the value counts as unset.
    pub(super) fn is_blank(&self) -> bool {
        match self {
            Self::Text(text) => clean(text).is_empty(),
            Self::List(items) => items.iter().all(|item| clean(item).is_empty()),
            Self::Switch(_) | Self::Count(_) => false,
        }
    }

    /// The value as a string, without the spaces and quotes around it.
    pub(super) fn text(&self) -> String {
        match self {
            Self::Text(text) => clean(text).to_owned(),
            Self::Switch(is_on) => is_on.to_string(),
            Self::Count(count) => count.to_string(),
            Self::List(items) => items.join(","),
        }
    }

    /// The value in quotes for an error message, cut to `QUOTED_MAX` characters.
    pub(super) fn quoted(&self) -> String {
        let text = self.text();
        match text.char_indices().nth(QUOTED_MAX) {
            Some((end, _)) => format!("{:?}…", &text[..end]),
            None => format!("{text:?}"),
        }
    }

    fn is_not(&self, what: &str, accepted: &str) -> String {
        format!("is {}, which is not {what}: write {accepted}", self.quoted())
    }

    pub(super) fn is_ambiguous(&self, why: &str) -> String {
        format!("is {}, which is ambiguous: {why}", self.quoted())
    }
}

/// Removes white space and byte order marks from both ends.
pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(|char: char| char.is_whitespace() || char == '\u{feff}')
}

/// Like [`trim`], and removes pairs of quotes too. Docker's `--env-file` leaves quotes in the value.
fn clean(text: &str) -> &str {
    let mut text = trim(text);
    while let Some(inner) =
        QUOTES.iter().find_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close))
    {
        text = trim(inner);
    }
    text
}

fn is_quote(char: char) -> bool {
    QUOTES.iter().any(|(open, close)| char == *open || char == *close)
}

pub(super) fn text(value: &OptionValue) -> Result<String, String> {
    let text = value.text();
    match value {
        // Do not convert a boolean or a list to a string: `log_dir: false` would create a folder named `false`.
        OptionValue::Switch(_) | OptionValue::List(_) => {
            Err(value.is_not("a text", "one text in quotes"))
        }
        _ if text.starts_with(is_quote) || text.ends_with(is_quote) => {
            Err(value.is_ambiguous("it has a quote at one end only, so remove the quote, or the text behind the closing one"))
        }
        _ => Ok(text),
    }
}

pub(super) fn path(value: &OptionValue) -> Result<PathBuf, String> {
    let written = value.text();
    if written.contains("-----BEGIN") || written.contains('\n') {
        // The value may be a private key, so the error does not quote it.
        return Err("has the content of a file: write the path of the file".to_owned());
    }
    if written == "~" || written.starts_with("~/") {
        return Err(value.is_ambiguous("only a shell replaces ~, so write the whole path"));
    }
    text(value).map(PathBuf::from)
}

pub(super) fn address(value: &OptionValue) -> Result<String, String> {
    // Do not quote the value here: it may be a URL with a password. The parser's error quotes it without the password.
    address::parse_one(&value.text()).map_err(|why| format!("is not valid: {why}"))
}

pub(super) fn addresses(value: &OptionValue) -> Result<Vec<String>, String> {
    let parsed = match value {
        OptionValue::List(items) => address::parse_list(items),
        _ => address::parse_list(&[value.text()]),
    };
    parsed.map_err(|why| format!("is not valid: {why}"))
}

pub(super) fn names(value: &OptionValue) -> Result<Vec<String>, String> {
    let is_between = |char: char| char.is_whitespace() || is_quote(char) || ",;[]".contains(char);
    let text = value.text();
    let names = text.split(is_between).map(trim).filter(|name| !name.is_empty());
    let names: Vec<String> = names.map(str::to_owned).collect();
    if names.is_empty() || matches!(value, OptionValue::Switch(_) | OptionValue::Count(_)) {
        return Err(value.is_not("a list of names", "them like a.example.com,b.example.com"));
    }
    Ok(names)
}

/// Reads a list of addresses or URLs, and keeps them as they are written.
pub(super) fn urls(value: &OptionValue) -> Result<Vec<String>, String> {
    let is_between = |char: char| char.is_whitespace() || is_quote(char) || ",;".contains(char);
    let text = value.text();
    // Strip brackets only around the whole text, where they mark a list. An IPv6 address like `[::1]:80` keeps its own.
    let list = text.strip_prefix('[').and_then(|list| list.strip_suffix(']')).unwrap_or(&text);
    let urls: Vec<String> =
        list.split(is_between).filter(|url| !url.is_empty()).map(str::to_owned).collect();
    if urls.is_empty() || matches!(value, OptionValue::Switch(_) | OptionValue::Count(_)) {
        return Err(value.is_not("a list of addresses", "them like https://a.example.com:2379"));
    }
    Ok(urls)
}

pub(super) fn switch(value: &OptionValue) -> Result<bool, String> {
    match value.text().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(value.is_not("a switch", "true or false (or yes, no, on, off, 1, 0)")),
    }
}

pub(super) fn count(value: &OptionValue) -> Result<u64, String> {
    let parsed = value.text().replace('_', "").parse();
    parsed.map_err(|_| value.is_not("a count", "a whole number, such as 20000"))
}

pub(super) fn duration(value: &OptionValue) -> Result<Duration, String> {
    let wrong = || value.is_not("a duration", "it like 200ms, 1.5s, 5m, 1h30m or 7d");
    let text = value.text();
    if text.eq_ignore_ascii_case(NEVER) || text.eq_ignore_ascii_case("off") {
        return Ok(Duration::MAX);
    }
    let (mut rest, mut nanos) = (text.as_str(), 0_u128);
    while !rest.is_empty() {
        let (number, unit, after) = split_quantity(rest).ok_or_else(wrong)?;
        let why = match unit {
            "" if after.is_empty() => format!("add a unit, such as {number}ms or {number}s"),
            "M" => {
                format!("M can mean minutes or months, so write {number}min, or a number of days")
            }
            _ => {
                let part = scale(number, unit, &TIME_UNITS).and_then(|it| it.checked_add(nanos));
                (rest, nanos) = (after, part.ok_or_else(wrong)?);
                continue;
            }
        };
        return Err(value.is_ambiguous(&why));
    }
    let seconds = u64::try_from(nanos / SECOND).map_err(|_| wrong())?;
    Ok(Duration::new(seconds, (nanos % SECOND) as u32))
}

pub(super) fn size(value: &OptionValue) -> Result<u64, String> {
    size_in(&value.text(), value)
}

/// Reads a rate in bytes per second. It is written like a size, and may end with `/s`.
pub(super) fn rate(value: &OptionValue) -> Result<u64, String> {
    let text = value.text();
    size_in(text.strip_suffix("/s").or(text.strip_suffix("/S")).unwrap_or(&text), value)
}

fn size_in(text: &str, value: &OptionValue) -> Result<u64, String> {
    let wrong = || value.is_not("a size", "it like 512MiB, 1.5GiB or 8GB, or as a number of bytes");
    let Some((number, unit, "")) = split_quantity(text) else { return Err(wrong()) };
    let letter = unit.to_ascii_uppercase();
    if ["K", "M", "G", "T"].contains(&letter.as_str()) {
        return Err(value.is_ambiguous(&format!(
            "write {number}{letter}iB for powers of 1024, or {number}{letter}B for powers of 1000"
        )));
    }
    scale(number, unit, &SIZE_UNITS).and_then(|bytes| bytes.try_into().ok()).ok_or_else(wrong)
}

/// Splits `1.5 h 30m` into `1.5`, `h` and `30m`. Returns `None` if the text does not begin with a digit.
fn split_quantity(text: &str) -> Option<(&str, &str, &str)> {
    let is_of_number = |char: char| char.is_ascii_digit() || char == '.' || char == '_';
    let (number, rest) = text.split_at(text.find(|it| !is_of_number(it)).unwrap_or(text.len()));
    let rest = rest.trim_start();
    let (unit, rest) =
        rest.split_at(rest.find(|it: char| !it.is_alphabetic()).unwrap_or(rest.len()));
    number.starts_with(|it: char| it.is_ascii_digit()).then_some((number, unit, rest.trim_start()))
}

/// Multiplies a decimal number by its unit, and rounds down. Returns `None` for an unknown unit or on overflow.
fn scale(number: &str, unit: &str, units: &[(&[&str], u128)]) -> Option<u128> {
    let is_meant = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(unit));
    let (_, factor) = units.iter().find(|(names, _)| is_meant(names))?;
    let number = number.replace('_', "");
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    Some(digits.checked_mul(*factor)? / 10_u128.checked_pow(fraction.len().try_into().ok()?)?)
}

/// Formats an amount in the first of `units` that divides it without a remainder, such as `90s` or `2GiB`.
fn with_unit(amount: u128, units: &[(&[&str], u128)]) -> Option<OptionValue> {
    let divides = |factor: u128| amount.is_multiple_of(factor) && (amount > 0 || factor == 1);
    let (names, factor) = units.iter().find(|(_, factor)| divides(*factor))?;
    Some(OptionValue::Text(format!("{}{}", amount / factor, names[0])))
}

/// The value of an option that is a secret, or can contain a password. `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(pub(super) String);

impl From<&str> for SecretText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl std::fmt::Debug for SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretText(..)")
    }
}

pub(super) fn hidden(value: &OptionValue) -> Result<SecretText, String> {
    let advice = "is not one text, or has a quote at one end only: correct it";
    text(value).map(SecretText).map_err(|_| advice.to_owned())
}

pub(super) fn write_hidden(text: Option<SecretText>) -> Option<OptionValue> {
    write_text(text.map(|it| it.0))
}

pub(super) fn write_text(text: Option<String>) -> Option<OptionValue> {
    text.map(OptionValue::Text)
}

pub(super) fn write_path(path: Option<PathBuf>) -> Option<OptionValue> {
    path.map(|path| OptionValue::Text(path.display().to_string()))
}

pub(super) fn write_list(items: Vec<String>) -> Option<OptionValue> {
    (!items.is_empty()).then_some(OptionValue::List(items))
}

pub(super) fn write_flag(is_set: bool) -> Option<OptionValue> {
    is_set.then_some(OptionValue::Switch(true))
}

pub(super) fn write_switch(is_on: Option<bool>) -> Option<OptionValue> {
    is_on.map(OptionValue::Switch)
}

pub(super) fn write_count(count: Option<u64>) -> Option<OptionValue> {
    count.map(OptionValue::Count)
}

pub(super) fn write_duration(duration: Option<Duration>) -> Option<OptionValue> {
    match duration? {
        Duration::MAX => Some(OptionValue::Text(NEVER.to_owned())),
        duration => with_unit(duration.as_nanos(), &TIME_UNITS),
    }
}

/// Like [`write_duration`], but writes `Duration::MAX` as a number, for an option that refuses the word `never`.
pub(super) fn write_finite_duration(duration: Option<Duration>) -> Option<OptionValue> {
    with_unit(duration?.as_nanos(), &TIME_UNITS)
}

pub(super) fn write_size(bytes: Option<u64>) -> Option<OptionValue> {
    with_unit(bytes?.into(), &SIZE_UNITS)
}
