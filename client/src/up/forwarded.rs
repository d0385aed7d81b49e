//! Connections that this machine forwards for others, after translating their source to its own address.
//!
//! **Invariant:** only local containers and virtual machines share this machine's access, unless its administrator names
//! other interfaces.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::machine::Machine as _;
use super::{CONNECTIONS_MAX, Flow, Shared};
use crate::os::ThisMachine;
use crate::{Report, Transport};

/// How long the origin of a UDP flow is remembered; far less than the kernel reserves its port.
const REMEMBERED: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The interface at which a forwarded connection has arrived.
#[allow(dead_code, reason = "only Linux finds it")]
pub(crate) struct Interface {
    pub(crate) name: String,
    /// It leads to containers or virtual machines on this machine.
    pub(crate) is_local: bool,
}

/// A connection that may use this machine's access.
#[derive(Clone)]
pub(super) struct Admitted {
    pub(super) forwarded_from: Option<String>,
}

#[derive(Default)]
pub(super) struct Forwarding {
    allowed: Vec<String>,
    udp_flows: Mutex<HashMap<Flow, (Instant, Option<Admitted>)>>,
    reported: Mutex<Option<Instant>>,
}

impl Forwarding {
    pub(super) fn new(allowed: Vec<String>) -> Self {
        Self { allowed, ..Self::default() }
    }
}

impl Shared {
    /// Like [`Self::admit`], for each packet of a UDP flow.
    pub(super) fn admit_packet(&self, flow: Flow) -> Option<Admitted> {
        let mut flows = self.forwarding.udp_flows.lock();
        if let Some((_, known)) = flows.get(&flow).filter(|(at, _)| at.elapsed() < REMEMBERED) {
            return known.clone();
        }
        if flows.len() >= CONNECTIONS_MAX {
            flows.clear();
        }
        let admitted = self.admit(Transport::Udp, flow);
        flows.insert(flow, (Instant::now(), admitted.clone()));
        admitted
    }

    /// Returns `None` for a connection from an interface that is not allowed.
    /// A ping is given as a flow from its identifier to port 0, which no session can have.
    pub(super) fn admit(&self, transport: Transport, (from, to): Flow) -> Option<Admitted> {
        // The namespace of a command has no other interface.
        let interface = self.command.is_none().then(|| ThisMachine::forwarded_from(transport, from, to)).flatten();
        let Some(Interface { name, is_local }) = interface else { return Some(Admitted { forwarded_from: None }) };
        if self
            .forwarding
            .allowed
            .iter()
            .any(|allowed| allowed.trim() == name || (is_local && allowed.trim() == "local"))
        {
            return Some(Admitted { forwarded_from: Some(name) });
        }
        let mut reported = self.forwarding.reported.lock();
        if reported.is_none_or(|at| at.elapsed() > REPORT_INTERVAL) {
            *reported = Some(Instant::now());
            (self.report)(Report::Trouble(format!(
                "refused connections that were forwarded from interface `{name}`; to share this machine's access with \
                 everybody there, start `client up` with `--forward-from local,{name}`"
            )));
        }
        None
    }
}
