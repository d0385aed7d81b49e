//! A client's state, as shown to its user.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use selvedge_link::clock;
use selvedge_link::streams::LinkStatus;
use selvedge_link::updates::UpdateNotice;
use selvedge_proto::control::{Branding, Zones};
use selvedge_types::span;
use serde::{Deserialize, Serialize};

use crate::local::Guest;
use crate::source::Own;
use crate::{Client, Error, Login, Setup, Source, refusals};

/// A client's state, as shown to its user.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The SPIFFE ID in its certificate.
    pub id: String,
    /// The brokers it is attached to.
    pub brokers: Vec<LinkStatus>,
    /// Names of those that have refused it a session for load within the last minute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overloaded: Vec<String>,
    /// The private zones; `None` if no broker has ever sent them.
    pub zones: Option<Vec<String>>,
    /// The zones, names and networks are from before the client's start, and may be out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remembered: bool,
    /// Those of the zones that are set to `pass`.
    #[serde(default)]
    pub pass: Vec<String>,
    /// Names that the user may currently reach, outside the zones or in those that are set to `pass`.
    pub names: Vec<String>,
    /// The same for wildcards, without `*.`.
    #[serde(default)]
    pub wildcards: Vec<String>,
    /// Networks that the user may currently reach.
    #[serde(default)]
    pub networks: Vec<String>,
    /// Those of `names` and `wildcards` that are on the internet, the latter with `*.`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub internet: Vec<String>,
    /// Hosts of the sign-in pages, which are reached directly even if `internet` or an exit has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sign_in_hosts: Vec<String>,
    /// The exits that the user may choose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exits: Vec<ExitStatus>,
    /// Those of the zones in which names without a dot are looked for.
    #[serde(default)]
    pub search: Vec<String>,
    /// When the certificate expires, in milliseconds of Unix time.
    pub certificate_expires_ms: u64,
    /// How far this machine's clock is at least behind cluster time, if it is known to be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_behind_ms: Option<u64>,
    /// The user's login; `None` for workloads.
    #[serde(default)]
    pub login: Option<Login>,
    /// What this device has reported about itself; `None` until a broker has confirmed it.
    #[serde(default)]
    pub facts: Option<BTreeMap<String, String>>,
    /// Why the last attempt to attach failed.
    pub last_error: Option<String>,
    /// Brokers can be reached, but this device was revoked, disabled or put on hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_expelled: bool,
    /// The device has no access until an administrator approves it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_approval: bool,
    /// Brokers refuse this device until it is enrolled again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_enrol: bool,
    /// What `client up` has set up; `None` unless it runs with this identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<Setup>,
    /// The organisation; `None` if the cluster has none, or no broker has sent it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub organisation: Option<Branding>,
    /// A newer version that this client will not install by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateNotice>,
}

/// An exit that a user may choose.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExitStatus {
    /// Name of its connector group.
    pub group: String,
    /// The audit log has the hosts of allowed connections.
    pub records_destinations: bool,
}

impl From<&selvedge_proto::control::Exit> for ExitStatus {
    fn from(exit: &selvedge_proto::control::Exit) -> Self {
        Self { group: exit.group.clone(), records_destinations: exit.records_destinations }
    }
}

impl ExitStatus {
    /// What its users are told about the audit log.
    pub fn privacy(&self) -> &'static str {
        if self.records_destinations {
            "your organisation records every site that you visit"
        } else {
            "your organisation records blocked sites, but not the others that you visit"
        }
    }
}

impl Status {
    /// What a broker has said about names; none until one has.
    pub fn known(self) -> Option<Zones> {
        let Self { zones, names, pass, wildcards, networks, search, internet, sign_in_hosts, .. } = self;
        Some(Zones {
            zones: zones?,
            names,
            pass,
            wildcards,
            networks,
            search,
            internet,
            sign_in_hosts,
            ..Zones::default()
        })
    }

    /// What to tell the user if none of the attached brokers has a quorum.
    pub fn outage_notice(&self) -> Option<String> {
        let is_outage = !self.brokers.is_empty() && self.brokers.iter().all(|broker| broker.no_quorum);
        let consequence = match self.brokers.iter().filter_map(|broker| broker.offline_ms).max() {
            Some(left_ms) => format!("only applications with offline access work, for at most {}", span(left_ms)),
            None => "sessions are paused or refused".to_owned(),
        };
        is_outage.then(|| format!("the brokers have no quorum, so {consequence}: tell your administrator"))
    }

    /// What to tell the user if brokers have recently refused sessions for load.
    pub(crate) fn overload_notice(&self) -> Option<String> {
        let advice = "tell your administrator if it keeps happening";
        let brokers = (!self.overloaded.is_empty()).then(|| self.overloaded.join(", "))?;
        Some(format!("overloaded brokers ({brokers}) refused new sessions in the last minute: {advice}"))
    }

    /// Fills in what was known earlier, if no broker has said anything yet.
    fn or_zones(self, earlier: Option<Zones>) -> Self {
        match earlier.filter(|_| self.zones.is_none()) {
            Some(Zones { zones, names, pass, wildcards, networks, search, internet, sign_in_hosts, .. }) => {
                Self { zones: Some(zones), names, pass, wildcards, networks, search, internet, sign_in_hosts, ..self }
            }
            None => self,
        }
    }
}

