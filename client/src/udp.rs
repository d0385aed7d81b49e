//! UDP to one application: each program has a session, because policies may tell programs apart.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use selvedge_link::udp::is_about_earlier_packet;
use selvedge_session::udp::{self, Inbox, Port, Post};
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::platform::PROGRAMS;
use crate::{Client, Error, Report};

/// How long a sender's program is trusted: its port may pass to another.
const RECHECK_AFTER: Duration = Duration::from_secs(1);
/// Senders whose programs are remembered; beyond that, all are looked up again.
const SENDERS_MAX: usize = 4_096;

/// Listens on a loopback address and forwards packets to `host:port`. A program's session opens with its first packet and,
/// after it has ended, again with the next one. Runs until `shutdown`.
pub async fn connect_udp(
    client: &Client,
    host: &str,
    port: u16,
    listen: crate::Listen,
    shutdown: CancellationToken,
    report: impl Fn(Report) + Send + Sync + 'static,
) -> Result<(), Error> {
    let sockets = listen.bind(UdpSocket::bind, UdpSocket::local_addr, &report).await?;
    let target = Target { client, host, port, is_forwarded: false, report: &report };
    let mut forwards = FuturesUnordered::new();
    for socket in &sockets {
        forwards.push(forward(&target, socket));
    }
    tokio::select! {
        () = shutdown.cancelled() => Ok(()),
        Some(error) = forwards.next() => Err(error.into()),
    }
}

/// Serves a local port until it fails.
async fn forward(target: &Target<'_>, socket: &UdpSocket) -> io::Error {
    let (post, mut inbox) = udp::inbox();
    let receiving = async {
        let mut packet = vec![0; usize::from(u16::MAX)];
        loop {
            match socket.recv_from(&mut packet).await {
                Ok((length, from)) => post.deliver(from, packet[..length].to_vec()),
                Err(error) if is_about_earlier_packet(&error) => {}
                Err(error) => return error,
            }
        }
    };
    let serving = async {
        loop {
            target.serve(socket, &mut inbox).await;
        }
    };
    tokio::select! {
        error = receiving => error,
        never = serving => never,
    }
}

/// An application that programs send to.
pub(crate) struct Target<'a> {
    pub(crate) client: &'a Client,
    pub(crate) host: &'a str,
    pub(crate) port: u16,
    /// The senders are on other machines, so their programs are unknown.
    pub(crate) is_forwarded: bool,
    pub(crate) report: &'a (dyn Fn(Report) + Send + Sync),
}

impl Target<'_> {
    /// Passes each packet to its program's session. Returns when the last session has ended.
    pub(crate) async fn serve(&self, local: &impl Port, inbox: &mut Inbox) {
        let mut senders = Senders::default();
        let mut posts = HashMap::<Option<String>, Post>::new();
        let mut sessions = FuturesUnordered::new();
        loop {
            let packet = tokio::select! {
                packet = inbox.receive() => packet,
                Some(()) = sessions.next() => {
                    if sessions.is_empty() && inbox.is_empty() {
                        return;
                    }
                    continue;
                }
            };
            let Some((from, payload)) = packet else { break };
            let program =
                if self.is_forwarded { None } else { senders.program(from, Instant::now(), look_up(from)).await };
            posts.retain(|_, post| !post.is_closed());
            let post = posts.entry(program).or_insert_with_key(|program| {
                let (post, packets) = udp::inbox();
                sessions.push(self.session(program.clone(), local, packets));
                post
            });
            post.deliver(from, payload);
        }
        drop(posts);
        while sessions.next().await.is_some() {}
    }

    async fn session(&self, program: Option<String>, local: &impl Port, inbox: Inbox) {
        let target = format!("{}:{}", self.host, self.port);
        let mut tunnel = match self.client.open_udp(program.as_deref(), self.host, self.port).await {
            Ok(tunnel) => tunnel,
            Err(error) => {
                (self.report)(Report::Failed { target, error });
                return udp::refuse(local, inbox).await;
            }
        };
        let Err(error) = udp::carry(local, inbox, &mut tunnel).await else { return tunnel.close().await };
        debug!(%error, "session aborted");
        let session = tunnel.session();
        drop(tunnel);
        let reason = self.client.ending(session).await;
        (self.report)(Report::Ended { target, reason });
    }
}

/// The program of each sender, and when that was looked up.
#[derive(Default)]
struct Senders(HashMap<SocketAddr, (Option<String>, Instant)>);

impl Senders {
    async fn program(
        &mut self,
        from: SocketAddr,
        now: Instant,
        lookup: impl Future<Output = Option<String>>,
    ) -> Option<String> {
        if let Some((program, _)) = self.0.get(&from).filter(|(_, at)| now < *at + RECHECK_AFTER) {
            return program.clone();
        }
        let program = lookup.await;
        if self.0.len() >= SENDERS_MAX {
            self.0.clear();
        }
        self.0.insert(from, (program.clone(), now));
        program
    }
}

async fn look_up(from: SocketAddr) -> Option<String> {
    // The kernel's table can skip a socket while others are being closed.
    let find = move || PROGRAMS.sending_from(from).or_else(|| PROGRAMS.sending_from(from));
    tokio::task::spawn_blocking(find).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_keeps_its_program_for_a_second_however_busy_it_is() {
        let mut senders = Senders::default();
        let from = SocketAddr::from(([127, 0, 0, 1], 1_000));
        let begun = Instant::now();
        for (at_ms, owner, expected) in [
            (0, Some("dig"), Some("dig")),
            (900, Some("nc"), Some("dig")),
            (1_000, Some("nc"), Some("nc")),
            (2_000, None, None),
        ] {
            let lookup = std::future::ready(owner.map(str::to_owned));
            let program = senders.program(from, begun + Duration::from_millis(at_ms), lookup).await;
            assert_eq!(program.as_deref(), expected, "after {at_ms} ms");
        }
    }
}
