//! Checks the tree of commands, and generates its reference page.

use clap::FromArgMatches as _;
use selvedge_client::terminal::grammar::{Format, format};

use super::*;

const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");

/// Every visible command with its words, in the order of the help.
fn all() -> Vec<(String, Command)> {
    fn walk(path: String, command: &Command, found: &mut Vec<(String, Command)>) {
        found.push((path.clone(), command.clone()));
        for inner in command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help") {
            walk(format!("{path} {}", inner.get_name()), inner, found);
        }
    }
    let mut root = command();
    root.build();
    let mut found = Vec::new();
    for name in GROUPS.iter().flat_map(|(_, names)| names.split(' ')) {
        walk(name.to_owned(), root.find_subcommand(name).unwrap(), &mut found);
    }
    found
}

fn parse(root: &mut Command, line: &str) -> String {
    let words = expand(["selvedge"].into_iter().chain(line.split_whitespace()).map(Into::into).collect());
    let matches = root.try_get_matches_from_mut(words).unwrap_or_else(|error| panic!("{line}: {error}"));
    format!("{:?} {:?}", Args::from_arg_matches(&matches).unwrap().command, format(&matches))
}

#[test]
fn every_command_is_under_one_heading_and_fits_a_narrow_terminal() {
    for command in command().get_subcommands().filter(|it| !it.is_hide_set()) {
        let name = command.get_name();
        assert_eq!(GROUPS.iter().filter(|(_, names)| names.split(' ').any(|it| it == name)).count(), 1, "{name}");
        assert!(command.get_about().unwrap().to_string().len() <= 65, "{name}");
    }
}

#[test]
fn whatever_can_be_listed_can_be_shown_created_and_deleted() {
    let exceptions = [
        ("chaos", "show create delete"),
        // The history cannot be edited, and sessions are opened by connecting.
        ("revision", "create delete"),
        ("request", "delete"),
        // Retention deletes them, and `verify` shows one.
        ("backup", "show delete"),
        ("session", "create"),
        // Their settings need a file.
        ("receiver", "create"),
        ("join-rule", "create"),
    ];
    for (path, noun) in all() {
        let has = |verb| noun.find_subcommand(verb).is_some();
        if noun.get_subcommands().any(|verb| verb.get_name() == "list") {
            let missing: Vec<_> = ["show", "create", "delete"].into_iter().filter(|verb| !has(*verb)).collect();
            let expected = exceptions.iter().find(|(name, _)| *name == path).map_or("", |(_, verbs)| verbs);
            assert_eq!(missing.join(" "), expected, "{path}");
        }
        assert!(has("disable") == has("enable") || path == "demo", "{path}");
        assert_eq!(has("enrol"), has("enroll"), "{path}");
        assert!(!["add", "new", "ls", "rm", "describe"].contains(&noun.get_name()), "{path}");
    }
}

#[test]
fn other_spellings_mean_the_same() {
    let mut root = command();
    for (usual, other) in [
        ("user list --json", "users ls -o json"),
        ("user list", "user list -o text"),
        ("user create ann", "user add ann"),
        ("app create a:1 --allow g", "app add a:1 --group g"),
        ("get Segment", "get apps"),
        ("context delete a", "context remove a"),
        ("session close --user a", "session cut --user a"),
        ("request deny 1-1", "request refuse 1-1"),
        ("cluster finalise", "cluster raise-version"),
        ("client down", "down"),
        ("audit tail --follow", "logs -f"),
        ("client diag", "bugreport"),
        ("explain --user ann wiki", "explain ann wiki"),
        ("group add-member sales ann", "group add sales ann"),
        ("group remove-member sales ann", "group remove sales ann"),
        ("app delete wiki", "app rm wiki --yes"),
        ("key create --kind connector", "key create --type connector"),
        ("connector check --config /etc/selvedge/connector.toml", "connector check"),
        ("cluster doctor --config /etc/selvedge/broker.toml", "doctor"),
        ("key list --made-by a", "join-token list --created-by a"),
    ] {
        assert_eq!(parse(&mut root, usual), parse(&mut root, other));
    }
}