impl Client {
    /// Returns the client's current state.
    pub async fn status(&self) -> Result<Status, Error> {
        let by_own = |own: Arc<Own>| async move {
            if !own.links.usable().is_empty() {
                own.told().await;
            }
            Ok(own.status())
        };
        self.ask(by_own, |guest| self.borrowed_status(guest)).await
    }

    /// The same without waiting for what a broker has yet to send.
    pub async fn status_now(&self) -> Result<Status, Error> {
        self.ask(|own| async move { Ok(own.status()) }, |guest| self.borrowed_status(guest)).await
    }

    async fn borrowed_status(&self, guest: Guest) -> Result<Status, Error> {
        let status = guest.status().await?;
        let mut borrowed = self.0.borrowed_zones.lock();
        *borrowed = status.clone().known().or(borrowed.take());
        Ok(status.or_zones(borrowed.clone()))
    }

    /// What brokers have refused lately.
    pub async fn refusals(&self) -> Result<Vec<refusals::Refusal>, Error> {
        match self.source().await? {
            Source::Own(own) => Ok(own.refusals.all()),
            Source::Guest => self.guest().await?.refusals().await,
        }
    }

    /// Returns the current state, with the private zones if they arrive in time.
    pub async fn zones(&self) -> Result<Status, Error> {
        if let Source::Own(own) = self.source().await? {
            own.told().await;
        }
        self.status().await
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "id           {}", self.id)?;
        let left_ms = self.certificate_expires_ms.saturating_sub(clock::unix_ms());
        writeln!(f, "certificate  expires in {}", span(left_ms))?;
        if let Some(behind_ms) = self.clock_behind_ms {
            let by = span(behind_ms);
            writeln!(f, "clock        at least {by} behind cluster time: check this machine's date and time")?;
        }
        if let Some(login) = &self.login {
            writeln!(f, "login        {login}")?;
        }
        if self.awaits_approval {
            writeln!(f, "approval     {}", selvedge_types::notices::AWAITS_APPROVAL)?;
        }
        if let Some(facts) = self.facts.as_ref().filter(|facts| !facts.is_empty()) {
            let facts: Vec<_> = facts.iter().map(|(name, value)| format!("{name}: {value}")).collect();
            writeln!(f, "device       {}", facts.join(", "))?;
        }
        if let Some(organisation) = &self.organisation {
            writeln!(f, "organisation {}", organisation.name)?;
            if !organisation.help.is_empty() {
                writeln!(f, "help         {}", organisation.help)?;
            }
        }
        if let Some(update) = &self.update {
            writeln!(f, "update       version {} is available: {}", update.version, update.url)?;
        }
        match &self.zones {
            Some(zones) if self.is_remembered => {
                writeln!(f, "zones        {} (from the last connection)", zones.join(" "))?;
            }
            Some(zones) => writeln!(f, "zones        {}", zones.join(" "))?,
            None => writeln!(f, "zones        not received yet")?,
        }
        if !self.pass.is_empty() {
            writeln!(f, "pass         {} (inaccessible names fall back to system DNS)", self.pass.join(" "))?;
        }
        if !self.names.is_empty() {
            writeln!(f, "names        {}", self.names.join(" "))?;
        }
        let wildcards: Vec<String> = self.wildcards.iter().map(|domain| format!("*.{domain}")).collect();
        for (label, list) in [
            ("wildcards", &wildcards),
            ("internet", &self.internet),
            ("networks", &self.networks),
            ("search", &self.search),
        ] {
            if !list.is_empty() {
                writeln!(f, "{label:<12} {}", list.join(" "))?;
            }
        }
        for exit in &self.exits {
            let is_on = self
                .machine
                .as_ref()
                .is_some_and(|setup| setup.exit.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(&exit.group)));
            writeln!(
                f,
                "exit         {} ({}): {}",
                exit.group,
                if is_on { "in use" } else { "available" },
                exit.privacy()
            )?;
        }
        for broker in &self.brokers {
            let rtt_ms = broker.rtt_us as f64 / 1_000.0;
            let state = match (broker.no_quorum, broker.usable) {
                (true, _) if broker.offline_ms.is_some() => "no quorum, offline access",
                (true, _) => "no quorum",
                (false, true) => "connected",
                (false, false) => "draining",
            };
            let way = if broker.way.is_empty() { String::new() } else { format!(", {}", broker.way) };
            writeln!(
                f,
                "broker       {} ({}) {} {state}, {rtt_ms:.1} ms{way}",
                broker.name, broker.region, broker.edge
            )?;
        }
        if self.brokers.is_empty() {
            let reason = self.last_error.as_deref().unwrap_or("not connected yet");
            writeln!(f, "broker       none: {reason}")?;
        }
        if let Some(notice) = self.outage_notice() {
            writeln!(f, "outage       {notice}")?;
        }
        if let Some(notice) = self.overload_notice() {
            writeln!(f, "load         {notice}")?;
        }
        self.machine.iter().try_for_each(|setup| setup.fmt(f))
    }
}
