//! `selvedge run`: gives one command and its children access, through a network namespace or a proxy of their own.
//!
//! **Invariant:** the command starts only once a broker has sent the private zones, and no connection opens after it has ended.
//! **Invariant:** nothing outside the command's namespaces is changed, and nothing is written to standard output.

mod access;
mod environment;
mod messages;
mod ports;
mod proxy;
mod public;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ipnet::IpNet;
use selvedge_proto::cause;
use selvedge_proto::control::Zones;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub(crate) use access::Access;
pub(crate) use ports::Forward;
pub(crate) use proxy::Caller;
pub(crate) use public::NextProxy;

use crate::os::{self, Launcher, Relay};
use crate::platform::PROGRAMS;
use crate::up::namespace::{Layout, Namespace};
use crate::{Client, Error};
pub(crate) use messages::say;

/// Exit code if `run` itself failed. This and the next three are those of `env`, `timeout` and shells.
pub(crate) const FAILED: u8 = 125;
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
/// Added to the number of the signal that ended the command.
pub(crate) const SIGNALLED: u8 = 128;

/// How often to check whether access works yet.
const ACCESS_INTERVAL: Duration = Duration::from_millis(20);
/// Longest wait for the delivery of what the command sent before it ended.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// What to run, and how.
pub(crate) struct Options {
    /// The program and its arguments; not empty.
    pub(crate) command: Vec<OsString>,
    pub(crate) mode: Mode,
    pub(crate) forwards: Vec<Forward>,
    /// Networks that are always reached directly.
    pub(crate) except: Vec<IpNet>,
    /// Time limit for getting access.
    pub(crate) wait: Duration,
    /// Further variables for the command.
    pub(crate) variables: Vec<(String, String)>,
}

/// How the command gets access.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Mode {
    #[default]
    Auto,
    Namespace,
    Proxy,
}

/// Everything that the command needs, ready for it to start.
struct Prepared {
    access: Arc<Access>,
    variables: Vec<(String, String)>,
    /// Ended when dropped.
    _tasks: JoinSet<()>,
}

/// Runs a command, and returns the exit code for this process.
pub(crate) async fn run(client: &Client, options: Options, signals: &mut Relay) -> anyhow::Result<u8> {
    let prepared = tokio::select! {
        biased;
        signal = signals.next() => return Ok(SIGNALLED + signal),
        prepared = prepare(client, &options) => prepared?,
    };
    let code = attend(&prepared, &options, signals).await;
    prepared.access.launcher.close().await;
    code
}

/// Runs a command that has access already, through `client up`.
pub(crate) async fn run_plainly(options: Options, signals: &mut Relay) -> anyhow::Result<u8> {
    let launcher = Launcher::plain(&options.command).context("cannot prepare to run the command")?;
    let code = wait_for(&launcher, &options.variables, &options, signals).await;
    launcher.close().await;
    code
}

async fn prepare(client: &Client, options: &Options) -> anyhow::Result<Prepared> {
    let known = wait_for_access(client, options.wait).await.context("the command was not started")?;
    let (launcher, namespace) = launcher(options).await?;
    let mut tasks = JoinSet::new();
    let access = Access::start(client.clone(), launcher, &known, options.except.clone(), &mut tasks).await;
    let inherited = |name: &str| std::env::var(name).ok();
    let mut variables = options.variables.clone();
    for forward in &options.forwards {
        variables.extend(ports::forward(&access, forward, namespace.is_some()).await?);
    }
    let routed = access.routed.load_full();
    if let Some(namespace) = namespace {
        tasks.spawn(namespace.serve(access.clone()));
        ports::mirror_localhost(&access, &mut tasks).await;
        variables.extend(environment::for_namespace(&known, &routed, inherited));
    } else {
        let address = proxy::start(&access).await.context("cannot start the proxy")?;
        variables.extend(environment::for_proxy(&address, &known, &routed, inherited));
    }
    Ok(Prepared { access, variables, _tasks: tasks })
}

/// Waits until a broker is attached and has sent the zones.
pub(crate) async fn wait_for_access(client: &Client, within: Duration) -> anyhow::Result<Zones> {
    let deadline = Instant::now() + within;
    loop {
        let status = client.status_now().await?;
        let is_attached = !crate::up::is_offline(&status);
        let is_final = Instant::now() >= deadline || status.is_expelled || status.must_enrol;
        if let Some(login) = status.login.as_ref().filter(|login| !login.is_valid() && (is_attached || is_final)) {
            bail!("sign-in required ({login})");
        }
        let reason = status.last_error.clone().unwrap_or_else(|| "timed out".to_owned());
        match status.known() {
            Some(known) if is_attached => return Ok(known),
            _ if is_final => return Err(Error::Detached(reason).into()),
            _ => sleep(ACCESS_INTERVAL).await,
        }
    }
}

async fn launcher(options: &Options) -> anyhow::Result<(Launcher, Option<Namespace>)> {
    if options.mode == Mode::Namespace || (options.mode == Mode::Auto && os::HAS_NAMESPACES) {
        let isolated = async {
            let layout = Layout::choose()?;
            let (launcher, device, has_ipv6) = Launcher::isolated(&options.command, layout, &PROGRAMS).await?;
            anyhow::Ok((launcher, Some(Namespace { layout, device, has_ipv6 })))
        };
        match isolated.await {
            Ok(isolated) => return Ok(isolated),
            Err(error) if options.mode == Mode::Namespace => return Err(error.context("no network namespace")),
            Err(error) => {
                say(&format!("no network namespace ({}); the command gets a proxy instead", cause::describe(&*error)))
            }
        }
    }
    Ok((Launcher::plain(&options.command).context("cannot prepare to run the command")?, None))
}

/// Runs the command, and delivers what it has left.
async fn attend(prepared: &Prepared, options: &Options, signals: &mut Relay) -> anyhow::Result<u8> {
    let access = &prepared.access;
    let code = wait_for(&access.launcher, &prepared.variables, options, signals).await?;
    let is_delivered = tokio::select! {
        () = access.end() => true,
        () = sleep(DELIVERY_TIMEOUT) => false,
        _ = signals.next() => false,
    };
    if !is_delivered {
        say("warning: some of what the command sent may not have been delivered");
    }
    Ok(code)
}

/// Starts the command, and passes signals on to it until it ends.
async fn wait_for(
    launcher: &Launcher,
    variables: &[(String, String)],
    options: &Options,
    signals: &mut Relay,
) -> anyhow::Result<u8> {
    let mut child = match launcher.start(variables).await.context("cannot start the command")? {
        Ok(child) => child,
        Err(error) => {
            say(&format!("cannot run `{}`: {}", options.command[0].display(), cause::describe(&error)));
            return Ok(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN });
        }
    };
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => child.signal(signal).await,
            code = child.wait() => return code.context("cannot wait for the command"),
        }
    }
}
