//! Ends sessions to servers when their users lose accounts there.
//!
//! A broker cannot see which account a session uses. So it cuts the session when any account is lost. A credential for
//! that account may still be valid, so it also cuts later sessions once the last such credential has expired.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use selvedge_broker_core::decision::{Decider, Indexes};
use selvedge_domain::history::{Chain, transitions};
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

type Indexed = (Arc<State>, Arc<Indexes>);

#[derive(Default)]
struct Recent {
    newest: Option<Indexed>,
    replaced: VecDeque<Replaced>,
}

struct Replaced {
    state: Indexed,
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
    pub(crate) fn push(&self, state: &Arc<State>, decider: &Decider, touched: &Touched, now_ms: u64) {
        let newest = has_server_keys(state).then(|| (state.clone(), decider.indexes(state)));
        let mut recent = self.0.lock();
        recent.replaced.retain(|it| now_ms < it.at_ms + CREDENTIAL_LIFE_MS + CLOCK_SKEW_MS);
        let before = std::mem::replace(&mut recent.newest, newest);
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
    fn concerning(&self, caller: &Caller, position: Id, now_ms: u64) -> Vec<(Indexed, u64)> {
        let recent = self.0.lock();
        let presenter = caller.peer.id.to_string();
        let concerns = |it: &&Replaced| {
            it.touched.all
                || it.touched.principals.contains(&caller.principal)
                || it.touched.presenters.contains(&presenter)
        };
        let not_yet_replaced = recent.newest.iter().map(|state| (state.clone(), now_ms));
        let replaced = recent.replaced.iter().rev().filter(concerns).map(|it| (it.state.clone(), it.at_ms));
        not_yet_replaced.chain(replaced).filter(|((state, _), _)| state.position() < position).collect()
    }
}

impl Edge {
    /// Reads the states in which credentials may have been issued before this process began. `history` gives a state's records,
    /// newest first. Blocks.
    pub fn recall_recent_states<I: Iterator<Item = Vec<u8>>>(&self, history: impl Fn(&State) -> I) {
        let present = self.ground.state();
        if !has_server_keys(&present) {
            return;
        }
        let since_ms = self.ground.now_ms().saturating_sub(CREDENTIAL_LIFE_MS + CLOCK_SKEW_MS);
        let mut chain = Chain::new(&present, history(&present));
        let count = std::iter::from_fn(|| chain.next_after(since_ms).ok().flatten()).count() as u64;
        let mut replaced = VecDeque::new();
        let from = present.history().number.saturating_sub(count);
        let reached = transitions(&present, from, None, history(&present), |transition| {
            let state = (Arc::new(transition.before.clone()), self.decider.indexes(transition.before));
            let touched = Touched { all: true, ..Touched::default() };
            replaced.push_front(Replaced { state, at_ms: transition.time_ms, touched });
        });
        if let Err(error) = reached {
            tracing::debug!(%error, "the history of recent credentials is incomplete");
        }
        *self.recent_states.0.lock() =
            Recent { newest: Some((present.clone(), self.decider.indexes(&present))), replaced };
    }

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
        let is_first = session.accounts.lock().is_none();
        if is_first && !has_server_keys(state) {
            return Some(u64::MAX);
        }
        let (now_ms, position, indexes) = (self.ground.now_ms(), state.position(), self.decider.indexes(state));
        let accounts = self.accounts_of(session, state, &indexes, now_ms);
        let names = names_of(accounts.as_ref(), state, session, now_ms);
        let mut ends_ms = u64::MAX;
        if let Some(accounts) = &accounts {
            // A credential is issued for a name, but a deny may cover the address that a connector has found for it.
            if let Some(request) = self.resolved_request(session, state, &indexes) {
                let there = Accounts::of(state, &indexes.segments, &indexes.policies, &request)?;
                accounts.granted.is_subset(&there.granted).then_some(())?;
            }
            if is_first {
                let is_continued = session.leg.resumes.is_some() || session.carried.load(Ordering::Acquire);
                if is_continued && self.may_have_had_more(session, state, accounts) {
                    return None;
                }
                ends_ms = self.last_credential_ms(session, &names, position, is_continued);
            }
        }
        let mut guard = session.accounts.lock();
        let held = guard.get_or_insert_with(|| HeldAccounts { names: names.clone(), position, ends_ms });
        if position >= held.position {
            held.names.is_subset(&names).then_some(())?;
            (held.names, held.position) = (names, position);
        }
        let good_until_ms = accounts.map_or(u64::MAX, |it| it.verdict.good_until_ms);
        (now_ms < held.ends_ms).then_some(good_until_ms.min(held.ends_ms))
    }

