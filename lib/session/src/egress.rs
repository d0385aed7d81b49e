//! A gateway asks whether a workload may connect to a real address, and how.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::clock;
use selvedge_link::copy::{Counts, Limits};
use selvedge_link::end::Fenced;
use selvedge_link::flush::flush;
use selvedge_link::stream::{Answer, Link};
use selvedge_proto::control::{CutDone, Direct, Egress, Forward, NameCheck, SessionEnded, egress_answer, from_end};
use selvedge_proto::frame::{SessionCode, Transport};
use selvedge_proto::identity::Kind;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::attempt::{self, Failure};
use super::overload::Throttle;
use super::source::{self, Own};
use super::{Client, Error};

/// How long a cut waits for the sockets of its session to close.
const CUT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a cut is remembered, in case it has overtaken the answer that began its session.
const CUT_KEPT: Duration = Duration::from_secs(10);

/// How long a session waits for the stream that replaces its own. The broker waits longer.
const REPLACED_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long the end of a session waits for a stream to its broker; longer than the broker waits for one.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Two streams that differ by less about when their broker was started lead to the same process.
const SAME_START_MS: u64 = 1_000;

/// How a permitted connection goes on.
pub enum Way {
    /// Find out whether the address belongs to the server name, and ask again.
    CheckName,
    /// As a session with this host.
    Session(String),
    /// From this machine.
    Direct(Box<Permit>),
}

impl Client {
    /// Asks whether the workload that this client speaks for may ask other name servers about a name.
    pub async fn may_forward(&self, name: &str) -> Result<bool, Error> {
        self.own()?.may_forward(name, self.source_text()).await
    }

    /// Has such a question recorded. Returns false if no broker can be told now.
    pub fn note_forward(&self, name: &str) -> bool {
        let forward = Forward { source: self.source_text(), name: name.to_owned(), ..Forward::default() };
        let link = self.own().ok().and_then(|own| own.links.usable().into_iter().next());
        link.is_some_and(|link| link.try_send(from_end::Message::Forward(forward)).is_ok())
    }

    /// The recorded reason of the sessions that [`Client::stop`] ends.
    pub(crate) fn stop_code(&self) -> SessionCode {
        if matches!(self.0.spiffe.kind(), Kind::Gateway | Kind::Web) {
            SessionCode::Drained
        } else {
            SessionCode::PeerGone
        }
    }

    /// Ends a stopping gateway's direct sessions, while their brokers can still be told.
    pub async fn end_direct(&self) {
        let Ok(own) = self.own() else { return };
        own.cuts.is_stopping.store(true, Ordering::Release);
        let entries: Vec<Entry> = own.cuts.entries.lock().values().cloned().collect();
        entries.iter().for_each(|entry| entry.cut.cancel());
        let ended = async {
            for entry in entries {
                entry.done.cancelled().await;
            }
        };
        // Brokers end the rest when the control streams close.
        let _ = timeout(CUT_TIMEOUT, ended).await;
        flush(own.links.all()).await;
    }

    /// Tells the brokers why this machine cannot do its work, or that it can.
    pub fn set_trouble(&self, trouble: Option<String>) {
        if let Ok(own) = self.own() {
            *own.end.trouble.lock() = trouble.unwrap_or_default();
        }
    }

    /// Tells the brokers which block lists cannot be read.
    pub fn set_block_list_trouble(&self, trouble: String) {
        if let Ok(own) = self.own() {
            *own.end.block_list_trouble.lock() = trouble;
        }
    }

    /// Asks about a connection of that workload. Without a server name, `resolved` are names that have its address.
    pub async fn egress(
        &self,
        to: SocketAddr,
        transport: Transport,
        name: &str,
        check: NameCheck,
        resolved: Vec<String>,
    ) -> Result<Way, Error> {
        self.ask_egress(to, Egress { check: check.into(), resolved, ..self.egress_to(to, transport, name) }).await
    }

    /// The same for a connection that a block list has. The broker records that, unless it leads to a private application.
    pub async fn blocked_egress(
        &self,
        to: SocketAddr,
        transport: Transport,
        name: &str,
        resolved: Vec<String>,
        blocked_by: String,
    ) -> Result<Way, Error> {
        let code = SessionCode::NotAllowed;
        match self.ask_egress(to, Egress { resolved, blocked_by, ..self.egress_to(to, transport, name) }).await? {
            Way::Session(host) => return Ok(Way::Session(host)),
            Way::Direct(_) | Way::CheckName => {}
        }
        Err(Error::Session { host: to.ip().to_string(), code })
    }

    fn egress_to(&self, to: SocketAddr, transport: Transport, name: &str) -> Egress {
        Egress {
            source: self.source_text(),
            address: to.ip().to_string(),
            port: to.port().into(),
            transport: attempt::on_wire(transport),
            name: name.to_owned(),
            ..Egress::default()
        }
    }

