//! Requests for access: what a visitor may answer, and the visitor's own.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::requests::{AnswerRequest, NewRequest, RequestList, RequestView, Requestable, RequestableList};
use selvedge_broker_web::Context;
use selvedge_domain::words::span;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::frame::{Frame, When, count, sentence, show, stopped};
use super::input::Form;
use super::target::Target;
use super::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/requests";
const HOUR_MS: u64 = 3_600_000;

#[derive(Template)]
#[template(path = "console/requests.html")]
struct Page {
    frame: Frame,
    /// Waiting for an answer of the visitor.
    waiting: Vec<Row>,
    /// The visitor's own.
    own: Vec<Row>,
    /// All others.
    answered: Vec<Row>,
    is_person: bool,
    /// What the visitor can request: single hosts, and wildcards or networks.
    hosts: Vec<Requestable>,
    ranges: Vec<Requestable>,
}

struct Row {
    id: String,
    user: String,
    target: String,
    segment: String,
    reason: String,
    asked: When,
    hours: u64,
    /// What became of it.
    answer: String,
    can_end: bool,
}

pub(super) async fn page(State(context): State<Arc<Context>>, visitor: Visitor) -> Response {
    let answers = tokio::try_join!(
        visitor.ask.own::<RequestList>("/api/v1/requests"),
        visitor.ask.own::<RequestableList>("/api/v1/requests/available")
    );
    let (answer, available) = match answers {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    let (ranges, hosts) = available.applications.into_iter().partition(|it| it.is_range);
    let now_ms = context.cluster.now_ms();
    let (mut waiting, mut own, mut answered) = (Vec::new(), Vec::new(), Vec::new());
    for request in &answer.requests {
        let row = row(request, now_ms);
        match (request.own, request.answer == "open" && request.can_answer) {
            (true, _) => own.push(row),
            (_, true) => waiting.push(row),
            _ => answered.push(row),
        }
    }
    let title = match waiting.len() {
        0 if !visitor.has_role => own.first().map_or("Request access to an application".to_owned(), Row::state),
        0 => "No requests to review".to_owned(),
        1 => "1 request to review".to_owned(),
        more => format!("{} to review", count(more, "request")),
    };
    let mut frame = Frame::new(&visitor, PATH, title, "selvedge request list");
    // Only administrators may follow pages.
    frame.is_live = visitor.has_role;
    show(StatusCode::OK, &Page { frame, waiting, own, answered, is_person: visitor.is_person, hosts, ranges })
}

impl Row {
    fn state(&self) -> String {
        format!("Your request for {} is {}", self.target, self.answer)
    }
}

fn row(request: &RequestView, now_ms: u64) -> Row {
    let (by, comment) = (request.answered_by.clone(), request.comment.clone());
    let comment = if comment.is_empty() { comment } else { format!(": {comment}") };
    let until_ms = request.until_ms;
    let answer = match request.answer.as_str() {
        "approved" if request.in_force => {
            format!("approved by {by} for another {}{comment}", span(until_ms.saturating_sub(now_ms)))
        }
        "approved" => {
            format!("expired (approved by {by}, ended {} ago){comment}", span(now_ms.saturating_sub(until_ms)))
        }
        "refused" => format!("denied by {by}{comment}"),
        "ended" => format!("revoked by {by}{comment}"),
        _ => "pending".to_owned(),
    };
    Row {
        id: request.id.clone(),
        user: request.user.clone(),
        target: request.target.clone(),
        segment: request.segment.clone(),
        reason: request.reason.clone(),
        asked: When::new(request.asked_ms, now_ms),
        hours: (request.life_ms / HOUR_MS).max(1),
        answer,
        can_end: request.can_revoke,
    }
}

#[derive(Deserialize)]
pub(super) struct Answered {
    request: String,
    /// `approve` or `refuse`.
    answer: String,
    #[serde(default)]
    hours: u64,
    #[serde(default)]
    comment: String,
}

/// Sends the visitor's answer.
pub(super) async fn answer(visitor: Visitor, Form(sent): Form<Answered>) -> Response {
    let body = AnswerRequest {
        request: sent.request,
        approved: sent.answer == "approve",
        comment: sent.comment,
        life_ms: sent.hours.saturating_mul(HOUR_MS),
    };
    send(&visitor, "/api/v1/requests/answer", &body).await
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    /// Picked from the list.
    #[serde(default)]
    target: String,
    /// Typed: a host of a wildcard or network.
    #[serde(default)]
    other: String,
    reason: String,
    hours: u64,
}

/// Requests access for the visitor.
pub(super) async fn request(visitor: Visitor, Form(Wanted { target, other, reason, hours }): Form<Wanted>) -> Response {
    let target = if other.trim().is_empty() { target } else { other };
    let invalid = |why: &str| stopped(StatusCode::UNPROCESSABLE_ENTITY, "Invalid application", why);
    let target = match Target::parse(&target) {
        Ok(Target { port: None, .. }) => return invalid("Enter the application with its port, as host:port or a URL."),
        Ok(Target { is_udp: true, .. }) => return invalid("Access requests need a TCP port."),
        Ok(target) => target.to_string(),
        Err(error) => return invalid(&sentence(&error.to_string())),
    };
    let body = NewRequest { target, reason, life_ms: hours.saturating_mul(HOUR_MS) };
    send(&visitor, "/api/v1/requests", &body).await
}

async fn send(visitor: &Visitor, path: &str, body: &impl Serialize) -> Response {
    match visitor.ask.change::<IgnoredAny>("POST", path, body).await {
        Ok(_) => Redirect::to(PATH).into_response(),
        Err(refused) => refused.page(),
    }
}
