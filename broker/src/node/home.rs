use std::path::{Path, PathBuf};

use selvedge_domain::command::InitCluster;
use selvedge_domain::limits::{HOLD_MS_DEFAULT, LEASE_MS_DEFAULT, LEASE_MS_MAX};
use selvedge_domain::rows::BrokerRole;
use selvedge_proto::identity::{AUTHORITIES_FILE, Anchors, Authorities, Kind, Pin, SpiffeId};
use selvedge_proto::tls::{self, Identity};
use selvedge_proto::{private_file, state_file};
use selvedge_storage::DataDir;
use serde::{Deserialize, Serialize};

use crate::config::{Config, Valid};
use crate::issuer::{self, Issuer};

use super::Error;

/// What a broker knows about its cluster before it has read a log.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Home {
    pub version: u32,
    /// Trust anchors, with cluster ID and trust domain. Their history is in a file of its own.
    pub anchors: Anchors,
    /// Node ID and peer address of the brokers that existed when this one joined.
    pub seeds: Vec<Seed>,
    /// This broker's roles, by name.
    #[serde(with = "role_names")]
    pub roles: Vec<BrokerRole>,
    /// Set if this broker creates the cluster when it first starts.
    pub first: Option<First>,
}

/// Address of another broker.
#[derive(Clone, Serialize, Deserialize)]
pub struct Seed {
    /// Node ID, decimal.
    #[serde(with = "decimal")]
    pub node: u64,
    /// `host:port` of its peer listener.
    pub peer: String,
}

/// Contents of the cluster's first command.
#[derive(Serialize, Deserialize)]
pub(crate) struct First {
    lease_ms: u64,
    hold_ms: u64,
    /// The first owner's token, until it has been shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_token: Option<String>,
    /// Somebody has that token already, so the broker must not print it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_handed_over: bool,
}

impl First {
    /// The first command.
    pub fn command(&self, anchors: &Anchors, owner_token: &str) -> InitCluster {
        InitCluster {
            cluster_id: anchors.cluster_id().to_vec(),
            trust_domain: anchors.trust_domain().to_owned(),
            anchors: anchors.to_json().into_bytes(),
            owner_sha256: selvedge_proto::identity::sha256(owner_token.as_bytes()).to_vec(),
            knock_secret: random_bytes::<32>().to_vec(),
            lease_ms: self.lease_ms,
            hold_ms: self.hold_ms,
            version: selvedge_domain::decide::VERSION,
        }
    }
}

const VERSION: u32 = 1;

impl Home {
    pub fn load(config: &Config) -> Result<Self, Error> {
        let path = path(config);
        let cure = "restore it from a copy, or replace this broker";
        let Some(home) = state_file::json::<Self>(&path, cure)? else {
            if DataDir::is_unfinished(&config.data_dir) {
                return Err(selvedge_storage::Error::Unfinished { path: config.data_dir.clone() }.into());
            }
            return Err(Error::NotMember);
        };
        if home.version != VERSION {
            return Err(Error::Damaged(path, format!("unsupported version {}", home.version)));
        }
        if let Some(history) = Authorities::load(&config.node_dir())? {
            home.anchors.set(&history)?;
        }
        Ok(home)
    }

    /// The home of a broker that is alone in its cluster.
    pub fn of_the_only_broker(anchors: Anchors) -> Self {
        Self { version: VERSION, anchors, seeds: Vec::new(), roles: BrokerRole::ALL.into(), first: None }
    }

    pub fn store(&self, config: &Config) -> Result<(), Error> {
        let path = path(config);
        // Afterwards the running broker keeps the history up to date, and this copy may be older.
        if !path.exists() {
            save_authorities(&self.anchors, &config.node_dir())?;
        }
        let text =
            serde_json::to_string_pretty(self).map_err(|error| Error::Damaged(path.clone(), error.to_string()))?;
        private_file::replace(&path, text.as_bytes()).map_err(|source| Error::file(&path, source))
    }
}

impl From<state_file::Error> for Error {
    fn from(error: state_file::Error) -> Self {
        match error {
            state_file::Error::Damaged { path, cause, cure } => {
                Self::Damaged(path, format!("{cause}; {cure} ({})", state_file::CODE))
            }
            state_file::Error::Unreadable { path, source } => Self::File { path, source },
        }
    }
}

/// Writes the anchors' history, if they have one.
pub(super) fn save_authorities(anchors: &Anchors, node_dir: &Path) -> Result<(), Error> {
    let Some(history) = anchors.authorities() else { return Ok(()) };
    history.save(node_dir).map_err(|source| Error::file(&node_dir.join(AUTHORITIES_FILE), source))
}

