//! The cluster's certificate authorities (CAs), who depends on each, and the progress of a rotation.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::ca::{CaPhase, CaStatus};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::words::span;

use crate::act::Act;
use crate::frame::{Frame, moment, sentence, show};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/ca";

#[derive(Template)]
#[template(path = "console/ca.html")]
struct Page {
    frame: Frame,
    status: CaStatus,
    /// Empty without a rotation.
    progress: String,
    /// The recommended action, in pieces: every second one is a command.
    advice: Vec<String>,
    /// The expiry of each of the status's CAs.
    expiries: Vec<String>,
    acts: Vec<Act>,
}

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let status: CaStatus = visitor.ask.own("/api/v1/ca").await.map_err(Refused::page)?;
    let title = title(&status, visitor.ask.context.cluster.now_ms());
    let page = Page {
        frame: Frame::new(&visitor, PATH, title, "selvedge ca status").live(),
        progress: if status.is_in(CaPhase::Idle) { String::new() } else { sentence(&status.progress()) },
        advice: status.next.iter().flat_map(|next| next.split('`')).map(str::to_owned).collect(),
        expiries: status.authorities.iter().map(|authority| moment(authority.expires_ms)).collect(),
        acts: if visitor.may(Permission::Own) { acts(&status) } else { Vec::new() },
        status,
    };
    Ok(show(StatusCode::OK, &page))
}

fn title(status: &CaStatus, now_ms: u64) -> String {
    match status.authorities.iter().find(|authority| authority.state == "signing") {
        Some(signing) if signing.expired => "The certificate authority has expired".to_owned(),
        Some(signing) if status.is_in(CaPhase::Idle) => {
            format!("The certificate authority expires in {}", span(signing.expires_ms.saturating_sub(now_ms)))
        }
        _ if status.can_finish => "The CA rotation is ready to finish".to_owned(),
        _ => "A CA rotation is in progress".to_owned(),
    }
}

fn acts(status: &CaStatus) -> Vec<Act> {
    let Some(new) = status.authorities.first() else { return Vec::new() };
    let act = |action, label, warning| Act {
        action,
        subject: new.fingerprint.clone(),
        label,
        warning,
        back: PATH.to_owned(),
    };
    let mut acts = Vec::new();
    if status.can_finish {
        acts.push(act(
            "finish-rotation",
            "Finish rotation",
            "Machines stop trusting the old CA. This cannot be undone.",
        ));
    }
    if status.is_in(CaPhase::TrustBoth) || status.is_in(CaPhase::SignNew) {
        acts.push(act(
            "roll-back-rotation",
            "Roll back",
            "Machines return to the old CA, and the new one is discarded.",
        ));
    }
    acts
}
