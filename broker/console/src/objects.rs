//! Lists of the configuration objects that have no page of their own.

use axum::response::Response;
use futures::future::try_join_all;
use selvedge_api::config::ObjectList;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::Permission;
use selvedge_domain::spec::{Kind, Object};
use selvedge_domain::words::some_of;

use crate::editor::{ObjectForm, link_to};
use crate::frame::{Frame, sentence};
use crate::input::Query;
use crate::listing::{self, Cell, Row, Search, Table};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) async fn sites(visitor: Visitor, Query(search): Query<Search>) -> Response {
    let frame = Frame::new(&visitor, "/console/sites", "Sites, regions and DNS zones", "selvedge get");
    page(&visitor, frame, search, &[Kind::Site, Kind::Workload, Kind::ConnectorGroup, Kind::Region, Kind::Zone]).await
}

pub(super) async fn browser_access(visitor: Visitor, Query(search): Query<Search>) -> Response {
    let frame = Frame::new(&visitor, "/console/browser-access", "Browser access", "selvedge get");
    let frame = frame.managing_action("/console/task?task=publish", "Publish a web application");
    page(&visitor, frame, search, &[Kind::WebApplication, Kind::PortalGroup]).await
}

pub(super) async fn groups(visitor: Visitor, Query(search): Query<Search>) -> Response {
    let frame = Frame::new(&visitor, "/console/groups", "User and application groups", "selvedge group list");
    let tables = tokio::try_join!(crate::group::table(&visitor), table(&visitor, Kind::SegmentGroup));
    match tables {
        Ok((users, applications)) => listing::page(frame, Some(search), vec![users, applications]),
        Err(refused) => refused.page(),
    }
}

pub(super) async fn organisation(visitor: Visitor) -> Result<Response, Response> {
    let mut table = table(&visitor, Kind::Organisation).await.map_err(Refused::page)?;
    table.title = "Branding, devices and accounts".to_owned();
    table.links.clear();
    let mut frame = Frame::new(&visitor, "/console/organisation", "Organisation", "selvedge organisation show");
    if visitor.may(Permission::Manage) {
        let form = table.rows.first().and_then(|row| row.link.clone());
        frame = frame
            .action(form.as_deref().unwrap_or("/console/edit?kind=Organisation&name=default"), "Edit organisation");
    }
    Ok(listing::page(frame, None, vec![table]))
}

pub(super) async fn of_kind(ask: &Ask, kind: Kind) -> Result<Vec<Object>, Refused> {
    Ok(ask.own::<ObjectList>(&format!("/api/v1/objects?kind={kind:?}")).await?.objects)
}

pub(super) async fn table(visitor: &Visitor, kind: Kind) -> Result<Table, Refused> {
    let noun = ObjectForm::of(kind).map_or("object", |form| form.noun);
    let new = match kind {
        // Its own form needs a portal group.
        Kind::WebApplication => {
            ("/console/task?task=browser-access".to_owned(), "Add an existing application".to_owned())
        }
        _ => (format!("/console/edit?kind={kind:?}"), format!("New {noun}")),
    };
    let row = |object: &Object| {
        let name = object.key().name;
        Row {
            link: Some(link_to(kind, &name)),
            cells: [name].into_iter().chain(cells(object)).map(Cell::from).collect(),
            ..Row::default()
        }
    };
    let (about, columns) = heading(kind);
    Ok(Table {
        title: format!("{}s", sentence(noun)),
        about: about.to_owned(),
        links: visitor.may(Permission::Manage).then_some(new).into_iter().collect(),
        columns,
        rows: of_kind(&visitor.ask, kind).await?.iter().map(row).collect(),
        ..Table::default()
    })
}

async fn page(visitor: &Visitor, frame: Frame, search: Search, kinds: &[Kind]) -> Response {
    match try_join_all(kinds.iter().map(|kind| table(visitor, *kind))).await {
        Ok(tables) => listing::page(frame, Some(search), tables),
        Err(refused) => refused.page(),
    }
}

fn heading(kind: Kind) -> (&'static str, &'static [&'static str]) {
    match kind {
        Kind::Site => ("A site is a network with gateways or agents.", &["Name", "DNS forwarders"]),
        Kind::Workload => ("Gateways identify workloads by IP address.", &["Name", "Site", "Addresses"]),
        Kind::ConnectorGroup => {
            ("Connectors in a group serve the same applications, for high availability.", &["Name", "Region"])
        }
        Kind::Organisation => (
            "",
            &["Name in files", "Logo", "Help contact", "Organisation name", "Device approval", "Password recovery"],
        ),
        Kind::Region => ("", &["Name", "Latitude, longitude"]),
        Kind::Zone => ("Clients send DNS queries for these domains to brokers.", &["Domain", "Inaccessible names"]),
        Kind::WebApplication => (
            "Users open web applications in a browser, without the client.",
            &["Name", "Application", "Public host name"],
        ),
        Kind::PortalGroup => ("Portals in a group serve the same web applications.", &["Name", "Start page"]),
        Kind::Posture => ("Policies can require devices to pass a posture profile.", &["Name", "Source", "Checks"]),
        _ => ("", &["Name"]),
    }
}

fn cells(object: &Object) -> Vec<String> {
    match object {
        Object::Organisation(own) => {
            let [logo, approval, recovery] = [!own.logo.is_empty(), own.approve_devices(), own.password_recovery]
                .map(|is_set| if is_set { "Yes" } else { "No" }.to_owned());
            vec![logo, own.help.clone(), own.title().to_owned(), approval, recovery]
        }
        Object::Site(site) => vec![some_of(&site.resolvers)],
        Object::Workload(workload) => vec![workload.site.clone(), some_of(&workload.addresses)],
        Object::ConnectorGroup(group) => vec![group.region.clone()],
        Object::Region(region) => vec![format!("{}, {}", region.latitude, region.longitude)],
        Object::Zone(zone) => vec![if zone.pass { "Fall back to system DNS" } else { "Do not resolve" }.to_owned()],
        Object::WebApplication(application) => vec![application.segment.clone(), application.hostname.clone()],
        Object::PortalGroup(group) => vec![group.start_page().unwrap_or_default()],
        Object::Posture(profile) => {
            let files = profile.files.iter().map(|it| &it.path).chain(profile.certificate.iter().map(|it| &it.path));
            let checks: Vec<String> = profile.facts.keys().chain(files).cloned().collect();
            vec![profile.source().to_owned(), some_of(&checks)]
        }
        _ => Vec::new(),
    }
}
