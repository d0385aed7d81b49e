//! Records what decisions are based on, once for each combination, so that they can be repeated later: exactly, or with
//! other policies.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use selvedge_broker_audit::{DecisionInputs, Record};
use selvedge_domain::policy::{Context, Inputs, Principal};
use selvedge_domain::{State, sha256};

use crate::Edge;
use crate::caller::standing::Caller;

/// Combinations remembered; when there are more, all are forgotten and recorded again.
const REMEMBERED_MAX: usize = 1 << 16;

/// Hashes of the inputs that this boot's journal has, by the hash of a serialisation that is cheaper, but not canonical.
#[derive(Default)]
pub(crate) struct Recorded(Mutex<BTreeMap<[u8; 32], [u8; 32]>>);

impl Edge {
    /// Returns the hash of the inputs of a decision at `at_ms`. They are in the journal before any record that refers to
    /// them.
    pub(crate) fn inputs(&self, state: &State, caller: &Caller, program: Option<String>, at_ms: u64) -> String {
        self.inputs_of(state, caller.principal, &caller.context(state, at_ms, &self.region, program))
    }

    /// The same in these circumstances.
    pub(crate) fn inputs_of(&self, state: &State, principal: Principal, context: &Context) -> String {
        let inputs = Inputs::of(state, principal, context);
        let key = sha256(&[serde_json::to_vec(&inputs).unwrap_or_default().as_slice()]);
        if let Some(hash) = self.recorded.find(&key) {
            return hex::encode(hash);
        }
        let inputs = serde_json::to_value(inputs).unwrap_or_default();
        let hash = sha256(&[inputs.to_string().as_bytes()]);
        let text = hex::encode(hash);
        let record = DecisionInputs { hash: text.clone(), inputs };
        self.audit.note(&Record::DecisionInputs(Box::new(record)));
        self.recorded.add(key, hash);
        text
    }
}

impl Recorded {
    fn find(&self, key: &[u8; 32]) -> Option<[u8; 32]> {
        self.0.lock().get(key).copied()
    }

    fn add(&self, key: [u8; 32], hash: [u8; 32]) {
        let mut known = self.0.lock();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(key, hash);
    }
}
