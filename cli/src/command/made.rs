//! The credentials that an administrator made.

use std::process::ExitCode;

use reqwest::Method;
use serde_json::{Value, json};

use crate::api::Wait;
use crate::args::Global;
use crate::output;

pub(super) async fn list(maker: &str, as_json: bool, global: &Global) -> anyhow::Result<ExitCode> {
    let answer: Value = super::client(global)?.read("/api/v1/made", &[("maker", maker.to_owned())]).await?;
    if as_json {
        output::json(&answer)?
    } else {
        show(&answer)?
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn revoke(maker: &str, as_json: bool, global: &Global) -> anyhow::Result<ExitCode> {
    let body = json!({ "maker": maker });
    let answer = super::client(global)?.change(Method::POST, "/api/v1/made/revoke", &body, Wait::Committed).await?;
    if !as_json {
        show(&answer["made"])?;
    }
    super::changed(&answer, "revoked", as_json)
}

/// Prints the result of disabling or revoking somebody, with what they made.
pub(super) fn changed(answer: &Value, what: &str, as_json: bool) -> anyhow::Result<ExitCode> {
    let exit = super::changed(answer, what, as_json)?;
    let made = &answer["made"];
    if !as_json && made["credentials"].as_array().is_some_and(|all| !all.is_empty()) {
        output::line("\nThey made these credentials, which are not revoked:")?;
        show(made)?;
        output::line(format_args!(
            "To revoke them: selvedge key revoke --made-by {}",
            output::cell(made.get("maker"))
        ))?;
    }
    Ok(exit)
}

fn show(made: &Value) -> anyhow::Result<()> {
    let columns = ["id", "kind", "name"];
    let row = |credential: &Value| columns.map(|column| output::cell(credential.get(column))).to_vec();
    output::table(&columns, made["credentials"].as_array().into_iter().flatten().map(row))?;
    Ok(())
}
