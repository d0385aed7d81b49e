//! The stack for `selvedge run`. Its device is the only way out of a network namespace, so it also gets the packets that
//! are not private, and passes them on through ordinary sockets.
//!
//! **Invariant:** this process never configures the device: in its own namespace, the name may be that of `client up`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use hickory_proto::op::{Message, ResponseCode};
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tun_rs::AsyncDevice;

use super::pool::Pool;
use super::{OWN_V6, Shared};
use crate::dns::Question;
use crate::os::{self, ThisMachine};
use crate::run::Access;
use crate::{Error, Profile, Report};

/// The addresses in a namespace.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) own: Ipv4Addr,
    /// Of the pool, which `own` is in.
    pub(crate) prefix_len: u8,
    pub(crate) own_v6: Ipv6Addr,
    pub(crate) name_server: Ipv4Addr,
}

/// A command's network, seen from outside.
pub(crate) struct Namespace {
    pub(crate) layout: Layout,
    pub(crate) device: AsyncDevice,
    pub(crate) has_ipv6: bool,
}

/// What the stack knows if it serves a command.
pub(super) struct Command {
    pub(super) access: Arc<Access>,
    pub(super) has_ipv6: bool,
}

impl Layout {
    /// Chooses a pool that hides none of the machine's networks, not even that of `client up`.
    pub(crate) fn choose() -> Result<Self, Error> {
        let taken = os::own_network().addresses;
        let is_free =
            |pool: &Ipv4Net| !taken.iter().any(|own| matches!(own.addr(), IpAddr::V4(v4) if pool.contains(&v4)));
        let network = Pool::candidates::<ThisMachine>(&Profile::default(), None).into_iter().flatten().find(is_free);
        let network = network.ok_or_else(|| Error::Machine("all addresses for private names are in use".to_owned()))?;
        let pool = Pool::new(network);
        Ok(Self { own: pool.own, prefix_len: network.prefix_len(), own_v6: OWN_V6, name_server: pool.server })
    }
}

impl Namespace {
    /// Serves the device until the future is dropped.
    pub(crate) fn serve(self, access: Arc<Access>) -> impl Future<Output = ()> {
        let Self { layout, device, has_ipv6 } = self;
        let pool = Pool::new(Ipv4Net::new_assert(layout.own, layout.prefix_len).trunc());
        // Counts as a connection from the start: a command may have ended before its first packet is read.
        let unread = access.connections.token();
        let reporting = access.clone();
        let shared = Arc::new(Shared {
            forwarding: Default::default(),
            profile: Profile::default(),
            claims: ArcSwap::default(),
            captive: Default::default(),
            exit: None,
            client: access.client.clone(),
            device,
            pool: ArcSwap::from_pointee(pool),
            routed: access.routed.clone(),
            network_v6: Mutex::default(),
            network: access.network.clone(),
            setup: ArcSwap::default(),
            report: Arc::new(move |report| reporting.report(report)),
            command: Some(Command { access, has_ipv6 }),
        });
        async move {
            if let Err(error) = shared.serve(Some(unread)).await {
                (shared.report)(Report::Trouble(format!("the command's network has failed: {error}")));
            }
        }
    }
}

impl Shared {
    pub(super) fn access(&self) -> Option<&Access> {
        self.command.as_ref().map(|command| &*command.access)
    }

    /// Returns true if an address that is not routed is reached through an ordinary socket.
    pub(super) fn passes_on(&self, address: IpAddr) -> bool {
        self.command.is_some() && !self.is_made_up(address) && !address.is_multicast()
    }

    /// Returns true for the addresses that stand for names.
    pub(super) fn is_made_up(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(_) => self.pool.load().names.is_in_pool(address),
            IpAddr::V6(v6) => self.network_v6.lock().is_some_and(|network| network.contains(&v6)),
        }
    }

    /// Returns true if this stack serves a command, and that has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.access().is_some_and(|access| access.ended.is_cancelled())
    }

    /// Returns once [`Self::has_ended`] is true.
    pub(super) async fn ended(&self) {
        match self.access() {
            Some(access) => access.ended.cancelled().await,
            None => std::future::pending().await,
        }
    }

    /// Starts a task whose data a command's end waits for.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match self.access() {
            Some(access) => access.connections.spawn(task),
            None => selvedge_proto::spawn(task),
        };
    }

    /// Tells a command's user why our answer has no address: the program shows only that the name is unknown.
    pub(super) fn explain(&self, question: &Question, answer: &[u8]) {
        if self.command.is_none() || !question.is_for_address() {
            return;
        }
        let name = &question.name;
        let problem = match Message::from_vec(answer).map(|answer| answer.metadata.response_code) {
            Ok(ResponseCode::NXDomain) => format!("`{name}` does not exist, or no policy allows access to it"),
            Ok(ResponseCode::ServFail) => {
                format!("cannot resolve `{name}`: no broker is reachable, or access has expired or was revoked")
            }
            _ => return,
        };
        (self.report)(Report::Trouble(problem));
    }

    /// Reports why a target cannot be reached. `client up` keeps quiet about what the user may not use: it just looks closed.
    pub(super) fn report_failure(&self, target: String, error: Error) {
        if self.command.is_some() || !matches!(error, Error::NoSuchName { .. }) {
            (self.report)(Report::Failed { target, error });
        }
    }
}