/// How a cluster is created.
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// Trust domain of every ID; never changes.
    pub trust_domain: String,
    /// Freshness lease in milliseconds.
    pub lease_ms: u64,
    /// Hold time in milliseconds.
    pub hold_ms: u64,
}

impl InitOptions {
    /// The defaults of a new cluster.
    pub fn new(trust_domain: impl Into<String>) -> Self {
        Self { trust_domain: trust_domain.into(), lease_ms: LEASE_MS_DEFAULT, hold_ms: HOLD_MS_DEFAULT }
    }
}

/// What the operator receives when a cluster is created.
pub struct Initialised {
    /// The root's key, to be kept away from the machines.
    pub root_key: crate::issuer::RootKeyPem,
    /// The pin for clients, hexadecimal.
    pub pin: String,
    /// Cluster ID, hexadecimal.
    pub cluster_id: String,
}

/// Creates the data directory, the issuer and this broker's identity. The cluster begins when the broker first starts.
///
/// **Errors** if the directory has been used before, and then nothing in it is changed. After any later failure it can
/// be retried.
pub fn init(config: &Valid, options: &InitOptions) -> Result<Initialised, Error> {
    if path(config).exists() {
        return Err(Error::AlreadyMember(config.data_dir.clone()));
    }
    let min_ms = config.preset.lease_ms_min();
    if !(min_ms..=LEASE_MS_MAX).contains(&options.lease_ms) {
        return Err(Error::Lease { min_ms });
    }
    let dir = DataDir::open(&config.data_dir)?;
    make_node_dir(config)?;
    if !forget_unfinished(config)? && dir.cluster_id().is_some() {
        return Err(Error::AlreadyMember(config.data_dir.clone()));
    }
    let issuer_dir = config.issuer_dir();
    issuer::refuse_existing(&issuer_dir)?;
    let unfinished = unfinished_path(config);
    private_file::replace(&unfinished, b"").map_err(|source| Error::file(&unfinished, source))?;
    // A node belongs to one cluster for good.
    let cluster_id = dir.cluster_id().map_or_else(random_bytes, u128::to_be_bytes);
    let now_ms = (tls::system_time())();
    let (issuer, root_key) =
        Issuer::create(&issuer_dir, &config.issuer_seal(), &options.trust_domain, cluster_id, now_ms)?;
    let (key, csr) = tls::new_key_and_csr()?;
    let issued = issuer.issue_broker(&dir.node_id().to_string(), std::slice::from_ref(&config.host), &csr, now_ms)?;
    Identity::from_pem(&format!("{}{}", issued.chain_pem, *key))?.save(&identity_path(config))?;
    let first = Some(First {
        lease_ms: options.lease_ms,
        hold_ms: options.hold_ms,
        owner_token: Some(new_owner_token()),
        is_handed_over: false,
    });
    let home = Home { first, ..Home::of_the_only_broker(issuer.anchors().clone()) };
    dir.join_cluster(u128::from_be_bytes(cluster_id))?;
    home.store(config)?;
    std::fs::remove_file(&unfinished).map_err(|source| Error::file(&unfinished, source))?;
    Ok(Initialised { root_key, pin: issuer.anchors().pin().to_string(), cluster_id: hex::encode(cluster_id) })
}

/// Exists until everything that [`init`] creates is complete.
fn unfinished_path(config: &Config) -> PathBuf {
    config.node_dir().join("init.unfinished")
}

/// Removes the issuer of an interrupted [`init`], whose root key has never been shown. Returns whether there was one.
fn forget_unfinished(config: &Config) -> Result<bool, Error> {
    let path = unfinished_path(config);
    if !path.exists() {
        return Ok(false);
    }
    issuer::remove(&config.issuer_dir())?;
    std::fs::remove_file(&path).map_err(|source| Error::file(&path, source))?;
    Ok(true)
}

/// The request of a broker that joins.
pub struct JoinRequest {
    /// Its node ID.
    pub node: u64,
    /// Certificate signing request, DER. The key stays here.
    pub csr: Vec<u8>,
    key: zeroize::Zeroizing<String>,
}

/// The reply to a broker that joins.
pub struct JoinReply {
    /// Its certificate chain, PEM.
    pub chain_pem: String,
    /// Trust anchors.
    pub anchors: Anchors,
    /// The issuer's keys, sealed under the join token; `None` if this broker is not to be an issuer.
    pub issuer_sealed: Option<Vec<u8>>,
    /// Brokers to join through.
    pub seeds: Vec<Seed>,
    /// The roles that the join token grants.
    pub roles: Vec<BrokerRole>,
}

