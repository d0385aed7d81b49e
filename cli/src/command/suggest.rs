//! `selvedge suggest`: narrow segments and policies for what is used, as a file that can be applied.

use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_domain::document;
use selvedge_domain::spec::Object;
use serde_json::{Value, json};

use super::warn;
use crate::args::Global;
use crate::output;

const EXAMPLE: &str = "\
Example:
  selvedge suggest --since 30d > narrow.yaml
  selvedge policy simulate -f narrow.yaml --since 30d
  selvedge apply -f narrow.yaml";

/// `selvedge suggest`
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLE)]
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
    /// Print JSON, with how well each policy fits
    #[arg(long)]
    json: bool,
}

pub async fn run(args: Suggest, global: &Global) -> anyhow::Result<ExitCode> {
    let mut request = json!({ "since_ms": args.since, "keep": args.keep });
    if let Some(only) = args.only {
        request["only"] = only.into();
    }
    let answer = super::client(global)?.ask("/api/v1/suggest", &request).await?;
    if args.json {
        output::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    warn_if_incomplete(&answer, args.since);
    for kept in list(&answer, "kept") {
        let (policy, why) = (output::cell(kept.get("policy")), output::cell(kept.get("why")));
        warn(format_args!("policy `{policy}` stays as it is: {why}"));
    }
    list(&answer, "left_out").for_each(|why| warn(format_args!("left out: {}", output::cell(Some(why)))));
    if list(&answer, "objects").next().is_none() {
        warn("nothing to suggest: no broad policy permits anything that was used, and no flow needs a policy");
        return Ok(ExitCode::SUCCESS);
    }
    output::print(&file(&answer)?)?;
    Ok(ExitCode::SUCCESS)
}

/// Says what an answer about recorded sessions does not cover.
pub fn warn_if_incomplete(answer: &Value, since_ms: u64) {
    for broker in list(answer, "missing") {
        warn(format_args!("broker `{}` did not answer: its records are missing", output::cell(Some(broker))));
    }
    if let Some(from_ms) = answer["since_ms"].as_u64().filter(|from_ms| *from_ms > since_ms) {
        warn(format_args!("records only go back to {}", output::moment(from_ms)));
    }
}

fn list<'a>(answer: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    answer[field].as_array().into_iter().flatten()
}

/// The suggested objects as a file, with comments about how well they fit.
fn file(answer: &Value) -> anyhow::Result<String> {
    let mut text = format!(
        "# Permits what was used since {}, and little else.\n",
        answer["since_ms"].as_u64().map(output::moment).unwrap_or_default()
    );
    let number = |value: &Value, field: &str| value[field].as_u64().unwrap_or_default();
    if let Some(later) = answer.get("later").filter(|later| !later.is_null()) {
        writeln!(
            text,
            "# Tested: pairs of user and application that are new since {}: {}, of which an earlier suggestion would have \
             denied {}.",
            output::moment(number(later, "from_ms")),
            number(later, "new"),
            number(later, "missed")
        )?;
    }
    let replaced: Vec<String> = list(answer, "replaced").map(|name| output::cell(Some(name))).collect();
    for object in list(answer, "objects") {
        let object: Object = serde_json::from_value(object.clone()).context("cannot read a suggested object")?;
        let name = object.key().name;
        text.push_str("---\n");
        let fit = list(answer, "suggestions").find(|one| one["policy"] == name.as_str());
        if let (Object::Policy(_), Some(fit)) = (&object, fit) {
            let [permitted, used, refused] = ["permitted", "used", "refused"].map(|field| number(fit, field));
            let asked = used + refused;
            let excess = 100 * permitted.saturating_sub(asked) / asked.max(1);
            let refused = if refused > 0 { format!(", {refused} refused until now") } else { String::new() };
            writeln!(
                text,
                "# Pairs of user and application: {permitted} permitted, {used} used{refused} ({excess} % more)."
            )?;
            let missed: Vec<String> = list(fit, "missed").map(|name| output::cell(Some(name))).collect();
            if !missed.is_empty() {
                writeln!(
                    text,
                    "# An earlier suggestion would have denied: {}",
                    selvedge_domain::words::some_of(&missed)
                )?;
            }
        } else if matches!(object, Object::Policy(_)) && replaced.contains(&name) {
            text.push_str("# No longer permits anything; `selvedge suggest` uses it to find what is still missing.\n");
        } else if matches!(&object, Object::Policy(policy) if policy.simulate) {
            text.push_str("# Seen only once or twice. Permits nothing until you remove `simulate`.\n");
        }
        text.push_str(&document::yaml(&object)?);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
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
            "replaced": ["open"],
            "later": { "from_ms": 1_700_000_000_000u64, "new": 4, "missed": 1 },
        });
        let text = file(&answer).expect("a file");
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
