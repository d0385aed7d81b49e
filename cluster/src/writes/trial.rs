//! Tries each command on a copy of the state before it is proposed. Every broker applies what is committed, so one
//! command that panics or takes too long would stop them all.
//!
//! **Invariant:** the budget is checked only here. Applying never depends on time, or replicas would diverge.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use selvedge_domain::command::{Apply, UserChange};
use selvedge_domain::rows::{Idempotency, Policy};
use selvedge_domain::spec::Object;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Body, Changes, Command, Event, Outcome, Rejected, RejectedCode, State};
use selvedge_proto::peer as wire;
use selvedge_types::span;

use crate::core::Core;
use crate::error::ProposeError;
use crate::health::trouble::Cause;
use crate::metrics::{TRIAL_SECONDS, TRIALS_REFUSED_TOTAL};
use crate::time::clock::Clock;

/// The CPU time that a command may take, or three quarters of the lease if that is longer. That much of a lease is
/// left when it is renewed, and the renewal waits until the command is applied.
pub(crate) const BUDGET_MS_MIN: u64 = 7_500;
/// Time limit for asking the leader whether this broker's state is right to reject a command.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);
/// A stored outcome counts only if it outlives the proposal.
const OUTCOME_LEFT_MS_MIN: u64 = 600_000;

/// What to do with a command that the state rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfRejected {
    /// The log decides.
    Propose,
    Refuse,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Passed,
    Rejected(Rejected),
    TooSlow { cpu_ms: u64, budget_ms: u64 },
    Panicked(String),
}

impl Core {
    /// Returns the command if it may be proposed.
    pub(crate) async fn try_out(
        self: &Arc<Self>,
        command: Command,
        idempotency: Option<&[u8; 32]>,
        if_rejected: IfRejected,
    ) -> Result<Command, ProposeError> {
        if crate::planted::is("commands-are-not-tried") {
            return Ok(command);
        }
        let command = Arc::new(command);
        let mut verdict = self.verdict(self.published.state(), &command, idempotency).await?;
        if matches!(verdict, Verdict::Rejected(_)) {
            // This broker may lack the object that the command is about, and then has not tried most of it.
            let state = self.linearizable(CONFIRM_WAIT).await.map_err(|_| ProposeError::Unavailable)?;
            verdict = self.verdict(state, &command, idempotency).await?;
        }
        let (cause, reason, rejected) = match verdict {
            // With a key, an earlier attempt may be on its way, or have succeeded.
            Verdict::Rejected(rejected) if if_rejected == IfRejected::Refuse && idempotency.is_none() => {
                return Err(rejected.into());
            }
            Verdict::Passed | Verdict::Rejected(_) => return Ok(Arc::unwrap_or_clone(command)),
            Verdict::TooSlow { cpu_ms, budget_ms } => {
                let message = format!(
                    "the change was not made: it takes {} of CPU time on every broker, and the limit is {}; split it \
                     into smaller changes (SE0106)",
                    span(cpu_ms),
                    span(budget_ms)
                );
                (Cause::RefusedSlowMs(cpu_ms), "slow", Rejected::new(RejectedCode::Limit, message))
            }
            Verdict::Panicked(panic) => {
                tracing::error!(code = "SE0106", panic, "a command panicked in its trial");
                let message = "the change was not made, because a bug in this build would crash every broker that \
                               applies it; please report this with the broker's log (SE0106)";
                (Cause::RefusedPanic(wire::Empty {}), "panic", Rejected::new(RejectedCode::Invalid, message))
            }
        };
        tracing::warn!(code = "SE0106", kind = kind_of(&command.body), reason, "refused a command");
        ::metrics::counter!(TRIALS_REFUSED_TOTAL, "reason" => reason).increment(1);
        self.published.noticed.event(cause);
        Err(rejected.into())
    }

    async fn verdict(
        &self,
        state: Arc<State>,
        command: &Arc<Command>,
        idempotency: Option<&[u8; 32]>,
    ) -> Result<Verdict, ProposeError> {
        let now_ms = self.published.now_ms();
        // The log answers a retry with the stored outcome, and decides nothing.
        let stored = idempotency.and_then(|key| state.row::<Idempotency>(key));
        if stored.is_some_and(|stored| stored.expires_ms > now_ms + OUTCOME_LEFT_MS_MIN) {
            return Ok(Verdict::Passed);
        }
        let command = command.clone();
        let clock = self.clock.clone();
        let tried = self.blocking.call(move || judge(&state, now_ms, &command, &*clock));
        tried.await.map_err(|_| ProposeError::Unavailable)
    }
}

