//! A change is tried on recorded sessions before it is made, and undone afterwards.

use anyhow::{Context as _, ensure};

use super::super::apps;
use super::super::world::{ALLOWED, SALES};
use super::Tour;

impl Tour {
    pub(super) async fn rehearsed(&mut self) -> anyhow::Result<String> {
        const SEAT: &str = "allowed-frankfurt";
        let asked = self.nc(SEAT, apps::CHAT, b"hello\n").await?;
        ensure!(asked.text().contains("HELLO"), "{}", asked.err);
        let cli = &self.world.cli;
        let draft = format!("kind: Policy\nname: no-chat\ndeny: {{groups: [{SALES}], segments: [chat]}}\n");
        let simulated = cli.run(["policy", "simulate", "-f", "-", "--since", "1h", "--json"], draft.as_bytes()).await?;
        let simulated: serde_json::Value = serde_json::from_slice(&simulated.out).context(simulated.err)?;
        let denied = simulated["newly_denied"].as_u64().unwrap_or_default();
        let changes = simulated["changes"].as_array().into_iter().flatten();
        let told = changes.filter(|change| change["user"] == ALLOWED && change["allowed"] == false).count();
        ensure!(denied > 0 && told == 1, "unexpected result: {simulated}");

        let before = cli.json(&["revision", "list", "--json"]).await?["revisions"][0]["revision"].to_string();
        let applied = cli.run(["apply", "-f", "-", "--reason", "tour", "--wait", "enforced"], draft.as_bytes()).await?;
        ensure!(applied.code == Some(0), "{}", applied.err);
        let refused = self.nc(SEAT, apps::CHAT, b"hello\n").await?;
        let cli = &self.world.cli;
        cli.ok(&["revision", "rollback", &before, "--loosen", "--wait", "enforced"]).await?;
        ensure!(!refused.text().contains("HELLO"), "the change had no effect");
        let again = self.nc(SEAT, apps::CHAT, b"hello\n").await?;
        ensure!(again.text().contains("HELLO"), "the rollback had no effect: {}", again.err);
        Ok(format!("the change would have denied {denied} recorded sessions; a rollback restored access"))
    }
}
