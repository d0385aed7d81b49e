//! Changes of the configuration: written, reviewed with everything they would do, and applied.
//!
//! **Invariant:** what is applied is what was reviewed: the same text, on top of the same revision.

use std::collections::BTreeSet;
use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::config::{ApplyAnswer, ApplyRequest, ObjectChange, ObjectList, SimulateRequest, Simulated};
use selvedge_api::effects::{AccessChange, AccessEffects};
use selvedge_api::people::GroupList;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_broker_web::login::console_page;
use selvedge_domain::Permission;
use selvedge_domain::document::{self, Wrong, diff};
use selvedge_domain::policy::effects::{Certainty, Direction};
use selvedge_domain::spec::{Edit, Key, Object, SecretText};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::form::Values;
use super::frame::{Frame, count, link, plain, quoted, sentence, show};
use super::input::{Form, Query};
use super::visitor::{RefusalPage as _, SIGNED_OUT, Visitor};

/// How long brokers may take to try a change on their records.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(90);
/// How far back a change is tried.
const TRIED_DAYS: u64 = 7;
const TRIED_MS: u64 = TRIED_DAYS * 24 * 3_600_000;
/// Verdicts that are listed; the others are counted.
const VERDICTS_SHOWN: usize = 50;
/// Changed objects whose differences are shown.
const COMPARED_MAX: usize = 50;

/// What the editor starts with for a new application.
const NEW_SEGMENT: &str = "kind: Segment\nname: wiki\nhosts: [wiki.internal]\ntcp: [443]\nconnector_groups: [GROUP]\n";
/// Names that the editor offers.
const NAMES_SHOWN: &str = "100";

/// The object to edit; a new policy if there is none.
#[derive(Deserialize)]
pub(super) struct Which {
    #[serde(default)]
    kind: String,
    #[serde(default)]
    name: String,
    /// `Segment` for a new application instead of a new policy.
    #[serde(default)]
    new: String,
    /// Whom and what a new policy is about.
    group: Option<String>,
    user: Option<String>,
    workload: Option<String>,
    segment: Option<String>,
}

impl Which {
    fn template(&self) -> String {
        if self.new == "Segment" {
            return NEW_SEGMENT.to_owned();
        }
        let whom = [("workloads", &self.workload), ("users", &self.user), ("groups", &self.group)];
        let whom = whom.into_iter().find_map(|(field, name)| Some((field, name.as_deref()?)));
        let (field, whom) = whom.unwrap_or(("groups", "GROUP"));
        let segment = self.segment.as_deref().unwrap_or("APPLICATION");
        let text = |text: &str| Value::from(text).to_string();
        format!(
            "kind: Policy\nname: {}\nallow:\n  {field}: [{}]\n  segments: [{}]\n",
            text(&format!("{} may use {segment}", whom.split('@').next().unwrap_or_default())),
            text(whom),
            text(segment)
        )
    }
}

/// A change as its author sent it.
#[derive(Default, Deserialize)]
pub(super) struct Draft {
    /// Objects in YAML, as in files.
    #[serde(default)]
    pub text: String,
    /// JSON: the objects to delete.
    #[serde(default)]
    pub deletes: String,
    /// Why.
    #[serde(default)]
    pub reason: String,
    /// The revision on which the review was based.
    #[serde(default)]
    pub revision: String,
    /// The revision that the objects are from, if they are restored.
    #[serde(default)]
    pub restores: String,
    /// JSON: the values of the form that the text stands for, including new secrets, which no text has.
    #[serde(default)]
    pub form: String,
    /// JSON: the objects to rename, disable or enable.
    #[serde(default)]
    pub edits: String,
    /// The page to return to, for a change that has neither a form nor a text of its author's.
    #[serde(default)]
    pub next: String,
    /// The revision from which the objects were derived. On top of another, they would undo somebody's change.
    #[serde(default)]
    pub planned_at: String,
}

