//! Who has a TCP connection to this machine.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// A TCP socket: its own port, and the address of the other end unless it listens.
pub(crate) type Socket = (u16, Option<IpAddr>);

/// The other ends of connections to ports on which the machine listens.
pub(crate) fn visitors(sockets: &[Socket]) -> Vec<IpAddr> {
    let listening: BTreeSet<u16> = sockets.iter().filter(|(_, other)| other.is_none()).map(|(port, _)| *port).collect();
    sockets
        .iter()
        .filter(|(port, _)| listening.contains(port))
        .filter_map(|(_, other)| Some(other.as_ref()?.to_canonical()))
        .collect()
}

/// The listening and established sockets in the output of macOS's `netstat -anW -p tcp`.
pub(crate) fn sockets(output: &str) -> Vec<Socket> {
    let socket = |line: &str| {
        let [_, _, _, own, other, state, ..] = line.split_ascii_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let port = own.rsplit_once('.')?.1.parse().ok()?;
        match state {
            "LISTEN" => Some((port, None)),
            "ESTABLISHED" => Some((port, Some(other.rsplit_once('.')?.0.parse().ok()?))),
            _ => None,
        }
    };
    output.lines().filter_map(socket).collect()
}

/// Windows: returns true if a process started after the socket that has its ID. A socket that was passed to another
/// process keeps the ID of its creator.
///
/// **Units** 100 ns of the wall clock. Wine reports zero for sockets.
pub(crate) fn is_id_reused(socket_created: i64, process_started: i64, now: i64) -> bool {
    /// The time of a socket can lag by one timer interrupt.
    const RESOLUTION: i64 = 160_000;
    // A start in the future means that the clock was set back.
    socket_created != 0 && (socket_created.saturating_add(RESOLUTION)..=now).contains(&process_started)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_younger_than_a_socket_does_not_own_it() {
        const SECOND: i64 = 10_000_000;
        let is_reused = |started_s: i64| is_id_reused(100 * SECOND, started_s * SECOND, 102 * SECOND);
        assert_eq!([99, 100, 101, 3_600].map(is_reused), [false, false, true, false]);
    }

    #[test]
    fn only_connections_to_this_machine_count() {
        let output = "Active Internet connections (including servers)
Proto Recv-Q Send-Q  Local Address          Foreign Address        (state)
tcp4       0      0  192.0.2.7.22           10.1.2.3.50211         ESTABLISHED
tcp6       0      0  2001:db8::7.22         fd00::3.50212          ESTABLISHED
tcp4       0      0  192.0.2.7.51000        10.9.9.9.443           ESTABLISHED
tcp4       0      0  192.0.2.7.22           10.1.2.4.50213         TIME_WAIT
tcp46      0      0  *.22                   *.*                    LISTEN";
        assert_eq!(visitors(&sockets(output)), ["10.1.2.3", "fd00::3"].map(|text| text.parse::<IpAddr>().unwrap()));
    }
}
