//! What a machine needs to be a broker.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::service::run;
use crate::command::warn;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn addresses(host: &str, port: u16) -> anyhow::Result<Vec<SocketAddr>> {
    let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, port))).await.ok().and_then(Result::ok);
    let found =
        found.with_context(|| format!("`{host}` does not resolve: create a DNS record with this machine's address"))?;
    Ok(found.collect())
}

pub(super) async fn free(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let port = address.port();
    match TcpListener::bind(address).await {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let cure = match port {
                443 => "share the port with it: `--behind nginx`, `--behind caddy` or `--behind traefik`",
                _ => "choose another port",
            };
            bail!("port {port} is taken: stop the program that `ss -ltnp sport = :{port}` shows, or {cure}")
        }
        bound => bound.with_context(|| format!("cannot listen on {address}")),
    }
}

/// Checks that the port is free, and that a connection to each address of `host` arrives there.
pub(super) async fn name_leads_here(host: &str, listen: SocketAddr) -> anyhow::Result<()> {
    let listener = free(listen).await?;
    let mut addresses = addresses(host, listen.port()).await?;
    addresses.retain(|address| address.is_ipv4() == listen.is_ipv4());
    let proof = *uuid::Uuid::new_v4().as_bytes();
    let answer = async {
        while let Ok((mut caller, _)) = listener.accept().await {
            // The caller may be anybody.
            let _ = caller.write_all(&proof).await;
        }
    };
    let ask = async {
        for address in &addresses {
            let heard = timeout(PROBE_TIMEOUT, async { TcpStream::connect(address).await?.read_u128().await }).await;
            ensure!(
                matches!(heard, Ok(Ok(heard)) if heard.to_be_bytes() == proof),
                "`{host}` points to {address}, but a connection there does not arrive at this machine. Correct the DNS record, or open \
                 the port in the firewall. If a router forwards the port only from outside, add `127.0.0.1 {host}` to /etc/hosts"
            );
        }
        Ok(())
    };
    tokio::select! {
        () = answer => bail!("cannot accept connections on {listen}"),
        asked = ask => asked?,
    }
    if addresses.iter().all(|address| address.ip().is_loopback()) {
        warn(format_args!(
            "warning: `{host}` is a loopback address here, so it is unknown whether other machines can reach it"
        ));
    }
    Ok(())
}

/// Warns if the machine knows that its clock is not synchronised.
pub(super) fn clock() {
    if run(&["timedatectl", "show", "--property=NTPSynchronized", "--value"]).is_ok_and(|said| said == "no") {
        warn(
            "warning: the clock is not synchronised, which certificates and other brokers rely on: run `timedatectl set-ntp true`",
        );
    }
}
