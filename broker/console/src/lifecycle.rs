//! Renaming, disabling and deleting groups, applications and application groups. Each leads to the review.

use askama::Template;
use askama::filters::HtmlSafe;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::config::ObjectList;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::dependents::Deletion;
use selvedge_domain::spec::{Edit, Key, Kind};
use serde::Deserialize;

use crate::editor::{ObjectForm, link_to};
use crate::frame::{Frame, link, quoted, sentence, show, stopped};
use crate::input::{Form, Query};
use crate::objects::of_kind;
use crate::review::{self, Draft};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/lifecycle";

/// The links to these steps, for an object's page.
#[derive(Template)]
#[template(source = r#"{% for (url, label) in links %}<a href="{{ url }}">{{ label }}</a>{% endfor %}"#, ext = "html")]
pub(super) struct Links {
    links: Vec<(String, String)>,
}

impl HtmlSafe for Links {}

impl Links {
    /// `None` for other kinds. Without `disabled`, neither disabling nor enabling is offered.
    pub fn new(key: &Key, disabled: Option<bool>) -> Option<Self> {
        command_noun(key.kind)?;
        let kind = format!("{:?}", key.kind);
        let steps = [Some("rename"), disabled.map(|it| if it { "enable" } else { "disable" }), Some("delete")];
        let one = |step: &str| (link(PATH, &[("kind", &kind), ("name", &key.name), ("step", step)]), sentence(step));
        Some(Self { links: steps.into_iter().flatten().map(one).collect() })
    }
}

