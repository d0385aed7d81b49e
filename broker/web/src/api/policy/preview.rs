//! What a change of the configuration would do, before it is made.

use std::sync::Arc;

use axum::http::StatusCode;
use selvedge_api::config::ObjectChange;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_domain::command::{Apply, Body};
use selvedge_domain::policy::{self, Checked, TestFailure};
use selvedge_domain::spec::Object;
use selvedge_domain::{Changes, Command, Outcome, State};

use super::objects::changed_by;
use crate::Context;
use crate::api::people::leads;

/// Code of the problem that a change would break tests.
pub(crate) const BROKEN: &str = "tests_failed";

/// The effects of a change.
pub(crate) struct Preview {
    /// The state after it.
    pub after: Arc<State>,
    /// The objects that it changes.
    pub changed: Vec<ObjectChange>,
    /// Results of the tests in policies.
    pub checked: Checked,
    /// Number of sessions of this broker that it ends; 0 unless asked for.
    pub ends_sessions: usize,
}

impl Preview {
    /// Applies a change to a copy of the state. Counts the sessions that it ends only if `counts_sessions`.
    ///
    /// **Errors** if the log would refuse the change, or if it would break a test.
    pub async fn of(
        context: &Context,
        caller: &Caller,
        before: Arc<State>,
        change: Apply,
        counts_sessions: bool,
    ) -> Result<Self, Problem> {
        let command = Command::new(caller.actor.clone(), context.cluster.node(), None, Body::Apply(change));
        let (now_ms, edge) = (context.cluster.now_ms(), context.edge.clone().filter(|_| counts_sessions));
        let scope = caller.scope.clone();
        let decider = context.decider.clone();
        let previewed = tokio::task::spawn_blocking(move || {
            let (after, mut changed) = after(&before, now_ms, &command)?;
            leads::limit_changes(scope.as_ref(), &after, &mut changed);
            let indexes = decider.indexes(&before);
            let checked = policy::check_expected_with(&after, &indexes.segments, &indexes.policies, now_ms);
            // Only administrators write tests, which may be about any application.
            let checked = match (check_tests(&before, now_ms, &checked), &scope) {
                (tested, None) => tested.map(|()| checked)?,
                (Ok(()), Some(_)) => Checked::default(),
                (Err(problem), Some(_)) => {
                    let detail = "the change would break a test in an administrator's policy: ask an administrator";
                    return Err(Problem { detail: detail.to_owned(), ..problem });
                }
            };
            let ended = edge.iter().flat_map(|edge| edge.would_end(&after));
            let ends_sessions = ended.filter(|it| leads::has_session(&before, scope.as_ref(), it)).count();
            Ok(Self { after: Arc::new(after), changed, checked, ends_sessions })
        });
        previewed.await.map_err(|error| Problem::internal(&error))?
    }
}

/// Returns true if a policy of the state or the change has tests.
pub(crate) fn is_tested(policies: &policy::PolicyIndex, change: &Apply) -> bool {
    let mut objects = change.puts.iter().filter_map(|put| put.object.as_ref());
    objects.any(|object| matches!(object, Object::Policy(policy) if !policy.tests.is_empty())) || policies.has_tests()
}

/// Refuses a change that breaks tests. One that fails anyway, because a user has changed groups or it is evening, must
/// not prevent changes.
fn check_tests(before: &State, now_ms: u64, after: &Checked) -> Result<(), Problem> {
    let before = if after.unmet.is_empty() { Vec::new() } else { policy::check_expected(before, now_ms).unmet };
    let is_new = |failure: &&TestFailure| {
        before.iter().all(|before| (&before.policy, &before.expected) != (&failure.policy, &failure.expected))
    };
    let broken: Vec<String> = after.unmet.iter().filter(is_new).map(ToString::to_string).collect();
    if broken.is_empty() {
        return Ok(());
    }
    let title = "the change would break policy tests";
    Err(Problem::new(StatusCode::CONFLICT, BROKEN, title, broken.join("\n")))
}

/// Refuses a rollback that lets in somebody whom a test expects to be denied, although it deletes that test.
pub(crate) async fn check_rollback(
    context: &Context,
    caller: &Caller,
    before: Arc<State>,
    change: Apply,
) -> Result<(), Problem> {
    let (command, now_ms) = (
        Command::new(caller.actor.clone(), context.cluster.node(), None, Body::Apply(change)),
        context.cluster.now_ms(),
    );
    let checked = tokio::task::spawn_blocking(move || {
        // If the change is refused, the log says why.
        let Ok((after, _)) = after(&before, now_ms, &command) else { return Ok(()) };
        check_tests(&before, now_ms, &policy::check_denials(&before, &after, now_ms)).map_err(|problem| Problem {
            detail: format!(
                "{}\nto roll back anyway, run `selvedge revision rollback` with `--drop-tests`",
                problem.detail
            ),
            ..problem
        })
    });
    checked.await.map_err(|error| Problem::internal(&error))?
}

/// Applies a command to a copy of the state. Returns the copy and the objects that changed.
pub(crate) fn after(state: &State, now_ms: u64, command: &Command) -> Result<(State, Vec<ObjectChange>), Problem> {
    let (mut after, mut changes) = (state.clone(), Changes::default());
    if let Outcome::Refused(rejected) = after.apply(now_ms, command, &mut changes) {
        return Err(rejected.into());
    }
    let changed = changed_by(&after, changes.events);
    Ok((after, changed))
}
