//! Proxies from the machine's own settings, which can be slow to read and change with the network.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{KNOWN_MAX, Proxy};

const FRESH_FOR: Duration = Duration::from_secs(15);
/// A slower lookup continues, and the next connection gets its result.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit if there was no proxy last time: slow discovery must not delay every retry on a network without one.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) static SETTINGS: OnceLock<Settings> = OnceLock::new();

/// Finds the URL of the proxy for `host:port`. May block.
pub type ProxyLookup = fn(&str) -> Option<String>;

/// Makes this process use `lookup` when a direct connection fails and the environment names no proxy.
pub fn use_system_proxy(lookup: ProxyLookup) {
    SETTINGS.get_or_init(|| Settings { lookup, turn: tokio::sync::Mutex::default(), found: Mutex::default() });
}

pub(super) struct Settings {
    lookup: ProxyLookup,
    /// Held during a lookup, so that a stuck lookup occupies only one thread.
    turn: tokio::sync::Mutex<()>,
    found: Mutex<BTreeMap<String, Found>>,
}

struct Found {
    proxy: Option<Proxy>,
    at: Instant,
}

impl Settings {
    /// Looks up the proxy for `host:port`, unless that was done recently.
    pub(super) async fn refresh(&'static self, address: &str) {
        let had_none = self.found.lock().get(address).is_some_and(|found| found.proxy.is_none());
        let limit = if had_none { RECHECK_TIMEOUT } else { LOOKUP_TIMEOUT };
        let refresh = async {
            let turn = self.turn.lock().await;
            if self.found.lock().get(address).is_some_and(|found| found.at.elapsed() < FRESH_FOR) {
                return Ok(());
            }
            let address = address.to_owned();
            spawn_blocking(move || {
                self.look_up(address);
                drop(turn);
            })
            .await
        };
        if !matches!(timeout(limit, refresh).await, Ok(Ok(()))) {
            tracing::debug!("cannot read this machine's proxy settings in time");
        }
    }

    /// The result of the last lookup.
    pub(super) fn known(&self, address: &str) -> Option<Proxy> {
        self.found.lock().get(address)?.proxy.clone()
    }

    fn look_up(&self, address: String) {
        let proxy = (self.lookup)(&address).and_then(|url| Proxy::from_setting(&url, &address));
        let mut found = self.found.lock();
        if found.len() >= KNOWN_MAX {
            found.clear();
        }
        found.insert(address, Found { proxy, at: Instant::now() });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn connections_share_one_lookup_and_a_stale_proxy_is_forgotten() {
        static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
        const BROKER: &str = "broker.test:443";
        let lookup: ProxyLookup = |_| (LOOKUPS.fetch_add(1, Ordering::Relaxed) == 0).then(|| "proxy.test:3128".into());
        let settings: &Settings =
            Box::leak(Box::new(Settings { lookup, turn: tokio::sync::Mutex::default(), found: Mutex::default() }));
        tokio::join!(settings.refresh(BROKER), settings.refresh(BROKER));
        assert_eq!(settings.known(BROKER).unwrap().address(), "proxy.test:3128");
        settings.found.lock().get_mut(BROKER).unwrap().at -= FRESH_FOR;
        settings.refresh(BROKER).await;
        assert_eq!(settings.known(BROKER), None);
    }
}
