//! Hops whose TLS session stands, and that wait for the next session with the same application.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::clock::boot_ms;
use selvedge_link::dial;
use selvedge_link::resume::{Carrier, Release};
use selvedge_link::spare::IdleHop;
use selvedge_link::stream::Link;
use selvedge_proto::control::{self, JoinAhead, Opened, from_end};
use selvedge_proto::liveness::SPARE_LIFE;
use selvedge_proto::tls;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Client;
use super::handshake::Handshake;
use super::hop::Hop;
use super::source::{Own, Wish};

/// Brokers have lower limits for each control stream.
const SPARES_MAX: usize = 512;
/// Time limit for making a spare of a hop.
const KEEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a broker has not joined a hop in advance.
const DECLINED_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Spares {
    /// The oldest comes first.
    idle: Mutex<VecDeque<Spare>>,
    /// Hops about which their broker's `Spare` is expected.
    expected: Mutex<HashMap<u64, oneshot::Sender<Confirmed>>>,
    /// One hop at a time is joined in advance.
    joining: tokio::sync::Mutex<()>,
}

pub(super) struct Spare {
    pub(super) name: HopName,
    /// The ID that the next session will have.
    pub(super) session: u128,
    /// SPIFFE ID of the other end.
    pub(super) connector: String,
    pub(super) hop: IdleHop<Hop>,
    last: Wish,
    confirmed: Confirmed,
}

/// What a broker has said about a spare, and when on the boot clock.
struct Confirmed {
    told: control::Spare,
    at_ms: u64,
}

/// The ID of a hop, and the control stream on which it is known.
#[derive(Clone)]
pub(super) struct HopName {
    pub(super) id: u64,
    pub(super) link: Weak<Link>,
}

impl HopName {
    pub(super) fn new(link: &Arc<Link>) -> Self {
        Self { id: rand::random::<u64>() | 1, link: Arc::downgrade(link) }
    }
}

impl Spare {
    /// The `Opened` to expect for a session that starts now.
    pub(super) fn expected(&self, default_hold_ms: impl FnOnce() -> u64) -> Opened {
        let Confirmed { told, at_ms } = &self.confirmed;
        Opened {
            session: told.session.clone(),
            connector: self.connector.clone(),
            hold_ms: if told.hold_ms == 0 { default_hold_ms() } else { told.hold_ms },
            started_ms: told.time_ms.saturating_add(boot_ms() - at_ms),
            ..Opened::default()
        }
    }

    fn suits(&self, wish: &Wish) -> bool {
        let Wish { port, transport, host, source, grant, .. } = &self.last;
        (port, transport, host, source, grant) == (&wish.port, &wish.transport, &wish.host, &wish.source, &wish.grant)
            && self.hop.is_open()
    }
}

impl Spares {
    /// Takes the newest, so that those that are not needed expire.
    pub(super) fn take(&self, wish: &Wish) -> Option<Spare> {
        let mut idle = self.idle.lock();
        let at = idle.iter().rposition(|spare| spare.suits(wish))?;
        idle.remove(at)
    }

    /// Closes those that would probably fail as one just has.
    pub(super) fn discard(&self, wish: &Wish) {
        self.idle.lock().retain(|spare| !spare.suits(wish));
    }

    /// Takes a broker's word that it keeps a hop.
    pub(super) fn confirm(&self, spare: control::Spare) {
        if let Some(waiting) = self.expected.lock().remove(&spare.hop) {
            // It may have timed out.
            let _ = waiting.send(Confirmed { told: spare, at_ms: boot_ms() });
        }
    }

    fn expect(&self, id: u64) -> oneshot::Receiver<Confirmed> {
        let (waiting, confirmed) = oneshot::channel();
        let mut expected = self.expected.lock();
        if expected.len() == expected.capacity() {
            expected.retain(|_, waiting| !waiting.is_closed());
        }
        expected.insert(id, waiting);
        confirmed
    }

    async fn keep(
        &self,
        name: HopName,
        last: &Wish,
        connector: &str,
        hop: Hop,
        confirmed: oneshot::Receiver<Confirmed>,
    ) {
        let hop = IdleHop::new(hop.between_sessions(), Hop::tcp, SPARE_LIFE);
        let Ok(Ok(confirmed)) = timeout(KEEP_TIMEOUT, confirmed).await else { return };
        let Ok(session) = <[u8; 16]>::try_from(confirmed.told.session.as_slice()).map(u128::from_be_bytes) else {
            return;
        };
        let mut idle = self.idle.lock();
        while idle.pop_front_if(|oldest| !oldest.hop.is_open()).is_some() {}
        if idle.len() >= SPARES_MAX {
            idle.pop_front();
        }
        idle.push_back(Spare { name, session, connector: connector.to_owned(), hop, last: last.clone(), confirmed });
    }
}

/// Keeps the hop of a session that is over, if connector and broker do. Otherwise closes it.
pub(super) async fn finish(client: &Client, wish: &Wish, connector: &str, carrier: &Carrier, mut hop: Hop) {
    let Some((own, name)) = client.own().ok().zip(hop.name.take()) else {
        carrier.finish(&mut hop, Release::Never).await;
        return;
    };
    let confirmed = own.spares.expect(name.id);
    if carrier.finish(&mut hop, Release::Accept).await {
        client.0.shutdown.run_until_cancelled(own.spares.keep(name, wish, connector, hop, confirmed)).await;
    }
}

/// Gets a spare like the hop of a session that has just opened, in the background, unless there is one.
pub(super) fn join_ahead(client: &Client, wish: &Wish, opened: &Opened, hop: &Hop) {
    let Some((own, link)) = client.own().ok().zip(hop.name.as_ref().and_then(|name| name.link.upgrade())) else {
        return;
    };
    let is_calm = own.recent_overload(wish.caller(), link.broker.node).is_none();
    if is_calm && !own.spares.idle.lock().iter().any(|spare| spare.suits(wish)) {
        let (client, wish, opened) = (client.clone(), wish.clone(), opened.clone());
        selvedge_proto::spawn(async move {
            let Ok(_only) = own.spares.joining.try_lock() else { return };
            if timeout(KEEP_TIMEOUT, join(client, &own, link, wish, opened)).await == Ok(None) {
                tokio::time::sleep(DECLINED_PAUSE).await;
            }
        });
    }
}

async fn join(client: Client, own: &Own, link: Arc<Link>, wish: Wish, opened: Opened) -> Option<()> {
    let (name, ticket) = (HopName::new(&link), link.take_ticket()?);
    let confirmed = own.spares.expect(name.id);
    let request = JoinAhead { session: opened.session, ticket: ticket.as_bytes().to_vec(), hop: name.id };
    link.try_send(from_end::Message::JoinAhead(request)).ok()?;
    let stream = dial::broker(&client.0.options.via, &link.broker, &own.end.ways.to(link.broker.node)).await.ok()?;
    let hop = Handshake::begin(&client, &link.broker, &ticket).ok()?.finish(stream).await.ok()?;
    tls::peer_of(hop.get_ref().1).ok().filter(|peer| peer.id.to_string() == opened.connector)?;
    own.spares
        .keep(name, &wish, &opened.connector, Hop::new(hop, 0, client.contact(link.broker.node)), confirmed)
        .await;
    Some(())
}
