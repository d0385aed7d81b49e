//! What the administrative commands for connectors, gateways, agents and portals share.

use std::process::ExitCode;

use reqwest::Method;
use serde_json::json;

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
