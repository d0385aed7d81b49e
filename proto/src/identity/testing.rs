//! Test certificate authorities of a cluster, which can sign leaves with arbitrary contents.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SanType, SigningKey as _, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{Anchors, Authorities, Authority, Error, History, Kind, Phase, Role, Succession, authority_name};
use crate::tls::Identity;

/// 2027-01-15, in milliseconds.
pub(crate) const NOW_MS: u64 = 1_800_000_000_000;
pub(crate) const DAY_MS: u64 = 24 * 60 * 60 * 1000;
pub(crate) const TRUST_DOMAIN: &str = "corp.example";
const CLUSTER_ID: [u8; 16] = [7; 16];

/// One authority with its keys.
pub(crate) struct Cluster {
    pub(crate) anchors: Anchors,
    issuers: Vec<Issuer<'static, KeyPair>>,
    root: Issuer<'static, KeyPair>,
    /// Its predecessors, then itself.
    all: Vec<Authority>,
}

#[derive(Clone)]
pub(crate) struct Leaf {
    pub(crate) role: Role,
    pub(crate) uris: Vec<String>,
    pub(crate) common_name: Option<&'static str>,
    pub(crate) purposes: Vec<ExtendedKeyUsagePurpose>,
    pub(crate) begin_ms: u64,
    pub(crate) end_ms: u64,
    pub(crate) authority: bool,
}

impl Leaf {
    pub(crate) fn of(kind: Kind, id: &str) -> Self {
        Leaf::named(kind.role(), &format!("spiffe://{TRUST_DOMAIN}/{kind}/{id}"))
    }

    pub(crate) fn named(role: Role, uri: &str) -> Self {
        Leaf {
            role,
            uris: vec![uri.to_owned()],
            common_name: None,
            purposes: vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            begin_ms: NOW_MS - DAY_MS,
            end_ms: NOW_MS + DAY_MS,
            authority: false,
        }
    }
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self::after(Vec::new())
    }

    fn after(mut all: Vec<Authority>) -> Self {
        let serial = all.len() as u64;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let root_certificate = ca("root").self_signed(&key).unwrap().der().clone();
        let root = Issuer::new(ca("root"), key);
        let mut issuers = Vec::new();
        let certificates = Role::ALL.map(|role| {
            let mut params = ca(&authority_name(CLUSTER_ID, role, serial));
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let certificate = params.signed_by(&key, &root).unwrap().der().clone();
            issuers.push(Issuer::new(params, key));
            certificate
        });
        all.push(Authority::new(serial, root_certificate, certificates.clone()));
        Cluster { anchors: Anchors::new(CLUSTER_ID, TRUST_DOMAIN, certificates).unwrap(), issuers, root, all }
    }

    /// The next authority, under a new root.
    pub(crate) fn successor(&self, compromised_since_ms: Option<u64>) -> Self {
        let follows = self.all.len() as u64 - 1;
        let mut next = Self::after(self.all.clone());
        let bytes = next.newest().succession_bytes(CLUSTER_ID, follows, compromised_since_ms);
        let by_root = Some(self.root.key().sign(&bytes).unwrap());
        let by_itself = next.sign_bytes(Role::Brokers, &bytes).unwrap();
        next.newest().succession = Some(Succession { follows, compromised_since_ms, by_root, by_itself });
        if compromised_since_ms.is_none() {
            let mut params = ca(&authority_name(CLUSTER_ID, Role::Brokers, follows + 1));
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            let link = params.signed_by(next.issuers[0].key(), &self.issuers[0]).unwrap();
            next.newest().link = Some(link.der().clone());
        }
        next
    }

    pub(crate) fn newest(&mut self) -> &mut Authority {
        self.all.last_mut().unwrap()
    }

    /// New certificates for the same keys, which expire when `year` begins.
    pub(crate) fn certified_until(&self, year: i32) -> [CertificateDer<'static>; 3] {
        Role::ALL.map(|role| {
            let mut params = ca(&authority_name(CLUSTER_ID, role, self.all.len() as u64 - 1));
            params.not_after = date_time_ymd(year, 1, 1);
            params.signed_by(self.issuers[role as usize].key(), &self.root).unwrap().der().clone()
        })
    }

    /// The rotation to this authority, in a phase.
    pub(crate) fn history(&self, phase: Phase) -> History {
        let mut all = self.all.clone();
        all.last_mut().unwrap().is_abandoned = phase == Phase::Abandoned;
        History { cluster_id: CLUSTER_ID, all, phase, revision_ms: 0 }
    }

    pub(crate) fn done(&self) -> Authorities {
        self.announce(self.history(Phase::Done))
    }

    pub(crate) fn announce(&self, history: History) -> Authorities {
        self.try_announce(history).unwrap()
    }

    pub(crate) fn try_announce(&self, history: History) -> Result<Authorities, Error> {
        history.sign(|bytes| Ok(self.sign_bytes(Role::Brokers, bytes).unwrap()))
    }

    pub(crate) fn sign_bytes(&self, role: Role, bytes: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.issuers[role as usize].key().sign(bytes)
    }

    pub(crate) fn sign(&self, leaf: &Leaf) -> Identity {
        let at = |ms: u64| date_time_ymd(1970, 1, 1) + Duration::from_millis(ms);
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        if let Some(name) = leaf.common_name {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        params.subject_alt_names = leaf.uris.iter().map(|uri| SanType::URI(uri.as_str().try_into().unwrap())).collect();
        params.extended_key_usages = leaf.purposes.clone();
        params.not_before = at(leaf.begin_ms);
        params.not_after = at(leaf.end_ms);
        if leaf.authority {
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let index = Role::ALL.iter().position(|r| *r == leaf.role).unwrap();
        let certificate = params.signed_by(&key, &self.issuers[index]).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        Identity::new(vec![certificate.der().clone()], key).unwrap()
    }

    pub(crate) fn member(&self, kind: Kind, id: &str) -> Identity {
        self.sign(&Leaf::of(kind, id))
    }
}

fn ca(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}
