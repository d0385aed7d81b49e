//! Forms for configuration objects. They change nothing themselves, and lead to the review.

mod checks;
mod convert;
mod layouts;

use askama::Template;
use askama::filters::HtmlSafe;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::config::ObjectList;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::Permission;
use selvedge_domain::name::{Pattern, is_in_zone};
use selvedge_domain::rows::{Segment, WebApplication};
use selvedge_domain::spec::{Delegation, Key, Kind, Object, SegmentGroup, Zone};
use selvedge_domain::state::IndexKey;

pub(super) use layouts::ObjectForm;

use crate::form::{Fields, Mistake, Source, Values};
use crate::frame::{Frame, link, sentence, show, stopped};
use crate::guides::{GITHUB, Guide, Instructions};
use crate::input::{Form, Query};
use crate::objects::of_kind;
use crate::review::{self, Draft};
use crate::visitor::{RefusalPage as _, Visitor};

/// Fields of new objects that are filled in if there is only one choice.
const OBVIOUS: [(Kind, &str, Kind); 5] = [
    (Kind::Delegation, "connector_groups", Kind::ConnectorGroup),
    (Kind::Segment, "connector_groups", Kind::ConnectorGroup),
    (Kind::WebApplication, "portal_group", Kind::PortalGroup),
    (Kind::Workload, "site", Kind::Site),
    (Kind::ConnectorGroup, "region", Kind::Region),
];

#[derive(Template)]
#[template(path = "console/editor.html")]
struct Page {
    frame: Frame,
    instructions: Option<Instructions>,
    /// The limits of a team lead's application.
    allotment: Option<String>,
    fields: Fields,
    preview: Preview,
    existing: Option<Key>,
}

/// What a form stands for.
#[derive(Default, Template)]
#[template(path = "console/preview.html")]
struct Preview {
    meaning: String,
    yaml: String,
}

impl HtmlSafe for Preview {}

/// The address of an object's form.
pub(super) fn link_to(kind: Kind, name: &str) -> String {
    link("/console/edit", &[("kind", &format!("{kind:?}")), ("existing", name)])
}

/// Shows the form of the object `existing`, or that of a new one with the other values of the query.
pub(super) async fn open(visitor: Visitor, Query(mut values): Query<Values>) -> Result<Response, Response> {
    let name = values.one("existing").to_owned();
    let kind = values.one("kind").to_owned();
    let as_text = || Redirect::to(&link("/console/policies/edit", &[("kind", &kind), ("name", &name)])).into_response();
    let mut form = form_of(&visitor, &values).filter(|_| visitor.may(Permission::Lead)).ok_or_else(as_text)?;
    let stored = stored(&visitor.ask, form.kind, &name).await.map_err(Refused::page)?;
    if name.is_empty() {
        Guide::preset(&mut values);
        if form.kind == Kind::Policy && values.one("effect").is_empty() {
            values.set("effect", "allow");
        }
        for (_, key, choices) in OBVIOUS.into_iter().filter(|(kind, ..)| *kind == form.kind) {
            if let Some(only) = Source::Objects(choices).only(&visitor.ask).await {
                values.set(key, &only);
            }
        }
        if let Some(delegation) = delegation_of(&visitor, form, &values) {
            values.set("groups", &delegation.segment_group);
            if let [only] = &delegation.connector_groups[..] {
                values.set("connector_groups", only);
            }
        }
    } else {
        let object = stored.filter(|object| visitor.manages(&object.key())).ok_or_else(as_text)?;
        if matches!(&object, Object::Channel(channel) if channel.is_mail()) {
            form = &layouts::MAIL_SERVER;
        }
        let is_github = matches!(&object, Object::Directory(directory) if directory.is_github());
        if is_github {
            form = &layouts::GITHUB;
        }
        values = form.values(&object).ok_or_else(as_text)?;
        if is_github {
            values.add("guide", GITHUB);
        }
        values.add("opened", &checks::fingerprint(&object));
        values.add("kind", &kind);
        values.add("existing", &name);
    }
    Ok(page(&visitor, form, &values, &[]))
}

/// Leads to the review, or shows the form again: with its mistakes, or because its author has come back from the review.
pub(super) async fn send(visitor: Visitor, Form(values): Form<Values>) -> Result<Response, Response> {
    reviewed(visitor, values, Vec::new()).await
}

