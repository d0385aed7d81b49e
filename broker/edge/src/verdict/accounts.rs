//! Ends sessions to servers when their users lose accounts there.
//!
//! A broker cannot see which account a session uses. So it cuts the session when any account is lost. A credential for
//! that account may still be valid, so it also cuts later sessions once the last such credential has expired.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_domain::policy::{self, Accounts, CLOCK_SKEW_MS, CREDENTIAL_LIFE_MS, Context, Request};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::spec::ServerKind;
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};

use crate::Edge;
use crate::caller::standing::Caller;
use crate::registry::sessions::{HeldAccounts, Session, Touched};

/// Beyond this, the oldest states are merged, which hides only an account that was gained and lost between them.
const STATES_MAX: usize = 1_024;

/// The states in which credentials that are still valid may have been issued.
#[derive(Default)]
pub(crate) struct RecentStates(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    newest: Option<Arc<State>>,
    replaced: VecDeque<Replaced>,
}

struct Replaced {
    state: Arc<State>,
    at_ms: u64,
    /// Whose access may differ in the next state.
    touched: Touched,
}

/// Returns true if credentials may have been issued in this state.
pub(crate) fn has_server_keys(state: &State) -> bool {
    state.count(Table::ServerKey) > 0
}

impl RecentStates {
    /// Takes each state that is enforced.
    pub(crate) fn push(&self, state: &Arc<State>, touched: &Touched, now_ms: u64) {
        let mut recent = self.0.lock();
        recent.replaced.retain(|it| now_ms < it.at_ms + CREDENTIAL_LIFE_MS + CLOCK_SKEW_MS);
        let before = std::mem::replace(&mut recent.newest, has_server_keys(state).then(|| state.clone()));
        if let Some(state) = before.filter(|_| !touched.is_nothing()) {
            recent.replaced.push_back(Replaced { state, at_ms: now_ms, touched: touched.clone() });
        }
        if recent.replaced.len() > STATES_MAX
            && let Some(second) = recent.replaced.remove(1)
        {
            let oldest = &mut recent.replaced[0];
            oldest.at_ms = second.at_ms;
            oldest.touched.all |= second.touched.all;
            oldest.touched.principals.extend(second.touched.principals);
            oldest.touched.presenters.extend(second.touched.presenters);
        }
    }

    /// The states before `position` in which a caller's access may have been different, with their ends, newest first.
    fn concerning(&self, caller: &Caller, position: Id, now_ms: u64) -> Vec<(Arc<State>, u64)> {
        let recent = self.0.lock();
        let presenter = caller.peer.id.to_string();
        let concerns = |it: &&Replaced| {
            it.touched.all
                || it.touched.principals.contains(&caller.principal)
                || it.touched.presenters.contains(&presenter)
        };
        let not_yet_replaced = recent.newest.iter().map(|state| (state.clone(), now_ms));
        let replaced = recent.replaced.iter().rev().filter(concerns).map(|it| (it.state.clone(), it.at_ms));
        not_yet_replaced.chain(replaced).filter(|(state, _)| state.position() < position).collect()
    }
}

impl Edge {
    /// The accounts of a caller at an endpoint.
    pub(crate) fn accounts(
        &self,
        state: &State,
        caller: &Caller,
        endpoint: &Endpoint,
        context: Context,
    ) -> Option<Accounts> {
        let indexes = self.decider.indexes(state);
        let request = Request { principal: caller.principal, endpoint: endpoint.clone(), context };
        Accounts::of(state, &indexes.segments, &indexes.policies, &request)
    }

    /// The application whose owners could approve further accounts.
    pub(crate) fn approves_accounts(&self, state: &State, caller: &Caller, endpoint: &Endpoint) -> Option<Id> {
        let context = self.question(state, caller);
        let now = self.accounts(state, caller, endpoint, context.clone())?;
        let segment = now.verdict.matched.first()?.segment;
        let approved = self.accounts(state, caller, endpoint, context.with_approval(segment))?;
        (!approved.granted.is_subset(&now.granted)).then_some(segment)
    }

    /// Until when a session may go on as far as accounts are concerned; `None` if it must end.
    pub(super) fn check_accounts(&self, session: &Session, state: &State) -> Option<u64> {
        if session.accounts.lock().is_none() && !has_server_keys(state) {
            return Some(u64::MAX);
        }
        let now_ms = self.ground.now_ms();
        let (names, good_until_ms) = self.held(session, state);
        let position = state.position();
        let is_first = session.accounts.lock().is_none();
        let ends_ms = if is_first { self.last_credential_ms(session, &names, position, now_ms) } else { u64::MAX };
        let mut guard = session.accounts.lock();
        let held = guard.get_or_insert_with(|| HeldAccounts { names: names.clone(), position, ends_ms });
        if position >= held.position {
            if !held.names.is_subset(&names) {
                return None;
            }
            (held.names, held.position) = (names, position);
        }
        (now_ms < held.ends_ms).then_some(good_until_ms.min(held.ends_ms))
    }

    /// Everything that a credential could say about a session's caller, and until when that holds.
    fn held(&self, session: &Session, state: &State) -> (BTreeSet<String>, u64) {
        let (caller, endpoint) = (&session.caller, &session.endpoint);
        let matched = self.decider.indexes(state).segments.matched(endpoint);
        if matched.iter().all(|it| policy::server_kind(state, it.segment).is_none()) {
            return (BTreeSet::new(), u64::MAX);
        }
        let Some(accounts) = self.accounts(state, caller, endpoint, self.question(state, caller)) else {
            return (BTreeSet::new(), u64::MAX);
        };
        let mut names = BTreeSet::from_iter(accounts.granted.iter().map(ToString::to_string));
        if accounts.kind == ServerKind::Kubernetes && !names.is_empty() {
            names.extend(policy::groups_for_servers(state, caller.principal, self.ground.now_ms()));
        }
        (names, accounts.verdict.good_until_ms)
    }

    /// When the last credential for anything but these accounts expires; `u64::MAX` if none can be valid.
    fn last_credential_ms(&self, session: &Session, names: &BTreeSet<String>, position: Id, now_ms: u64) -> u64 {
        let newest = self.ground.state();
        let matched = self.decider.indexes(&newest).segments.matched(&session.endpoint);
        // Indexing earlier states would slow down every other session.
        if matched.iter().all(|it| policy::server_kind(&newest, it.segment).is_none()) {
            return u64::MAX;
        }
        let states = self.recent_states.concerning(&session.caller, position, now_ms);
        let lost = states.into_iter().find(|(state, _)| !self.held(session, state).0.is_subset(names));
        let Some((_, lost_ms)) = lost else { return u64::MAX };
        // A server whose clock is behind accepts it for longer.
        let ends = [CREDENTIAL_LIFE_MS, CREDENTIAL_LIFE_MS + CLOCK_SKEW_MS].map(|after_ms| lost_ms + after_ms);
        ends.into_iter().find(|end_ms| now_ms < *end_ms).unwrap_or(u64::MAX)
    }
}