fn judge(state: &State, now_ms: u64, command: &Command, clock: &dyn Clock) -> Verdict {
    let begun = clock.thread_cpu_time();
    let mut after = state.clone();
    let mut changes = Changes::default();
    let outcomes = apply(&mut after, now_ms, std::slice::from_ref(command), &mut changes);
    let cpu = clock.thread_cpu_time().saturating_sub(begun);
    ::metrics::histogram!(TRIAL_SECONDS).record(cpu);
    let cpu_ms = cpu.as_millis() as u64;
    let budget_ms = state.cluster().map_or(0, |cluster| cluster.lease_ms / 4 * 3).max(BUDGET_MS_MIN);
    match outcomes.map(|mut outcomes| outcomes.pop()) {
        Err(panic) => Verdict::Panicked(panic),
        Ok(_) if cpu_ms > budget_ms && !is_exempt(&command.body, &after, &changes) => {
            Verdict::TooSlow { cpu_ms, budget_ms }
        }
        Ok(Some(Outcome::Refused(rejected))) => Verdict::Rejected(rejected),
        Ok(_) => Verdict::Passed,
    }
}

/// Returns true for commands that only take access away, and for finalising: none of them can be split.
fn is_exempt(body: &Body, after: &State, changes: &Changes) -> bool {
    match body {
        Body::Disable(change) => change.disabled,
        Body::ReplaceUser(change) => !change.fields.active,
        Body::ChangeGroup(_) => !adds_members(changes),
        Body::Apply(change) => restricts_one_object(change, after, changes),
        Body::ChangeUser(user) => match &user.change {
            Some(UserChange::Groups(groups)) => groups.add.is_empty(),
            change => matches!(change, Some(UserChange::Delete(()) | UserChange::Reset(_))),
        },
        _ => matches!(
            body,
            Body::Revoke(_)
                | Body::RevokeToken(_)
                | Body::RevokeEnrolKey(_)
                | Body::RevokeMade(_)
                | Body::RevokePortalToken(_)
                | Body::RemoveBroker(_)
                | Body::RecoverFromTheft(_)
                | Body::DeleteUser(_)
                | Body::DeleteGroup(_)
                | Body::SignOutUser(_)
                | Body::LogOut(_)
                | Body::LogOutBrowser(_)
                | Body::ProviderLogout(_)
                | Body::CutSessions(_)
                | Body::Expire(_)
                | Body::RaiseMinVersion(_)
        ),
    }
}

/// A larger transaction can be split, and an exemption would let a team lead pause the cluster with thousands of denies.
fn restricts_one_object(change: &Apply, after: &State, changes: &Changes) -> bool {
    match (&change.puts[..], &change.deletes[..], &change.edits[..]) {
        ([], [_], []) => true,
        ([], [], [edit]) => edit.disabled == Some(true) && edit.new_name.is_none(),
        ([put], [], []) => match &put.object {
            Some(Object::Policy(it)) => after.find::<Policy>(IndexKey::name(&it.name)).is_some_and(|it| it.is_deny()),
            Some(Object::Group(it)) => it.renamed_from.is_empty() && !adds_members(changes),
            _ => false,
        },
        _ => false,
    }
}

/// A command that replaces a group's members does not say who is new; its events do.
fn adds_members(changes: &Changes) -> bool {
    changes.events.iter().any(|it| matches!(&it.event, Some(Event::MembersChanged(it)) if !it.added.is_empty()))
}

/// Applies commands.
///
/// **Errors**: the message of a panic. The state and the changes are then incomplete, and must be dropped.
pub(crate) fn apply(
    state: &mut State,
    time_ms: u64,
    commands: &[Command],
    changes: &mut Changes,
) -> Result<Vec<Outcome>, String> {
    let apply = || {
        commands.iter().for_each(crate::planted::panic_in);
        state.apply_all(time_ms, commands, changes)
    };
    catch_unwind(AssertUnwindSafe(apply)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        text.unwrap_or("no message").to_owned()
    })
}

