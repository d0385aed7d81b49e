//! The issuer's part in a rotation: it signs what is to be proposed, and follows what was committed.
//!
//! **Invariant:** only the log erases keys. A history from elsewhere may have been signed by a thief.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use selvedge_domain::command::{CaStep, ChangeCa};
use selvedge_domain::rows::{Broker, Ca, CaAuthority};
use selvedge_domain::{Body, State};
use selvedge_proto::identity::{Authorities, Authority, History, Phase, Role};

use super::keys::{Keys, Signer};
use super::{Error, Issuer, Signers, Successor, external};
use crate::secrets::SealingKey;

/// Parses the history that the log holds.
pub fn history(ca: &Ca) -> Result<Authorities, Error> {
    Ok(Authorities::from_bytes(&ca.document)?)
}

impl Issuer {
    /// Returns true if this issuer has the keys of an authority.
    pub fn holds(&self, serial: u64) -> bool {
        self.signers.read().contains_key(&serial)
    }

    /// A number that changes whenever keys or certificates may have changed.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// The request (PEM) with which another CA can certify one of the intermediates.
    pub fn csr(&self, serial: u64, role: Role) -> Result<String, Error> {
        let signer = self.signer(serial)?;
        external::request(signer.authority.certificate(role), &signer.keys.pair(role)?)
    }

    /// Returns the row and the history that introduce a successor. The keys are sealed for the issuers among `brokers`.
    ///
    /// **Errors**: [`Error::Successor`], [`Error::History`], [`Error::NoKeys`].
    pub fn start(
        &self,
        history: &Authorities,
        successor: Successor,
        brokers: &[Broker],
        now_ms: u64,
    ) -> Result<(CaAuthority, Authorities), Error> {
        let Successor { mut authority, keys } = successor;
        if !keys.belong_to(&authority) {
            return Err(Error::Successor("a key does not match its certificate"));
        }
        if authority.not_after_ms() <= now_ms {
            return Err(Error::Successor("it has already expired; check the clock of the machine that created it"));
        }
        let row = CaAuthority { shares: keys.shares(brokers)?, ..row_of(&authority) };
        if row.shares.is_empty() {
            return Err(Error::Successor("no issuer has published a key for secret encryption; run `selvedge doctor`"));
        }
        if authority.compromised_since_ms().is_some() {
            authority.link = None;
            let draft = history.followed_by(authority.clone()).map_err(Error::History)?;
            return Ok((row, sign(draft, &Signer::new(authority, keys, None)?)?));
        }
        let predecessor = self.signer(history.established().serial)?;
        authority.link = Some(predecessor.intermediate(Role::Brokers).link(authority.certificate(Role::Brokers))?);
        Ok((row, self.sign_history(history.followed_by(authority).map_err(Error::History)?)?))
    }

    /// Returns the history in its next phase.
    ///
    /// **Errors**: [`Error::History`], [`Error::NoKeys`].
    pub fn advance(&self, history: &Authorities, phase: Phase) -> Result<Authorities, Error> {
        self.sign_history(history.in_phase(phase).map_err(Error::History)?)
    }

    /// Returns the row and the history with the certificates from [`RootKey::renew`](super::RootKey::renew).
    ///
    /// **Errors**: [`Error::Successor`], [`Error::History`], [`Error::NoKeys`].
    pub fn renew(
        &self,
        history: &Authorities,
        renewed: &Authority,
        now_ms: u64,
    ) -> Result<(CaAuthority, Authorities), Error> {
        let certificates = renewed.renewed.clone().ok_or(Error::Successor("it has no renewed certificates"))?;
        let draft = history.renewed(renewed.serial, certificates, now_ms).map_err(Error::History)?;
        // A history with an earlier expiry counts as older, so nobody would take it over.
        let expires_ms_min = history.find(renewed.serial).map_or(now_ms, |old| old.not_after_ms().max(now_ms));
        let row = draft.find(renewed.serial).map(row_of).filter(|row| row.own_expires_ms >= expires_ms_min);
        let row =
            row.ok_or(Error::Successor("it expires too early; check the clock of the machine that renewed it"))?;
        Ok((row, self.sign_history(draft)?))
    }