    async fn ask_egress(&self, to: SocketAddr, ask: Egress) -> Result<Way, Error> {
        let own = self.own()?;
        let host: &str = if ask.name.is_empty() { &ask.address } else { &ask.name };
        let (own, ask) = (&own, &ask);
        let caller = self.caller();
        attempt::retried(self, (host, to.port()), move |avoid| async move {
            let link = own.link_to_open(caller, host, to.port(), avoid).await.map_err(Failure::Final)?;
            let node = link.broker.node;
            let question = |request| from_end::Message::Egress(Egress { request, ..ask.clone() });
            own.throttles.with((caller, node), Throttle::sent);
            let mut answer = source::ask(&link, question).await.map_err(|error| Failure::Retry(node, error))?;
            match &mut answer {
                Answer::Refused(refused) => own.heed_overload(caller, node, refused),
                _ => own.throttles.with((caller, node), Throttle::admitted),
            }
            match answer {
                Answer::Egress(egress_answer::Way::CheckName(_)) => Ok(Way::CheckName),
                Answer::Egress(egress_answer::Way::Session(host)) => Ok(Way::Session(host)),
                Answer::Egress(egress_answer::Way::Direct(direct)) => {
                    Ok(Way::Direct(Permit::new(own, link, direct).into()))
                }
                Answer::Refused(refused) => Err(attempt::refusal(host, node, &refused)),
                _ => Err(Failure::Retry(node, source::another_answer())),
            }
        })
        .await
    }
}

/// The right to carry one connection directly. Dropping it tells the broker that the session has ended.
pub struct Permit {
    own: Arc<Own>,
    link: Arc<Link>,
    session: Vec<u8>,
    entry: Entry,
    fence: Fenced,
    idle: Option<Duration>,
    /// `back` counts bytes from the workload.
    pub counts: Counts,
    /// How the session ended.
    pub code: SessionCode,
}

impl Permit {
    fn new(own: &Arc<Own>, link: Arc<Link>, Direct { session, lease_left_ms, idle_ms }: Direct) -> Self {
        let entry = own.cuts.entries.lock().entry(session.clone()).or_default().clone();
        let (watched, Entry { cut, done }) = (orphaned(own.clone(), link.clone()), entry.clone());
        selvedge_proto::spawn(done.run_until_cancelled_owned(async move {
            watched.await;
            // Without a control stream, nobody could cut the session.
            cut.cancel();
        }));
        link.fence.open_by_dial(clock::boot_ms(), lease_left_ms);
        let (fence, idle) = (link.fence.enter(), (idle_ms > 0).then(|| Duration::from_millis(idle_ms)));
        let (counts, code) = (Counts::default(), SessionCode::Unspecified);
        Self { own: own.clone(), link, session, entry, fence, idle, counts, code }
    }

    /// What ends or pauses the session.
    pub fn limits(&self) -> Limits<'_> {
        let hold = Duration::from_millis(self.own.end.hold_ms());
        Limits { cut: Some(&self.entry.cut), fence: Some((&self.fence, hold)), idle: self.idle }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.own.cuts.entries.lock().remove(&self.session);
        // Only after the report is queued.
        let _done = self.entry.done.clone().drop_guard();
        if self.entry.cut.is_cancelled() && self.own.cuts.is_stopping.load(Ordering::Acquire) {
            self.code = SessionCode::Drained;
        }
        let ended = SessionEnded {
            session: std::mem::take(&mut self.session),
            code: self.code as u32,
            up_bytes: self.counts.back.load(Ordering::Relaxed),
            down_bytes: self.counts.forth.load(Ordering::Relaxed),
        };
        let (links, node) = (self.own.links.clone(), self.link.broker.node);
        if links.to(node).is_some_and(|link| link.try_send(from_end::Message::SessionEnded(ended.clone())).is_ok()) {
            return;
        }
        // Fails only if there is no stream, and the broker has ended the session itself.
        selvedge_proto::spawn(timeout(REPORT_TIMEOUT, async move {
            let link = links.pick(|_| links.to(node).filter(|link| !link.closing().is_cancelled())).await;
            link.send(from_end::Message::SessionEnded(ended)).await
        }));
    }
}

/// Returns once a control stream has ended, unless it was only replaced, as it is after a renewal.
async fn orphaned(own: Arc<Own>, mut link: Arc<Link>) -> Option<()> {
    loop {
        link.closing().cancelled().await;
        link.is_replaced.load(Ordering::Acquire).then_some(())?;
        let next = own.links.pick(|_| own.links.to(link.broker.node).filter(|next| !Arc::ptr_eq(next, &link)));
        let next = timeout(REPLACED_TIMEOUT, next).await.ok()?;
        // A broker that has restarted has forgotten the session.
        link = Some(next).filter(|next| next.started_ms.abs_diff(link.started_ms) < SAME_START_MS)?;
    }
}

#[derive(Clone, Default)]
struct Entry {
    cut: CancellationToken,
    done: CancellationToken,
}

/// The sessions that leave from this gateway.
#[derive(Default)]
pub(super) struct Cuts {
    entries: Mutex<HashMap<Vec<u8>, Entry>>,
    is_stopping: AtomicBool,
}

impl Cuts {
    /// Cuts a session, and confirms once nothing more is forwarded.
    pub(super) async fn cut(&self, link: &Link, session: Vec<u8>) {
        let over = || Entry { cut: CancellationToken::new(), done: cancelled() };
        let entry = self.entries.lock().entry(session.clone()).or_insert_with(over).clone();
        entry.cut.cancel();
        if timeout(CUT_TIMEOUT, entry.done.cancelled()).await.is_ok() {
            // If the stream has ended, the broker waits for the lease to expire instead.
            let _ = link.send(from_end::Message::CutDone(CutDone { session: session.clone() })).await;
        }
        sleep(CUT_KEPT).await;
        self.entries.lock().remove(&session);
    }
}

fn cancelled() -> CancellationToken {
    let token = CancellationToken::new();
    token.cancel();
    token
}