/// The name of a command's kind, without its content.
pub(crate) fn kind_of(body: &Body) -> String {
    format!("{body:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use selvedge_domain::Actor;
    use selvedge_domain::command::{ChangeGroup, DrainBroker, GroupFields, GroupMembers};
    use selvedge_domain::spec::{Edit, Key, Kind};
    use selvedge_domain::testing::{self, NODE, Replica};

    use super::*;
    use crate::time::clock::SystemClock;

    /// Every trial takes a minute of CPU time.
    #[derive(Default)]
    struct SlowCpu(AtomicU64);

    impl Clock for SlowCpu {
        fn wall_ms(&self) -> u64 {
            0
        }

        fn boottime_ms(&self) -> u64 {
            0
        }

        fn thread_cpu_time(&self) -> Duration {
            Duration::from_secs(self.0.fetch_add(60, Ordering::Relaxed))
        }
    }

    fn passes_when_slow(replica: &Replica, actor: Actor, body: Body) -> bool {
        let command = Command::new(actor, NODE, None, body);
        replica.state.check(replica.now_ms, &command).unwrap();
        judge(&replica.state, replica.now_ms, &command, &SlowCpu::default()) == Verdict::Passed
    }

    #[test]
    fn leaving_a_group_has_no_budget_and_joining_one_has() {
        let mut replica = Replica::new();
        let [ann, bob, eve] = ["ann", "bob", "eve"].map(|name| replica.user(name));
        let fields = GroupFields { display_name: "staff".into(), members: vec![ann, bob], ..Default::default() };
        let id = replica.done(replica.directory(), Body::CreateGroup(fields))[0];
        let passes =
            |change| passes_when_slow(&replica, replica.directory(), Body::ChangeGroup(ChangeGroup { id, ..change }));
        let replace = |ids| ChangeGroup { members: Some(GroupMembers { ids }), ..Default::default() };
        assert!(passes(ChangeGroup { remove: vec![bob], ..Default::default() }));
        assert!(passes(replace(vec![ann])));
        assert!(!passes(ChangeGroup { add: vec![eve], ..Default::default() }));
        assert!(!passes(replace(vec![ann, eve])));
    }

    #[test]
    fn a_transaction_has_no_budget_only_if_it_restricts_one_object() {
        let mut replica = Replica::new();
        for name in ["ann", "bob", "eve"] {
            replica.user(name);
        }
        let file = |text: &str| testing::apply(testing::objects(text));
        let list = |users| file(&format!("{{kind: Group, name: staff, users: [{users}]}}"));
        let policy =
            |name, effect| format!("{{kind: Policy, name: {name}, cedar: '{effect}(principal, action, resource);'}}");
        let edit = |edit| Body::Apply(Apply { edits: vec![edit], ..Apply::default() });
        let deletes = vec![Key { kind: Kind::Policy, name: "all".into() }.into()];
        replica.done(replica.owner(), list("ann, bob"));
        replica.done(replica.owner(), file(&policy("all", "permit")));
        for (body, is_exempt) in [
            (file(&policy("a", "forbid")), true),
            (file(&policy("a", "permit")), false),
            (file(&[policy("a", "forbid"), policy("b", "forbid")].join("\n---\n")), false),
            (list("ann"), true),
            (list("ann, eve"), false),
            (edit(Edit::disable(Kind::Group, "staff", true)), true),
            (edit(Edit::disable(Kind::Group, "staff", false)), false),
            (edit(Edit::rename(Kind::Group, "staff", "team")), false),
            (Body::Apply(Apply { deletes, ..Apply::default() }), true),
        ] {
            assert_eq!(passes_when_slow(&replica, replica.owner(), body.clone()), is_exempt, "{body:?}");
        }
    }

    #[test]
    fn a_panic_is_a_verdict() {
        let body = Body::DrainBroker(DrainBroker { node: 1, draining: true, within_ms: 1 });
        let command = Command::new(Actor::BROKER, 1, None, body);
        assert_eq!(judge(&State::default(), 1, &command, &SystemClock), Verdict::Panicked("a planted bug".to_owned()));
        assert_eq!(kind_of(&command.body), "DrainBroker");
    }
}
