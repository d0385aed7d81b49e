//! Where `ca` commands send their requests: to the admin API, or to the local socket of this machine's broker.

use anyhow::Context as _;
use reqwest::Method;
use selvedge_api::ca::{CaExport, CaRequest, CaStatus};

#[cfg(feature = "broker")]
use selvedge_broker::node::local;
use selvedge_proto::identity::{Authorities, Pin};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::{self, Client, Wait};
use crate::args::Global;
#[cfg(feature = "broker")]
use crate::command::cluster::config::OfBroker;
use crate::command::warn;
use crate::context::Contexts;
#[cfg(feature = "broker")]
use crate::install::BROKER_CONFIG;

#[derive(Debug, clap::Args)]
pub struct Target {
    #[cfg(feature = "broker")]
    /// Use the broker on this machine (as root); needs no token
    #[arg(long)]
    pub local: bool,
    #[cfg(feature = "broker")]
    #[command(flatten)]
    pub of: OfBroker,
}

impl Target {
    pub fn open(&self, global: &Global) -> anyhow::Result<Ca> {
        #[cfg(feature = "broker")]
        if self.local {
            return self.open_local(global);
        } else if self.of.config != std::path::Path::new(BROKER_CONFIG)
            && std::env::var_os("SELVEDGE_BROKER_CONFIG").is_none()
        {
            // The context may be that of another cluster.
            anyhow::bail!("`--config` requires `--local`");
        }
        let context = global.context()?;
        Ok(Ca::Api { client: Box::new(Client::new(&context, global.read)?), pin: context.pin })
    }

    #[cfg(feature = "broker")]
    pub fn open_local(&self, global: &Global) -> anyhow::Result<Ca> {
        Ok(Ca::Local { data_dir: self.of.load(global)?.config.data_dir.clone() })
    }
}

/// A connection to a cluster's CA.
pub enum Ca {
    Api {
        client: Box<Client>,
        pin: Pin,
    },
    #[cfg(feature = "broker")]
    Local {
        data_dir: std::path::PathBuf,
    },
}

impl Ca {
    pub async fn ask<T: DeserializeOwned>(&self, request: CaRequest) -> anyhow::Result<T> {
        match self {
            Self::Api { client, pin } => {
                let answer = send(client, request).await?;
                if let Ok(status) = CaStatus::deserialize(&answer)
                    && let Err(error) = update_contexts(*pin, &status)
                {
                    warn(format_args!("cannot save the new cluster fingerprint in your context: {error:#}"));
                }
                serde_json::from_value(answer).context("cannot read the broker's response")
            }
            #[cfg(feature = "broker")]
            Self::Local { data_dir } => Ok(local::ca(data_dir, request).await?),
        }
    }

    /// Fetches the signed history of the cluster's CAs.
    pub async fn history(&self) -> anyhow::Result<Authorities> {
        let export: CaExport = self.ask(CaRequest::Export).await?;
        let history = export.history.context("the broker sent no CA history: upgrade the brokers")?;
        serde_json::from_value(history).context("the broker sent an invalid CA history")
    }
}

async fn send(client: &Client, request: CaRequest) -> Result<Value, api::Error> {
    let (path, body) = match request {
        CaRequest::Status => return client.read("/api/v1/ca", &[]).await,
        CaRequest::Export => return client.read("/api/v1/ca/export", &[]).await,
        CaRequest::Csr => return client.read("/api/v1/ca/csr", &[]).await,
        CaRequest::Import(body) => ("/api/v1/ca/import", json!(body)),
        CaRequest::Renew(body) => ("/api/v1/ca/renew", json!(body)),
        CaRequest::Rotate(body) => ("/api/v1/ca/rotate", json!(body)),
        CaRequest::Finish(body) => ("/api/v1/ca/finish", json!(body)),
        CaRequest::RollBack(body) => ("/api/v1/ca/rollback", json!(body)),
    };
    client.change(Method::POST, path, &body, Wait::Committed).await
}

/// Replaces a retired fingerprint in saved contexts. It would keep working, but would also keep trusting the old keys.
fn update_contexts(used: Pin, status: &CaStatus) -> anyhow::Result<()> {
    let fingerprint = used.to_string();
    if !status.authorities.iter().any(|it| it.state == "retired" && it.fingerprint == fingerprint) {
        return Ok(());
    }
    let mut stored = Contexts::load()?;
    let mut is_changed = false;
    for context in stored.contexts.values_mut().filter(|context| context.pin == used) {
        context.pin = status.fingerprint.parse()?;
        is_changed = true;
    }
    if is_changed { stored.store() } else { Ok(()) }
}
