//! Configuration objects: zones, segments, groups, policies, receivers.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_api::Verbatim;
use selvedge_api::change::ChangedInfo;
use selvedge_api::config::{ApplyAnswer, ApplyRequest, ManagedView, ObjectChange, ObjectList, Tests, Unresolved};
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::{Problem, spelling};
use selvedge_broker_core::secrets::Secrets;
use selvedge_broker_identity::oidc::issuer_keys;
use selvedge_broker_jobs::health::unresolved::{misspelt, unresolved, unresolved_in, with_similar};
use selvedge_domain::command::{Apply, ApplyDelete, ApplyPut, Body, CompiledPolicy};
use selvedge_domain::rows::Policy;
use selvedge_domain::scope::Scope;
use selvedge_domain::spec::{self, Key, Kind, Object};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{State as Applied, mistakes, policy, prune};
use serde::Deserialize;
use utoipa::IntoParams;

use super::objects::{all, changed_by, of_kind};
use super::preview::{self, Preview};
use super::surprises::surprises;
use super::{effects, revisions, sealing};
use crate::Context;
use crate::api::audit::{channels, past, receivers};
use crate::api::people::{directories, leads};

/// Filter for objects.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Which {
    /// Only objects of this kind, as in `kind: Segment`.
    kind: Option<Kind>,
    /// Only objects with exactly this name, ignoring case.
    name: Option<String>,
    /// As they were at this policy revision.
    revision: Option<u64>,
    /// As of this time: RFC 3339, or a day for its end in UTC. By default now.
    at: Option<String>,
    /// Without `kind`: also list `Delegation`, `Channel` and `Organisation`.
    #[serde(default)]
    all_kinds: bool,
}

/// Lists configuration objects, in the format that `apply` accepts.
#[utoipa::path(get, operation_id = "list_objects", path = "/api/v1/objects", tag = "configuration", params(Which),
    responses((status = 200, body = ObjectList), (status = 404, body = Problem)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
    Params(which): Params<Which>,
) -> Result<Json<ObjectList>, Problem> {
    if which.revision.is_some() && which.at.is_some() {
        return Err(Problem::invalid("specify either `revision` or `at`"));
    }
    let state = past::state(&context, caller.scope.as_ref(), state, which.at.as_deref()).await?;
    // Reads whole tables, and earlier revisions one by one.
    let listed = tokio::task::spawn_blocking(move || matching(state, caller.scope.as_ref(), which)).await;
    listed.map_err(|error| Problem::internal(&error))?.map(Json)
}

fn matching(state: Arc<Applied>, scope: Option<&Scope>, which: Which) -> Result<ObjectList, Problem> {
    leads::refuse(scope, which.revision.is_some(), "read earlier revisions")?;
    let then = which.revision.map(|number| revisions::at(&state, number)).transpose()?;
    let is_everything = which.kind.is_none() && which.name.is_none();
    let rebound = match &then {
        Some(then) if is_everything && which.all_kinds => state.rebound_since(then),
        _ => Vec::new(),
    };
    let now = state.clone();
    let state = then.map_or(state, Arc::new);
    let mut objects = of_kind(&state, which.kind);
    if which.kind.is_none() && !which.all_kinds {
        objects.retain(|object| object.key().kind <= Kind::JoinRule);
    }
    if let Some(scope) = scope {
        // The full list has only what the lead can apply again.
        let is_listed = if which.kind.is_some() { Scope::shows } else { Scope::manages };
        objects.retain(|object| is_listed(scope, &state, &object.key()));
    }
    let name = which.name.map(|name| name.to_lowercase());
    if let Some(name) = name {
        // A local group with a twin is listed as `local/NAME`.
        let has_exact = objects.iter().any(|object| object.key().name.to_lowercase() == name);
        objects.retain(|object| match object {
            Object::Group(group) if !has_exact => state.without_local_prefix(&group.name).to_lowercase() == name,
            _ => object.key().name.to_lowercase() == name,
        });
    }
    for object in &mut objects {
        // Judged by today's names, so that a policy reads the same in every revision that has it.
        if let Object::Policy(policy) = object
            && let Some(row) = state.find(IndexKey::name(&policy.name))
        {
            policy.waits_for = mistakes::waits_for(&now, &row);
        }
    }
    let managed = |object: Key| Some(ManagedView { by: state.managed_by(&object)?, object });
    let keys = prune::keys(&objects);
    let prunable = BTreeSet::from_iter(prune::for_scope(&state, scope, keys.clone()));
    Ok(ObjectList {
        delegated: keys.into_iter().filter(|key| !prunable.contains(key)).collect(),
        disabled: objects.iter().map(Object::key).filter(|key| state.is_disabled(key)).collect(),
        managed: objects.iter().map(Object::key).filter_map(managed).collect(),
        rebound,
        revision: policy::revision(&state),
        position: state.position().to_string(),
        unresolved: unresolved_in(&state, objects.iter()).into_iter().map(Verbatim::new).collect(),
        objects,
    })
}

