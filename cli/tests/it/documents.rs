//! Compares docs/cli.md with the command.

use crate::kit::{quorate, run};

const PAGE: &str = include_str!("../../../docs/cli.md");
const OPTIONS: &str = include_str!("../../../docs/options.md");

fn help(command: &[&str]) -> String {
    run(quorate(command).arg("--help")).ok().stdout
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it: char| !it.is_ascii_alphanumeric() && !"-_".contains(it))
}

/// The commands that a help text lists.
fn commands_in(help: &str) -> Vec<String> {
    let listed = help.lines().skip_while(|it| *it != "Commands:").skip(1);
    // If another crate of the build turns on clap's `wrap_help`, long descriptions continue in further indented lines.
    let listed = listed.filter(|it| !it.starts_with("   "));
    let names = listed.map_while(|it| it.split_whitespace().next()).filter(|it| *it != "help");
    names.map(str::to_owned).collect()
}

#[test]
fn page_names_every_command_flag_and_variable() {
    let mut all = help(&[]);
    let mut commands = commands_in(&all);
    for parent in ["config", "leases", "user", "role", "auth"] {
        commands.extend(commands_in(&help(&[parent])).iter().map(|it| format!("{parent} {it}")));
    }
    assert!(commands.len() >= 21, "{commands:?}");
    for command in &commands {
        let has_row = |end| PAGE.contains(&format!("| `{command}{end}"));
        assert!(has_row('`') || has_row(' '), "no row for {command}");
        let help = help(&command.split(' ').collect::<Vec<_>>());
        assert!(help.contains(&format!("Examples:\n  quorate {command}")), "no example in: {help}");
        // docs/ui.md has the flags of `ui`.
        if command != "ui" {
            all += &help;
        }
    }
    all += include_str!("../../src/exclusive/keeper.rs");
    // The help leaves out these aliases, which spellings.rs tries.
    all += " --rev --count-only --command-timeout";
    let is_name = |it: &&str| {
        let rest = it.strip_prefix("QUORATE_").or(it.strip_prefix("--"));
        rest.is_some_and(|rest| rest.starts_with(char::is_alphabetic))
    };
    for name in words(&all).filter(is_name) {
        // The page leaves the options of a member to docs/options.md.
        let row = format!("\n| `{}` |", name.trim_start_matches('-').replace('-', "_"));
        assert!(
            words(PAGE).any(|it| it == name) || OPTIONS.contains(&row),
            "the page lacks {name}"
        );
    }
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
