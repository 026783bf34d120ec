//! Keeps one word for one thing, in code, documents and the names of files.

use crate::{Faults, is_text, numbered, read, tracked};

/// Words that the project does not use, each with the word to use in its place.
const RETIRED: &[(&str, &str)] = &[
    ("folder", "directory"),
    ("subfolder", "subdirectory"),
    ("meter", "metric"),
    ("known bug", "mutant"),
    ("fault point", "failpoint"),
];

/// Names that other programs rely on, and that therefore keep such a word.
const PUBLIC_NAMES: &[&str] = &[
    "durable_folder",
    "durable-folder",
    "DURABLE_FOLDER",
    "from_folder",
    "FolderNotEmpty",
    // What the benchmark sends to an older build of itself.
    r#"rename = "folder""#,
];

#[test]
fn no_file_uses_a_retired_word_except_in_a_public_name() {
    let mut faults = Faults::default();
    let is_checked = |path: &String| {
        let is_released = path.ends_with(".forms");
        is_text(path) && !is_released && path != "tests/tidy/vocabulary.rs"
    };
    for path in tracked().into_iter().filter(is_checked) {
        let text = read(&path);
        for (line, text) in numbered(&text).chain([(1, path.as_str())]) {
            let words = plain_words(text);
            for (retired, word) in RETIRED.iter().filter(|(retired, _)| words.contains(retired)) {
                if [" ", "s "].iter().any(|end| words.contains(&format!(" {retired}{end}"))) {
                    faults.add(&path, line, format!("say \"{word}\", not \"{retired}\""));
                }
            }
        }
    }
    faults.check();
}

/// Splits a line into lower-case words between spaces, without the public names. `OpenFile` and
/// `open_file` both become ` open file `.
fn plain_words(line: &str) -> String {
    let line = PUBLIC_NAMES.iter().fold(line.to_owned(), |line, name| line.replace(name, " "));
    let mut words = String::from(" ");
    let mut previous = ' ';
    for letter in line.chars() {
        if letter.is_ascii_uppercase() && previous.is_ascii_lowercase() {
            words.push(' ');
        }
        words.push(if letter.is_ascii_alphabetic() { letter.to_ascii_lowercase() } else { ' ' });
        previous = letter;
    }
    words + " "
}
