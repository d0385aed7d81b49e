//! The socket on which every user of the machine can ask `client up` about its state and about names.
//!
//! **Invariant:** callers learn only what their programs could find out by connecting; they get no ticket, and name no file
//! and no cluster. Only the user who runs the client, and its operator, may act in the name of its identity, or get a credential.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use hickory_proto::rr::RecordType;
use parking_lot::Mutex;
use selvedge_link::dns::upstream;
use selvedge_link::state::{self, State};
use selvedge_proto::cause;
use selvedge_session::credential::{CredentialRequest, Issuance};
use selvedge_types::name::Host as Name;
use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::claims::Claims;
use super::machine::source_for;
use super::{Cluster, Reporter, Setup, Shared, operator};
use crate::account::{Account, Overview};
use crate::applications::Applications;
use crate::local::{read, write};
use crate::os::machine_socket::{self, Listener};
use crate::{Error, Plea, Profile, Report, Scope, Status, Step, dns, os, refusals};

/// Questions of one user at a time; further ones are turned away.
const QUESTIONS_PER_USER_MAX: usize = 16;
/// The same for those who get credentials: each `ssh` asks.
const QUESTIONS_OF_OPERATOR_MAX: usize = 256;
/// Time limit for a question and its answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Question {
    Status,
    Why { host: String, port: Option<u16>, plea: Option<Plea> },
    Ping { host: String, port: Option<u16> },
    Overview,
    Applications,
    Logo,
    SignIn { step_up: String },
    SignOut,
    Claims,
    Bypass { host: String, port: Option<u16> },
    Credential(CredentialRequest),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reply {
    Status(Box<Status>),
    Why(String),
    Steps(Vec<Step>),
    Overview(Box<Overview>),
    Applications(Applications),
    Logo(String),
    /// The URL at which to sign in.
    Open(String),
    Claims(Box<Claims>),
    Credential(Issuance),
    Done,
    Failed(String),
}

/// What callers ask about.
pub(super) struct Host {
    pub(super) account: Arc<Account>,
    /// Makes this a service to which any user may sign in while nobody is signed in.
    cluster: Option<Cluster>,
    /// `None` while there is no device.
    pub(super) shared: ArcSwapOption<Shared>,
    /// Why there is none.
    pub(super) problem: Mutex<Option<String>>,
}

/// Opens a profile's socket. Only the default profile may run without it, and only alone: profiles that cannot read each
/// other's claims would send private names to the wrong DNS servers, and any user can take a socket's name first.
pub(super) async fn listen(profile: &Profile, report: &Reporter) -> Result<Option<Listener>, Error> {
    const CURE: &str = "stop any other program that has it (`ss -xap | grep selvedge-client-up`)";
    let default = Profile::default();
    if !profile.is_default() && default.has_device() && machine_socket::connect(&default).await.is_err() {
        return Err(Error::Machine(format!(
            "cannot reach the control socket of profile `default`: {CURE}, and restart that profile"
        )));
    }
    match Listener::bind(profile).map_err(|error| cause::describe(&error)) {
        Ok(listener) => Ok(Some(listener)),
        Err(reason) if profile.is_default() && profile.others().is_empty() => {
            report(Report::Trouble(format!(
                "cannot open the control socket, so `status` and `down` cannot find this client: {reason}"
            )));
            Ok(None)
        }
        Err(reason) => {
            Err(Error::Machine(format!("cannot open the control socket of profile `{profile}`: {reason}; {CURE}")))
        }
    }
}

