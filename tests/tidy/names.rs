//! Finds names in source text.

pub(crate) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !is_name(c)).filter(|word| !word.is_empty())
}

pub(crate) fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Whether `code` contains `word`, and not as a part of a longer one.
pub(crate) fn contains_word(code: &str, word: &str) -> bool {
    code.match_indices(word).any(|(at, _)| {
        let (before, after) = (&code[..at], &code[at + word.len()..]);
        !before.ends_with(is_name) && !after.starts_with(is_name)
    })
}

/// Whether `code` names something of a crate, by the crate's own name.
pub(crate) fn names_crate(code: &str, name: &str) -> bool {
    let path = format!("{name}::");
    code.match_indices(&path).any(|(at, _)| {
        let before = &code[..at];
        !before.ends_with(is_name) && (!before.ends_with("::") || before.ends_with(" ::"))
    })
}

/// What follows each `marker` in `code`, up to the end of the name.
pub(crate) fn names_after(code: &str, marker: &str) -> Vec<String> {
    let name = |rest: &str| match rest.chars().next() {
        Some(c @ ('{' | '*')) => c.to_string(),
        _ => rest.chars().take_while(|c| is_name(*c)).collect(),
    };
    code.split(marker).skip(1).map(name).collect()
}
