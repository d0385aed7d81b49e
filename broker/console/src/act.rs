//! Buttons that change something, and what they do.

use askama::Template;
use askama::filters::HtmlSafe;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::access::{LoginsOf, MadeBy};
use selvedge_api::agents::Confirmation;
use selvedge_api::ca::EndRotation;
use selvedge_api::cluster::Drain;
use selvedge_api::machines::{ApproveDevice, Deletion, ReadmissionAnswer, ReleaseAsked, Revoke};
use selvedge_api::people::{GroupRole, UserOwner, Which, WhichLocalUser};
use selvedge_api::phones::{DisablePhones, EnablePhones};
use selvedge_api::sessions::{Cut, SessionList};
use selvedge_api::updates::{ResumeRollouts, WhichRollouts};
use selvedge_broker_web::ask::{ANSWER_TIMEOUT, Refused};
use selvedge_domain::rows::EnrolKind;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::frame::stopped;
use super::input::Form;
use super::trials;
use super::visitor::{RefusalPage as _, Visitor};

/// A button.
#[derive(Template)]
#[template(path = "console/act.html")]
pub(super) struct Act {
    /// What it does: see [`act`].
    pub action: &'static str,
    /// Whom or what it concerns.
    pub subject: String,
    pub label: &'static str,
    /// What the visitor should know before; empty if it can easily be undone.
    pub warning: &'static str,
    /// The page to return to.
    pub back: String,
}

impl HtmlSafe for Act {}

/// The buttons of one object. Those with a warning are in one menu.
#[derive(Template)]
#[template(path = "console/acts.html")]
pub(super) struct Acts {
    safe: Vec<Act>,
    dangerous: Vec<Act>,
    /// Set in a list, where the menu has no visible label.
    row: Option<String>,
}

impl HtmlSafe for Acts {}

impl Acts {
    pub fn new(acts: Vec<Act>) -> Self {
        let (safe, dangerous) = acts.into_iter().partition(|act| act.warning.is_empty());
        Self { safe, dangerous, row: None }
    }

    pub fn of_row(acts: Vec<Act>, name: &str) -> Self {
        Self { row: Some(name.to_owned()), ..Self::new(acts) }
    }

    pub fn is_empty(&self) -> bool {
        self.safe.is_empty() && self.dangerous.is_empty()
    }
}

#[derive(Deserialize)]
pub(super) struct Sent {
    action: String,
    subject: String,
    back: String,
}

