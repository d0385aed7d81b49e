//! Tells a machine which version it should run, and when to install it.
//!
//! **Invariant:** a broker offers nothing without its lease, and no version above its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use selvedge_domain::State;
use selvedge_domain::rows::UpdateGroup;
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_proto::control::UpdateOffer;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::identity::Kind;
use selvedge_types::Version;

use crate::Edge;
use crate::caller::standing::subject_of;
use crate::registry::ends::End;

impl Edge {
    /// Sets the versions that users can download, by platform as in `Hello`. Clients are told with their next ping.
    pub fn set_client_packages(&self, versions: BTreeMap<String, Version>) {
        self.client_packages.store(Arc::new(versions));
    }
}

/// What one stream was last offered.
#[derive(Default)]
pub(super) struct Offers {
    /// The plans that `sent` is based on; `None` without a lease.
    plans: Option<TableSnapshot>,
    /// The downloadable version that it is based on.
    package: Option<Version>,
    sent: UpdateOffer,
}

impl Offers {
    /// Sends the offer, if it has changed.
    pub(super) fn refresh(&mut self, edge: &Edge, end: &End) {
        let state = edge.ground.state();
        let plans = edge.ground.lease_open().then(|| state.snapshot_of(Table::UpdatePlan));
        let package = edge.client_packages.load().get(&end.build.lock().platform).cloned();
        let is_same = self.plans.as_ref().zip(plans.as_ref()).is_some_and(|(known, current)| known.is_same(current));
        if is_same && package == self.package {
            return;
        }
        let offer = plans.as_ref().and_then(|_| offer(edge, &state, end, package.as_ref()));
        let offer = offer.filter(|it| it.version.parse::<Version>().is_ok_and(|version| version <= Version::current()));
        // An empty offer withdraws the previous one.
        let offer = offer.unwrap_or_default();
        self.plans = plans;
        self.package = package;
        if offer != self.sent {
            end.send(Out::UpdateOffer(offer.clone()));
            self.sent = offer;
        }
    }

    /// Returns true if it is the machine's turn to update.
    pub(super) fn is_updating(&self) -> bool {
        self.sent.attempt != 0
    }
}

fn offer(edge: &Edge, state: &State, end: &End, package: Option<&Version>) -> Option<UpdateOffer> {
    let clients = matches!(end.kind(), Kind::Client | Kind::Workload).then(|| state.update_plan(UpdateGroup::CLIENTS));
    if let Some(attempt) = state.update_offer(subject_of(end.kind(), end.subject)?) {
        return Some(UpdateOffer {
            version: attempt.version,
            attempt: attempt.number,
            only_if_idle: clients.is_some_and(|plan| plan.window.is_empty()),
            ..UpdateOffer::default()
        });
    }
    let plan = clients?;
    // A broker that is being updated may still switch back.
    let package = package.filter(|_| state.update_plan(UpdateGroup::BROKERS).attempts.is_empty())?;
    let is_held_back = plan.target_version().is_some_and(|target| !plan.is_active() || target < *package);
    let download_url = format!("{}/download", edge.public_url);
    (!is_held_back).then(|| UpdateOffer { version: package.to_string(), download_url, ..UpdateOffer::default() })
}
