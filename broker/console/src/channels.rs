//! Notification channels, and how delivery to each is going on all brokers.

use std::collections::BTreeMap;

use axum::response::Response;
use selvedge_api::channels::{ChannelList, ChannelView};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::spec::{ChannelType, Kind};

use crate::act::Act;
use crate::editor::link_to;
use crate::frame::{Frame, count, link, plain};
use crate::listing::{self, Row, Table, cells};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/notifications";

/// Each type, and the link that adds a channel of it.
const NEW: [(&str, &str); 5] = [
    ("mail", "Add a mail server"),
    ("slack", "Add Slack"),
    ("teams", "Add Teams"),
    ("webhook", "Add a webhook"),
    ("heartbeat", "Add a heartbeat"),
];
const ABOUT: &str = "Channels receive alerts about health problems and their recovery. A mail server also sends \
    invitations and access requests. A heartbeat lets an outside monitor notice that the cluster is down.";

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let answers = visitor.ask.all::<ChannelList>("/api/v1/channels").await.map_err(Refused::page)?;
    let mut by_name = BTreeMap::<&str, Vec<&ChannelView>>::new();
    for (_, view) in answers.rows() {
        by_name.entry(&view.name).or_default().push(view);
    }
    let may_manage = visitor.may(Permission::Manage);
    let rows: Vec<Row> = by_name.values().map(|views| row(views, may_manage)).collect();
    let title = match rows.iter().find(|row| row.is_alarm) {
        Some(row) => format!("Delivery to {} has errors", row.cells[0].text),
        None if rows.is_empty() => "Nobody is notified of problems".to_owned(),
        None => format!("Notifications go to {}", count(rows.len(), "channel")),
    };
    let has_mail = answers.rows().any(|(_, view)| view.channel_type.known() == Some(&ChannelType::Mail));
    let offered = NEW.into_iter().filter(|(name, _)| may_manage && !(has_mail && *name == "mail"));
    let links = offered.map(|(name, label)| {
        (link("/console/edit", &[("kind", "Channel"), ("type", name), ("name", name)]), label.to_owned())
    });
    let table = Table {
        title: "Channels".to_owned(),
        about: ABOUT.to_owned(),
        links: links.collect(),
        columns: &["Channel", "Type", "Status"],
        rows,
        ..Table::default()
    };
    let frame = Frame::new(&visitor, PATH, title, "selvedge channel list").without(answers.missing).live();
    Ok(listing::page(frame, None, vec![table]))
}

/// `views` has one entry for each broker, and is not empty.
fn row(views: &[&ChannelView], may_manage: bool) -> Row {
    let ChannelView { name, channel_type, .. } = views[0];
    let sent: u64 = views.iter().map(|view| view.sent).sum();
    let waiting: u64 = views.iter().map(|view| view.waiting).sum();
    let progress = if waiting == 0 { format!("{sent} sent") } else { format!("{sent} sent, {waiting} waiting") };
    let failure =
        views.iter().find_map(|view| Some(format!("{progress}. {}: {}", view.broker, plain(view.error.as_ref()?))));
    let test = Act { action: "test-channel", subject: name.clone(), label: "Test", warning: "", back: PATH.to_owned() };
    Row {
        link: Some(link_to(Kind::Channel, name)),
        is_alarm: failure.is_some(),
        acts: may_manage.then_some(test).into_iter().collect(),
        cells: cells![name.clone(), channel_type.to_string(), failure.unwrap_or(progress)],
        ..Row::default()
    }
}
