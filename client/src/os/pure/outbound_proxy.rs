//! Chooses the proxy for the client's own connections from what Windows and macOS report.
//!
//! **Source** Microsoft's `WINHTTP_PROXY_INFO`, and the output of `scutil --proxy`.

/// The proxy for HTTPS in a list such as `proxy:3128` or `http=one:80;https=other:80`.
pub(crate) fn of_windows(servers: &str, exceptions: &str, address: &str) -> Option<String> {
    let entries = || servers.split([';', ' ']).filter(|entry| !entry.is_empty());
    let server = entries().find_map(|entry| entry.strip_prefix("https="));
    let server = server.or_else(|| entries().find(|entry| !entry.contains('=')))?;
    (!exceptions.split([';', ' ']).any(|pattern| exempts(pattern, address))).then(|| server.to_owned())
}

/// The secure web proxy in the output of `scutil --proxy`.
pub(crate) fn of_macos(output: &str, address: &str) -> Option<String> {
    // Lines with a deeper indentation are about single interfaces.
    let value = |name: &str| output.lines().find_map(|line| line.strip_prefix(format!("  {name} : ").as_str()));
    let list = output.lines().skip_while(|line| !line.starts_with("  ExceptionsList : ")).skip(1);
    let is_exempt = list.map_while(|line| line.split_once(" : ")).any(|(_, pattern)| exempts(pattern, address));
    if is_exempt || value("HTTPSEnable")? != "1" {
        return None;
    }
    let host = value("HTTPSProxy")?;
    let port = value("HTTPSPort")?;
    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// A pattern that is not understood exempts nothing, which costs little: direct connections are tried first anyway.
fn exempts(pattern: &str, address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_ascii_lowercase();
    let pattern = pattern.to_ascii_lowercase();
    match pattern.split_once('*') {
        Some((start, end)) => host.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None if pattern == "<local>" => !host.contains(['.', ':']),
        None => pattern == host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_uses_the_proxy_for_https_except_for_exempt_hosts() {
        for (servers, expected) in [
            ("one:1; other:2", Some("one:1")),
            ("http=one:1;https=other:2", Some("other:2")),
            ("http=one:1;socks=other:2", None),
            ("", None),
        ] {
            assert_eq!(of_windows(servers, "", "access.test:443").as_deref(), expected, "{servers}");
        }
        let proxy = |address| of_windows("one:1", "*.Corp.test;10.*; exact.test;<local>", address);
        for exempt in ["a.corp.test:443", "10.1.2.3:443", "exact.test:443", "broker:443"] {
            assert_eq!(proxy(exempt), None, "{exempt}");
        }
        for other in ["acorp.test:443", "110.1.2.3:443", "a.exact.test:443", "[2001:db8::1]:443"] {
            assert!(proxy(other).is_some(), "{other}");
        }
    }

    #[test]
    fn macos_uses_the_secure_web_proxy_while_it_is_enabled() {
        let output = "<dictionary> {
  ExceptionsList : <array> {
    0 : *.local
    1 : 169.254/16
  }
  HTTPSEnable : 1
  HTTPSPort : 3128
  HTTPSProxy : proxy.test
}";
        assert_eq!(of_macos(output, "access.test:443").as_deref(), Some("proxy.test:3128"));
        assert_eq!(of_macos(output, "broker.local:443"), None);
        assert_eq!(of_macos(&output.replace("Enable : 1", "Enable : 0"), "access.test:443"), None);
        assert_eq!(of_macos("", "access.test:443"), None);
    }
}
