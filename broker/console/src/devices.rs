//! Devices, their details, and the posture profiles that they satisfy.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use selvedge_api::machines::{DeviceList, DeviceView};
use selvedge_api::phones::PhoneView;
use selvedge_api::posture::PostureView;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::Permission;
use selvedge_domain::spec::Kind;
use selvedge_domain::words::{some_of, span};
use serde::Deserialize;

use crate::act::{Act, Acts};
use crate::bulk::BulkAction;
use crate::frame::{Frame, count, link, moment, plain, quoted, sentence, show, stopped};
use crate::input::Query;
use crate::listing::{self, Cell, Filter, Paging, Row, Source, Table, Tone, cells};
use crate::objects;
use crate::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/devices";
pub(super) const QUEUE_PATH: &str = "/console/devices?status=unapproved";
const DEVICE_PATH: &str = "/console/devices/device";
const PAGING: Paging = Paging(&[
    ("Device", "name"),
    ("User", "user"),
    ("System", "system"),
    ("Last seen", "last_seen"),
    ("Status", "status"),
]);
const STATUSES: &[(&str, &str)] = &[
    ("unapproved", "Waiting for approval"),
    ("signed_in", "Signed in"),
    ("signed_out", "Signed out"),
    ("disabled", "Disabled"),
    ("revoked", "Revoked"),
    ("quarantined", "Quarantined"),
];
const UNSEEN_DAYS: &[(&str, &str)] = &[
    ("7", "Not seen for 7 days"),
    ("30", "Not seen for 30 days"),
    ("90", "Not seen for 90 days"),
    ("365", "Not seen for a year"),
];
const WAITING: &str = "Waiting for approval";
/// Each row's posture takes a request of its own.
const REQUESTS_AT_ONCE: usize = 25;

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let (ask, view) = (&visitor.ask, &visitor.view);
    let (find, status, days) = (view.get("find"), view.get("status"), view.get("last_seen"));
    let path = PAGING.request(view, "/api/v1/devices", &[("search", find), ("status", status), ("unseen_days", days)]);
    let answers = tokio::try_join!(ask.own::<DeviceList>(&path), objects::table(&visitor, Kind::Posture));
    let (list, mut profiles) = answers.map_err(Refused::page)?;
    let has_profiles = !profiles.rows.is_empty();
    let mut bulk = BulkAction::offered(&BulkAction::DEVICES, &visitor);
    bulk.retain(|action| *action != BulkAction::ApproveDevices || list.devices.iter().any(|it| it.unapproved));
    let rows = stream::iter(list.devices).map(|device| row(ask, device, has_profiles)).buffered(REQUESTS_AT_ONCE);
    let total = list.total.unwrap_or(0);
    let mut devices = Table {
        columns: &["Device", "User", "System", "Client", "Serial number", "Posture", "Last seen", "Status"],
        rows: rows.try_collect().await.map_err(Refused::page)?,
        when_empty: "Devices appear here when users sign in with the client.",
        filters: vec![Filter::choice("Status", STATUSES), Filter::choice("Last seen", UNSEEN_DAYS)],
        bulk,
        source: Source::Paged { paging: PAGING, total },
        ..Table::default()
    };
    let (mut title, mut command) = (count(total, "device"), "selvedge device list".to_owned());
    if !days.is_empty() {
        title += &format!(" not seen for {days} days");
        command += &format!(" --unseen-days {}", quoted(days));
    }
    if status == "unapproved" {
        title += " waiting for approval";
        command += " --unapproved";
    }
    profiles.keep_matching(find);
    let frame = Frame::new(&visitor, PATH, title, command);
    let state = ask.context.cluster.state();
    let waiting = state.approval_queue().count();
    if waiting > 0 && status != "unapproved" {
        devices.links.push((QUEUE_PATH.to_owned(), format!("{} waiting for approval", count(waiting, "device"))));
    } else if !state.approves_devices() && visitor.may(Permission::Manage) {
        devices.links.push(("/console/organisation".to_owned(), "Require approval of new devices".to_owned()));
    }
    Ok(listing::prefiltered(frame, "Device, user or serial number", vec![devices, profiles]))
}

pub(super) fn link_to(id: &str) -> String {
    link(DEVICE_PATH, &[("id", id)])
}

#[derive(Deserialize)]
pub(super) struct Which {
    id: selvedge_domain::Id,
}

