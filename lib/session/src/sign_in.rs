//! Logging in and out on this device.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_link::authorities;
use selvedge_link::enrol::{self, EnrolKind, Error, Settled};
use selvedge_link::login::StepUp;
use selvedge_link::login::{Finished, Options as SignIn, Prompt, Purpose, Server, Way, sign_in};
use selvedge_link::retire::Retirement;
use selvedge_link::state::{self, Lock, State, identity_path, prepare_dir};
use selvedge_proto::private_file;
use selvedge_proto::renewal::Renewal;
use selvedge_proto::tls::{self, Identity};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::local::{self, Running};
use super::login::Login;

/// How long to wait for a client that is starting or stopping on the same state directory.
const RUNNING_TIMEOUT: Duration = Duration::from_secs(5);

/// Exists while the cluster has not been told about a sign-out.
const PENDING_FILE: &str = "sign-out-pending";
const PENDING_INTERVAL: Duration = Duration::from_secs(10);

/// How to log in.
#[derive(Clone, Debug)]
pub struct Options {
    /// State directory of the client; created if this device is new.
    pub state_dir: PathBuf,
    /// The cluster; needed only if this device is new.
    pub server: Option<Server>,
    /// Name of this device, if it is new.
    pub name: String,
    /// Where the user signs in.
    pub way: Way,
    /// What the login must have.
    pub step_up: StepUp,
}

/// A login on this device.
#[derive(Debug)]
pub struct LoggedIn {
    /// Who is logged in.
    pub login: Finished,
    /// True if the login has enrolled this device.
    pub is_new_device: bool,
}

