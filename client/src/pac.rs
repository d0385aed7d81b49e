//! The proxy auto-configuration file, with which browsers send only private names through the proxy.

use std::net::SocketAddr;

/// Path of the file on the proxy's own port.
pub(super) const PATH: &str = "/proxy.pac";

/// Writes the file: names in `zones` and `names` go through the proxy, everything else is connected to directly.
pub(super) fn file(proxy: SocketAddr, zones: &[String], names: &[String]) -> String {
    // JSON arrays of strings are valid JavaScript.
    let (zones, names) = (serde_json::json!(zones), serde_json::json!(names));
    format!(
        r#"function FindProxyForURL(url, host) {{
  var zones = {zones};
  var names = {names};
  host = host.toLowerCase().replace(/\.$/, "");
  for (var i = 0; i < zones.length; i++) {{
    if (host === zones[i] || host.slice(-zones[i].length - 1) === "." + zones[i]) return "PROXY {proxy}";
  }}
  return names.indexOf(host) < 0 ? "DIRECT" : "PROXY {proxy}";
}}
"#
    )
}
