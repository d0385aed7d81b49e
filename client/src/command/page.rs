//! `client page`: at most one runs for a state directory.

use std::fs::{self, TryLockError};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use selvedge_link::state::prepare_dir;
use selvedge_proto::private_file;
use tokio::time::{Instant, sleep};

use super::{Seat, listen, options, signals};
use crate::account::{Account, managed_server};
use crate::page::{Page, Settings};
use crate::terminal::context::Contexts;
use crate::terminal::{output, prompt};
use crate::{Listen, os};

/// Files in the state directory.
const LOCK: &str = "page.lock";
const URL: &str = "page.url";
const LOG: &str = "page.log";
/// How long to wait for a page that is starting.
const START_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Run in the background, until you choose Quit on the page
    #[arg(long)]
    detach: bool,
    /// Open the browser only when you have to sign in
    #[arg(long)]
    quiet: bool,
    /// Loopback address of the proxy (default: 127.0.0.1:1080, or a free port if that one is taken)
    #[arg(long, value_name = "ADDR", value_parser = listen)]
    proxy: Option<Listen>,
    /// Leave the system's proxy settings alone
    #[arg(long, hide = !os::HAS_SYSTEM_PROXY)]
    no_system_proxy: bool,
    #[command(flatten)]
    seat: Seat,
}

pub(super) async fn run(args: Args, context: Option<&str>) -> anyhow::Result<()> {
    if let Some(proxy) = args.proxy.filter(|proxy| !proxy.address.ip().is_loopback()) {
        return Err(crate::Error::NotLoopback(proxy.address).into());
    }
    let is_named = args.seat.state.is_some();
    let profile = args.seat.profile.name.clone();
    let options = options(args.seat)?;
    let dir = options.state_dir.clone();
    prepare_dir(&dir)?;
    let lock = selvedge_proto::os::open_lock_file(&dir.join(LOCK))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return show(&started(&dir, None).await?, args.quiet),
        Err(TryLockError::Error(error)) => return Err(error.into()),
    }
    // That of a page that was killed, whose port anybody can take.
    remove(&dir.join(URL))?;
    if args.detach {
        drop(lock);
        return show(&started(&dir, Some(detach(&dir)?)).await?, true);
    }
    let stop = signals::with_grace(Duration::ZERO)?.accepting;
    let cluster = match Contexts::load()?.server(context)? {
        _ if context.is_none() && !profile.is_default() => None,
        None => managed_server().context("the cluster in this machine's settings")?,
        server => server,
    };
    // The system has only one proxy setting.
    let sets_system = os::HAS_SYSTEM_PROXY && profile.is_default() && !args.no_system_proxy;
    let settings =
        Settings { profile, cluster, proxy: args.proxy, sets_system, may_be_machine: !is_named, is_shown: !args.quiet };
    let (page, listener) = Page::bind(Account::new(options, None), settings, stop).await?;
    private_file::replace(&dir.join(URL), page.url().as_bytes())?;
    show(&page.url(), args.quiet)?;
    page.run(listener).await;
    remove(&dir.join(URL))
}

fn show(url: &str, is_quiet: bool) -> anyhow::Result<()> {
    if !is_quiet {
        prompt::open(url);
    }
    output::line(format_args!("your page is at {url}"))
}

/// Starts this command again, without `--detach`.
fn detach(dir: &Path) -> anyhow::Result<Child> {
    remove(&dir.join(LOG))?;
    let log = selvedge_proto::os::create_private_file(&dir.join(LOG))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1).filter(|argument| argument != "--detach"));
    os::detach(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log));
    command.spawn().context("cannot start the page in the background")
}

/// Waits for the URL of the page that another process serves.
async fn started(dir: &Path, mut child: Option<Child>) -> anyhow::Result<String> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let has_ended = child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None)));
        match fs::read_to_string(dir.join(URL)) {
            Ok(url) => return Ok(url),
            Err(_) if has_ended => bail!("the page has not started: {}", fs::read_to_string(dir.join(LOG))?.trim()),
            Err(_) if Instant::now() > deadline => bail!("timed out waiting for the page to start"),
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove `{}`", path.display()))
        }
        _ => Ok(()),
    }
}
