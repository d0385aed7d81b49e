//! `selvedge revoke`

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::machines::Revoke;

use crate::api::Wait;
use crate::args::Global;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Kind {
    Device,
    Workload,
    Connector,
    Gateway,
    Agent,
    Portal,
    Broker,
}

/// Revoke a device, workload, connector or broker.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// What to revoke
    #[arg(value_enum)]
    kind: Kind,
    /// Its ID, or its name if that is unique
    id: String,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 if that takes too
    /// long)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let kind = match args.kind {
        Kind::Device => "device",
        Kind::Workload => "workload",
        Kind::Connector => "connector",
        Kind::Gateway => "gateway",
        Kind::Agent => "agent",
        Kind::Portal => "portal",
        Kind::Broker => "broker",
    };
    let body = Revoke { subject: format!("{kind}/{}", args.id) };
    let answer = super::client(global)?.change(Method::POST, "/api/v1/revoke", &body, args.wait).await?;
    if matches!(args.kind, Kind::Device) && !args.json {
        super::warn(format_args!(
            "note: a browser on that device stays signed in; if it is lost, also run `selvedge user sign-out USER`"
        ));
    }
    super::changed(&answer, "revoked", args.json)
}
