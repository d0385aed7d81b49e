//! The other profiles on this machine. Each `client up` finds them by their devices and asks for their claims, so there
//! is no coordinator, and a killed one leaves nothing behind.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::join_all;
use selvedge_types::name::Pattern;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::claims::{Claims, Table};
use super::{Running, ThroughSocket};
use crate::{Client, Profile};

/// Time limit for a profile's response; a suspended one never responds.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a profile that stops waits for another to take over the machine's DNS.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
const HANDOVER_INTERVAL: Duration = Duration::from_millis(50);
const LIST_INTERVAL: Duration = Duration::from_secs(30);
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Peers(BTreeMap<Profile, Peer>);

enum Peer {
    Responding(Claims),
    /// Keeps its last claims, so that its names and networks go to nobody else.
    Silent(Claims),
    /// Responds, but not with claims.
    Incompatible,
}

impl Peers {
    pub(super) async fn find(own: &Profile) -> Self {
        let mut peers = Self::default();
        peers.refresh(own).await;
        peers
    }

    pub(super) async fn refresh(&mut self, own: &Profile) {
        let others = own.others();
        let responses = join_all(others.clone().into_iter().map(ask)).await;
        let mut before = std::mem::take(&mut self.0);
        for (profile, response) in others.into_iter().zip(responses) {
            let peer = match (response, before.remove(&profile)) {
                (Some(peer), _) => peer,
                (None, Some(Peer::Responding(claims) | Peer::Silent(claims))) => Peer::Silent(claims),
                (None, _) => continue,
            };
            self.0.insert(profile, peer);
        }
    }

    /// Waits until the others no longer rely on our DNS server, which we have stopped claiming.
    pub(super) async fn hand_over(&mut self, own: &Profile) {
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        while Instant::now() < deadline && self.responding().any(|claims| claims.defers_to.contains(own)) {
            sleep(HANDOVER_INTERVAL).await;
            self.refresh(own).await;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if our names reach us, whichever profile programs ask.
    pub(super) fn all_defer_to(&self, own: &Profile) -> bool {
        self.responding().all(|claims| claims.defers_to.contains(own))
    }

    /// The DNS servers that can answer for the whole machine.
    pub(super) fn servers(&self) -> Vec<Ipv4Addr> {
        self.responding().filter_map(|claims| claims.server).collect()
    }

    /// Why this profile cannot run next to the others.
    pub(super) fn conflict(&self) -> Option<String> {
        let (profile, _) = self.0.iter().find(|(_, peer)| matches!(peer, Peer::Incompatible))?;
        Some(format!(
            "`client up` of profile `{profile}` is an earlier version, or belongs to another user: restart it with \
             this version, as the same user"
        ))
    }

    /// Their claims and ours.
    pub(super) fn table(&self, own: &Profile, claims: &Claims) -> Table {
        let others = self.0.iter().filter_map(|(profile, peer)| match peer {
            Peer::Responding(claims) | Peer::Silent(claims) => Some((profile.clone(), claims.clone())),
            Peer::Incompatible => None,
        });
        Table(others.chain([(own.clone(), claims.clone())]).collect())
    }

    fn responding(&self) -> impl Iterator<Item = &Claims> {
        self.0.values().filter_map(|peer| if let Peer::Responding(claims) = peer { Some(claims) } else { None })
    }
}

async fn ask(profile: Profile) -> Option<Peer> {
    let asking = async {
        // The second attempt is for a client that has only just opened its socket.
        for _ in 0..2 {
            match ThroughSocket(&profile).claims().await {
                Ok(claims) => return Some(Peer::Responding(claims)),
                Err(error) => debug!(%error, %profile, "cannot read the claims of a profile"),
            }
            Running::of(&profile).await?;
        }
        Some(Peer::Incompatible)
    };
    timeout(ASK_TIMEOUT, asking).await.ok()?
}

/// The hosts of the user's applications, which tell organisations with the same zone apart.
#[derive(Default)]
pub(super) struct Hosts {
    pub(super) all: Vec<String>,
    listed: Option<Instant>,
}

impl Hosts {
    /// Asks a broker if that is due. After a failure, the last list stays.
    pub(super) async fn refresh(&mut self, client: &Client) {
        if self.listed.is_some_and(|at| at.elapsed() < LIST_INTERVAL) {
            return;
        }
        self.listed = Some(Instant::now());
        match timeout(LIST_TIMEOUT, client.applications()).await {
            Ok(Ok(list)) => {
                self.all = list.entries.into_iter().map(|it| it.host).filter(|it| Pattern::parse(it).is_ok()).collect();
            }
            Ok(Err(error)) => debug!(%error, "cannot list the applications"),
            Err(_) => debug!("timed out listing the applications"),
        }
    }
}
