//! What the administrative commands for connectors, gateways, agents and portals share.

use std::process::ExitCode;

use reqwest::Method;
use serde_json::{Value, json};

use super::keys::Kind;
use crate::api::Wait;
use crate::args::Global;

#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Its ID, or its name if that is unique among the revoked ones
    pub name: String,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Deletes a revoked machine or workload.
pub async fn delete(kind: Kind, args: Delete, global: &Global) -> anyhow::Result<ExitCode> {
    let kind = kind.name();
    let (path, body) = (format!("/api/v1/{kind}s/delete"), json!({ kind: args.name }));
    let answer = super::client(global)?.change(Method::POST, &path, &body, Wait::Committed).await?;
    super::changed(&answer, "deleted", args.json)
}

/// Reads the list of one kind of machine. For a table, those that are up have `unknown` in place of a missing build or
/// address.
pub async fn list(kind: Kind, json: bool, global: &Global) -> anyhow::Result<Value> {
    let key = format!("{}s", kind.name());
    let mut answer: Value = super::client(global)?.read(&format!("/api/v1/{key}"), &[]).await?;
    if !json {
        answer.get_mut(&key).and_then(Value::as_array_mut).into_iter().flatten().for_each(mark_unknown);
    }
    Ok(answer)
}

fn mark_unknown(machine: &mut Value) {
    for field in ["build", "address"] {
        if machine["up"] == true && machine[field].as_str().is_none_or(str::is_empty) {
            machine[field] = "unknown".into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_machine_that_is_up_has_not_reported_is_unknown() {
        let mut machines =
            [json!({ "up": true, "build": "", "address": "::1" }), json!({ "up": true }), json!({ "up": false })];
        machines.iter_mut().for_each(mark_unknown);
        let shown = machines.each_ref().map(|machine| [machine["build"].as_str(), machine["address"].as_str()]);
        assert_eq!(shown, [[Some("unknown"), Some("::1")], [Some("unknown"); 2], [None; 2]]);
    }
}
