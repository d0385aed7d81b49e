//! Narrow policies for what is used replace a broad one, and nobody who works notices.

use anyhow::{Context as _, ensure};

use super::super::apps;
use super::super::clock::Moment;
use super::Tour;

impl Tour {
    pub(super) async fn narrowed(&mut self) -> anyhow::Result<String> {
        const SEAT: &str = "allowed-frankfurt";
        let session = self.framing_at(SEAT, apps::TICKETS).await?;
        let cli = &self.world.cli;
        let suggested = cli.run(["suggest", "--since", "1h"], b"").await?;
        ensure!(suggested.text().contains(apps::TICKETS.0), "{}{}", suggested.text(), suggested.err);
        let simulated = cli.run(["policy", "simulate", "-f", "-", "--since", "1h", "--json"], &suggested.out).await?;
        let simulated: serde_json::Value = serde_json::from_slice(&simulated.out).context(simulated.err)?;
        ensure!(simulated["newly_denied"] == 0, "a user would lose access: {simulated}");

        let before = cli.json(&["revision", "list", "--json"]).await?["revisions"][0]["revision"].to_string();
        let frames = session.frames();
        let applied = cli.run(["apply", "-f", "-", "--wait", "enforced"], &suggested.out).await?;
        ensure!(applied.code == Some(0), "{}", applied.err);
        let narrowed = Moment::now();
        while session.frames() < frames + 100 {
            if let Some(why) = session.ended() {
                anyhow::bail!("the session was terminated: {why}");
            }
            ensure!(Moment::now().ms_since(narrowed) < 10_000.0, "the session has stalled");
            tokio::time::sleep(super::RETRY_EVERY).await;
        }
        let again = self.nc(SEAT, apps::TICKETS, b"hello\n").await?;
        ensure!(again.text().contains("HELLO"), "access that was in use is denied: {}", again.err);
        let unused = self.nc(SEAT, apps::WIKI, b"hello\n").await?;
        self.world.cli.ok(&["revision", "rollback", &before, "--loosen", "--wait", "enforced"]).await?;
        ensure!(!unused.text().contains("HELLO"), "unused access is still allowed");
        let gap_ms = session.longest_gap_ms();
        Ok(format!("an open session continued (longest gap {gap_ms:.0} ms); unused access is now denied"))
    }
}
