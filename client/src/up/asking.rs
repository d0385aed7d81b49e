//! Asks the `client up` that runs on this machine, which may belong to another user.

use std::net::IpAddr;

use selvedge_proto::cause;
use selvedge_session::credential::{CredentialRequest, Issuance};
use tokio::io::BufReader;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::claims::Claims;
use super::control::{Question, Reply, TIMEOUT};
use crate::account::Overview;
use crate::applications::Applications;
use crate::local::{read, write};
use crate::{Error, Plea, Profile, Status, Step, os};

/// The `client up` that runs on this machine.
pub struct Running {
    /// Its state when it was found.
    pub status: Status,
    profile: Profile,
}

impl Running {
    /// Finds that of the default profile; none if it does not run.
    pub async fn find() -> Option<Self> {
        Self::of(&Profile::default()).await
    }

    /// Finds that of a profile; none if it does not run.
    pub async fn of(profile: &Profile) -> Option<Self> {
        match ask(profile, &Question::Status).await {
            Ok(Reply::Status(status)) => Some(Self { status: *status, profile: profile.clone() }),
            _ => None,
        }
    }

    /// Like [`crate::Client::why`].
    pub async fn why(&self, host: &str, port: Option<u16>, plea: Option<Plea>) -> Result<String, Error> {
        ThroughSocket(&self.profile).why(host, port, plea).await
    }

    /// Like [`crate::Client::credential`].
    pub async fn credential(&self, request: &CredentialRequest) -> Result<Issuance, Error> {
        match ask(&self.profile, &Question::Credential(request.clone())).await? {
            Reply::Credential(issuance) => Ok(issuance),
            _ => Err(odd()),
        }
    }

    /// Like [`crate::Client::ping`], and also tries what this user's programs do with the name.
    pub async fn ping(&self, host: &str, port: Option<u16>) -> Result<Vec<Step>, Error> {
        let Reply::Steps(mut steps) = ask(&self.profile, &Question::Ping { host: host.to_owned(), port }).await? else {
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
            Some(address) if setup.trusted => Ok(format!("resolves to {address} on the trusted network")),
            Some(address) if pool.is_some_and(|pool| pool.contains(&address)) => Ok(format!("resolves to {address}")),
            Some(address) if is_alias && setup.resolver.is_some_and(|how| how == "systemd-resolved") => Err(format!(
                "resolves to {address}, because systemd-resolved uses other DNS servers: start `client up` with \
                 `--all-names`"
            )),
            Some(address) => {
                Err(format!("resolves to {address}, which bypasses Selvedge: check the hosts file and other VPNs"))
            }
            None if setup.trusted => Err("the trusted network's DNS servers cannot resolve the name".to_owned()),
            None => Err(format!("the system resolver cannot resolve the name: check {}", os::RESOLVER_SETTINGS)),
        }
    }
}

/// The account of `client up`, which need not be enrolled.
pub(crate) struct ThroughSocket<'a>(pub(crate) &'a Profile);

impl ThroughSocket<'_> {
    /// `None` if it does not run.
    pub(crate) async fn overview(&self) -> Option<Overview> {
        match ask(self.0, &Question::Overview).await {
            Ok(Reply::Overview(overview)) => Some(*overview),
            _ => None,
        }
    }

    pub(crate) async fn logo(&self) -> Result<String, Error> {
        match ask(self.0, &Question::Logo).await? {
            Reply::Logo(url) => Ok(url),
            _ => Err(odd()),
        }
    }

    pub(crate) async fn applications(&self) -> Result<Applications, Error> {
        match ask(self.0, &Question::Applications).await? {
            Reply::Applications(list) => Ok(list),
            _ => Err(odd()),
        }
    }

    pub(crate) async fn why(&self, host: &str, port: Option<u16>, plea: Option<Plea>) -> Result<String, Error> {
        match ask(self.0, &Question::Why { host: host.to_owned(), port, plea }).await? {
            Reply::Why(text) => Ok(text),
            _ => Err(odd()),
        }
    }

    /// Returns the URL for the user's browser. `step_up` has options of `client login`.
    pub(crate) async fn begin_sign_in(&self, step_up: &str) -> Result<String, Error> {
        match ask(self.0, &Question::SignIn { step_up: step_up.to_owned() }).await? {
            Reply::Open(url) => Ok(url),
            _ => Err(odd()),
        }
    }

    pub(super) async fn claims(&self) -> Result<Claims, Error> {
        match ask(self.0, &Question::Claims).await? {
            Reply::Claims(claims) => Ok(*claims),
            _ => Err(odd()),
        }
    }

    /// Returns the URL of the page, if `host` is empty.
    pub(crate) async fn bypass(&self, host: String, port: Option<u16>) -> Result<Option<String>, Error> {
        Ok(if let Reply::Open(url) = ask(self.0, &Question::Bypass { host, port }).await? { Some(url) } else { None })
    }

    pub(crate) async fn sign_out(&self) -> Result<(), Error> {
        ask(self.0, &Question::SignOut).await.map(drop)
    }
}

async fn ask(profile: &Profile, question: &Question) -> Result<Reply, Error> {
    let exchange = async {
        let mut stream = BufReader::new(os::machine_socket::connect(profile).await?);
        write(&mut stream, question).await?;
        read(&mut stream).await
    };
    match timeout(TIMEOUT, exchange).await {
        Ok(Ok(Reply::Failed(reason))) => Err(Error::Machine(reason)),
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(error)) => Err(Error::Machine(format!("cannot reach `client up`: {}", cause::describe(&error)))),
        Err(_) => Err(Error::TimedOut("client up".to_owned())),
    }
}

fn odd() -> Error {
    Error::Machine("unexpected response from `client up`".to_owned())
}
