//! Joining without secrets: an end presents an issuer's token, and gets a short-lived identity.
//!
//! The state directory remembers how it joined, so whichever process opens it renews the identity with a fresh token.
//!
//! **Invariant:** the token is sent only to a listener that matches the pin, or whose certificate this machine trusts.

mod token;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_proto::control::KnockKeys;
use selvedge_proto::join::{Credential, JOIN_PATH, JoinRequest, LEAVE, LEAVE_PATH};
use selvedge_proto::renewal::Renewal;
use selvedge_proto::tls::{self, Identity};
use selvedge_proto::{cause, state_file};
use selvedge_types::Backoff;
use selvedge_types::name::check_object;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use crate::authorities::Revision;
use crate::end::{End, stored_brokers};
use crate::enrol::{self, Answer, EnrolKind, Error, Settled};
use crate::login::Server;
use crate::state::{self, Lock, State, identity_path, prepare_dir, write_private};

const JOINED_FILE: &str = "joined.json";
const KEY_FILE: &str = "joined.key";
/// Between attempts to join or renew.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
/// How long an end that stops tries to say so.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the clock is read again, which jumps when a machine wakes up.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How to join: the table `[join]` of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The cluster's name or URL, or `host:port` of a web listener.
    pub cluster: String,
    /// Pin of the cluster's issuer, if its certificate is not from an authority that this machine trusts.
    pub pin: Option<String>,
    /// Name of the join rule.
    pub rule: String,
    /// The file that has the token.
    pub token_file: Option<PathBuf>,
    /// A program that prints the token, with its arguments.
    #[serde(default)]
    pub token_command: Vec<String>,
    /// The audience to ask GitHub Actions for; by default the host name in `cluster`.
    pub audience: Option<String>,
}

impl Settings {
    /// The web listener to ask.
    ///
    /// **Errors** if the settings cannot work.
    pub fn server(&self) -> Result<Server, Error> {
        if self.token_file.is_some() && !self.token_command.is_empty() {
            return Err(Error::Join("give `token_file` or `token_command`, not both".to_owned()));
        }
        let pin = self.pin.as_deref().map(str::trim).filter(|pin| !pin.is_empty()).map(str::parse).transpose();
        Server::parse(
            &self.cluster,
            pin.map_err(|_| Error::Join("`pin` must be 64 hexadecimal digits (the cluster fingerprint)".to_owned()))?,
        )
    }

    /// A fresh token, with the rule that it is for.
    pub async fn credential(&self) -> Result<Credential, Error> {
        Ok(Credential { rule: self.rule.clone(), token: token::get(self).await? })
    }
}

/// What a state directory remembers about its join.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Joined {
    settings: Settings,
    kind: EnrolKind,
    life_ms: u64,
}

#[derive(Deserialize)]
struct JoinAnswer {
    #[serde(flatten)]
    enrolled: Answer,
    life_ms: u64,
}

impl Joined {
    /// None if the identity in the directory was enrolled with a secret.
    pub(crate) fn load(dir: &Path, state: &State) -> Result<Option<Self>, state_file::Error> {
        if state.secret_sha256 == JOINED_FILE {
            state_file::json(&dir.join(JOINED_FILE), state::CURE)
        } else {
            Ok(None)
        }
    }
}

/// Joins, and stores the identity in a state directory. Tries again for as long as `patience` allows: without a limit
/// after any failure, because the rule may be applied later; with one, only after failures that pass by themselves.
pub async fn join(
    settings: &Settings,
    kind: EnrolKind,
    name: &str,
    dir: &Path,
    patience: Option<Duration>,
) -> Result<State, Error> {
    let server = settings.server()?;
    prepare_dir(dir)?;
    let _lock = Lock::take(dir)?;
    let server = server.for_machine(dir)?;
    if let Some(state) = State::load(dir).ok().filter(|state| state.secret_sha256 != JOINED_FILE)
        && enrol::is_valid(&state, dir).await?
    {
        return Err(Error::AlreadyEnrolled { dir: dir.display().to_string(), kind: state.kind, name: state.name });
    }
    let (began, mut retry) = (Instant::now(), RETRY);
    loop {
        let error = match attempt(&server, settings, kind, name, dir).await {
            Ok(state) => return Ok(state),
            Err(error) => error,
        };
        let wait = retry.fail_with_jitter(rand::random());
        if patience.is_some_and(|patience| !may_pass(&error) || began.elapsed() + wait > patience) {
            return Err(error);
        }
        warn!(%error, "cannot join the cluster; retrying");
        sleep(wait).await;
    }
}

