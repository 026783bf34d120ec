//! The groups of commands and the examples in the help, and the completions for shells.
//!
//! `examples.txt` has one example in each line. The help of a command shows the lines that begin with its name.

use crate::failure::Failure;
use crate::output::Output;
use clap::Command;
use clap_complete::Shell;

const EXAMPLES: &str = include_str!("examples.txt");

/// The commands by task, the most needed first.
const GROUPS: &[(&str, &[&str])] = &[
    ("Most services need", &["secret", "status", "work", "config", "elections", "locks"]),
    ("Monitoring", &["health", "events", "ui", "check"]),
    ("Backup and recovery", &["backup", "inspect", "restore", "anchor", "refound", "recover"]),
    ("Work and leases", &["jobs", "shards", "services", "leases", "lock", "elect"]),
    ("Keys", &["get", "put", "delete", "watch", "txn", "export", "import", "compact"]),
    ("Members", &["serve", "members", "promote", "replace", "remove", "move-leader"]),
    ("Users and roles", &["user", "role", "auth"]),
    ("Shell", &["completions"]),
];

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

/// Adds the examples, and lists the commands in their groups.
///
/// clap has only one heading for all commands. So this hides them from its list, and writes the
/// groups into the template.
pub(crate) fn with_help(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            template += &format!("  {literal}{name:11}{literal:#}  {about}");
            template.extend(command.get_visible_aliases().map(|it| format!(" [alias: {it}]")));
            template += "\n";
        }
    }
    template += "\n`quorate help <COMMAND>` explains a command.\n\n{all-args}{after-help}";
    with_examples(root, "")
        .mut_subcommands(|command| command.hide(true))
        .override_usage("quorate [OPTIONS] <COMMAND>")
        .help_template(template)
}

/// Adds their examples to all commands below `parent`. `path` has the words up to `parent`, each followed by a space.
fn with_examples(parent: Command, path: &str) -> Command {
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

    fn grouped_names() -> Vec<&'static str> {
        GROUPS.iter().flat_map(|(_, names)| *names).copied().collect()
    }

    fn visible_names(parent: &Command) -> Vec<&str> {
        let visible = parent.get_subcommands().filter(|it| !it.is_hide_set());
        visible.map(Command::get_name).filter(|name| *name != "help").collect()
    }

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
        let names = if is_first { grouped_names() } else { visible_names(command) };
        let below = names.iter().map(|name| command.find_subcommand(name).unwrap());
        let below: String =
            below.map(|it| sections(it, &format!("{path} {}", it.get_name()))).collect();
        assert!(help.contains(&format!("Examples:\n  {path}")), "no example in: {help}");
        format!("\n## {path}\n\n```text\n{help}```\n{below}")
    }

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let root = crate::Arguments::command();
        let mut visible = visible_names(&root);
        let mut grouped = grouped_names();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_reference_has_the_help_of_each_command() {
        let mut command = with_help(crate::Arguments::command());
        command.build();
        let head =
            "# All commands\n\n`make generate` writes this page from the help of `quorate`.\n";
        let page = head.to_owned() + &sections(&command, "quorate");
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/commands.md");
        if std::env::var_os("WRITE_PAGE").is_some() {
            std::fs::write(path, &page).unwrap();
        }
        assert!(std::fs::read_to_string(path).unwrap() == page, "run `make generate`");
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
