//! What all pages share: navigation, headers, and how numbers and times are written.

use askama::Template;
use askama::filters::HtmlSafe;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse as _, Response};
use selvedge_domain::words::span;

use super::listing::View;
use super::navigation::Navigation;
use super::visitor::Visitor;

/// Nothing from elsewhere, and no frames around the pages.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The parts around a page.
pub(super) struct Frame {
    /// The page's finding, which is also its heading.
    pub title: String,
    /// Path of the section that it belongs to.
    pub section: &'static str,
    /// Name of the visitor.
    pub who: String,
    /// Brokers that did not answer.
    pub missing: Vec<String>,
    /// The equivalent command.
    pub command: String,
    /// The page is kept up to date while it is open.
    pub is_live: bool,
    /// The visitor has a role, or leads a team.
    pub has_role: bool,
    /// The visitor may change the configuration and users.
    pub may_manage: bool,
    /// The repository that manages the object on this page.
    pub managed_by: Option<String>,
    /// The visitor is a user, and so has an account page.
    pub is_person: bool,
    /// Address and label of the button beside the heading.
    pub main_action: Option<(String, String)>,
    pub navigation: Navigation,
    pub view: View,
}

impl Frame {
    pub fn new(visitor: &Visitor, section: &'static str, title: impl Into<String>, command: impl Into<String>) -> Self {
        let (title, command) = (title.into(), command.into());
        let (who, has_role) = (visitor.name.clone(), visitor.has_role);
        let may_manage = visitor.may(selvedge_domain::Permission::Manage);
        let section =
            if visitor.is_only_lead && section == "/console/applications" { crate::team::PATH } else { section };
        Self {
            may_manage,
            title,
            section,
            who,
            missing: Vec::new(),
            command,
            is_live: false,
            has_role,
            managed_by: None,
            is_person: visitor.is_person,
            main_action: None,
            navigation: Navigation::of(visitor),
            view: visitor.view.clone(),
        }
    }

    /// Says where to change the page's object, if not here.
    pub fn about(self, visitor: &Visitor, object: Option<&selvedge_domain::spec::Key>) -> Self {
        // The name may come from a form, unchecked by the admin API.
        let object = object.filter(|key| visitor.may(selvedge_domain::Permission::Read) || visitor.manages(key));
        Self { managed_by: object.and_then(|key| visitor.ask.context.cluster.state().managed_by(key)), ..self }
    }

    /// Sets the page's main action.
    pub fn action(self, link: impl Into<String>, label: impl Into<String>) -> Self {
        Self { main_action: Some((link.into(), label.into())), ..self }
    }

    /// The same, only for visitors who may change the configuration.
    pub fn managing_action(self, link: impl Into<String>, label: &str) -> Self {
        if self.may_manage { self.action(link, label) } else { self }
    }

    /// Makes the first of these links the main action, unless the page has one.
    pub fn promote(self, links: &mut Vec<(String, String)>) -> Self {
        if self.main_action.is_some() || links.is_empty() {
            return self;
        }
        Self { main_action: Some(links.remove(0)), ..self }
    }

    /// Names brokers that did not answer.
    pub fn without(mut self, missing: Vec<String>) -> Self {
        self.missing.extend(missing);
        self.missing.sort_unstable();
        self.missing.dedup();
        self
    }

    /// Keeps the page up to date while it is open.
    pub fn live(self) -> Self {
        Self { is_live: true, ..self }
    }
}

/// Renders a page.
pub(super) fn show(status: StatusCode, page: &impl Template) -> Response {
    let html = page.render().unwrap_or_else(|error| {
        tracing::error!(%error, "cannot render a console page");
        String::new()
    });
    let mut response = (status, Html(html)).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    response
}

#[derive(Template)]
#[template(path = "console/stopped.html")]
struct Stopped<'a> {
    heading: &'a str,
    why: &'a str,
}

/// A page that says why another one cannot be shown.
pub(super) fn stopped(status: StatusCode, heading: &str, why: &str) -> Response {
    show(status, &Stopped { heading, why })
}

/// A time, as the console shows it.
#[derive(Clone, Template)]
#[template(source = r#"<time datetime="{{ exact }}" title="{{ exact }}">{{ ago }} ago</time>"#, ext = "html")]
pub(super) struct When {
    /// `12 min`.
    pub ago: String,
    /// `2026-01-31T08:00:00Z`.
    pub exact: String,
}

impl HtmlSafe for When {}

impl When {
    pub fn new(at_ms: u64, now_ms: u64) -> Self {
        Self { ago: span(now_ms.saturating_sub(at_ms)), exact: moment(at_ms) }
    }
}

/// `2026-01-31T08:00:00Z`, which `times.js` shows in the viewer's time zone.
pub(super) fn moment(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
    format!("{at:.0}")
}

/// `1 session`, `2 sessions`, `2 people`.
pub(super) fn count(number: usize, what: &str) -> String {
    match (number, what) {
        (1, _) => format!("1 {what}"),
        (_, "policy") => format!("{number} policies"),
        (_, "directory") => format!("{number} directories"),
        _ => format!("{number} {what}s"),
    }
}

/// A path with a query.
pub fn link(path: &str, query: &[(&str, &str)]) -> String {
    let mut url = reqwest::Url::parse("https://console.invalid").expect("a valid URL");
    url.set_path(path);
    url.query_pairs_mut().extend_pairs(query);
    format!("{}?{}", url.path(), url.query().unwrap_or_default())
}

/// Text without the marks that command lines put around names, beginning with a capital letter.
pub(super) fn sentence(text: &str) -> String {
    let text = plain(text);
    let mut letters = text.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

/// `Application wiki created`: files call an application a `Segment`, and the console does not.
pub(super) fn change_in_words(change: &selvedge_api::config::ObjectChange) -> String {
    let words = plain(&change.in_words(""));
    match words.split_once(' ') {
        Some(("Segment", rest)) => format!("Application {rest}"),
        Some(("SegmentGroup", rest)) => format!("Application group {rest}"),
        _ => words,
    }
}

/// Text without the marks that command lines put around names.
pub(super) fn plain(text: &str) -> String {
    text.replace('`', "")
}

/// A word of a command line, in quotes if a shell would not take it as one.
pub(super) fn quoted(word: &str) -> String {
    // In a terminal, they could end the command and begin another one.
    let word: String = word.chars().filter(|c| !c.is_control()).collect();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@%+=,".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_links_are_written_for_people_and_browsers() {
        let when = When::new(0, 7_200_000);
        assert_eq!((when.ago.as_str(), when.exact.as_str()), ("2 h", "1970-01-01T00:00:00Z"));
        assert_eq!((count(1, "session"), count(2, "session")), ("1 session".into(), "2 sessions".into()));
        assert_eq!(link("/console/why", &[("user", "ä b&c=1")]), "/console/why?user=%C3%A4+b%26c%3D1");
        assert_eq!(
            (quoted("ann@corp.example"), quoted("it's; rm")),
            ("ann@corp.example".into(), r"'it'\''s; rm'".into())
        );
    }
}
