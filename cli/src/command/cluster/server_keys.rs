//! `selvedge cluster server-keys`: the keys that sign users in to servers.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::change::ChangedInfo;
use selvedge_api::server_keys::{NewServerKey, ServerKeyList, ServerKeyName};
use selvedge_domain::spec::ServerKind;

use crate::api::{Client, Wait};
use crate::{command, output};
use selvedge_api::Verbatim;

const PATH: &str = "/api/v1/server-keys";

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub struct ServerKeys {
    /// Step 1 of a rotation: create another key for `ssh`, `kubernetes` or `postgres`
    #[arg(long, value_name = "KIND", value_parser = kind)]
    add: Option<ServerKind>,
    /// Step 2, once every server trusts it: sign with this key
    #[arg(long, value_name = "KEY")]
    switch: Option<String>,
    /// Step 3, five minutes later: delete this key
    #[arg(long, value_name = "KEY")]
    drop: Option<String>,
}

pub(crate) async fn run(args: ServerKeys, client: &Client) -> anyhow::Result<ExitCode> {
    let step = async |step: &str, name: String| {
        client.change(Method::POST, &format!("{PATH}/{step}"), &ServerKeyName { name }, Wait::Committed).await
    };
    let (answer, done): (Verbatim<ChangedInfo>, _) = match args {
        ServerKeys { add: Some(kind), .. } => {
            (add(client, kind).await?, "new key: give every server the output of `app server-config`")
        }
        ServerKeys { switch: Some(name), .. } => {
            (step("switch", name).await?, "switched: drop the other key in five minutes")
        }
        ServerKeys { drop: Some(name), .. } => (
            step("drop", name).await?,
            "dropped: SSH and PostgreSQL servers trust it until they get `app server-config` again",
        ),
        _ => {
            let list: Verbatim<ServerKeyList> = client.read(PATH, &[]).await?;
            if output::is_json() {
                output::json(&list)?;
            } else {
                let rows = list
                    .server_keys
                    .iter()
                    .map(|it| output::cells![it.name, it.kind, it.signs, output::moment(it.created_ms)]);
                output::table(&["name", "kind", "signs", "created"], rows)?;
            }
            return Ok(ExitCode::SUCCESS);
        }
    };
    command::changed(&answer, done)
}

/// Lists the keys, after creating the first one of a kind if it is missing.
pub(crate) async fn with_key(client: &Client, kind: ServerKind) -> anyhow::Result<ServerKeyList> {
    let list: ServerKeyList = client.read(PATH, &[]).await?;
    if list.server_keys.iter().any(|key| key.kind == kind.name()) {
        return Ok(list);
    }
    add(client, kind).await?;
    Ok(client.read(PATH, &[]).await?)
}

/// Parses `ssh`, `kubernetes`, `postgres` or `none`.
pub(crate) fn kind(text: &str) -> Result<ServerKind, String> {
    serde_json::from_value(text.into()).map_err(|_| "expected `ssh`, `kubernetes` or `postgres`".to_owned())
}

async fn add(client: &Client, kind: ServerKind) -> anyhow::Result<Verbatim<ChangedInfo>> {
    Ok(client.change(Method::POST, PATH, &NewServerKey { kind }, Wait::Committed).await?)
}
