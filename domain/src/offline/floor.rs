//! Which changes a broker must have applied before it may serve offline.

use crate::affected::Affected;
use crate::event::{Envelope, Event};
use crate::rows::OfflineGrant;
use crate::state::Table;
use crate::{Id, State};

/// Follows the log to find the last relevant change. Events that it was not shown count as relevant.
#[derive(Clone, Copy, Debug, Default)]
pub struct Floor {
    seen: Id,
    relevant: Id,
}

impl Floor {
    /// Takes the consecutive events that led to a state.
    pub fn follow(&mut self, state: &State, events: &[&Envelope]) {
        // Without grants, nobody asks.
        let Some(first) = events.first().and_then(|it| it.id).filter(|_| state.count(Table::OfflineGrant) > 0) else {
            return;
        };
        let before = Id::new(first.epoch, first.seq - 1);
        self.relevant = if is_relevant(state, events.iter().copied()) { state.position() } else { self.at(before) };
        self.seen = state.position();
    }

    /// No change after the result, up to `position`, is relevant.
    pub fn at(&self, position: Id) -> Id {
        if self.seen >= position { self.relevant } else { position }
    }
}

/// Returns true if the events that led to a state may have taken away access to an application that has, or had,
/// `offline_for`.
pub fn is_relevant<'a>(state: &State, events: impl IntoIterator<Item = &'a Envelope>) -> bool {
    let granted = state.rows::<OfflineGrant>().map(|it| it.segment);
    let applications = granted.chain(super::applications(state).iter().map(|it| it.id())).collect();
    Affected::by(state, events.into_iter().filter(|it| !only_adds(it))).concerns(state, &applications)
}

/// These are frequent, and a broker that has missed one admits nobody whom it should not.
fn only_adds(envelope: &Envelope) -> bool {
    let created = match &envelope.event {
        Some(Event::UserPut(it)) => it.id,
        Some(Event::DevicePut(it)) => it.id,
        Some(Event::LoginPut(it)) => it.id,
        Some(Event::WorkloadPut(it)) => it.id,
        Some(Event::ConnectorPut(it)) => it.id,
        Some(Event::AccessRequestPut(it)) => it.id,
        _ => None,
    };
    created == envelope.id
}
