//! Happy Eyeballs: connects to whichever of a host's addresses answers first.
//!
//! **Invariant:** history only changes the order of the addresses. It never adds or removes one.
//!
//! **Source** RFC 8305, sections 4 and 5.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// How long an attempt has before the next one starts as well.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How long an address that has delayed a connection is tried last.
const DEMOTED_FOR: Duration = Duration::from_secs(600);
/// Demoted addresses that are remembered; beyond that, all are forgotten.
const DEMOTED_MAX: usize = 1_024;

static HISTORY: Mutex<History> = Mutex::new(History(BTreeMap::new()));

/// Resolves `host:port` and connects, starting with `preferred` if the host still has that address.
pub async fn connect(address: &str, preferred: Option<IpAddr>) -> io::Result<TcpStream> {
    let mut addresses: Vec<SocketAddr> = lookup_host(address).await?.collect();
    addresses.sort_by_key(|address| Some(address.ip()) != preferred);
    // Boxed, to keep the futures of callers within the compiler's nesting limit.
    connect_to_any(&addresses).boxed().await
}

/// Connects to one of these addresses. The caller sets the time limit.
///
/// **Errors**: a refusal if there was one, because it says more than a missing route; otherwise the last error.
pub async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let begun = Instant::now();
    let addresses = HISTORY.lock().order(addresses, begun);
    let attempt = |(at, address): (usize, SocketAddr)| async move {
        super::mark::connect(address).await.map(|stream| (at, stream))
    };
    let attempts: Vec<_> = addresses.iter().copied().enumerate().map(attempt).collect();
    let (winner, stream) = first(attempts).await.map_err(|errors| {
        let error = errors.into_iter().max_by_key(|error| error.kind() == io::ErrorKind::ConnectionRefused);
        let error = error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into());
        if crate::os::needs_local_network_permission() { with_permission_advice(error, &addresses) } else { error }
    })?;
    HISTORY.lock().0.remove(&addresses[winner]);
    if begun.elapsed() >= ATTEMPT_DELAY {
        addresses[..winner].iter().copied().for_each(demote);
    }
    Ok(stream)
}

/// Starts the attempts in order, each after a failure or 250 ms, and drops the others once one succeeds.
///
/// **Errors**: those of all attempts, in the order in which they failed.
pub async fn first<T, E, F: Future<Output = Result<T, E>>>(attempts: Vec<F>) -> Result<T, Vec<E>> {
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    for attempt in attempts {
        running.push(attempt);
        match timeout(ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(winner))) => return Ok(winner),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(outcome) = running.next().await {
        match outcome {
            Ok(winner) => return Ok(winner),
            Err(error) => errors.push(error),
        }
    }
    Err(errors)
}

/// Alternates between the address families, starting with that of the first address.
pub fn interleave(addresses: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut addresses: Vec<SocketAddr> = addresses.into_iter().collect();
    for at in 1..addresses.len() {
        let was_ipv4 = addresses[at - 1].is_ipv4();
        let Some(distance) = addresses[at..].iter().position(|next| next.is_ipv4() != was_ipv4) else { break };
        addresses[at..=at + distance].rotate_right(1);
    }
    addresses
}

/// Makes this process try an address last for a while.
pub(super) fn demote(address: SocketAddr) {
    HISTORY.lock().demote(address, Instant::now());
}

/// macOS reports a missing Local Network permission as "No route to host".
fn with_permission_advice(error: io::Error, addresses: &[SocketAddr]) -> io::Error {
    let may_be_local = |address: &SocketAddr| match address.ip() {
        IpAddr::V4(address) => address.is_private() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    };
    if error.kind() != io::ErrorKind::HostUnreachable || !addresses.iter().any(may_be_local) {
        return error;
    }
    let advice = "macOS 15 and later may block the local network: allow Selvedge in System Settings > Privacy & \
                  Security > Local Network, or install the Selvedge service";
    io::Error::new(error.kind(), format!("{error} ({advice})"))
}

/// Until when each address is demoted.
struct History(BTreeMap<SocketAddr, Instant>);

impl History {
    fn demote(&mut self, address: SocketAddr, now: Instant) {
        if self.0.len() >= DEMOTED_MAX {
            self.0.clear();
        }
        self.0.insert(address, now + DEMOTED_FOR);
    }

    fn order(&self, addresses: &[SocketAddr], now: Instant) -> Vec<SocketAddr> {
        // Interleaving first keeps the winner of a race ahead of the addresses that were never tried.
        let mut addresses = interleave(addresses.iter().copied());
        addresses.sort_by_key(|address| self.0.get(address).copied().filter(|until| now < *until));
        interleave(addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_route_to_a_private_address_is_blamed_on_the_local_network_permission() {
        let is_blamed = |kind: io::ErrorKind, address: &str| {
            with_permission_advice(kind.into(), &[address.parse().unwrap()]).to_string().contains("Local Network")
        };
        assert!(is_blamed(io::ErrorKind::HostUnreachable, "192.168.1.2:443"));
        assert!(!is_blamed(io::ErrorKind::HostUnreachable, "[2001:db8::1]:443"));
        assert!(!is_blamed(io::ErrorKind::ConnectionRefused, "192.168.1.2:443"));
    }

    #[test]
    fn families_alternate_and_a_slow_address_is_demoted_for_a_while() {
        let all: [SocketAddr; 5] =
            ["[::a]:1", "[::b]:1", "[::c]:1", "192.0.2.1:1", "192.0.2.2:1"].map(|text| text.parse().unwrap());
        let [a, b, c, one, two] = all;
        let now = Instant::now();
        let mut history = History(BTreeMap::new());
        assert_eq!(history.order(&all, now), [a, one, b, two, c]);
        history.demote(a, now);
        assert_eq!(history.order(&all, now), [one, b, two, c, a]);
        assert_eq!(history.order(&[a], now), [a]);
        assert_eq!(history.order(&all, now + DEMOTED_FOR), [a, one, b, two, c]);
    }
}
