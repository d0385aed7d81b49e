//! A client whose user signs in and out while it runs, on a device that may not be enrolled yet.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::login::{Prompt, Server, StepUp, Way};
use selvedge_link::{enrol, state};
use selvedge_proto::cause::{describe, tls_error};
use selvedge_proto::control::Branding;
use selvedge_proto::https;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_rustls::rustls;
use tokio_util::sync::CancellationToken;

use crate::platform::PLATFORM;
use crate::refusals::Refusal;
use crate::{Client, Error, Options, SignInOptions, Status, os};

/// How often to look whether the device has been enrolled.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// How long the front end of a stopped client may take to release the state directory.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// A state directory, and the client that runs on it once the device is enrolled.
pub(crate) struct Account {
    options: Options,
    client: Mutex<Option<Client>>,
    /// Held while the client is started, and while somebody signs in.
    turn: tokio::sync::Mutex<()>,
    /// Abandons the sign-in that was begun last.
    attempt: Mutex<CancellationToken>,
    /// Why the client does not run, or the last sign-in failed.
    failure: Mutex<Option<String>>,
}

/// What a user sees of an account.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Overview {
    /// `None` until the device is enrolled.
    pub(crate) status: Option<Status>,
    pub(crate) refusals: Vec<Refusal>,
    pub(crate) failure: Option<String>,
    /// The cluster is known, so the user is not asked for it.
    pub(crate) has_cluster: bool,
    /// This user may sign out, list the applications, and request access.
    pub(crate) may_act: bool,
    pub(crate) may_sign_in: bool,
}

impl Overview {
    /// Empty until a broker has sent it.
    pub(crate) fn branding(&self) -> Branding {
        self.status.as_ref().and_then(|status| status.organisation.clone()).unwrap_or_default()
    }

    /// Returns true if nothing works until a user signs in.
    pub(crate) fn needs_login(&self) -> bool {
        let Some(status) = &self.status else { return true };
        status.login.as_ref().is_some_and(|login| status.must_enrol || !login.is_valid())
    }
}

impl Account {
    /// `client` runs on the state directory already.
    pub(crate) fn new(options: Options, client: Option<Client>) -> Arc<Self> {
        let (turn, attempt, failure) = Default::default();
        Arc::new(Self { options, client: Mutex::new(client), turn, attempt, failure })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.options.state_dir
    }

    pub(crate) fn client(&self) -> Result<Client, Error> {
        self.client.lock().clone().ok_or_else(|| Error::Machine("not signed in on this device".to_owned()))
    }

    pub(crate) async fn overview(&self) -> Overview {
        let mut overview =
            Overview { failure: self.failure.lock().clone(), may_act: true, may_sign_in: true, ..Overview::default() };
        if let Ok(client) = self.client() {
            overview.has_cluster = true;
            overview.status = client.status_now().await.ok();
            overview.refusals = client.refusals().await.unwrap_or_default();
        }
        overview
    }

    /// Runs a front end whenever the device is enrolled, until `stop` or until it fails. Its token tells it to end.
    pub(crate) async fn run(
        &self,
        stop: &CancellationToken,
        front: impl AsyncFn(&Client, CancellationToken) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while let Some(client) = stop.run_until_cancelled(self.enrolled()).await {
            let ending = client.stop_token();
            let mut serving = std::pin::pin!(front(&client, ending.clone()));
            if let Some(outcome) = stop.run_until_cancelled(&mut serving).await {
                outcome?;
            } else {
                ending.cancel();
                return serving.await;
            }
        }
        Ok(())
    }

    /// Stops the client, if one runs.
    pub(crate) async fn stop(&self) {
        let client = self.client.lock().take();
        if let Some(client) = client {
            client.stop().await;
        }
    }

