//! Where sessions are requested: on this process's own control streams, or on those of the client already running.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::contact::Contact;
use selvedge_link::end::{End, Fenced};
use selvedge_link::selection;
use selvedge_link::stream::{Answer, Event, Link};
use selvedge_link::streams::Links;
use selvedge_proto::control::{
    Broker, Cut, Forward, HopFailed, Open, OpenRefused, Opened, Query, QueryAnswer, RecordType, Resolve, Resume, Why,
    from_end,
};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::Kind;
use selvedge_proto::jobs::{self, Job};
use selvedge_proto::outbound::Way;
use selvedge_types::Backoff;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::ExitStatus;
use super::attempt::{Failure, refusal};
use super::egress::Cuts;
use super::endings::Endings;
use super::handshake::Handshake;
use super::local::{self, Guest, Socket};
use super::login::Login;
use super::origin::{Origin, is_phone};
use super::overload::{Caller, Recent, Throttle};
use super::refusals::Refusals;
use super::spares::{HopName, Spares};
use super::turns::Turns;
use super::{Client, Error, Platform, Plea, Resolved, Status, posture};

/// How long an attempt waits for a control stream.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for a stream to a broker in the segment's regions.
const ELSEWHERE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a repeated attempt waits for another broker, before it uses the same one again.
const OTHER_BROKER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before an attempt is repeated at the only broker.
const SAME_BROKER_PAUSE: Duration = Duration::from_millis(100);
/// How long an attempt to resume a session waits for a control stream; it is repeated.
const RESUME_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an attempt waits for a ticket.
const TICKET_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the private zones.
const ZONES_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a question about a name waits for its answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it is repeated while the broker is busy; shorter than programs wait for a name server.
const BUSY_TIMEOUT: Duration = Duration::from_millis(4_500);
/// The pauses before it is repeated.
const BUSY_RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_millis(600));
/// After this many busy responses, brokers are asked in turn.
const BUSY_AT_BEST_MAX: usize = 3;
/// Unused tickets to keep for each stream.
const TICKETS: usize = 16;
/// Capacity of the queue of control stream events.
const EVENTS_QUEUED: usize = 64;
/// Number of applications whose better broker is remembered.
const REMEMBERED_MAX: usize = 1_024;

/// The parameters of a session request.
#[derive(Clone, Debug)]
pub(super) struct Wish {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) transport: u32,
    pub(super) traceparent: String,
    pub(super) initiator: String,
    /// The program that connects, for policies that ask about it.
    pub(super) program: Option<String>,
    /// The interface that the connection was forwarded from.
    pub(super) forwarded: Option<String>,
    /// The connector group whose exit it goes through, and the address that the program has dialled.
    pub(super) exit: Option<(String, Option<std::net::IpAddr>)>,
    /// Address of the workload that a gateway speaks for, or of the browser that a portal speaks for; else empty.
    pub(super) source: String,
    /// That browser's grant.
    pub(super) grant: Vec<u8>,
    /// The process that opens the hop can resume the session.
    pub(super) resumable: bool,
    /// The session to continue, instead of opening one.
    pub(super) resume: Option<Resume>,
}

impl Wish {
    pub(super) fn caller(&self) -> Caller {
        Caller::new(&self.source, &self.grant)
    }
}

/// A requested session: where to open its hop, and the pending answer.
pub(super) struct Begun {
    pub(super) broker: Broker,
    /// How its control stream has got there.
    pub(super) way: Way,
    pub(super) ticket: Ticket,
    /// Set if its hello was sent with the request.
    pub(super) handshake: Option<Handshake>,
    /// Set if the hop may become a spare.
    pub(super) name: Option<HopName>,
    pub(super) answer: Waiting,
}

/// The pending answer to a session request.
pub(super) enum Waiting {
    Own {
        own: Arc<Own>,
        link: Arc<Link>,
        answer: oneshot::Receiver<Answer>,
        target: (String, u16),
        /// `None` for a move, which is not throttled.
        caller: Option<Caller>,
        /// Set while a session tries to resume at a silent broker.
        _paused: Option<Fenced>,
    },
    Guest(Guest),
}

/// The answer to a session request.
pub(super) enum Verdict {
    Opened(Opened),
    Refused(OpenRefused),
    /// The control stream was lost.
    Lost,
}

