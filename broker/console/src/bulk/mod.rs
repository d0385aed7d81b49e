//! Reviews an action on the selected rows of a list, and applies it.
//!
//! **Invariant:** configuration objects change all together or not at all. Other rows change one by one, and every
//! failure is named.

mod action;

use std::collections::BTreeMap;
use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use futures::{StreamExt as _, stream};
use selvedge_api::effects::AccessEffects;
use selvedge_api::people::{GroupList, UserAction, UsersChange, UsersPreview};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::spec::{Edit, Key, Kind};
use serde::de::IgnoredAny;

use self::action::Outcome;
pub(crate) use self::action::{BulkAction, Step};
use crate::act::is_page;
use crate::frame::{Frame, count, plain, sentence, show, stopped};
use crate::input::Form;
use crate::listing::PAGE_SIZES;
use crate::review::{self, Draft};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/bulk";
pub(super) const NO_OWNER_LEFT: &str =
    "No owner would be left to appoint administrators or enable owners. Invite another owner first.";
const ROWS_MAX: usize = PAGE_SIZES[PAGE_SIZES.len() - 1];
const REQUESTS_AT_ONCE: usize = 8;
/// For a row that meets the rate limit.
const RETRIES_MAX: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const CHANGES_SHOWN: usize = 50;

/// A selected row.
#[derive(Clone)]
pub(crate) struct Selected {
    pub key: String,
    pub name: String,
}

impl Selected {
    /// The value of its checkbox.
    pub fn encoded(&self) -> String {
        serde_json::json!([self.key, self.name]).to_string()
    }

    fn decoded(value: &str) -> Option<Self> {
        serde_json::from_str(value).ok().map(|(key, name)| Self { key, name })
    }
}

struct Request {
    action: BulkAction,
    rows: Vec<Selected>,
    group: String,
    back: String,
    is_confirmed: bool,
}

#[derive(Template)]
#[template(path = "console/bulk.html")]
struct Page {
    frame: Frame,
    request: Request,
    stage: Stage,
    /// The name of each row that is or would be refused, with the reason.
    failures: Vec<(String, String)>,
}

enum Stage {
    /// With the groups to choose from.
    ChooseGroup(Vec<String>),
    /// With warnings.
    Review(Option<AccessEffects>, Vec<&'static str>),
    Done,
}

pub(super) async fn send(visitor: Visitor, Form(form): Form<Vec<(String, String)>>) -> Result<Response, Response> {
    // Checks the credential.
    visitor.ask.own::<IgnoredAny>("/api/v1/whoami").await.map_err(Refused::page)?;
    let mut request =
        Request::read(&form).map_err(|why| stopped(StatusCode::BAD_REQUEST, "Nothing was changed", &why))?;
    if BulkAction::offered(&[request.action], &visitor).is_empty() {
        let why = "Ask an owner for the required role.".to_owned();
        return Err(Refused { status: StatusCode::FORBIDDEN, why }.page());
    }
    // The visitor's own row comes last, because it may end their credential.
    let own_key = visitor.own_row();
    request.rows.sort_by_key(|row| Some(&row.key) == own_key.as_ref());
    let shown = match request.action {
        BulkAction::Objects(kind, step) => review_objects(&visitor, &request, kind, step).await,
        action if action.needs_group() && request.group.is_empty() => choose_group(&visitor, request).await,
        _ if request.is_confirmed => apply(&visitor, request).await,
        _ => review(&visitor, request).await,
    };
    shown.map_err(Refused::page)
}

impl Request {
    /// **Errors** with what the visitor should do.
    fn read(form: &[(String, String)]) -> Result<Self, String> {
        let all = |name: &'static str| form.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str());
        let one = |name| all(name).next().unwrap_or("");
        let rows = all("row").map(Selected::decoded).collect::<Option<Vec<_>>>();
        let (Some(action), Some(rows), true) = (BulkAction::named(one("action")), rows, is_page(one("back"))) else {
            return Err("Go back, reload the list and try again.".to_owned());
        };
        if !(1..=ROWS_MAX).contains(&rows.len()) {
            return Err(format!("Go back and select 1 to {ROWS_MAX} rows."));
        }
        let (group, back) = (one("group").to_owned(), one("back").to_owned());
        Ok(Self { action, rows, group, back, is_confirmed: !one("confirmed").is_empty() })
    }

    /// `Disable 3 users`.
    fn in_words(&self) -> String {
        let rows = count(self.rows.len(), self.action.noun());
        let group = if self.group.is_empty() { "a group" } else { &self.group };
        match self.action.label().strip_suffix(" a group").and_then(|words| words.split_once(' ')) {
            Some((verb, preposition)) => format!("{verb} {rows} {preposition} {group}"),
            None => format!("{} {rows}", self.action.label()),
        }
    }

    /// For actions on users, asks the admin API what would happen. That also refuses a group that does not exist.
    async fn preview(&self, visitor: &Visitor) -> Result<Option<UsersPreview>, Refused> {
        let BulkAction::Users(action) = self.action else { return Ok(None) };
        let users = self.rows.iter().map(|row| row.key.clone()).collect();
        let change = UsersChange { users, action, group: self.group.clone() };
        crate::preview::in_time(visitor.ask.change("POST", "/api/v1/users/preview", &change)).await.map(Some)
    }

