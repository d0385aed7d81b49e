//! What root on a voter can do without a credential or a valid certificate: become an owner, and take cluster time back.

mod server;
mod socket;

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(super) use server::Server;

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a local request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The socket cannot be used.
    #[error("no broker responds in `{}` (start it with `systemctl restart selvedge-broker`)", .0.display())]
    Unreachable(PathBuf, #[source] std::io::Error),
    /// The broker has refused, for this reason.
    #[error("{0}")]
    Refused(String),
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
    Finalise,
    RecoverOwner { user_name: String },
    RewindTime,
}

/// Finalises an upgrade to the cluster version that the other requests need, unless the cluster has it already.
pub async fn finalise(data_dir: &Path) -> Result<(), Error> {
    ask(data_dir, &Request::Finalise).await
}

/// Asks the running broker for an owner's token, with which to invite `user_name`.
pub async fn recover_owner(data_dir: &Path, user_name: &str) -> Result<Recovered, Error> {
    ask(data_dir, &Request::RecoverOwner { user_name: user_name.to_owned() }).await
}

/// Takes cluster time back to the running broker's clock. Returns by how many milliseconds; 0 if it was not ahead.
pub async fn rewind_time(data_dir: &Path) -> Result<u64, Error> {
    ask(data_dir, &Request::RewindTime).await
}

async fn ask<T: DeserializeOwned>(data_dir: &Path, request: &Request) -> Result<T, Error> {
    let unreachable = |source| Error::Unreachable(data_dir.to_owned(), source);
    let mut stream = socket::connect(data_dir).await.map_err(unreachable)?;
    socket::send(&mut stream, request).await.map_err(unreachable)?;
    let reply: Result<T, String> = socket::receive(&mut stream, REPLY_TIMEOUT).await.map_err(unreachable)?;
    reply.map_err(Error::Refused)
}
