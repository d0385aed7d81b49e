//! Every machine's version, and the rollouts that update them.

use axum::response::Response;
use selvedge_api::updates::{MachineState, MachineVersion, ReleaseView, RolloutState, UpdateGroupView, UpdateStatus};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use serde::Deserialize;

use crate::act::Act;
use crate::frame::{Frame, link, sentence};
use crate::input::Query;
use crate::listing::{self, Row, Table, cells};
use crate::tasks;
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/updates";
/// The API's groups and releases, without machines.
pub(super) const SUMMARY_ROUTE: &str = "/api/v1/updates?limit=0";
const PAGE_ROWS: &str = "100";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    find: String,
    outdated: bool,
    after: Option<String>,
}

pub(super) async fn page(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Response, Response> {
    let outdated = filter.outdated.to_string();
    let mut query = vec![("find", filter.find.trim()), ("outdated", outdated.as_str()), ("limit", PAGE_ROWS)];
    query.extend(filter.after.as_deref().map(|after| ("after", after)));
    let status: UpdateStatus = visitor.ask.own(&link("/api/v1/updates", &query)).await.map_err(Refused::page)?;
    let may_manage = visitor.may(Permission::Manage);
    let groups = Table {
        title: "Update groups".to_owned(),
        about: "Brokers update first, after a backup. A machine that does not become ready returns to its previous \
            version, and stops the rollout. Administrators select a group to set its window and canaries."
            .to_owned(),
        links: Vec::new(),
        columns: &["Group", "Target", "Up to date", "Window", "Canaries", "Status"],
        rows: group_rows(&status.groups, may_manage),
        ..Table::default()
    };
    let tables = vec![groups, machines(&status, &filter), releases(&status, may_manage)];
    let frame = Frame::new(&visitor, PATH, title(&status.groups), "selvedge update");
    let frame = frame.promote(&mut tasks::links(&visitor, &["update"])).live();
    Ok(listing::prefiltered(frame, "Name", tables))
}

fn title(groups: &[UpdateGroupView]) -> String {
    let phrases = [
        (RolloutState::Failed, "has failed"),
        (RolloutState::Updating, "is in progress"),
        (RolloutState::Waiting, "is in progress"),
        (RolloutState::Paused, "is paused"),
        (RolloutState::Blocked, "is blocked"),
        (RolloutState::Scheduled, "continues later"),
    ];
    for (state, phrase) in phrases {
        if let Some(target) = groups.iter().find(|group| group.is(state)).and_then(|group| group.target.as_ref()) {
            return format!("The update to {target} {phrase}");
        }
    }
    if groups.iter().all(|group| group.is(RolloutState::Off)) {
        return "Automatic updates are off".to_owned();
    }
    let current: usize = groups.iter().map(|group| group.current).sum();
    match groups.iter().map(|group| group.machines).sum::<usize>() {
        all if all == current => "All machines are up to date".to_owned(),
        all => format!("Machines up to date: {current} of {all}"),
    }
}

fn group_rows(groups: &[UpdateGroupView], may_manage: bool) -> Vec<Row> {
    let row = |group: &UpdateGroupView| Row {
        cells: cells![
            group.name.clone(),
            group.target.as_deref().unwrap_or("None").to_owned(),
            format!("{} of {}", group.current, group.machines),
            group.window.as_deref().unwrap_or("Any time").to_owned(),
            group.canary_summary().unwrap_or_else(|| "None".to_owned()),
            sentence(&group.summary()),
        ],
        link: may_manage.then(|| settings_link(group)),
        is_alarm: group.is(RolloutState::Failed) || group.is(RolloutState::Blocked),
        acts: if may_manage { acts(group) } else { Vec::new() },
        ..Row::default()
    };
    let mut rows: Vec<Row> = groups.iter().map(row).collect();
    if may_manage && groups.iter().filter(|group| group.target.is_some()).count() > 1 {
        let mut acts = Vec::new();
        if groups.iter().any(is_active) {
            acts.push(button("pause-update", "", "Pause all"));
        }
        if groups.iter().any(|group| group.is(RolloutState::Paused)) {
            acts.push(button("resume-update", "", "Resume all"));
        }
        acts.push(button("stop-update", "", "Turn all off"));
        let cells = cells!["All groups", "", "", "", "", ""];
        rows.push(Row { cells, acts, ..Row::default() });
    }
    rows
}

/// The settings form, filled in with the group's values.
fn settings_link(group: &UpdateGroupView) -> String {
    let soak_s = group.soak_s.to_string();
    let count = group.canary_count.to_string();
    let mut query = vec![("task", "update-settings"), ("group", group.name.as_str()), ("soak_s", soak_s.as_str())];
    query.extend(group.window.as_deref().map(|window| ("window", window)));
    query.extend(group.canaries.iter().map(|name| ("canaries", name.as_str())));
    query.extend((group.canary_count > 0).then_some(("canary_count", count.as_str())));
    link("/console/task", &query)
}

fn acts(group: &UpdateGroupView) -> Vec<Act> {
    let first = match group.state.known() {
        Some(RolloutState::Off) => return Vec::new(),
        Some(RolloutState::Paused) => button("resume-update", &group.name, "Resume"),
        Some(RolloutState::Failed) => button("resume-update", &group.name, "Retry"),
        _ => button("pause-update", &group.name, "Pause"),
    };
    // No other machine can update while a broker is left behind.
    let skippable = group.failed_machine.as_ref().filter(|_| group.name != "brokers");
    let skip = skippable.map(|id| button("skip-update", &format!("{id} {}", group.name), "Skip the machine"));
    [first].into_iter().chain(skip).chain([button("stop-update", &group.name, "Turn off")]).collect()
}

fn is_active(group: &UpdateGroupView) -> bool {
    !matches!(group.state.known(), Some(RolloutState::Off | RolloutState::Paused | RolloutState::Failed))
}

fn button(action: &'static str, subject: &str, label: &'static str) -> Act {
    Act { action, subject: subject.to_owned(), label, warning: "", back: PATH.to_owned() }
}

fn machines(status: &UpdateStatus, filter: &Filter) -> Table {
    let row = |machine: &MachineVersion| Row {
        cells: cells![
            machine.label(),
            machine.group.clone(),
            machine.version.as_deref().unwrap_or("Unknown").to_owned(),
            sentence(&machine.summary()),
        ],
        is_alarm: machine.state.known() == Some(&MachineState::Failed),
        ..Row::default()
    };
    let find = ("find", filter.find.as_str());
    let toggle = if filter.outdated { "All machines" } else { "Not up to date" };
    let mut links = vec![(link(PATH, &[find, ("outdated", &(!filter.outdated).to_string())]), toggle.to_owned())];
    if let Some(after) = &status.next {
        let next = link(PATH, &[find, ("outdated", &filter.outdated.to_string()), ("after", after)]);
        links.push((next, "Next page".to_owned()));
    }
    Table {
        title: if filter.outdated { "Machines that are not up to date" } else { "Machines" }.to_owned(),
        about: String::new(),
        links,
        columns: &["Machine", "Group", "Version", "Status"],
        rows: status.machines.iter().map(row).collect(),
        source: listing::Source::Fixed,
        ..Table::default()
    }
}

fn releases(status: &UpdateStatus, may_manage: bool) -> Table {
    let row = |release: &ReleaseView| Row {
        cells: cells![release.version.clone(), sentence(release.error.as_deref().unwrap_or("signature verified"))],
        link: (may_manage && release.error.is_none())
            .then(|| link("/console/task", &[("task", "update"), ("version", &release.version)])),
        is_alarm: release.error.is_some(),
        ..Row::default()
    };
    Table {
        title: "Releases".to_owned(),
        about: match &status.source {
            Some(url) => format!("Brokers fetch releases from {url}"),
            None => "Copy a release to /srv/selvedge on any broker, or enter its URL when you start an update.".into(),
        },
        links: Vec::new(),
        columns: &["Version", "Status"],
        rows: status.releases.iter().map(row).collect(),
        ..Table::default()
    }
}
