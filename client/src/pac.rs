//! The proxy auto-configuration file, with which browsers send only private names through the proxy.

use std::net::SocketAddr;

use ipnet::Ipv4Net;
use selvedge_proto::control::Zones;
use serde_json::json;

/// Path of the file on the proxy's own port.
pub(super) const PATH: &str = "/proxy.pac";

/// Writes the file: private names and addresses go through the proxy, everything else is connected to directly.
pub(super) fn file(proxy: SocketAddr, known: &Zones) -> String {
    // Of these, only the names that the user may reach are for the proxy.
    let zones: Vec<&String> = known.zones.iter().filter(|zone| !known.pass.contains(zone)).collect();
    let networks = known.networks.iter().filter_map(|text| text.parse::<Ipv4Net>().ok());
    let networks: Vec<_> = networks.map(|network| [network.addr(), network.netmask()]).collect();
    // JSON arrays of strings are valid JavaScript.
    let (zones, names, wildcards, networks) =
        (json!(zones), json!(known.names), json!(known.wildcards), json!(networks));
    format!(
        r#"function FindProxyForURL(url, host) {{
  var zones = {zones};
  var names = {names};
  var wildcards = {wildcards};
  var networks = {networks};
  host = host.toLowerCase().replace(/\.$/, "");
  for (var i = 0; i < zones.length; i++) {{
    if (host === zones[i] || host.slice(-zones[i].length - 1) === "." + zones[i]) return "PROXY {proxy}";
  }}
  for (i = 0; i < wildcards.length; i++) {{
    if (host.slice(-wildcards[i].length - 1) === "." + wildcards[i]) return "PROXY {proxy}";
  }}
  for (i = 0; /^[0-9.]+$/.test(host) && i < networks.length; i++) {{
    if (isInNet(host, networks[i][0], networks[i][1])) return "PROXY {proxy}";
  }}
  return names.indexOf(host) < 0 ? "DIRECT" : "PROXY {proxy}";
}}
"#
    )
}

/// Writes the file for a proxy with an exit: everything goes through it, except this machine and the sign-in pages.
pub(super) fn with_exit(proxy: SocketAddr, direct: &[String]) -> String {
    let direct = json!([direct, &["localhost", "127.0.0.1", "::1"].map(String::from)].concat());
    format!(
        r#"function FindProxyForURL(url, host) {{
  return {direct}.indexOf(host.toLowerCase()) < 0 ? "PROXY {proxy}" : "DIRECT";
}}
"#
    )
}
