//! Who answers for a name: brokers, or the machine's other name servers.

use selvedge_proto::control::Zones;
use selvedge_types::name::{is_below, is_in_zone};

/// Domains that clouds and container runtimes answer for. A zone `internal` leaves their names to them.
const OTHERS_INTERNAL: [&str; 6] =
    ["docker.internal", "containers.internal", "lima.internal", "google.internal", "ec2.internal", "compute.internal"];

/// Who answers for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The machine's other name servers.
    Public,
    /// Brokers.
    Private,
    /// Brokers if the user can reach it through them, else the machine's other name servers.
    Pass,
}

impl Scope {
    /// `is_shared` says that the names are those of a whole site, so the one who asks may be unable to reach them.
    pub fn of(name: &str, known: &Zones, is_shared: bool) -> Self {
        let zone = known.zones.iter().filter(|zone| is_in_zone(name, zone)).max_by_key(|zone| zone.len());
        match zone {
            // A user who is signed out could not sign in again.
            None if Self::is_internet(name, known) && known.sign_in_hosts.iter().any(|it| it == name) => Self::Public,
            _ if !is_shared && Self::is_internet(name, known) => Self::Private,
            Some(zone) if known.pass.contains(zone) => Self::Pass,
            Some(zone) if zone == "internal" && OTHERS_INTERNAL.iter().any(|other| is_in_zone(name, other)) => {
                Self::Pass
            }
            Some(_) => Self::Private,
            None if known.names.iter().any(|own| own == name) => {
                if is_shared {
                    Self::Pass
                } else {
                    Self::Private
                }
            }
            None if known.wildcards.iter().any(|domain| domain != name && is_in_zone(name, domain)) => Self::Pass,
            None => Self::Public,
        }
    }

    /// Returns true if a name of [`Self::Pass`] must not go to other name servers while no broker is attached. Only a
    /// zone can permit that for a client, whose network may be anybody's; a site's name servers are its own.
    pub(crate) fn is_pinned(name: &str, known: &Zones, is_shared: bool) -> bool {
        Self::is_internet(name, known) || (!is_shared && !known.zones.iter().any(|zone| is_in_zone(name, zone)))
    }

    /// Returns true if a name is that of an internet application.
    fn is_internet(name: &str, known: &Zones) -> bool {
        known.internet.iter().any(|host| host.strip_prefix("*.").map_or(host == name, |domain| is_below(name, domain)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_without_a_zone_and_the_names_of_clouds_are_tried_at_both() {
        let known = Zones { zones: vec!["internal".into()], wildcards: vec!["corp.test".into()], ..Zones::default() };
        let known = Zones { internet: vec!["*.crm.test".into()], sign_in_hosts: vec!["sso.crm.test".into()], ..known };
        for (name, scope) in [
            ("eu.crm.test", Scope::Private),
            ("sso.crm.test", Scope::Public),
            ("crm.test", Scope::Public),
            ("crm.internal", Scope::Private),
            ("host.docker.internal", Scope::Pass),
            ("ip-10-0-0-1.eu-west-1.compute.internal", Scope::Pass),
            ("wiki.corp.test", Scope::Pass),
            ("corp.test", Scope::Public),
            ("notcorp.test", Scope::Public),
        ] {
            assert_eq!(Scope::of(name, &known, false), scope, "{name}");
        }
    }

    #[test]
    fn only_a_zone_lets_a_client_pass_private_names_on_during_an_outage() {
        let known = Zones {
            zones: vec!["internal".into(), "old.test".into()],
            pass: vec!["old.test".into()],
            wildcards: vec!["corp.test".into(), "crm.test".into()],
            internet: vec!["*.crm.test".into()],
            ..Zones::default()
        };
        for (name, for_client, for_site) in [
            ("wiki.corp.test", true, false),
            ("eu.crm.test", true, true),
            ("wiki.old.test", false, false),
            ("host.docker.internal", false, false),
        ] {
            let pinned = [false, true].map(|is_shared| Scope::is_pinned(name, &known, is_shared));
            assert_eq!(pinned, [for_client, for_site], "{name}");
        }
    }
}
