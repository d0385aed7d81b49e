//! Which profile a name or an address belongs to. Pure, so that every profile comes to the same result.
//!
//! **Invariant:** the most specific claim wins, then the profile that sorts first. Neither the order in which profiles
//! started nor an outage changes that, and no profile gets the name of a broker.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use selvedge_types::name::{is_below, is_in_zone, reversed};
use selvedge_types::networks::without;
use serde::{Deserialize, Serialize};

use crate::Profile;

/// Overlaps that are listed; the rest is counted.
const OVERLAPS_MAX: usize = 20;

/// What one `client up` tells the others on its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claims {
    /// Its DNS server. While there is none, it claims no names.
    pub(super) server: Option<Ipv4Addr>,
    pub(super) zones: Vec<String>,
    /// Host names and `*.domain` of the user's applications.
    pub(super) hosts: Vec<String>,
    pub(super) search: Vec<String>,
    pub(super) networks: Vec<String>,
    /// The parts of `networks` that it leaves to others.
    pub(super) except: Vec<String>,
    /// `host:port` of its brokers and its proxy.
    pub(super) lifelines: Vec<String>,
    /// The profiles to whose DNS servers it passes their names.
    pub(super) defers_to: Vec<Profile>,
}

/// The claims of all running profiles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Table(pub(super) BTreeMap<Profile, Claims>);

/// How a claim covers a name, the weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Zone,
    Wildcard,
    Exact,
}

impl Table {
    /// The profile that answers for a name, and its DNS server; none for a public name.
    pub(super) fn owner(&self, name: &str) -> Option<(&Profile, Ipv4Addr)> {
        if self.is_lifeline(name) {
            return None;
        }
        let searched = || {
            let zones = self.0.values().flat_map(|claims| &claims.search).filter(|_| !name.contains('.'));
            zones.filter_map(|zone| self.best(&format!("{name}.{zone}"))).max()
        };
        let by_name = self.best(name).or_else(searched).map(|(_, Reverse(profile), server)| (profile, server));
        by_name.or_else(|| self.owner_of_address(reversed(name)?))
    }

    /// Returns true for the name of any profile's broker or proxy, also with a search domain.
    pub(super) fn is_lifeline(&self, name: &str) -> bool {
        let forms = [name, name.split('.').next().unwrap_or(name)];
        let mut hosts = self.0.values().flat_map(|claims| &claims.lifelines).filter_map(|it| it.rsplit_once(':'));
        hosts.any(|(host, _)| forms.iter().any(|form| host.eq_ignore_ascii_case(form)))
    }

    /// The networks that a profile may route.
    pub(super) fn networks(&self, own: &Profile) -> Vec<IpNet> {
        let (ours, theirs) = self.claimed_networks(own);
        let share = |network: &Claimed<'_>| {
            let stronger = theirs.iter().filter(|other| network.overlaps(other) && other.beats(network));
            without(&[network.whole], &stronger.flat_map(|other| other.parts.clone()).collect::<Vec<_>>())
        };
        ours.iter().flat_map(share).collect()
    }

    /// What a profile and another one both claim, and which of them gets it, in words for the user.
    pub(super) fn overlaps(&self, own: &Profile) -> Vec<String> {
        let line = |what: &str, other: &Profile, winner: &Profile| {
            format!("{what} overlaps with profile `{other}`, and goes to `{winner}`")
        };
        let mut lines = BTreeSet::new();
        let Some(ours) = self.0.get(own) else { return Vec::new() };
        for (other, theirs) in self.0.iter().filter(|(profile, _)| *profile != own) {
            for name in [ours, theirs].into_iter().flat_map(|claims| claims.zones.iter().chain(&claims.hosts)) {
                if ours.rank(name).is_some() && theirs.rank(name).is_some() {
                    lines.extend(self.owner(name).map(|(winner, _)| line(&format!("`{name}`"), other, winner)));
                }
            }
        }
        let (ours, theirs) = self.claimed_networks(own);
        for network in &ours {
            for other in theirs.iter().filter(|other| network.overlaps(other)) {
                let winner = if other.beats(network) { other } else { network };
                lines.insert(line(&winner.whole.to_string(), other.profile, winner.profile));
            }
        }
        let more = (lines.len() > OVERLAPS_MAX).then(|| format!("{} more overlaps", lines.len() - OVERLAPS_MAX));
        lines.into_iter().take(OVERLAPS_MAX).chain(more).collect()
    }

    fn best(&self, name: &str) -> Option<(Match, Reverse<&Profile>, Ipv4Addr)> {
        let all = self.0.iter().filter_map(|(profile, it)| Some((it.rank(name)?, Reverse(profile), it.server?)));
        all.max().map(|((_, how), profile, server)| (how, profile, server))
    }

    fn owner_of_address(&self, address: IpAddr) -> Option<(&Profile, Ipv4Addr)> {
        let all = self.all_networks().into_iter().filter(|it| it.parts.iter().any(|part| part.contains(&address)));
        let profile = all.reduce(|best, other| if other.beats(&best) { other } else { best })?.profile;
        Some((profile, self.0.get(profile)?.server?))
    }

    /// Those of one profile, and those of the others.
    fn claimed_networks(&self, own: &Profile) -> (Vec<Claimed<'_>>, Vec<Claimed<'_>>) {
        self.all_networks().into_iter().partition(|network| network.profile == own)
    }

    fn all_networks(&self) -> Vec<Claimed<'_>> {
        let parse = |texts: &[String]| texts.iter().filter_map(|text| text.parse().ok()).collect::<Vec<IpNet>>();
        let mut all = Vec::new();
        for (profile, claims) in &self.0 {
            let except = parse(&claims.except);
            for whole in parse(&claims.networks) {
                all.push(Claimed { profile, whole, parts: without(&[whole], &except) });
            }
        }
        all
    }
}

