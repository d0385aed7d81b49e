//! Renews a machine's certificate, and presents the new one to its brokers.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::warn;

use super::Links;

/// How often a machine checks whether its certificate is due.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RENEW_WITHIN: Duration = Duration::from_secs(20);

/// Renewal needs a control stream. Without one, a web listener renews certificates that have expired, which no broker's
/// edge accepts.
pub(super) fn is_possible(links: &Links) -> bool {
    links.end.joined.is_none() && (!links.usable().is_empty() || links.end.has_expired())
}

/// Renews the certificate after a third of its lifetime, then reopens all streams, one after the other.
pub(super) async fn renew_if_due(links: Arc<Links>) {
    if links.end.identity.load().renewal_due_ms().is_ok_and(|due_ms| links.end.clock.now_ms() < due_ms)
        && !links.end.has_expired()
    {
        return;
    }
    let renewed = match links.usable().into_iter().next() {
        Some(link) => link.renew(&links.end, RENEW_WITHIN).await.map_err(|error| error.to_string()),
        None => links.end.renew_expired().await,
    };
    if let Err(error) = renewed {
        return warn!(error, "cannot renew the certificate");
    }
    reopen(&links).await;
}

/// Reopens all streams, one after the other, to present another certificate.
async fn reopen(links: &Links) {
    for link in links.all() {
        let mut changed = links.changed.subscribe();
        let node = link.broker.node;
        link.is_replaced.store(true, std::sync::atomic::Ordering::Release);
        link.close();
        let back = async {
            while links.to(node).is_none_or(|new| Arc::ptr_eq(&new, &link)) && changed.changed().await.is_ok() {}
        };
        // Even if this stream does not come back, the others must not go on with what they presented before.
        let _ = timeout(RENEW_WITHIN, back).await;
    }
}
