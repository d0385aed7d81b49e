//! `client selftest`: tries everything that the client needs from this system, without a cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::block_in_place;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::terminal::output;
use crate::up::trial;
use crate::{Step, os};

const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const FACTS: [&str; 5] = ["os_version", "disk_encrypted", "firewall", "screen_lock", "serial"];

/// What has been tried.
#[derive(Default, Serialize)]
pub(crate) struct Steps {
    steps: Vec<Step>,
    skipped: Vec<Step>,
    /// Each step is printed as it ends.
    #[serde(skip)]
    prints: bool,
    #[serde(skip)]
    skipping_fails: bool,
}

impl Steps {
    pub(crate) fn note(&mut self, name: &str, outcome: Result<String, String>) {
        let step = Step::new(name, outcome);
        self.print(&step.to_string());
        self.steps.push(step);
    }

    pub(crate) fn skip(&mut self, name: &str, reason: &str) {
        if self.skipping_fails {
            return self.note(name, Err(reason.to_owned()));
        }
        self.print(&format!("skip  {name:<9} {reason}"));
        self.skipped.push(Step::new(name, Err(reason.to_owned())));
    }

    pub(crate) fn have_passed(&self) -> bool {
        self.steps.iter().all(|step| step.ok)
    }

    async fn attempt(&mut self, name: &str, step: impl Future<Output = anyhow::Result<String>>) {
        let outcome = timeout(STEP_TIMEOUT, step).await.context("timed out").flatten();
        self.note(name, outcome.map_err(|error| output::chain(&error)));
    }

    fn print(&self, line: &str) {
        if self.prints {
            // Ignored: the machine has to be restored even if the terminal is closed.
            let _ = output::line(output::clean(line));
        }
    }
}

/// Runs every step, also after one has failed.
pub(crate) async fn run(prints: bool, skipping_fails: bool, stop: &CancellationToken) -> Steps {
    let mut steps = Steps { prints, skipping_fails, ..Steps::default() };
    let dir = std::env::temp_dir().join(format!("selvedge-{:08x}", rand::random::<u32>()));
    steps.attempt("state", async { state(&dir) }).await;
    steps.attempt("socket", socket(&dir)).await;
    // Nothing secret is in it.
    let _ = std::fs::remove_dir_all(&dir);
    steps.attempt("caller", caller()).await;
    steps.attempt("posture", posture()).await;
    steps.note("network", trial::network());
    if os::HAS_SYSTEM_PROXY {
        match block_in_place(os::SystemProxy::prepare) {
            Ok(settings) => steps.attempt("proxy", async { block_in_place(|| settings.try_out()) }).await,
            Err(error) => steps.skip("proxy", &output::chain(&error)),
        }
    }
    if !stop.is_cancelled() {
        trial::run(&mut steps, stop).await;
    }
    if stop.is_cancelled() {
        steps.note("selftest", Err("interrupted".to_owned()));
    }
    steps
}

fn state(dir: &Path) -> anyhow::Result<String> {
    let file = dir.join("key");
    selvedge_proto::os::create_private_dir(dir)?;
    selvedge_proto::private_file::replace(&file, b"")?;
    for path in [dir, &file] {
        if let Some(exposure) = selvedge_proto::os::exposure(path)? {
            anyhow::bail!("`{}` is accessible to other users ({exposure})", path.display());
        }
    }
    Ok("new files are readable only by you".to_owned())
}

async fn socket(dir: &Path) -> anyhow::Result<String> {
    let mut listener = selvedge_session::os::local::Listener::bind(dir)?;
    let (mut near, far) = tokio::try_join!(selvedge_session::os::local::connect(dir), listener.accept())?;
    let mut far = far.context("your own process was misidentified as another user's")?;
    near.write_u8(1).await?;
    far.read_u8().await?;
    listener.close();
    Ok("your processes can share one client".to_owned())
}

async fn caller() -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let own = listener.local_addr()?;
    let (mut near, (_far, peer)) = tokio::try_join!(TcpStream::connect(own), listener.accept())?;
    // Wine knows a socket's process only once that has used it.
    near.write_u8(1).await?;
    ensure!(os::is_same_user(peer, own).await?, "your own connection was misidentified as another user's");
    Ok("the proxy and the page recognise your connections".to_owned())
}

async fn posture() -> anyhow::Result<String> {
    let facts = os::facts().await;
    ensure!(facts.contains_key("os_version"), "the system's version is unknown");
    let shown = FACTS.map(|name| match facts.get(name) {
        Some(_) if name == "serial" => "serial: known".to_owned(),
        value => format!("{name}: {}", value.map_or("unknown", String::as_str)),
    });
    Ok(shown.join(", "))
}