#[test]
fn json_is_the_commands_own_or_a_report_or_is_refused() {
    let mut root = command();
    for (line, expected) in [
        ("user list", Some(Format::Text)),
        ("user list --json", Some(Format::Json)),
        ("--json health", Some(Format::Json)),
        ("client status -o json", Some(Format::Json)),
        ("audit query -o json", Some(Format::Json)),
        ("update --json", Some(Format::Json)),
        ("update pause --json", Some(Format::Report)),
        ("version -o json", Some(Format::Report)),
        ("update --json pause", None),
        ("audit review --user ann -o csv --json", None),
        ("connector run --json", None),
    ] {
        let words = expand(["selvedge"].into_iter().chain(line.split(' ')).map(Into::into).collect());
        assert_eq!(root.try_get_matches_from_mut(words).ok().as_ref().map(format), expected, "{line}");
    }
}

#[test]
fn every_command_with_a_result_prints_json() {
    let has_both = |command: &Command| {
        command.get_arguments().filter(|arg| arg.get_long() == Some("json") || arg.get_short() == Some('o')).count()
            == 2
    };
    let without =
        all().into_iter().filter(|(path, it)| !it.has_subcommands() && !has_both(it) && !path.starts_with("demo"));
    assert_eq!(
        without.map(|(path, _)| path).collect::<Vec<_>>().join(", "),
        "client connect, client nc, client proxy, client run, client up, client page, run, connector run, broker run, \
         gateway run, agent run, portal run, portal attach, kubernetes publish, completions, tour"
    );
}

#[test]
fn everyday_commands_have_examples_and_all_examples_parse() {
    let everyday: Vec<&str> = GROUPS[..4].iter().flat_map(|(_, names)| names.split(' ')).collect();
    let mut root = command();
    let mut shown = String::new();
    for (path, command) in all() {
        let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(text.contains("Example") || !everyday.contains(&path.split(' ').next().unwrap()), "{path}");
        for line in text.lines().filter(|line| !line.contains(['\'', '"', '\\'])) {
            if let Some(words) = line.trim().trim_start_matches("sudo ").strip_prefix("selvedge ") {
                parse(&mut root, &words.split(" > ").next().unwrap().replace("FINGERPRINT", &"0".repeat(64)));
            }
        }
        shown += &text;
    }
    assert_eq!(EXAMPLES.lines().find(|line| !shown.contains(line)), None);
}

#[test]
fn the_reference_is_current() {
    let cell = |text: String| text.replace('|', "\\|").replace('\n', " ");
    let mut page = "# Command reference\n\n<!-- Generated by `SELVEDGE_UPDATE=1 make test ARGS=grammar`. -->\n\n\
        [The command line](cli.md) describes global options, JSON output and exit codes.\n"
        .to_owned();
    for (path, mut command) in all() {
        let level = if path.contains(' ') { "###" } else { "##" };
        page += &format!("\n{level} {path}\n\n{}\n", command.get_long_about().or(command.get_about()).unwrap());
        if command.is_subcommand_required_set() {
            continue;
        }
        let examples = command.get_after_help().map(|text| format!("\n\n{text}")).unwrap_or_default();
        page += &format!("\n```text\n{}{examples}\n```\n", command.render_usage());
        let mut rows = String::new();
        for arg in command.get_arguments().filter(|arg| !arg.is_global_set() && !arg.is_hide_set()) {
            let mut help = arg.get_help().unwrap_or_else(|| panic!("{path} {arg} has no help")).to_string();
            if ["Print help", "Print version", "Output format:"].iter().any(|it| help.starts_with(it))
                || help == "Print JSON"
            {
                continue;
            }
            if let ([value], true) = (arg.get_default_values(), arg.get_action().takes_values())
                && !value.is_empty()
            {
                help += &format!(" (default: `{}`)", value.display());
            }
            let values: Vec<_> = arg.get_possible_values().iter().map(|it| format!("`{}`", it.get_name())).collect();
            if !values.is_empty() && !arg.is_hide_possible_values_set() {
                help += &format!(" (one of {})", values.join(", "));
            }
            help.extend(arg.get_env().map(|name| format!(" (variable: `{}`)", name.display())));
            rows += &format!("| `{}` | {} |\n", cell(arg.to_string()), cell(help));
        }
        if !rows.is_empty() {
            page += &format!("\n| argument | meaning |\n| --- | --- |\n{rows}");
        }
    }
    if std::env::var_os("SELVEDGE_UPDATE").is_some() {
        std::fs::write(REFERENCE, &page).unwrap();
    }
    assert!(std::fs::read_to_string(REFERENCE).unwrap() == page, "run `SELVEDGE_UPDATE=1 make test ARGS=grammar`");
}
