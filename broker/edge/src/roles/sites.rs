//! On whose behalf a gateway asks.
//!
//! **Invariant:** a gateway speaks only for workloads of the site that it was enrolled for, and has no permissions of its
//! own. No other kind of end can name a workload.

use std::net::IpAddr;

use selvedge_broker_core::decision::Indexes;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Principal};
use selvedge_domain::rows::{Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Id, State};

use crate::Edge;
use crate::caller::standing::{Behind, Caller};
use crate::names::resolve;
use crate::registry::ends::End;

impl Edge {
    /// Whose permissions apply to a request. `source` is the address that a gateway names, and empty for other ends. An
    /// address that no workload has stands for a principal that does not exist, so that its attempts are recorded.
    pub(crate) fn caller(&self, end: &End, source: &str) -> Option<Caller> {
        let own = end.caller.clone()?;
        let Some(Behind { site, .. }) = own.behind else { return source.is_empty().then_some(own) };
        let address: IpAddr = source.parse().ok()?;
        let workload = self.decider.indexes(&self.ground.state()).sites.workload(site, address);
        let principal = Principal::Workload(workload.unwrap_or_default());
        Some(Caller { principal, behind: Some(Behind { site, address: Some(address) }), ..own })
    }

    /// Whose permissions apply to a question about these hosts: for a site's resolver, those of a workload that may reach
    /// one of them.
    pub(crate) fn asker(&self, caller: Caller, hosts: impl IntoIterator<Item = Host>) -> Caller {
        let state = self.ground.state();
        if caller.resolver_of(&self.decider.indexes(&state)).is_none() {
            return caller;
        }
        hosts.into_iter().find_map(|host| self.any_workload(&state, &caller, &host)).unwrap_or(caller)
    }

    /// A workload of a gateway's site that may reach a host.
    pub(crate) fn any_workload(&self, state: &State, gateway: &Caller, host: &Host) -> Option<Caller> {
        let (site, indexes) = (gateway.behind?.site, self.decider.indexes(state));
        let at = |port, transport| Endpoint { host: host.clone(), port, transport };
        let considered = indexes.segments.considered(&at(443, Transport::Tcp));
        let ranges = considered.iter().filter_map(|one| state.by_id::<Segment>(one.segment)).flat_map(|row| row.ports);
        let candidates = ranges.take(resolve::PORTS_ASKED_MAX).flat_map(|range| {
            let endpoint = at(u16::try_from(range.first).unwrap_or_default(), range.transport());
            policy::workloads_that_might_reach(
                indexes.sites.workloads(site),
                &indexes.segments,
                &indexes.policies,
                &endpoint,
            )
        });
        let mut callers = candidates.map(|id| Caller { principal: Principal::Workload(id), ..gateway.clone() });
        callers.find(|caller| resolve::reach(self, state, caller, host).segments().next().is_some())
    }

    /// Whom a request is counted against: a workload, a phone, a portal's user, a site's resolvers together, or the end itself.
    pub(crate) fn account(&self, caller: Option<&Caller>) -> Id {
        let Some(caller) = caller.filter(|caller| caller.behind.is_some() || caller.visiting.is_some()) else {
            return caller.and_then(Caller::phone).unwrap_or_default();
        };
        caller.resolver_of(&self.decider.indexes(&self.ground.state())).unwrap_or(caller.principal.id())
    }
}

impl Caller {
    /// Returns false if the caller's address no longer stands for its workload.
    pub(crate) fn is_in_place(&self, indexes: &Indexes) -> bool {
        let Some(Behind { site, address }) = self.behind else { return true };
        address.and_then(|address| indexes.sites.workload(site, address)).unwrap_or_default() == self.principal.id()
    }

    /// Whose refusals the caller's are counted with. Addresses that no workload has are counted for each site.
    pub(crate) fn counted_as(&self) -> Principal {
        let unknown = self.behind.filter(|_| self.principal.id() == Id::default());
        unknown.map_or(self.principal, |behind| Principal::Workload(behind.site))
    }

    /// The site, if the caller is one of its resolvers.
    pub(crate) fn resolver_of(&self, indexes: &Indexes) -> Option<Id> {
        let Behind { site, address } = self.behind?;
        indexes.sites.is_resolver(site, address?).then_some(site)
    }
}
