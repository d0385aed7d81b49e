//! Which addresses stand for which names.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use parking_lot::{Mutex, RwLock};

use crate::{Client, Error, Resolved};

/// Addresses at the beginning of the pool that are not for names: the network, this machine and the name server.
const RESERVED: u32 = 16;
/// How long a broker's answer is reused. Brokers limit how often they are asked, and most programs have no cache.
const REUSED_FOR: Duration = Duration::from_secs(1);
/// Answers kept for reuse, and IPv6 addresses remembered. Beyond that, the older ones are forgotten.
const KEPT_MAX: usize = 100_000;
/// How long an address counts as a name's without asking again. Another name gets it only after a month.
const TRUSTED_FOR: Duration = Duration::from_secs(24 * 3_600);

/// The workload or phone that asks, if any, and the name.
type Asked = (Option<String>, String);

/// The names that programs have asked for.
pub struct Names {
    pool: Ipv4Net,
    by_address: RwLock<HashMap<IpAddr, (String, Instant)>>,
    recent: Mutex<HashMap<Asked, (Resolved, Instant)>>,
}

impl Names {
    /// Starts without names; their addresses come from `pool`.
    pub fn new(pool: Ipv4Net) -> Self {
        Self { pool, by_address: RwLock::default(), recent: Mutex::default() }
    }

    /// Asks a broker about a name, unless one has just answered.
    pub(super) async fn look_up(&self, client: &Client, name: &str, wants_number: bool) -> Result<Resolved, Error> {
        let is_usable =
            |(found, at): &(Resolved, Instant)| at.elapsed() < REUSED_FOR && (found.number.is_some() || !wants_number);
        let asked = (client.lane(), name.to_owned());
        if let Some((found, _)) = self.recent.lock().get(&asked).cloned().filter(is_usable) {
            return Ok(found);
        }
        // A client that runs in another process tells the CNAME chain only together with the number.
        let wants_number = wants_number || client.own().is_err();
        let found = client.lookup(name, wants_number).await?;
        let mut recent = self.recent.lock();
        if recent.len() >= KEPT_MAX {
            recent.clear();
        }
        recent.insert(asked, (found.clone(), Instant::now()));
        Ok(found)
    }

    /// Notes what an address stands for.
    pub(super) fn note(&self, address: IpAddr, name: &str) {
        let mut by_address = self.by_address.write();
        if by_address.len() >= 2 * KEPT_MAX {
            by_address.retain(|address, _| address.is_ipv4());
        }
        by_address.insert(address, (name.to_owned(), Instant::now()));
    }

    /// The name that an address stands for. Asks a broker if necessary: the address may be from another gateway, or from
    /// before this process began.
    pub async fn find(&self, client: &Client, address: IpAddr) -> Result<Option<String>, Error> {
        let known = self.by_address.read().get(&address).cloned();
        let IpAddr::V4(v4) = address else { return Ok(known.map(|(name, _)| name)) };
        if let Some((name, _)) = known.filter(|(_, at)| at.elapsed() < TRUSTED_FOR) {
            return Ok(Some(name));
        }
        let number = v4.to_bits().checked_sub(self.pool.network().to_bits() + RESERVED);
        let Some(number) = number.filter(|_| self.is_in_pool(address)) else { return Ok(None) };
        Ok(client.numbered(number).await?.inspect(|name| self.note(address, name)))
    }

    /// The IPv4 address with a number; none if the pool is too small for it.
    pub(super) fn numbered(&self, number: u32) -> Option<Ipv4Addr> {
        let address = self.pool.network().to_bits().checked_add(RESERVED)?.checked_add(number)?;
        Some(Ipv4Addr::from_bits(address)).filter(|address| *address < self.pool.broadcast())
    }

    /// The name that an address stands for.
    pub fn name(&self, address: IpAddr) -> Option<String> {
        self.by_address.read().get(&address).map(|(name, _)| name.clone())
    }

    /// Returns true if an address is in the pool, or is the IPv6 address of a name.
    pub fn is_made_up(&self, address: IpAddr) -> bool {
        self.is_in_pool(address) || (address.is_ipv6() && self.by_address.read().contains_key(&address))
    }

    /// Returns true if an address is in the pool.
    pub fn is_in_pool(&self, address: IpAddr) -> bool {
        matches!(address, IpAddr::V4(address) if self.pool.contains(&address))
    }
}

/// Parses the IPv4 addresses for private names, which must have room for every name.
///
/// **Errors:** a message for the user.
pub fn parse_pool(text: &str) -> Result<Ipv4Net, String> {
    match text.trim().parse::<Ipv4Net>() {
        Ok(pool) if (8..=16).contains(&pool.prefix_len()) => Ok(pool.trunc()),
        Ok(_) => Err(format!("`{text}` is not between /16 and /8: there must be room for 65,000 names")),
        Err(_) => Err(format!("`{text}` is not an IPv4 network such as `100.127.0.0/16`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stay_inside_the_pool() {
        let names = Names::new("10.1.0.0/24".parse().unwrap());
        assert_eq!(names.numbered(0), Some(Ipv4Addr::new(10, 1, 0, 16)));
        assert_eq!(names.numbered(238), Some(Ipv4Addr::new(10, 1, 0, 254)));
        assert_eq!(names.numbered(239), None);
    }

    #[test]
    fn a_pool_has_room_for_every_name() {
        let smallest = Names::new(parse_pool("10.1.2.3/16").unwrap());
        assert!(smallest.numbered(selvedge_types::limits::ADDRESSES - 1).is_some());
        assert!(["10.1.0.0/17", "0.0.0.0/0", "fd00::/16"].iter().all(|text| parse_pool(text).is_err()));
    }
}
