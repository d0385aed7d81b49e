//! What a portal asks of brokers, besides sessions.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use selvedge_link::places::subscriber;
use selvedge_link::stream::{Answer, Link};
use selvedge_proto::control::{
    Challenge, PortalSettings, SigningKey, TokenRequest, Visit, VisitAnswer, VisitPurpose, from_end,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::origin::is_phone;
use super::source::{another_answer, ask};
use super::{Client, Error};

/// The pauses before asking again: a login that is only a moment old may not have reached every broker.
const PAUSES_MS: [u64; 4] = [50, 150, 400, 1_000];
/// How long a question waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// A portal's client that speaks for the browser with this address and grant.
    pub fn for_browser(&self, address: IpAddr, grant: Bytes) -> Self {
        // A browser chooses its cookie, and a phone's grant is only a public key.
        let grant = if is_phone(&grant) { Bytes::new() } else { grant };
        Self(self.0.clone(), Some(address), grant, None, None, None)
    }

    /// A portal's client that speaks for the phone with this outer address and WireGuard key.
    pub fn for_phone(&self, address: IpAddr, public_key: &[u8; 32]) -> Self {
        Self(self.0.clone(), Some(address), selvedge_proto::phone::grant(public_key), None, None, None)
    }

    /// Asks about the grant of the browser or phone. `reason` is for a request for approval.
    pub async fn visit(&self, purpose: VisitPurpose, reason: &str) -> Result<VisitAnswer, Error> {
        self.ask_about(Visit { purpose: purpose.into(), reason: reason.to_owned(), ..Visit::default() }).await
    }

    /// Lists, creates or revokes the tokens of the browser's user.
    pub async fn manage_tokens(&self, purpose: VisitPurpose, token: TokenRequest) -> Result<VisitAnswer, Error> {
        self.ask_about(Visit { purpose: purpose.into(), token: Some(token), ..Visit::default() }).await
    }

    async fn ask_about(&self, visit: Visit) -> Result<VisitAnswer, Error> {
        let visit = Visit { source: self.source_text(), grant: self.2.to_vec(), ..visit };
        let (own, mut avoid, mut pauses_ms) = (self.own()?, None, PAUSES_MS.into_iter());
        loop {
            let link = own.link("", 0, avoid).await?;
            avoid = (own.links.usable().len() > 1).then_some(link.broker.node);
            let outcome = match self.ask_in_turn(link, visit.clone()).await? {
                Ok(Answer::Visit(answer)) if answer.unsure => {
                    Err(Error::Detached("the broker is overloaded or disconnected from the cluster".to_owned()))
                }
                Ok(Answer::Visit(answer)) if answer.behind => Ok(*answer),
                Ok(Answer::Visit(answer)) => return Ok(*answer),
                Ok(_) => Err(another_answer()),
                Err(error) => Err(error),
            };
            let Some(pause_ms) = pauses_ms.next() else { return outcome };
            sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// The turn lasts until the answer even if the browser has gone, so that cancelled requests cannot fill the stream.
    async fn ask_in_turn(&self, link: Arc<Link>, visit: Visit) -> Result<Result<Answer, Error>, Error> {
        let busy = || Error::Busy { retry_after_ms: 1_000 };
        let lane = if is_phone(&self.2) { self.lane() } else { self.1.map(|address| subscriber(address).to_string()) };
        let turn = self.0.visits.take(lane);
        let turn = timeout(TURN_TIMEOUT, turn).await.map_err(|_| busy())?;
        let asking = selvedge_proto::spawn(async move {
            let _turn = turn;
            ask(&link, |request| from_end::Message::Visit(Visit { request, ..visit })).await
        });
        asking.await.map_err(|_| busy())
    }

    /// Returns true if every attached broker has recently refused this browser a session because of overload.
    pub fn is_shed(&self) -> bool {
        let Ok(own) = self.own() else { return false };
        let links = own.links.usable();
        !links.is_empty() && links.iter().all(|link| own.recent_overload(self.caller(), link.broker.node).is_some())
    }

    /// The portal's settings, as they change.
    pub fn portal_settings(&self) -> Result<watch::Receiver<Option<PortalSettings>>, Error> {
        Ok(self.own()?.end.portal_settings.subscribe())
    }

    /// Sends a broker the portal's signing key. The settings show whether it has arrived.
    pub async fn publish(&self, key: &[u8]) -> Result<(), Error> {
        self.tell(from_end::Message::SigningKey(SigningKey { key: key.to_vec() })).await
    }

    /// The same for an ACME challenge.
    pub async fn share(&self, challenge: Challenge) -> Result<(), Error> {
        self.tell(from_end::Message::Challenge(challenge)).await
    }

    async fn tell(&self, message: from_end::Message) -> Result<(), Error> {
        let link = self.own()?.link("", 0, None).await?;
        link.send(message).await.map_err(|error| Error::Detached(error.to_string()))
    }

    /// Checks that this process has a usable control stream.
    pub fn has_stream(&self) -> Result<(), Error> {
        let own = self.own()?;
        if own.links.usable().is_empty() { Err(own.detached()) } else { Ok(()) }
    }

    /// Waits until the cluster has removed this portal's ephemeral identity.
    pub async fn replaced(&self) {
        match self.own() {
            Ok(own) => own.end.replaced.cancelled().await,
            Err(_) => std::future::pending().await,
        }
    }

    /// The ID in the end's certificate.
    pub fn id(&self) -> &str {
        self.0.spiffe.id()
    }
}