/// A name for lists: that of this pod or machine.
pub fn machine_name() -> String {
    let name = hostname::get().ok().and_then(|name| name.into_string().ok());
    name.filter(|name| check_object(name).is_ok()).unwrap_or_else(|| "unnamed".to_owned())
}

fn may_pass(error: &Error) -> bool {
    use selvedge_proto::https::Error::WrongCluster;
    match error {
        Error::Web(WrongCluster { .. }) => false,
        Error::Web(_) | Error::TokenService(_) => true,
        Error::Refused { status, .. } => *status == 429 || *status >= 500,
        _ => false,
    }
}

async fn attempt(
    server: &Server,
    settings: &Settings,
    kind: EnrolKind,
    name: &str,
    dir: &Path,
) -> Result<State, Error> {
    // The cluster recognises this identity by its key.
    let key_path = dir.join(KEY_FILE);
    let mut key = tls::stored_key(&key_path)?;
    let JoinAnswer { enrolled, life_ms } = match exchange(server, settings, kind, name, &key, 0).await {
        // The directory has joined by another rule before, or as somebody else.
        Err(Error::Refused { status: 409, .. }) => {
            state::remove(&key_path)?;
            key = tls::stored_key(&key_path)?;
            exchange(server, settings, kind, name, &key, 0).await?
        }
        answer => answer?,
    };
    // Another process may renew, in another working directory.
    let token_file = settings.token_file.as_ref().map(|path| std::path::absolute(path).unwrap_or(path.clone()));
    let joined = Joined { settings: Settings { token_file, ..settings.clone() }, kind, life_ms };
    write_private(&dir.join(JOINED_FILE), json!(joined).to_string().as_bytes())?;
    let (web, pin) = (server.web().to_owned(), server.pin().unwrap_or(enrolled.anchors.pin()));
    let settled = Settled { web, pin, kind, name: name.to_owned(), secret_sha256: JOINED_FILE.to_owned() };
    enrol::settle(enrolled, &key, settled, dir)
}

async fn exchange(
    server: &Server,
    settings: &Settings,
    kind: EnrolKind,
    name: &str,
    key: &str,
    known_authority: u64,
) -> Result<JoinAnswer, Error> {
    let (credential, csr) = (settings.credential().await?, STANDARD.encode(tls::csr_knowing(key, known_authority)?));
    let request = JoinRequest { credential, kind: kind.to_string(), name: name.to_owned(), csr };
    server.ask(JOIN_PATH, &json!(request)).await.map_err(|error| match error {
        Error::Web(selvedge_proto::https::Error::Untrusted { address, source }) => Error::Join(format!(
            "this machine does not trust the certificate of `{address}` ({}); if it is your cluster, pass the \
             cluster fingerprint from `selvedge context list` as `--pin`, or as `pin` in `[join]`",
            cause::describe(&source)
        )),
        error => error,
    })
}

