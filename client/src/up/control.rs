//! The socket on which every user of the machine can ask `client up` about its state and about names.
//!
//! **Invariant:** callers learn only what their programs could find out by connecting; they get no ticket and no secret,
//! and name no file. Only the user who runs the client may act in the name of its identity.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::RecordType;
use parking_lot::Mutex;
use selvedge_link::dns::upstream;
use selvedge_types::name::Host;
use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::net::{UnixListener, UnixStream, lookup_host};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::Shared;
use super::machine::{Machine as _, source_for};
use crate::local::{read, write};
use crate::os::ThisMachine;
use crate::{Error, Plea, Report, Scope, Status, Step, dns};

/// Questions of one user at a time; further ones are turned away.
const QUESTIONS_PER_USER_MAX: usize = 16;
/// Time limit for a question and its answer.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Question {
    Status,
    Why { host: String, port: Option<u16>, plea: Option<Plea> },
    Ping { host: String, port: Option<u16> },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    Status(Box<Status>),
    Why(String),
    Steps(Vec<Step>),
    Failed(String),
}

/// The `client up` that runs on this machine.
pub struct Running {
    /// Its state when it was found.
    pub status: Status,
}

impl Running {
    /// Finds it; none if it does not run.
    pub async fn find() -> Option<Self> {
        match ask(&Question::Status).await {
            Ok(Reply::Status(status)) => Some(Self { status: *status }),
            _ => None,
        }
    }

    /// Like [`crate::Client::why`].
    pub async fn why(&self, host: &str, port: Option<u16>, plea: Option<Plea>) -> Result<String, Error> {
        match ask(&Question::Why { host: host.to_owned(), port, plea }).await? {
            Reply::Why(text) => Ok(text),
            _ => Err(odd()),
        }
    }

    /// Like [`crate::Client::ping`], and also tries what this user's programs do with the name.
    pub async fn ping(&self, host: &str, port: Option<u16>) -> Result<Vec<Step>, Error> {
        let Reply::Steps(mut steps) = ask(&Question::Ping { host: host.to_owned(), port }).await? else {
            return Err(odd());
        };
        if steps.iter().all(|step| step.ok) && host.parse::<IpAddr>().is_err() {
            let is_alias = steps.iter().any(|step| step.step == "alias");
            steps.push(Step::new("resolver", self.resolve(host, is_alias).await));
        }
        Ok(steps)
    }

    async fn resolve(&self, host: &str, is_alias: bool) -> Result<String, String> {
        let setup = self.status.machine.clone().unwrap_or_default();
        let found = lookup_host((host, 0)).await.into_iter().flatten().map(|address| address.ip());
        let pool: Option<ipnet::IpNet> = setup.pool.parse().ok();
        match found.min() {
            Some(address) if setup.trusted => Ok(format!("programs get {address} from the trusted network")),
            Some(address) if pool.is_some_and(|pool| pool.contains(&address)) => Ok(format!("programs get {address}")),
            Some(address) if is_alias && setup.resolver.is_some_and(|how| how == "systemd-resolved") => Err(format!(
                "programs get {address}, because systemd-resolved asks other name servers: start `client up` with `--all-names`"
            )),
            Some(address) => Err(format!("programs get {address} from elsewhere: look at /etc/hosts and other VPNs")),
            None if setup.trusted => Err("the trusted network's name servers do not know the name".to_owned()),
            None => Err("programs do not find the name: look at `hosts:` in /etc/nsswitch.conf".to_owned()),
        }
    }
}

async fn ask(question: &Question) -> Result<Reply, Error> {
    let exchange = async {
        let stream = UnixStream::connect(ThisMachine::SOCKET).await?;
        // Any user can listen on this socket while the client does not run.
        if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
            return Err(std::io::ErrorKind::PermissionDenied.into());
        }
        let mut stream = BufReader::new(stream);
        write(&mut stream, question).await?;
        read(&mut stream).await
    };
    match timeout(TIMEOUT, exchange).await {
        Ok(Ok(Reply::Failed(reason))) => Err(Error::Machine(reason)),
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(error)) => Err(Error::Machine(format!("cannot ask `client up`: {error}"))),
        Err(_) => Err(Error::TimedOut("client up".to_owned())),
    }
}

fn odd() -> Error {
    Error::Machine("unexpected answer from `client up`".to_owned())
}

