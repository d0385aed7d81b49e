//! The tables of update groups and machines.

use selvedge_api::updates::{MachineVersion, RolloutState, UpdateGroupView, UpdateStatus};

use super::PATH;
use crate::api::Client;
use crate::command::pages;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub(super) struct Filter {
    /// Only this update group, such as `brokers`, `clients`, `connectors` or `connectors/NAME`
    #[arg(long)]
    group: Option<String>,
    /// Only machines whose name, user, group or version contains this text
    #[arg(long, value_name = "TEXT")]
    find: Option<String>,
    /// Only machines that are offline or not up to date
    #[arg(long)]
    outdated: bool,
}

pub(super) async fn show(client: &Client, filter: Filter) -> anyhow::Result<()> {
    let mut query = vec![("outdated", filter.outdated.to_string())];
    query.extend(filter.group.map(|group| ("group", group)));
    query.extend(filter.find.map(|find| ("find", find)));
    let status = pages::<UpdateStatus>(client, PATH, &query, |page| page.next.clone()).await?;
    if output::is_json() {
        return output::json(&status);
    }
    print_machines(&status.machines)?;
    output::line("")?;
    print_groups(&status.groups)?;
    output::line("")?;
    for release in &status.releases {
        let verdict = release.error.as_deref().unwrap_or("signature verified");
        output::line(output::clean(&format!("release {}: {verdict}", release.version)))?;
    }
    match &status.source {
        Some(url) => output::line(output::clean(&format!("brokers fetch releases from {url}")))?,
        None if status.releases.is_empty() => output::line(
            "no signed release found: copy one to `/srv/selvedge` on a broker, or run `selvedge update start VERSION --from URL`",
        )?,
        None => {}
    }
    print_failure_advice(&status.groups)
}

/// The query for these groups, and the first of their machines that are not up to date.
pub(super) fn query(groups: &[String], limit: usize) -> [(&'static str, String); 3] {
    [("group", groups.join(",")), ("outdated", true.to_string()), ("limit", limit.to_string())]
}

pub(super) fn print_groups(groups: &[UpdateGroupView]) -> anyhow::Result<()> {
    output::result("groups", groups);
    let row = |group: &UpdateGroupView| {
        let current = format!("{} of {}", group.current, group.machines);
        output::cells![group.name, group.target, current, group.window, group.canary_summary(), group.summary()]
    };
    output::table(&["group", "target", "current", "window", "canaries", "status"], groups.iter().map(row))
}

pub(super) fn print_machines(machines: &[MachineVersion]) -> anyhow::Result<()> {
    let row = |it: &MachineVersion| output::cells![it.label(), it.group, it.version, it.summary()];
    output::table(&["machine", "group", "version", "status"], machines.iter().map(row))
}

pub(super) fn print_failure_advice(groups: &[UpdateGroupView]) -> anyhow::Result<()> {
    if !groups.iter().any(|group| group.is(RolloutState::Failed)) {
        return Ok(());
    }
    output::line("a failure stopped the rollout: correct the cause, then run `selvedge update resume`")?;
    for group in groups.iter().filter(|group| group.name != "brokers") {
        if let Some(id) = &group.failed_machine {
            let command = format!("selvedge update resume --group '{}' --skip {id}", group.name);
            output::line(format_args!("to continue without the machine, run `{command}`"))?;
        }
    }
    Ok(())
}
