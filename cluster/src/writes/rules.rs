//! The rules by which this broker tries and decides commands, and the limits on their results.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use selvedge_domain::command::{Apply, UserChange};
use selvedge_domain::rows::Policy;
use selvedge_domain::spec::Object;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Body, Changes, Command, Event, Outcome, Rejected, RejectedCode, State, entry};
use selvedge_proto::peer as wire;

use crate::health::trouble::Cause;
use crate::metrics::TRIALS_REFUSED_TOTAL;
use crate::published::Published;

/// Decides commands. The brokers of one cluster need not have the same rules, which a simulation shows with its own.
#[tonic::async_trait]
pub trait Rules: Send + Sync + 'static {
    /// Decides the commands of an entry, in order.
    fn decide(&self, state: &mut State, time_ms: u64, commands: &[Command], changes: &mut Changes) -> Vec<Outcome>;

    /// Awaited before the leader decides: in virtual time, computing takes none.
    async fn delay(&self) {}
}

/// The rules of this build.
pub struct OwnRules;

impl OwnRules {
    /// For [`crate::Options::rules`].
    pub fn shared() -> Arc<dyn Rules> {
        Arc::new(Self)
    }
}

impl Rules for OwnRules {
    fn decide(&self, state: &mut State, time_ms: u64, commands: &[Command], changes: &mut Changes) -> Vec<Outcome> {
        commands.iter().for_each(crate::planted::panic_in);
        state.apply_all(time_ms, commands, changes)
    }
}

/// Why a command is refused, whatever the rules say.
#[derive(Debug, PartialEq)]
pub(crate) enum Unfit {
    Panicked(String),
    TooSlow { cpu_ms: u64, budget_ms: u64 },
    TooLarge { bytes: usize, bytes_max: usize },
}

impl Unfit {
    /// Reports the refusal, and words it for the caller.
    pub(crate) fn refuse(self, body: &Body, published: &Published) -> Rejected {
        let (reason, code, why) = match self {
            Self::Panicked(panic) => {
                tracing::error!(code = "SE0106", panic, "deciding a command panicked");
                published.noticed.event(Cause::RefusedPanic(wire::Empty {}));
                let why = "it triggers a bug in this build; please report this with the broker's log".to_owned();
                ("panic", RejectedCode::Invalid, why)
            }
            Self::TooSlow { cpu_ms, budget_ms } => {
                published.noticed.event(Cause::RefusedSlowMs(cpu_ms));
                let [cpu, budget] = [cpu_ms, budget_ms].map(selvedge_types::span);
                let why =
                    format!("it takes {cpu} of CPU time, and the limit is {budget}; split it into smaller changes");
                ("slow", RejectedCode::Limit, why)
            }
            Self::TooLarge { bytes, bytes_max } => {
                let [size, limit] = [bytes, bytes_max].map(|bytes| bytes.div_ceil(1 << 20));
                let why = format!(
                    "it takes {size} MiB to replicate, and the limit is {limit} MiB; split it into smaller changes"
                );
                ("large", RejectedCode::Limit, why)
            }
        };
        tracing::warn!(code = "SE0106", kind = body.kind(), reason, "refused a command");
        ::metrics::counter!(TRIALS_REFUSED_TOTAL, "reason" => reason).increment(1);
        Rejected::new(code, format!("the change was not made: {why} (SE0106)"))
    }
}

/// Runs work that may panic. What it has changed must then be dropped.
pub(crate) fn catching<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        text.unwrap_or("no message").to_owned()
    })
}

/// The largest entry that commands may result in.
pub(crate) fn entry_bytes_max(commands: &[Command], after: &State, changes: &Changes) -> usize {
    match commands {
        [only] if matches!(only.body, Body::RewindTime(_)) || is_exempt(&only.body, after, changes) => {
            entry::UNSPLIT_BYTES_MAX
        }
        _ => entry::BYTES_MAX,
    }
}

/// Returns true for commands that only take access away, and for finalising: none of them can be split.
pub(crate) fn is_exempt(body: &Body, after: &State, changes: &Changes) -> bool {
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
                | Body::Suspend(_)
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