#[derive(Template)]
#[template(path = "console/review.html")]
struct Page {
    frame: Frame,
    draft: Draft,
    may_change: bool,
    /// Kind and name of an object that can be deleted here.
    existing: Option<Key>,
    problem: String,
    review: Option<Review>,
    names: Vec<(&'static str, String)>,
}

/// What a change would do.
#[derive(Default)]
struct Review {
    differences: Vec<Difference>,
    access: AccessEffects,
    /// What its author may not expect.
    warnings: Vec<String>,
    tests: String,
    /// It refers to something that does not exist.
    misses_names: bool,
    /// Live sessions that it would end.
    ends: usize,
    /// Recorded sessions and refusals that it would not have changed.
    unchanged: u64,
    verdicts: Vec<VerdictChange>,
    verdicts_left_out: usize,
    /// The old and new address of each application that moves.
    moves: BTreeSet<(String, String)>,
    /// Why it could not be tried on recorded sessions.
    untried: String,
    /// Recorded sessions about which too little is known.
    unknown: u64,
    /// Older sessions were not tried, because that would have taken too long.
    is_partial: bool,
    /// Brokers that did not say what it would do.
    missing: Vec<String>,
    /// Changed objects that are not shown.
    left_out: usize,
}

/// How an object changes.
pub(super) struct Difference {
    pub heading: String,
    /// Each line, with its class.
    pub lines: Vec<(&'static str, String)>,
}

struct VerdictChange {
    user: String,
    application: String,
    allowed: bool,
    times: String,
}

/// The editor.
pub(super) async fn edit(visitor: Visitor, Query(which): Query<Which>) -> Response {
    let path = link("/api/v1/objects", &[("kind", &which.kind), ("name", &which.name)]);
    let title = if which.new == "Segment" { "New application" } else { "New policy" };
    let (mut draft, mut existing, mut title) = (Draft::default(), None, title.to_owned());
    draft.text = which.template();
    let mut command = "selvedge apply -f FILE".to_owned();
    if !which.name.is_empty() {
        let found = match visitor.ask.own::<ObjectList>(&path).await {
            Ok(answer) => answer.objects,
            Err(refused) => return refused.page(),
        };
        let Some(object) = found.into_iter().next() else {
            return super::frame::stopped(StatusCode::NOT_FOUND, "Not found", "It may have been deleted or renamed.");
        };
        title = format!("{} {}", which.kind, which.name);
        command = format!("selvedge get {} {}", which.kind.to_lowercase(), quoted(&which.name));
        existing = Some(object.key());
        draft.text = written(object);
    }
    let frame = Frame::new(&visitor, "/console/policies", title, command).about(&visitor, existing.as_ref());
    let may_change = existing.as_ref().map_or_else(|| visitor.may(Permission::Lead), |key| visitor.manages(key));
    if let Err(refused) = visitor.ask.own::<ObjectList>("/api/v1/objects?kind=Zone").await {
        return refused.page();
    }
    let names = names(&visitor.ask).await;
    let page = Page { frame, draft, may_change, existing, problem: String::new(), review: None, names };
    show(StatusCode::OK, &page)
}

/// What can be named in the editor, by field.
async fn names(ask: &Ask) -> Vec<(&'static str, String)> {
    let groups = link("/api/v1/groups", &[("limit", NAMES_SHOWN)]);
    let asked = tokio::join!(
        ask.own::<GroupList>(&groups),
        ask.own::<ObjectList>("/api/v1/objects?kind=Segment"),
        ask.own::<ObjectList>("/api/v1/objects?kind=ConnectorGroup"),
        ask.own::<ObjectList>("/api/v1/objects?kind=Posture")
    );
    let (Ok(groups), Ok(segments), Ok(connector_groups), Ok(posture)) = asked else { return Vec::new() };
    let objects = |answer: &ObjectList| answer.objects.iter().map(|object| object.key().name).collect::<Vec<_>>();
    let names = [
        ("groups", groups.groups.iter().map(|group| group.display_name.clone()).collect()),
        ("segments (applications)", objects(&segments)),
        ("connector_groups", objects(&connector_groups)),
        ("posture", objects(&posture)),
    ];
    names.into_iter().filter(|(_, names)| !names.is_empty()).map(|(field, names)| (field, names.join(", "))).collect()
}

/// Shows what a change would do.
pub(super) async fn review(visitor: Visitor, Form(draft): Form<Draft>) -> Response {
    reviewed(visitor, draft, Vec::new()).await
}

/// The same for a change that was not written here, with warnings about it.
pub(super) async fn reviewed(visitor: Visitor, draft: Draft, warnings: Vec<String>) -> Response {
    let outcome = crate::preview::in_time(examined(&visitor, &draft)).await;
    shown(&visitor, draft, warnings, outcome).await
}

/// The same for a form, which shows a refusal itself.
pub(super) async fn of_form(visitor: &Visitor, draft: Draft, warnings: Vec<String>) -> Result<Response, Refused> {
    let outcome = crate::preview::in_time(examined(visitor, &draft)).await?;
    Ok(shown(visitor, draft, warnings, Ok(outcome)).await)
}

async fn shown(
    visitor: &Visitor,
    mut draft: Draft,
    warnings: Vec<String>,
    outcome: Result<(u64, Review), Refused>,
) -> Response {
    let (problem, review) = match outcome {
        Ok((revision, mut review)) => {
            review.warnings.splice(0..0, warnings);
            draft.revision = revision.to_string();
            (String::new(), Some(review))
        }
        Err(refused) if refused.status == StatusCode::UNAUTHORIZED => (SIGNED_OUT.to_owned(), None),
        Err(refused) if refused.status == StatusCode::FORBIDDEN && !visitor.may(Permission::Lead) => {
            return refused.page();
        }
        Err(refused) => (refused.why, None),
    };
    let title = match &review {
        None => "This change cannot be applied".to_owned(),
        Some(review) if review.differences.is_empty() => "No changes to apply".to_owned(),
        Some(review) => review.finding(),
    };
    let command = match visitor.scope {
        Some(_) => "selvedge apply -f FILE --dry-run",
        None => "selvedge policy simulate -f FILE --since 7d",
    };
    let frame = Frame::new(visitor, "/console/policies", title, command);
    let frame = frame.without(review.as_ref().map(|review| review.missing.clone()).unwrap_or_default());
    let names = names(&visitor.ask).await;
    let page = Page { frame, draft, may_change: true, existing: None, problem, review, names };
    show(StatusCode::OK, &page)
}

/// Makes a reviewed change.
pub(super) async fn apply(visitor: Visitor, Form(draft): Form<Draft>) -> Response {
    if let Err(refused) = visitor.ask.own::<ObjectList>("/api/v1/objects?kind=Zone").await {
        return shown(&visitor, draft, Vec::new(), Err(refused)).await;
    }
    let body = match draft.request(false) {
        Ok(body) => body,
        // Not reviewed, or not valid.
        Err(_) => return reviewed(visitor, draft, Vec::new()).await,
    };
    match visitor.ask.change::<IgnoredAny>("POST", &draft.path(), &body).await {
        Ok(_) if !draft.next.is_empty() => Redirect::to(draft.next_page()).into_response(),
        Ok(_) => match draft.values().one("next") {
            "" => Redirect::to("/console/policies/history").into_response(),
            next => Redirect::to(console_page(next)).into_response(),
        },
        Err(refused) if refused.status == StatusCode::PRECONDITION_FAILED => {
            let warning =
                "Someone else changed the configuration during your review. Nothing was applied: review it again.";
            let again = match draft.form.is_empty() {
                true => Ok(reviewed(visitor, draft, vec![warning.to_owned()]).await),
                false => super::editor::reviewed(visitor, draft.values(), vec![warning.to_owned()]).await,
            };
            (refused.status, again).into_response()
        }
        Err(refused) => shown(&visitor, draft, Vec::new(), Err(refused)).await,
    }
}

impl Draft {
    /// A change that restores or deletes objects.
    pub fn of(objects: Vec<Object>, deletes: &[Key], reason: String) -> Self {
        let text = objects.into_iter().map(written).collect::<Vec<_>>().join("---\n");
        Self { text, deletes: json!(deletes).to_string(), reason, ..Self::default() }
    }

