//! Reverse lookups, of made-up addresses and of real ones. Kerberos derives the names of services from them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{Name, RData, RecordType};
use ipnet::IpNet;
use selvedge_link::dns::records;
use selvedge_proto::control;
use selvedge_types::name::reversed;
use tokio::time::timeout;
use tracing::debug;

use super::{Found, Names, Question, absolute};
use crate::{Client, Error, Scope};

/// How long to wait for the private network's names. Leaves time for another response before programs give up.
const TIMEOUT: Duration = Duration::from_millis(1_500);

impl Question<'_> {
    /// Answers a reverse lookup outside the zones, if the address is routed to a private network and has a name there that
    /// the user may reach. Responds with SERVFAIL if an attached broker cannot tell in time.
    pub async fn answer_routed(&self, client: &Client, is_routed: impl Fn(IpAddr) -> bool) -> Option<Vec<u8>> {
        let is_ours = self.is_query() && self.kind == RecordType::PTR && reversed(&self.name).is_some_and(is_routed);
        if !is_ours || client.scope(&self.name).await != Scope::Public {
            return None;
        }
        match pointers(client, &self.name, control::RecordType::Ptr).await {
            Ok(records) => Some(self.response(ResponseCode::NoError, records?)),
            Err(error) if client.may_fall_back(&error).await => None,
            Err(_) => Some(self.refusal(ResponseCode::ServFail)),
        }
    }

    /// The names of a made-up address: those of the real one, or else the canonical form of the name that it stands for.
    pub(super) async fn pointer(&self, client: &Client, names: &Names, address: IpAddr) -> Result<Found, Error> {
        let Some(name) = names.find(client, address).await? else { return Ok(None) };
        let (found, real) =
            tokio::join!(names.look_up(client, &name, false), pointers(client, &name, control::RecordType::Reverse));
        let chain = found?.chain;
        if self.kind != RecordType::PTR {
            return Ok(Some(Vec::new()));
        }
        Ok(real
            .ok()
            .flatten()
            .or_else(|| absolute(chain.last().unwrap_or(&name)).map(|target| vec![RData::PTR(PTR(target))])))
    }
}

impl Client {
    /// Returns true if an address is in a network that some workload behind this gateway may reach.
    pub fn is_in_networks(&self, address: IpAddr) -> bool {
        let contains = |text: &String| text.parse::<IpNet>().is_ok_and(|network| network.contains(&address));
        self.own().is_ok_and(|own| own.end.zones.borrow().iter().flat_map(|known| &known.networks).any(contains))
    }
}

/// Reverse zones that cover these networks. None is narrower than a /16 or a /48, because resolvers take few domains.
pub fn reverse_zones(networks: &[IpNet]) -> BTreeSet<String> {
    let zone = |network: &IpNet| {
        let labels = match network {
            IpNet::V4(v4) => v4.prefix_len().min(16) / 8,
            IpNet::V6(v6) => v6.prefix_len().min(48) / 4,
        };
        Name::from(network.addr()).trim_to(usize::from(labels) + 2).to_ascii().trim_end_matches('.').to_owned()
    };
    networks.iter().map(zone).collect()
}

/// At least one PTR record; none if there is no such record.
async fn pointers(client: &Client, name: &str, kind: control::RecordType) -> Result<Found, Error> {
    let answer = timeout(TIMEOUT, client.query(name, kind)).await;
    let answer = answer.unwrap_or_else(|_| Err(Error::Unavailable(name.to_owned())));
    let answer = answer.inspect_err(|error| debug!(%error, name, "no reverse name"))?;
    if answer.outcome() == control::QueryOutcome::Failed {
        return Err(Error::Unavailable(name.to_owned()));
    }
    let found: Vec<RData> = answer.records.iter().filter_map(|record| records::data(kind, record)).collect();
    Ok((!found.is_empty()).then_some(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverse_zones_cover_their_networks() {
        let networks = ["10.1.2.0/24", "10.1.3.4/32", "172.16.0.0/12", "fd00:1::/64"].map(|it| it.parse().unwrap());
        let zones = Vec::from_iter(reverse_zones(&networks));
        assert_eq!(zones, ["0.0.0.0.1.0.0.0.0.0.d.f.ip6.arpa", "1.10.in-addr.arpa", "172.in-addr.arpa"]);
    }
}
