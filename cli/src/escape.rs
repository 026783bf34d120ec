//! Makes foreign bytes safe for a terminal, and exact in JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::fmt::Write;

/// Whether a terminal would obey the character, or would hide it or reorder the text around it.
pub(crate) fn is_unsafe(char: char) -> bool {
    char.is_control() || quorate::text::is_invisible(char)
}

/// Escapes the unsafe characters of a text, including line breaks.
pub(crate) fn text(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            _ if !is_unsafe(char) => safe.push(char),
            '\n' | '\r' | '\t' => safe.extend(char.escape_default()),
            // Writing to a string cannot fail.
            _ if char.is_ascii() => _ = write!(safe, "\\x{:02x}", u32::from(char)),
            _ => safe.extend(char.escape_unicode()),
        }
    }
    safe
}

/// Quotes an argument of a suggested command, so that a shell passes it on unchanged.
pub(crate) fn argument(word: &str) -> String {
    // No shell can pass a zero byte on, so such a word is only shown.
    shlex::try_quote(word).map_or_else(|_| text(word), String::from)
}

/// Shows a key or a value. Backslashes are doubled, so that different bytes never look the same.
pub(crate) fn bytes(bytes: &[u8]) -> String {
    let mut safe = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        safe += &text(&chunk.valid().replace('\\', "\\\\"));
        chunk.invalid().iter().for_each(|byte| _ = write!(safe, "\\x{byte:02x}"));
    }
    safe
}

/// Sets the field `name` of a JSON object if the bytes are UTF-8, and otherwise the field `<name>_base64`.
pub(crate) fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
    }
}

/// Encodes JSON in one line. serde_json alone escapes only the control characters below the space.
pub(crate) fn json(value: &Value) -> String {
    let mut safe = String::new();
    for char in value.to_string().chars() {
        match is_unsafe(char) {
            true => _ = write!(safe, "\\u{:04x}", u32::from(char)),
            false => safe.push(char),
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_invalid_bytes_are_escaped() {
        assert_eq!(bytes(b"a\x1b[2J\n\\\xff"), r"a\x1b[2J\n\\\xff");
        assert_eq!(bytes("grün \u{9b}\u{202e}".as_bytes()), r"grün \u{9b}\u{202e}");
    }

    #[test]
    fn a_shell_passes_a_quoted_argument_on_unchanged() {
        for word in ["a/b", "a;$(date)", "'`date`\"", "~/*"] {
            let script = format!("printf %s {}", argument(word));
            let shell = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(shell.stdout, word.as_bytes());
        }
    }

    #[test]
    fn escaped_json_decodes_to_the_same_text() {
        let value = Value::from("\u{7f}\u{9b}\u{202e}\x1b\\");
        assert!(json(&value).bytes().all(|byte| byte.is_ascii_graphic()));
        assert_eq!(serde_json::from_str::<Value>(&json(&value)).unwrap(), value);
    }
}
