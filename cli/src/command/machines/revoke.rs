//! `selvedge revoke KIND NAME`, and `selvedge KIND revoke NAME`.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::machines::Revoke;

use crate::api::Client;
use crate::args::Global;
use crate::command::people::identity::Which;
use crate::command::people::keys::Kind;
use crate::output;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// `device`, `workload`, `connector`, `gateway`, `agent`, `portal` or `broker`
    #[arg(value_enum, hide_possible_values = true)]
    pub kind: Kind,
    #[command(flatten)]
    pub which: Which,
}

pub(crate) async fn run(kind: Kind, which: Which, global: &Global) -> anyhow::Result<ExitCode> {
    let body = Revoke { subject: format!("{}/{}", kind.name(), which.name) };
    let client = crate::command::client(global)?;
    let answer = client.change(Method::POST, "/api/v1/revoke", &body, which.wait).await?;
    warn_about_effects(&client, kind).await;
    crate::command::changed(&answer, &format!("{} `{}` revoked", kind.name(), output::clean(&which.name)))
}

pub(crate) async fn warn_about_effects(client: &Client, kind: Kind) {
    if kind == Kind::Portal {
        super::phone::warn_about_new_key(client).await;
    }
    if kind == Kind::Device && !output::is_json() {
        crate::command::warn(
            "note: a browser on that device stays signed in; if it is lost, also run `selvedge user sign-out USER`",
        );
    }
}
