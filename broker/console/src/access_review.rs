//! Access reviews of applications and leavers, to read and to download.

use askama::Template;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use selvedge_api::config::ObjectList;
use selvedge_api::review::{PastReview, Review, ReviewSubject, time};
use selvedge_broker_web::api::review;
use selvedge_broker_web::ask::Refused;
use serde::Deserialize;

use super::days;
use crate::frame::{Frame, link, quoted, sentence, show};
use crate::input::Query;
use crate::target::Target;
use crate::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/access-review";
/// Rows on the page; the files have all.
const SHOWN_MAX: usize = 500;

#[derive(Deserialize)]
pub(super) struct Asked {
    #[serde(default)]
    application: String,
    #[serde(default)]
    user: String,
    #[serde(default)]
    since: String,
    #[serde(default)]
    until: String,
    /// The time zone of those days.
    #[serde(default)]
    zone: String,
    download: Option<Format>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Format {
    Csv,
    Signed,
}

#[derive(Template)]
#[template(path = "console/access_review.html")]
struct Page {
    frame: Frame,
    asked: Asked,
    applications: Vec<String>,
    problem: String,
    review: Option<Review>,
    pin: String,
}

impl Page {
    fn download(&self, format: &str) -> String {
        let Asked { application, user, since, until, zone, .. } = &self.asked;
        link(
            PATH,
            &[
                ("application", application),
                ("user", user),
                ("since", since),
                ("until", until),
                ("zone", zone),
                ("download", format),
            ],
        )
    }
}

pub(super) async fn page(visitor: Visitor, Query(asked): Query<Asked>) -> Result<Response, Response> {
    let segments = visitor.ask.own::<ObjectList>("/api/v1/objects?kind=Segment").await.map_err(Refused::page)?;
    let matched = Target::in_search(&asked.application).and_then(|target| target.application(&visitor.ask.context));
    let (subject, option) = match (matched.as_deref().unwrap_or(asked.application.trim()), asked.user.trim()) {
        ("", "") => (None, "--app NAME".to_owned()),
        ("", name) => (Some(ReviewSubject::User(name.to_owned())), format!("--user {}", quoted(name))),
        (name, _) => (Some(ReviewSubject::Application(name.to_owned())), format!("--app {}", quoted(name))),
    };
    let since = days::start_of(asked.since.trim(), &asked.zone);
    let until = days::end_of(asked.until.trim(), &asked.zone, visitor.ask.context.cluster.now_ms());
    let [since, until] = [since, until].map(|time| Some(time).filter(|time| !time.is_empty()));
    let flags = [("--since", &since), (if since.is_some() { "--until" } else { "--at" }, &until)];
    let when =
        String::from_iter(flags.into_iter().filter_map(|(flag, it)| Some(format!(" {flag} {}", quoted(it.as_ref()?)))));
    let mut page = Page {
        frame: Frame::new(&visitor, PATH, "Access review", format!("selvedge audit review {option}{when}")),
        applications: segments.objects.iter().map(|object| object.key().name).collect(),
        problem: String::new(),
        review: None,
        pin: visitor.ask.context.anchors.pin().to_string(),
        asked,
    };
    if let Some(subject) = subject {
        match (review::of_past(&visitor.ask, PastReview { subject, until, since }).await, page.asked.download) {
            (Ok(review), Some(format)) => return file(&visitor, review, format).await.map_err(Refused::page),
            (Ok(review), None) => {
                page.frame = Frame { title: review.finding(), ..page.frame }.without(review.missing.clone());
                page.review = Some(review);
            }
            (Err(problem), _) => page.problem = sentence(&problem.detail),
        }
    }
    Ok(show(StatusCode::OK, &page))
}

async fn file(visitor: &Visitor, review: Review, format: Format) -> Result<Response, Refused> {
    let (ReviewSubject::Application(name) | ReviewSubject::User(name)) = &review.subject;
    let name = review.leavers.first().map_or(name, |user| &user.name);
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = format!("review-{name:.60}-{:.10}", time(review.time_ms));
    let attached =
        |extension: &str| [(header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.{extension}\""))];
    Ok(match format {
        Format::Csv => {
            (attached("csv"), [(header::CONTENT_TYPE, "text/csv; charset=utf-8")], review.csv()).into_response()
        }
        Format::Signed => {
            (attached("json"), axum::Json(review::signed(&visitor.ask.context, review).await?)).into_response()
        }
    })
}
