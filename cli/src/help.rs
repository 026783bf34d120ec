//! The examples in the help of each command, and the completions for shells.
//!
//! `examples.txt` has one example in each line. The help of a command shows the lines that begin with its name.

use crate::failure::Failure;
use crate::output::Output;
use clap::Command;
use clap_complete::Shell;

const EXAMPLES: &str = include_str!("examples.txt");

#[derive(Debug, clap::Args)]
pub(crate) struct Completions {
    /// The shell
    #[arg(ignore_case = true)]
    shell: Shell,
}

pub(crate) fn completions(
    args: &Completions,
    mut command: Command,
    out: Output,
) -> Result<(), Failure> {
    // The generator would panic at a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "quorate", &mut script);
    out.raw(script)
}

/// Adds their examples to all commands below `parent`. `path` has the words up to `parent`, each followed by a space.
pub(crate) fn with_examples(parent: Command, path: &str) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{path}{} ", command.get_name());
        let own = EXAMPLES.lines().filter(|line| format!("{line} ").starts_with(&path));
        let examples: String = own.map(|line| format!("\n  quorate {line}")).collect();
        if examples.is_empty() {
            return command;
        }
        let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
        with_examples(command.after_help(format!("{before}Examples:{examples}")), &path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    /// The help of a command and of all below it. Only the first one has the common options.
    fn sections(command: &Command, path: &str) -> String {
        let is_first = path == "quorate";
        let shown = command.clone().mut_args(|arg| {
            let is_common = arg.get_help_heading() == Some("Connection")
                || matches!(arg.get_long(), Some("json" | "write-out" | "help"));
            let is_hidden = arg.is_hide_set() || (is_common && !is_first);
            arg.hide(is_hidden).hide_env_values(true)
        });
        let help = shown
            .about(command.get_long_about().or(command.get_about()).unwrap().clone())
            .term_width(0)
            .render_help()
            .to_string();
        let help: String =
            help.trim_end().lines().map(|it| format!("{}\n", it.trim_end())).collect();
        let below =
            command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help");
        let below: String =
            below.map(|it| sections(it, &format!("{path} {}", it.get_name()))).collect();
        assert!(help.contains(&format!("Examples:\n  {path}")), "no example in: {help}");
        format!("\n## {path}\n\n```text\n{help}```\n{below}")
    }

    #[test]
    fn the_reference_has_the_help_of_each_command() {
        let mut command = with_examples(crate::Arguments::command(), "");
        command.build();
        let head =
            "# All commands\n\n`make commands` writes this page from the help of `quorate`.\n";
        let page = head.to_owned() + &sections(&command, "quorate");
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/commands.md");
        if std::env::var_os("WRITE_PAGE").is_some() {
            std::fs::write(path, &page).unwrap();
        }
        assert!(std::fs::read_to_string(path).unwrap() == page, "run `make commands`");
    }

    #[test]
    fn each_example_is_accepted() {
        for example in EXAMPLES.lines() {
            let parts = example.split(['<', '>']).next().unwrap().split('\'').enumerate();
            let words = parts.flat_map(|(at, part)| match at % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
            let parsed = crate::Arguments::command()
                .try_get_matches_from(["quorate"].into_iter().chain(words));
            parsed.unwrap_or_else(|error| panic!("{example}: {error}"));
        }
    }
}
