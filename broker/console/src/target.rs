//! Targets that users type or paste: a host, `host:port`, `host:port/udp` or a URL.

use std::fmt;

use selvedge_broker_web::Context;
use selvedge_broker_web::api::health::segment_of;
use selvedge_domain::name::Host;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::Endpoint;
use selvedge_domain::words::{InvalidTarget, host_and_port};

/// A parsed target. It is displayed as `host:port`, like the targets of sessions and access requests.
pub(super) struct Target {
    /// In canonical form.
    pub host: String,
    pub port: Option<u16>,
    pub is_udp: bool,
}

impl Target {
    pub fn parse(text: &str) -> Result<Self, InvalidTarget> {
        let (host, port) = host_and_port(text)?;
        let host = Host::parse(&host).map_or(host, |canonical| canonical.to_string());
        Ok(Self { host, port, is_udp: !text.contains("://") && text.trim_end().ends_with("/udp") })
    }

    /// Parses the text of a search box, which may also be a name. Names of applications never contain a colon.
    pub fn in_search(text: &str) -> Option<Self> {
        Self::parse(text).ok().filter(|_| text.contains(':'))
    }

    /// The names of the applications that a search finds by their wildcards and networks too, the most specific first.
    /// Without a port, any port matches. The caller checks that the visitor may list applications.
    pub fn applications_for(text: &str, context: &Context) -> Vec<String> {
        let Ok(target) = Self::parse(text) else { return Vec::new() };
        let (None, Ok(host)) = (target.port, Host::parse(&target.host)) else {
            return Vec::from_iter(target.application(context));
        };
        let indexes = context.decider.indexes(&context.cluster.state());
        let considered = indexes.segments.considered(&Endpoint { host, port: 1, transport: Transport::Tcp });
        considered.into_iter().map(|it| it.name).collect()
    }

    /// The name of the most specific matching application. The caller checks that the visitor may list applications.
    pub fn application(&self, context: &Context) -> Option<String> {
        let indexes = context.decider.indexes(&context.cluster.state());
        segment_of(&indexes.segments, &format!("{}:{}", self.host, self.port?)).map(|matched| matched.name)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => write!(f, "{}:{port}{}", self.host, if self.is_udp { "/udp" } else { "" }),
            None => f.write_str(&self.host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_tell_targets_from_names() {
        for (text, expected) in [
            ("https://Wiki.Internal/udp", Some("wiki.internal:443")),
            (" dns.internal:53/udp ", Some("dns.internal:53/udp")),
            ("http://[fd00::1]/", Some("fd00::1:80")),
            ("ann@example.com", None),
            ("sales/crm", None),
            (":443", None),
        ] {
            assert_eq!(Target::in_search(text).map(|target| target.to_string()).as_deref(), expected, "{text}");
        }
    }
}