    /// Remembers the form that it comes from.
    pub fn with_form(self, values: &Values) -> Self {
        Self { form: json!(values).to_string(), ..self }
    }

    pub fn with_edits(self, edits: &[Edit]) -> Self {
        Self { edits: json!(edits).to_string(), ..self }
    }

    fn next_page(&self) -> &str {
        console_page(&self.next)
    }

    /// After a rename, the next page does not exist unless the change is applied.
    fn cancel_page(&self) -> String {
        match &serde_json::from_str::<Vec<Edit>>(&self.edits).unwrap_or_default()[..] {
            [edit] if edit.new_name.is_some() => crate::lifecycle::page_of(edit.kind(), &edit.name),
            _ => self.next_page().to_owned(),
        }
    }

    fn values(&self) -> Values {
        serde_json::from_str(&self.form).unwrap_or_default()
    }

    /// Where to send it.
    fn path(&self) -> String {
        let restores = [("restores", self.restores.as_str())];
        match (self.restores.is_empty(), self.form.is_empty()) {
            (false, _) => link("/api/v1/apply", &restores),
            (true, false) => link("/api/v1/apply", &[("current_names", "true")]),
            (true, true) => "/api/v1/apply".to_owned(),
        }
    }

    pub fn objects(&self) -> Result<Vec<Object>, String> {
        // References lead to files and variables of this broker's machine.
        let elsewhere = |how: &str, _: &str| Err(format!("`{how}` works only in files that `selvedge apply` reads"));
        let text = self.text.replace('\u{feff}', "");
        let parsed = document::parse("", &text, &elsewhere);
        let objects = parsed.map_err(|Wrong(place, why)| format!("Line {}: {why}", place.line))?;
        let values = self.values();
        Ok(objects.into_iter().map(|(_, object)| with_secrets(object, &values)).collect())
    }