impl Waiting {
    pub(super) async fn verdict(&mut self) -> Verdict {
        match self {
            Self::Own { own, link, answer, target, caller, .. } => match answer.await {
                Ok(Answer::Opened(opened)) => {
                    if let Some(caller) = *caller {
                        own.throttles.with((caller, link.broker.node), Throttle::admitted);
                    }
                    own.refusals.forget(&target.0, target.1);
                    if let Some(better) = &opened.better {
                        own.remember(target.clone(), better.node);
                    }
                    Verdict::Opened(*opened)
                }
                Ok(Answer::Refused(mut refused)) => {
                    if let Some(caller) = *caller {
                        own.heed_overload(caller, link.broker.node, &mut refused);
                    }
                    if refused.code == SessionCode::BrokerDraining as u32 {
                        // A draining broker tells every end, but this answer may arrive first.
                        link.leave();
                    }
                    if refused.elsewhere != 0 {
                        own.remember(target.clone(), refused.elsewhere);
                        let attached = own.links.pick(|_| own.links.to(refused.elsewhere));
                        // Otherwise the next attempt goes to any other broker.
                        let _ = timeout(ELSEWHERE_TIMEOUT, attached).await;
                    }
                    if refused.code != SessionCode::NoSpare as u32
                        && let Failure::Final(error) = refusal(&target.0, link.broker.node, &refused)
                    {
                        own.refusals.note(&target.0, Some(target.1), &error);
                    }
                    Verdict::Refused(refused)
                }
                Ok(_) | Err(_) => Verdict::Lost,
            },
            Self::Guest(guest) => guest.verdict().await,
        }
    }

    /// Tells the broker that client and connector failed to connect to each other.
    pub(super) fn report(&self, session: Vec<u8>, code: SessionCode) {
        if let Self::Own { link, .. } = self {
            // Best effort: the stream may have ended.
            let _ = link.try_send(from_end::Message::HopFailed(HopFailed { session, code: code as u32 }));
        }
    }
}

/// This process's own control streams.
pub(super) struct Own {
    pub(super) end: Arc<End>,
    pub(super) platform: Platform,
    pub(super) links: Arc<Links>,
    pub(super) endings: Endings,
    pub(super) cuts: Cuts,
    pub(super) refusals: Refusals,
    pub(super) spares: Spares,
    /// By caller and broker.
    pub(super) throttles: Recent<(Caller, u64), Throttle>,
    /// Wakes all waiters when a broker refuses a request for load.
    pub(super) shed: Notify,
    /// Questions about names wait for their turn: a burst of answers would overflow the control stream.
    questions: Turns,
    running: CancellationToken,
    better: Mutex<BTreeMap<(String, u16), u64>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Own {
    /// Keeps a stream to a broker and reports the contact to it, until this process gives up its control streams.
    pub(super) async fn follow_contact(&self, node: u64, tell: impl Fn(Contact)) {
        let _session = self.end.fence(node).enter();
        let mut contact = self.links.contact(node);
        loop {
            tell(*contact.borrow_and_update());
            if !matches!(self.running.run_until_cancelled(contact.changed()).await, Some(Ok(()))) {
                return;
            }
        }
    }

    /// Attaches in the background and serves other processes that use this state directory.
    pub(super) fn start(end: Arc<End>, platform: Platform, shutdown: &CancellationToken) -> Arc<Self> {
        let own = Self::start_bare(end, platform, shutdown);
        if matches!(own.end.spiffe.kind(), Kind::Client | Kind::Workload)
            && let Some(socket) = Socket::bind(own.end.dir())
        {
            let serve = local::serve(own.clone(), socket, own.running.clone());
            own.tasks.lock().push(jobs::start(Job::vital("local-socket", serve).ending_itself()));
        }
        if own.end.spiffe.kind() == Kind::Client {
            let state = (Arc::downgrade(&own), own.running.clone());
            jobs::start(Job::restarting("posture-reports", state, |(own, stop)| posture::report(own, stop)));
        }
        own
    }

    pub(super) fn start_bare(end: Arc<End>, platform: Platform, shutdown: &CancellationToken) -> Arc<Self> {
        let running = shutdown.child_token();
        let (events, mut happened) = mpsc::channel(EVENTS_QUEUED);
        let (links, supervisor) = Links::start(end.clone(), TICKETS, Some(events), running.clone());
        let own = Arc::new(Self {
            end,
            platform,
            links,
            endings: Endings::default(),
            cuts: Cuts::default(),
            refusals: Refusals::default(),
            spares: Spares::default(),
            throttles: Recent::new(Throttle::new),
            shed: Notify::new(),
            questions: Turns::default(),
            running,
            better: Mutex::new(BTreeMap::new()),
            tasks: Mutex::new(vec![supervisor]),
        });
        let is_gateway = own.end.spiffe.kind() == Kind::Gateway;
        let hearing = Arc::downgrade(&own);
        jobs::start(Job::vital("broker-events", async move {
            while let Some((link, event)) = happened.recv().await {
                let Some(own) = hearing.upgrade() else { continue };
                if let Event::Spare(spare) = event {
                    own.spares.confirm(spare);
                    continue;
                }
                let Event::Cut(Cut { session, reason, .. }) = event else { continue };
                // One with a reason is about a session through a connector.
                if is_gateway && reason.is_empty() {
                    selvedge_proto::spawn(async move { own.cuts.cut(&link, session).await });
                } else if let Ok(session) = session.try_into() {
                    own.endings.put(u128::from_be_bytes(session), reason);
                }
            }
        }));
        own
    }

    /// Gives up the control streams: another process has taken over while this one was suspended.
    pub(super) fn step_down(&self) {
        self.running.cancel();
    }

    pub(super) fn is_running(&self) -> bool {
        !self.running.is_cancelled()
    }

    /// Waits for the background tasks to end after a shutdown.
    pub(super) async fn stopped(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            // A task that panicked has ended too.
            let _ = task.await;
        }
    }

