//! A session that outlives its hops: the [`Stream`] that a program uses, and the [`Carrier`] that moves it over one hop after
//! the other. [`selvedge_proto::resume`] has the protocol.

mod carrier;
mod stream;

use std::ops::Deref;
use std::sync::{Arc, LazyLock};
use std::task::Waker;

use parking_lot::Mutex;
use selvedge_proto::resume::{BATCH_BYTES, Budget, Machine, Snapshot};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use carrier::{Carrier, Over, Release};
pub use stream::Stream;

use crate::clock::boot_ms;
use crate::end::Fence;
use crate::hop_socket::HopSocket;

/// What TLS may buffer on a hop. With less than a whole batch, the rest of each would be a packet of its own, and wake the broker.
pub const TLS_BUFFER_BYTES: usize = BATCH_BYTES + (1 << 10);

/// What all sessions of a process may buffer beyond their smallest windows.
const BUDGET_BYTES: u32 = 256 << 20;
static BUDGET: LazyLock<Budget> = LazyLock::new(|| Budget::new(BUDGET_BYTES));

/// When a program may read and write.
pub enum Gate {
    /// Always.
    Open,
    /// While this fence is open. Whoever waits for the program must also wait for the fence.
    Fenced(Arc<Fence>),
    /// Not now.
    Closed,
}

/// Creates both halves of a session.
pub fn pair(gate: Gate) -> (Stream, Carrier) {
    halves(Machine::new(&BUDGET), gate, boot_ms())
}

/// Continues a session of another process, with its gate closed. `None` if the snapshot is unusable.
pub fn restore(snapshot: Snapshot, used_ms: u64) -> Option<(Stream, Carrier)> {
    Some(halves(Machine::restore(snapshot, &BUDGET)?, Gate::Closed, used_ms))
}

fn halves(machine: Machine, gate: Gate, used_ms: u64) -> (Stream, Carrier) {
    let state = State {
        machine,
        gate,
        failure: None,
        aborted: CancellationToken::new(),
        reader: None,
        writer: None,
        carrier: None,
        is_ticking: false,
        heard_ms: boot_ms(),
        used_ms,
    };
    let shared = Arc::new(Shared { state: Mutex::new(state), stirred: Notify::new() });
    (Stream::new(shared.clone()), Carrier::new(shared))
}

/// What only the two ends of a session's first hop know.
///
/// **Source** RFC 8446, section 7.5.
pub fn secret<T>((socket, tls): (&HopSocket, &impl Deref<Target = rustls::ConnectionCommon<T>>)) -> Option<[u8; 32]> {
    *socket.secret.get_or_init(|| tls.export_keying_material([0; 32], b"EXPORTER-selvedge-resume", None).ok())
}

struct Shared {
    state: Mutex<State>,
    /// Notified when a session that was at rest is used again.
    stirred: Notify,
}

struct State {
    machine: Machine,
    gate: Gate,
    /// Why there will be no further hop.
    failure: Option<String>,
    aborted: CancellationToken,
    reader: Option<Waker>,
    writer: Option<Waker>,
    carrier: Option<Waker>,
    /// The carrier will call [`Machine::tick`] soon.
    is_ticking: bool,
    /// When the last bytes came from the hop, on the boot clock.
    heard_ms: u64,
    /// When payload last moved.
    used_ms: u64,
}

impl State {
    fn is_open(&self) -> bool {
        match &self.gate {
            Gate::Open => true,
            Gate::Fenced(fence) => fence.is_open(boot_ms()),
            Gate::Closed => false,
        }
    }

    fn wake_program(&mut self) {
        if (self.failure.is_some() || self.machine.peer_reset().is_some()) && !self.machine.is_complete() {
            self.aborted.cancel();
        }
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }

    fn wake_carrier(&mut self) {
        if self.machine.wants_transmit() || self.machine.is_over() || !self.is_ticking {
            self.carrier.take().into_iter().for_each(Waker::wake);
        }
    }
}
