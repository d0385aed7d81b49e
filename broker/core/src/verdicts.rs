//! Verdicts that still hold: browsers open several connections to the same application at once.
//!
//! **Invariant:** a verdict is used again only while everything that it was based on is the same: segments and policies,
//! the name register, the rows of the cluster, the principal and the device, the circumstances, and the time that it is good for.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use parking_lot::RwLock;
use selvedge_domain::State;
use selvedge_domain::policy::{Context, Principal, Verdict};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::state::{Table, TableSnapshot};

use crate::decision::Indexes;

/// Verdicts kept; when there are more, all are forgotten.
const KEPT_MAX: usize = 1 << 15;

/// Verdicts of recent requests.
#[derive(Debug, Default)]
pub struct Verdicts {
    recent: RwLock<Recent>,
    hasher: RandomState,
}

/// Verdicts with the same segments, policies and name register.
#[derive(Debug, Default)]
struct Recent {
    indexes: Arc<Indexes>,
    /// It changes without a revision: when a named group is deleted, or somebody becomes an heir or is released.
    register: TableSnapshot,
    kept: HashMap<u64, Kept>,
}

#[derive(Debug)]
struct Kept {
    principal: Principal,
    endpoint: Endpoint,
    context: Context,
    /// Rows that the verdict was based on. While one does not change, it is the same allocation in later states.
    rows: [Row; 3],
    verdict: Verdict,
}

type Row = Option<Arc<[u8]>>;

impl Verdicts {
    /// Returns the verdict of an earlier request if it still holds, or else that of `decide`.
    pub fn get(
        &self,
        state: &State,
        indexes: &Arc<Indexes>,
        (principal, endpoint, context): (Principal, &Endpoint, &Context),
        decide: impl FnOnce() -> Verdict,
    ) -> Verdict {
        // The groups' rows are not compared.
        if indexes.policies.reads_group_names() {
            return decide();
        }
        // Nor are the phone settings.
        if context.client_type == selvedge_domain::phone::CLIENT_TYPE {
            return decide();
        }
        // Most requests differ in these; the rest is compared.
        let key = self.hasher.hash_one((principal, endpoint, context.device, context.auth_time_ms));
        let rows = rows(state, principal, context);
        let register = state.snapshot_of(Table::Holder);
        let is_current = |recent: &Recent| Arc::ptr_eq(&recent.indexes, indexes) && recent.register.is_same(&register);
        let recent = self.recent.read();
        if let Some(kept) = recent.kept.get(&key).filter(|_| is_current(&recent))
            && (kept.principal, &kept.endpoint) == (principal, endpoint)
            && (kept.verdict.at_ms..kept.verdict.good_until_ms).contains(&context.now_ms)
            && kept.context.is_same_but_later(context)
            && kept.rows.iter().zip(rows).all(|(before, now)| is_same(before, now))
        {
            return Verdict { at_ms: context.now_ms, ..kept.verdict.clone() };
        }
        drop(recent);
        let verdict = decide();
        let (endpoint, context, rows) = (endpoint.clone(), context.clone(), rows.map(Option::<&_>::cloned));
        // Dropped after the lock is released: it can be large.
        let _outdated;
        let mut recent = self.recent.write();
        if !is_current(&recent) || recent.kept.len() >= KEPT_MAX {
            _outdated =
                std::mem::replace(&mut *recent, Recent { indexes: indexes.clone(), register, kept: HashMap::new() });
        }
        recent.kept.insert(key, Kept { principal, endpoint, context, rows, verdict: verdict.clone() });
        verdict
    }
}

fn rows<'a>(state: &'a State, principal: Principal, context: &Context) -> [Option<&'a Arc<[u8]>>; 3] {
    let (table, id) = match principal {
        Principal::User(id) => (Table::User, id),
        Principal::Workload(id) => (Table::Workload, id),
        Principal::Device(id) => (Table::Device, id),
        Principal::Anonymous(id) => (Table::WebApplication, id),
    };
    let device = context.device.and_then(|device| state.stored(Table::Device, &device.key()));
    [state.stored(Table::Cluster, &[]), state.stored(table, &id.key()), device]
}

