//! Accepts shut-outs: a change that disables a user or device takes effect on the reachable brokers even if no quorum confirms it.
//!
//! **Invariant:** the caller is told `held`, never that the change is done.

pub mod exchange;
mod settle;

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_audit::{AdminChange, clipped};
use selvedge_domain::rows::Token;
pub use selvedge_domain::shut_out::Order;
use selvedge_domain::shut_out::{Added, HELD_PER_CREDENTIAL_MAX, Orderer, ShutOut};
use selvedge_domain::{Id, State};
use tokio::sync::oneshot;

use crate::auth::Caller;
use crate::{BrokerContext, Problem};
pub use settle::{HELD, settle};

/// The code of the problem that a caller gets instead of a success.
pub const HELD_CODE: &str = "held";
/// How long a quorum may take before a broker acts without one. A lease outlasts the quorum by much longer.
pub(crate) const QUORUM_WAIT: Duration = Duration::from_secs(2);

impl BrokerContext {
    /// Makes a change that shuts out `subject`, and holds the order if the cluster does not confirm it in time. `subject` is none
    /// if the change shuts nobody out, or this broker does not know whom.
    pub async fn shutting_out<T, E: Unconfirmed>(
        self: &Arc<Self>,
        caller: &Caller,
        subject: Option<(Order, Id)>,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let change = async {
            caller.need_quorum()?;
            change.await
        };
        let Some((order, subject)) = subject else { return change.await };
        let (answered, answer) = oneshot::channel();
        let (context, own_caller) = (self.clone(), caller.clone());
        let (state, now_ms) = (self.cluster.state(), self.cluster.now_ms());
        // In a task of its own, because a caller who gives up may never ask again.
        let holding = selvedge_proto::spawn(async move {
            if let Ok(Ok(())) = tokio::time::timeout(QUORUM_WAIT, answer).await {
                return None;
            }
            let by = Orderer::new(&state, &own_caller.actor, own_caller.label(), clipped(&own_caller.name));
            match ShutOut::accept(&state, now_ms, context.cluster.node(), by, order, subject) {
                Ok(shut_out) => context.hold(&own_caller, &state, shut_out).await,
                Err(rejected) => Some(Err(rejected.message)),
            }
        });
        match change.await {
            Err(error) if error.is_temporary() => {
                drop(answered);
                Err(match holding.await.map_err(|error| Problem::internal(&error))? {
                    Some(Ok(detail)) => Problem::unavailable(HELD_CODE, detail).into(),
                    Some(Err(why)) => error.adding(&format!("nobody was shut out: {why}")),
                    None => error,
                })
            }
            result => {
                // The task is gone if the order is already held. The state settles it then.
                let _ = answered.send(());
                result
            }
        }
    }

    /// Holds an order here and on the other brokers, and describes the result. None on a broker that has no sessions to end.
    async fn hold(
        self: &Arc<Self>,
        caller: &Caller,
        state: &State,
        shut_out: ShutOut,
    ) -> Option<Result<String, String>> {
        let added = self.edge.as_ref()?.hold_shut_outs(vec![shut_out.clone()]).await;
        if added.as_ref().is_ok_and(|added| added.contains(&Added::Full)) {
            return Some(Err(format!("a broker holds at most {HELD_PER_CREDENTIAL_MAX} shut-outs for one credential")));
        }
        let (reached, missed) = exchange::announce(self, state, &shut_out).await;
        // A caller who retries repeats the order.
        if !added.as_ref().is_ok_and(|added| added.contains(&Added::Known)) {
            let record = AdminChange::of_shut_out(&shut_out, state, HELD_CODE);
            self.audit.note_change(AdminChange { source: caller.source.to_string(), ..record }).await;
        }
        let mut detail = format!(
            "held, not enforced: no quorum has confirmed this, so {} is shut out only at {}",
            shut_out.described(),
            reached.join(", ")
        );
        if !missed.is_empty() {
            detail += &format!(" (not reached: {})", missed.join(", "));
        }
        detail += match shut_out.order() {
            Order::RevokeDevice => ". It will be disabled everywhere when a quorum returns; revoke it again then",
            _ => ". That will apply everywhere when a quorum returns",
        };
        if let Err(error) = added {
            tracing::error!(%error, "cannot save a shut-out");
            detail += ", unless this broker restarts: it cannot write to its disk";
        }
        Some(Ok(detail))
    }

    /// Returns true if a shut-out covers the administrator who is calling, their device, or whoever created the caller's token.
    /// Without a lease nobody is, or a revoked credential could keep all others from shutting anybody out.
    pub(crate) fn is_shut_out(&self, caller: &Caller) -> bool {
        let Some(edge) = &self.edge else { return false };
        let state = self.cluster.state();
        let held = edge.shut_outs();
        let makers = || state.makers(state.by_id::<Token>(caller.id).and_then(|token| token.maker));
        let has_lost_device =
            || held.covers_browser(caller.id) && held.all().all(|shut_out| caller.actor.id != Some(shut_out.by.id));
        held.all().len() > 0
            && caller.directory.is_none()
            && self.cluster.lease().open()
            && (held.covers(caller.id) || has_lost_device() || makers().any(|maker| held.covers(maker.id)))
    }
}

impl Caller {
    /// Without a lease, says why this broker cannot find whom to shut out. Another one may know them.
    pub fn need_subject<T>(&self, found: &Result<T, Problem>) -> Result<(), Problem> {
        match found {
            Err(why) if self.is_cut_off => {
                let detail =
                    format!("nobody was shut out: this broker has no quorum, and by its last state, {}", why.detail);
                Err(Problem { detail, ..Problem::cut_off() })
            }
            _ => Ok(()),
        }
    }
}

/// An error that may only mean that no quorum was reached.
pub trait Unconfirmed: From<Problem> {
    /// Returns true if the same request may succeed later.
    fn is_temporary(&self) -> bool;

    /// The same error with another sentence.
    fn adding(self, sentence: &str) -> Self;
}

impl Unconfirmed for Problem {
    fn is_temporary(&self) -> bool {
        matches!(self.status, 503 | 504 | 507)
    }

    fn adding(self, sentence: &str) -> Self {
        Self { detail: format!("{}; {sentence}", self.detail), ..self }
    }
}
