//! Tries each command on a copy of the state before it is proposed. The leader decides one batch at a time, so a command
//! that takes too long there holds up all others, also revocations. A trial only filters: the leader's decision counts.

use std::sync::Arc;
use std::time::Duration;

use selvedge_domain::rows::Idempotency;
use selvedge_domain::{Changes, Command, Outcome, Rejected, State, entry};

use super::rules::{Rules, Unfit, catching, entry_bytes_max, is_exempt};
use crate::core::Core;
use crate::error::ProposeError;
use crate::metrics::TRIAL_SECONDS;
use crate::time::clock::Clock;

/// The CPU time that a command may take, or three quarters of the lease if that is longer.
pub(crate) const BUDGET_MS_MIN: u64 = 7_500;
/// Time limit for asking the leader whether this broker's state is right to reject a command.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);
/// A stored outcome counts only if it outlives the proposal.
const OUTCOME_LEFT_MS_MIN: u64 = 600_000;

/// What to do with a command that the state rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfRejected {
    /// The leader decides.
    Propose,
    Refuse,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Passed,
    Rejected(Rejected),
    Unfit(Unfit),
}

impl Core {
    /// Returns the command if it may be proposed.
    pub(crate) async fn try_out(
        self: &Arc<Self>,
        command: Command,
        idempotency: Option<&[u8; 32]>,
        if_rejected: IfRejected,
    ) -> Result<Command, ProposeError> {
        let command = Arc::new(command);
        let mut verdict = self.verdict(self.published.state(), &command, idempotency).await?;
        if matches!(verdict, Verdict::Rejected(_)) {
            // This broker may lack the object that the command is about, and then has not tried most of it.
            let state = self.linearizable(CONFIRM_WAIT).await.map_err(|_| ProposeError::Unavailable)?;
            verdict = self.verdict(state, &command, idempotency).await?;
        }
        match verdict {
            // With a key, an earlier attempt may be on its way, or have succeeded.
            Verdict::Rejected(rejected) if if_rejected == IfRejected::Refuse && idempotency.is_none() => {
                Err(rejected.into())
            }
            Verdict::Passed | Verdict::Rejected(_) => Ok(Arc::unwrap_or_clone(command)),
            Verdict::Unfit(unfit) => Err(unfit.refuse(&command.body, &self.published).into()),
        }
    }

    async fn verdict(
        &self,
        state: Arc<State>,
        command: &Arc<Command>,
        idempotency: Option<&[u8; 32]>,
    ) -> Result<Verdict, ProposeError> {
        let now_ms = self.published.now_ms();
        // The leader answers a retry with the stored outcome, and decides nothing.
        let stored = idempotency.and_then(|key| state.row::<Idempotency>(key));
        if stored.is_some_and(|stored| stored.expires_ms > now_ms + OUTCOME_LEFT_MS_MIN) {
            return Ok(Verdict::Passed);
        }
        let command = command.clone();
        let (rules, clock) = (self.rules.clone(), self.clock.clone());
        let tried = self.blocking.call(move || judge(&*rules, &state, now_ms, &command, &*clock));
        tried.await.map_err(|_| ProposeError::Unavailable)
    }
}

fn judge(rules: &dyn Rules, state: &State, now_ms: u64, command: &Command, clock: &dyn Clock) -> Verdict {
    let begun = clock.thread_cpu_time();
    let commands = std::slice::from_ref(command);
    let mut after = state.clone();
    let mut changes = Changes::default();
    let outcome = catching(|| rules.decide(&mut after, now_ms, commands, &mut changes).pop());
    let cpu = clock.thread_cpu_time().saturating_sub(begun);
    ::metrics::histogram!(TRIAL_SECONDS).record(cpu);
    let cpu_ms = cpu.as_millis() as u64;
    let budget_ms = state.cluster().map_or(0, |cluster| cluster.lease_ms / 4 * 3).max(BUDGET_MS_MIN);
    match outcome {
        Err(panic) => Verdict::Unfit(Unfit::Panicked(panic)),
        Ok(_) if cpu_ms > budget_ms && !is_exempt(&command.body, &after, &changes) => {
            Verdict::Unfit(Unfit::TooSlow { cpu_ms, budget_ms })
        }
        Ok(Some(Outcome::Refused(rejected))) => Verdict::Rejected(rejected),
        // Encoding adds far less than this margin.
        Ok(_) if changes.bytes() < entry::BYTES_MAX / 2 => Verdict::Passed,
        Ok(_) => {
            let bytes_max = entry_bytes_max(commands, &after, &changes);
            let bytes = entry::encode(state, &mut after, &mut changes, entry::Name::default()).len();
            if bytes > bytes_max { Verdict::Unfit(Unfit::TooLarge { bytes, bytes_max }) } else { Verdict::Passed }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use selvedge_domain::command::{Apply, ChangeGroup, DrainBroker, GroupFields, GroupMembers};
    use selvedge_domain::spec::{Edit, Key, Kind};
    use selvedge_domain::testing::{self, NODE, Replica};
    use selvedge_domain::{Actor, Body};

    use super::*;
    use crate::time::clock::SystemClock;
    use crate::writes::rules::OwnRules;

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
        judge(&OwnRules, &replica.state, replica.now_ms, &command, &SlowCpu::default()) == Verdict::Passed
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
        assert_eq!(
            judge(&OwnRules, &State::default(), 1, &command, &SystemClock),
            Verdict::Unfit(Unfit::Panicked("a planted bug".to_owned()))
        );
        assert_eq!(command.body.kind(), "DrainBroker");
    }
}
