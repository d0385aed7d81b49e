//! A portal on a broker's server, which gets its connections, its join token and some settings from that broker.
//!
//! **Invariant:** only the broker's user can pass a connection and name its source.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::enrol::{self, EnrolKind, Options};
use selvedge_link::metrics::Limits;
use selvedge_link::service::{HealthPort, Role, Service};
use selvedge_link::state::{self, State};
use selvedge_proto::incoming::{Handover, Incoming};
use selvedge_proto::os::portal_socket::{self, Message, Offer, Settings, Status};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::config::Broker;
use super::{Config, Error};
use crate::metric_names::PORTAL_LIMITS;

const ENROL_RETRY: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the portal and its broker last told each other.
struct BuiltIn {
    offer: watch::Sender<Option<Offer>>,
    status: Mutex<Status>,
}

pub(super) async fn run(service: &Service, config: &Config, broker: &Broker) -> Result<(), Error> {
    let listener = bind(&broker.socket).map_err(|error| {
        Error::Config(format!(
            "cannot listen on `{}`: {error}. The portal's user must own its directory; with systemd, set \
             `RuntimeDirectory=selvedge-portal`",
            broker.socket.display()
        ))
    })?;
    let (handover, incoming) = Incoming::shared(config.listen);
    let has_certificates = config.acme.is_some() || !config.certificates.is_empty();
    let status = Mutex::new(Status { id: enrolled_id(config)?, has_certificates });
    let this = Arc::new(BuiltIn { offer: watch::channel(None).0, status });
    let serving = async {
        info!("waiting for the broker, and for a first web application");
        let settings = tokio::select! {
            settings = this.enrolled(config) => settings?,
            () = service.run(&this, HealthPort::WhenPossible(config.health)) => return Ok(()),
        };
        // The file may have changed during a long wait.
        let config = Config::load(&service.file)?.inherit(Some(&settings)).map_err(Error::Config)?;
        let incoming = config.broker.is_some().then_some(incoming);
        let mut offers = this.offer.subscribe();
        let has_changed = |offer: &Option<Offer>| offer.as_ref().is_some_and(|offer| offer.settings != settings);
        let restart = async {
            if offers.wait_for(has_changed).await.is_ok() {
                warn!("the broker's settings have changed: stopping, so that the next start uses them");
                service.signals.drain.cancel();
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            served = Box::pin(super::serve(service, config, incoming)) => served,
            () = restart => Ok(()),
        }
    };
    tokio::select! {
        served = serving => served,
        () = this.receive(listener, broker.uid, handover) => Ok(()),
    }
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    // The broker runs as another user, which is checked for each connection.
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

fn enrolled_id(config: &Config) -> Result<Option<String>, Error> {
    match State::load(&config.state) {
        Ok(state) => Ok(Some(state.id)),
        Err(state::Error::NotEnrolled(_)) => Ok(None),
        Err(error) => Err(Error::Join(error.into())),
    }
}

impl BuiltIn {
    /// Waits until the portal has an identity and the broker's settings.
    async fn enrolled(&self, config: &Config) -> Result<Settings, Error> {
        let mut offers = self.offer.subscribe();
        loop {
            offers.changed().await.expect("`self` has the sender");
            let offer = offers.borrow_and_update().clone();
            let Some(Offer { settings, secret }) = offer else { continue };
            if let Some(id) = enrolled_id(config)? {
                // The broker must have the ID before a CA checks a name, and gets it with the next response.
                if self.status.lock().id.replace(id).is_some() {
                    return Ok(settings);
                }
                continue;
            }
            let Some(secret) = secret else { continue };
            let Settings { name, web, .. } = settings;
            let options = Options { web, secret, kind: EnrolKind::Portal, name, state_dir: config.state.clone() };
            if let Err(error) = enrol::enrol(options).await {
                warn!(%error, "cannot enrol; retrying");
                sleep(ENROL_RETRY).await;
            }
        }
    }

    /// Receives the broker's messages. The broker limits how many it sends at a time.
    async fn receive(self: &Arc<Self>, listener: UnixListener, broker_uid: Option<u32>, handover: Handover) {
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let (this, handover) = (self.clone(), handover.clone());
            selvedge_proto::spawn(async move {
                let status = this.status.lock().clone();
                match portal_socket::answer(socket, broker_uid, &status).await {
                    Ok((Message::Offer(offer), _)) => drop(this.offer.send_replace(Some(*offer))),
                    Ok((Message::Connection(from), stream)) => {
                        let is_queued = stream.is_some_and(|stream| handover.try_send((stream, from)).is_ok());
                        metrics::counter!(PORTAL_LIMITS.limited, "what" => "connections")
                            .increment(u64::from(!is_queued));
                    }
                    Err(error) => debug!(%error, "refused a message on the broker's socket"),
                }
            });
        }
    }
}

/// The service while it waits. It is healthy as long as nothing is published through it.
impl Role for BuiltIn {
    const NAME: &str = "portal";
    const LIMITS: Limits = PORTAL_LIMITS;

    fn trouble(&self) -> Option<String> {
        let has_token = self.offer.borrow().as_ref().is_some_and(|offer| offer.secret.is_some());
        (has_token || self.status.lock().id.is_some()).then(|| "waiting for the broker on this server".to_owned())
    }

    fn reload(&self, file: &Path) -> Result<Vec<&'static str>, String> {
        Config::load(file).map(|_| Vec::new()).map_err(|error| error.to_string())
    }

    fn begin_drain(&self) -> Duration {
        Duration::ZERO
    }

    fn open(&self) -> usize {
        0
    }
}
