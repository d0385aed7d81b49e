//! This broker's own certificate: renewed with a new key after a third of its lifetime, and used from the next
//! handshake on.
//!
//! An issuer signs its own certificate; any other broker asks an issuer at its web listener, as an end does whose
//! certificate has expired. A broker that was down for longer than its certificate lasts renews it before anything
//! else: until then, no other broker accepts what it presents.
//!
//! A change of the certificate authority is also a reason to renew: the request tells the cluster what this broker knows.
//!
//! **Invariant:** the file is replaced before the new certificate is presented.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use selvedge_cluster::{Cluster, ProposeError};
use selvedge_domain::command::{CertificateIssued, Subject};
use selvedge_domain::rows::{Broker, BrokerRole, Certificate};
use selvedge_domain::{Asker, Body, RejectedCode, State};
use selvedge_proto::identity::{self, Anchors, Kind, Standing};
use selvedge_proto::renewal::{self, Renewed};
use selvedge_proto::tls::{self, Identity, Renewable, TimeSource};
use selvedge_proto::{https, jobs};

use crate::issuer::{self, Issuer};

/// Seconds until the certificate that this broker presents expires; negative once it has expired.
pub const CERTIFICATE_LEFT_SECONDS: &str = "selvedge_broker_certificate_left_seconds";
/// Renewals of this broker's certificate, by outcome (`done`, `failed`).
pub const CERTIFICATE_RENEWALS_TOTAL: &str = "selvedge_broker_certificate_renewals_total";

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait for a state that includes everything committed before.
const FRESH_WAIT: Duration = Duration::from_secs(5);
/// Code of a broker whose certificate has expired and could not be renewed.
const ENDED: &str = "SE0401";