    /// Requests a session on the best stream, or on another one if that stream fails before the request is sent.
    /// `opener` is given unless another process opens the hop.
    pub(super) async fn begin(
        self: &Arc<Self>,
        wish: &Wish,
        avoid: Option<u64>,
        opener: Option<&Client>,
    ) -> Result<Begun, Error> {
        if let Some(resume) = &wish.resume {
            return self.begin_on(&self.link_to_resume(wish, resume, avoid).await?, wish, opener).await;
        }
        let link = self.link_to_open(wish.caller(), &wish.host, wish.port, avoid).await?;
        match self.begin_on(&link, wish, opener).await {
            Err(error @ Error::Overloaded { retry_after_ms: 1.. }) if self.links.usable().len() < 2 => Err(error),
            Err(error) if avoid.is_none() => {
                debug!(broker = link.broker.name, %error, "cannot request the session here; trying another broker");
                let other = self.link_to_open(wish.caller(), &wish.host, wish.port, Some(link.broker.node)).await?;
                self.begin_on(&other, wish, opener).await
            }
            outcome => outcome,
        }
    }

    async fn begin_on(
        self: &Arc<Self>,
        link: &Arc<Link>,
        wish: &Wish,
        opener: Option<&Client>,
    ) -> Result<Begun, Error> {
        let ticket = self.ticket(link, wish).await?;
        let handshake = opener.map(|client| Handshake::begin(client, &link.broker, &ticket)).transpose()?;
        let name = (opener.is_some() && wish.resume.is_none()).then(|| HopName::new(link));
        let open = Open {
            ticket: ticket.as_bytes().to_vec(),
            client_hello: handshake.as_ref().map_or_else(Vec::new, |handshake| handshake.hello.clone()),
            hop: name.as_ref().map_or(0, |name| name.id),
            ..Open::default()
        };
        let answer = self.request(link, wish, open)?;
        Ok(Begun {
            broker: link.broker.clone(),
            way: self.end.ways.to(link.broker.node),
            ticket,
            handshake,
            name,
            answer,
        })
    }

    /// An overloaded broker replaces tickets late. Only moves wait for those.
    async fn ticket(&self, link: &Link, wish: &Wish) -> Result<Ticket, Error> {
        tokio::select! {
            biased;
            ticket = link.ticket() => ticket.map_err(|error| Error::Detached(error.to_string())),
            error = self.await_overload(wish.caller(), link.broker.node), if wish.resume.is_none() => Err(error),
            () = sleep(TICKET_TIMEOUT) => Err(match link.view() {
                // Its tickets are held by requests that wait in the broker's queue.
                stream if stream.has_pending && !stream.is_in_doubt => Error::Overloaded { retry_after_ms: 0 },
                _ => Error::Detached("timed out waiting for a ticket".to_owned()),
            }),
        }
    }

