//! A cluster's certificate authorities and the ends enrolled with them, generated for tests.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    SigningKey as _, date_time_ymd,
};
use rustls_pki_types::PrivateKeyDer;
use selvedge_proto::control::{Broker, BrokerList, Brokers, Position};
use selvedge_proto::identity::{
    self, Anchors, Authorities, Authority, History, Kind, Role, SpiffeId, Succession, authority_name,
};
use selvedge_proto::tls::Identity;
use socket2::{Domain, Socket, Type};

use crate::clock;
use crate::dial::Via;
use crate::end::End;
use crate::state::{self, STATE_VERSION, SignedBrokers, State};

/// A list of one broker, which is not running.
pub fn absent_broker() -> BrokerList {
    let broker = Broker { node: 1, host: "localhost".to_owned(), edge: "127.0.0.1:1".to_owned(), ..Broker::default() };
    BrokerList { position: Some(Position { epoch: 1, seq: 1 }), time_ms: clock::unix_ms(), brokers: vec![broker] }
}

/// Returns an address that does not answer connection attempts while the first value exists: its queue is full.
pub fn silent() -> (impl Sized, SocketAddr) {
    let any = SocketAddr::from(([127, 0, 0, 1], 0)).into();
    let stream = || Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let listener = stream();
    listener.bind(&any).unwrap();
    listener.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    let waiting = [(); 4].map(|()| {
        let waiting = stream();
        waiting.set_nonblocking(true).unwrap();
        // In progress, which counts as an error.
        let _ = waiting.connect(&address);
        waiting
    });
    ((listener, waiting), address.as_socket().unwrap())
}

pub(crate) const TRUST_DOMAIN: &str = "corp.example";
const CLUSTER_ID: [u8; 16] = [7; 16];

pub struct Cluster {
    pub anchors: Anchors,
    /// Ends with this authority.
    pub history: History,
    root: Issuer<'static, KeyPair>,
    /// In the order of [`Role::ALL`].
    authorities: Vec<Issuer<'static, KeyPair>>,
}

impl Cluster {
    #[expect(clippy::new_without_default, reason = "each has new keys")]
    pub fn new() -> Self {
        Self::with_serial(0)
    }

    /// The next authority, under a new root. If it `is_endorsed`, this one's root has signed it.
    pub fn successor(&self, is_endorsed: bool, compromised_since_ms: Option<u64>) -> Self {
        let follows = self.history.newest().serial;
        let next = Self::with_serial(follows + 1);
        let mut authority = next.history.newest().clone();
        let bytes = authority.succession_bytes(CLUSTER_ID, follows, compromised_since_ms);
        let by_root = is_endorsed.then(|| self.root.key().sign(&bytes).unwrap());
        let by_itself = next.authorities[0].key().sign(&bytes).unwrap();
        authority.succession = Some(Succession { follows, compromised_since_ms, by_root, by_itself });
        Self { history: self.history.followed_by(authority).unwrap(), ..next }
    }

    fn with_serial(serial: u64) -> Self {
        let (mut params, key) =
            (CertificateParams::default(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root_certificate = params.self_signed(&key).unwrap().der().clone();
        let root = Issuer::new(params, key);
        let mut authorities = Vec::new();
        let certificates = Role::ALL.map(|role| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.distinguished_name.push(DnType::CommonName, authority_name(CLUSTER_ID, role, serial));
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let certificate = params.signed_by(&key, &root).unwrap().der().clone();
            authorities.push(Issuer::new(params, key));
            certificate
        });
        let history = History::first(CLUSTER_ID, Authority::new(serial, root_certificate, certificates.clone()));
        Self { anchors: Anchors::new(CLUSTER_ID, TRUST_DOMAIN, certificates).unwrap(), history, root, authorities }
    }

    /// A history as signed by an issuer.
    pub fn announce(&self, history: &History) -> Authorities {
        history.clone().sign(|bytes| Ok::<_, identity::Error>(self.authorities[0].key().sign(bytes).unwrap())).unwrap()
    }

    /// A broker list as signed by an issuer.
    pub fn signed(&self, list: &BrokerList) -> Brokers {
        let list = list.encode_to_vec();
        let signature = self.authorities[0].key().sign(&list).unwrap();
        Brokers { list, signature, signer: self.anchors.certificate(Role::Brokers).to_vec() }
    }

    /// A certificate that expires at `end_ms`, and its key.
    pub fn identity(&self, kind: Kind, id: &str, end_ms: u64) -> Identity {
        let mut params = CertificateParams::default();
        let name = SpiffeId::new(TRUST_DOMAIN, kind, id).unwrap().to_string();
        params.subject_alt_names = vec![SanType::URI(name.as_str().try_into().unwrap())];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_millis(end_ms);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let authority = Role::ALL.iter().position(|role| *role == kind.role()).unwrap();
        let certificate = params.signed_by(&key, &self.authorities[authority]).unwrap().der().clone();
        Identity::new(vec![certificate], PrivateKeyDer::try_from(key.serialize_der()).unwrap()).unwrap()
    }

    /// A connector enrolled under `dir`, whose stored broker list is `list`.
    pub fn connector(&self, dir: &Path, list: &BrokerList, end_ms: u64) -> Arc<End> {
        let dir = &dir.join("state");
        state::prepare_dir(dir).unwrap();
        let Brokers { list, signature, signer } = self.signed(list);
        self.identity(Kind::Connector, "1-5", end_ms).save(&state::identity_path(dir)).unwrap();
        let state = State {
            version: STATE_VERSION,
            kind: "connector".to_owned(),
            name: "shop-1".to_owned(),
            id: "1-5".to_owned(),
            spiffe: SpiffeId::new(TRUST_DOMAIN, Kind::Connector, "1-5").unwrap(),
            web: "localhost:1".to_owned(),
            anchors: self.anchors.clone(),
            knock_keys: vec![STANDARD.encode([3; 32])],
            brokers: SignedBrokers {
                list: STANDARD.encode(list),
                signature: STANDARD.encode(signature),
                signer: STANDARD.encode(signer),
            },
            grants: Vec::new(),
            hold_ms: 30_000,
            secret_sha256: String::new(),
            stream: 0,
        };
        state.save(dir).unwrap();
        End::open(dir, Via::default()).unwrap()
    }
}
