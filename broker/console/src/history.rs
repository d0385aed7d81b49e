//! Changes of the configuration: who made them, why, and how to undo one.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::config::{ObjectChange, RevisionList, RevisionView};
use selvedge_broker_web::Context;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::Permission;
use selvedge_domain::spec::{Edit, Key, Object};
use serde::Deserialize;

use super::frame::{Frame, When, count, link, show, stopped};
use super::input::{Form, Query};
use super::review::{Difference, Draft, keys_in, objects_at, reviewed, with_key};
use super::visitor::{RefusalPage as _, Visitor};

const SHOWN_MAX: usize = 100;
/// Objects of one change that are compared.
const COMPARED_MAX: usize = 50;

/// A change of the configuration.
pub(super) struct Change {
    pub what: String,
    pub who: String,
    pub reason: String,
    pub when: When,
    pub link: String,
}

/// The changes that `/api/v1/revisions` returned.
pub(super) fn changes(revisions: &RevisionList, now_ms: u64) -> Vec<Change> {
    revisions.revisions.iter().map(|row| change(row, now_ms)).collect()
}

fn change(row: &RevisionView, now_ms: u64) -> Change {
    let objects: Vec<String> = row.changed.iter().map(crate::frame::change_in_words).collect();
    let what = match &objects[..] {
        [] => "Policy references updated".to_owned(),
        [one] => one.clone(),
        [one, others @ ..] => format!("{one}, and {} more", others.len()),
    };
    Change {
        what,
        who: row.actor_name.clone(),
        reason: row.reason.clone(),
        when: When::new(row.time_ms, now_ms),
        link: link("/console/policies/change", &[("revision", &row.revision.to_string())]),
    }
}

#[derive(Deserialize)]
pub(super) struct Asked {
    /// Only older changes than this revision.
    before: Option<u64>,
}

#[derive(Template)]
#[template(path = "console/history.html")]
struct Page {
    frame: Frame,
    changes: Vec<Change>,
    older: Option<String>,
}

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(asked): Query<Asked>,
) -> Response {
    let limit = SHOWN_MAX.to_string();
    let before = asked.before.map(|before| before.to_string());
    let mut parameters = vec![("limit", limit.as_str())];
    parameters.extend(before.as_ref().map(|before| ("before", before.as_str())));
    let answer = match visitor.ask.own::<RevisionList>(&link("/api/v1/revisions", &parameters)).await {
        Ok(answer) => answer,
        Err(refused) => return refused.page(),
    };
    let last = answer.revisions.last().map(|row| row.revision.to_string());
    let older = last.filter(|_| answer.more).map(|last| link("/console/policies/history", &[("before", &last)]));
    let frame = Frame::new(&visitor, "/console/policies", "Change history", "selvedge revision list");
    let changes = changes(&answer, context.cluster.now_ms());
    show(StatusCode::OK, &Page { frame, changes, older })
}

#[derive(Deserialize)]
pub(super) struct Which {
    revision: u64,
}

#[derive(Template)]
#[template(path = "console/change.html")]
struct ChangePage {
    frame: Frame,
    change: Change,
    revision: u64,
    differences: Vec<Difference>,
    left_out: usize,
    may_undo: bool,
}

/// One change, with everything that it changed.
pub(super) async fn one(State(context): State<Arc<Context>>, visitor: Visitor, Query(which): Query<Which>) -> Response {
    let (row, changed) = match found(&visitor.ask, which.revision).await {
        Ok(found) => found,
        Err(refused) => return refused.page(),
    };
    let change = change(&row, context.cluster.now_ms());
    let left_out = changed.len().saturating_sub(COMPARED_MAX);
    let differences = changed.into_iter().take(COMPARED_MAX);
    let differences = differences.map(|one| Difference::new(&one.change, one.before, one.after)).collect();
    let (from, to) = (which.revision.saturating_sub(1), which.revision);
    let title = format!("{} changed {}", change.who, count(row.changed.len(), "object"));
    let frame = Frame::new(&visitor, "/console/policies", title, format!("selvedge revision diff {from} {to}"));
    let may_undo = visitor.may(Permission::Manage) && left_out == 0;
    let page = ChangePage { frame, change, revision: which.revision, differences, left_out, may_undo };
    show(StatusCode::OK, &page)
}

