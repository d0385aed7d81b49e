//! `selvedge suggest`: narrow segments and policies for what is used, as a file that can be applied.

use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_api::Verbatim;
use selvedge_api::usage::{SuggestRequest, Suggested, SuggestionView};
use selvedge_domain::document;
use selvedge_domain::spec::Object;

use crate::args::Global;
use crate::command::warn;
use crate::output;

const EXAMPLE: &str = "\
Example:
  selvedge suggest --since 30d > narrow.yaml
  selvedge policy simulate -f narrow.yaml --since 30d
  selvedge apply -f narrow.yaml";

/// `selvedge suggest`
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLE)]
#[command(arg = output::json_flag().help("Print JSON, with how well each policy fits"))]
pub struct Suggest {
    /// How far to go back: `30d`, `2026-01-31` or `2026-01-31T08:00:00Z`, for example
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = crate::duration::parse_past)]
    since: u64,
    /// Leave this broad policy as it is; may be repeated
    #[arg(long, value_name = "POLICY")]
    keep: Vec<String>,
    /// Only policies for the `applications` of users and workloads, or only those for the `software` that agents see
    #[arg(long, value_name = "KIND", value_parser = ["applications", "software"], hide_possible_values = true)]
    only: Option<String>,
}

pub(crate) async fn run(args: Suggest, global: &Global) -> anyhow::Result<ExitCode> {
    let only = args.only.as_deref().map(selvedge_api::named).transpose()?;
    let request = SuggestRequest { since_ms: args.since, keep: args.keep, only };
    let answer: Verbatim<Suggested> = crate::command::client(global)?.ask("/api/v1/suggest", &request).await?;
    if output::is_json() {
        output::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    warn_if_incomplete(&answer.missing, answer.since_ms, args.since);
    for kept in &answer.kept {
        let (policy, why) = (output::cell(&kept.policy), output::cell(&kept.why));
        warn(format_args!("policy `{policy}` stays as it is: {why}"));
    }
    answer.left_out.iter().for_each(|why| warn(format_args!("left out: {}", output::cell(why))));
    if answer.objects.is_empty() {
        warn("nothing to suggest: no broad policy permits anything that was used, and no flow needs a policy");
        return Ok(ExitCode::SUCCESS);
    }
    output::print(&file(&answer)?)?;
    Ok(ExitCode::SUCCESS)
}

/// Says what an answer about recorded sessions does not cover: `missing` brokers, and the time from `since_ms`, which
/// was asked for, to `from_ms`, where the records begin.
pub fn warn_if_incomplete(missing: &[String], from_ms: u64, since_ms: u64) {
    for broker in missing {
        warn(format_args!("broker `{}` did not respond: results may be incomplete", output::cell(broker)));
    }
    if from_ms > since_ms {
        warn(format_args!("records only go back to {}", output::moment(from_ms)));
    }
}

/// The suggested objects as a file, with comments about how well they fit.
fn file(answer: &Suggested) -> anyhow::Result<String> {
    let mut text = format!("# Permits what was used since {}, and little else.\n", output::moment(answer.since_ms));
    if let Some(later) = &answer.later {
        writeln!(
            text,
            "# Tested: pairs of user and application that are new since {}: {}, of which an earlier suggestion would have \
             denied {}.",
            output::moment(later.from_ms),
            later.new,
            later.missed
        )?;
    }
    for object in &answer.objects {
        let object = object.known().context("cannot read a suggested object")?;
        let name = object.key().name;
        text.push_str("---\n");
        let fit = answer.suggestions.iter().find(|one| one.policy == name);
        if let (Object::Policy(_), Some(fit)) = (object, fit) {
            let SuggestionView { permitted, used, refused, .. } = *fit;
            let asked = used + refused;
            let excess = 100 * permitted.saturating_sub(asked) / asked.max(1);
            let refused = if refused > 0 { format!(", {refused} refused until now") } else { String::new() };
            writeln!(
                text,
                "# Pairs of user and application: {permitted} permitted, {used} used{refused} ({excess} % more)."
            )?;
            let missed: Vec<String> = fit.missed.iter().map(output::cell).collect();
            if !missed.is_empty() {
                writeln!(
                    text,
                    "# An earlier suggestion would have denied: {}",
                    selvedge_domain::words::some_of(&missed)
                )?;
            }
        } else if matches!(object, Object::Policy(_)) && answer.replaced.contains(&name) {
            text.push_str("# No longer permits anything; `selvedge suggest` uses it to find what is still missing.\n");
        } else if matches!(object, Object::Policy(policy) if policy.simulate) {
            text.push_str("# Seen only once or twice. Permits nothing until you remove `simulate`.\n");
        }
        text.push_str(&document::yaml(object)?);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_suggestion_is_a_file_that_can_be_applied() {
        let answer = json!({
            "since_ms": 1_700_000_000_000u64,
            "objects": [
                { "Segment": { "name": "crm", "hosts": ["crm.internal"], "tcp": ["443"], "connector_groups": ["eu"], "inclusive": true } },
                { "Policy": { "name": "crm-for-sales", "allow": { "groups": ["sales"], "segments": ["crm"] } } },
                { "Policy": { "name": "open", "cedar": "permit(principal, action, resource);", "simulate": true } },
            ],
            "suggestions": [{ "policy": "crm-for-sales", "used": 4, "refused": 1, "permitted": 6, "missed": ["ann"] }],
            "replaced": ["open"], "missing": [], "kept": [], "left_out": [],
            "later": { "from_ms": 1_700_000_000_000u64, "new": 4, "missed": 1 },
        });
        let text = file(&serde_json::from_value(answer).expect("an answer")).expect("a file");
        let objects = document::parse("f", &text, &|_, _| Err(String::new())).expect("objects");
        assert_eq!(objects.len(), 3, "{text}");
        assert!(
            text.contains("6 permitted, 4 used, 1 refused until now")
                && text.contains("(20 % more)")
                && text.contains("4, of which an earlier suggestion would have denied 1"),
            "{text}"
        );
    }
}