/// The same with warnings for the review.
pub(super) async fn reviewed(
    visitor: Visitor,
    values: Values,
    mut warnings: Vec<String>,
) -> Result<Response, Response> {
    if matches!(values.one("task"), "publish" | "browser-access") {
        return crate::tasks::send(visitor, Form(values)).await;
    }
    values.admit(&visitor).map_err(Refused::page)?;
    let form = form_of(&visitor, &values)
        .ok_or_else(|| stopped(StatusCode::NOT_FOUND, "Not found", "This form does not exist. Check the URL."))?;
    let again = |mistakes: Vec<Mistake>| page(&visitor, form, &values, &mistakes);
    let refusal = |refused: Refused| again(values.refusal(form.layout, &refused));
    if values.one("step") == "back" {
        return Ok(again(Vec::new()));
    }
    let object = form.object(&values).map_err(again)?;
    Guide::check(&values).map_err(again)?;
    let mut folded = object.clone();
    folded.fold_hosts();
    let stored = stored(&visitor.ask, form.kind, &folded.key().name).await.map_err(refusal)?;
    warnings.extend(checks::against_stored(form, &values, stored.as_ref()).map_err(again)?);
    if form.kind == Kind::Directory && stored.is_none() {
        warnings.extend(checks::hand_over(&visitor.ask, values.one("name")).await.map_err(refusal)?);
    }
    let zones = missing_zones(&visitor, &object, stored.as_ref()).await.map_err(refusal)?;
    let group = missing_group(&visitor.ask, &object).await.map_err(refusal)?;
    let warning = |zone| format!("{zone} becomes a DNS zone: clients stop using system DNS for it and its subdomains");
    warnings.extend(zones.iter().map(warning));
    let zones = zones.into_iter().map(|name| Object::Zone(Zone { name, ..Zone::default() }));
    let pinned = pinned_web_applications(&visitor, &object);
    let draft =
        Draft::of(std::iter::once(object).chain(group).chain(zones).chain(pinned).collect(), &[], String::new());
    if values.one("step") == "text" {
        if let Some(key) = checks::SECRETS.into_iter().find(|key| values.new_secret(key).is_some()) {
            return Err(again(Mistake::at(
                key,
                "Secrets cannot be edited as YAML. Apply this change first, then edit it as YAML",
            )));
        }
        return Ok(review::reviewed(visitor, draft, warnings).await);
    }
    let mut carried = values.clone();
    if carried.one("next").is_empty() {
        carried.set("next", form.section);
    }
    review::of_form(&visitor, draft.with_form(&carried), warnings).await.map_err(refusal)
}

/// Says what a form stands for while somebody fills it in.
pub(super) async fn preview(visitor: Visitor, Form(values): Form<Values>) -> Response {
    match form_of(&visitor, &values).filter(|_| visitor.may(Permission::Lead)) {
        Some(form) => show(StatusCode::OK, &Preview::new(form, &values)),
        None => StatusCode::FORBIDDEN.into_response(),
    }
}

fn form_of(visitor: &Visitor, values: &Values) -> Option<&'static ObjectForm> {
    let kind: Kind = selvedge_api::named(values.one("kind")).ok()?;
    if visitor.scope.is_some() && !matches!(kind, Kind::Segment | Kind::Policy) {
        None
    } else if kind == Kind::Channel && values.one("type") == "mail" {
        Some(&layouts::MAIL_SERVER)
    } else if kind == Kind::Directory && values.one("guide") == GITHUB {
        Some(&layouts::GITHUB)
    } else {
        ObjectForm::of(kind)
    }
}

/// The delegation that limits a team lead's application: that of its group, or else their first.
fn delegation_of(visitor: &Visitor, form: &ObjectForm, values: &Values) -> Option<Delegation> {
    let all = visitor.delegations();
    let chosen = all.iter().find(|it| values.all("groups").contains(&it.segment_group.as_str()));
    chosen.or(all.first()).filter(|_| form.kind == Kind::Segment).cloned()
}

async fn stored(ask: &Ask, kind: Kind, name: &str) -> Result<Option<Object>, Refused> {
    let path = link("/api/v1/objects", &[("kind", &format!("{kind:?}")), ("name", name)]);
    Ok(ask.own::<ObjectList>(&path).await?.objects.pop())
}

