//! Compares docs/cli.md with the command.

const PAGE: &str = include_str!("../../../docs/cli.md");

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it: char| !it.is_ascii_alphanumeric() && !"-_".contains(it))
}

#[test]
fn page_names_only_flags_and_variables_that_exist() {
    let mut all = include_str!("../../../docs/commands.md").to_owned();
    all += include_str!("../../src/exclusive/keeper.rs");
    all += include_str!("../../../docs/options.md");
    // The help leaves out these aliases, which spellings.rs tries.
    all += " --rev --count-only --command-timeout";
    let is_name = |it: &&str| {
        let rest = it.strip_prefix("QUORATE_").or(it.strip_prefix("--"));
        rest.is_some_and(|rest| rest.starts_with(char::is_alphabetic))
    };
    for name in words(PAGE).filter(is_name).filter(|it| !["--locked", "--path"].contains(it)) {
        assert!(words(&all).any(|it| it == name), "the command lacks {name}");
    }
}

#[test]
fn page_has_a_row_for_every_exit_code() {
    let source = include_str!("../../src/failure.rs").split_once("enum Exit {").unwrap().1;
    let variants = source.split_once('}').unwrap().0.lines();
    let codes: Vec<_> =
        variants.filter_map(|it| it.split_once(" = ")?.1.strip_suffix(',')).collect();
    assert!(codes.len() >= 14, "{codes:?}");
    for code in codes.into_iter().chain(["0", "141"]) {
        assert!(PAGE.contains(&format!("\n| {code} |")), "no row for {code}");
    }
}