/// Logs a user in on this device, and enrols it if it is new. A user who was logged in before is logged out.
///
/// **Durability**: as [`enrol::enrol`].
pub async fn login(options: Options, prompt: impl Fn(Prompt<'_>)) -> Result<LoggedIn, Error> {
    let Options { state_dir, mut server, name, way, step_up } = options;
    if State::load(&state_dir).is_ok_and(|state| state.kind == EnrolKind::Device.as_str()) {
        catch_up(&state_dir).await;
    }
    server = server.map(|server| server.for_machine(&state_dir)).transpose()?;
    let known = match State::load(&state_dir) {
        Ok(state) if state.kind == EnrolKind::Device.as_str() => {
            let is_valid = enrol::is_valid(&state, &state_dir).await?;
            if !is_valid {
                server = server.or_else(|| servers(&state).into_iter().next());
            }
            is_valid.then_some(state)
        }
        Ok(state) => {
            let dir = state_dir.display().to_string();
            return Err(Error::AlreadyEnrolled { dir, kind: state.kind, name: state.name });
        }
        Err(state::Error::NotEnrolled(_)) => None,
        Err(error) => return Err(error.into()),
    };
    let Some(state) = known else {
        let server = server.ok_or(Error::NoCluster)?;
        prepare_dir(&state_dir)?;
        let _lock = Lock::take(&state_dir)?;
        let key_pem = enrol::pending_key(&state_dir)?;
        let csr = STANDARD.encode(tls::csr(&key_pem)?);
        let web = server.web().to_owned();
        let pin = server.pin();
        let wanted =
            SignIn { server, purpose: Purpose::Client, way, machine: name.clone(), anew: false, is_new: true, step_up };
        let mut login = sign_in(wanted, prompt).await?.finish(json!({ "csr": csr })).await?;
        let answer = login.enrolled.take().ok_or_else(|| Error::Answer("the device identity is missing".to_owned()))?;
        let pin = pin.unwrap_or_else(|| answer.anchors.pin());
        let settled = Settled { web, pin, kind: EnrolKind::Device, name, secret_sha256: String::new() };
        // Without its old key, a device cannot remove its old entry.
        let former = Retirement::sign(&state_dir).ok();
        let state = enrol::settle(answer, &key_pem, settled, &state_dir)?;
        if let Some(former) = former {
            former.replace_device(&state).await;
        }
        return Ok(LoggedIn { login, is_new_device: true });
    };
    deliver_sign_out(&state_dir).await;
    let is_logged_in = Login::of(&state_dir, crate::Platform::default()).is_some_and(|login| login.is_valid());
    let machine = state.name.clone();
    let server = match server {
        Some(server) => server,
        None => reachable(&state).await?,
    };
    let wanted = SignIn { server, purpose: Purpose::Client, way, machine, anew: is_logged_in, is_new: false, step_up };
    let proof = json!({ "device": proof(&state_dir)? });
    let login = sign_in(wanted, prompt).await?.finish(proof).await?;
    let grant = login.grant.clone().ok_or_else(|| Error::Answer("the sign-in grant is missing".to_owned()))?;
    adopt(&state_dir, Some(grant)).await?;
    Ok(LoggedIn { login, is_new_device: false })
}

/// Logs out whoever is logged in on this device. The device stays enrolled.
///
/// **Errors**: the running client or the cluster could not be told. A client tells the cluster later.
pub async fn logout(state_dir: &std::path::Path) -> Result<(), Error> {
    State::load(state_dir)?;
    let adopted = adopt(state_dir, None).await;
    // A full disk must not keep the cluster from being told now.
    if let Err(error) = private_file::replace(&state_dir.join(PENDING_FILE), b"") {
        tracing::warn!(%error, "cannot store the sign-out, so it will not be retried");
    }
    catch_up(state_dir).await;
    let told = tell_cluster(state_dir, &State::load(state_dir)?).await;
    adopted?;
    told.map_err(|error| Error::NotTold(Box::new(error)))
}

/// Delivers any sign-out that could not reach the cluster. Never returns.
pub(crate) async fn deliver_sign_outs(dir: PathBuf) {
    loop {
        deliver_sign_out(&dir).await;
        sleep(PENDING_INTERVAL).await;
    }
}

async fn deliver_sign_out(dir: &std::path::Path) {
    // A newer login has replaced the old one, and must not be ended.
    if dir.join(PENDING_FILE).exists()
        && let Ok(state) = State::load(dir)
        && state.grants.is_empty()
        && let Err(error) = tell_cluster(dir, &state).await
    {
        tracing::debug!(%error, "cannot tell the cluster about a sign-out; retrying");
    }
}

async fn tell_cluster(dir: &std::path::Path, state: &State) -> Result<(), Error> {
    let proof = json!({ "device": proof(dir)? });
    let mut outcome = Ok(());
    for server in servers(state) {
        outcome = server.ask::<Value>("/login/v1/logout", &proof).await.map(drop);
        if matches!(outcome, Ok(()) | Err(Error::Refused { status: 400..=428, .. })) {
            // If the file stays, the cluster is only told again.
            let _ = std::fs::remove_file(dir.join(PENDING_FILE));
            break;
        }
    }
    outcome
}

/// If this fails, so does the next request, which tells the user why.
async fn catch_up(dir: &std::path::Path) {
    if let Err(error) = Box::pin(authorities::catch_up(dir)).await {
        tracing::warn!(%error, "cannot follow a change of the certificate authority (CA)");
    }
}

/// Proves that this is the enrolled device.
fn proof(dir: &std::path::Path) -> Result<Renewal, Error> {
    Ok(Renewal::new(&Identity::load(&identity_path(dir))?, Vec::new())?)
}

/// The web listeners that this device knows.
fn servers(state: &State) -> Vec<Server> {
    let pin = state.anchors.pin();
    authorities::web_listeners(state).into_iter().map(|web| Server::pinned(web, pin)).collect()
}

/// The first web listener that can be reached.
async fn reachable(state: &State) -> Result<Server, Error> {
    let mut last = Error::NoCluster;
    for server in servers(state) {
        match server.ask::<Value>("/login/v1/begin", &json!({})).await {
            Err(error @ Error::Web(_)) => last = error,
            _ => return Ok(server),
        }
    }
    Err(last)
}

/// Stores a grant, or deletes the stored one. A client that is running on this device uses it from now on.
async fn adopt(dir: &std::path::Path, grant: Option<String>) -> Result<(), Error> {
    let deadline = Instant::now() + RUNNING_TIMEOUT;
    loop {
        let in_use = match Lock::take(dir) {
            Ok(_lock) => {
                let mut state = State::load(dir)?;
                state.grants = grant.into_iter().collect();
                return Ok(state.save(dir)?);
            }
            Err(error @ state::Error::InUse(_)) => error,
            Err(error) => return Err(error.into()),
        };
        match local::find(dir).await {
            Running::Serving => match local::adopt(dir, grant.clone()).await {
                Ok(()) => return Ok(()),
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
                Err(error) => return Err(Error::Running(error.to_string())),
            },
            Running::Suspended { lock } => {
                local::unseat(dir, lock).map_err(|error| Error::Running(error.to_string()))?
            }
            Running::No if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
            Running::No => return Err(in_use.into()),
        }
    }
}