/// Shows what it would do to undo a change: its objects become what they were before.
pub(super) async fn undo(visitor: Visitor, Form(which): Form<Which>) -> Response {
    let (row, changed) = match found(&visitor.ask, which.revision).await {
        Ok(found) => found,
        Err(refused) => return refused.page(),
    };
    if changed.len() > COMPARED_MAX {
        let how = format!("Run: selvedge revision rollback {}", which.revision.saturating_sub(1));
        return stopped(StatusCode::UNPROCESSABLE_ENTITY, "This change is too large to undo in the console", &how);
    }
    let keys: Vec<Key> = changed.iter().map(|one| one.key.clone()).collect();
    let now = match objects_at(&visitor.ask, &keys, None).await {
        Ok(now) => now,
        Err(refused) => return refused.page(),
    };
    let later = changed
        .iter()
        .filter(|one| with_key(&now, &one.key) != one.after)
        .map(|one| format!("{:?} {} was changed again later. That change is also undone.", one.key.kind, one.key.name));
    let later: Vec<String> = later.collect();
    let created: Vec<Key> = changed
        .iter()
        .filter(|one| one.before.is_none() && ["created", "changed"].contains(&one.change.change.as_str()))
        .map(|one| one.key.clone())
        .collect();
    let mut edits = Vec::new();
    let objects: Vec<Object> = changed.into_iter().filter_map(|one| one.undone(&mut edits)).collect();
    let reason = format!("Undo revision {}", row.revision);
    let restores = which.revision.saturating_sub(1).to_string();
    reviewed(visitor, Draft { restores, ..Draft::of(objects, &created, reason).with_edits(&edits) }, later).await
}

/// An object that a revision changed.
struct Changed {
    key: Key,
    change: ObjectChange,
    before: Option<Object>,
    after: Option<Object>,
}

impl Changed {
    /// The object to apply again. A group whose members stay gets an edit instead: it may be too large to apply.
    fn undone(self, edits: &mut Vec<Edit>) -> Option<Object> {
        let mut before = self.before?;
        let Some(after) = self.after else { return Some(before) };
        let disabled = (before.disabled() != after.disabled()).then_some(before.disabled().is_some());
        if let (Object::Group(old), Object::Group(new)) = (&before, &after)
            && (&old.users, &old.expires, old.prune) == (&new.users, &new.expires, new.prune)
            && old != new
        {
            let new_name = (old.name != new.name).then(|| old.name.clone());
            edits.push(Edit { kind: self.key.kind as i32, name: new.name.clone(), new_name, disabled });
            return None;
        }
        before.set_disabled(disabled);
        if self.change.former_name.is_some() {
            before.set_renamed_from(self.key.name);
        }
        Some(before)
    }
}

async fn found(ask: &Ask, revision: u64) -> Result<(RevisionView, Vec<Changed>), Refused> {
    let before = revision.saturating_add(1).to_string();
    let answer = ask.own::<RevisionList>(&link("/api/v1/revisions", &[("before", &before), ("limit", "1")])).await?;
    let row = answer.revisions.first().filter(|row| row.revision == revision).cloned();
    let missing = || Refused {
        status: StatusCode::NOT_FOUND,
        why: "revision not found: it may no longer be retained".to_owned(),
    };
    let row = row.ok_or_else(missing)?;
    let keys = keys_in(&row.changed);
    let before = objects_at(ask, &keys, Some(revision.saturating_sub(1))).await?;
    let after = objects_at(ask, &keys, Some(revision)).await?;
    let object = |change: &ObjectChange| {
        let key = change.key()?;
        let former = change.former_key().unwrap_or_else(|| key.clone());
        // With a rename, one name can mean two objects.
        Some(Changed {
            before: with_key(&before, &former).filter(|_| change.change != "created"),
            after: with_key(&after, &key).filter(|_| change.change != "deleted"),
            change: change.clone(),
            key,
        })
    };
    let objects = row.changed.iter().filter_map(object).collect();
    Ok((row, objects))
}
