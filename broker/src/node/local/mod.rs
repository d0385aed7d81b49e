//! What root on a voter can do without a credential or a valid certificate: become an owner, take cluster time back, and
//! manage the certificate authority (CA). Root on any broker can read its copy of the state, and restrict offline
//! access there.

mod server;
mod socket;

use std::path::{Path, PathBuf};
use std::time::Duration;

use selvedge_api::ca::CaRequest;
use selvedge_domain::command::BrokerKey;
use selvedge_proto::tls::Identity;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::Valid;
use crate::issuer::Successor;

pub use selvedge_broker_edge::{OfflineApplication, OfflineOrder, OfflineStatus};
pub use selvedge_broker_web::ca::emergency::{Report, Rotated, Theft};
pub(super) use server::Server;

/// An emergency rotation reads the whole event journal.
const REPLY_TIMEOUT: Duration = Duration::from_secs(600);

/// Why a local request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The socket cannot be used.
    #[error("no broker responds in `{}` (start it with `systemctl restart selvedge-broker`)", .0.display())]
    Unreachable(PathBuf, #[source] std::io::Error),
    /// The broker has refused, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The broker's certificate is missing or damaged.
    #[error("cannot read a broker's certificate in `{}`: run the command as root on a broker", .0.display())]
    NoCertificate(PathBuf),
}

/// A new owner's token.
#[derive(Serialize, Deserialize)]
pub struct Recovered {
    /// The secret.
    pub token: String,
    /// URLs of the web listeners, this broker's first.
    pub endpoints: Vec<String>,
    /// ID of the local user to invite, if that user exists.
    pub user: Option<String>,
}

#[derive(Serialize, Deserialize)]
enum Request {
    RecoverOwner { user_name: String },
    RewindTime,
    Ca(Box<CaRequest>),
    PreviewEmergency(Theft),
    Emergency(Theft, Box<Successor>),
    Offline(Option<OfflineOrder>),
}

/// Asks the running broker for an owner's token, with which to invite `user_name`.
pub async fn recover_owner(data_dir: &Path, user_name: &str) -> Result<Recovered, Error> {
    ask(data_dir, &Request::RecoverOwner { user_name: user_name.to_owned() }).await
}

/// Takes cluster time back to the running broker's clock. Returns by how many milliseconds; 0 if it was not ahead.
pub async fn rewind_time(data_dir: &Path) -> Result<u64, Error> {
    ask(data_dir, &Request::RewindTime).await
}

/// Sends a request about the CA to the running broker.
pub async fn ca<T: DeserializeOwned>(data_dir: &Path, request: CaRequest) -> Result<T, Error> {
    ask(data_dir, &Request::Ca(Box::new(request))).await
}

/// Checks an emergency rotation, and reports what it would affect.
pub async fn preview_emergency(data_dir: &Path, theft: Theft) -> Result<Report, Error> {
    ask(data_dir, &Request::PreviewEmergency(theft)).await
}

/// Removes stolen brokers, and replaces the CA and all credentials.
pub async fn rotate_in_emergency(data_dir: &Path, theft: Theft, successor: Successor) -> Result<Rotated, Error> {
    ask(data_dir, &Request::Emergency(theft, Box::new(successor))).await
}

/// Gives the running broker an order about offline access, if any, and returns the state of that.
pub async fn offline(data_dir: &Path, order: Option<OfflineOrder>) -> Result<OfflineStatus, Error> {
    ask(data_dir, &Request::Offline(order)).await
}

/// The socket at which the running broker answers reads of the admin API, over plain HTTP.
pub fn stale_reads_socket(data_dir: &Path) -> Result<PathBuf, Error> {
    let path =
        socket::lasting_path(data_dir).and_then(|path| std::os::unix::net::UnixStream::connect(&path).map(|_| path));
    path.map_err(|source| Error::Unreachable(data_dir.to_owned(), source))
}

/// Reads the key of this machine's broker, which need not be running.
pub fn stored_broker_key(config: &Valid) -> Result<BrokerKey, Error> {
    let path = super::home::identity_path(config);
    Identity::load(&path).ok().and_then(|own| broker_key(&own)).ok_or(Error::NoCertificate(path))
}

fn broker_key(own: &Identity) -> Option<BrokerKey> {
    let peer = own.peer().ok()?;
    Some(BrokerKey { node: selvedge_cluster::node_of(&peer)?, key_sha256: peer.spki_sha256.to_vec() })
}

async fn ask<T: DeserializeOwned>(data_dir: &Path, request: &Request) -> Result<T, Error> {
    let unreachable = |source| Error::Unreachable(data_dir.to_owned(), source);
    let mut stream = socket::connect(data_dir).await.map_err(unreachable)?;
    socket::send(&mut stream, request).await.map_err(unreachable)?;
    let reply: Result<T, String> = socket::receive(&mut stream, REPLY_TIMEOUT).await.map_err(unreachable)?;
    reply.map_err(Error::Refused)
}
