//! Renews a machine's certificate, and presents the new one to its brokers.

use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::lineage::QUARANTINED;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::Links;
use crate::end::End;
use crate::join;
use crate::selection::STREAMS;
use crate::stream::Link;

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
    // Saves the certificate authorities, if a full disk has prevented that.
    links.end.stored_revision();
    if !is_due(&links.end) {
        return;
    }
    let renewed = match links.usable().into_iter().next() {
        Some(link) => link.renew(&links.end, RENEW_WITHIN).await.map_err(|error| error.to_string()),
        None => links.end.renew_at_web().await.map_err(|error| error.to_string()),
    };
    if let Err(error) = renewed {
        return warn!(error, "cannot renew the certificate");
    }
    reopen(&links).await;
}

fn is_due(end: &End) -> bool {
    let identity = end.identity.load();
    // Another certificate would end with its authority too.
    let limit_ms = end.anchors.not_after_ms(end.authority());
    let is_last = identity.validity_ms().is_ok_and(|(_, end_ms)| Some(end_ms) == limit_ms);
    let is_early = identity.renewal_due_ms().is_ok_and(|due_ms| end.clock.now_ms() < due_ms);
    end.has_expired() || !(is_early || is_last)
}

/// Returns true if [`follow_authorities`] has something to do. A machine that can still attach does that first.
pub(super) fn is_behind(links: &Links) -> bool {
    let end = &links.end;
    let is_stale = |link: &Arc<Link>| link.own_authority != end.authority() || !end.anchors.trusts(link.authority);
    if end.is_outdated() {
        !end.replaced.is_cancelled() && (!links.usable().is_empty() || end.must_exchange() || end.has_expired())
    } else {
        links.usable().iter().any(is_stale)
    }
}

/// Brings the certificate and the streams in line with the certificate authorities.
pub(super) async fn follow_authorities(links: Arc<Links>) {
    let had_streams = !links.all().is_empty();
    if links.end.is_outdated()
        && let Err(error) = renew_anywhere(&links).await
    {
        if let crate::enrol::Error::Refused { status: 403, code, detail } = &error {
            *links.quarantine.lock() = (code == QUARANTINED).then(|| detail.clone());
        }
        return warn!(%error, "cannot renew the certificate after a change of the certificate authority (CA); retrying");
    }
    if had_streams {
        reopen(&links).await;
    }
}

/// The attached brokers may not be issuers.
async fn renew_anywhere(links: &Links) -> Result<(), crate::enrol::Error> {
    let end = &links.end;
    if let Some(joined) = &end.joined {
        return join::renew(end, joined).await.map(drop);
    }
    if end.must_exchange() {
        return end.exchange().await;
    }
    for link in links.usable() {
        match link.renew(end, RENEW_WITHIN).await {
            Ok(()) => return Ok(()),
            Err(error) => debug!(broker = link.broker.name, %error, "cannot renew the certificate here"),
        }
    }
    end.renew_at_web().await
}

/// Reopens all streams, one after the other, to present another certificate.
async fn reopen(links: &Links) {
    for link in links.all() {
        let mut changed = links.changed.subscribe();
        let node = link.broker.node;
        link.is_replaced.store(true, std::sync::atomic::Ordering::Release);
        link.close();
        let back = async {
            let mut authorities = links.end.anchors.changes();
            let is_back = || links.to(node).is_some_and(|new| !Arc::ptr_eq(&new, &link));
            // A surplus stream is not reopened, and a nearer broker may take this one's place.
            while !is_back() && links.usable().len() < STREAMS && !links.end.must_exchange() {
                tokio::select! {
                    _ = changed.changed() => {}
                    _ = authorities.changed() => {}
                }
            }
        };
        // Even if this stream does not come back, the others must not go on with what they presented before.
        let _ = timeout(RENEW_WITHIN, back).await;
    }
}
