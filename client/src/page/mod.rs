//! The page on loopback, for people without a terminal.
//!
//! **Invariant:** other users of the machine get no byte. Websites, which run in this user's browser, do not know the secret in
//! the URL, and cannot post from its origin. There is no cookie, because other ports of this machine would get it.

mod actions;
mod branding;
mod server;
mod views;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::clock;
use selvedge_link::login::Server;
use tokio::net::TcpListener;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::account::{Account, Overview};
use crate::command::{self, system_proxy};
use crate::terminal::{output, prompt};
use crate::up::ThroughSocket;
use crate::{Client, Error, Listen, Profile, Report, os};

const PROXY_PORT: u16 = 1080;
/// How often to look whether the user has to sign in.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two browser windows for refused sessions: a program may try again and again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// How long to wait before a proxy that has failed is started again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

const NO_ANSWER: &str =
    "this machine's Selvedge service is stopped or not responding: start the service, or restart the machine";

pub(crate) struct Settings {
    pub(crate) profile: Profile,
    /// Where a new device enrols; `None` to ask the user.
    pub(crate) cluster: Option<Server>,
    pub(crate) proxy: Option<Listen>,
    /// Makes the system use the proxy.
    pub(crate) sets_system: bool,
    /// Shows `client up` while the user has no client of their own.
    pub(crate) may_be_machine: bool,
    /// The browser is opened at the start.
    pub(crate) is_shown: bool,
}

pub(crate) struct Page {
    account: Arc<Account>,
    settings: Settings,
    address: SocketAddr,
    /// The first segment of every path.
    secret: String,
    proxy: Arc<Mutex<Proxy>>,
    logo: tokio::sync::Mutex<branding::CachedLogo>,
    /// The user knows that a sign-in is needed.
    is_told: AtomicBool,
    stop: CancellationToken,
}

/// How programs reach the user's own client.
#[derive(Clone, Default, Hash)]
struct Proxy {
    address: Option<SocketAddr>,
    /// URL of the PAC file, unless the system uses it.
    pac: Option<String>,
    is_system: bool,
    problem: Option<String>,
}

impl Page {
    /// Listens on a free port.
    pub(crate) async fn bind(
        account: Arc<Account>,
        settings: Settings,
        stop: CancellationToken,
    ) -> Result<(Arc<Self>, TcpListener), Error> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, secret) = (listener.local_addr()?, format!("{:032x}", rand::random::<u128>()));
        let is_told = AtomicBool::new(settings.is_shown);
        let logo = tokio::sync::Mutex::default();
        Ok((
            Arc::new(Self { account, settings, address, secret, proxy: Arc::default(), logo, is_told, stop }),
            listener,
        ))
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/{}/", self.address, self.secret)
    }

    /// Serves the page and the proxy until the user quits.
    pub(crate) async fn run(self: &Arc<Self>, listener: TcpListener) {
        let front = async |client: &Client, ending: CancellationToken| {
            while let Err(error) = self.serve_proxy(client, &ending).await {
                *self.proxy.lock() = Proxy { problem: Some(error.to_string()), ..Proxy::default() };
                if ending.run_until_cancelled(sleep(RETRY_PAUSE)).await.is_none() {
                    break;
                }
            }
            Ok(())
        };
        // The front end does not fail.
        let _ = tokio::join!(
            self.account.run(&self.stop, front),
            server::serve(self, listener),
            self.stop.run_until_cancelled(self.remind())
        );
        self.account.stop().await;
    }

    async fn serve_proxy(&self, client: &Client, ending: &CancellationToken) -> Result<(), Error> {
        let usual = SocketAddr::from((Ipv4Addr::LOCALHOST, PROXY_PORT));
        let free = || if std::net::TcpListener::bind(usual).is_ok() { usual } else { (Ipv4Addr::LOCALHOST, 0).into() };
        let listen = self.settings.proxy.unwrap_or_else(|| Listen { address: free(), is_localhost: false });
        let settings = self.settings.sets_system.then(|| block_in_place(os::SystemProxy::prepare)).transpose();
        *self.proxy.lock() = Proxy { problem: settings.as_ref().err().map(output::chain), ..Proxy::default() };
        let proxy = self.proxy.clone();
        let report = move |told| match told {
            Report::Listening(address) => proxy.lock().address = Some(address),
            Report::ProxySettings(url) => proxy.lock().pac = Some(url),
            Report::SystemProxy => proxy.lock().is_system = true,
            _ => {}
        };
        let serving = async {
            if let Ok(Some(settings)) = settings {
                // If the settings cannot be changed, programs can still be pointed at the proxy.
                match system_proxy::serve(client, listen, settings, ending.clone(), report.clone()).await {
                    Ok(()) => return Ok(()),
                    Err(error) => *self.proxy.lock() = Proxy { problem: Some(error.to_string()), ..Proxy::default() },
                }
            }
            crate::proxy(client, listen, ending.clone(), report).await
        };
        // Open connections are not waited for.
        tokio::select! {
            biased;
            outcome = serving => outcome,
            () = ending.cancelled() => Ok(()),
        }
    }

    /// What the page shows, and true if that is the machine's client.
    async fn overview(&self) -> (Overview, bool) {
        let own = self.account.overview().await;
        let is_enrolled = own.has_cluster || selvedge_link::state::State::load(self.account.dir()).is_ok();
        if self.settings.may_be_machine && !is_enrolled {
            // While the service restarts, nobody should be led to enrol a second device.
            let silent = || Overview { failure: Some(NO_ANSWER.to_owned()), has_cluster: true, ..Overview::default() };
            let profile = &self.settings.profile;
            let has_service = || profile.is_default() && os::has_service();
            if let Some(machine) = ThroughSocket(profile).overview().await.or_else(|| has_service().then(silent)) {
                return (machine, true);
            }
        }
        (Overview { has_cluster: is_enrolled || self.settings.cluster.is_some(), ..own }, false)
    }

    /// Opens the browser once each time that a sign-in becomes necessary.
    async fn remind(&self) {
        let (mut seen_ms, mut reminded) = (clock::unix_ms(), None::<Instant>);
        let mut was_revoked = None;
        loop {
            sleep(LOOK_INTERVAL).await;
            let (overview, _) = self.overview().await;
            let is_new = overview.refusals.iter().any(|refusal| refusal.login.is_some() && refusal.at_ms > seen_ms);
            seen_ms = overview.refusals.first().map_or(seen_ms, |latest| latest.at_ms);
            let is_revoked = overview.status.as_ref().is_some_and(|status| status.must_enrol);
            // That is news even if the sign-in before it was too short to be seen here.
            if is_revoked && was_revoked == Some(false) {
                self.is_told.store(false, Ordering::Relaxed);
            }
            was_revoked = Some(is_revoked);
            let is_due = if overview.needs_login() {
                overview.may_sign_in && overview.has_cluster && !self.is_told.swap(true, Ordering::Relaxed)
            } else {
                self.is_told.store(false, Ordering::Relaxed);
                is_new && reminded.is_none_or(|at| at.elapsed() > REMINDER_INTERVAL)
            };
            if is_due {
                reminded = Some(Instant::now());
                command::report(Report::SignIn(self.url()));
                prompt::open(&self.url());
            }
        }
    }
}
