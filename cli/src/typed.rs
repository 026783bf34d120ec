//! Parses values as people type them: with white space around them, and in any letter case.

use jiff::civil;
use jiff::fmt::temporal::Pieces;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last millisecond of the year 9999, since 1970. Each deadline is earlier.
const MOMENTS_END: Duration = Duration::from_millis(253_402_300_799_999);

/// Splits a list at commas, semicolons and white space.
pub(crate) fn list(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split(|char: char| char.is_whitespace() || char == ',' || char == ';');
    items.filter(|item| !item.is_empty())
}

/// Parses a switch. An empty variable means off.
pub(crate) fn switch(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "" | "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("write true or false".to_owned()),
    }
}

/// Parses a duration with a unit.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    // Without the change of case, `5M` would be five months.
    let text = text.trim().to_lowercase();
    match text.parse::<f64>() {
        Ok(0.0) => Ok(Duration::ZERO),
        Ok(number) if number > 0.0 && number.is_finite() => {
            Err(format!("the unit is missing: write {text}s or {text}ms"))
        }
        _ => humantime::parse_duration(&text)
            .map_err(|_| "write a number and a unit, such as 500ms, 10s or 2m".to_owned()),
    }
}

/// Parses the time to live of a key, which can be months.
pub(crate) fn time_to_live(text: &str) -> Result<Duration, String> {
    if text.split(|char: char| !char.is_alphabetic()).any(|unit| unit == "M") {
        return Err("M could mean minutes or months: write m or months".to_owned());
    }
    if moment(text).is_ok() {
        return Err("this is a moment: give it with --expires-at".to_owned());
    }
    match duration(text).map_err(|advice| format!("{advice}; h, d, months and y work too"))? {
        time if time < Duration::from_millis(1) => Err("write at least 1ms".to_owned()),
        time if time > quorate::limits::TTL_MAX => Err("write at most 99y".to_owned()),
        time => Ok(time),
    }
}

/// Parses a date with a time and an offset from UTC. A moment before 1970 becomes its beginning.
pub(crate) fn moment(text: &str) -> Result<SystemTime, String> {
    const FORM: &str = "such as 2030-01-31T18:00:00Z or 2030-01-31T19:00:00+01:00";
    // jiff's `Timestamp` ends a day before the year 9999 does, and people write that day for "never".
    let pieces =
        Pieces::parse(text.trim()).map_err(|_| format!("write a date and a time, {FORM}"))?;
    let time =
        pieces.time().ok_or(format!("write the time of day and the time zone too, {FORM}"))?;
    let offset = pieces.to_numeric_offset().ok_or(format!("write the time zone too, {FORM}"))?;
    let local = pieces.date().to_datetime(time).duration_since(civil::date(1970, 1, 1).into());
    let since_1970 = local - jiff::SignedDuration::from_secs(offset.seconds().into());
    match Duration::try_from(since_1970).unwrap_or_default() {
        since_1970 if since_1970 < MOMENTS_END => Ok(UNIX_EPOCH + since_1970),
        _ => Err("write a moment before the end of the year 9999".to_owned()),
    }
}

/// Parses a whole number.
pub(crate) fn number(text: &str) -> Result<u64, String> {
    text.trim().parse().map_err(|_| "write a whole number in decimal digits".to_owned())
}

/// The form of an address in which two spellings of it are equal. Does not look names up.
pub(crate) fn canonical_address(address: &str) -> String {
    let address = without_scheme(address.trim()).to_lowercase().replace(".:", ":");
    match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.parse::<SocketAddr>().map_or(address, |it| it.to_string()),
    }
}

/// Turns `http://host:port/` into `host:port`.
pub(crate) fn without_scheme(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, rest)| rest).trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_split_in_all_usual_forms() {
        for text in ["a:1,[::1]:2", " a:1, [::1]:2\r\n", "a:1;[::1]:2"] {
            assert_eq!(list(text).collect::<Vec<_>>(), ["a:1", "[::1]:2"], "{text:?}");
        }
    }

    #[test]
    fn durations_need_a_unit_in_any_case() {
        assert_eq!(duration(" 5M\r"), Ok(Duration::from_secs(300)));
        assert_eq!(duration("1.5 s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        assert!(duration("5").unwrap_err().contains("5s or 5ms"));
        assert!(duration("-5s").is_err() && duration("").is_err());
    }

    #[test]
    fn moments_need_a_time_zone_in_any_case() {
        let expected = Ok(UNIX_EPOCH + Duration::from_secs(86_400 + 60));
        for text in ["1970-01-02T00:01:00Z", " 1970-01-02 00:01z\r", "1970-01-01T19:01:00-05:00"] {
            assert_eq!(moment(text), expected, "{text:?}");
        }
        assert!(moment("1970-01-02").unwrap_err().contains("time zone"));
        assert!(moment("2030-02-30T00:00:00Z").is_err() && moment("86460").is_err());
    }

    #[test]
    fn spellings_of_one_address_are_equal() {
        assert_eq!(canonical_address("HTTP://LocalHost:1/"), "127.0.0.1:1");
        assert_eq!(canonical_address("[0:0::1]:1"), "[::1]:1");
        assert_eq!(canonical_address("A.example.:1"), "a.example:1");
    }
}