impl Frame {
    /// Makes enabling the main action of a disabled object's page: granting access would have no effect.
    pub fn or_enable(self, key: &Key, disabled: bool) -> Self {
        let kind = format!("{:?}", key.kind);
        let query = [("kind", kind.as_str()), ("name", key.name.as_str()), ("step", "enable")];
        if disabled { self.managing_action(link(PATH, &query), "Enable") } else { self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Step {
    Rename,
    Disable,
    Enable,
    Delete,
}

#[derive(Deserialize)]
pub(super) struct Request {
    kind: Kind,
    name: String,
    step: Step,
    new_name: Option<String>,
}

#[derive(Template)]
#[template(path = "console/lifecycle.html")]
struct Page {
    frame: Frame,
    hidden: Vec<(&'static str, String)>,
    about: &'static str,
    problem: String,
    new_name: Option<String>,
    warnings: Vec<String>,
    dependents: Vec<Dependent>,
    is_blocked: bool,
    button: &'static str,
    back: String,
}

struct Dependent {
    link: String,
    name: String,
    effect: String,
}

/// Explains a step, and lists what depends on an object that is to be deleted.
pub(super) async fn open(visitor: Visitor, Query(request): Query<Request>) -> Result<Response, Response> {
    page(&visitor, &request, String::new()).await
}

/// Leads to the review, or shows why the step is refused.
pub(super) async fn send(visitor: Visitor, Form(request): Form<Request>) -> Result<Response, Response> {
    let Request { kind, name, step, new_name } = &request;
    let edited = |edit: Edit, name: &str| Draft { next: page_of(*kind, name), ..Draft::default() }.with_edits(&[edit]);
    let (draft, warnings) = match step {
        Step::Rename => {
            let new_name = new_name.as_deref().unwrap_or(name).trim();
            (edited(Edit::rename(*kind, name, new_name), new_name), Vec::new())
        }
        Step::Disable | Step::Enable => (edited(Edit::disable(*kind, name, *step == Step::Disable), name), Vec::new()),
        Step::Delete => {
            let (revision, deletion) = plan(&visitor, &request).await.map_err(Refused::page)?;
            if !deletion.blockers.is_empty() {
                return page(&visitor, &request, String::new()).await;
            }
            let (draft, warnings) = draft_of(revision, deletion);
            (Draft { next: section(*kind).to_owned(), ..draft }, warnings)
        }
    };
    match review::of_form(&visitor, draft, warnings).await {
        Ok(review) => Ok(review),
        Err(refused) => page(&visitor, &request, sentence(&refused.why)).await,
    }
}

async fn page(visitor: &Visitor, request: &Request, problem: String) -> Result<Response, Response> {
    // Checks the credential.
    of_kind(&visitor.ask, Kind::Zone).await.map_err(Refused::page)?;
    let Request { kind, name, step, new_name } = request;
    let missing = || stopped(StatusCode::NOT_FOUND, "Not found", "This form does not exist. Check the URL.");
    let what = command_noun(*kind).ok_or_else(missing)?;
    let deletion = match step {
        Step::Delete => plan(visitor, request).await.map_err(Refused::page)?.1,
        _ => Deletion::default(),
    };
    let verb = format!("{step:?}").to_lowercase();
    let command = match step {
        Step::Rename => format!("selvedge rename {what} {} NEW_NAME", quoted(name)),
        Step::Delete => format!("selvedge delete {what} {} --with-dependents", quoted(name)),
        Step::Disable | Step::Enable => format!("selvedge {what} {verb} {}", quoted(name)),
    };
    let page = Page {
        frame: Frame::new(visitor, section(*kind), format!("{step:?} {} {name}", noun(*kind)), command),
        hidden: vec![("kind", format!("{kind:?}")), ("name", name.clone()), ("step", verb)],
        about: about(*kind, *step),
        problem,
        new_name: (*step == Step::Rename).then(|| new_name.as_ref().unwrap_or(name).clone()),
        warnings: warnings(&deletion),
        dependents: dependents(&deletion),
        is_blocked: !deletion.blockers.is_empty(),
        button: if *step == Step::Delete { "Review deletion" } else { "Review change" },
        back: page_of(*kind, name),
    };
    Ok(show(StatusCode::OK, &page))
}

async fn plan(visitor: &Visitor, request: &Request) -> Result<(u64, Deletion), Refused> {
    plan_all(visitor, &[Key { kind: request.kind, name: request.name.clone() }]).await
}

async fn plan_all(visitor: &Visitor, keys: &[Key]) -> Result<(u64, Deletion), Refused> {
    let mut all: ObjectList = visitor.ask.own("/api/v1/objects?all_kinds=true").await?;
    // Only a list can have a twin among the local groups.
    if keys.iter().any(|key| key.kind == Kind::Group && review::with_key(&all.objects, key).is_some()) {
        all.objects.extend(of_kind(&visitor.ask, Kind::Group).await?);
    }
    Ok((all.revision, Deletion::plan_all(all.objects, keys)))
}

/// The change that deletes several objects with their dependents, as each one's page would, and its warnings.
///
/// **Errors** if one of them has a dependent that must be changed first.
pub(super) async fn deleting(visitor: &Visitor, keys: &[Key]) -> Result<(Draft, Vec<String>), Refused> {
    let (revision, deletion) = plan_all(visitor, keys).await?;
    match deletion.refusal() {
        Some(why) => Err(Refused { status: StatusCode::CONFLICT, why }),
        None => Ok(draft_of(revision, deletion)),
    }
}

fn draft_of(revision: u64, deletion: Deletion) -> (Draft, Vec<String>) {
    let warnings = warnings(&deletion);
    let draft = Draft::of(deletion.changed, &deletion.deletes, String::new());
    (Draft { planned_at: revision.to_string(), ..draft }, warnings)
}

fn dependents(deletion: &Deletion) -> Vec<Dependent> {
    let one = |key: &Key, effect: &str| Dependent {
        link: link_to(key.kind, &key.name),
        name: format!("{} {}", sentence(noun(key.kind)), key.name),
        effect: effect.to_owned(),
    };
    let blockers = deletion.blockers.iter().map(|(key, why)| one(key, &format!("Change this first: it {why}")));
    blockers
        .chain(deletion.deletes.iter().skip(1).map(|key| one(key, "Deleted too")))
        .chain(deletion.changed.iter().map(|object| one(&object.key(), "Kept, without this reference")))
        .chain(deletion.kept.iter().map(|key| one(key, "Unchanged: applies to any new group of this name")))
        .collect()
}

fn warnings(deletion: &Deletion) -> Vec<String> {
    let warning =
        |name| format!("Everybody with access to {name} could then reach its hosts. To prevent that, disable it.");
    deletion.wider.iter().map(warning).collect()
}

fn about(kind: Kind, step: Step) -> &'static str {
    match (step, kind) {
        (Step::Rename, Kind::Group) => {
            "Policies follow the new name, and sessions stay open. Web applications that receive group names get the new one."
        }
        (Step::Rename, _) => "Policies follow the new name, and sessions stay open. Host names do not change.",
        (Step::Disable, Kind::Group) => {
            "Members lose the access that this group gives them, and those sessions end. Deny rules still apply."
        }
        (Step::Disable, _) => "Nobody can connect, and open sessions end. Its settings and policies are kept.",
        (Step::Enable, _) => "Its policies grant access again.",
        (Step::Delete, Kind::Group) => {
            "Its members keep their accounts. To suspend its access only for a while, disable it instead."
        }
        (Step::Delete, Kind::SegmentGroup) => "Its applications are kept.",
        (Step::Delete, _) => "Open sessions end. To close it only for a while, disable it instead.",
    }
}

fn command_noun(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::Segment => Some("app"),
        Kind::SegmentGroup => Some("app-group"),
        Kind::Group => Some("group"),
        _ => None,
    }
}

fn noun(kind: Kind) -> &'static str {
    ObjectForm::of(kind).map_or("join rule", |form| form.noun)
}

fn section(kind: Kind) -> &'static str {
    if kind == Kind::Segment { "/console/applications" } else { "/console/groups" }
}

pub(super) fn page_of(kind: Kind, name: &str) -> String {
    match kind {
        Kind::Segment => link(section(kind), &[("name", name)]),
        Kind::Group => crate::group::link_to(name),
        _ => section(kind).to_owned(),
    }
}
