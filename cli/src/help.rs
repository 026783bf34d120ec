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
