//! The tree of commands as users see it: grouped help, examples and shortcuts.

#[cfg(all(test, feature = "broker"))]
mod tests;

use std::ffi::OsString;

use clap::{Command, CommandFactory as _};

use crate::args::Args;
use crate::command::runbook;

/// The headings of `selvedge --help`, everyday commands first.
const GROUPS: [(&str, &str); 7] = [
    ("GET STARTED", "setup join leave login logout status whoami"),
    ("APPLICATIONS AND ACCESS", "app policy delegation explain request session client run"),
    ("USERS AND DEVICES", "user group name device phone directory code token organisation"),
    ("MONITORING AND AUDIT", "health channel audit receiver events path discover flows"),
    (
        "INFRASTRUCTURE",
        "connector broker cluster backup update ca config gateway agent portal workload key join-rule kubernetes revoke",
    ),
    ("CONFIGURATION AS CODE", "apply diff get rename delete revision import suggest"),
    ("OTHER", "context container version completions manual demo tour chaos"),
];
/// One command to a line. It appears in the help of its command and, if it is the first for that command, of its noun.
const EXAMPLES: &str = include_str!("examples.txt");
const NOUN_EXAMPLES_MAX: usize = 4;

/// Builds the complete tree.
pub fn command() -> Command {
    build(&|_| true)
}

/// Completes only the commands that a command line mentions, so that the program starts faster.
pub fn command_for(words: &[OsString]) -> Command {
    build(&|command| {
        command.get_all_aliases().chain([command.get_name()]).any(|name| words.iter().any(|word| word == name))
    })
}

fn build(is_needed: &dyn Fn(&Command) -> bool) -> Command {
    let root =
        Args::command().mut_subcommands(|noun| if is_needed(&noun) { with_examples(noun, "selvedge") } else { noun });
    let styles = root.get_styles();
    let literal = styles.get_literal();
    let mut list = String::new();
    for (heading, names) in GROUPS {
        list += &format!("\n  {heading}\n");
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().cloned().unwrap_or_default();
            list += &format!("  {literal}{:<13}{literal:#}{about}\n", command.get_name());
        }
    }
    selvedge_client::terminal::grammar::apply(with_command_list(root, &list), is_needed)
}

/// Expands the shortcuts that users of other products type first, and `help` for an error code.
pub fn expand(mut words: Vec<OsString>) -> Vec<OsString> {
    let word = |index: usize| words.get(index).and_then(|word| word.to_str()).unwrap_or_default();
    let is_operand = |index: usize| !word(index).is_empty() && !word(index).starts_with('-');
    match word(1) {
        "explain" | "path" if is_operand(2) && is_operand(3) => words.insert(2, "--user".into()),
        "up" | "down" => words.insert(1, "client".into()),
        "--json" => words[1..].rotate_left(1),
        "doctor" => words.insert(1, "cluster".into()),
        "bugreport" => drop(words.splice(1..2, ["client".into(), "diag".into()])),
        "logs" => drop(words.splice(1..2, ["audit".into(), "tail".into()])),
        "help" if runbook::is_topic(word(2)) => words[1] = "runbook".into(),
        _ => {}
    }
    words
}

fn with_command_list(command: Command, list: &str) -> Command {
    let header = *command.get_styles().get_header();
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{header}Commands:{header:#}\n{list}\n\
         {header}Global options:{header:#}\n{{options}}{{after-help}}"
    ))
}

fn with_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let arguments = |line: &'static str| {
        let rest = line.trim_start_matches("sudo ").strip_prefix(&path)?;
        (rest.is_empty() || rest.starts_with(' ')).then_some(rest)
    };
    let mut lines: Vec<&str> = EXAMPLES.lines().filter(|line| arguments(line).is_some()).collect();
    if lines.is_empty() {
        return command;
    }
    if command.has_subcommands() {
        lines.dedup_by_key(|line| arguments(line)?.split_whitespace().next());
        lines.truncate(NOUN_EXAMPLES_MAX);
    }
    let more = command.get_after_help().map(|text| format!("\n\n{text}")).unwrap_or_default();
    command
        .after_help(format!("Examples:\n  {}{more}", lines.join("\n  ")))
        .mut_subcommands(|it| with_examples(it, &path))
}
