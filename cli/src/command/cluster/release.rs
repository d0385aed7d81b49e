//! `selvedge cluster release` and `set-time`: decisions of an owner after a restore or a jump of the clocks.

use std::process::ExitCode;

use anyhow::Context as _;
use reqwest::Method;
use selvedge_api::cluster::NewTime;
use selvedge_api::machines::ReleaseAsked;

use crate::api::Wait;
use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("what").required(true).args(["device", "workload", "connector", "gateway", "agent", "portal", "everything"])))]
#[command(arg = output::json_flag())]
pub struct Release {
    /// Release a device, by ID or by a unique name
    #[arg(long, value_name = "DEVICE")]
    device: Option<String>,
    /// Release a workload, by ID or name
    #[arg(long, value_name = "WORKLOAD")]
    workload: Option<String>,
    /// Release a connector, by ID or by a unique name
    #[arg(long, value_name = "CONNECTOR")]
    connector: Option<String>,
    /// Release a gateway, by ID or by a unique name
    #[arg(long, value_name = "GATEWAY")]
    gateway: Option<String>,
    /// Release an agent, by ID or by a unique name
    #[arg(long, value_name = "AGENT")]
    agent: Option<String>,
    /// Release a portal, by ID or by a unique name
    #[arg(long, value_name = "PORTAL")]
    portal: Option<String>,
    /// Release everything, including users, in the cluster with this ID; readmits anything revoked after the backup
    /// unless that revocation is known
    #[arg(long, value_name = "CLUSTER_ID")]
    everything: Option<String>,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct SetTime {
    /// Current time, e.g. `2026-03-01T12:00:00Z`; at most one minute ahead of the broker's own clock
    time: jiff::Timestamp,
}

pub(crate) async fn release(args: Release, global: &Global) -> anyhow::Result<ExitCode> {
    let Release { device, workload, connector, gateway, agent, portal, everything } = args;
    let named = [
        ("device", device),
        ("workload", workload),
        ("connector", connector),
        ("gateway", gateway),
        ("agent", agent),
        ("portal", portal),
    ];
    let subject = named.into_iter().find_map(|(kind, which)| Some(format!("{kind}/{}", which?)));
    let body = ReleaseAsked { cluster_id: everything.filter(|_| subject.is_none()), subject };
    let answer =
        crate::command::client(global)?.change(Method::POST, "/api/v1/release", &body, Wait::Committed).await?;
    crate::command::changed(&answer, "released")
}

pub(crate) async fn set_time(args: SetTime, global: &Global) -> anyhow::Result<ExitCode> {
    let time_ms = u64::try_from(args.time.as_millisecond()).context("the time is before 1970")?;
    let body = NewTime { time_ms };
    let answer =
        crate::command::client(global)?.change(Method::POST, "/api/v1/cluster/time", &body, Wait::Committed).await?;
    crate::command::changed(&answer, "cluster time set")
}