#[derive(Template)]
#[template(path = "console/device.html")]
struct Page {
    frame: Frame,
    device: DeviceView,
    acts: Acts,
    details: Vec<(&'static str, String)>,
    sections: Vec<Section>,
}

struct Section {
    title: String,
    fields: Vec<(String, String)>,
    is_alarm: bool,
}

/// What is known about one device.
pub(super) async fn one(visitor: Visitor, Query(Which { id }): Query<Which>) -> Result<Response, Response> {
    let id = id.to_string();
    let path = link("/api/v1/devices", &[("id", &id)]);
    let (mut list, view) =
        tokio::try_join!(visitor.ask.own::<DeviceList>(&path), posture(&visitor.ask, &id)).map_err(Refused::page)?;
    let Some(device) = list.devices.pop() else {
        return Err(stopped(StatusCode::NOT_FOUND, "Device not found", "It has been deleted."));
    };
    let now_ms = visitor.ask.context.cluster.now_ms();
    let reported = |value: &Option<String>| value.as_deref().unwrap_or("Not reported").to_owned();
    let mut details = match &device.phone {
        Some(phone) => phone_details(phone),
        None => vec![
            ("System", reported(&device.system)),
            ("Client version", reported(&device.client_version)),
            ("Serial number", reported(&device.serial)),
        ],
    };
    details.push(("Last seen", device.last_seen_ms.map_or_else(|| "Unknown".to_owned(), moment)));
    details.push(("Enrolled", moment(device.enrolled_ms)));
    let title = format!("{} is {}", device.name, status(&device).to_lowercase());
    let page = Page {
        frame: Frame::new(&visitor, PATH, title, format!("selvedge device show {}", quoted(&id))),
        acts: Acts::new(acts(&visitor, &device, &link_to(&id))),
        sections: if device.revoked { Vec::new() } else { posture_sections(view, now_ms) },
        details,
        device,
    };
    Ok(show(StatusCode::OK, &page))
}

/// The buttons for a device, which return to the page `back`.
pub(super) fn acts(visitor: &Visitor, device: &DeviceView, back: &str) -> Vec<Act> {
    let subject = format!("device/{}", device.id);
    let act = |action, label, warning| Act { action, subject: subject.clone(), label, warning, back: back.to_owned() };
    let mut acts = Vec::new();
    if device.unapproved && !device.revoked && visitor.may(Permission::Disable) {
        acts.push(Act { subject: device.id.clone(), ..act("approve-device", "Approve", "") });
    }
    if !device.revoked && visitor.may(Permission::Disable) {
        acts.push(match device.disabled {
            true => act("enable", "Enable", ""),
            false => act("disable", "Disable", "Terminates the device's sessions and blocks it until re-enabled."),
        });
    }
    if !device.revoked && visitor.may(Permission::Manage) {
        let warning = "This cannot be undone: the device must be enrolled again. If it is lost, also sign the user out \
            everywhere, because its browser stays signed in.";
        acts.push(act("revoke", "Revoke", warning));
    }
    acts
}

fn phone_details(phone: &PhoneView) -> Vec<(&'static str, String)> {
    let details = [
        ("Client", Some("WireGuard on a phone or tablet".to_owned())),
        ("Portal group", phone.portal_group.clone()),
        ("Problem", phone.problem().map(sentence)),
        ("Missing networks", (!phone.missing_networks.is_empty()).then(|| phone.missing_networks.join(", "))),
        ("Exported by", phone.made_by.clone()),
    ];
    details.into_iter().filter_map(|(label, value)| Some((label, value?))).collect()
}

fn posture_sections(view: PostureView, now_ms: u64) -> Vec<Section> {
    let failed = view.unsatisfied.into_iter().map(|it| (it.profile, plain(&it.lacks.join("; "))));
    let passed = view.satisfied.into_iter().map(|profile| (profile, "Passed".to_owned()));
    let checks = [
        Section { title: "Failed posture checks".to_owned(), fields: failed.collect(), is_alarm: true },
        Section { title: "Passed posture checks".to_owned(), fields: passed.collect(), is_alarm: false },
    ];
    let reports = view.reports.into_iter().map(|report| Section {
        title: format!("Reported by {}, {} ago", report.source, span(now_ms.saturating_sub(report.at_ms))),
        fields: report.facts.into_iter().collect(),
        is_alarm: false,
    });
    checks.into_iter().chain(reports).filter(|section| !section.fields.is_empty()).collect()
}

async fn row(ask: &Ask, device: DeviceView, has_profiles: bool) -> Result<Row, Refused> {
    let answer = if has_profiles && !device.revoked { Some(posture(ask, &device.id).await) } else { None };
    // Several long pages in a row exceed the visitor's rate limit.
    let is_limited = matches!(&answer, Some(Err(refused)) if refused.status == StatusCode::TOO_MANY_REQUESTS);
    let view = if is_limited { None } else { answer.transpose()? };
    let lacking: Vec<String> = view.iter().flat_map(|it| &it.unsatisfied).map(|it| it.profile.clone()).collect();
    let checks = match view {
        None if is_limited => Cell::status(Tone::Off, "Not checked: reload"),
        None => Cell::default(),
        Some(_) if lacking.is_empty() => Cell::status(Tone::Good, "Passed"),
        Some(_) => Cell::status(Tone::Waiting, format!("Fails {}", some_of(&lacking))),
    };
    let status = match (status(&device), device.phone_problem()) {
        (status, Some(problem)) => Cell::status(Tone::Bad, format!("{status}, {problem}")),
        (status, None) if device.held => Cell::status(Tone::Bad, status),
        (status @ WAITING, None) => Cell::status(Tone::Waiting, status),
        (status @ "Signed in", None) => Cell::status(Tone::Good, status),
        (status, None) => Cell::status(Tone::Off, status),
    };
    let last_seen = Cell::last_seen(device.last_seen_ms, ask.context.cluster.now_ms());
    let client = device.phone.is_some().then(|| "WireGuard".to_owned()).or(device.client_version);
    let [system, client, serial] = [device.system, client, device.serial].map(Option::unwrap_or_default);
    Ok(Row {
        link: Some(link_to(&device.id)),
        cells: cells![device.name, device.user, system, client, serial, checks, last_seen, status],
        key: device.id,
        ..Row::default()
    })
}

fn status(device: &DeviceView) -> &'static str {
    match [device.revoked, device.held, device.disabled, device.login.is_some()] {
        [true, ..] => "Revoked",
        [_, true, ..] => "Quarantined after a restore",
        [.., true, _] => "Disabled",
        _ if device.unapproved => WAITING,
        [.., true] => "Signed in",
        _ => "Signed out",
    }
}

async fn posture(ask: &Ask, id: &str) -> Result<PostureView, Refused> {
    ask.own(&format!("/api/v1/devices/{id}/posture")).await
}