/// Answers questions, for as long as it is polled.
pub(super) async fn serve(host: Arc<Host>, mut listener: Listener) {
    let asking = Arc::new(Mutex::new(BTreeMap::<String, usize>::new()));
    loop {
        let Ok((user, stream)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        match asking.lock().entry(user.clone()).or_default() {
            count if *count >= QUESTIONS_OF_OPERATOR_MAX => continue,
            count if *count >= QUESTIONS_PER_USER_MAX && !host.may_act(&user) => continue,
            count => *count += 1,
        }
        let (host, asking) = (host.clone(), asking.clone());
        selvedge_proto::spawn(async move {
            let exchange = async {
                let mut stream = BufReader::new(stream);
                let reply = host.answer(&user, read(&mut stream).await?).await;
                write(&mut stream, &reply.unwrap_or_else(|error| Reply::Failed(error.to_string()))).await
            };
            if let Ok(Err(error)) = timeout(TIMEOUT, exchange).await {
                debug!(%error, user, "cannot answer a local user");
            }
            *asking.lock().entry(user).or_insert(1) -= 1;
        });
    }
}

impl Host {
    pub(super) fn new(account: Arc<Account>, cluster: Option<Cluster>) -> Self {
        Self { account, cluster, shared: ArcSwapOption::empty(), problem: Mutex::default() }
    }

    fn may_act(&self, user: &str) -> bool {
        machine_socket::own_user().is_ok_and(|own| own == user) || operator::is(self.account.dir(), user)
    }

    async fn answer(&self, user: &str, question: Question) -> Result<Reply, Error> {
        let is_owner = machine_socket::own_user().is_ok_and(|own| own == user);
        let may_act = self.may_act(user);
        let refused = |what: &str| {
            let administrator = os::ADMINISTRATOR;
            Err(Error::Machine(format!(
                "only {administrator} and the user who signed in can {what} this machine's client"
            )))
        };
        match question {
            Question::Status => {
                Ok(Reply::Status(Box::new(self.shown(self.account.client()?.status().await?, is_owner))))
            }
            Question::Overview => Ok(Reply::Overview(Box::new(self.overview(is_owner, may_act).await))),
            Question::Logo => self.account.client()?.logo().await.map(Reply::Logo),
            Question::Applications if !may_act => refused("list the applications of"),
            Question::Applications => self.account.client()?.applications().await.map(Reply::Applications),
            Question::SignIn { .. } if user.is_empty() || !self.overview(is_owner, may_act).await.may_sign_in => {
                refused("sign in to")
            }
            Question::SignIn { step_up } => self.begin_sign_in(user, &step_up).await.map(Reply::Open),
            Question::SignOut if !may_act => refused("sign out of"),
            Question::SignOut => self.account.sign_out().await.map(|()| Reply::Done),
            Question::Why { plea: Some(_), .. } if !may_act => refused("request access for"),
            Question::Why { host, port, plea } => {
                let alias = match self.shared.load_full() {
                    Some(shared) => private_alias(&shared, &host).await,
                    None => None,
                };
                self.account.client()?.why(&alias.unwrap_or(host), port, plea).await.map(Reply::Why)
            }
            Question::Claims if !may_act => refused("list the applications of"),
            Question::Claims => {
                let claims = self.shared.load_full().and_then(|it| it.claims.load_full().0.get(&it.profile).cloned());
                Ok(Reply::Claims(Box::new(claims.unwrap_or_default())))
            }
            Question::Bypass { .. } if !may_act => refused("bypass"),
            Question::Bypass { host, port } => match self.shared.load_full() {
                Some(shared) => match &shared.exit {
                    Some(exit) => {
                        shared.bypass_exit(exit, &host, port).await.map(|url| url.map_or(Reply::Done, Reply::Open))
                    }
                    None if host.is_empty() => Err(Error::Machine("give the URL of the sign-in page".to_owned())),
                    None => shared.bypass(&host, port).await.map(|()| Reply::Done),
                },
                None => Err(Error::Machine("this client routes nothing yet".to_owned())),
            },
            Question::Credential(request) if !may_act => match self.account.client()?.scope(&request.host).await {
                Scope::Public => Ok(Reply::Credential(Issuance::NotApplicable)),
                _ => Ok(Reply::Credential(Issuance::Refused(format!(
                    "only {} and the user who signed in to this machine's client get credentials",
                    os::ADMINISTRATOR
                )))),
            },
            Question::Credential(request) => self.account.client()?.credential(&request).await.map(Reply::Credential),
            Question::Ping { host, port } => self.ping(&host, port).await.map(Reply::Steps),
        }
    }

    fn shown(&self, status: Status, is_owner: bool) -> Status {
        let machine = match &*self.shared.load() {
            Some(shared) => Setup::clone(&shared.setup.load()),
            None => Setup { problem: self.problem.lock().clone(), ..Setup::default() },
        };
        let unauthorised =
            status.is_expelled || status.must_enrol || status.login.as_ref().is_some_and(|login| !login.is_valid());
        let machine = Setup { offline: super::is_offline(&status), unauthorised, ..machine };
        // Facts about the device can be about files that this user cannot see.
        Status { facts: status.facts.filter(|_| is_owner), machine: Some(machine), ..status }
    }

    async fn overview(&self, is_owner: bool, may_act: bool) -> Overview {
        let all = self.account.overview().await;
        // A client that has not started yet, or fails to answer, may have a login.
        let is_new = || matches!(State::load(self.account.dir()), Err(state::Error::NotEnrolled(_)));
        let is_free = all.needs_login() && (all.status.is_some() || is_new());
        Overview {
            may_sign_in: may_act || (self.cluster.is_some() && is_free),
            may_act,
            has_cluster: true,
            status: all.status.map(|status| self.shown(status, is_owner)),
            refusals: if may_act { all.refusals } else { Vec::new() },
            failure: all.failure,
        }
    }

    async fn begin_sign_in(&self, user: &str, step_up: &str) -> Result<String, Error> {
        let server = match self.cluster.as_ref().filter(|_| self.account.client().is_err()) {
            Some(cluster) => cluster()
                .map_err(|error| Error::Machine(format!("invalid cluster in this machine's settings: {error}")))?,
            None => None,
        };
        let (dir, user) = (self.account.dir().to_owned(), user.to_owned());
        let on_success = move || {
            operator::entrust(&dir, &user).unwrap_or_else(|error| warn!(%error, "cannot record which user signed in"))
        };
        self.account.begin_sign_in(server, refusals::step_up(step_up), on_success).await
    }

    async fn ping(&self, host: &str, port: Option<u16>) -> Result<Vec<Step>, Error> {
        let (client, shared) = (self.account.client()?, self.shared.load_full());
        let alias = match &shared {
            Some(shared) => private_alias(shared, host).await,
            None => None,
        };
        let mut steps = client.ping(alias.as_deref().unwrap_or(host), port).await;
        if let Some((alias, at)) = alias.zip(steps.iter().position(|step| step.step == "name")) {
            steps.insert(at, Step::new("alias", Ok(format!("`{host}` is an alias of `{alias}`"))));
        }
        if steps.iter().all(|step| step.ok) {
            let no_device =
                || Err(self.problem.lock().clone().unwrap_or_else(|| "there is no network device yet".to_owned()));
            steps.push(Step::new("route", shared.map_or_else(no_device, |shared| route(&shared, host))));
        }
        Ok(steps)
    }
}

/// The private name that programs reach when they ask for a short name, or for a public alias.
async fn private_alias(shared: &Shared, host: &str) -> Option<String> {
    let Ok(Name::Name(name)) = Name::parse(host) else { return None };
    if shared.client.scope(&name).await != Scope::Public {
        return None;
    }
    let answer = upstream::look_up(&[shared.pool.load().name_server()], &name, RecordType::A).await?;
    // Policy applies to the first private name, not to its canonical name.
    for target in dns::aliases(&answer) {
        if shared.client.scope(&target).await != Scope::Public {
            return Some(target);
        }
    }
    None
}

/// Where packets to an address go, or those to private names.
fn route(shared: &Shared, host: &str) -> Result<String, String> {
    let setup = shared.setup.load();
    let Ok(address) = host.parse::<IpAddr>() else {
        if shared.peer_for(&[host.to_ascii_lowercase()]).is_some() {
            return Err(format!("`{host}` goes to another profile: `status` lists the overlaps"));
        }
        return setup.problem.clone().map_or_else(|| Ok(format!("{} is routed to {}", setup.pool, setup.device)), Err);
    };
    let is_elsewhere = |from: IpAddr| from.is_ipv4() && from != shared.pool.load().own;
    match shared.routed_host(address) {
        None if setup.trusted => Ok(format!("{address} is reached directly on this trusted network")),
        None => Err(format!(
            "traffic to {address} bypasses Selvedge: the address is on this machine's own network, is its DNS server, \
             router, proxy or broker, is excluded, or goes to another profile; use `{} connect`, or give the \
             application a host name",
            os::PROGRAM
        )),
        Some(_) if source_for(address).is_none_or(is_elsewhere) => {
            Err(format!("another VPN or a routing rule overrides the route to {address}"))
        }
        Some(_) => setup.problem.clone().map_or_else(|| Ok(format!("{address} is routed to {}", setup.device)), Err),
    }
}