/// The application group of a delegation, if it has yet to be created.
async fn missing_group(ask: &Ask, object: &Object) -> Result<Option<Object>, Refused> {
    let Object::Delegation(Delegation { segment_group: name, .. }) = object else { return Ok(None) };
    let is_missing = stored(ask, Kind::SegmentGroup, name).await?.is_none();
    Ok(is_missing.then(|| Object::SegmentGroup(SegmentGroup { name: name.clone(), ..SegmentGroup::default() })))
}

/// The web applications that use an application's only host or port, with that written out because it gets another.
fn pinned_web_applications(visitor: &Visitor, object: &Object) -> Vec<Object> {
    let (Object::Segment(segment), None) = (object, &visitor.scope) else { return Vec::new() };
    let state = visitor.ask.context.cluster.state();
    let id = state.find::<Segment>(IndexKey::name(&segment.name)).map(|row| row.id());
    let has_one_port = matches!(&segment.tcp[..], [only] if !only.contains('-'));
    let has_one_host = segment.hosts.len() + segment.networks.len() == 1;
    let pinned = |row: WebApplication| {
        let endpoint = row.endpoint(&state).ok()?;
        let mut spec = row.spec.clone();
        if !has_one_port {
            spec.port = endpoint.port.into();
        }
        if !has_one_host && spec.host.is_empty() {
            spec.host = endpoint.host.to_string();
        }
        (spec != row.spec).then(|| {
            spec.segment.clone_from(&segment.name);
            Object::WebApplication(Box::new(spec))
        })
    };
    state.rows::<WebApplication>().filter(|row| Some(row.segment) == id).filter_map(pinned).collect()
}

/// The zones without which clients would not find an object's new hosts. A team lead's come with their delegation.
async fn missing_zones(visitor: &Visitor, object: &Object, before: Option<&Object>) -> Result<Vec<String>, Refused> {
    let hosts = match object {
        Object::Segment(segment) if !segment.internet && !segment.exit && visitor.scope.is_none() => &segment.hosts,
        Object::Delegation(delegation) => &delegation.hosts,
        _ => return Ok(Vec::new()),
    };
    let mut zones: Vec<String> = of_kind(&visitor.ask, Kind::Zone).await?.iter().map(|zone| zone.key().name).collect();
    let known = zones.len();
    let is_new = |host: &&String| !matches!(before, Some(Object::Segment(before)) if before.hosts.contains(host));
    for host in hosts.iter().filter(is_new) {
        if let Ok(Pattern::Exact(name) | Pattern::Below(name)) = Pattern::parse(host)
            && !zones.iter().any(|zone| is_in_zone(&name, zone))
        {
            zones.push(name);
        }
    }
    Ok(zones.split_off(known))
}

fn page(visitor: &Visitor, form: &ObjectForm, values: &Values, mistakes: &[Mistake]) -> Response {
    let name = values.one("existing");
    let title = if name.is_empty() { format!("New {}", form.noun) } else { format!("{} {name}", sentence(form.noun)) };
    let existing = (!name.is_empty()).then(|| Key { kind: form.kind, name: name.to_owned() });
    let fields = Fields::new(form.layout, values, mistakes);
    let page = Page {
        frame: Frame::new(visitor, form.section, title, "selvedge apply -f FILE").about(visitor, existing.as_ref()),
        instructions: Guide::instructions(visitor, values),
        allotment: delegation_of(visitor, form, values).as_ref().map(crate::team::allotment),
        fields: if visitor.scope.is_some() { fields.only(crate::lead::has_field) } else { fields },
        preview: Preview::new(form, values),
        existing,
    };
    show(StatusCode::OK, &page)
}

impl Preview {
    fn new(form: &ObjectForm, values: &Values) -> Self {
        let mut values = values.clone();
        if values.one("name").is_empty() {
            values.set("name", "NAME");
        }
        let Ok(object) = form.object(&values) else { return Self::default() };
        let meaning = match &object {
            Object::Policy(policy) if policy.simulate => {
                format!("Simulation only: {}", crate::meaning::of(policy).unwrap_or_default())
            }
            Object::Policy(policy) => crate::meaning::of(policy).unwrap_or_default(),
            _ => String::new(),
        };
        Self { meaning, yaml: selvedge_domain::logo::abridged(&review::written(object)) }
    }
}
