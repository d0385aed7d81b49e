//! What operators see of a problem, and what users read when an operator ends their session.

use anyhow::{Context as _, ensure};

use super::super::apps;
use super::super::clock::Moment;
use super::super::provision::until;
use super::super::world::ALLOWED;
use super::{RECOVERY_LIMIT, Tour};

impl Tour {
    pub(super) async fn health_reported(&mut self) -> anyhow::Result<String> {
        const CONNECTOR: &str = "virginia-1";
        self.healthy().await?;
        self.world.process(CONNECTOR).context("the connector exists")?.kill().await?;
        let killed = Moment::now();
        let found = until("a finding", RECOVERY_LIMIT, async || {
            let ran = self.world.cli.run(["health"], b"").await?;
            ensure!(ran.code == Some(1) && ran.text().contains(CONNECTOR), "{}{}", ran.text(), ran.err);
            Ok(ran.text())
        })
        .await?;
        let took_ms = Moment::now().ms_since(killed);
        self.world.process(CONNECTOR).context("the connector exists")?.start()?;
        self.healthy().await?;
        let (message, _) = found.split_once(" (since ").context("the finding has a time")?;
        Ok(format!("after {took_ms:.0} ms: `{message}`; healthy again once it is back"))
    }

    pub(super) async fn healthy(&self) -> anyhow::Result<()> {
        until("a healthy cluster", RECOVERY_LIMIT, async || self.world.cli.ok(&["health"]).await.map(drop)).await
    }

    pub(super) async fn session_cut(&mut self) -> anyhow::Result<String> {
        const SEAT: &str = "allowed-virginia";
        let session = self.framing(SEAT).await?;
        let cut = self.world.cli.ok(&["session", "close", "--user", ALLOWED]).await?;
        ensure!(cut.contains(apps::CHAT.0), "the session was not among those closed: {cut}");
        until("the end of the session", RECOVERY_LIMIT, async || {
            session.ended().map(drop).context("the session is still open")
        })
        .await?;
        let (_, client) = self.clients.get(&(SEAT.to_owned(), apps::CHAT.0)).context("the client exists")?;
        let said = until("the client's message", RECOVERY_LIMIT, async || {
            let log = client.last_words();
            let line = log.lines().rfind(|line| line.contains("closed by an administrator"));
            line.map(str::to_owned).with_context(|| format!("the user was not told why: {log}"))
        })
        .await?;
        Ok(format!("the user sees `{said}`"))
    }
}
