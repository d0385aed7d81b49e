//! Shares this portal's ACME challenge with its group, so that the authority may reach any of them. Only one portal at a
//! time gets to do that for a name, which also keeps DNS hooks from replacing each other's records.

use std::time::Duration;

use selvedge_acme::Failure;
use selvedge_proto::control::Challenge;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::Portal;

const LOOK_INTERVAL: Duration = Duration::from_millis(100);
const SEND_INTERVAL: Duration = Duration::from_secs(3);
/// How long a challenge may take to show in the settings while no other portal is in the way.
const SHARE_TIMEOUT: Duration = Duration::from_secs(20);
/// Brokers tell each portal of a challenge within two seconds.
const SPREAD: Duration = Duration::from_secs(3);

/// Waits until the other portals have finished with this name, and answer this challenge.
pub(super) async fn share(portal: &Portal, hostname: &str, digest: &[u8], life: Duration) -> Result<(), Failure> {
    let hostname = hostname.trim_start_matches("*.").to_owned();
    let own = Challenge { hostname, digest: digest.to_vec(), life_ms: life.as_millis() as u64 };
    let mut deadline = Instant::now() + SHARE_TIMEOUT;
    // The time limit for another portal's order is also one for waiting, in case the settings are outdated.
    let last = deadline + 2 * life;
    let mut next_send = Instant::now();
    loop {
        let Some(site) = portal.site.load_full() else { return Ok(()) };
        let holder = site.challenges().iter().find(|other| other.hostname == own.hostname);
        if holder.is_some_and(|holder| holder.digest == own.digest) {
            sleep(if site.signing_keys().nth(1).is_some() { SPREAD } else { Duration::ZERO }).await;
            return Ok(());
        }
        if holder.is_some() {
            deadline = last.min(Instant::now() + SHARE_TIMEOUT);
        }
        if deadline <= Instant::now() {
            // A lone portal needs no broker for this.
            let is_alone = site.signing_keys().nth(1).is_none();
            return if is_alone {
                Ok(())
            } else {
                Err("cannot share the ACME challenge with the other portals".into())
            };
        }
        // Also while one is in the way: it may be this portal's own, from before a restart.
        if next_send <= Instant::now() {
            send(portal, own.clone()).await;
            next_send = Instant::now() + SEND_INTERVAL;
        }
        sleep(LOOK_INTERVAL).await;
    }
}

/// Lets the other portals go on. If that does not arrive, they do once the challenge's life is over.
pub(super) async fn withdraw(portal: &Portal) {
    if portal.site.load().is_some() {
        send(portal, Challenge::default()).await;
    }
}

async fn send(portal: &Portal, challenge: Challenge) {
    if let Ok(Err(error)) = timeout(SEND_INTERVAL, portal.client.share(challenge)).await {
        debug!(%error, "cannot send the ACME challenge to a broker");
    }
}
