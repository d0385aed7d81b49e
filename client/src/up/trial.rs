//! The part of `client selftest` that changes the machine as `client up` does, without a cluster.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use selvedge_session::ip::packet::{self, Packet, Protocol};
use tokio::net::{UdpSocket, lookup_host};
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tun_rs::AsyncDevice;

use super::machine::{Domains, Machine as _, source_for};
use super::pool::{PROBE, Pool};
use super::{MTU, device_error};
use crate::Profile;
use crate::dns::Question;
use crate::os::ThisMachine;
use crate::selftest::Steps;

const ZONE: &str = "selvedge-selftest.internal";
/// From a range for documentation (RFC 5737).
const ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 94);
/// Time limit for a change to take effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(250);

/// What the machine says about its network.
pub(crate) fn network() -> Result<String, String> {
    let network = block_in_place(|| ThisMachine::default().network(Ipv4Addr::UNSPECIFIED));
    let counts = (network.addresses.len(), network.gateways.len(), network.servers().count());
    let found = format!("addresses: {}, routers: {}, DNS servers: {}", counts.0, counts.1, counts.2);
    if counts.0 == 0 || counts.2 == 0 { Err(found) } else { Ok(found) }
}

/// Tries the device, a route and the resolver, and restores the machine, also after `stop`.
pub(crate) async fn run(steps: &mut Steps, stop: &CancellationToken) {
    let profile = Profile::default();
    let is_running = profile.has_device() || !profile.others().is_empty();
    let created =
        if is_running { Err(ErrorKind::ResourceBusy.into()) } else { ThisMachine::create_device(ThisMachine::DEVICE) };
    let device = match created {
        Ok(device) => device,
        Err(error)
            if [ErrorKind::PermissionDenied, ErrorKind::NotFound, ErrorKind::ResourceBusy].contains(&error.kind()) =>
        {
            return steps.skip("device", &device_error(error).to_string());
        }
        Err(error) => return steps.note("device", Err(device_error(error).to_string())),
    };
    let pool = match Pool::candidates::<ThisMachine>(&profile, None).and_then(|free| Pool::on(&device, free[0])) {
        Ok(pool) => pool,
        Err(error) => return steps.note("device", Err(error.to_string())),
    };
    steps.note("device", Ok(format!("{} has {}", ThisMachine::DEVICE, pool.network)));
    let mut machine = ThisMachine::default();
    let others: Vec<SocketAddr> = block_in_place(|| machine.network(pool.server)).servers().collect();
    let trying = async {
        if let Some(obstacle) = pool.obstacle().await {
            return steps.note("packets", Err(obstacle));
        }
        steps.note("packets", Ok("a DNS query and its response passed through the device".to_owned()));
        steps.note("route", in_time(route(&mut machine, &pool), "no packet took the new route").await);
        steps.note(
            "resolver",
            in_time(resolve(&mut machine, &pool), "the system resolver does not use Selvedge's DNS server").await,
        );
    };
    let served = tokio::select! {
        _ = stop.run_until_cancelled(trying) => Ok(()),
        Err(error) = serve(&device, &pool, &others) => Err(error),
    };
    let restored = block_in_place(|| machine.restore()).and(served);
    steps
        .note("restore", restored.map(|()| "DNS settings were restored".to_owned()).map_err(|error| error.to_string()));
}

async fn in_time(step: impl Future<Output = io::Result<String>>, late: &str) -> Result<String, String> {
    timeout(EFFECT_TIMEOUT, step).await.map_err(|_| late.to_owned())?.map_err(|error| error.to_string())
}

async fn route(machine: &mut ThisMachine, pool: &Pool) -> io::Result<String> {
    block_in_place(|| machine.route(&[IpAddr::V4(ADDRESS).into()]))?;
    // Nothing is sent while it would leave the machine.
    while source_for(ADDRESS.into()) != Some(pool.own.into()) {
        sleep(PAUSE).await;
    }
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect((ADDRESS, 7)).await?;
    socket.send(b"echo").await?;
    socket.recv(&mut [0; 4]).await?;
    Ok(format!("a packet to {ADDRESS} reached the device"))
}

async fn resolve(machine: &mut ThisMachine, pool: &Pool) -> io::Result<String> {
    let domains = Domains { all: vec![ZONE.to_owned()], search: Vec::new() };
    for attempt in 0_u32.. {
        let how = block_in_place(|| {
            machine.network(pool.server);
            machine.redirect(pool.server, &domains)
        })?;
        sleep(PAUSE).await;
        // Another name each time, because resolvers remember failures.
        let found = lookup_host((format!("try-{attempt}.{ZONE}"), 0)).await;
        if found.into_iter().flatten().any(|address| address.ip() == ADDRESS) {
            return Ok(format!("a private name resolves, through {how}"));
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// Answers DNS questions, and echoes other UDP packets to the routed address.
async fn serve(device: &AsyncDevice, pool: &Pool, others: &[SocketAddr]) -> io::Result<Infallible> {
    let mut buffer = vec![0; usize::from(MTU)];
    loop {
        let length = device.recv(&mut buffer).await?;
        let Some(Packet { from, to, protocol: Protocol::Udp(payload) }) = Packet::parse(&buffer[..length]) else {
            continue;
        };
        let answer = match Question::parse(payload, false).filter(|_| to == pool.name_server()) {
            Some(question) if question.name == PROBE.0 => question.refusal(PROBE.1),
            Some(question) if question.name.ends_with(ZONE) => question.only(ADDRESS),
            Some(question) => question.forward(others).await,
            None if to.ip() == ADDRESS => payload.to_vec(),
            None => continue,
        };
        if let Some(packet) = packet::datagram(to, from, &answer) {
            device.send(&packet).await?;
        }
    }
}
