//! TCP connections of programs: to our name server, or to an application.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::copy::{self, Counts, Ended, Limits};
use selvedge_session::ip::pipe::{self, Pipe};
use selvedge_session::ip::stack::{self, Connection, Output, Path};
use selvedge_session::server_name;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{Flow, MTU, Shared};
use crate::Tunnel;
use crate::dns;

/// How long a connection that is cut has to tell its program.
const RESET_TIMEOUT: Duration = Duration::from_millis(100);
const PATH: Path = Path::Local { mtu: MTU as usize };

impl Output for Shared {
    async fn send(&self, packets: &mut VecDeque<Vec<u8>>) -> std::io::Result<()> {
        while let Some(packet) = packets.pop_front() {
            self.device.send(&packet).await?;
        }
        Ok(())
    }
}

/// Serves a connection until it ends. `first` is the packet that began it.
pub(super) async fn serve(
    shared: &Arc<Shared>,
    flow: Flow,
    first: Vec<u8>,
    packets: mpsc::Receiver<Vec<u8>>,
) -> std::io::Result<()> {
    let (from, to) = flow;
    if shared.is_name_server(to) && shared.admit(crate::Transport::Tcp, flow).is_some() {
        let ((ours, theirs), broken) = (pipe::pair(), CancellationToken::new());
        let driven = Connection::new(to, first, PATH).drive(&**shared, packets, ours, &broken);
        return tokio::select! {
            (_, driven) = async { tokio::join!(answer_questions(shared, theirs), driven) } => driven,
            () = shared.ended() => Ok(()),
        };
    }
    // On these ports, one address serves many sites, and the name follows the handshake.
    let waits_for_name = matches!(to.port(), 80 | 443) && shared.exit_to(to.ip()).is_some();
    let mut opened = None;
    if !waits_for_name {
        opened = tokio::select! {
            opened = open(shared, flow, "") => opened,
            () = shared.ended() => None,
        };
        if opened.is_none() {
            return stack::answer(&**shared, first, to).await;
        }
    }
    let (ours, mut theirs) = pipe::pair();
    let broken = CancellationToken::new();
    let sent = CancellationToken::new();
    let session = async {
        if waits_for_name {
            opened = Box::pin(open_by_name(shared, flow, &mut theirs)).await;
        }
        let Some((tunnel, target)) = opened else { return broken.cancel() };
        let mut tunnel = tunnel.telling(sent.clone());
        let limits = Limits { cut: Some(&broken), ..Limits::default() };
        let mut directions = Default::default();
        let ended = copy::pump_with(&mut directions, &mut theirs, &mut tunnel, &Counts::default(), limits).await;
        if !matches!(ended, Ended::Clean) {
            debug!(%ended, "session aborted");
            broken.cancel();
        }
        drop(theirs);
        if matches!(ended, Ended::Second(_)) && !tunnel.is_direct() && shared.exit_to(to.ip()).is_none() {
            let session = tunnel.session();
            drop(tunnel);
            let reason = shared.client.ending(session).await;
            crate::front::ending(target, reason, &directions[0]).into_iter().for_each(&*shared.report);
        }
    };
    let cut = async {
        let Some(access) = shared.access() else { return std::future::pending().await };
        access.cut_due(from, to, &sent).await;
        broken.cancel();
        sleep(RESET_TIMEOUT).await;
    };
    let driven = Connection::new(to, first, PATH).drive(&**shared, packets, ours, &broken);
    tokio::select! {
        (_, driven) = async { tokio::join!(session, driven) } => driven,
        () = cut => Ok(()),
    }
}

/// Like [`open`], once the program has said which server it wants.
async fn open_by_name(shared: &Shared, flow: Flow, program: &mut Pipe) -> Option<(Tunnel, String)> {
    let (first, name) = server_name::read(program, flow.1.port()).await;
    let (mut tunnel, target) = open(shared, flow, &name).await?;
    tunnel.write_all(&first).await.ok()?;
    tunnel.flush().await.ok()?;
    Some((tunnel, target))
}

/// Connects to what an address stands for, and names that; none if the program is to be refused.
async fn open(shared: &Shared, (from, to): Flow, server_name: &str) -> Option<(Tunnel, String)> {
    let client = shared.client.forwarding_from(shared.admit(crate::Transport::Tcp, (from, to))?.forwarded_from);
    if let Some(exit) = shared.exit_to(to.ip()) {
        return Some((Box::pin(shared.open_outside(exit, &client, (from, to), server_name)).await?, to.to_string()));
    }
    if let Some(page) = shared.sign_in_page((from, to)).await {
        return Some((Tunnel::direct(page), to.to_string()));
    }
    let name = shared.pool.load_full().names.find(&shared.client, to.ip()).await;
    let Some(host) = name.ok().flatten().or_else(|| shared.routed_host(to.ip())) else {
        shared.passes_on(to.ip()).then_some(())?;
        let connected = TcpStream::connect(to).await.inspect_err(|error| debug!(%error, %to, "cannot connect"));
        return Some((Tunnel::direct(connected.ok()?), to.to_string()));
    };
    let target = format!("{host}:{}", to.port());
    if let Err(error) = client.check_overload() {
        shared.report_failure(target, error);
        return None;
    }
    let program = crate::platform::program_at(from, to).await;
    match client.open_for(program.as_deref(), &host, to.port()).await {
        Ok(tunnel) => {
            shared.note_application(to);
            Some((tunnel, target))
        }
        Err(error) => {
            shared.report_failure(target, error);
            None
        }
    }
}

async fn answer_questions(shared: &Shared, mut stream: Pipe) -> Option<()> {
    loop {
        let question = dns::next_question(&mut stream).await?;
        selvedge_link::dns::write(&mut stream, &shared.answer(&question, true).await?).await.ok()?;
    }
}
