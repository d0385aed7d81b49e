//! Reports who gains and who loses access by a change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_api::effects::{AccessChange, AccessEffects, Headcount};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_domain::policy::Principal;
use selvedge_domain::policy::effects::{Comparison, Direction, IndexedState, Target, compare};
use selvedge_domain::scope::Scope;
use selvedge_domain::spec::{Key, Kind};
use selvedge_domain::{Body, Command, State};

use crate::Context;

/// Time limit for a dry run's comparison.
const PREVIEW_LIMIT: Duration = Duration::from_secs(10);
/// The same after a change, whose author is waiting for its result.
const REPORT_LIMIT: Duration = Duration::from_secs(2);
const CHANGES_MAX: usize = 1_000;
/// Principals that one response lists in full.
const LISTED_MAX: usize = 10_000;
/// Principals that each change lists in any case.
const LISTED_MIN: usize = 10;

/// The effects of a change that was tried on a copy of the state.
pub(crate) async fn of_preview(
    context: &Context,
    caller: &Caller,
    before: Arc<State>,
    after: Arc<State>,
) -> Result<AccessEffects, Problem> {
    let (indexes, now_ms, scope) = (context.decider.indexes(&before), context.cluster.now_ms(), caller.scope.clone());
    let task = tokio::task::spawn_blocking(move || {
        let indexed = IndexedState::new(&before, &indexes.segments, &indexes.policies);
        describe(&indexed, [&before, &after], now_ms, scope.as_ref(), PREVIEW_LIMIT)
    });
    task.await.map_err(|error| Problem::internal(&error))
}

/// The effects of a committed command. It is repeated on a copy of the earlier state, so that other changes do not count.
/// None if it is refused there, as a retry is.
pub(crate) async fn of_committed(
    context: &Context,
    caller: &Caller,
    before: Arc<State>,
    body: Body,
) -> Option<AccessEffects> {
    let (indexes, now_ms, scope) = (context.decider.indexes(&before), context.cluster.now_ms(), caller.scope.clone());
    let command = Command::new(caller.actor.clone(), context.cluster.node(), None, body);
    let task = tokio::task::spawn_blocking(move || {
        let (after, _) = super::preview::after(&before, now_ms, &command).ok()?;
        let indexed = IndexedState::new(&before, &indexes.segments, &indexes.policies);
        Some(describe(&indexed, [&before, &after], now_ms, scope.as_ref(), REPORT_LIMIT))
    });
    task.await.ok()?
}

fn describe(
    indexed: &IndexedState<'_>,
    [before, after]: [&State; 2],
    now_ms: u64,
    scope: Option<&Scope>,
    limit: Duration,
) -> AccessEffects {
    let deadline = Instant::now() + limit;
    let mut comparison = compare(indexed, &indexed.similar(after), now_ms, &|| Instant::now() < deadline);
    let having = |direction| if direction == Direction::Gain { after } else { before };
    if let Some(scope) = scope {
        comparison.effects.retain(|effect, _| match &effect.target {
            Target::Application(name) | Target::Account(name, _) => {
                scope.manages(having(effect.direction), &Key { kind: Kind::Segment, name: name.clone() })
            }
            _ => false,
        });
    }
    let [gaining, losing] = [Direction::Gain, Direction::Loss]
        .map(|direction| headcount(&comparison.principals(|effect| effect.direction == direction)));
    let Comparison { effects, is_complete } = comparison;
    let omitted = effects.len().saturating_sub(CHANGES_MAX);
    let mut room = LISTED_MAX;
    let changes = effects.into_iter().take(CHANGES_MAX).map(|(effect, concerned)| {
        let views =
            concerned.iter().take(room.max(LISTED_MIN)).map(|it| super::reach::view(having(effect.direction), *it));
        let mut principals = Vec::from_iter(views);
        principals.sort_by_cached_key(|it| it.name.to_lowercase());
        room = room.saturating_sub(principals.len());
        let name = match &effect.target {
            Target::Account(name, account) => format!("{account} on {name}"),
            other => other.name().to_owned(),
        };
        AccessChange {
            direction: effect.direction,
            kind: effect.target.kind().to_owned(),
            name,
            certainty: effect.certainty,
            from_ms: effect.from_ms,
            cause: effect.cause,
            count: headcount(&concerned),
            principals,
        }
    });
    AccessEffects { complete: is_complete, gaining, losing, changes: changes.collect(), omitted }
}

fn headcount(principals: &BTreeSet<Principal>) -> Headcount {
    let mut count = Headcount::default();
    for principal in principals {
        match principal {
            Principal::User(_) | Principal::Device(_) => count.users += 1,
            Principal::Workload(_) => count.workloads += 1,
            Principal::Anonymous(_) => count.anonymous += 1,
        }
    }
    count
}
