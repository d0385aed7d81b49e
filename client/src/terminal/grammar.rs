//! What all commands have in common: the usual synonyms of verbs, `--json` and `-o json`.

use clap::{Arg, ArgAction, ArgMatches, Command};

/// The ID of `--json` in commands that only report their steps, and have no such option of their own.
const JSON_REPORT: &str = "json_report";
/// A verb, and its synonym.
const VERBS: [(&str, &str); 5] =
    [("list", "ls"), ("show", "get"), ("create", "add"), ("delete", "rm"), ("enrol", "enroll")];
/// Commands without a result: services, and commands whose output is another program's data or a narration.
const WITHOUT_RESULT: [&str; 14] = [
    "attach",
    "run",
    "up",
    "nc",
    "connect",
    "proxy",
    "page",
    "publish",
    "standby",
    "inside",
    "service",
    "completions",
    "demo",
    "tour",
];

/// Adds synonyms and output options to the subcommands that are needed.
pub fn apply(parent: Command, is_needed: &dyn Fn(&Command) -> bool) -> Command {
    let names = parent.get_subcommands().flat_map(|it| it.get_all_aliases().chain([it.get_name()]));
    let taken: Vec<String> = names.map(str::to_owned).collect();
    parent.mut_subcommands(|command| {
        let name = command.get_name();
        let is_without_result = WITHOUT_RESULT.contains(&name) && !has_option(&command, "json");
        let synonym = VERBS.iter().find(|(verb, _)| *verb == name).map(|(_, synonym)| *synonym);
        let command = command.aliases(synonym.filter(|synonym| !taken.iter().any(|name| name == synonym)));
        if !is_needed(&command) {
            return command;
        }
        if is_without_result {
            command
        } else if command.has_subcommands() {
            apply(command, is_needed)
        } else if ["delete", "revoke", "disable"].contains(&command.get_name()) {
            // Nothing asks for confirmation, but scripts pass this out of habit.
            with_json(command).arg(Arg::new("yes").short('y').long("yes").action(ArgAction::SetTrue).hide(true))
        } else {
            with_json(command)
        }
    })
}

/// The output that a command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Format {
    /// Tables and sentences.
    Text,
    /// The command's own JSON.
    Json,
    /// The command's lines, collected in one JSON object.
    Report,
}

/// Reads `--json` and `-o`.
pub fn format(matches: &ArgMatches) -> Format {
    let is_set = |id| matches!(matches.try_get_one(id), Ok(Some(true)));
    match matches.subcommand() {
        Some((_, inner)) => format(inner),
        None if is_set("json") => Format::Json,
        None if is_set(JSON_REPORT) => Format::Report,
        None => Format::Text,
    }
}

fn with_json(mut command: Command) -> Command {
    let id = if has_option(&command, "json") { "json" } else { JSON_REPORT };
    if id == JSON_REPORT {
        command = command.arg(super::output::json_flag().id(id));
    }
    if has_option(&command, "output") {
        return command;
    }
    let format = Arg::new("output")
        .short('o')
        .long("output")
        .value_name("FORMAT")
        .value_parser(["text", "json"])
        .hide_possible_values(true)
        .help("Output format: `text` or `json`")
        .help_heading(None);
    command.arg(format).mut_arg(id, |json| json.default_value_if("output", "json", "true"))
}

fn has_option(command: &Command, long: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some(long))
}
