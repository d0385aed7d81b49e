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
use selvedge_domain::device::is_recent;
use selvedge_domain::spec::Kind;
use selvedge_domain::words::{some_of, span};
use serde::Deserialize;

use crate::act::Act;
use crate::frame::{Frame, count, link, moment, plain, quoted, sentence, show, stopped};
use crate::input::Query;
use crate::listing::{self, Row, Search, Table};
use crate::objects;
use crate::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/devices";
const DEVICE_PATH: &str = "/console/devices/device";
/// Each takes a request of its own.
const SHOWN_MAX: usize = 100;
const REQUESTS_AT_ONCE: usize = 25;

pub(super) async fn page(visitor: Visitor, Query(search): Query<Search>) -> Result<Response, Response> {
    let ask = &visitor.ask;
    let path = link("/api/v1/devices", &[("find", search.find.trim()), ("limit", &(SHOWN_MAX + 1).to_string())]);
    let mut devices = ask.own::<DeviceList>(&path).await.map_err(Refused::page)?.devices;
    let has_more = devices.len() > SHOWN_MAX;
    devices.truncate(SHOWN_MAX);
    let rows =
        stream::iter(devices).map(|device| row(ask, device)).buffered(REQUESTS_AT_ONCE).try_collect::<Vec<Row>>();
    let (rows, profiles) = tokio::try_join!(rows, objects::table(&visitor, Kind::Posture)).map_err(Refused::page)?;
    let title = format!("{}{}", if has_more { "More than " } else { "" }, count(rows.len(), "device"));
    let devices = Table {
        title: "Devices".to_owned(),
        about: if has_more { "More devices exist. Search by name or serial number." } else { "" }.to_owned(),
        columns: &[
            "Device",
            "User",
            "System",
            "Client",
            "Serial number",
            "Last seen",
            "Posture passed",
            "Posture failed",
            "Status",
        ],
        rows,
        ..Table::default()
    };
    Ok(listing::page(Frame::new(&visitor, PATH, title, "selvedge device list"), Some(search), vec![profiles, devices]))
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
    acts: Vec<Act>,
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
        acts: acts(&visitor, &device, &link(DEVICE_PATH, &[("id", &id)])),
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

async fn row(ask: &Ask, device: DeviceView) -> Result<Row, Refused> {
    let view = if device.revoked { None } else { Some(posture(ask, &device.id).await?) };
    let lacking: Vec<String> = view.iter().flat_map(|it| &it.unsatisfied).map(|it| it.profile.clone()).collect();
    let satisfied = view.map(|it| some_of(&it.satisfied)).unwrap_or_default();
    let now_ms = ask.context.cluster.now_ms();
    let last_seen = device.last_seen_ms.map(|at_ms| match is_recent(at_ms, now_ms) {
        true => "Within the last hour".to_owned(),
        false => format!("{} ago", span(now_ms.saturating_sub(at_ms))),
    });
    // Phones show only the name and this.
    let mut status = vec![status(&device)];
    status.extend(device.phone_problem());
    status.extend((!lacking.is_empty()).then_some("fails a posture check"));
    let client = device.phone.is_some().then(|| "WireGuard".to_owned()).or(device.client_version);
    let mut cells = vec![device.name, device.user];
    cells.extend([device.system, client, device.serial, last_seen].map(Option::unwrap_or_default));
    cells.extend([satisfied, some_of(&lacking), status.join(", ")]);
    Ok(Row { link: Some(link(DEVICE_PATH, &[("id", &device.id)])), cells, ..Row::default() })
}

fn status(device: &DeviceView) -> &'static str {
    match [device.revoked, device.held, device.disabled, device.login.is_some()] {
        [true, ..] => "Revoked",
        [_, true, ..] => "Quarantined after a restore",
        [.., true, _] => "Disabled",
        [.., true] => "Signed in",
        _ => "Signed out",
    }
}

async fn posture(ask: &Ask, id: &str) -> Result<PostureView, Refused> {
    ask.own(&format!("/api/v1/devices/{id}/posture")).await
}
