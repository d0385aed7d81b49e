//! Makes the system use the proxy's PAC file for as long as the proxy runs.
//!
//! The plan is stored before anything changes. Whoever has the lock next undoes it: this process when it ends, a guard
//! process when this one is killed, or the next `proxy --system` or `restore` after a loss of power.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use selvedge_proto::{os, private_file, state_file};

use crate::os::detach;
use crate::os::pure::proxy_plan::{self, Plan};
use crate::os::system::proxy_settings;

/// The lock of a process that has ended may be released a little later.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// The right to change this user's proxy settings. Dropping it restores them. All functions block.
pub(crate) struct SystemProxy {
    journal: Journal,
    /// The guard waits until this is closed.
    _guard_input: Option<ChildStdin>,
}

impl SystemProxy {
    /// Undoes what an earlier process has left, and checks that the settings can be changed.
    pub(crate) fn prepare() -> anyhow::Result<Self> {
        let journal = Journal::lock()?;
        journal.undo()?;
        disable_abandoned()?;
        Plan::new(proxy_settings::read()?, "")?;
        let mut guard = Command::new(std::env::current_exe()?);
        detach(guard.arg("guard-proxy").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()));
        let mut guard = guard.spawn().context("cannot start the process that restores the proxy settings")?;
        let input = guard.stdin.take();
        std::thread::spawn(move || guard.wait());
        Ok(Self { journal, _guard_input: input })
    }

    /// Sets a URL and restores the settings, and checks both.
    pub(crate) fn try_out(&self) -> anyhow::Result<String> {
        const URL: &str = "http://127.0.0.1:9/selvedge-selftest.pac";
        let before = proxy_settings::read()?;
        self.set(URL)?;
        let is_set = proxy_settings::read()?.values().all(|setting| setting.url.as_deref() == Some(URL));
        self.journal.undo()?;
        anyhow::ensure!(is_set, "the system did not apply the proxy setting");
        anyhow::ensure!(proxy_settings::read()? == before, "the original proxy settings were not restored");
        Ok("the proxy setting was changed and restored".to_owned())
    }

    /// Makes the system use this URL, in place of the one that was set before.
    pub(crate) fn set(&self, url: &str) -> anyhow::Result<()> {
        self.journal.undo()?;
        let plan = Plan::new(proxy_settings::read()?, url)?;
        private_file::replace(&self.journal.path, &serde_json::to_vec(&plan)?)?;
        proxy_settings::restore_at_next_logon(true);
        plan.changes().iter().try_for_each(|(scope, setting)| proxy_settings::write(scope, setting))
    }
}

impl Drop for SystemProxy {
    fn drop(&mut self) {
        if let Err(error) = self.journal.undo() {
            // Ignored: the terminal may be closed.
            let _ = writeln!(io::stderr(), "warning: {error:#}; run `{} restore`", super::PROGRAM);
        }
    }
}

/// Undoes what a process that was killed has left.
pub(super) fn restore() -> anyhow::Result<()> {
    let journal = Journal::lock()?;
    journal.undo()?;
    disable_abandoned()
}

/// Another user's process may have left a setting: on macOS, all users share them.
fn disable_abandoned() -> anyhow::Result<()> {
    let is_served = |address| TcpStream::connect_timeout(&address, LOCK_TIMEOUT).is_ok();
    let changes = proxy_plan::abandoned(proxy_settings::read()?, is_served);
    changes.iter().try_for_each(|(scope, setting)| proxy_settings::write(scope, setting))
}

/// Waits until the process that started this one has ended, then restores the settings.
pub(super) fn guard() -> anyhow::Result<()> {
    // An error also means that the other end is gone.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    restore()
}

/// The file with the plan.
struct Journal {
    path: PathBuf,
    _lock: File,
}

impl Journal {
    fn lock() -> anyhow::Result<Self> {
        // Not in `SELVEDGE_HOME`: a user can have several of those, but has only one proxy setting.
        let dir = crate::os::settings_dir()?;
        os::create_private_dir(&dir).with_context(|| format!("cannot create `{}`", dir.display()))?;
        let lock = os::open_lock_file(&dir.join("system-proxy.lock"))?;
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(Self { path: dir.join("system-proxy.json"), _lock: lock }),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(LOCK_TIMEOUT / 50),
                Err(TryLockError::WouldBlock) => {
                    bail!("`proxy --system` is running, and restores the settings when it ends")
                }
                Err(TryLockError::Error(error)) => return Err(error.into()),
            }
        }
    }

    fn undo(&self) -> anyhow::Result<()> {
        let cure = "check the proxy settings, then delete it";
        let Some(plan) = state_file::json::<Plan>(&self.path, cure)? else { return Ok(()) };
        for (scope, setting) in plan.undo(&proxy_settings::read()?) {
            proxy_settings::write(&scope, &setting)?;
        }
        proxy_settings::restore_at_next_logon(false);
        Ok(fs::remove_file(&self.path)?)
    }
}