impl Claims {
    /// The length and kind of the most specific claim that covers a name.
    fn rank(&self, name: &str) -> Option<(usize, Match)> {
        self.server?;
        let zones = self.zones.iter().filter(|zone| is_in_zone(name, zone)).map(|zone| (zone.len(), Match::Zone));
        let hosts = self.hosts.iter().filter_map(|host| match host.strip_prefix("*.") {
            Some(domain) => is_below(name, domain).then_some((domain.len(), Match::Wildcard)),
            None => (host == name).then_some((name.len(), Match::Exact)),
        });
        zones.chain(hosts).max()
    }
}

/// A network of one profile.
struct Claimed<'a> {
    profile: &'a Profile,
    whole: IpNet,
    /// What `--except` leaves of it.
    parts: Vec<IpNet>,
}

impl Claimed<'_> {
    fn overlaps(&self, other: &Claimed<'_>) -> bool {
        self.parts.iter().any(|ours| other.parts.iter().any(|theirs| ours.contains(theirs) || theirs.contains(ours)))
    }

    fn beats(&self, other: &Claimed<'_>) -> bool {
        (self.whole.prefix_len(), Reverse(self.profile)) > (other.whole.prefix_len(), Reverse(other.profile))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn profile(name: &str) -> Profile {
        name.parse().unwrap()
    }

    fn table() -> Table {
        let claims = |zones: &str, hosts: &str, networks: &str| Claims {
            server: Some(Ipv4Addr::LOCALHOST),
            zones: words(zones),
            hosts: words(hosts),
            search: words("internal"),
            networks: words(networks),
            ..Claims::default()
        };
        let first = claims("internal", "wiki.internal", "10.0.0.0/23 fd00::/64");
        let second =
            claims("internal b.internal", "wiki.internal crm.internal *.lab.internal", "10.0.1.0/24 fd00::/64");
        let second = Claims { lifelines: words("Broker.internal:443"), ..second };
        Table([(profile("default"), first), (profile("b"), second)].into())
    }

    #[test]
    fn a_name_goes_to_the_most_specific_claim_and_then_to_the_first_profile() {
        let table = table();
        for (names, expected) in [
            ("wiki.internal other.internal lab.internal wiki", Some("default")),
            ("crm.internal x.b.internal x.lab.internal crm 1.1.0.10.in-addr.arpa", Some("b")),
            ("broker.internal www.example", None),
        ] {
            for name in words(names) {
                assert_eq!(table.owner(&name).map(|(owner, _)| owner.clone()), expected.map(profile), "{name}");
            }
        }
        let told = table.overlaps(&profile("b")).join("\n");
        assert!(told.contains("`wiki.internal` overlaps with profile `default`, and goes to `default`"), "{told}");
        assert!(told.contains("10.0.1.0/24 overlaps with profile `default`, and goes to `b`"), "{told}");
    }

    #[test]
    fn an_address_goes_to_the_narrowest_network_that_is_not_excluded() {
        let routed = |table: &Table, name: &str| -> Vec<String> {
            table.networks(&profile(name)).iter().map(ToString::to_string).collect()
        };
        let mut table = table();
        assert_eq!(routed(&table, "default"), words("10.0.0.0/24 fd00::/64"));
        assert_eq!(routed(&table, "b"), words("10.0.1.0/24"));
        table.0.get_mut(&profile("default")).unwrap().except = words("fd00::/65");
        assert_eq!(routed(&table, "b"), words("10.0.1.0/24 fd00::/65"));
    }
}
