//! Tokens and keys that are still valid, with their makers.

use axum::response::Response;
use selvedge_api::access::{DirectoryList, TokenList};
use selvedge_api::enrolment::KeyList;
use selvedge_api::portal_tokens::PortalTokenList;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;

use crate::act::Act;
use crate::bulk::BulkAction;
use crate::frame::Frame;
use crate::input::Query;
use crate::listing::{self, Cell, Row, Search, Table, cells};
use crate::tasks;
use crate::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/credentials";

pub(super) async fn page(visitor: Visitor, Query(search): Query<Search>) -> Result<Response, Response> {
    let tables =
        tokio::try_join!(admin_tokens(&visitor), keys(&visitor), portal_tokens(&visitor), scim_tokens(&visitor));
    let bulk = BulkAction::offered(&[BulkAction::RevokeTokens], &visitor);
    let tables = <[Table; 4]>::from(tables.map_err(Refused::page)?).map(|it| Table { bulk: bulk.clone(), ..it }).into();
    let frame = Frame::new(&visitor, PATH, "Active tokens", "selvedge key list");
    Ok(listing::page(frame, Some(search), tables))
}

async fn admin_tokens(visitor: &Visitor) -> Result<Table, Refused> {
    let title = "API tokens".to_owned();
    if !visitor.may(Permission::Own) {
        return Ok(Table { title, about: "Only owners can view API tokens.".to_owned(), ..Table::default() });
    }
    let found: TokenList = visitor.ask.own("/api/v1/tokens").await?;
    let rows = found.tokens.into_iter().filter(|it| it.valid.unwrap_or(!it.revoked)).map(|it| Row {
        key: format!("tokens/{}", it.id),
        acts: revoke(visitor, "revoke-token", it.id, "This cannot be undone. Credentials it created stay valid."),
        cells: cells![it.name, it.role, left(visitor, it.expires_ms), maker(it.made_by)],
        ..Row::default()
    });
    let columns = &["Name", "Role", "Expires in", "Created by"];
    let about = "Scripts send a token in the header Authorization: Bearer. To replace one, create another, then revoke the old one.";
    Ok(Table {
        title,
        about: about.to_owned(),
        links: tasks::links(visitor, &["token"]),
        columns,
        rows: rows.collect(),
        ..Table::default()
    })
}

async fn keys(visitor: &Visitor) -> Result<Table, Refused> {
    let found: KeyList = visitor.ask.own("/api/v1/keys").await?;
    let now_ms = visitor.ask.context.cluster.now_ms();
    let valid = found.keys.into_iter().filter(|it| !it.revoked && it.uses < it.uses_max && it.expires_ms > now_ms);
    let rows = valid.map(|it| Row {
        key: format!("keys/{}", it.id),
        acts: revoke(visitor, "revoke-key", it.id, "This cannot be undone. Enrolled machines are not affected."),
        cells: cells![
            it.name,
            format!("{}: {}", it.kind, it.target),
            Cell::count((it.uses_max - it.uses) as usize),
            left(visitor, Some(it.expires_ms)),
            maker(it.made_by),
        ],
        ..Row::default()
    });
    let columns = &["Name", "Enrols", "Uses left", "Expires in", "Created by"];
    Ok(Table { title: "Join tokens and enrolment codes".to_owned(), columns, rows: rows.collect(), ..Table::default() })
}

async fn portal_tokens(visitor: &Visitor) -> Result<Table, Refused> {
    let found: PortalTokenList = visitor.ask.own("/api/v1/portal-tokens").await?;
    let rows = found.tokens.into_iter().map(|it| Row {
        key: format!("portal-tokens/{}", it.id),
        acts: revoke(visitor, "revoke-portal-token", it.id, "This cannot be undone. Programs using it lose access."),
        cells: cells![
            it.name,
            it.application,
            it.owner.clone(),
            left(visitor, Some(it.expires_ms)),
            it.made_by.unwrap_or(it.owner),
        ],
        ..Row::default()
    });
    let columns = &["Name", "Application", "Acts as", "Expires in", "Created by"];
    Ok(Table { title: "Portal tokens".to_owned(), columns, rows: rows.collect(), ..Table::default() })
}

async fn scim_tokens(visitor: &Visitor) -> Result<Table, Refused> {
    let found: DirectoryList = visitor.ask.own("/api/v1/directories").await?;
    let rows = found.directories.into_iter().filter(|it| !it.local).map(|it| Row {
        cells: cells![it.name, it.token_made_by.unwrap_or_else(|| "Not recorded, or no token".to_owned())],
        ..Row::default()
    });
    let links = tasks::links(visitor, &["scim"]);
    let columns = &["Directory", "Created by"];
    Ok(Table { title: "SCIM tokens".to_owned(), links, columns, rows: rows.collect(), ..Table::default() })
}

fn revoke(visitor: &Visitor, action: &'static str, subject: String, warning: &'static str) -> Vec<Act> {
    let act = Act { action, subject, label: "Revoke", warning, back: PATH.to_owned() };
    visitor.may(Permission::Enrol).then_some(act).into_iter().collect()
}

fn left(visitor: &Visitor, expires_ms: Option<u64>) -> Cell {
    Cell::time_left(expires_ms.map(|ms| ms.saturating_sub(visitor.ask.context.cluster.now_ms())))
}

fn maker(made_by: Option<String>) -> String {
    made_by.unwrap_or_else(|| "Not recorded".to_owned())
}
