//! Access that only lacks an approval: requested, approved, and withdrawn while it is used.

use anyhow::{Context as _, ensure};

use super::super::apps;
use super::super::clock::Moment;
use super::super::provision::{client_arguments, until};
use super::Tour;

impl Tour {
    pub(super) async fn approved(&mut self) -> anyhow::Result<String> {
        const SEAT: &str = "allowed-singapore";
        let (host, port) = apps::LEDGER;
        let refused = self.nc(SEAT, apps::LEDGER, b"balance\n").await?;
        ensure!(
            refused.out.is_empty() && refused.err.contains("--request"),
            "the denial does not explain how to request access: {}",
            refused.err
        );

        let cli = &self.world.cli;
        let mut why = client_arguments(self.world.seat(SEAT)?, "why");
        why.extend([format!("{host}:{port}").into(), "--request".into(), "month-end figures".into()]);
        let asked = cli.run(why, b"").await?;
        ensure!(asked.code == Some(0), "{}", asked.err);
        let open = cli.json(&["request", "list", "--open", "--json"]).await?;
        let open = open["requests"].as_array().into_iter().flatten();
        let request = open.filter(|one| one["reason"] == "month-end figures").find_map(|one| one["id"].as_str());
        let request = request.with_context(|| format!("the request is not listed: {}", asked.text()))?;
        cli.ok(&["request", "approve", request, "--for", "1h", "--wait", "enforced"]).await?;

        let address = self.world.ports.reserve(0).await?;
        let mut client = self.world.connect(SEAT, apps::LEDGER, address)?;
        client.start()?;
        let mut session =
            until("a session with the ledger", super::CLIENT_LIMIT, async || ledger(address).await).await?;
        let withdrawn = Moment::now();
        self.world.cli.ok(&["request", "deny", request, "--comment", "done", "--wait", "enforced"]).await?;
        let mut rest = [0; 64];
        let end = tokio::io::AsyncReadExt::read(&mut session, &mut rest);
        let end = tokio::time::timeout(super::ANSWER_LIMIT, end).await.context("the session is still open")?;
        let took_ms = Moment::now().ms_since(withdrawn);
        client.kill().await?;
        ensure!(matches!(end, Ok(0) | Err(_)), "the ledger kept responding");
        Ok(format!("an approved session ended {took_ms:.0} ms after the approval was revoked"))
    }
}

/// Opens a session with the ledger and reads its balance.
async fn ledger(address: std::net::SocketAddr) -> anyhow::Result<tokio::net::TcpStream> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut socket = tokio::net::TcpStream::connect(address).await?;
    socket.write_all(b"balance\n").await?;
    let mut answer = [0; 64];
    let read = tokio::time::timeout(super::ANSWER_LIMIT, socket.read(&mut answer)).await??;
    ensure!(answer[..read].starts_with(b"balance"), "{}", String::from_utf8_lossy(&answer[..read]));
    Ok(socket)
}