    fn deletes(&self) -> Vec<Key> {
        serde_json::from_str(&self.deletes).unwrap_or_default()
    }

    fn request(&self, dry_run: bool) -> Result<ApplyRequest, String> {
        let (objects, deletes) = (self.objects()?, self.deletes());
        let mut body = ApplyRequest {
            objects,
            deletes,
            dry_run,
            // A form has every field, and the review shows who gains.
            loosen: !self.form.is_empty() && self.restores.is_empty(),
            confirm_deletes: true,
            reason: self.reason.trim().to_owned(),
            ..ApplyRequest::default()
        };
        if !self.edits.is_empty() {
            body.edits = serde_json::from_str(&self.edits).map_err(|error| format!("invalid edits: {error}"))?;
        }
        if !dry_run {
            let revision: u64 = self.revision.parse().map_err(|_| "this change has not been reviewed".to_owned())?;
            body.expect_revision = Some(revision);
        }
        Ok(body)
    }
}

fn with_secrets(mut object: Object, values: &Values) -> Object {
    let secrets = match &mut object {
        Object::Directory(directory) => directory.secrets().into(),
        Object::Receiver(receiver) => receiver.secrets().into(),
        Object::Channel(channel) => channel.secrets().into(),
        _ => Vec::new(),
    };
    for (field, secret) in secrets {
        if let Some(text) = values.new_secret(field) {
            *secret = Some(SecretText::new(text.to_owned()));
        }
    }
    object
}

/// The revision on which a change was tried, and what it would do.
async fn examined(visitor: &Visitor, draft: &Draft) -> Result<(u64, Review), Refused> {
    let ask = &visitor.ask;
    // Checks the credential, before any work is done for the visitor.
    let now = ask.own::<ObjectList>("/api/v1/objects?kind=Zone").await?;
    let invalid = |why| Refused { status: StatusCode::UNPROCESSABLE_ENTITY, why };
    if !draft.planned_at.is_empty() && draft.planned_at != now.revision.to_string() {
        return Err(invalid("Someone else changed the configuration. Nothing was deleted: start again.".to_owned()));
    }
    let objects = draft.objects().map_err(invalid)?;
    let change = draft.request(true).map_err(invalid)?;
    let rehearsed = ask.send::<ApplyAnswer>("POST", &draft.path(), &change, TRIAL_TIMEOUT).await?;
    let mut review = Review::default();
    let Some(own) = rehearsed.own().filter(|own| !own.changed.is_empty()) else {
        return Ok((now.revision, review));
    };
    let changed = &own.changed;
    let mut before = objects_at(ask, &keys_in(changed), None).await?;
    // Omitting the field changes nothing.
    before.iter_mut().for_each(|object| object.set_disabled(None));
    let difference = |one: &ObjectChange| {
        let key = one.key()?;
        let renamed = changed.iter().filter(|it| it.key() == one.key()).find_map(ObjectChange::former_key);
        let texts = match (one.change.as_str(), with_key(&objects, &key)) {
            ("deleted", _) => (with_key(&before, &key), None),
            ("created", after) => (None, after),
            ("changed", Some(after)) => {
                let stored = with_key(&before, &renamed.unwrap_or(key));
                let after = if change.loosen {
                    after.with_loosened(stored.as_ref())
                } else {
                    after.with_omitted(stored.as_ref())
                };
                (stored, Some(after))
            }
            _ => (None, None),
        };
        Some(Difference::new(one, texts.0, texts.1))
    };
    review.differences = changed.iter().take(COMPARED_MAX).filter_map(difference).collect();
    review.left_out = changed.len().saturating_sub(COMPARED_MAX);
    review.warnings = own.warnings.iter().map(|warning| sentence(warning)).collect();
    review.warnings.extend(own.unresolved.iter().map(|one| {
        let similar = one.similar.as_deref().map(|name| format!(" Did you mean {name}?")).unwrap_or_default();
        format!("{} {} was not found.{similar}", one.kind, one.name)
    }));
    review.access = own.access.clone().unwrap_or_default();
    review.misses_names = !own.unresolved.is_empty();
    review.tests = match (own.tests.passed, &own.tests.failed) {
        (0, failed) if failed.is_empty() => String::new(),
        (passed, failed) if failed.is_empty() => format!("{} passed.", count(passed, "test")),
        (passed, failed) => {
            format!("{passed} passed; already failing before this change: {}", plain(&failed.join("; ")))
        }
    };
    review.missing = rehearsed.missing.clone();
    review.ends = rehearsed.given.iter().map(|(_, answer)| answer.ends_sessions).sum();
    if visitor.scope.is_some() {
        review.untried = "only administrators can run simulations".to_owned();
        return Ok((now.revision, review));
    }
    let since_ms = ask.context.cluster.now_ms().saturating_sub(TRIED_MS);
    let trial = SimulateRequest { change, since_ms, raise_version: false };
    match ask.send::<Simulated>("POST", "/api/v1/simulate", &trial, TRIAL_TIMEOUT).await {
        Ok(tried) => {
            review.add_verdicts(tried.given.iter().map(|(_, answer)| answer));
            review.missing.extend(tried.missing);
        }
        Err(refused) => review.untried = refused.why,
    }
    Ok((now.revision, review))
}

impl Review {
    fn add_verdicts<'a>(&mut self, tried: impl Iterator<Item = &'a Simulated>) {
        let mut changes = std::collections::BTreeMap::<(bool, String, String), u64>::new();
        for answer in tried {
            self.unchanged += answer.unchanged;
            self.unknown += answer.unknown;
            self.is_partial |= answer.more;
            for change in &answer.changes {
                if let Some(to) = &change.moved_to {
                    self.moves.insert((change.application.clone(), to.clone()));
                    continue;
                }
                let key = (change.allowed, change.user.clone(), change.application.clone());
                *changes.entry(key).or_default() += change.count;
            }
        }
        self.verdicts_left_out = changes.len().saturating_sub(VERDICTS_SHOWN);
        let view = |((allowed, user, application), times): ((bool, String, String), u64)| VerdictChange {
            user,
            application,
            allowed,
            times: count(times as usize, "attempt"),
        };
        self.verdicts = changes.into_iter().map(view).take(VERDICTS_SHOWN).collect();
    }

