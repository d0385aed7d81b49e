//! Names that have changed hands: the list, and the page on which one is settled.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::names::{HolderList, NameKind, SettleRequest, Settled, Settlement, objects_in_words};
use selvedge_domain::Permission;
use serde::Deserialize;

use crate::frame::{Frame, count, link, plain, quoted, sentence, show};
use crate::input::{Form, Query};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/people/names";
const SETTLE: &str = "/api/v1/names/settle";
/// Rows of each list in a preview.
const SHOWN_MAX: usize = 10;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Which {
    /// Empty for the list.
    name: String,
    kind: String,
}

#[derive(Deserialize)]
pub(super) struct Answer {
    /// Empty for everybody who was provisioned again.
    name: String,
    kind: String,
    settlement: Settlement,
    digest: String,
}

#[derive(Template)]
#[template(path = "console/names.html")]
struct Page {
    frame: Frame,
    which: Which,
    list: HolderList,
    choices: Vec<Choice>,
}

/// One way to settle, with its preview or the reason why it is not possible.
struct Choice {
    settlement: Settlement,
    heading: &'static str,
    meaning: &'static str,
    button: &'static str,
    preview: Result<Settled, String>,
}

/// The page of one name.
pub(super) fn page_of(name: &str, kind: &str) -> String {
    link(PATH, &[("name", name), ("kind", kind)])
}

pub(super) async fn page(visitor: Visitor, Query(which): Query<Which>) -> Result<Response, Response> {
    let which = Which { name: which.name.trim().to_owned(), ..which };
    let query = [("name", which.name.as_str()), ("kind", &which.kind)];
    let path = link("/api/v1/names", &Vec::from_iter(query.into_iter().filter(|(_, value)| !value.is_empty())));
    let list: HolderList = visitor.ask.own(&path).await.map_err(|refused| refused.page())?;
    let offers = match (which.name.is_empty(), list.provisioned_again, list.total) {
        _ if !visitor.may(Permission::Manage) => &[][..],
        (true, 0, _) | (false, _, 0) => &[],
        (true, ..) => &[(Settlement::Same, "Provisioned again", PROVISIONED_AGAIN, "Settle all as the same")],
        (false, ..) => &[
            (Settlement::Same, "The same", SAME, "Settle as the same"),
            (Settlement::Different, "Different", DIFFERENT, "Settle as different"),
        ],
    };
    let mut choices = Vec::new();
    for &(settlement, heading, meaning, button) in offers {
        let preview = visitor.ask.change("POST", SETTLE, &request(&which.name, &which.kind, settlement)).await;
        choices.push(Choice { settlement, heading, meaning, button, preview: preview.map_err(|refused| refused.why) });
    }
    let (title, command) = match (which.name.as_str(), list.total) {
        ("", 0) => ("No name needs settling".to_owned(), "selvedge name list".to_owned()),
        ("", total) => (format!("{} to settle", count(total, "name")), "selvedge name list".to_owned()),
        (name, 0) => (format!("Nobody is known as {name}"), format!("selvedge name show {}", quoted(name))),
        (name, _) => (format!("The holders of {name}"), format!("selvedge name settle {}", quoted(name))),
    };
    Ok(show(StatusCode::OK, &Page { frame: Frame::new(&visitor, PATH, title, command), which, list, choices }))
}

pub(super) async fn settle(visitor: Visitor, Form(answer): Form<Answer>) -> Response {
    let preview = request(&answer.name, &answer.kind, answer.settlement);
    let body = SettleRequest { dry_run: false, expect_digest: Some(answer.digest), ..preview };
    match visitor.ask.change::<Settled>("POST", SETTLE, &body).await {
        Ok(_) => Redirect::to(PATH).into_response(),
        Err(refused) => refused.page(),
    }
}

const SAME: &str = "The later holder takes the earlier one's place everywhere, and both share their restrictions.";
const DIFFERENT: &str = "The later holder inherits nothing. If nobody has the name now, it is erased.";
const PROVISIONED_AGAIN: &str = "These have the externalId of a deleted user or group, and can take their places.";

fn request(name: &str, kind: &str, settlement: Settlement) -> SettleRequest {
    let name = (!name.is_empty()).then(|| name.to_owned());
    SettleRequest { kind: kind.parse::<NameKind>().ok(), ..SettleRequest::preview(name, settlement) }
}

impl Choice {
    fn value(&self) -> &'static str {
        if self.settlement == Settlement::Same { "same" } else { "different" }
    }
}
