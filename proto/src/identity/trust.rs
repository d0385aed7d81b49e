//! What one machine trusts, and which announcements may change that.
//!
//! **Invariant:** only a trusted root key, or a pin given by hand, adds an authority. Intermediates and links never do.
//! **Invariant:** a dropped authority is never trusted again.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use rustls::pki_types::CertificateDer;

use super::authority::{earliest_expiry_ms, has_certified, require, serial_in};
use super::peer::parse;
use super::{Authorities, Authority, Error, Pin, Role, Standing};

/// What a new history has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// The history was adopted, and should be saved.
    pub is_changed: bool,
    /// There is a new authority, another one signs, or certificates were imported or renewed.
    pub needs_renewal: bool,
    /// An authority that was trusted is now compromised.
    pub is_emergency: bool,
}

/// The contents of [`super::Anchors`] at one time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Trust {
    /// Serial of the signing authority.
    pub serial: u64,
    /// Its original certificates.
    pub intermediates: [CertificateDer<'static>; 3],
    pub pin: Pin,
    /// The expiry of each authority by serial, which spares handshakes from parsing certificates.
    pub expiries_ms: BTreeMap<u64, u64>,
    /// Absent until the cluster has announced a history.
    pub authorities: Option<Authorities>,
}

impl Trust {
    pub fn of_intermediates(intermediates: [CertificateDer<'static>; 3]) -> Result<Self, Error> {
        let brokers = &intermediates[Role::Brokers as usize];
        let serial = serial_in(parse(brokers)?.subject());
        let pin = Pin::of(brokers)?;
        let expiries_ms = BTreeMap::from([(serial, earliest_expiry_ms(&intermediates))]);
        Ok(Self { serial, intermediates, pin, expiries_ms, authorities: None })
    }

    pub fn of_history(authorities: &Authorities) -> Self {
        Self {
            serial: authorities.signing().serial,
            intermediates: authorities.signing().intermediates.clone(),
            pin: authorities.established().pin(),
            expiries_ms: authorities.all.iter().map(|one| (one.serial, one.not_after_ms())).collect(),
            authorities: Some(authorities.clone()),
        }
    }

    pub fn newest_serial(&self) -> u64 {
        self.authorities.as_ref().map_or(self.serial, |held| held.newest().serial)
    }

    pub fn standing(&self, serial: u64) -> Standing {
        match &self.authorities {
            Some(held) => held.standing(serial),
            None if serial == self.serial => Standing::Trusted,
            None => Standing::Unknown,
        }
    }

    /// The intermediates of an authority, whatever its standing.
    pub fn intermediates_of(&self, serial: u64) -> Option<&[CertificateDer<'static>; 3]> {
        match &self.authorities {
            Some(held) => held.find(serial).map(|one| &one.intermediates),
            None => (serial == self.serial).then_some(&self.intermediates),
        }
    }

    /// Decides whether to adopt a history from an untrusted source; false if it has nothing new.
    pub fn accepts(&self, offered: &Authorities, by_hand: Option<Pin>) -> Result<bool, Error> {
        if self.authorities.as_ref().is_some_and(|held| offered.order() <= held.order()) {
            return Ok(false);
        }
        let successors = self.successors(offered, by_hand);
        let signing = offered.signing();
        if by_hand == Some(signing.pin()) && successors.contains(&signing.serial) {
            // As at enrolment, the pinned key vouches for the whole document; but not for a dropped authority.
            let old = offered.established();
            if old.serial > self.newest_serial() || self.holds(old) {
                return Ok(true);
            }
        }
        for authority in offered.trusted() {
            if authority.serial <= self.newest_serial() {
                require(self.holds(authority), "it relies on a CA that this machine does not trust")?;
            } else if !successors.contains(&authority.serial) {
                return Err(Error::Unendorsed(authority.pin()));
            }
        }
        // An abandoned authority needs an endorsement too: a made-up serial would outbid every real successor.
        let newest = offered.newest().serial;
        if newest == self.newest_serial() || successors.contains(&newest) {
            Ok(true)
        } else if self.holds(signing) {
            Ok(false)
        } else {
            Err(Error::Unendorsed(signing.pin()))
        }
    }

    pub fn difference(&self, next: &Self) -> Update {
        let version = |trust: &Self| {
            (trust.serial, trust.newest_serial(), trust.authorities.as_ref().map_or(0, |held| held.revision_ms))
        };
        Update {
            is_changed: self != next,
            needs_renewal: version(self) != version(next),
            is_emergency: next.standing(self.serial) == Standing::Compromised,
        }
    }

    fn holds(&self, authority: &Authority) -> bool {
        self.standing(authority.serial) == Standing::Trusted
            && self.intermediates_of(authority.serial) == Some(&authority.intermediates)
    }

    /// The serials of the new authorities to which a chain of endorsements leads.
    fn successors(&self, offered: &Authorities, by_hand: Option<Pin>) -> Vec<u64> {
        let is_ours = |one: &&Authority| self.intermediates.iter().all(|own| has_certified(&one.root, own));
        let mut endorsers = match &self.authorities {
            Some(held) => held.trusted(),
            None => offered.all.iter().filter(is_ours).collect(),
        };
        let mut serials = Vec::new();
        for authority in offered.all.iter().filter(|one| one.serial > self.newest_serial()) {
            let is_endorsed = endorsers.iter().rev().any(|by| authority.is_endorsed_by(offered.cluster_id, &by.root));
            if is_endorsed || by_hand == Some(authority.pin()) {
                serials.push(authority.serial);
                endorsers.push(authority);
            }
        }
        serials
    }
}
