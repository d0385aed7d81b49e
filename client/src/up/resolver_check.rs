//! Checks that the system's resolver really asks our DNS server. Group policy or another VPN can silently prevent that.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Setup;

/// Redirected with the private domains. Resolvers may answer for `.invalid` themselves.
pub(super) const ZONE: &str = "selvedge-probe.internal";
/// The address of every name in [`ZONE`], from a range for documentation (RFC 5737).
pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 95);

/// Time limit for new settings to take effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(30);

/// Probes in the background while names are redirected.
#[derive(Default)]
pub(super) struct ResolverCheck {
    /// `None` until the first result.
    works: Arc<Mutex<Option<bool>>>,
    task: Option<AbortOnDropHandle<()>>,
}

impl ResolverCheck {
    /// Keeps `setup` from reporting success until a probe has succeeded, and adds the problem while probes fail.
    pub(super) fn amend<F: Future<Output = bool> + Send + 'static>(&mut self, setup: &mut Setup, probe: fn() -> F) {
        // Without a network, a resolver may fail without asking any server.
        if setup.resolver.is_none() || setup.offline {
            *self = Self::default();
            return;
        }
        self.task
            .get_or_insert_with(|| AbortOnDropHandle::new(selvedge_proto::spawn(watch(self.works.clone(), probe))));
        let works = *self.works.lock();
        if works != Some(true) {
            setup.resolver = None;
        }
        if works == Some(false) && setup.problem.is_none() {
            setup.problem = Some(format!(
                "the system resolver does not use Selvedge's DNS server, so private names do not resolve; a policy, \
                 a DNS filter or another VPN may override it: check {}",
                crate::os::RESOLVER_SETTINGS
            ));
        }
    }
}

/// Resolves a name as any program would. The name is random, because resolvers cache responses.
pub(super) async fn probe() -> bool {
    let name = format!("{:016x}.{ZONE}.", rand::random::<u64>());
    lookup_host((name, 0)).await.is_ok_and(|mut found| found.any(|address| address.ip() == ADDRESS))
}

async fn watch<F: Future<Output = bool>>(works: Arc<Mutex<Option<bool>>>, probe: fn() -> F) {
    loop {
        let success = async {
            while !probe().await {
                sleep(RETRY_PAUSE).await;
            }
        };
        let has_succeeded = timeout(EFFECT_TIMEOUT, success).await.is_ok();
        *works.lock() = Some(has_succeeded);
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn up_reports_success_only_while_the_system_resolver_asks_it() {
        static RESOLVES: AtomicBool = AtomicBool::new(false);
        let mut check = ResolverCheck::default();
        let mut report = |offline| {
            let mut setup = Setup { resolver: Some("rules".to_owned()), offline, ..Setup::default() };
            check.amend(&mut setup, || std::future::ready(RESOLVES.load(Ordering::Relaxed)));
            setup
        };
        let pending = report(false);
        assert!(pending.resolver.is_none() && pending.problem.is_none());
        for resolves in [false, true, false] {
            RESOLVES.store(resolves, Ordering::Relaxed);
            sleep(INTERVAL + EFFECT_TIMEOUT * 2).await;
            let setup = report(false);
            assert_eq!(setup.resolver.is_some(), resolves);
            assert_eq!(setup.problem.is_none(), resolves);
        }
        assert_eq!(report(true).problem, None);
    }
}
