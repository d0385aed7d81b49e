use super::*;
use crate::command::{Actor, Body, DeleteUser, RewindTime, SetEndDate};
use crate::decide::{BeginEpoch, Beyond};
use crate::migrate::Tail;
use crate::policy::period::{self, Period};
use crate::rows::{Cluster, User};
use crate::testing::{self, Replica};
use crate::{Changes, State};

fn records(replica: &Replica, upto: &State) -> impl Iterator<Item = Vec<u8>> + use<> {
    let all = replica.changes.history.iter().filter(|row| row.seq <= upto.history().number);
    Vec::from_iter(all.map(|row| row.bytes.clone())).into_iter().rev()
}

fn users_at(replica: &Replica, at_ms: u64) -> Result<Vec<String>, Unknown> {
    let past = state_at(&replica.state, at_ms, records(replica, &replica.state))?;
    Ok(past.rows::<User>().map(|user| user.user_name).collect())
}

fn user_at(replica: &mut Replica, now_ms: u64, name: &str) -> crate::Id {
    replica.now_ms = now_ms;
    replica.user(name)
}

#[test]
fn a_state_from_before_a_conversion_is_migrated() {
    let mut replica = Replica::new();
    user_at(&mut replica, 2_000_000, "ann");
    replica.state.put(&Cluster { version: 5, ..replica.state.cluster().unwrap() });
    replica.state.meta.time_ms = 3_000_000;
    let (converted, changes) = Tail::begin(replica.state.clone(), Vec::new()).end(testing::NODE).unwrap();
    replica.state = converted;
    replica.changes.append(changes);
    user_at(&mut replica, 4_000_000, "bob");
    assert_eq!(users_at(&replica, 2_999_999).unwrap(), ["ann"]);
    let past = state_at(&replica.state, 2_999_999, records(&replica, &replica.state)).unwrap();
    assert_eq!(past.version(), replica.state.version());
}

#[test]
fn a_deleted_or_altered_record_ends_the_history() {
    let mut replica = Replica::new();
    user_at(&mut replica, 2_000_000, "ann");
    user_at(&mut replica, 3_000_000, "bob");
    let at = replica.changes.history.len() - 2;
    *replica.changes.history[at].bytes.last_mut().unwrap() ^= 1;
    assert_eq!(users_at(&replica, 2_000_000).unwrap(), ["ann"]);
    assert_eq!(users_at(&replica, 1_999_999), Err(Unknown::Missing(2_000_000)));
    replica.changes.history.drain(..=at);
    assert_eq!(users_at(&replica, 1_999_999), Err(Unknown::Missing(2_000_000)));
}

#[test]
fn times_around_changes_under_a_wrong_clock_are_refused() {
    let mut replica = Replica::new();
    user_at(&mut replica, 2_000_000, "ann");
    user_at(&mut replica, 90_000_000, "bob");
    replica.done(Actor::BROKER, Body::RewindTime(RewindTime { to_ms: 3_000_000, ..Default::default() }));
    user_at(&mut replica, 4_000_000, "eve");
    assert_eq!(users_at(&replica, 3_000_000).unwrap(), ["ann", "bob"]);
    assert_eq!(users_at(&replica, 2_500_000), Err(Unknown::Misdated(2_000_000, 3_000_000)));
    assert_eq!(users_at(&replica, 1_500_000), Ok(Vec::new()));
}

#[test]
fn history_outlives_a_restore_except_for_the_time_that_was_lost() {
    let mut replica = Replica::new();
    user_at(&mut replica, 2_000_000, "ann");
    user_at(&mut replica, 3_000_000, "bob");
    let begin = BeginEpoch {
        cluster_id: testing::CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(8),
        owner_sha256: [4; 32],
        holds: true,
        beyond: Beyond::default(),
        sealing_key: Vec::new(),
    };
    let (mut changes, mut reverted) = (Changes::default(), replica.state.clone());
    let rolled_back = BeginEpoch { beyond: Beyond { rolled_back: true, ..Beyond::default() }, ..begin.clone() };
    reverted.begin_epoch(5_000_000, &rolled_back, &mut changes).unwrap();
    let all = changes.history.drain(..).map(|row| row.bytes).chain(records(&replica, &replica.state));
    assert_eq!(state_at(&reverted, 2_500_000, all).err(), Some(Unknown::Lost(1_000, 5_000_000)));
    replica.state.begin_epoch(5_000_000, &begin, &mut changes).unwrap();
    replica.changes.history.extend(changes.history);
    assert_eq!(users_at(&replica, 4_000_000), Err(Unknown::Lost(3_000_000, 5_000_000)));
    assert_eq!(users_at(&replica, 2_500_000).unwrap(), ["ann"]);
}

#[test]
fn no_record_has_the_knock_secret() {
    let mut replica = Replica::new();
    replica.done(replica.owner(), testing::apply(testing::group_objects()));
    let past = state_at(&replica.state, 1_000_000, records(&replica, &replica.state)).unwrap();
    assert_eq!(past.position(), replica.state.position());
    let has_it = |bytes: Vec<u8>| bytes.windows(32).any(|it| it == testing::KNOCK_SECRET);
    assert!(!records(&replica, &replica.state).any(has_it));
}

#[test]
fn a_review_of_a_period_has_everybody_who_could_reach_the_application_in_it() {
    let mut replica = Replica::new();
    let apply_at = |replica: &mut Replica, now_ms, text: &str| {
        replica.now_ms = now_ms;
        replica.done(replica.owner(), testing::apply(testing::objects(text)));
    };
    let payroll = vec![testing::segment("payroll", "payroll.test", "443")];
    replica.done(replica.owner(), testing::apply([testing::group_objects(), payroll].concat()));
    let [_, bob, eve, _] = ["ann", "bob", "eve", "joe"].map(|name| replica.user(name));
    apply_at(&mut replica, 1_000_000, "{kind: Group, name: hr, users: [ann]}");
    apply_at(&mut replica, 1_000_000, "{kind: Policy, name: hr, allow: {groups: [hr], segments: [payroll]}}");
    apply_at(&mut replica, 3_000_000, "{kind: Group, name: hr, users: [ann, bob, eve]}");
    replica
        .done(replica.owner(), Body::SetEndDate(SetEndDate { user: eve, expires_ms: 5_000_000, ..Default::default() }));
    replica.now_ms = 4_000_000;
    replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id: bob, version: None }));
    let deny = "{kind: Policy, name: no, deny: {users: [ann], segments: [payroll]}}";
    apply_at(&mut replica, 6_000_000, deny);

    let until = replica.state.as_of(7_000_000);
    let review = period::review(&until, "payroll", 2_000_000, records(&replica, &until), &|| true).unwrap();
    let line = |it: &Period| {
        let by = |change: &Option<period::Change>| change.as_ref().map_or("-", |it| it.cause.name());
        format!(
            "{} {} {} {} {}",
            it.name,
            it.from_ms / 1_000_000,
            by(&it.granted),
            it.until_ms / 1_000_000,
            by(&it.ended)
        )
    };
    let expected = ["ann 2 - 6 policy", "bob 3 policy 4 directory", "eve 3 policy 5 end_date"];
    assert_eq!(Vec::from_iter(review.periods.iter().map(line)), expected);
    assert_eq!(review.periods[1].granted.as_ref().unwrap().actor_name, "owner");
    assert!(review.gaps.is_empty());
}