    /// Sends `Open`. What concerns the hop is taken from `hop`.
    pub(super) fn request(self: &Arc<Self>, link: &Arc<Link>, wish: &Wish, hop: Open) -> Result<Waiting, Error> {
        let answer = link
            .ask(|request| {
                from_end::Message::Open(Open {
                    request,
                    host: wish.host.clone(),
                    port: u32::from(wish.port),
                    transport: wish.transport,
                    claimed: claims(wish),
                    traceparent: wish.traceparent.clone(),
                    initiator: wish.initiator.clone(),
                    source: wish.source.clone(),
                    grant: wish.grant.clone(),
                    resumable: wish.resumable,
                    may_be_offline: true,
                    resume: wish.resume.clone(),
                    ..hop
                })
            })
            .map_err(|error| Error::Detached(error.to_string()))?;
        let target = (wish.host.clone(), wish.port);
        let caller = wish.resume.is_none().then(|| wish.caller());
        if let Some(caller) = caller {
            self.throttles.with((caller, link.broker.node), Throttle::sent);
        }
        let _paused = (wish.resume.is_some() && link.is_in_doubt()).then(|| self.end.paused.enter());
        Ok(Waiting::Own { own: self.clone(), link: link.clone(), answer, target, caller, _paused })
    }

    /// Without a port, asks about every port that the user may use. `plea` requests the approval that access lacks.
    pub(super) async fn why(
        &self,
        host: &str,
        port: Option<u16>,
        plea: Option<Plea>,
        exit: &str,
    ) -> Result<String, Error> {
        let Plea { reason, life_ms } = plea.clone().unwrap_or_default();
        let why = Why {
            request: 0,
            host: host.to_owned(),
            // Brokers that cannot answer for every port answer for this one.
            port: u32::from(port.unwrap_or(443)),
            any_port: port.is_none(),
            request_approval: plea.is_some(),
            reason,
            life_ms,
            list: false,
            exit: exit.to_owned(),
        };
        let question = |request| from_end::Message::Why(Why { request, ..why.clone() });
        match self.ask_any(host, port.unwrap_or(0), question).await? {
            Answer::Why(text) => Ok(text),
            _ => Err(another_answer()),
        }
    }

    /// The address of a name, if it exists for this user, and the number of its IPv4 address, if that is wanted.
    pub(super) async fn resolve(
        &self,
        name: &str,
        wants_number: bool,
        origin: Origin,
    ) -> Result<Option<Resolved>, Error> {
        let lane = origin.key();
        let resolve = Resolve {
            request: 0,
            host: name.to_owned(),
            wants_number,
            source: origin.source,
            grant: origin.grant,
            number: 0,
        };
        let question = |request| from_end::Message::Resolve(Resolve { request, ..resolve.clone() });
        match self.ask_patiently(name, &lane, question).await? {
            Answer::Resolved(None) => {
                self.refusals.note(name, None, &Error::no_such_name(name));
                Ok(None)
            }
            Answer::Resolved(found) => Ok(found),
            _ => Err(another_answer()),
        }
    }

    /// The name whose IPv4 address has this number, if it exists for this user.
    pub(super) async fn numbered(&self, number: u32, origin: Origin) -> Result<Option<String>, Error> {
        let lane = origin.key();
        let resolve = Resolve { source: origin.source, grant: origin.grant, number: number + 1, ..Resolve::default() };
        let question = |request| from_end::Message::Resolve(Resolve { request, ..resolve.clone() });
        Ok(if let Answer::Named(name) = self.ask_patiently("", &lane, question).await? { Some(name) } else { None })
    }

    /// DNS records of a name, as far as this user may see them.
    pub(super) async fn query(&self, name: &str, kind: RecordType, origin: Origin) -> Result<QueryAnswer, Error> {
        let lane = origin.key();
        let query = Query {
            request: 0,
            name: name.to_owned(),
            r#type: kind.into(),
            source: origin.source,
            grant: origin.grant,
            ..Query::default()
        };
        self.send_query(query, &lane).await
    }

    pub(super) async fn send_query(&self, query: Query, lane: &str) -> Result<QueryAnswer, Error> {
        let question = |request| from_end::Message::Query(Query { request, ..query.clone() });
        match self.ask_patiently(&query.name, lane, question).await? {
            Answer::Records(answer) => Ok(answer),
            _ => Err(another_answer()),
        }
    }

