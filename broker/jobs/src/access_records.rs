//! Records who gained and who lost access, and why. The leader compares the states before and after each change.
//!
//! **Invariant:** no change waits for this. The log notes how far the records go, so the next leader continues there;
//! after a crash, some may be written twice, with the same position.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_api::record::{AccessChangeRecord, NamedPrincipal, Record};
use selvedge_broker_core::decision::Indexes;
use selvedge_domain::history::{TRANSITIONS_MAX, Transition, transitions};
use selvedge_domain::policy::effects::{Certainty, Direction, Effect, IndexedState, Target, compare};
use selvedge_domain::policy::{Principal, period};
use selvedge_domain::rows::{Delegation, Directory, JoinRule, Policy, Segment, Workload};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Asker, Body, State};
use selvedge_proto::jobs;

use crate::{JobsContext, notify};

const INTERVAL: Duration = Duration::from_secs(1);
/// After a round, the job rests this many times as long as it has worked, up to [`REST_MAX`].
const REST_FACTOR: u32 = 20;
const REST_MAX: Duration = Duration::from_secs(60);
/// Time limit for comparing two states.
const COMPARISON_LIMIT: Duration = Duration::from_secs(20);
const HISTORY_WAIT: Duration = Duration::from_secs(60);
/// Records about one transition. Beyond it, they are marked as incomplete.
const RECORDS_MAX: usize = 10_000;
/// Records of the history without an effect, after which the log notes the progress anyway.
const UNMARKED_MAX: u64 = 1_000;
/// Records of the history that may wait for the end of an overload. A crowded round merges changes, which would hide a
/// gain that was soon taken back.
const DEFERRED_MAX: u64 = TRANSITIONS_MAX as u64 / 2;

/// Follows the history while this broker leads.
pub async fn record_access_changes(context: Arc<JobsContext>) {
    let mut done: Option<Arc<State>> = None;
    let mut rest = INTERVAL;
    let mut needs_mark = false;
    let mut waiting_since = None;
    let mut up_to_date_at = Instant::now();
    loop {
        jobs::pause(std::mem::replace(&mut rest, INTERVAL)).await;
        let state = context.cluster.state();
        // A new leader must have applied its predecessor's mark.
        if !context.cluster.lease().open() {
            continue;
        }
        let (number, marked) = (state.history().number, state.history_audited());
        let from = done.as_ref().map_or(marked, |it| it.history().number);
        if number.saturating_sub(from) < DEFERRED_MAX && context.limits.overload.defers(up_to_date_at, Instant::now()) {
            continue;
        }
        if from < number {
            let begun = Instant::now();
            let (shared, present, start) = (context.clone(), state.clone(), done.clone());
            let found = tokio::task::spawn_blocking(move || {
                let history = shared.cluster.history(&present);
                records(&present, from, start.as_deref(), history, &shared.decider.indexes(&present))
            });
            let (records, is_whole) = found.await.unwrap_or_else(|_| {
                tracing::error!("cannot compare two states: some gains and losses of access are recorded as unknown");
                (vec![gap(&state, state.history().time_ms)], true)
            });
            rest = (begun.elapsed() * REST_FACTOR).clamp(INTERVAL, REST_MAX);
            // Older history may be on its way from another broker.
            if !is_whole && waiting_since.get_or_insert(begun).elapsed() < HISTORY_WAIT {
                continue;
            }
            waiting_since = None;
            if let Err(error) = append(&context, &records).await {
                tracing::debug!(%error, "cannot record gains and losses of access; retrying");
                continue;
            }
            needs_mark |= !records.is_empty();
            notify::tell_owners(&context, &state, &records);
        }
        done = Some(state);
        up_to_date_at = Instant::now();
        if needs_mark || number.saturating_sub(marked) > UNMARKED_MAX {
            needs_mark = context.cluster.propose(Asker::BROKER, Body::MarkAudited(number), None).await.is_err();
        }
    }
}

/// Copies only a few records at a time: each may name a hundred users.
async fn append(context: &JobsContext, records: &[AccessChangeRecord]) -> Result<(), impl std::fmt::Display> {
    let mut written = Ok(());
    for some in records.chunks(256) {
        written = context.audit.append_all(&Vec::from_iter(some.iter().cloned().map(Record::AccessChange))).await;
        if written.is_err() {
            break;
        }
    }
    written
}

/// The records about the history after its record `from`, oldest first, and whether this broker has all of it. Blocks.
fn records(
    present: &State,
    from: u64,
    start: Option<&State>,
    history: impl Iterator<Item = Vec<u8>>,
    indexes: &Indexes,
) -> (Vec<AccessChangeRecord>, bool) {
    let mut found = Vec::new();
    let reached = transitions(present, from, start, history, |transition| {
        let after = IndexedState::new(transition.after, &indexes.segments, &indexes.policies);
        let deadline = Instant::now() + COMPARISON_LIMIT;
        let before = after.similar(transition.before);
        let mut comparison = compare(&before, &after, transition.compared_at_ms(), &|| Instant::now() < deadline);
        // Those are recorded when their end date passes.
        comparison.effects.retain(|effect, _| effect.from_ms.is_none());
        let incomplete = !comparison.is_complete || comparison.effects.len() > RECORDS_MAX;
        if incomplete && comparison.effects.is_empty() {
            found.push(vec![gap(transition.after, transition.time_ms)]);
        }
        let effects = comparison.effects.into_iter().take(RECORDS_MAX);
        found.push(Vec::from_iter(effects.map(|(effect, who)| record(&transition, effect, &who, incomplete))));
    });
    found.extend(reached.is_err().then(|| vec![gap(present, present.history().time_ms)]));
    (found.into_iter().rev().flatten().collect(), reached.is_ok())
}

