//! Phone access for each portal group, with its switch.

use axum::response::Response;
use selvedge_api::phones::{PhoneAccessList, PhoneAccessView};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;

use crate::act::Act;
use crate::frame::{Frame, count, link};
use crate::listing::{self, Row, Table, cells};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/phones";
const FORM: &str = "/console/task?task=phones";

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let list: PhoneAccessList = visitor.ask.own("/api/v1/phones").await.map_err(Refused::page)?;
    let may_manage = visitor.may(Permission::Manage);
    let is_on = list.portal_groups.iter().any(|access| access.enabled);
    let title = if is_on { "Phone access is on" } else { "Phone access is off" };
    let mut frame = Frame::new(&visitor, PATH, title, "selvedge phone status");
    let mut table = Table {
        title: "Phones and tablets".to_owned(),
        about: format!(
            "While access is on, users scan a QR code from {} with the WireGuard app. Policies still apply. \
             Encryption ends at the portal.",
            list.url
        ),
        rows: list.portal_groups.iter().map(|access| row(access, may_manage)).collect(),
        ..Table::default()
    };
    if !table.rows.is_empty() {
        table.columns = &["Portal group", "UDP endpoint", "Groups", "Applications", "Status"];
        table.links.push(("/console/devices".to_owned(), "Show devices".to_owned()));
        table.links.extend(may_manage.then(|| (FORM.to_owned(), "Use another portal group".to_owned())));
    } else if may_manage {
        frame = frame.action(FORM, "Turn on phone access");
    }
    Ok(listing::page(frame, None, vec![table]))
}

fn row(access: &PhoneAccessView, may_manage: bool) -> Row {
    let phones = count(access.phones, "phone");
    let status = match &access.problem {
        _ if !access.enabled => "Off".to_owned(),
        Some(problem) => format!("On, but {problem}"),
        None if access.outdated > 0 => format!("On: {phones}, {} with an outdated configuration", access.outdated),
        None => format!("On: {phones}, {} signed in", access.signed_in),
    };
    let name = &access.portal_group;
    let act = |action, label, warning| Act { action, subject: name.clone(), label, warning, back: PATH.to_owned() };
    let switch = match access.enabled {
        true => act("disable-phones", "Turn off", "Terminates these phones' sessions. Their configurations are kept."),
        false => act("enable-phones", "Turn on", ""),
    };
    Row {
        cells: cells![name.clone(), access.endpoint.clone(), access.groups.join(", "), access.coverage(), status],
        link: may_manage.then(|| form_link(access)),
        is_alarm: access.problem.is_some() || access.outdated > 0,
        acts: may_manage.then_some(switch).into_iter().collect(),
        ..Row::default()
    }
}

/// The form, filled in with the current settings.
fn form_link(access: &PhoneAccessView) -> String {
    let mut query = vec![
        ("task", "phones"),
        ("portal_group", access.portal_group.as_str()),
        ("endpoint", access.endpoint.as_str()),
    ];
    query.extend(access.groups.iter().map(|name| ("groups", name.as_str())));
    query.extend(access.applications.iter().map(|name| ("applications", name.as_str())));
    query.extend(access.application_groups.iter().map(|name| ("application_groups", name.as_str())));
    query.extend(access.all_applications.then_some(("all_applications", "true")));
    link("/console/task", &query)
}
