//! `selvedge join-rule`

use std::process::ExitCode;

use anyhow::Context as _;
use serde_json::Value;

use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List join rules, and check that their issuers' keys can be fetched; with a name, list what has joined by it
    List {
        /// Name of a rule
        name: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub async fn run(Command::List { name, json }: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let answer: Value = super::client(global)?.read("/api/v1/join-rules", &[]).await?;
    let mut rules = list(&answer["join_rules"]);
    match name {
        None if json => output::json(&answer)?,
        None => output::table(&["name", "issuer", "joins as", "identities", "published", "problem"], rules.map(rule))?,
        Some(name) => {
            let is_it = |rule: &&Value| rule["name"].as_str().is_some_and(|own| own.eq_ignore_ascii_case(&name));
            let rule = rules.find(is_it).with_context(|| format!("join rule `{name}` not found"))?;
            if json {
                output::json(rule)?;
            } else {
                output::table(
                    &["id", "name", "joined", "valid until", "claims"],
                    list(&rule["identities"]).map(identity),
                )?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn rule(rule: &Value) -> Vec<String> {
    let text = |field: &str| output::cell(rule.get(field));
    let published: Vec<String> = list(&rule["published"]).map(|name| output::cell(Some(name))).collect();
    let within = if rule["kind"] == "workload" { "" } else { " in" };
    let target = format!("{}{within} {}", text("kind"), text("target"));
    vec![text("name"), text("issuer"), target, text("identity_count"), output::some_of(&published), text("problem")]
}

fn identity(identity: &Value) -> Vec<String> {
    let moment = |field: &str| identity[field].as_u64().map(output::moment).unwrap_or_default();
    // `sub` only repeats the others, if there are any.
    let claims = identity["claims"].as_object().into_iter().flatten();
    let claims =
        claims.filter(|(name, _)| *name != "sub" || identity["claims"].as_object().is_some_and(|all| all.len() == 1));
    let claims: Vec<String> = claims.map(|(name, value)| format!("{name}={}", output::cell(Some(value)))).collect();
    let [id, name] = ["id", "name"].map(|field| output::cell(identity.get(field)));
    vec![id, name, moment("joined_ms"), moment("expires_ms"), output::clean(&claims.join(" "))]
}
