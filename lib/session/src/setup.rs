//! The part of a client's status that is about `client up`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// What `client up` has set up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// Name of the network device.
    pub device: String,
    /// IPv4 addresses for private names.
    pub pool: String,
    /// How programs are made to ask this client; `None` while they are not.
    pub resolver: Option<String>,
    /// The machine's other name servers.
    pub name_servers: Vec<IpAddr>,
    /// The machine is on a trusted network, so applications are reached directly.
    pub trusted: bool,
    /// Why programs may not find private names.
    pub problem: Option<String>,
    /// Addresses that the user may reach, but that stay as they are: this machine's own networks, its name servers and routers, the
    /// brokers and the proxy.
    #[serde(default)]
    pub not_routed: Vec<String>,
    /// The name of its profile; `None` for the default one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// The names and networks that another profile has too, and which profile gets them.
    #[serde(default)]
    pub overlaps: Vec<String>,
    /// No broker is connected.
    #[serde(default)]
    pub offline: bool,
    /// The sign-in has ended, or brokers refuse this device.
    #[serde(default)]
    pub unauthorised: bool,
    /// The local network's sign-in pages, which are reached directly although their addresses are routed.
    #[serde(default)]
    pub bypassed: Vec<SocketAddr>,
    /// The connector group through which all other traffic goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<String>,
    /// Why the exit does not work, so that the internet is blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_problem: Option<String>,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match (&self.resolver, self.trusted) {
            (_, true) => "on a trusted network: applications are reached directly".to_owned(),
            _ if self.unauthorised => {
                "private names and networks do not work: not signed in, or access was revoked".to_owned()
            }
            (Some(_), _) if self.offline => "private names and networks do not work: no broker is connected".to_owned(),
            (Some(how), _) => format!("private names work in every program, through {how}"),
            (None, _) => "private names do not work yet".to_owned(),
        };
        writeln!(f, "client up    {state}")?;
        self.profile.iter().try_for_each(|name| writeln!(f, "profile      {name}"))?;
        writeln!(f, "addresses    {} on {}", self.pool, self.device)?;
        let servers: Vec<String> = self.name_servers.iter().map(IpAddr::to_string).collect();
        writeln!(
            f,
            "public DNS   {}",
            if servers.is_empty() { "no DNS server".to_owned() } else { servers.join(" ") }
        )?;
        if !self.not_routed.is_empty() {
            writeln!(f, "not routed   {} (needed for this machine's own connectivity)", self.not_routed.join(" "))?;
        }
        for page in &self.bypassed {
            writeln!(f, "bypassed     {page} (this network's sign-in page, until a broker is connected)")?;
        }
        if self.offline && self.resolver.is_some() {
            writeln!(f, "hint         if this network's sign-in page does not open, use `client bypass URL`")?;
        }
        self.exit_problem.iter().try_for_each(|problem| writeln!(f, "blocked      {problem}"))?;
        self.overlaps.iter().try_for_each(|overlap| writeln!(f, "overlap      {overlap}"))?;
        self.problem.iter().try_for_each(|problem| writeln!(f, "problem      {problem}"))
    }
}