    /// Returns true if a session's caller lacks one of its accounts in another state.
    pub(super) fn would_lose_account(&self, session: &Session, after: &State, indexes: &Indexes) -> bool {
        let Some(held) = session.accounts.lock().as_ref().map(|it| it.names.clone()) else { return false };
        let now_ms = self.ground.now_ms();
        !held.is_subset(&names_of(self.accounts_of(session, after, indexes, now_ms).as_ref(), after, session, now_ms))
    }

    fn accounts_of(&self, session: &Session, state: &State, indexes: &Indexes, now_ms: u64) -> Option<Accounts> {
        let Session { caller, endpoint, .. } = session;
        indexes.segments.matched(endpoint).iter().find_map(|it| policy::server_kind(state, it.segment))?;
        let context = Context { now_ms, ..self.question(state, caller) };
        let request = Request { principal: caller.principal, endpoint: endpoint.clone(), context };
        Accounts::of(state, &indexes.segments, &indexes.policies, &request)
    }

    /// Returns true if a session that began elsewhere, or in other circumstances, may have had an account that is withheld now.
    fn may_have_had_more(&self, session: &Session, state: &State, now: &Accounts) -> bool {
        let Some(segment) = now.verdict.matched.first().map(|it| it.segment).filter(|_| !now.withheld.is_empty())
        else {
            return false;
        };
        let context = self.question(state, &session.caller);
        // The client reports the start.
        let since_ms = session.started_ms.min(context.now_ms.saturating_sub(CREDENTIAL_LIFE_MS));
        let was_approved =
            state.approvals_of(session.caller.principal.id(), since_ms).iter().any(|it| it.segment == segment);
        let approved = self.accounts(state, &session.caller, &session.endpoint, context.with_approval(segment));
        was_approved || approved.is_none_or(|it| !it.withheld.is_empty())
    }

    /// When the last credential for anything but these accounts expires; `u64::MAX` if none can be valid.
    fn last_credential_ms(&self, session: &Session, names: &BTreeSet<String>, position: Id, is_continued: bool) -> u64 {
        let now_ms = self.ground.now_ms();
        // An end date also ends credentials, but not a session that no broker held at the time.
        let at_ms = if is_continued { now_ms.saturating_sub(CREDENTIAL_LIFE_MS) } else { now_ms };
        let had_more = |((state, indexes), _): &(Indexed, u64)| {
            !names_of(self.accounts_of(session, state, indexes, at_ms).as_ref(), state, session, at_ms).is_subset(names)
        };
        let lost = self.recent_states.concerning(&session.caller, position, now_ms).into_iter().find(had_more);
        let Some((_, lost_ms)) = lost else { return u64::MAX };
        // A server whose clock is behind accepts it for longer.
        let ends = [CREDENTIAL_LIFE_MS, CREDENTIAL_LIFE_MS + CLOCK_SKEW_MS].map(|after_ms| lost_ms + after_ms);
        ends.into_iter().find(|end_ms| now_ms < *end_ms).unwrap_or(u64::MAX)
    }
}

/// Everything that a credential could say about a session's caller.
fn names_of(accounts: Option<&Accounts>, state: &State, session: &Session, now_ms: u64) -> BTreeSet<String> {
    let mut names = BTreeSet::from_iter(accounts.iter().flat_map(|it| &it.granted).map(ToString::to_string));
    if accounts.is_some_and(|it| it.kind == ServerKind::Kubernetes && !it.granted.is_empty()) {
        names.extend(policy::groups_for_servers(state, session.caller.principal, now_ms));
    }
    names
}
