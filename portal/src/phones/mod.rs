//! The WireGuard entry for phones. [`server`] terminates WireGuard, and [`flows`] turns the packets into sessions.
//!
//! **Invariant:** the UDP port is open only while the brokers say that phone access is on, and for a second after.

mod dns;
mod flows;
mod handshakes;
mod inbox;
mod message;
mod page;
mod peer;
mod server;
mod socket;
mod tcp;
mod tunnel;
mod udp;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use gotatun::x25519::StaticSecret;
use selvedge_proto::control::{PhoneSettings, PortalSettings};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::Portal;
use crate::troubles::PHONES;
use peer::Cluster;
use server::Server;
use socket::Socket;

const LISTEN_RETRY: Duration = Duration::from_millis(200);
/// The previous socket stays open until its tasks have ended, so a failure is reported only after this long.
const LISTEN_GRACE: Duration = Duration::from_secs(1);
/// Brokers cut the sessions when access ends. Tunnels stay this much longer, to carry the resets to the phones.
const CLOSE_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(
        "cannot serve phones: no broker has sent a usable WireGuard key and port; check that the brokers have the cluster's encryption keys"
    )]
    Settings,
    #[error("cannot listen for phones on UDP port {port}: {source}; free the port, or change `phones.listen`")]
    Listen { port: u16, source: io::Error },
}

/// Serves phones whenever the settings say so. A new key or port ends every tunnel.
pub(super) async fn keep(portal: Arc<Portal>, mut settings: watch::Receiver<Option<PortalSettings>>) {
    loop {
        let current = phone_settings(&settings.borrow_and_update()).cloned();
        let has_changed = |new: &Option<PortalSettings>| match (phone_settings(new), &current) {
            (Some(new), Some(old)) => new.private_key != old.private_key || new.port != old.port,
            (None, None) => false,
            _ => true,
        };
        let changed = async {
            let is_running = settings.wait_for(has_changed).await.is_ok();
            if current.is_some() {
                sleep(CLOSE_DELAY).await;
            }
            is_running
        };
        let is_running = tokio::select! {
            is_running = changed => is_running,
            never = serve(&portal, current.as_ref()) => match never {},
        };
        if !is_running {
            return;
        }
        portal.troubles.set(PHONES, None);
        if current.is_some() {
            info!("closed the port for phones, because its settings changed");
        }
    }
}

fn phone_settings(settings: &Option<PortalSettings>) -> Option<&PhoneSettings> {
    settings.as_ref()?.phones.as_ref()
}

async fn serve(portal: &Arc<Portal>, settings: Option<&PhoneSettings>) -> Infallible {
    let Some(settings) = settings else { std::future::pending().await };
    let began = Instant::now();
    let server = loop {
        match start(portal, settings) {
            Ok(server) => break server,
            Err(error) => {
                if began.elapsed() >= LISTEN_GRACE && portal.troubles.set(PHONES, Some(error.to_string())) {
                    warn!("{error}");
                }
                sleep(LISTEN_RETRY).await;
            }
        }
    };
    portal.troubles.set(PHONES, None);
    server.run().await
}

fn start(portal: &Arc<Portal>, settings: &PhoneSettings) -> Result<Arc<Server<Cluster>>, StartError> {
    let key = <[u8; 32]>::try_from(&settings.private_key[..]).map_err(|_| StartError::Settings)?;
    let public_port = u16::try_from(settings.port).map_err(|_| StartError::Settings)?;
    let listen = portal.config.load().phones.listen;
    let port = listen.as_ref().map_or(public_port, SocketAddr::port);
    let socket = listen.map_or_else(|| Socket::bind_all(port), Socket::bind);
    let socket = socket.map_err(|source| StartError::Listen { port, source })?;
    info!(listen = %socket.address, "serving phones");
    Ok(Server::new(socket, StaticSecret::from(key), Cluster::new(portal)))
}
