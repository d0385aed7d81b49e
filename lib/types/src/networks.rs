//! Sets of IP networks.

use ipnet::IpNet;

/// Wider networks stand for the internet, not for an application's servers.
pub const SERVERS_PREFIX_MIN: u8 = 8;

/// The addresses that are in `wanted` but not in `left_out`, as few networks as possible.
pub fn without(wanted: &[IpNet], left_out: &[IpNet]) -> Vec<IpNet> {
    let (mut parts, mut kept) = (IpNet::aggregate(&wanted.to_vec()), Vec::new());
    while let Some(part) = parts.pop() {
        if left_out.iter().any(|other| other.contains(&part)) {
            continue;
        }
        match part.subnets(part.prefix_len() + 1) {
            Ok(halves) if left_out.iter().any(|other| part.contains(other)) => parts.extend(halves),
            _ => kept.push(part),
        }
    }
    kept.sort();
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_left_out_is_missing() {
        let networks = |text: &str| text.split_whitespace().map(|one| one.parse().unwrap()).collect::<Vec<IpNet>>();
        for (wanted, left_out, rest) in [
            ("10.0.0.0/22 10.0.1.0/24", "10.0.1.0/24", "10.0.0.0/24 10.0.2.0/23"),
            ("10.0.0.0/30", "10.0.0.1/32 ::/0", "10.0.0.0/32 10.0.0.2/31"),
            ("192.168.1.7/32 fd00::/64", "192.168.1.9/24", "fd00::/64"),
        ] {
            assert_eq!(without(&networks(wanted), &networks(left_out)), networks(rest));
        }
    }
}
