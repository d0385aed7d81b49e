//! The portal on this broker's server: finds it, enrols it once it is needed, and passes it browsers' connections.
//!
//! **Invariant:** a portal is enrolled into a group only once in an epoch, so revoking or deleting it is final.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use selvedge_api::publish::BuiltInPortal;
use selvedge_cluster::Cluster;
use selvedge_domain::command::CreateEnrolKey;
use selvedge_domain::limits::Limit;
use selvedge_domain::rows::{Broker, BrokerRole, EnrolKey, EnrolKind, Portal, PortalGroup};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Asker, Body, Id, State};
use selvedge_proto::os::portal_socket::{self, Acme, Message, Offer, PROXIED_NAME, Settings, Status};
use selvedge_proto::{private_file, state_file};
use tokio::sync::Semaphore;

use crate::config::Valid;
use crate::web::{Context, EnrolSecret, sha256};

const POLL: Duration = Duration::from_secs(1);
const TOKEN_LIFE_MS: u64 = 300_000;
const TOKEN_RETRY: Duration = Duration::from_secs(10);
/// Connections that are being passed; further ones are closed, so that a hanging portal cannot fill the shared port.
const PASSING_MAX: usize = 256;
/// Holds the IDs of the portal group and of the last join token.
const TOKEN_FILE: &str = "portal-token.json";

pub(super) struct LocalPortal {
    socket: PathBuf,
    /// The portal's ID, with the cluster in which to look it up.
    enrolled: RwLock<Option<(Id, Cluster)>>,
    passing: Semaphore,
}

impl LocalPortal {
    pub(super) fn new(socket: PathBuf) -> Arc<Self> {
        Arc::new(Self { socket, enrolled: RwLock::default(), passing: Semaphore::new(PASSING_MAX) })
    }

    /// Returns true if connections with this TLS server name belong to the portal.
    pub(super) fn serves(&self, name: &str) -> bool {
        let enrolled = self.enrolled.read();
        let Some((id, cluster)) = &*enrolled else { return false };
        let (state, name) = (cluster.state(), name.to_ascii_lowercase());
        group_of(&state, *id).is_some_and(|group| {
            name == PROXIED_NAME || name == group.spec.hostname || state.web_application_at(group.id(), &name).is_some()
        })
    }

    /// **Errors** the reason why the connection was closed.
    pub(super) async fn pass(&self, stream: TcpStream, from: SocketAddr) -> Result<(), &'static str> {
        let _place = self.passing.try_acquire().map_err(|_| "portal")?;
        portal_socket::call(&self.socket, &Message::Connection(from), Some(stream))
            .await
            .map(drop)
            .map_err(|_| "portal")
    }

    /// Keeps in touch with the portal, whenever one is running.
    pub(super) async fn follow(self: Arc<Self>, config: Valid, context: Arc<Context>) {
        if config.listen.is_none() {
            return;
        }
        let file = config.node_dir().join(TOKEN_FILE);
        let mut offer = Offer { settings: settings(&config), secret: None };
        let mut has_refused = false;
        loop {
            tokio::time::sleep(POLL).await;
            let message = Message::Offer(Box::new(offer.clone()));
            let Ok(status) = portal_socket::call(&self.socket, &message, None).await else {
                *context.built_in_portal.lock() = None;
                continue;
            };
            let state = context.cluster.state();
            let id = status.id.as_ref().and_then(|id| id.parse::<Id>().ok());
            *self.enrolled.write() = id.map(|id| (id, context.cluster.clone()));
            let group = if let Some(id) = id {
                offer.secret = None;
                group_of(&state, id).map(|group| group.spec.name)
            } else {
                match invite(&context, &file, &mut offer).await {
                    Ok(true) => Some(PortalGroup::BUILT_IN.to_owned()),
                    // With a secret, the portal may have enrolled since it responded.
                    Ok(false) if has_refused || offer.secret.is_some() => None,
                    Ok(false) => {
                        has_refused = true;
                        tracing::info!("the built-in portal cannot enrol by itself: see `selvedge portal create`");
                        None
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot create a join token for the built-in portal; retrying");
                        tokio::time::sleep(TOKEN_RETRY).await;
                        None
                    }
                }
            };
            *context.built_in_portal.lock() = group.and_then(|group| view(&config, &offer.settings, &status, group));
        }
    }
}

