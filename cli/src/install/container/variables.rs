//! With `--foreground`, every option has a variable: `--no-acme` of `setup` is `SELVEDGE_SETUP_NO_ACME`.
//!
//! clap's own variables would also apply without `--foreground`, and take an empty one for a value.

use std::ffi::OsString;

use anyhow::{Context as _, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction};

use crate::grammar;

/// Appends the options that variables set and the command line does not.
pub fn with_variables(
    mut words: Vec<OsString>,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> anyhow::Result<Vec<OsString>> {
    if !words.iter().any(|word| word == "--foreground") {
        return Ok(words);
    }
    let root = grammar::command_for(&words);
    let Ok(matches) = root.clone().ignore_errors(true).try_get_matches_from(&words) else { return Ok(words) };
    let Some((name @ ("setup" | "join"), matches)) = matches.subcommand() else { return Ok(words) };
    let command = root.find_subcommand(name).expect("it has just been parsed");
    let is_given = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
    // The variables describe the service that runs after the restore.
    if name == "setup" && is_given("restore") {
        return Ok(words);
    }
    let prefix = format!("SELVEDGE_{}_", name.to_uppercase());
    for (variable, value) in variables {
        let variable = variable.to_string_lossy();
        let Some(suffix) = variable.strip_prefix(&prefix) else { continue };
        let value = value.to_str().with_context(|| format!("`{variable}` is not UTF-8"))?.trim();
        // `docker run --env-file` keeps quotes.
        let value =
            ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(value);
        // clap reads the token itself, and keeps it out of its messages.
        if value.is_empty() || variable == "SELVEDGE_JOIN_TOKEN" {
            continue;
        }
        let is_meant =
            |arg: &&Arg| arg.get_long().unwrap_or(arg.get_id().as_str()).replace('-', "_").to_uppercase() == suffix;
        let arg = command.get_arguments().find(is_meant);
        let arg = arg.with_context(|| format!("unknown variable `{variable}`: see `selvedge {name} --help`"))?;
        if !is_given(arg.get_id().as_str()) {
            let added = words_for(arg, value).with_context(|| format!("invalid `{variable}`"))?;
            words.extend(added.into_iter().map(OsString::from));
        }
    }
    Ok(words)
}

fn words_for(arg: &Arg, value: &str) -> anyhow::Result<Vec<String>> {
    let Some(long) = arg.get_long() else { return Ok(vec![value.to_owned()]) };
    let is_flag = !arg.get_action().takes_values();
    let may_stand_alone = is_flag || arg.get_num_args().is_some_and(|range| range.min_values() == 0);
    Ok(match value {
        "true" if may_stand_alone => vec![format!("--{long}")],
        "false" if may_stand_alone => Vec::new(),
        _ if is_flag => bail!("it must be `true` or `false`"),
        _ if matches!(arg.get_action(), ArgAction::Append) => {
            value.split([',', ' ']).filter(|item| !item.is_empty()).map(|item| format!("--{long}={item}")).collect()
        }
        _ => vec![format!("--{long}={value}")],
    })
}

#[cfg(all(test, feature = "broker"))]
mod tests {
    use super::*;

    fn added(line: &str, variable: &str, value: &str) -> anyhow::Result<String> {
        let words: Vec<OsString> = ["selvedge"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        let variables = std::iter::once((format!("SELVEDGE_{variable}").into(), value.into()));
        let all = with_variables(words.clone(), variables)?;
        Ok(all[words.len()..].iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn variables_fill_in_the_options_that_a_foreground_command_lacks() {
        for (line, variable, value, expected) in [
            ("setup --foreground", "SETUP_PUBLIC_NAME", "a.example", "a.example"),
            ("setup --foreground", "SETUP_NO_ACME", "true", "--no-acme"),
            ("setup --foreground", "SETUP_NO_ACME", "false", ""),
            ("setup --foreground", "SETUP_PORT", "", ""),
            ("setup --foreground", "SETUP_PORT", "'1'", "--port=1"),
            ("setup --foreground --port 1", "SETUP_PORT", "2", ""),
            ("setup --foreground --restore a --recovery-key b", "SETUP_PUBLIC_NAME", "a.example", ""),
            ("setup a.example", "SETUP_PORT", "2", ""),
            ("join --foreground", "JOIN_ALLOW", "10.0.0.0/8, ::1", "--allow=10.0.0.0/8 --allow=::1"),
            ("join --foreground", "JOIN_NAME", "a, b", "--name=a, b"),
            ("join --foreground", "JOIN_ACME", "true", "--acme"),
            ("join --foreground", "JOIN_TOKEN", "secret", ""),
            ("join --foreground", "JOIN_TOKEN_FILE", "/token", "--token-file=/token"),
        ] {
            assert_eq!(added(line, variable, value).unwrap(), expected, "{line} with {variable}");
        }
    }

    #[test]
    fn a_mistaken_variable_is_refused_by_name() {
        for variable in ["SETUP_REGOIN", "SETUP_NO_ACME"] {
            assert!(added("setup --foreground", variable, "no").unwrap_err().to_string().contains(variable));
        }
    }
}
