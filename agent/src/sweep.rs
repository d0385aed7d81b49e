//! Decides again about the connections that are open, and closes those that are denied.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use selvedge_domain::agent::{End, Verdict};
use selvedge_domain::rows::Transport;

use super::conntrack::{self, Tracked};
use super::guard::Guard;
use super::inventory::ephemeral_ports;
use super::networks::{Network, Networks};
use super::sockets::Socket;

/// Which open connections to record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Record {
    /// All TCP connections, so that long ones do not look unused.
    All,
    /// Those that the policies do not allow.
    Unwanted,
    /// Those that are closed.
    Closed,
}

struct Sweep<'a> {
    guard: &'a Guard,
    networks: &'a Networks,
    record: Record,
}

pub(super) fn sweep(guard: &Guard, record: Record) -> io::Result<()> {
    let networks = guard.networks.load_full();
    let sweep = Sweep { guard, networks: &networks, record };
    let (udp, tcp): (Vec<_>, Vec<_>) = conntrack::all()?.into_iter().partition(|it| it.transport == Transport::Udp);
    // By the local and the remote address of a socket at either end.
    let tracked = tcp.iter().flat_map(|it| [((it.from, it.dialled), it), ((it.to, it.from), it)]).collect();
    for network in std::iter::once(&networks.host).chain(&networks.containers) {
        sweep.connections(network, &tracked)?;
    }
    udp.iter().try_for_each(|flow| sweep.datagrams(flow))
}

impl Sweep<'_> {
    fn connections(&self, network: &Network, tracked: &BTreeMap<(SocketAddr, SocketAddr), &Tracked>) -> io::Result<()> {
        let Self { guard, networks, .. } = self;
        let is_container = !std::ptr::eq(network, &*networks.host);
        let listeners = network.sockets.listeners(Transport::Tcp)?;
        let listener = |socket: &Socket| {
            let all = listeners.iter().filter(|listener| listener.is_at(socket.local));
            all.min_by_key(|listener| listener.local.ip().is_unspecified())
        };
        let mut open = network.sockets.connections()?;
        // Of a container, only what passes through the host has needed a verdict.
        open.retain(|it| !is_container || tracked.contains_key(&(it.local, it.remote)));
        guard.owners.prepare(open.iter().filter(|it| listener(it).is_none() && guard.owners.caller(it).is_none()));
        let ephemeral = ephemeral_ports();
        for socket in &open {
            let Socket { local, remote, .. } = *socket;
            let tracked = tracked.get(&(local, remote));
            // A server that has stopped listening still serves the connections that it has. Connection tracking has the
            // direction wrong for some that are older than the firewall rules, so the ports count first.
            let is_former = match [local, remote].map(|end| ephemeral.contains(&end.port())) {
                [here, there] if here != there => there,
                _ => tracked.is_some_and(|it| it.from == remote),
            };
            let is_former = is_former && socket.inode != 0 && guard.owners.caller(socket).is_none();
            let (from, to, address) = match listener(socket).or(is_former.then_some(socket)) {
                // The client's socket stands for both.
                Some(_) if networks.with(remote.ip()).is_some() => continue,
                Some(listener) => (End::Remote(remote.ip()), End::Local(Some(guard.listener(listener))), local),
                None => {
                    let Some(from) = self.source(socket) else { continue };
                    let address = tracked.filter(|it| it.from == local).map_or(remote, |it| it.to);
                    (from, self.destination(Transport::Tcp, local, address), address)
                }
            };
            let client = if address == local { remote } else { local };
            if !guard.is_health_port(Transport::Tcp, client, address)
                && self.is_denied(from, to, Transport::Tcp, address)
            {
                guard.abort(network, socket);
            }
        }
        Ok(())
    }

    fn datagrams(&self, flow: &Tracked) -> io::Result<()> {
        let Tracked { transport, from, dialled, to, .. } = *flow;
        if self.guard.config.load().is_exempt(transport, to.port()) {
            return Ok(());
        }
        let source = match self.networks.with(from.ip()) {
            Some(network) => match network.sockets.sender(transport, from, dialled) {
                Some(socket) => self.source(&socket),
                // Another program could take over the port, and with it the permit.
                None => return flow.forget(),
            },
            None => Some(End::Remote(from.ip())),
        };
        let is_denied = |source| self.is_denied(source, self.destination(transport, from, to), transport, to);
        if source.is_some_and(is_denied) { flow.forget() } else { Ok(()) }
    }

    /// The program that has connected a socket; `None` if that is this agent, or the socket is being closed.
    fn source(&self, socket: &Socket) -> Option<End> {
        let owner = self.guard.owners.of(socket);
        let counts = socket.inode != 0 && owner.is_none_or(|owner| owner.pid != std::process::id());
        counts.then(|| End::Local(Some(self.guard.programs.of(owner, Some(socket.uid)))))
    }

    fn destination(&self, transport: Transport, from: SocketAddr, to: SocketAddr) -> End {
        let Some(network) = self.networks.with(to.ip()) else { return End::Remote(to.ip()) };
        let socket = network.sockets.receiver(transport, from, to).or_else(|| network.sockets.one(transport, to, from));
        End::Local(socket.map(|socket| self.guard.listener(&socket)))
    }

    fn is_denied(&self, from: End, to: End, transport: Transport, address: SocketAddr) -> bool {
        if self.guard.config.load().is_exempt(transport, address.port()) {
            return false;
        }
        let connection = self.guard.connection(from, to, transport, address);
        let decision = self.guard.decide(&connection);
        // The other host's program may have stopped listening, and its own agent knows which one it is.
        let is_unknown = decision.to.is_managed() && decision.to.address.is_some() && decision.to.program.is_none();
        if is_unknown && decision.policies.is_empty() {
            return false;
        }
        let is_recorded = match decision.verdict {
            Verdict::Denied => true,
            Verdict::WouldDeny => self.record != Record::Closed && transport == Transport::Tcp,
            Verdict::Allowed | Verdict::Observed => self.record == Record::All && transport == Transport::Tcp,
        };
        if is_recorded {
            self.guard.record(&connection, &decision, true);
        }
        decision.verdict == Verdict::Denied
    }
}
