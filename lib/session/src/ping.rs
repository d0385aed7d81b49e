//! `client ping`: tries everything that a connection depends on, in order, and stops at the first failure.

use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{Client, Error};

/// The program that a ping reports: without one, every deny on a program would apply.
const PROGRAM: &str = "selvedge";

/// How long to wait for a broker.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);

/// One thing that a connection depends on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// What was tried: `broker`, `login`, `alias`, `name`, `policy`, `session`, `resolver` or `route`.
    pub step: String,
    /// True if it works.
    pub ok: bool,
    /// What was found, or what to do about a failure.
    pub detail: String,
}

impl Step {
    /// A step that has passed or failed, with the details.
    pub fn new(step: &str, outcome: Result<String, String>) -> Self {
        Self { step: step.to_owned(), ok: outcome.is_ok(), detail: outcome.unwrap_or_else(|reason| reason) }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<5} {:<9} {}", if self.ok { "ok" } else { "FAIL" }, self.step, self.detail.replace('\n', "; "))
    }
}

impl Client {
    /// Tries to reach an application. Without a port, at the first TCP port that the user may use.
    pub async fn ping(&self, host: &str, port: Option<u16>) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut note = |step: &str, outcome: Result<String, String>| {
            steps.push(Step::new(step, outcome));
            steps.last().filter(|step| step.ok).map(drop)
        };
        self.walk(host, port, &mut note).await;
        steps
    }

    async fn walk(
        &self,
        host: &str,
        port: Option<u16>,
        note: &mut (impl FnMut(&str, Result<String, String>) -> Option<()> + Send),
    ) -> Option<()> {
        let status = async { self.ready(ATTACH_TIMEOUT).await.and(self.status().await) }.await;
        let status = match status {
            Ok(status) => status,
            Err(error) => {
                if let Ok(crate::Status { is_expelled: true, last_error: Some(reason), .. }) = self.status().await {
                    return note("broker", Err(reason));
                }
                return note(
                    "broker",
                    Err(format!("{error}; if this network has a sign-in page, open it in a browser")),
                );
            }
        };
        let nearest = status.brokers.iter().filter(|broker| broker.usable).min_by_key(|broker| broker.rtt_us);
        let nearest = nearest.map(|broker| {
            let way = if broker.way.is_empty() { "directly" } else { &broker.way };
            format!("{}, {:.1} ms, {way}", broker.name, broker.rtt_us as f64 / 1_000.0)
        });
        note("broker", nearest.ok_or_else(|| "the connection to the broker was lost".to_owned()))?;
        if let Some(login) = &status.login {
            note("login", if login.is_valid() { Ok(login.to_string()) } else { Err(login.to_string()) })?;
        }
        if status.awaits_approval {
            return note("device", Err(selvedge_types::notices::AWAITS_APPROVAL.to_owned()));
        }
        let found = match self.lookup(host, false).await {
            Ok(found) => found,
            Err(Error::NoSuchName { .. }) => {
                let why = self.explanation(host, port, None).await.unwrap_or_default();
                if why.contains("does not exist") {
                    return note("name", Err(why + self.passed_on(host).await));
                }
                // Only an attempt leaves a record that an administrator can look up.
                let reason = match self.open_for(Some(PROGRAM), host, port.unwrap_or(443)).await {
                    Err(error) => error.to_string(),
                    Ok(_) => "the application has just become available: try again".to_owned(),
                };
                return note("name", Err(reason + self.passed_on(host).await));
            }
            Err(error) => return note("name", Err(error.to_string())),
        };
        if host.parse::<std::net::IpAddr>().is_err() {
            note("name", Ok(format!("`{host}` is a private name, and it resolves")))?;
        }
        let why = self.explanation(host, port, None).await.unwrap_or_else(|error| error.to_string());
        let advice = if port.is_none() { "; to try another port, write HOST:PORT" } else { "" };
        let port = match port.or(found.port) {
            // A client that runs in another process tells the port only together with the number.
            None if self.own().is_err() => self.lookup(host, true).await.ok().and_then(|found| found.port),
            port => port,
        };
        let Some(port) = port else {
            let is_usable = why.starts_with("you may use port");
            return note(
                "policy",
                if is_usable { Ok(format!("{why}; to try a TCP port, write HOST:PORT")) } else { Err(why) },
            );
        };
        let begun = Instant::now();
        match self.open_for(Some(PROGRAM), host, port).await {
            Ok(tunnel) => {
                let took_ms = begun.elapsed().as_secs_f64() * 1_000.0;
                tunnel.close().await;
                note("policy", Ok(why))?;
                note("session", Ok(format!("port {port} accepted a connection after {took_ms:.1} ms")))
            }
            Err(Error::NoSuchName { denial, help, .. }) => note(
                "policy",
                Err(format!(
                    "port {port} is not available to you; an administrator can look up denial ID {}{}",
                    selvedge_types::denial::short(&denial),
                    crate::error::help_text(help.as_deref())
                )),
            ),
            Err(
                error @ (Error::Posture { .. } | Error::Approval { .. } | Error::Reauthenticate | Error::StepUp { .. }),
            ) => note("policy", Err(error.to_string())),
            Err(error) => {
                note("policy", Ok(why))?;
                note("session", Err(format!("port {port}: {error}{advice}")))
            }
        }
    }
}