    /// Returns true if a workload may ask other name servers about a name. The broker records the question.
    pub(super) async fn may_forward(&self, name: &str, source: String) -> Result<bool, Error> {
        let forward = Forward { request: 0, source, name: name.to_owned(), if_permitted: true };
        let question = |request| from_end::Message::Forward(Forward { request, ..forward.clone() });
        Ok(matches!(self.ask_patiently(name, &forward.source, question).await?, Answer::Permitted(true)))
    }

    /// Asks about a name, and again for as long as brokers are busy.
    async fn ask_patiently(
        &self,
        name: &str,
        lane: &str,
        question: impl Fn(u64) -> from_end::Message,
    ) -> Result<Answer, Error> {
        let begun = Instant::now();
        let turn = timeout(BUSY_TIMEOUT, self.questions.take(Some(lane.to_owned()))).await;
        let mut retry = BUSY_RETRY;
        let mut refusals = 0;
        while turn.is_ok() && begun.elapsed() < BUSY_TIMEOUT {
            let answer = match self.link_after(refusals) {
                Some(link) => ask(&link, &question).await.unwrap_or_else(|error| {
                    debug!(%error, "no response from another broker");
                    Answer::Busy
                }),
                None => self.ask_any(name, 0, &question).await?,
            };
            match answer {
                Answer::Busy => {}
                Answer::Unavailable => return Err(Error::Unavailable(name.to_owned())),
                answer => return Ok(answer),
            }
            refusals += 1;
            sleep(retry.fail_with_jitter(rand::random()).min(BUSY_TIMEOUT.saturating_sub(begun.elapsed()))).await;
        }
        Err(Error::LookupBusy)
    }

    /// The stream to ask after so many busy responses; `None` for the best.
    fn link_after(&self, refusals: usize) -> Option<Arc<Link>> {
        let turn = refusals.checked_sub(BUSY_AT_BEST_MAX)? + 1;
        self.links.usable().into_iter().filter(|link| !link.is_in_doubt()).cycle().nth(turn)
    }

    /// Asks on the best stream, and again on another if that one ends before the answer.
    pub(super) async fn ask_any(
        &self,
        host: &str,
        port: u16,
        question: impl Fn(u64) -> from_end::Message,
    ) -> Result<Answer, Error> {
        let link = self.link(host, port, None).await?;
        match ask(&link, &question).await {
            Err(_) if link.closing().is_cancelled() => ask(&*self.link(host, port, None).await?, question).await,
            outcome => outcome,
        }
    }

    /// Waits for the zones and the login, which brokers send right after attaching.
    pub(super) async fn told(&self) {
        let mut zones = self.end.zones.subscribe();
        let _ = timeout(ZONES_TIMEOUT, zones.wait_for(Option::is_some)).await;
    }

    /// Uses another login from now on, or none.
    pub(super) async fn adopt(&self, grant: Option<String>) {
        self.refusals.clear();
        self.end.take_grants(grant.into_iter().collect());
        self.links.restart().await;
    }

    pub(super) fn status(&self) -> Status {
        let is_received = self.end.zones.borrow().is_some();
        let zones = self.end.read_zones(Clone::clone);
        let expires_ms = self.end.identity.load().validity_ms().map_or(0, |(_, end_ms)| end_ms);
        Status {
            id: self.end.spiffe.to_string(),
            brokers: self.links.status(),
            overloaded: self.overloaded_brokers(),
            zones: zones.as_ref().map(|zones| zones.zones.clone()),
            awaits_approval: zones.as_ref().is_some_and(|zones| zones.awaits_approval),
            is_remembered: zones.is_some() && !is_received,
            pass: zones.as_ref().map(|zones| zones.pass.clone()).unwrap_or_default(),
            wildcards: zones.as_ref().map(|zones| zones.wildcards.clone()).unwrap_or_default(),
            networks: zones.as_ref().map(|zones| zones.networks.clone()).unwrap_or_default(),
            search: zones.as_ref().map(|zones| zones.search.clone()).unwrap_or_default(),
            internet: zones.as_ref().map(|zones| zones.internet.clone()).unwrap_or_default(),
            sign_in_hosts: zones.as_ref().map(|zones| zones.sign_in_hosts.clone()).unwrap_or_default(),
            exits: zones.iter().flat_map(|zones| &zones.exits).map(ExitStatus::from).collect(),
            names: zones.map(|zones| zones.names).unwrap_or_default(),
            certificate_expires_ms: expires_ms,
            clock_behind_ms: self.end.clock.behind_ms(),
            login: Login::of(self.end.dir(), self.platform)
                .map(|login| login.updated(self.end.login.borrow().as_ref())),
            facts: self.end.posture.borrow().as_ref().map(|told| told.posture.facts.clone().into_iter().collect()),
            last_error: self.links.last_error(),
            is_expelled: self.links.is_expelled(),
            must_enrol: self.links.must_enrol(),
            machine: None,
            organisation: self.branding(),
            update: self.links.update_notice(),
        }
    }