/// Options of a transaction.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Options {
    /// The revision to restore. Names resolve to the identities that had them then, and tests that expect a denial must
    /// still pass even if the change deletes them.
    restores: Option<u64>,
    /// Do not check the tests that the change deletes.
    #[serde(default)]
    drop_tests: bool,
    /// For forms: a name that an object gains means whoever is called that now, even if it has had other holders.
    #[serde(default)]
    current_names: bool,
    /// Whether to report who gains and who loses access; by default only in a dry run.
    effects: Option<bool>,
}

/// How often a change is tested again because something else was changed in the meantime.
const ATTEMPTS_MAX: usize = 5;

/// Creates, replaces and deletes configuration objects in one transaction.
#[utoipa::path(post, path = "/api/v1/apply", tag = "configuration", params(Options), request_body = ApplyRequest,
    responses((status = 200, body = ApplyAnswer), (status = 409, body = Problem), (status = 412, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn apply(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Params(options): Params<Options>,
    Input(request): Input<ApplyRequest>,
) -> Result<Response, Problem> {
    let dry_run = request.dry_run;
    let (prepared, skipped) = prepare(&context, &caller, request, options.restores.is_some()).await?;
    let applied = Arc::new(Apply { restores: options.restores, picks_living: options.current_names, ..prepared });
    let skipped = super::lifecycle::skipped(&skipped);
    let mut attempt = 0;
    let (before, checked, done) = loop {
        let mut before = context.cluster.state();
        let (mut command, mut checked) = (Apply::clone(&applied), policy::Checked::default());
        let is_tested = preview::is_tested(&context.decider.indexes(&before).policies, &applied);
        if is_tested {
            // What is tested must be what is changed.
            before = context.newest().await?;
            command.expect_revision.get_or_insert(policy::revision(&before));
        }
        if is_tested && options.restores.is_some() && !options.drop_tests {
            preview::check_rollback(&context, &caller, before.clone(), command.clone()).await?;
        }
        if dry_run || is_tested {
            match Preview::of(&context, &caller, before.clone(), command.clone(), dry_run).await {
                Ok(preview) if dry_run => {
                    let access = match options.effects {
                        Some(false) => None,
                        _ => Some(effects::of_preview(&context, &caller, before.clone(), preview.after.clone()).await?),
                    };
                    let answer = rehearsed(&context, &caller, before, preview, applied).await?;
                    let warnings = [skipped, answer.warnings].concat();
                    return Ok(Json(ApplyAnswer { access, warnings, ..answer }).into_response());
                }
                Ok(preview) => checked = preview.checked,
                // A retry of a change that was made: the log knows its outcome.
                Err(problem) if !dry_run && problem.code != preview::BROKEN => {}
                Err(problem) => return Err(problem),
            }
        }
        let (wanted, target) = (wanted.of_attempt("apply", attempt), target(&applied));
        attempt += 1;
        match context.change(&caller, &wanted, "apply", &target, Body::Apply(command)).await {
            Err(problem) if problem.status == 412 && applied.expect_revision.is_none() && attempt < ATTEMPTS_MAX => {}
            done => break (before, checked, done?),
        }
    };
    let mut changed = if done.done.unchanged {
        Vec::new()
    } else {
        let position = done.done.position;
        let events = context.cluster.events_of(position).await.unwrap_or_else(|error| {
            // The change is committed all the same.
            tracing::warn!(%position, %error, "cannot list the changes of a committed apply");
            Vec::new()
        });
        changed_by(&context.cluster.state(), events)
    };
    let state = context.cluster.state();
    let revision = policy::revision(&state);
    leads::limit_changes(caller.scope.as_ref(), &state, &mut changed);
    let mut access = None;
    if options.effects == Some(true) && !changed.is_empty() {
        access = effects::of_committed(&context, &caller, before.clone(), Body::Apply(Apply::clone(&applied))).await;
    }
    let Remarks { unresolved, warnings } = remarks(&context, &caller, before, state, applied, &changed).await?;
    let ChangedInfo { position, enforced } = done.info(&context);
    let (tests, position) = (Tests::from(checked), Some(position));
    let answer = ApplyAnswer {
        revision,
        dry_run,
        changed,
        unresolved,
        warnings: [skipped, warnings].concat(),
        tests,
        access,
        ends_sessions: 0,
        position,
        enforced,
    };
    Ok(done.answer(StatusCode::OK, answer))
}

/// The answer to a dry run.
async fn rehearsed(
    context: &Arc<Context>,
    caller: &Caller,
    before: Arc<Applied>,
    preview: Preview,
    applied: Arc<Apply>,
) -> Result<ApplyAnswer, Problem> {
    let Preview { after, changed, checked, ends_sessions } = preview;
    let Remarks { unresolved, warnings } = remarks(context, caller, before, after.clone(), applied, &changed).await?;
    Ok(ApplyAnswer {
        revision: policy::revision(&after),
        dry_run: true,
        changed,
        unresolved,
        warnings,
        tests: Tests::from(checked),
        access: None,
        ends_sessions,
        position: None,
        enforced: None,
    })
}

/// What the author of a change should know about it.
struct Remarks {
    unresolved: Vec<Unresolved>,
    warnings: Vec<String>,
}

async fn remarks(
    context: &Arc<Context>,
    caller: &Caller,
    before: Arc<Applied>,
    after: Arc<Applied>,
    applied: Arc<Apply>,
    changed: &[ObjectChange],
) -> Result<Remarks, Problem> {
    let overridden = super::managed::warnings(&before, applied.managed_by.as_deref(), changed);
    let future_starts = Vec::from_iter(applied.puts.iter().filter_map(|put| match &put.object {
        Some(Object::Receiver(receiver)) => {
            selvedge_broker_jobs::health::future_start(receiver, context.cluster.now_ms())
        }
        _ => None,
    }));
    let has_countries = context.edge.as_ref().is_none_or(|edge| edge.has_countries());
    let decider = context.decider.clone();
    let scope = caller.scope.clone();
    let task = tokio::task::spawn_blocking(move || {
        let objects: Vec<&Object> = applied.puts.iter().filter_map(|put| put.object.as_ref()).collect();
        let mut found = unresolved_in(&after, objects.iter().copied());
        if !applied.deletes.is_empty() {
            // Policies may refer to what was deleted.
            let known = BTreeSet::from_iter(unresolved(&before));
            found.extend(unresolved(&after).into_iter().filter(|one| !known.contains(one)));
            found.sort();
            found.dedup();
        }
        if let Some(scope) = scope {
            found.retain(|one| scope.manages(&after, &Key { kind: Kind::Policy, name: one.policy.clone() }));
            // Leads can list groups but not users, and the other warnings can name any application or policy.
            let (groups, others): (Vec<_>, Vec<_>) = found.into_iter().partition(|one| one.kind == "Group");
            return Remarks { unresolved: [with_similar(&after, groups), others].concat(), warnings: overridden };
        }
        Remarks {
            unresolved: with_similar(&after, found),
            warnings: [
                overridden,
                future_starts,
                after.kept_restrictions(&applied),
                super::members::former(&before, &after),
                super::members::warnings(&before, &after, &applied),
                selvedge_broker_jobs::health::delegation::warnings(&before, &after, &objects),
                surprises(&before, &decider.indexes(&before), &after, &objects, has_countries),
            ]
            .concat(),
        }
    });
    task.await.map_err(|error| Problem::internal(&error))
}

/// Turns a request into a command. Policies are compiled here, by this broker's engine; the log carries the result.
/// A rollback may bring back values that were accepted at the time. Also returns the objects that are left out because
/// their leads have deleted or changed them.
pub(crate) async fn prepare(
    context: &Context,
    caller: &Caller,
    mut request: ApplyRequest,
    is_rollback: bool,
) -> Result<(Apply, Vec<Key>), Problem> {
    leads::check_change(context, caller, &request, is_rollback).await?;
    let scope = caller.scope.clone();
    // That takes a while.
    let (state, sealer) = (context.cluster.state(), context.secrets.clone());
    let built = tokio::task::spawn_blocking(move || {
        let mut skipped = Vec::new();
        if scope.is_none() && !is_rollback {
            skipped = state.drop_deleted_by_leads(&mut request.objects);
            skipped.extend(super::objects::drop_replaced_by_leads(&state, &mut request.objects));
        } else {
            request.objects.iter_mut().filter_map(Object::delegated_to_mut).for_each(String::clear);
        }
        let is_confirmed = request.confirm_deletes || request.dry_run || scope.is_some();
        let apply = build(&state, &sealer, scope.as_ref(), request)?;
        if !is_confirmed && !apply.loosens {
            super::lifecycle::check_no_wider(&state, &apply)?;
        }
        Ok::<_, Problem>((apply, skipped))
    });
    let (mut apply, skipped) = built.await.map_err(|error| Problem::internal(&error))??;
    if !is_rollback {
        apply = super::unworkable::refuse(context, caller, apply).await?;
    }
    for put in &mut apply.puts {
        // It is not stored, so the log does not carry it.
        if let Some(Object::Policy(policy)) = &mut put.object {
            policy.waits_for.clear();
        }
    }
    Ok((apply, skipped))
}

fn build(
    state: &Applied,
    sealer: &Secrets,
    scope: Option<&Scope>,
    mut request: ApplyRequest,
) -> Result<Apply, Problem> {
    super::lifecycle::add_dependents(state, &mut request)?;
    super::marked_exports::decode(state, &mut request.objects);
    // Host names are folded here and never in the log: other builds may have different Unicode tables.
    request.objects.iter_mut().for_each(Object::fold_hosts);
    sealing::check_keys(state, &mut request.objects)?;
    let mut deletes = request.deletes;
    let (expect_revision, reason) = (request.expect_revision, request.reason);
    let managed_by = request.managed_by.map(super::managed::without_credentials);
    let mut apply = Apply {
        expect_revision,
        reason,
        managed_by,
        edits: request.edits,
        loosens: request.loosen,
        ..Apply::default()
    };
    if request.prune {
        let there = prune::for_scope(state, scope, prune::keys(&all(state)));
        let given = prune::kept(&there, &request.objects);
        let missing = prune::missing(&there, &given);
        if let Some(doubt) = prune::doubt(&there, &missing).filter(|_| !request.dry_run && !request.confirm_deletes) {
            let (code, title) = ("unconfirmed", "the deletion must be confirmed with `confirm_deletes`");
            return Err(Problem::new(StatusCode::CONFLICT, code, title, doubt));
        }
        let named = BTreeSet::from_iter(deletes.iter().cloned());
        deletes.extend(missing.into_iter().filter(|key| !named.contains(key)));
        // Fail, rather than keep an object that was created in the meantime.
        apply.expect_revision = apply.expect_revision.or(Some(policy::revision(state)));
    }
    apply.deletes = deletes.into_iter().map(ApplyDelete::from).collect();
    let mut wrong = Vec::new();
    for object in request.objects {
        let mut put = ApplyPut::new(object, None);
        let prepared = match put.object.as_mut() {
            Some(Object::Policy(written)) => expand(state, scope, written)
                .and_then(|()| compile(state, written))
                .map(|compiled| put.compiled = Some(compiled))
                .map_err(|error| error.to_string()),
            Some(Object::Receiver(receiver)) => {
                receivers::prepare(state, sealer, receiver).map(|sealed| put.secrets = sealed)
            }
            Some(Object::Directory(directory)) => {
                directories::prepare(state, sealer, directory).map(|sealed| put.secrets = sealed)
            }
            Some(Object::Channel(channel)) => {
                channels::prepare(state, sealer, channel).map(|sealed| put.secrets = sealed)
            }
            Some(Object::JoinRule(rule)) => {
                issuer_keys::check(rule).map_err(|why| format!("join rule `{}`: {why}", rule.name))
            }
            Some(Object::Group(group)) => {
                let known = |name: &String| spelling::known(name, |form| state.user_named(form).is_ok());
                group.users = group.users.iter().map(known).collect();
                group.expires = group.expires.iter().map(|(name, date)| (known(name), date.clone())).collect();
                Ok(())
            }
            _ => Ok(()),
        };
        wrong.extend(prepared.err());
        apply.puts.push(put);
    }
    // Corrections would name other teams' objects.
    if scope.is_none() {
        wrong.extend(misspelt(state, &apply.puts));
    }
    if wrong.is_empty() { Ok(apply) } else { Err(Problem::invalid(wrong.join("\n"))) }
}

/// Translates the short form. In an export whose rule was edited, `cedar` is still the stored rule's translation.
fn expand(state: &Applied, scope: Option<&Scope>, written: &mut spec::Policy) -> Result<(), policy::Error> {
    let Err(error) = policy::expand(written) else { return Ok(()) };
    let is_same = |one: &str, other: &str| spelling::composed(one) == spelling::composed(other);
    let is_left_over = state.find::<Policy>(IndexKey::name(&written.name)).is_some_and(|row| {
        (row.allow.is_some() || row.deny.is_some())
            && scope.is_none_or(|scope| scope.has_policy(&row))
            && policy::text_now(state, &row, is_same).split_whitespace().eq(written.cedar.split_whitespace())
    });
    if !is_left_over {
        return Err(error);
    }
    written.cedar.clear();
    policy::expand(written)
}

/// Compiles a policy, spelling the names of users and groups as they are stored.
fn compile(state: &Applied, written: &spec::Policy) -> Result<CompiledPolicy, policy::Error> {
    let mut compiled = policy::compile(written)?;
    for reference in compiled.references.iter_mut().filter(|reference| !reference.name.is_ascii()) {
        let is_known = |name: &str| match reference.kind.as_str() {
            "User" => state.user_named(name).is_ok(),
            "Group" => state.group_named(name).is_ok(),
            _ => false,
        };
        reference.name = spelling::known(&reference.name, is_known);
    }
    Ok(compiled)
}

fn target(apply: &Apply) -> String {
    let puts = apply.puts.iter().filter_map(|put| put.object.as_ref()).map(|object| object.key());
    let puts = puts.map(|key| (key.kind, key.name));
    let deletes = apply.deletes.iter().map(|delete| (delete.kind(), delete.name.clone()));
    let edits = apply.edits.iter().map(|edit| (edit.kind(), edit.name.clone()));
    let names = puts.chain(deletes).chain(edits).map(|(kind, name)| format!("{kind:?}/{name}"));
    names.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use selvedge_domain::testing::{NODE, Replica};
    use selvedge_domain::{Actor, Changes, Command, Outcome};

    use super::*;

    fn new_cluster() -> (Applied, Actor) {
        let replica = Replica::new();
        let owner = replica.owner();
        (replica.state, owner)
    }

    fn objects() -> Vec<Object> {
        serde_json::from_value(serde_json::json!([
            { "Region": { "name": "eu", "latitude": 50.0, "longitude": 8.0 } },
            { "Zone": { "name": "internal" } },
            { "ConnectorGroup": { "name": "dc", "region": "eu" } },
            { "Segment": { "name": "crm", "hosts": ["crm.internal"], "tcp": ["8080", "9000-9010"],
                "connector_groups": ["dc"], "idle_timeout_s": 0, "absolute_timeout_s": 0 } },
            { "Policy": { "name": "crm", "cedar": "permit(principal, action, resource in Segment::\"crm\");" } },
        ]))
        .unwrap()
    }

    fn request(objects: Vec<Object>, prune: bool) -> ApplyRequest {
        ApplyRequest {
            objects,
            deletes: Vec::new(),
            expect_revision: None,
            dry_run: false,
            prune,
            confirm_deletes: true,
            loosen: false,
            ..ApplyRequest::default()
        }
    }

    #[test]
    fn applied_objects_read_back_and_applying_them_again_changes_nothing() {
        let (mut state, actor) = new_cluster();
        let command = |state: &Applied, request| {
            let body = Body::Apply(build(state, &Secrets::new(1, None), None, request).unwrap());
            Command::new(actor.clone(), NODE, None, body)
        };
        let first = command(&state, request(objects(), false));
        let (_, changed) = preview::after(&state, 2, &first).unwrap();
        assert_eq!(changed.len(), 5);
        assert!(changed.iter().all(|change| change.change == "created"));
        let outcome = state.apply(2, &first, &mut Changes::default());
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");

        let read = all(&state);
        let again = command(&state, request(read.clone(), true));
        assert_eq!(preview::after(&state, 3, &again).unwrap().1, []);
        assert!(read.contains(&objects()[3]), "{read:?}");

        let pruned = command(&state, request(objects()[..3].to_vec(), true));
        let (_, changed) = preview::after(&state, 3, &pruned).unwrap();
        let gone: Vec<_> =
            changed.iter().map(|change| (*change.kind.known().unwrap(), change.change.as_str())).collect();
        assert_eq!(gone, [(Kind::Policy, "deleted"), (Kind::Segment, "deleted")]);
    }

    #[test]
    fn every_policy_that_does_not_compile_is_named() {
        let (state, _) = new_cluster();
        let policy = |name: &str| {
            Object::Policy(spec::Policy {
                name: name.to_owned(),
                cedar: "permit(".to_owned(),
                simulate: false,
                ..Default::default()
            })
        };
        let problem = build(&state, &Secrets::new(1, None), None, request(vec![policy("one"), policy("two")], false))
            .unwrap_err();
        assert_eq!(problem.status, 422);
        assert!(problem.detail.contains("`one`") && problem.detail.contains("`two`"), "{}", problem.detail);
    }

    #[test]
    fn unknown_fields_and_invalid_numbers_are_refused() {
        for body in [
            r#"{"objects": [{"Zone": {"name": "x", "is_admin": true}}]}"#,
            r#"{"objects": [], "tenant_id": 4}"#,
            r#"{"expect_revision": -1}"#,
            r#"{"expect_revision": 99999999999999999999999}"#,
            r#"{"objects": {"Zone": 1}}"#,
        ] {
            let refused =
                selvedge_broker_context::input::json::<ApplyRequest>(body.as_bytes()).map(|_| ()).unwrap_err();
            assert_eq!(refused.status, 422, "{body}");
        }
        assert!(selvedge_broker_context::input::json::<ApplyRequest>("\u{feff}{\"objects\": []}".as_bytes()).is_ok());
        assert_eq!(selvedge_broker_context::input::json::<ApplyRequest>(b"{").map(|_| ()).unwrap_err().status, 400);
    }
}
