//! What Selvedge does with the Kubernetes API: publishes annotated Services, and keeps a new cluster's credentials in a Secret.
//!
//! This crate decides nothing about access: brokers limit what a publisher can do, whatever it asks for.

mod events;
pub mod publisher;
pub mod rollout;
pub mod secret;
mod services;

use std::time::Duration;

use kube::{Client, Config};

/// Time limit for a request that is not a watch.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection that is silent for longer is dead: the API server ends every watch after 290 s.
const READ_TIMEOUT: Duration = Duration::from_secs(310);

/// Why a command for Kubernetes failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is neither a service account nor a kubeconfig.
    #[error("cannot find the Kubernetes API: run this in a pod that has a service account token, or set `KUBECONFIG`")]
    NoApi(#[source] Box<kube::config::InferConfigError>),
    /// A request failed.
    #[error("Kubernetes API request failed: {}", describe(.0))]
    Api(Box<kube::Error>),
    /// A request took too long.
    #[error("timed out waiting for the Kubernetes API")]
    Timeout,
    /// The settings for the cluster cannot work.
    #[error(transparent)]
    Settings(#[from] selvedge_link::enrol::Error),
    /// The health port cannot be opened.
    #[error(transparent)]
    Health(#[from] selvedge_link::service::ListenError),
}

/// The `Display` of `kube` has variant names and a debug dump of the server's status.
fn describe(error: &kube::Error) -> String {
    match (error, std::error::Error::source(error)) {
        (kube::Error::Api(status), _) => format!("{} (HTTP status {})", status.message, status.code),
        (_, Some(source)) => selvedge_proto::cause::describe(source),
        (_, None) => error.to_string(),
    }
}

async fn connect() -> Result<Client, Error> {
    selvedge_proto::tls::install_provider();
    let mut config = Config::infer().await.map_err(|error| Error::NoApi(error.into()))?;
    config.read_timeout = Some(READ_TIMEOUT);
    Client::try_from(config).map_err(|error| Error::Api(error.into()))
}

async fn in_time<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, Error> {
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, request).await.map_err(|_| Error::Timeout)?;
    answer.map_err(|error| Error::Api(error.into()))
}
