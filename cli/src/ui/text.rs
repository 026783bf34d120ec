//! Turns bytes and numbers into short text for the page.

use crate::escape::is_unsafe;
use quorate::NodeId;
use std::fmt::Write;

/// The number of characters after which a name or a value is cut.
const CHARACTERS_MAX: usize = 160;

/// Shows bytes of a user. Bytes that are not UTF-8, and characters that are invisible or reorder the text around them,
/// become escapes. Long text is cut, and followed by its size.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let mut units = bytes.utf8_chunks().flat_map(|chunk| {
        chunk.valid().chars().map(Ok).chain(chunk.invalid().iter().copied().map(Err))
    });
    let mut text = String::new();
    // Writing to a string cannot fail.
    for unit in units.by_ref().take(CHARACTERS_MAX) {
        match unit {
            Ok(character) if is_unsafe(character) => text.extend(character.escape_default()),
            Ok(character) => text.push(character),
            Err(byte) => _ = write!(text, "\\x{byte:02x}"),
        }
    }
    if units.next().is_some() {
        _ = write!(text, "… ({} bytes)", bytes.len());
    }
    text
}

/// Like [`printable`], but cuts each part between semicolons by itself.
pub(crate) fn clauses(line: &str) -> String {
    Vec::from_iter(line.split(';').map(|it| printable(it.as_bytes()))).join(";")
}

/// "member 1", "members 1 and 2", "members 1, 2 and 3".
pub(crate) fn members(ids: impl IntoIterator<Item = NodeId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    match ids.split_last() {
        None => "no member".to_owned(),
        Some((only, [])) => format!("member {only}"),
        Some((last, others)) => format!("members {} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_invisible_and_long_text_becomes_printable() {
        assert_eq!(printable("Zürich <b> 東京".as_bytes()), "Zürich <b> 東京");
        assert_eq!(printable(b"a\xff\n\0"), "a\\xff\\n\\u{0}");
        assert_eq!(printable("a\u{202e}b".as_bytes()), "a\\u{202e}b");
        let fits = "é".repeat(CHARACTERS_MAX);
        assert_eq!(printable(fits.as_bytes()), fits);
        assert_eq!(printable("é".repeat(500).as_bytes()), format!("{fits}… (1000 bytes)"));
    }
}