    fn ends_in_words(&self) -> String {
        if self.ends == 0 {
            "No active sessions are terminated".to_owned()
        } else {
            format!("Terminates {}", count(self.ends, "active session"))
        }
    }

    /// How complete the trial on recorded sessions was.
    fn tried_in_words(&self) -> String {
        if !self.untried.is_empty() {
            return format!("Could not simulate against recorded sessions: {}", self.untried);
        }
        let unknown =
            if self.unknown > 0 { format!("; {} could not be evaluated", self.unknown) } else { String::new() };
        let partial = if self.is_partial { "; the oldest records were skipped" } else { "" };
        format!(
            "{} recorded sessions and denials from the last {TRIED_DAYS} days are unaffected{unknown}{partial}",
            self.unchanged
        )
    }

    /// What matters most.
    fn finding(&self) -> String {
        let AccessEffects { gaining, losing, changes, complete, .. } = &self.access;
        // A change of conditions or destinations can go either way.
        let verb = |direction| {
            let is_sure = |it: &AccessChange| it.direction == direction && it.certainty != Certainty::Possible;
            if changes.iter().any(is_sure) { "would" } else { "may" }
        };
        let to = match &changes[..] {
            [first, others @ ..] if first.kind == "application" && others.iter().all(|it| it.name == first.name) => {
                format!(" to {}", first.name)
            }
            _ => String::new(),
        };
        let (gain, loss) = (verb(Direction::Gain), verb(Direction::Loss));
        // Programs, machines and other accounts can gain too, but cannot be counted.
        let uncounted = changes.iter().find(|change| change.direction == Direction::Gain && change.count.total() == 0);
        let is_move = |change: &AccessChange| {
            let is_reverse = |other: &AccessChange| {
                other.direction != change.direction
                    && (&other.name, &other.principals) == (&change.name, &change.principals)
            };
            change.cause.destination.is_some() && changes.iter().any(is_reverse)
        };
        let only_moves = !self.moves.is_empty() && self.verdicts.is_empty() && changes.iter().all(is_move);
        let finding = match (gaining.total(), losing.total()) {
            (0, _) if let Some(gain) = uncounted => plain(&gain.headline()),
            (0, _) if !complete => "This change is too large to compare: anybody may gain access".to_owned(),
            (0, _) if self.misses_names => "This change refers to names that do not exist".to_owned(),
            _ if only_moves => "Users would need a new address".to_owned(),
            (0, 0) if changes.is_empty() => "Nobody gains or loses access".to_owned(),
            (0, 0) => "Review this change".to_owned(),
            (_, 0) => format!("{gaining} {gain} gain access{to}"),
            (0, _) => format!("{losing} {loss} lose access{to}"),
            _ => format!("{gaining} {gain} gain access{to}, and {losing} {loss} lose it"),
        };
        sentence(&finding).trim_end_matches('.').to_owned()
    }
}

impl Difference {
    pub fn new(change: &ObjectChange, before: Option<Object>, after: Option<Object>) -> Self {
        let text = |object: Option<Object>| object.map(written).unwrap_or_default();
        let marked = |line: &str| match line.chars().next() {
            Some('+') => ("new", line.to_owned()),
            Some('-') => ("gone", line.to_owned()),
            _ => ("", line.to_owned()),
        };
        let lines = diff::lines(&text(before), &text(after)).lines().map(marked).collect();
        Self { heading: crate::frame::change_in_words(change), lines }
    }
}

fn same(one: &Key, other: &Key) -> bool {
    one.kind == other.kind && one.name.eq_ignore_ascii_case(&other.name)
}

/// Objects as they are, or were at a revision. Those that did not exist are missing.
pub(super) async fn objects_at(ask: &Ask, keys: &[Key], revision: Option<u64>) -> Result<Vec<Object>, Refused> {
    let (mut objects, revision) = (Vec::new(), revision.map(|number| number.to_string()));
    for kind in keys.iter().map(|key| key.kind).collect::<BTreeSet<_>>() {
        let kind = format!("{kind:?}");
        let mut parameters = vec![("kind", kind.as_str())];
        parameters.extend(revision.as_ref().map(|number| ("revision", number.as_str())));
        objects.extend(ask.own::<ObjectList>(&link("/api/v1/objects", &parameters)).await?.with_disabled().objects);
    }
    objects.retain(|object| keys.iter().any(|key| same(key, &object.key())));
    Ok(objects)
}

/// Finds an object by its key.
pub(super) fn with_key(objects: &[Object], key: &Key) -> Option<Object> {
    objects.iter().find(|object| same(&object.key(), key)).cloned()
}

/// The keys of changed objects, before and after.
pub(super) fn keys_in(changed: &[ObjectChange]) -> Vec<Key> {
    changed.iter().flat_map(|one| [one.key(), one.former_key()]).flatten().collect()
}

/// An object as its author would write it: without what is generated.
pub(super) fn written(object: Object) -> String {
    document::yaml(&object.as_written()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drafts_are_read_as_browsers_send_them() {
        let text = "\u{feff}\r\nkind: Zone\r\nname: internal\r\n\r\n---\r\nkind: zone\r\nname: corp\r\n".to_owned();
        let objects = Draft { text, ..Draft::default() }.objects().unwrap();
        assert_eq!(objects.iter().map(|object| object.key().name).collect::<Vec<_>>(), ["internal", "corp"]);
    }

    #[test]
    fn drafts_cannot_read_files_or_variables_of_the_broker() {
        for source in ["{file: /etc/passwd}", "{env: PATH}"] {
            let text = format!("kind: Receiver\nname: a\naddress: a.test:1\nprotocol: hec\ntoken: {source}\n");
            let why = Draft { text, ..Draft::default() }.objects().unwrap_err();
            assert!(why.starts_with("Line 5: `token`: ") && why.contains("works only in files"), "{why}");
        }
    }
}