    /// Signs a history with the authority that signs in its phase.
    ///
    /// **Errors**: [`Error::History`], [`Error::NoKeys`].
    pub fn sign_history(&self, draft: History) -> Result<Authorities, Error> {
        let signer = self.signer(draft.signing().serial)?;
        sign(draft, &signer)
    }

    /// The command that publishes the first authority, or passes keys on to issuers that lack them, if one is due.
    pub fn upkeep(&self, state: &State) -> Result<Option<Body>, Error> {
        let command =
            |step, document| Body::ChangeCa(ChangeCa { expect_revision: 0, document, force: false, step: Some(step) });
        let Some(ca) = state.ca() else {
            let history = match self.anchors.authorities() {
                Some(history) => history,
                None => {
                    self.sign_history(History::first(self.anchors.cluster_id(), self.signer(0)?.authority.clone()))?
                }
            };
            let publish = || command(CaStep::Publish(row_of(history.established())), history.to_bytes());
            return Ok(history.phase.is_over().then(publish));
        };
        // Every issuer received the keys of the first authority when it joined.
        for row in ca.trusted().filter(|row| row.serial != 0 && self.holds(row.serial)) {
            let shares = self.signer(row.serial)?.keys.shares(&row.lacking(state))?;
            if !shares.is_empty() {
                let shared = CaAuthority { serial: row.serial, shares, ..CaAuthority::default() };
                return Ok(Some(command(CaStep::Share(shared), Vec::new())));
            }
        }
        Ok(None)
    }

    /// Takes over the log's history, imported certificates, and the keys that are sealed for `own`. Erases the keys of
    /// dropped authorities. A later history than the log's stays in force. Blocks.
    ///
    /// **Durability**: on disk when it returns. If the file cannot be written, the change is in force nevertheless.
    pub fn follow(&self, ca: &Ca, own: Option<&SealingKey>) -> Result<(), Error> {
        let shares = ca.trusted().flat_map(|row| &row.shares);
        let received = shares.filter_map(|share| Keys::from_share(share, own?));
        self.take_over(&history(ca)?, received.collect(), Some(ca))
    }

    /// [`Issuer::follow`] for a trusted history that is not in a log.
    pub fn adopt(&self, history: &Authorities, keys: Option<Keys>) -> Result<(), Error> {
        self.take_over(history, keys.into_iter().collect(), None)
    }

    fn take_over(&self, history: &Authorities, mut keys: Vec<Keys>, ca: Option<&Ca>) -> Result<(), Error> {
        let mut file = self.file.lock();
        keys.extend(self.signers.read().values().map(|signer| signer.keys.clone()));
        let later = self.anchors.authorities().filter(|held| held.order() > history.order());
        let mut signers = Signers::new();
        for authority in history.trusted().into_iter().chain(later.iter().flat_map(|later| later.trusted())) {
            let Some(keys) = keys.iter().find(|keys| keys.belong_to(authority)) else { continue };
            let imported = ca.and_then(|ca| ca.authority(authority.serial)?.imported.as_ref());
            signers.insert(authority.serial, Arc::new(Signer::new(authority.clone(), keys.clone(), imported)?));
        }
        // New keys first, so that the signing authority always has its keys.
        self.signers.write().extend(signers.clone());
        if later.is_none() {
            self.anchors.set(history)?;
        }
        *self.signers.write() = signers;
        self.revision.fetch_add(1, Ordering::Release);
        file.replace(&self.encode()?)
    }
}

fn sign(draft: History, signer: &Signer) -> Result<Authorities, Error> {
    draft.sign(|bytes| signer.intermediate(Role::Brokers).sign_bytes(bytes)).map_err(|error| match error {
        Error::Identity(error) => Error::History(error),
        other => other,
    })
}

fn row_of(authority: &Authority) -> CaAuthority {
    CaAuthority {
        serial: authority.serial,
        fingerprint: authority.pin().to_string(),
        own_expires_ms: authority.not_after_ms(),
        ..CaAuthority::default()
    }
}
