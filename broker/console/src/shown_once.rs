//! The page with a new secret.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_broker_web::login::console_page;

use crate::frame::{Frame, show};
use crate::guides::Instructions;

#[derive(Template)]
#[template(path = "console/shown_once.html")]
pub(super) struct ShownOnce {
    pub frame: Frame,
    /// What to copy, each with its heading.
    pub texts: Vec<(&'static str, String)>,
    pub instructions: Option<Instructions>,
    pub awaited: Option<Awaited>,
    pub next: String,
    /// What else the change did.
    pub notes: Vec<String>,
    /// The page on which a new user's name is settled, if it had an earlier holder.
    pub settle_at: Option<String>,
}

/// The part of a live page that tells whether the secret has been used.
pub(super) struct Awaited {
    pub page: String,
    pub id: String,
}

impl ShownOnce {
    pub fn new(frame: Frame, texts: Vec<(&'static str, String)>) -> Self {
        Self {
            next: frame.section.to_owned(),
            frame,
            texts,
            instructions: None,
            awaited: None,
            notes: Vec::new(),
            settle_at: None,
        }
    }

    /// `next` is where to continue; the page's section if it is empty.
    pub fn page(mut self, next: &str) -> Response {
        if !next.is_empty() {
            console_page(next).clone_into(&mut self.next);
        }
        show(StatusCode::OK, &self)
    }
}