    /// Begins a sign-in in place of an earlier one, and returns the URL for the user's browser.
    pub(crate) async fn begin_sign_in(
        self: &Arc<Self>,
        server: Option<Server>,
        step_up: StepUp,
        on_success: impl FnOnce() + Send + 'static,
    ) -> Result<String, Error> {
        let (state_dir, name) = (self.dir().to_owned(), os::host_name()?);
        let options = SignInOptions { state_dir, server, name, way: Way::Browser, step_up };
        let (account, attempt) = (self.clone(), CancellationToken::new());
        std::mem::replace(&mut *self.attempt.lock(), attempt.clone()).cancel();
        let (urls, mut url) = mpsc::channel(1);
        selvedge_proto::spawn(attempt.run_until_cancelled_owned(async move {
            let _turn = account.turn.lock().await;
            *account.failure.lock() = None;
            let prompt = |prompt: Prompt<'_>| {
                let (Prompt::Open { url, .. } | Prompt::Enter { url, .. }) = prompt else { return };
                // Fails if the caller is gone, and the sign-in then times out.
                let _ = urls.try_send(url.to_owned());
            };
            match account.sign_in(options, prompt).await {
                Ok(()) => on_success(),
                Err(error) => *account.failure.lock() = Some(format!("cannot sign in: {}", sign_in_problem(&error))),
            }
        }));
        match url.recv().await {
            Some(url) if url.starts_with("https://") => Ok(url),
            Some(_) => Err(Error::Machine("the cluster's sign-in page does not use HTTPS".to_owned())),
            None => Err(Error::Machine(
                self.failure.lock().take().unwrap_or_else(|| "this sign-in was replaced by a newer one".to_owned()),
            )),
        }
    }

    pub(crate) async fn sign_out(&self) -> Result<(), Error> {
        self.attempt.lock().cancel();
        crate::logout(self.dir()).await.map_err(|error| Error::Machine(describe(&error)))
    }

    async fn sign_in(&self, options: SignInOptions, prompt: impl Fn(Prompt<'_>) + Sync) -> Result<(), enrol::Error> {
        let mut deadline = None;
        loop {
            match crate::login(options.clone(), &prompt).await {
                // A device that was revoked enrols anew, for which its client must not run.
                Err(enrol::Error::State(state::Error::InUse(_))) if deadline.is_none_or(|at| Instant::now() < at) => {
                    deadline.get_or_insert(Instant::now() + RELEASE_TIMEOUT);
                    self.stop().await;
                    sleep(LOOK_INTERVAL).await;
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    async fn enrolled(&self) -> Client {
        loop {
            if let Ok(client) = self.client() {
                return client;
            }
            let turn = self.turn.lock().await;
            match Client::start(self.options.clone(), PLATFORM).await {
                Ok(client) => (*self.client.lock(), *self.failure.lock()) = (Some(client), None),
                Err(error) => {
                    if !matches!(error, Error::State(state::Error::NotEnrolled(_))) {
                        *self.failure.lock() = Some(describe(&error));
                    }
                    drop(turn);
                    sleep(LOOK_INTERVAL).await;
                }
            }
        }
    }
}

/// Describes a failed sign-in for the page, whose users cannot set flags or environment variables.
pub(crate) fn sign_in_problem(error: &enrol::Error) -> String {
    let enrol::Error::Web(error) = error else { return describe(error) };
    match error {
        https::Error::Address(text) => format!("`{text}` is not an address like access.example.com"),
        https::Error::Unreachable { address, source, .. } => {
            format!("cannot reach `{address}`: {}; check the address and your network", describe(source))
        }
        https::Error::Untrusted { address, source } => format!(
            "this machine does not trust the certificate of `{address}` ({}); if it is your cluster, go back and \
             choose “Enter a cluster fingerprint”",
            describe(source)
        ),
        https::Error::Handshake { address, source } | https::Error::WrongCluster { address, source }
            if matches!(tls_error(source), Some(rustls::Error::InvalidMessage(_))) =>
        {
            format!("no Selvedge cluster found at `{address}`: check the address and port")
        }
        other => describe(other),
    }
}

/// The cluster that an administrator has set for this machine.
pub(crate) fn managed_server() -> anyhow::Result<Option<Server>> {
    let Some(cluster) = os::managed_setting("Cluster")? else { return Ok(None) };
    let pin = os::managed_setting("Pin")?.map(|pin| pin.trim().parse()).transpose()?;
    Ok(Some(Server::parse(cluster.trim(), pin)?))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn the_page_gives_no_advice_that_needs_a_terminal() {
        let address = || "access.test:443".to_owned();
        let timed_out = io::Error::from(io::ErrorKind::TimedOut);
        let unknown_ca = io::Error::other(rustls::Error::from(rustls::CertificateError::UnknownIssuer));
        let not_tls = io::Error::other(rustls::Error::from(rustls::InvalidMessage::InvalidContentType));
        for (error, advice) in [
            (https::Error::Unreachable { address: address(), may_need_proxy: true, source: timed_out }, "your network"),
            (https::Error::Untrusted { address: address(), source: unknown_ca }, "Enter a cluster fingerprint"),
            (https::Error::Handshake { address: address(), source: not_tls }, "no Selvedge cluster"),
        ] {
            let text = sign_in_problem(&enrol::Error::Web(error));
            assert!(text.contains(advice) && !text.contains("--") && !text.contains("HTTPS_PROXY"), "{text}");
        }
    }
}
