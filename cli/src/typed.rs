//! Parses values as people type them: with white space around them, and in any letter case.

use std::net::SocketAddr;
use std::time::Duration;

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
    fn spellings_of_one_address_are_equal() {
        assert_eq!(canonical_address("HTTP://LocalHost:1/"), "127.0.0.1:1");
        assert_eq!(canonical_address("[0:0::1]:1"), "[::1]:1");
        assert_eq!(canonical_address("A.example.:1"), "a.example:1");
    }
}
