//! Lines that delay and lose packets. Not every kernel has netem, so packets pass through this process.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use selvedge_e2e::network::sh;
use selvedge_e2e::sites::within;
use tun_rs::{DeviceBuilder, SyncDevice};

const MTU: u16 = 1_500;
/// Packets on their way in one direction; further ones wait in the device.
const TRAVELLING_MAX: usize = 50_000;

/// What happens to each packet on each line.
#[derive(Default)]
pub struct Conditions {
    delay_ms: AtomicU32,
    loss_per_mille: AtomicU32,
}

impl Conditions {
    /// Sets the delay in each direction, and the loss.
    pub fn set(&self, delay_ms: u32, loss_per_mille: u32) {
        self.delay_ms.store(delay_ms, Ordering::Relaxed);
        self.loss_per_mille.store(loss_per_mille, Ordering::Relaxed);
    }
}

/// Adds a machine whose only line leads to this process's network.
///
/// Routes make CUBIC the default in both directions, which a socket can override once it is connected. The sysctl of a
/// namespace accepts only what the host allows.
pub fn machine(name: &str, address: &str, conditions: &Arc<Conditions>) -> std::io::Result<()> {
    sh(&format!("ip netns add {name}"));
    let device = || DeviceBuilder::new().name(format!("to-{name}")).mtu(MTU).build_sync().map(Arc::new);
    let (near, far) = (device()?, within(name, device)?);
    sh(&format!(
        "ip link set dev to-{name} up txqueuelen 10000; ip route add {address} dev to-{name} congctl cubic
         ip -n {name} link set lo up; ip -n {name} link set dev to-{name} up txqueuelen 10000
         ip -n {name} address add {address} dev to-{name}; ip -n {name} route add default dev to-{name} congctl cubic"
    ));
    carry(near.clone(), far.clone(), conditions.clone());
    carry(far, near, conditions.clone());
    Ok(())
}

fn carry(from: Arc<SyncDevice>, to: Arc<SyncDevice>, conditions: Arc<Conditions>) {
    let (sent, travelling) = mpsc::sync_channel::<(Instant, Vec<u8>)>(TRAVELLING_MAX);
    std::thread::spawn(move || {
        let mut packet = [0; MTU as usize];
        while let Ok(length) = from.recv(&mut packet) {
            let due = Instant::now() + Duration::from_millis(conditions.delay_ms.load(Ordering::Relaxed).into());
            let is_lost = rand::random_ratio(conditions.loss_per_mille.load(Ordering::Relaxed), 1_000);
            if !is_lost && sent.send((due, packet[..length].to_vec())).is_err() {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        for (due, packet) in travelling {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // A packet that the machine does not take is lost.
            let _ = to.send(&packet);
        }
    });
}
