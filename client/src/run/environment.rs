//! The proxy variables of the command. Programs disagree about their case, so both are set.

use std::net::IpAddr;

use ipnet::IpNet;
use selvedge_proto::control::Zones;
use selvedge_types::name::is_in_zone;

const PROXIES: [(&str, &str); 3] = [("http_proxy", "http"), ("https_proxy", "http"), ("all_proxy", "socks5h")];
const NO_PROXY: &str = "no_proxy";
const LOCALHOST: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Most entries added to `no_proxy`: the system limits the length of a variable.
const ADDED_MAX: usize = 400;

/// Makes programs use our proxy at `address`, even for private names that were exempt from another.
pub(super) fn for_proxy(
    address: &str,
    known: &Zones,
    routed: &[IpNet],
    inherited: impl Fn(&str) -> Option<String>,
) -> Vec<(String, String)> {
    let mut exempt = exemptions(&inherited);
    exempt.retain(|entry| !covers_private(entry, known, routed) && !LOCALHOST.contains(&entry.as_str()));
    exempt.extend(LOCALHOST.map(str::to_owned));
    let proxies = PROXIES.map(|(name, scheme)| (name, format!("{scheme}://{address}")));
    proxies.into_iter().chain([(NO_PROXY, exempt.join(","))]).flat_map(in_both_cases).collect()
}

/// Keeps programs from taking private names to a proxy that the machine uses.
pub(super) fn for_namespace(
    known: &Zones,
    routed: &[IpNet],
    inherited: impl Fn(&str) -> Option<String>,
) -> Vec<(String, String)> {
    let mut exempt = exemptions(&inherited);
    let has_proxy = PROXIES.iter().any(|(name, _)| values(name, &inherited).any(|value| !value.is_empty()));
    if !has_proxy || exempt == ["*"] {
        return Vec::new();
    }
    // Most names in a zone that is set to `pass` are public.
    let zones = known.zones.iter().filter(|zone| !known.pass.contains(zone));
    let names = zones.chain(&known.wildcards).chain(&known.names).cloned();
    // Not every program understands prefix lengths.
    let text =
        |one: &IpNet| if one.prefix_len() == one.max_prefix_len() { one.addr().to_string() } else { one.to_string() };
    exempt.extend(names.chain(routed.iter().map(text)).take(ADDED_MAX));
    in_both_cases((NO_PROXY, exempt.join(","))).into()
}

fn exemptions(inherited: &impl Fn(&str) -> Option<String>) -> Vec<String> {
    let mut entries = Vec::new();
    for value in values(NO_PROXY, inherited) {
        for entry in value.split([',', ' ']).filter(|entry| !entry.is_empty()) {
            if !entries.iter().any(|earlier| earlier == entry) {
                entries.push(entry.to_owned());
            }
        }
    }
    entries
}

fn values(name: &str, inherited: &impl Fn(&str) -> Option<String>) -> impl Iterator<Item = String> {
    [inherited(name), inherited(&name.to_uppercase())].into_iter().flatten()
}

/// Returns true if an entry of `no_proxy` may match something private.
fn covers_private(entry: &str, known: &Zones, routed: &[IpNet]) -> bool {
    if let Ok(network) = entry.parse().or_else(|_| entry.parse::<IpAddr>().map(IpNet::from)) {
        return routed.iter().any(|one| one.contains(&network) || network.contains(one));
    }
    let domain = entry.split(':').next().unwrap_or(entry).trim_matches(['*', '.']).to_lowercase();
    let mut private = known.zones.iter().chain(&known.wildcards).chain(&known.names);
    domain.is_empty() || private.any(|name| is_in_zone(name, &domain) || is_in_zone(&domain, name))
}

fn in_both_cases((name, value): (&str, String)) -> [(String, String); 2] {
    [(name.to_owned(), value.clone()), (name.to_uppercase(), value)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known() -> (Zones, Vec<IpNet>) {
        let zones = vec!["corp.test".to_owned(), "shared.test".to_owned()];
        let known =
            Zones { zones, pass: vec!["shared.test".into()], names: vec!["db.shared.test".into()], ..Zones::default() };
        (known, vec!["10.1.0.0/16".parse().unwrap(), "10.9.0.1/32".parse().unwrap()])
    }

    fn from(set: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
        move |name| set.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).to_owned())
    }

    #[test]
    fn nothing_private_stays_exempt_from_our_proxy() {
        let (known, routed) = known();
        let set = [("no_proxy", "*,.test, a.corp.test:80,.svc,localhost"), ("NO_PROXY", "10.0.0.0/8,10.2.0.1,.svc")];
        let variables = for_proxy("u:p@127.0.0.1:1", &known, &routed, from(&set));
        assert!(
            variables.contains(&("NO_PROXY".into(), ".svc,10.2.0.1,localhost,127.0.0.1,::1".into())),
            "{variables:?}"
        );
    }

    #[test]
    fn in_a_namespace_what_is_private_becomes_exempt_from_another_proxy() {
        let (known, routed) = known();
        let proxy = ("HTTPS_PROXY", "http://proxy:3128");
        let variables = for_namespace(&known, &routed, from(&[proxy, ("NO_PROXY", ".svc")]));
        assert_eq!(variables[0], ("no_proxy".into(), ".svc,corp.test,db.shared.test,10.1.0.0/16,10.9.0.1".into()));
        assert_eq!(for_namespace(&known, &routed, from(&[proxy, ("no_proxy", "*")])), []);
        assert_eq!(for_namespace(&known, &routed, from(&[])), []);
    }
}