    fn page(self, visitor: &Visitor, title: String, stage: Stage, failures: Vec<(String, String)>) -> Response {
        let section = crate::navigation::section_of(&self.back);
        let frame = Frame::new(visitor, section, title, self.action.command());
        show(StatusCode::OK, &Page { frame, request: self, stage, failures })
    }
}

async fn review_objects(visitor: &Visitor, request: &Request, kind: Kind, step: Step) -> Result<Response, Refused> {
    let names = request.rows.iter().map(|row| row.key.as_str());
    let (draft, warnings) = match step {
        Step::Delete => {
            let keys = Vec::from_iter(names.map(|name| Key { kind, name: name.to_owned() }));
            crate::lifecycle::deleting(visitor, &keys).await?
        }
        Step::Disable | Step::Enable => {
            let edits = Vec::from_iter(names.map(|name| Edit::disable(kind, name, step == Step::Disable)));
            (Draft::default().with_edits(&edits), Vec::new())
        }
    };
    review::of_form(visitor, Draft { next: request.back.clone(), ..draft }, warnings).await
}

async fn choose_group(visitor: &Visitor, request: Request) -> Result<Response, Refused> {
    let mut names = Vec::new();
    let mut path = Some("/api/v1/groups".to_owned());
    while let Some(next) = path {
        let list: GroupList = visitor.ask.own(&next).await?;
        names.extend(list.groups.into_iter().filter(|group| group.created_here).map(|group| group.unique_name));
        path = list.next.map(|after| crate::frame::link("/api/v1/groups", &[("after", &after)]));
    }
    names.sort_by_cached_key(|name| name.to_lowercase());
    let title = request.in_words();
    Ok(request.page(visitor, title, Stage::ChooseGroup(names), Vec::new()))
}

async fn review(visitor: &Visitor, request: Request) -> Result<Response, Refused> {
    let preview = request.preview(visitor).await?;
    let (access, refused) = preview.map_or((None, BTreeMap::new()), |it| (Some(it.access), it.refused));
    let failure = |row: &Selected| Some((row.name.clone(), sentence(refused.get(&row.key)?)));
    let failures = request.rows.iter().filter_map(failure).collect();
    let mut warnings = Vec::new();
    if matches!(request.action, BulkAction::Users(UserAction::Disable | UserAction::Delete)) {
        let changed = Vec::from_iter(request.rows.iter().map(|row| &row.key).filter(|key| !refused.contains_key(*key)));
        if visitor.own_row().is_some_and(|own| changed.contains(&&own)) {
            warnings.push("This includes your own account: you will be signed out.");
        }
        let users = Vec::from_iter(changed.iter().filter_map(|key| key.parse().ok()));
        warnings.extend(visitor.ask.context.cluster.state().are_last_owners(&users).then_some(NO_OWNER_LEFT));
    }
    let title = format!("{}?", request.in_words());
    Ok(request.page(visitor, title, Stage::Review(access, warnings), failures))
}

async fn apply(visitor: &Visitor, request: Request) -> Result<Response, Refused> {
    // Rows are sent several at a time, so those that the review's order refuses are not sent at all.
    let refused = &request.preview(visitor).await?.map(|preview| preview.refused).unwrap_or_default();
    let (action, group) = (request.action, request.group.as_str());
    let one = |row: Selected| async move {
        if let Some(why) = refused.get(&row.key) {
            return Err((row.name, sentence(why)));
        }
        let mut outcome = action.apply(visitor, &row.key, group).await;
        for _ in 0..RETRIES_MAX {
            if !outcome.as_ref().is_err_and(|refused| refused.status == StatusCode::TOO_MANY_REQUESTS) {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            outcome = action.apply(visitor, &row.key, group).await;
        }
        outcome.map_err(|refused| (row.name, sentence(&refused.why)))
    };
    let own_key = visitor.own_row();
    let (own, others): (Vec<_>, Vec<_>) =
        request.rows.iter().cloned().partition(|row| Some(&row.key) == own_key.as_ref());
    let mut outcomes = Vec::new();
    for rows in [others, own] {
        outcomes.extend(stream::iter(rows).map(one).buffered(REQUESTS_AT_ONCE).collect::<Vec<_>>().await);
    }
    let [done, unchanged] = [Outcome::Done, Outcome::Unchanged]
        .map(|wanted| outcomes.iter().filter(|outcome| outcome.as_ref() == Ok(&wanted)).count());
    let failures = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
    let others = [(unchanged, "unchanged"), (failures.len(), "failed")].into_iter().filter(|(number, _)| *number > 0);
    let title = match String::from_iter(others.map(|(number, word)| format!(", {number} {word}"))).as_str() {
        "" => format!("{}: done", request.in_words()),
        others => format!("{}: {done} done{others}", request.in_words()),
    };
    Ok(request.page(visitor, title, Stage::Done, failures))
}