    pub(super) async fn ready(&self, within: Duration) -> Result<(), Error> {
        timeout(within, self.links.any(None)).await.map(drop).map_err(|_| self.detached())
    }

    pub(super) async fn link(&self, host: &str, port: u16, avoid: Option<u64>) -> Result<Arc<Link>, Error> {
        let remembered = self.better.lock().get(&(host.to_owned(), port)).copied();
        if let Some(link) = remembered.filter(|node| Some(*node) != avoid).and_then(|node| self.links.to(node))
            && link.is_usable()
            && !link.is_in_doubt()
        {
            self.links.demand(link.broker.node);
            return Ok(link);
        }
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        if avoid.is_some() {
            let wait = if self.end.brokers().brokers.len() > 1 { OTHER_BROKER_TIMEOUT } else { SAME_BROKER_PAUSE };
            if let Ok(other) = timeout(wait, self.links.any(avoid)).await {
                return Ok(other);
            }
        }
        timeout_at(deadline, self.links.any(None)).await.map_err(|_| self.detached())
    }

    /// The stream on which to resume a session. That to `avoid` comes last.
    async fn link_to_resume(&self, wish: &Wish, resume: &Resume, avoid: Option<u64>) -> Result<Arc<Link>, Error> {
        if let Some(session) = resume.session.as_slice().try_into().ok().filter(|_| self.links.is_expelled()) {
            // No broker will say so, because none talks to this end.
            self.endings.put(u128::from_be_bytes(session), "access ended".to_owned());
            return Err(self.detached());
        }
        let remembered = self.better.lock().get(&(wish.host.clone(), wish.port)).copied();
        let pick = |_: Vec<Arc<Link>>| {
            let streams: Vec<_> = self.links.all().iter().map(|link| link.view()).collect();
            self.links.to(selection::to_resume(&streams, resume, remembered, avoid)?)
        };
        let _paused = self.links.usable().is_empty().then(|| self.end.paused.enter());
        timeout(RESUME_TIMEOUT, self.links.pick(pick)).await.map_err(|_| self.detached())
    }

    fn remember(&self, target: (String, u16), better: u64) {
        self.links.demand(better);
        let mut remembered = self.better.lock();
        if remembered.len() >= REMEMBERED_MAX && !remembered.contains_key(&target) {
            remembered.pop_first();
        }
        remembered.insert(target, better);
    }

    pub(super) fn detached(&self) -> Error {
        Error::Detached(self.links.last_error().unwrap_or_else(|| "timed out".to_owned()))
    }
}

fn claims(wish: &Wish) -> HashMap<String, String> {
    let os = (!is_phone(&wish.grant)).then(|| ("os".to_owned(), std::env::consts::OS.to_owned()));
    let program = wish.program.clone().map(|program| ("program".to_owned(), program));
    let forwarded = wish.forwarded.clone().map(|interface| ("forwarded".to_owned(), interface));
    let exit = wish.exit.as_ref().map(|(group, _)| ("exit".to_owned(), group.clone()));
    let dialled = wish.exit.as_ref().and_then(|(_, address)| Some(("dialled".to_owned(), (*address)?.to_string())));
    os.into_iter().chain(program).chain(forwarded).chain(exit).chain(dialled).collect()
}

pub(super) async fn ask(link: &Link, question: impl FnOnce(u64) -> from_end::Message) -> Result<Answer, Error> {
    let answer = link.ask(question).map_err(|error| Error::Detached(error.to_string()))?;
    match timeout(ASK_TIMEOUT, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(_)) => Err(Error::Detached("the connection to the broker was lost".to_owned())),
        Err(_) => Err(Error::TimedOut(link.broker.name.clone())),
    }
}

pub(super) fn another_answer() -> Error {
    Error::Detached("unexpected response from the broker".to_owned())
}