/// Begins joining: creates the data directory and a key. A second attempt sends the same key.
pub fn join_request(config: &Valid) -> Result<JoinRequest, Error> {
    if path(config).exists() {
        return Err(Error::AlreadyMember(config.data_dir.clone()));
    }
    let dir = DataDir::open(&config.data_dir)?;
    make_node_dir(config)?;
    forget_unfinished(config)?;
    let key = tls::stored_key(&config.node_dir().join("joining.key"))?;
    Ok(JoinRequest { node: dir.node_id(), csr: tls::csr(&key)?, key })
}

/// Completes joining: stores the identity, the anchors, and the issuer's keys under this broker's own seal.
pub fn join_complete(config: &Valid, request: &JoinRequest, reply: &JoinReply, token: &str) -> Result<(), Error> {
    let identity = Identity::from_pem(&format!("{}{}", reply.chain_pem, *request.key))?;
    let id = SpiffeId::new(reply.anchors.trust_domain(), Kind::Broker, &request.node.to_string())?;
    if identity.peer()?.id != id {
        return Err(Error::OtherIdentity(identity.peer()?.id.to_string()));
    }
    let dir = DataDir::open(&config.data_dir)?;
    dir.join_cluster(u128::from_be_bytes(reply.anchors.cluster_id()))?;
    if let Some(sealed) = &reply.issuer_sealed {
        match Issuer::from_sealed(sealed, &issuer::join_seal_key(token), &config.issuer_dir(), &config.issuer_seal()) {
            Ok(_) | Err(crate::issuer::Error::Exists(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    identity.save(&identity_path(config))?;
    let home = Home {
        version: VERSION,
        anchors: reply.anchors.clone(),
        seeds: reply.seeds.clone(),
        roles: reply.roles.clone(),
        first: None,
    };
    home.store(config)?;
    let key_path = config.node_dir().join("joining.key");
    std::fs::remove_file(&key_path).map_err(|source| Error::file(&key_path, source))
}

/// The pin of the cluster that this machine's broker belongs to, if any. The broker may be running.
pub fn pin(config: &Valid) -> Result<Option<Pin>, Error> {
    match Home::load(config) {
        Ok(home) => Ok(Some(home.anchors.pin())),
        Err(Error::NotMember) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The owner's token of a new cluster, until its broker has started and shown it.
pub fn unshown_owner_token(config: &Valid) -> Result<Option<String>, Error> {
    Ok(Home::load(config)?.first.filter(|first| !first.is_handed_over).and_then(|first| first.owner_token))
}

/// Keeps the broker of a new cluster from printing the owner's token, which the caller has stored.
pub fn never_show_owner_token(config: &Valid) -> Result<(), Error> {
    let mut home = Home::load(config)?;
    home.first.iter_mut().for_each(|first| first.is_handed_over = true);
    home.store(config)
}

/// The node ID of this machine's broker; `None` if it does not belong to a cluster yet.
pub fn member(config: &Valid) -> Result<Option<u64>, Error> {
    if !path(config).exists() {
        return Ok(None);
    }
    let peer = Identity::load(&identity_path(config))?.peer()?;
    Ok(selvedge_cluster::node_of(&peer))
}

pub(crate) fn identity_path(config: &Config) -> PathBuf {
    config.node_dir().join("identity.pem")
}

fn path(config: &Config) -> PathBuf {
    config.node_dir().join("cluster.json")
}

pub(super) fn make_node_dir(config: &Config) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt as _;
    let dir = config.node_dir();
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(|source| Error::file(&dir, source))
}

/// Random bytes from the cryptographic provider.
pub(super) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the provider's generator does not fail once it is seeded");
    bytes
}

/// Generates a token for the first owner.
pub(super) fn new_owner_token() -> String {
    format!("svt_{}", base64::Engine::encode(&base64::prelude::BASE64_URL_SAFE_NO_PAD, random_bytes::<32>()))
}

/// Roles as one string, separated by commas.
mod role_names {
    use selvedge_domain::rows::BrokerRole;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(roles: &[BrokerRole], serializer: S) -> Result<S::Ok, S::Error> {
        let names: Vec<_> = roles.iter().map(|role| role.name()).collect();
        serializer.serialize_str(&names.join(","))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<BrokerRole>, D::Error> {
        let text = String::deserialize(deserializer)?;
        BrokerRole::parse_list(&text).ok_or_else(|| de::Error::custom("not a valid list of roles"))
    }
}

/// Node IDs as decimal strings, because JSON numbers lose digits.
mod decimal {
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(number)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
