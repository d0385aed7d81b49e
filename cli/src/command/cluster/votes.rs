//! `selvedge cluster demote` and `autopilot`.

use std::process::ExitCode;

use anyhow::ensure;
use reqwest::Method;
use selvedge_api::cluster::{AutopilotSettings, ClusterView};
use serde::de::IgnoredAny;
use serde_json::json;

use super::node_of;
use crate::api::{Client, Wait};
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Autopilot {
    /// Turn it on or off (default: show its settings)
    #[arg(value_enum, hide_possible_values = true, value_name = "on|off")]
    switch: Option<Switch>,
    /// Number of voters: 3, 5 or 7 (default: unchanged)
    #[arg(long, value_name = "COUNT", requires = "switch")]
    voters: Option<u32>,
    /// Region that gets the leadership back; '' for none (default: unchanged)
    #[arg(long, value_name = "REGION", requires = "switch")]
    leader_region: Option<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Switch {
    On,
    Off,
}

pub(super) async fn demote(client: &Client, broker: &str) -> anyhow::Result<ExitCode> {
    let path = format!("/api/v1/cluster/brokers/{}/demote", node_of(client, broker).await?);
    client.change::<IgnoredAny>(Method::POST, &path, &(), Wait::Committed).await?;
    output::line("demoted to learner")?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn autopilot(client: &Client, args: Autopilot) -> anyhow::Result<ExitCode> {
    let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
    let settings = match args.switch {
        None if output::is_json() => {
            return output::json(&json!({ "autopilot": view.autopilot })).map(|()| ExitCode::SUCCESS);
        }
        None => return output::line(output::clean(&view.autopilot_summary())).map(|()| ExitCode::SUCCESS),
        Some(Switch::Off) => {
            ensure!(args.voters.is_none() && args.leader_region.is_none(), "`off` takes no settings");
            AutopilotSettings::default()
        }
        Some(Switch::On) => {
            ensure!(args.voters != Some(0), "the number of voters must be 3, 5 or 7");
            let voting = view.brokers.iter().filter(|row| row.raft == "voter").count() as u32;
            let now =
                view.autopilot.unwrap_or(AutopilotSettings { voters: (voting | 1).clamp(3, 7), leader_region: None });
            let leader_region = args.leader_region.or(now.leader_region).filter(|it| !it.is_empty());
            AutopilotSettings { voters: args.voters.unwrap_or(now.voters), leader_region }
        }
    };
    let answer = client.change(Method::PUT, "/api/v1/cluster/autopilot", &settings, Wait::Committed).await?;
    crate::command::changed(&answer, if settings.voters == 0 { "autopilot turned off" } else { "autopilot configured" })
}