/// Says that changes up to a state may have had effects that are not recorded.
fn gap(state: &State, changed_ms: u64) -> AccessChangeRecord {
    AccessChangeRecord {
        direction: Direction::Gain,
        target_kind: "unknown".to_owned(),
        account: String::new(),
        target: String::new(),
        target_id: None,
        certainty: Certainty::Possible,
        count: 0,
        principals: Vec::new(),
        cause: "unknown".to_owned(),
        permits: Vec::new(),
        denies: Vec::new(),
        groups: Vec::new(),
        actor: String::new(),
        actor_name: String::new(),
        position: state.position(),
        changed_ms,
        incomplete: true,
    }
}

fn record(change: &Transition<'_>, effect: Effect, who: &BTreeSet<Principal>, incomplete: bool) -> AccessChangeRecord {
    let Effect { direction, target, certainty, cause, .. } = effect;
    let state = if direction == Direction::Gain { change.after } else { change.before };
    let account = if let Target::Account(_, account) = &target { account.to_string() } else { String::new() };
    let name = IndexKey::name(target.name());
    let target_id = match target {
        Target::Role(_) => None,
        Target::Delegation(_) => state.find::<Delegation>(name).and_then(|row| row.id),
        Target::Application(_) | Target::Egress(_) | Target::Account(..) => {
            state.find::<Segment>(name).and_then(|row| row.id)
        }
        Target::Talk(_) => state.find::<Policy>(name).and_then(|row| row.id),
        Target::JoinRule(_) => state.find::<JoinRule>(name).and_then(|row| row.id),
        Target::Workload(_) => state.find::<Workload>(name).and_then(|row| row.id),
        Target::Directory(_) => state.find::<Directory>(name).and_then(|row| row.id),
    };
    let named = |it: &Principal| NamedPrincipal { id: it.to_string(), name: period::name_of(state, *it).0 };
    let (actor, actor_name) = if change.is_mixed {
        ("several".to_owned(), String::new())
    } else {
        (change.last.actor_text(), change.last.actor_name(change.before))
    };
    AccessChangeRecord {
        direction,
        target_kind: target.kind().to_owned(),
        account,
        target: target.name().to_owned(),
        target_id,
        certainty,
        count: who.len() as u64,
        principals: who.iter().take(AccessChangeRecord::PRINCIPALS_MAX).map(named).collect(),
        cause: change.last.cause().name().to_owned(),
        permits: cause.permits.into_iter().collect(),
        denies: cause.denies.into_iter().collect(),
        groups: cause.groups.into_iter().collect(),
        actor,
        actor_name,
        position: change.last.position,
        changed_ms: change.time_ms,
        incomplete,
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Actor;
    use selvedge_domain::command::{DeleteUser, Expire, SetEndDate};
    use selvedge_domain::testing::{self, NODE, Replica};

    use super::*;

    fn cluster() -> Replica {
        let mut replica = Replica::new();
        let policy = testing::objects("{kind: Policy, name: all, allow: {directories: [demo]}}");
        let objects = [testing::group_objects(), vec![testing::segment("crm", "crm.test", "443")], policy];
        replica.done(replica.owner(), testing::apply(objects.concat()));
        replica
    }

    fn lines(replica: &Replica, start: &State) -> Vec<String> {
        let [known, rebuilt] = [Some(start), None].map(|known| {
            let history = replica.changes.history.iter().rev().map(|row| row.bytes.clone());
            records(&replica.state, start.history().number, known, history, &Indexes::default()).0
        });
        assert_eq!(known, rebuilt);
        let line = |it: &AccessChangeRecord| {
            let first = &it.principals[0].name;
            format!("{:?} {} {first} of {} by {} {}", it.direction, it.target, it.count, it.cause, it.actor_name)
        };
        known.iter().map(line).collect()
    }

    #[test]
    fn each_gain_and_loss_has_its_cause_even_if_the_next_change_undoes_it() {
        let mut replica = cluster();
        let start = replica.state.clone();
        let [ann, bob, _] = ["ann", "bob", "eve"].map(|name| replica.user(name));
        replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id: ann, version: None }));
        replica.done(
            replica.owner(),
            Body::SetEndDate(SetEndDate { user: bob, expires_ms: 2_000_000, ..Default::default() }),
        );
        replica.now_ms = 3_000_000;
        replica.done(Actor::BROKER, Body::Expire(Expire { id: bob }));
        replica
            .done(replica.owner(), testing::apply(testing::objects("{kind: Policy, name: no, deny: {users: [eve]}}")));
        let expected = [
            "Gain crm ann of 1 by directory demo",
            "Gain crm bob of 1 by directory demo",
            "Gain crm eve of 1 by directory demo",
            "Loss crm ann of 1 by directory demo",
            "Loss crm bob of 1 by end_date ",
            "Loss crm eve of 1 by policy owner",
        ];
        assert_eq!(lines(&replica, &start), expected);
    }

    #[test]
    fn a_large_push_is_summarised_apart_from_an_administrators_change_within_it() {
        let mut replica = cluster();
        let start = replica.state.clone();
        for number in 0..300 {
            replica.apply(NODE, replica.directory(), Body::CreateUser(testing::user(&format!("u{number}"))));
            if number == 99 {
                let deny = testing::objects("{kind: Policy, name: no, deny: {users: [u7]}}");
                replica.done(replica.owner(), testing::apply(deny));
            }
        }
        let expected = [
            "Gain crm u0 of 100 by directory demo",
            "Loss crm u7 of 1 by policy owner",
            "Gain crm u100 of 200 by directory demo",
        ];
        assert_eq!(lines(&replica, &start), expected);
    }
}
