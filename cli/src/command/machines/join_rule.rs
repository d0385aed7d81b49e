//! `selvedge join-rule`

use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_api::Verbatim;
use selvedge_api::enrolment::{IdentityView, JoinRuleList, JoinRuleView};
use selvedge_domain::spec::Kind;

use crate::args::Global;
use crate::command::policy::object;
use crate::lookup::Show;
use crate::output;

#[derive(Debug, clap::Subcommand)]
#[command(after_help = "To add a join rule, use the console or apply a `kind: JoinRule` file.")]
pub enum Command {
    /// List join rules, and check that their issuers' keys can be fetched; with a name, list its machines
    #[command(arg = output::json_flag())]
    List {
        /// Name of a rule
        name: Option<String>,
    },
    /// Show a join rule, and the machines that have joined with it
    Show(Show),
    /// Delete a join rule
    Delete(object::Delete),
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { name } => list(name, global).await,
        Command::Show(show) => show.run::<JoinRuleView>(global).await,
        Command::Delete(args) => args.run(Kind::JoinRule, global).await,
    }
}

async fn list(name: Option<String>, global: &Global) -> anyhow::Result<ExitCode> {
    let mut answer: Verbatim<JoinRuleList> = crate::command::client(global)?.read("/api/v1/join-rules", &[]).await?;
    match name {
        None if output::is_json() => output::json(&answer)?,
        None => output::table(
            &["name", "issuer", "joins as", "identities", "published", "problem"],
            answer.join_rules.iter().map(rule),
        )?,
        Some(name) => {
            let rule = answer.take_rows().into_iter().find(|rule| rule.name.eq_ignore_ascii_case(&name));
            let rule = rule.with_context(|| format!("join rule `{name}` not found"))?;
            if output::is_json() {
                output::json(&rule)?;
            } else {
                output::table(
                    &["id", "name", "joined", "valid until", "claims"],
                    rule.identities.iter().map(identity),
                )?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn rule(rule: &JoinRuleView) -> Vec<String> {
    let within = if rule.kind == "workload" { "" } else { " in" };
    let target = format!("{}{within} {}", rule.kind, rule.target);
    output::cells![rule.name, rule.issuer, target, rule.identity_count, output::some_of(&rule.published), rule.problem]
}

fn identity(identity: &IdentityView) -> Vec<String> {
    // `sub` only repeats the others, if there are any.
    let claims = identity.claims.iter().filter(|(name, _)| *name != "sub" || identity.claims.len() == 1);
    let claims: Vec<String> = claims.map(|(name, value)| format!("{name}={}", output::cell(value))).collect();
    let [joined, until] = [identity.joined_ms, identity.expires_ms].map(output::moment);
    output::cells![identity.id, identity.name, joined, until, claims.join(" ")]
}