fn group_of(state: &State, portal: Id) -> Option<PortalGroup> {
    state.by_id(state.by_id::<Portal>(portal).filter(|portal| !portal.revoked)?.group)
}

fn settings(config: &Valid) -> Settings {
    let local = config.local_address().map(|address| address.to_string());
    // An external account's key is the broker's secret, and may be single-use.
    let acme = config.acme.clone().filter(|acme| acme.eab_key_id.is_none());
    Settings {
        name: config.name.clone(),
        web: local.clone().unwrap_or_else(|| config.web.advertised()),
        via: local.into_iter().map(|local| (config.edge.advertised(), local)).collect(),
        acme: acme.map(|acme| Acme { directory: acme.directory, contact: acme.contact, ca: acme.ca }),
        forwarded_for_from: config.web.forwarded_for_from.iter().map(ToString::to_string).collect(),
    }
}

/// Puts a join token into the offer once the group exists. Returns false if only an administrator can enrol the portal.
async fn invite(context: &Context, file: &Path, offer: &mut Offer) -> io::Result<bool> {
    let state = context.cluster.state();
    let has_web = state.rows::<Broker>().any(|row| row.node == context.cluster.node() && row.has(BrokerRole::Web));
    if context.issuer.is_none() || !has_web || !state.admits_built_in_portal() {
        return Ok(false);
    }
    let Some(group) = state.find::<PortalGroup>(IndexKey::name(PortalGroup::BUILT_IN)) else { return Ok(true) };
    // Without the file, a portal that was revoked would get a new token.
    let cure = "delete it, unless the built-in portal was revoked";
    let last: Option<(Id, Id)> = state_file::json(file, cure).map_err(io::Error::other)?;
    if let Some((_, key)) = last.filter(|(own, key)| *own == group.id() && key.epoch == state.position().epoch) {
        match state.by_id::<EnrolKey>(key).filter(|key| key.uses == 0 && !key.revoked) {
            // A restart loses the secret.
            Some(key) if offer.secret.is_none() || key.expires_ms <= context.cluster.now_ms() => {}
            unused => return Ok(unused.is_some()),
        }
    }
    let secret = EnrolSecret::generate(&context.anchors.pin()).ok_or_else(|| io::Error::other("no random numbers"))?;
    let key = CreateEnrolKey {
        kind: EnrolKind::Portal as i32,
        name: offer.settings.name.clone(),
        target: PortalGroup::BUILT_IN.to_owned(),
        secret_sha256: sha256(secret.reveal()).to_vec(),
        uses_max: 1,
        life_ms: state.cluster().map_or(TOKEN_LIFE_MS, |cluster| cluster.limit(Limit::KeyLifeMs).min(TOKEN_LIFE_MS)),
        ephemeral: false,
    };
    let done =
        context.cluster.propose(Asker::BROKER, Body::CreateEnrolKey(key), None).await.map_err(io::Error::other)?;
    let key = *done.ids.last().ok_or_else(|| io::Error::other("the join token has no ID"))?;
    let (file, bytes) = (file.to_owned(), serde_json::to_vec(&(group.id(), key))?);
    tokio::task::spawn_blocking(move || private_file::replace(&file, &bytes)).await??;
    offer.secret = Some(secret.reveal().to_owned());
    Ok(true)
}

fn view(config: &Valid, settings: &Settings, status: &Status, group: String) -> Option<BuiltInPortal> {
    let url = reqwest::Url::parse(&config.login_url()).ok()?;
    Some(BuiltInPortal {
        group,
        port: url.port(),
        server: config.host.clone(),
        reserved_names: config.web_hosts(),
        has_certificates: status.has_certificates || settings.acme.is_some() || !settings.forwarded_for_from.is_empty(),
        is_behind_web_server: config.listen_local.is_some(),
    })
}