/// Why the certificate could not be renewed.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("certificate authority (CA) error")]
    Issuer(#[from] issuer::Error),
    #[error("TLS error")]
    Tls(#[from] tls::Error),
    #[error("identity error")]
    Identity(#[from] identity::Error),
    #[error("cannot record the certificate in the Raft log: {0}")]
    Propose(#[from] ProposeError),
    #[error("{0}")]
    Asked(String),
}

/// Renews one broker's certificate.
#[derive(Clone)]
pub(super) struct Renewal {
    pub cluster: Cluster,
    pub issuer: Option<Arc<Issuer>>,
    pub anchors: Arc<Anchors>,
    /// The identity that this broker presents.
    pub own: Renewable,
    /// The same with the chain for callers that identify the web listener by a pin.
    pub pinned: Renewable,
    /// Where it is stored.
    pub path: PathBuf,
    /// Host name in the certificate.
    pub host: String,
    pub time: TimeSource,
}

impl Renewal {
    /// Keeps the certificate valid. Never returns.
    pub async fn run(self) {
        describe_gauge!(CERTIFICATE_LEFT_SECONDS, "seconds until this broker's certificate expires");
        describe_counter!(CERTIFICATE_RENEWALS_TOTAL, "renewals of this broker's certificate, by outcome");
        let mut changes = self.anchors.changes();
        loop {
            let lacked_keys = self.lacks_signing_keys();
            let wait = match self.step().await {
                Ok(()) => CHECK_INTERVAL,
                Err(error) => {
                    self.failed(&error);
                    RETRY_INTERVAL
                }
            };
            tokio::select! {
                () = jobs::pause(wait) => {}
                Ok(()) = changes.changed() => {}
                () = self.signing_keys_received(), if lacked_keys => {}
            }
        }
    }

    fn lacks_signing_keys(&self) -> bool {
        self.issuer.as_ref().is_some_and(|issuer| !issuer.holds(self.anchors.signing_serial()))
    }

    /// In an emergency rotation the keys follow the history, and no machine accepts this broker until it has renewed.
    async fn signing_keys_received(&self) {
        while self.lacks_signing_keys() {
            tokio::time::sleep(CHECK_INTERVAL / 4).await;
        }
    }

    fn failed(&self, error: &Error) {
        counter!(CERTIFICATE_RENEWALS_TOTAL, "outcome" => "failed").increment(1);
        let error = error as &dyn std::error::Error;
        if self.left_ms().is_ok_and(|left_ms| left_ms <= 0) {
            tracing::error!(
                code = ENDED,
                error,
                "this broker's certificate has expired and cannot be renewed; retrying"
            );
        } else {
            tracing::warn!(error, "cannot renew this broker's certificate; retrying");
        }
    }

    fn left_ms(&self) -> Result<i64, identity::Error> {
        let (_, end_ms) = self.own.now().validity_ms()?;
        Ok(end_ms.cast_signed() - (self.time)().cast_signed())
    }

    async fn step(&self) -> Result<(), Error> {
        let left_ms = self.left_ms()?;
        gauge!(CERTIFICATE_LEFT_SECONDS).set(left_ms as f64 / 1_000.0);
        let (begin_ms, _) = self.own.now().validity_ms()?;
        // A certificate that is not valid yet was issued while this machine's clock was wrong, at its start.
        let is_fresh = (begin_ms..self.own.now().renewal_due_ms()?).contains(&(self.time)());
        if is_fresh && !self.is_outdated()? && !self.is_unlogged().await? {
            return self.record().await;
        }
        let issuer = self.issuer.as_ref().filter(|issuer| issuer.holds(self.anchors.signing_serial()));
        let is_valid = left_ms > 0 && begin_ms <= (self.time)();
        // Under a dropped authority, the others accept only a recorded key, and after an emergency only a confirmed one.
        // So the key stays if the log cannot record a new one, and during a rotation, which an emergency may interrupt.
        let is_compromised = self.anchors.standing(self.own.now().peer()?.authority) == Standing::Compromised;
        let keeps_key = (issuer.is_some() && !is_valid) || (is_fresh && !is_compromised);
        let key = if keeps_key { self.own.now().key_pem() } else { tls::new_key_and_csr()?.0 };
        let csr = tls::csr_knowing(&key, self.known_authority())?;
        let chain_pem = match issuer {
            Some(issuer) => self.sign(issuer, &csr, is_valid).await?,
            None => self.ask(csr).await?,
        };
        let new = Identity::from_pem(&format!("{chain_pem}{}", *key))?;
        // This machine's clock may be behind until it has heard from a leader.
        let (begin_ms, _) = new.validity_ms()?;
        identity::peer(new.chain(), &self.anchors, &[Kind::Broker], begin_ms.max((self.time)()))?;
        let (path, file) = (self.path.clone(), new.clone());
        let saved = tokio::task::spawn_blocking(move || file.save(&path)).await;
        saved.map_err(|error| Error::Asked(error.to_string()))??;
        self.pinned.replace(issuer::pinned(&new, &self.anchors)?);
        self.own.replace(new);
        counter!(CERTIFICATE_RENEWALS_TOTAL, "outcome" => "done").increment(1);
        tracing::info!("renewed this broker's certificate");
        self.record().await
    }

    /// Returns true if the authorities have changed since the certificate was issued.
    fn is_outdated(&self) -> Result<bool, Error> {
        let Some(history) = self.anchors.authorities() else { return Ok(false) };
        let peer = self.own.now().peer()?;
        let state = self.cluster.state();
        let is_behind = |row: Certificate| {
            // After a rewind of cluster time, no new certificate would be later than the revision.
            let is_revised = row.issued_ms < history.revision_ms && history.revision_ms <= (self.time)();
            is_revised || row.knows.unwrap_or(0) < self.known_authority()
        };
        let row = state.row::<Certificate>(peer.serial.as_bytes()).filter(|_| state.ca_revision() > 0);
        Ok(peer.authority != history.signing().serial || row.is_some_and(is_behind))
    }

    /// The newest authority that this broker is ready for. An issuer is not ready without the keys.
    fn known_authority(&self) -> u64 {
        let newest = self.anchors.newest_serial();
        let lacks_keys = self.anchors.trusts(newest) && self.issuer.as_ref().is_some_and(|it| !it.holds(newest));
        if lacks_keys { 0 } else { newest }
    }

    /// Signs a certificate. The log records it first, unless no other broker would accept this broker's current
    /// certificate.
    async fn sign(&self, issuer: &Issuer, csr: &[u8], log_first: bool) -> Result<String, Error> {
        let node = self.cluster.node();
        let hosts = std::slice::from_ref(&self.host);
        let issued = issuer.issue_broker(&node.to_string(), hosts, csr, (self.time)())?;
        if log_first {
            let replaces = self.own.now().peer()?.serial;
            let command = issued.command(Subject::Broker(node), Some(&replaces));
            self.cluster.propose(Asker::BROKER, command, None).await?;
        }
        Ok(issued.chain_pem)
    }

    async fn ask(&self, csr: Vec<u8>) -> Result<String, Error> {
        let request = renewal::Renewal::new(&self.own.now(), csr)?;
        let body = serde_json::to_string(&request).map_err(|error| Error::Asked(error.to_string()))?;
        let state = self.cluster.state();
        let others = state.rows::<Broker>().filter(|broker| !broker.removed && broker.node != self.cluster.node());
        let mut why = "no other broker has the `issuer` role".to_owned();
        for issuer in others.filter(|broker| broker.has(BrokerRole::Issuer) && !broker.web.is_empty()) {
            match https::post(&issuer.web, self.anchors.pin(), &self.time, renewal::PATH, &body).await {
                Ok((201, answer)) => match serde_json::from_slice::<Renewed>(&answer) {
                    Ok(renewed) => return Ok(renewed.chain_pem),
                    Err(error) => why = format!("`{}`: {error}", issuer.name),
                },
                Ok((status, answer)) => {
                    why = format!("`{}` refused ({status}): {}", issuer.name, String::from_utf8_lossy(&answer));
                }
                Err(error) => why = format!("`{}`: {error}", issuer.name),
            }
        }
        Err(Error::Asked(why))
    }

    fn is_known(&self, state: &State) -> Result<bool, Error> {
        Ok(state.row::<Certificate>(self.own.now().peer()?.serial.as_bytes()).is_some())
    }

    /// Returns true if an issuer signed this certificate without a majority, so that the log has no record of it.
    async fn is_unlogged(&self) -> Result<bool, Error> {
        if self.issuer.is_some() || self.is_known(&self.cluster.state())? {
            return Ok(false);
        }
        // This broker may be behind, or there is no majority yet.
        let Ok(state) = self.cluster.linearizable(FRESH_WAIT).await else { return Ok(false) };
        Ok(state.broker(self.cluster.node()).is_some() && !self.is_known(&state)?)
    }

    /// Records a certificate that this broker signed for itself while the log was unavailable: before there was a
    /// cluster, or after the previous certificate had expired.
    async fn record(&self) -> Result<(), Error> {
        let (node, state) = (self.cluster.node(), self.cluster.state());
        if self.issuer.is_none() || self.is_known(&state)? || state.broker(node).is_none() {
            return Ok(());
        }
        let peer = self.own.now().peer()?;
        let issued = CertificateIssued {
            serial: peer.serial,
            subject: peer.id.to_string(),
            key_sha256: peer.spki_sha256.to_vec(),
            not_after_ms: peer.not_after_ms,
            of: Some(Subject::Broker(node)),
            authority: peer.authority,
            knows: Some(self.known_authority()),
            replaces: String::new(),
        };
        match self.cluster.propose(Asker::BROKER, Body::CertificateIssued(issued), None).await {
            // It is already recorded, and this broker was behind.
            Err(ProposeError::Refused(refused)) if refused.code == RejectedCode::Conflict => Ok(()),
            other => Ok(other.map(drop)?),
        }
    }
}
