//! Log receivers, and how delivery to each is going on all brokers.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::receivers::{ReceiverList, ReceiverView, RejectedRecords, TestRequest};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::spec::Kind;

use crate::act::Act;
use crate::frame::{Frame, count, plain};
use crate::guides::Topic;
use crate::listing::{self, Row, Table, cells};
use crate::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/receivers";

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let answers = visitor.ask.all::<ReceiverList>("/api/v1/receivers").await.map_err(Refused::page)?;
    let mut by_name = BTreeMap::<&str, Vec<&ReceiverView>>::new();
    for (_, view) in answers.rows() {
        by_name.entry(&view.name).or_default().push(view);
    }
    let may_manage = visitor.may(Permission::Manage);
    let rows: Vec<Row> = by_name.values().map(|views| row(views, may_manage)).collect();
    let is_for_records = |view: &ReceiverView| view.format.known().is_none_or(|format| !format.is_for_people());
    let keeping = by_name.values().filter(|views| is_for_records(views[0])).count();
    let title = match rows.iter().find(|row| row.is_alarm) {
        Some(row) => format!("Log delivery to {} has errors", row.cells[0].text),
        None if keeping == 0 => "The audit log is stored only on the brokers".to_owned(),
        None => format!("The audit log streams to {}", count(keeping, "receiver")),
    };
    let columns = &["Receiver", "Address", "Protocol", "Queued records", "Status"];
    let mut tables = vec![Table { title: "Receivers".to_owned(), columns, rows, ..Table::default() }];
    tables.extend(may_manage.then(|| Table {
        title: "Setup guides".to_owned(),
        about: "Stream all retained audit records to a SIEM. After saving, select Test.".to_owned(),
        links: Topic::Receiver.vendors(),
        ..Table::default()
    }));
    let frame = Frame::new(&visitor, PATH, title, "selvedge receiver list")
        .managing_action("/console/edit?kind=Receiver", "Add a receiver")
        .without(answers.missing)
        .live();
    Ok(listing::page(frame, None, tables))
}

/// Has every broker `resend` or `dismiss` its rejected records.
pub(super) async fn clear(visitor: &Visitor, action: &str, name: String) -> Result<(), Refused> {
    let path = format!("/api/v1/receivers/{action}");
    let answers =
        visitor.ask.send::<RejectedRecords>("POST", &path, &TestRequest { name }, crate::trials::TIMEOUT).await?;
    let errors = answers.given.into_iter().filter_map(|(broker, result)| Some(format!("{broker}: {}", result.error?)));
    let errors: Vec<String> =
        errors.chain(answers.missing.iter().map(|broker| format!("no response from {broker}"))).collect();
    if errors.is_empty() { Ok(()) } else { Err(Refused { status: StatusCode::BAD_GATEWAY, why: errors.join("; ") }) }
}

/// `views` has one entry for each broker, and is not empty.
fn row(views: &[&ReceiverView], may_manage: bool) -> Row {
    let ReceiverView { name, address, protocol, format, tls, .. } = views[0];
    let rejected: usize = views.iter().map(|view| view.set_aside.unwrap_or(view.rejected) as usize).sum();
    let failure = views.iter().find_map(|view| Some(format!("{}: {}", view.broker, plain(view.error.as_ref()?))));
    let failure = failure.or_else(|| (rejected > 0).then(|| format!("Rejected {}", count(rejected, "record"))));
    let usual = if views.iter().any(|view| view.connected_ms.is_some()) { "Online" } else { "Not connected" };
    let act = |action, label, warning| Act { action, subject: name.clone(), label, warning, back: PATH.to_owned() };
    let mut acts = vec![act("test-receiver", "Test", "")];
    if rejected > 0 {
        acts.push(act("resend-rejected", "Resend", ""));
        acts.push(act("dismiss-rejected", "Dismiss", "The rejected records can then no longer be resent."));
    }
    Row {
        link: Some(crate::editor::link_to(Kind::Receiver, name)),
        is_alarm: failure.is_some(),
        acts: if may_manage { acts } else { Vec::new() },
        cells: cells![
            name.clone(),
            address.clone(),
            format!("{protocol}, {format}{}", if *tls { "" } else { ", no TLS" }),
            views.iter().map(|view| view.waiting).sum::<u64>().to_string(),
            failure.unwrap_or_else(|| usual.to_owned()),
        ],
        ..Row::default()
    }
}