/// Renews an end's identity after a third of its life, for as long as the end runs.
pub(crate) async fn keep(end: Arc<End>, mut joined: Joined) {
    let (mut retry, mut was_refused) = (RETRY, false);
    loop {
        let end_ms = end.identity.load().validity_ms().map_or(0, |(_, end_ms)| end_ms);
        let left_ms = end_ms.saturating_sub(joined.life_ms * 2 / 3).saturating_sub(end.clock.now_ms());
        let wait = sleep(CHECK_INTERVAL.min(Duration::from_millis(left_ms)));
        tokio::select! {
            () = wait => if left_ms > 0 { continue },
            // Its rule may have been deleted and applied again, or the cluster restored.
            () = end.unknown.notified() => {}
        }
        // Also after a success, in case this machine's clock is far ahead.
        let mut pause = Duration::from_millis(joined.life_ms / 6).min(CHECK_INTERVAL * 3);
        match renew(&end, &joined).await {
            Ok(life_ms) => {
                joined.life_ms = life_ms;
                pause = pause.min(Duration::from_millis(life_ms / 6));
                retry.reset();
                was_refused = false;
            }
            Err(error) => {
                // Commands of the client show only errors.
                let is_refused = matches!(error, Error::Refused { status: 403, .. });
                let is_news = !std::mem::replace(&mut was_refused, is_refused) && is_refused;
                match is_news || end_ms.saturating_sub(end.clock.now_ms()) < joined.life_ms / 3 {
                    true => error!(%error, "cannot renew the identity, and access stops when it expires; retrying"),
                    false => warn!(%error, "cannot renew the identity with a fresh token; retrying"),
                }
                pause = pause.min(retry.fail_with_jitter(rand::random()));
            }
        }
        sleep(pause).await;
    }
}

/// Returns the life of the renewed identity.
pub(crate) async fn renew(end: &Arc<End>, joined: &Joined) -> Result<u64, Error> {
    let (pin, key) = (end.anchors.pin(), tls::stored_key(&end.dir().join(KEY_FILE))?);
    let revision = end.stored_revision();
    let known = Revision::known(revision);
    let mut answer = Err(Error::NoCluster);
    for web in end.webs() {
        answer = exchange(&Server::pinned(web, pin), &joined.settings, joined.kind, &end.name(), &key, known).await;
        if !matches!(answer, Err(Error::Web(_) | Error::Refused { status: 500.., .. })) {
            break;
        }
    }
    let JoinAnswer { enrolled, life_ms } = answer?;
    let identity = enrol::identity_in(&enrolled, pin, joined.kind, &key)?;
    if let Some(history) = &enrolled.authorities {
        end.take_authorities(history);
    }
    // A pin also leads to successors that no root key has signed.
    crate::trust::verify_own(&end.anchors, identity.chain(), &enrolled.spiffe, crate::clock::unix_ms())?;
    if enrolled.spiffe == end.spiffe {
        if end.must_exchange() {
            let keys = enrolled.knock_keys.iter().filter_map(|key| STANDARD.decode(key).ok()).collect();
            end.take_knock_keys(&KnockKeys { keys });
        }
        end.take_identity(identity, Vec::new())?;
        end.acknowledge(revision);
    } else {
        end.replaced.cancel();
    }
    Ok(life_ms)
}

/// Ends the identity in a state directory, if it has joined by a rule. If that fails, it ends when it expires.
pub async fn leave(dir: &Path) {
    let Some(state) = State::load(dir).ok().filter(|state| state.secret_sha256 == JOINED_FILE) else { return };
    match timeout(LEAVE_TIMEOUT, tell_of_leaving(dir, &state)).await {
        Ok(Ok(())) => info!("left the cluster"),
        Ok(Err(error)) => warn!(%error, "cannot leave the cluster; the identity stays valid until it expires"),
        Err(_) => warn!("timed out leaving the cluster; the identity stays valid until it expires"),
    }
}

async fn tell_of_leaving(dir: &Path, state: &State) -> Result<(), Error> {
    let request = json!(Renewal::new(&Identity::load(&identity_path(dir))?, LEAVE.to_vec())?);
    let others = stored_brokers(state)?.brokers.into_iter().map(|broker| broker.web).filter(|web| !web.is_empty());
    let mut answer = Ok(());
    for web in [state.web.clone()].into_iter().chain(others) {
        answer = Server::pinned(web, state.anchors.pin()).ask(LEAVE_PATH, &request).await;
        if !matches!(answer, Err(Error::Web(_) | Error::Refused { status: 500.., .. })) {
            break;
        }
    }
    answer?;
    state::remove(&dir.join(KEY_FILE))?;
    Ok(State::forget(dir)?)
}