/// Does what a button says, and returns to its page.
pub(super) async fn act(visitor: Visitor, Form(sent): Form<Sent>) -> Response {
    let Sent { action, subject, mut back } = sent;
    if !is_page(&back) || !subject.chars().all(|c| !c.is_control()) {
        return stopped(StatusCode::BAD_REQUEST, "Invalid request", "Go back and try again.");
    }
    let done = match action.as_str() {
        "disable" | "enable" => change(&visitor, "POST", &format!("/api/v1/{action}"), &Which { subject }).await,
        "revoke" => change(&visitor, "POST", "/api/v1/revoke", &Revoke { subject }).await,
        "release" => {
            change(&visitor, "POST", "/api/v1/release", &ReleaseAsked { subject: Some(subject), cluster_id: None })
                .await
        }
        "readmit" => {
            let body = ReadmissionAnswer { request: subject, target: None, reject: false };
            change(&visitor, "POST", "/api/v1/readmit", &body).await
        }
        "revoke-made" => change(&visitor, "POST", "/api/v1/made/revoke", &MadeBy { maker: subject }).await,
        "adopt-made" => change(&visitor, "POST", "/api/v1/made/adopt", &MadeBy { maker: subject }).await,
        "sign-out" => change(&visitor, "POST", "/api/v1/users/sign-out", &LoginsOf { user: subject }).await,
        "confirm-mode" => change(&visitor, "POST", "/api/v1/agents/confirm", &Confirmation { subject }).await,
        "delete" => match subject.split_once('/') {
            Some((kind @ ("connector" | "gateway" | "agent" | "portal"), id)) => {
                let body = EnrolKind::named(kind).and_then(|kind| Deletion::new(kind, id.to_owned()));
                change(&visitor, "POST", &format!("/api/v1/{kind}s/delete"), &body).await
            }
            _ => return stopped(StatusCode::BAD_REQUEST, "Invalid request", "Go back and try again."),
        },
        "drain" | "serve" if is_id(&subject) => {
            let path = format!("/api/v1/cluster/brokers/{subject}/drain");
            change(&visitor, "POST", &path, &Drain { draining: action == "drain", deadline_ms: None }).await
        }
        "revoke-key" | "revoke-token" | "revoke-portal-token" if is_id(&subject) => {
            let path = format!("/api/v1/{}s/{subject}", action.trim_start_matches("revoke-"));
            change(&visitor, "DELETE", &path, &()).await
        }
        "finish-rotation" => {
            change(&visitor, "POST", "/api/v1/ca/finish", &EndRotation { fingerprint: subject, force: false }).await
        }
        "roll-back-rotation" => {
            change(&visitor, "POST", "/api/v1/ca/rollback", &EndRotation { fingerprint: subject, force: false }).await
        }
        "pause-update" => change(&visitor, "POST", "/api/v1/updates/pause", &rollouts(subject)).await,
        "resume-update" => change(&visitor, "POST", "/api/v1/updates/resume", &rollouts(subject)).await,
        "stop-update" => change(&visitor, "POST", "/api/v1/updates/off", &rollouts(subject)).await,
        "skip-update" => match subject.split_once(' ') {
            Some((machine, group)) => {
                let body = ResumeRollouts { groups: vec![group.to_owned()], skip: vec![machine.to_owned()] };
                change(&visitor, "POST", "/api/v1/updates/resume", &body).await
            }
            None => return stopped(StatusCode::BAD_REQUEST, "Invalid request", "Go back and try again."),
        },
        "enable-phones" => {
            let body = EnablePhones { portal_group: Some(subject), ..EnablePhones::default() };
            change(&visitor, "POST", "/api/v1/phones/enable", &body).await
        }
        "disable-phones" => {
            change(
                &visitor,
                "POST",
                "/api/v1/phones/disable",
                &DisablePhones { replace_key: false, portal_group: Some(subject) },
            )
            .await
        }
        "remove-role" => {
            change(&visitor, "POST", "/api/v1/groups/role", &GroupRole { group: subject, role: None }).await
        }
        "approve-device" => {
            change(&visitor, "POST", "/api/v1/devices/approve", &ApproveDevice { device: subject }).await
        }
        "make-owner" | "remove-owner" => {
            let body = UserOwner { user: subject, owner: action == "make-owner" };
            change(&visitor, "POST", "/api/v1/users/owner", &body).await
        }
        "unlock" => change(&visitor, "POST", "/api/v1/users/unlock", &WhichLocalUser { user: subject }).await,
        "delete-user" => {
            "/console/people".clone_into(&mut back);
            change(&visitor, "POST", "/api/v1/users/delete", &WhichLocalUser { user: subject }).await
        }
        "confirm-sync" => crate::directory_sync::confirm(&visitor, &subject).await,
        "forget-sync" if is_id(&subject) => {
            change(&visitor, "DELETE", &format!("/api/v1/directories/{subject}/sync"), &()).await
        }
        "disconnect-directory" | "dismiss-failures" | "limit-silence" => {
            crate::directories::act(&visitor, &action, &subject).await
        }
        "resend-rejected" => crate::receivers::clear(&visitor, "resend", subject).await,
        "dismiss-rejected" => crate::receivers::clear(&visitor, "dismiss", subject).await,
        "test-receiver" => return trials::receiver(&visitor, &subject).await.unwrap_or_else(Refused::page),
        "test-channel" => return trials::channel(&visitor, &subject).await.unwrap_or_else(Refused::page),
        "test-directory" => return trials::directory(&visitor, &subject).await.unwrap_or_else(Refused::page),
        // Only the broker that carries a session can end it.
        "end-session" => cut(&visitor, &Cut { session: Some(subject), user: None }).await,
        "end-sessions" => cut(&visitor, &Cut { session: None, user: Some(subject) }).await,
        _ => return stopped(StatusCode::BAD_REQUEST, "Invalid request", "Go back and try again."),
    };
    match done {
        Ok(()) => Redirect::to(&back).into_response(),
        Err(refused) => refused.page(),
    }
}

/// Returns true for an address in the console, so that nobody can be led to another site.
pub(super) fn is_page(address: &str) -> bool {
    let is_own = address == "/console" || address.starts_with("/console/") || address.starts_with("/console?");
    is_own && !address.contains(char::is_control)
}

/// Returns true if this can be a part of a path.
pub(super) fn is_id(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// An empty name stands for all update groups.
fn rollouts(group: String) -> WhichRollouts {
    WhichRollouts { groups: if group.is_empty() { Vec::new() } else { vec![group] } }
}

pub(super) async fn change(visitor: &Visitor, method: &str, path: &str, body: &impl Serialize) -> Result<(), Refused> {
    visitor.ask.change::<IgnoredAny>(method, path, body).await.map(drop)
}

pub(super) async fn cut(visitor: &Visitor, body: &Cut) -> Result<(), Refused> {
    let answers = visitor.ask.send::<SessionList>("POST", "/api/v1/sessions/cut", body, ANSWER_TIMEOUT).await?;
    let was_found = body.session.is_some() && answers.rows().next().is_some();
    if was_found || answers.missing.is_empty() {
        return Ok(());
    }
    let why =
        format!("no response from {}, so sessions there may still be open: try again", answers.missing.join(", "));
    Err(Refused { status: StatusCode::BAD_GATEWAY, why })
}