fn is_same(before: &Row, now: Option<&Arc<[u8]>>) -> bool {
    match (before, now) {
        (Some(before), Some(now)) => Arc::ptr_eq(before, now),
        (before, now) => before.is_none() && now.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Id;
    use selvedge_domain::name::Host;
    use selvedge_domain::policy::{Claimed, PolicyIndex, Reason, Request};
    use selvedge_domain::rows::{Cluster, Device, Holder, Row, Transport, User};
    use selvedge_domain::segment::SegmentIndex;
    use selvedge_domain::state::{Meta, RowChange};

    use super::*;

    fn row<R: Row>(row: &R) -> RowChange {
        RowChange { table: R::TABLE as u8, key: row.key(), value: Some(prost::Message::encode_to_vec(row).into()) }
    }

    fn state(user: &User, device: &Device) -> State {
        let rows = [row(&Cluster { policy_revision: 1, ..Default::default() }), row(user), row(device)];
        State::load(Meta::default(), rows).unwrap()
    }

    #[test]
    fn a_verdict_holds_until_anything_that_it_was_based_on_changes() {
        let id = |seq| Some(Id::new(1, seq));
        let (ann, laptop) =
            (User { id: id(1), active: true, ..User::default() }, Device { id: id(2), ..Device::default() });
        let (verdicts, indexes, first) = (Verdicts::default(), Arc::new(Indexes::default()), state(&ann, &laptop));
        let endpoint = |port| Endpoint { host: Host::parse("crm.internal").unwrap(), port, transport: Transport::Tcp };
        let at = |now_ms| Context { now_ms, device: id(2), ..Context::default() };
        let decided = std::cell::Cell::new(0);
        let ask = |state: &State, indexes: &Arc<Indexes>, principal, port, context: &Context| {
            let before = decided.get();
            let endpoint = endpoint(port);
            let verdict = verdicts.get(state, indexes, (principal, &endpoint, context), || {
                decided.set(before + 1);
                let request = Request { principal, endpoint: endpoint.clone(), context: context.clone() };
                let verdict =
                    selvedge_domain::policy::decide(state, &SegmentIndex::default(), &PolicyIndex::default(), &request);
                Verdict { good_until_ms: 100, ..verdict }
            });
            assert_eq!((verdict.reason, verdict.at_ms), (Reason::Stale, context.now_ms));
            decided.get() > before
        };
        let user = Principal::User(Id::new(1, 1));
        assert!(ask(&first, &indexes, user, 80, &at(10)));
        assert!(!ask(&first, &indexes, user, 80, &at(99)), "the same request");
        let (another, program) = (Principal::User(Id::new(1, 3)), Some(Claimed::default()));
        assert!(ask(&first, &indexes, user, 81, &at(10)) && ask(&first, &indexes, another, 80, &at(10)));
        for context in
            [at(9), at(100), Context { claimed: program, ..at(10) }, Context { posture: vec!["x".into()], ..at(10) }]
        {
            assert!(ask(&first, &indexes, user, 80, &context), "{context:?}");
        }
        for state in [
            state(&User { active: false, ..ann.clone() }, &laptop),
            state(&ann, &Device { revoked: true, ..laptop.clone() }),
        ] {
            assert!(ask(&first, &indexes, user, 80, &at(10)));
            assert!(ask(&state, &indexes, user, 80, &at(10)), "a row has changed");
        }
        assert!(ask(&first, &indexes, user, 80, &at(10)));
        let mut registered = first.clone();
        registered.overwrite(&[row(&Holder { id: id(4), ..Holder::default() })], first.position());
        assert!(ask(&registered, &indexes, user, 80, &at(10)), "the register has changed");
        assert!(ask(&first, &Arc::default(), user, 80, &at(10)), "the policies have changed");
    }
}