/// Answers questions, for as long as it is polled.
pub(super) async fn serve(shared: Arc<Shared>) {
    let listener = match UnixListener::bind(ThisMachine::SOCKET) {
        Ok(listener) => listener,
        Err(error) => return (shared.report)(Report::Trouble(format!("other users cannot ask this client: {error}"))),
    };
    let asking = Arc::new(Mutex::new(BTreeMap::<u32, usize>::new()));
    loop {
        let accepted = listener.accept().await.and_then(|(stream, _)| Ok((stream.peer_cred()?.uid(), stream)));
        let Ok((user, stream)) = accepted else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        match asking.lock().entry(user).or_default() {
            count if *count >= QUESTIONS_PER_USER_MAX => continue,
            count => *count += 1,
        }
        let (shared, asking) = (shared.clone(), asking.clone());
        tokio::spawn(async move {
            let exchange = async {
                let mut stream = BufReader::new(stream);
                let reply = answer(&shared, user, read(&mut stream).await?).await;
                write(&mut stream, &reply.unwrap_or_else(|error| Reply::Failed(error.to_string()))).await
            };
            if let Ok(Err(error)) = timeout(TIMEOUT, exchange).await {
                debug!(%error, user, "cannot answer a local user");
            }
            *asking.lock().entry(user).or_insert(1) -= 1;
        });
    }
}

async fn answer(shared: &Shared, user: u32, question: Question) -> Result<Reply, Error> {
    let is_owner = user == rustix::process::geteuid().as_raw();
    match question {
        Question::Status => {
            let status = shared.client.status().await?;
            // Facts about the device can be about files that this user cannot see.
            let facts = status.facts.clone().filter(|_| is_owner);
            let machine = Some(super::Setup::clone(&shared.setup.load()));
            Ok(Reply::Status(Box::new(Status { facts, machine, ..status })))
        }
        Question::Why { plea: Some(_), .. } if !is_owner => {
            Err(Error::Machine("only root can request access for this machine's client: use sudo".to_owned()))
        }
        Question::Why { host, port, plea } => {
            let host = private_alias(shared, &host).await.unwrap_or(host);
            shared.client.why(&host, port, plea).await.map(Reply::Why)
        }
        Question::Ping { host, port } => {
            let alias = private_alias(shared, &host).await;
            let mut steps = shared.client.ping(alias.as_ref().unwrap_or(&host), port).await;
            if let Some((alias, at)) = alias.zip(steps.iter().position(|step| step.step == "name")) {
                steps.insert(at, Step::new("alias", Ok(format!("`{host}` stands for `{alias}`"))));
            }
            if steps.iter().all(|step| step.ok) {
                steps.push(Step::new("route", route(shared, host.parse().ok())));
            }
            Ok(Reply::Steps(steps))
        }
    }
}

/// The private name that programs reach when they ask for a short name, or for a public alias.
async fn private_alias(shared: &Shared, host: &str) -> Option<String> {
    let Ok(Host::Name(name)) = Host::parse(host) else { return None };
    if shared.client.scope(&name).await != Scope::Public {
        return None;
    }
    let answer = upstream::look_up(&[shared.pool.load().name_server()], &name, RecordType::A).await?;
    let target = dns::aliases(&answer).pop()?;
    (shared.client.scope(&target).await != Scope::Public).then_some(target)
}

/// Where packets to an address go, or those to private names.
fn route(shared: &Shared, address: Option<IpAddr>) -> Result<String, String> {
    let setup = shared.setup.load();
    let Some(address) = address else {
        return setup.problem.clone().map_or_else(|| Ok(format!("{} leads to {}", setup.pool, setup.device)), Err);
    };
    let is_elsewhere = |from: IpAddr| from.is_ipv4() && from != shared.pool.load().own;
    match shared.routed_host(address) {
        None if setup.trusted => Ok(format!("{address} is reached directly on this trusted network")),
        None => Err(format!(
            "programs reach {address} without a broker: it is on this machine's own network, or is its name server, router, \
             proxy or broker, or is left out; use `selvedge client connect`, or give the application a name"
        )),
        Some(_) if source_for(address).is_none_or(is_elsewhere) => {
            Err(format!("another VPN or a routing rule takes {address}"))
        }
        Some(_) => setup.problem.clone().map_or_else(|| Ok(format!("{address} leads to {}", setup.device)), Err),
    }
}
