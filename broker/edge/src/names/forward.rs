//! `Forward`: a workload behind a gateway asks about a name on the internet.
//!
//! A question leaves the site, and can carry data in its name. So it is recorded, and a gateway can have it decided too.

use std::sync::Arc;
use std::time::Instant;

use selvedge_broker_audit::{NameUnknown, Record, clipped};
use selvedge_domain::State;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Principal};
use selvedge_domain::rows::{Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Forward, ForwardAnswer, Open};

use super::resolve::PORTS_ASKED_MAX;
use crate::caller::standing::Caller;
use crate::registry::ends::End;
use crate::session::opens::Denial;
use crate::{Edge, metrics, trace};

/// The recorded reason if no policy lets the workload reach the name.
const REASON_NOT_PERMITTED: &str = "name_not_permitted";

pub(crate) async fn answer(edge: Arc<Edge>, end: Arc<End>, ask: Forward) {
    let (begun, caller) = (Instant::now(), edge.caller(&end, &ask.source));
    let mut busy =
        end.forwards.take(edge.account(caller.as_ref()), begun, edge.resolves_per_second(caller.as_ref())).is_err();
    let mut permitted = false;
    if busy {
        metrics::limited("resolves");
    } else if ask.if_permitted && !edge.ground.lease_open() {
        busy = true;
    } else if let Some(caller) = caller {
        permitted = !ask.if_permitted || is_permitted(&edge, &edge.ground.state(), &caller, &ask.name);
        if permitted {
            let party = caller.party(&edge.ground.state());
            edge.audit.note(&Record::NameForwarded(NameUnknown { party, host: clipped(&ask.name) }));
        } else {
            let open = Open { host: ask.name, port: 53, transport: Transport::Udp as u32, ..Open::default() };
            if let Ok(denial) = Denial::new(&edge, &caller, &open, &trace::accept(""), begun) {
                denial.no_such_name(REASON_NOT_PERMITTED).await;
            }
        }
    }
    if ask.if_permitted {
        end.send(Out::ForwardAnswer(ForwardAnswer { request: ask.request, permitted, busy }));
    }
}

/// Returns true if the caller may reach some port of a name. A site's resolver may if any workload does.
fn is_permitted(edge: &Edge, state: &State, caller: &Caller, name: &str) -> bool {
    let Ok(host) = Host::parse(name) else { return false };
    let indexes = edge.decider.indexes(state);
    let at = |port, transport| Endpoint { host: host.clone(), port, transport };
    let considered = indexes.segments.considered(&at(443, Transport::Tcp));
    let ranges = considered.iter().filter_map(|one| state.by_id::<Segment>(one.segment)).flat_map(|row| row.ports);
    ranges.take(PORTS_ASKED_MAX).any(|range| {
        let endpoint = at(u16::try_from(range.first).unwrap_or_default(), range.transport());
        let may = |principal| edge.decide(state, &Caller { principal, ..caller.clone() }, &endpoint).is_ok();
        let Some(site) = caller.resolver_of(&indexes) else { return may(caller.principal) };
        let workloads = indexes.sites.workloads(site);
        let candidates = policy::workloads_that_might_reach(workloads, &indexes.segments, &indexes.policies, &endpoint);
        candidates.into_iter().any(|id| may(Principal::Workload(id)))
    })
}
