//! `Control.Attach`: one stream for as long as an end is attached.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{FutureExt as _, OptionFuture};
use futures::stream::{BoxStream, StreamExt as _};
use selvedge_broker_audit::clipped;
use selvedge_broker_core::overload::Level;
use selvedge_domain::rows::Sighting;
use selvedge_domain::{Id, State};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::from_end::Message as In;
use selvedge_proto::control::{
    self as wire, FromBroker, FromEnd, Hello, LeaseLeft, Ping, Pong, Renewed, UpdateStatus, Upgrade, control_server,
};
use selvedge_proto::feature;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Kind;
use selvedge_proto::relay::{Machine, MachineBuild};
use selvedge_proto::tls::known_authority;
use selvedge_types::supported::{self, TooOld};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status, Streaming};

use super::destinations::Destinations;
use super::stream::Attached;
use super::update_offers::Offers;
use super::{checkpoint, push};
use crate::caller::standing::{self, Caller, Login, Unfit};
use crate::limits::HELLO_TIMEOUT;
use crate::names::{echo, forward, query, resolve};
use crate::pings::{self, Pings};
use crate::registry::ends::{CONTROL_QUEUE_MAX, End, GATEWAY_QUEUE_MAX, Refused};
use crate::registry::outbox::Outbox;
use crate::roles::sightings::Presence;
use crate::roles::{agents, branding, portal_settings, portals, posture};
use crate::session::{dial, egress, keep, lease, opens, silence};
use crate::{Edge, metrics, offline, told};

/// Supported versions of the control protocol.
pub const PROTOCOL: std::ops::RangeInclusive<u32> = 1..=1;
/// How long a connection may outlive its stream, to deliver what is still queued.
const LINGER: Duration = Duration::from_millis(500);
/// Minimum interval between two certificates of one end. Each is a row in the log's state for weeks, and the old one stays
/// valid: an end that renewed all the time would fill every broker's memory.
pub(crate) const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(600);
/// Minimum interval between two log lines about a machine that is too old. It retries every few seconds.
pub(crate) const TOO_OLD_LOG_INTERVAL: Duration = Duration::from_secs(3_600);
/// Maximum length of the build that a machine reports; the rest is dropped.
const BUILD_CHARS_MAX: usize = 64;
/// The same for its way and its trouble.
const TEXT_CHARS_MAX: usize = 256;
/// The same for the reason why an update failed.
const REASON_CHARS_MAX: usize = 512;
/// Maximum size of a certificate request in bytes.
const CSR_BYTES_MAX: usize = 8 * 1024;

/// The service on control connections.
pub(crate) struct ControlService(pub(crate) Arc<Edge>);

#[tonic::async_trait]
impl control_server::Control for ControlService {
    type AttachStream = BoxStream<'static, Result<FromBroker, Status>>;

    async fn attach(&self, request: Request<Streaming<FromEnd>>) -> Result<Response<Self::AttachStream>, Status> {
        let attached = request.extensions().get::<Attached>().cloned();
        let attached = attached.ok_or_else(|| Status::unauthenticated("not an edge connection"))?;
        let subject = match attached.subject {
            Ok(subject) => subject,
            Err(unfit) => {
                // Runs to completion even if the end disconnects.
                let refused = selvedge_proto::spawn(refuse(self.0.clone(), attached, unfit, request.into_inner()));
                return Err(Status::permission_denied(refused.await.unwrap_or(unfit.as_str())));
            }
        };
        attached.asked.cancel();
        let speaks_for_many = matches!(attached.peer.id.kind(), Kind::Gateway | Kind::Web);
        let (out, sent) = Outbox::channel(if speaks_for_many { GATEWAY_QUEUE_MAX } else { CONTROL_QUEUE_MAX });
        let (refuse_build, too_old) = oneshot::channel();
        selvedge_proto::spawn(serve(self.0.clone(), attached, subject, request.into_inner(), out, refuse_build));
        let messages = sent.map(|message| Ok(FromBroker { message: Some(*message) }));
        // Every release shows the text of a status and retries later. `Upgrade` would blame the protocol version.
        let refusal = too_old.into_stream().filter_map(|too_old| std::future::ready(too_old.ok()));
        let refusal = refusal.map(|too_old| Err(Status::failed_precondition(too_old.to_string())));
        Ok(Response::new(messages.chain(refusal).boxed()))
    }
}

/// Returns the reason to give a refused end. Its checkpoint counts: a rollback may be why its certificate is unknown.
async fn refuse(edge: Arc<Edge>, attached: Attached, unfit: Unfit, mut incoming: Streaming<FromEnd>) -> &'static str {
    if unfit == Unfit::RolledBack {
        return unfit.as_str();
    }
    let Some(hello) = first_hello(&mut incoming).await else { return unfit.as_str() };
    checkpoint::examine(&edge, &attached, &hello.checkpoint).await.err().unwrap_or(unfit.as_str())
}

async fn first_hello(incoming: &mut Streaming<FromEnd>) -> Option<Hello> {
    match tokio::time::timeout(HELLO_TIMEOUT, incoming.message()).await {
        Ok(Ok(Some(FromEnd { message: Some(In::Hello(hello)) }))) => Some(hello),
        _ => None,
    }
}

async fn serve(
    edge: Arc<Edge>,
    attached: Attached,
    subject: Id,
    mut incoming: Streaming<FromEnd>,
    out: Outbox,
    refuse_build: oneshot::Sender<TooOld>,
) {
    let (connection, source) = (attached.connection.clone(), attached.source);
    match greet(&edge, attached, subject, &mut incoming, out, refuse_build).await {
        Ok(Greeted { end, presence, is_unexamined }) => {
            tracing::debug!(end = %end.peer.id, %source, stream = end.number, "control stream attached");
            run(&edge, &end, is_unexamined, presence, &mut incoming).await;
            detach(&edge, &end);
        }
        Err(why) => metrics::control_closed(why),
    }
    tokio::time::sleep(LINGER).await;
    connection.cancel();
}

/// An end that has just attached.
struct Greeted {
    end: Arc<End>,
    /// Only for a client.
    presence: Option<Presence>,
    /// Its checkpoint is ahead of this broker, which could not ask a quorum why.
    is_unexamined: bool,
}

/// Exchanges hellos, attaches the end, and tells it what it needs.
async fn greet(
    edge: &Arc<Edge>,
    attached: Attached,
    subject: Id,
    incoming: &mut Streaming<FromEnd>,
    out: Outbox,
    refuse_build: oneshot::Sender<TooOld>,
) -> Result<Greeted, &'static str> {
    let hello = first_hello(incoming).await.ok_or("no_hello")?;
    let answer = |message| {
        // If the queue has no reader, the stream has ended.
        let _ = out.try_send(Box::new(message));
    };
    if hello.protocol_min > *PROTOCOL.end() || hello.protocol_max < *PROTOCOL.start() {
        answer(Out::Upgrade(Upgrade { protocol_min: *PROTOCOL.start(), protocol_max: *PROTOCOL.end() }));
        return Err("upgrade");
    }
    if let Err(too_old) = supported::check(&hello.build) {
        if edge.too_old_logged.begin(subject, Instant::now()) {
            tracing::warn!(
                end = %attached.peer.id, source = %attached.source.ip(), build = printable_build(&hello.build),
                "refused a machine that is older than {}: upgrade it", supported::OLDEST
            );
        }
        // Fails only if the stream has ended.
        let _ = refuse_build.send(too_old);
        return Err("too_old");
    }
    let kind = attached.peer.id.kind();
    if hello.role != kind.as_str() {
        return Err("wrong_role");
    }
    // Boxed, so that an attached stream does not keep the memory.
    let is_unexamined = match Box::pin(checkpoint::examine(edge, &attached, &hello.checkpoint)).await {
        // For offline access, the connector decides which changes a broker may lack.
        Err(checkpoint::BEHIND) if edge.has_offline_time_left() => true,
        examined => examined.map(|()| false)?,
    };
    let state = edge.ground.state();
    let now_ms = edge.ground.now_ms();
    let login = match kind {
        Kind::Client => Login::of(&state, &hello.grants, &attached.peer, &edge.anchors, now_ms),
        _ => None,
    };
    let (login, grant) = login.unzip();
    let country = edge.countries.load().of(attached.source.ip());
    let caller = Caller::new(&state, &attached.peer, subject, login, attached.source.ip());
    let platform = Some(clipped(&hello.platform)).filter(|platform| !platform.is_empty());
    let caller = caller.map(|caller| Caller { country, platform, ..caller });
    let end = End::new(
        edge.ends.next_key(),
        attached.peer,
        subject,
        hello.stream,
        hello.instance,
        caller,
        grant,
        attached.connection.child_token(),
        out.clone(),
    );
    end.is_behind_proxy.store(!hello.way.is_empty(), std::sync::atomic::Ordering::Relaxed);
    let has_own_port = hello.local_port == u32::from(attached.source.port());
    if attached.is_direct && hello.way.is_empty() && has_own_port {
        end.direct_socket.get_or_init(|| attached.socket.as_ref().map(Arc::downgrade).unwrap_or_default());
    }
    end.close_means_exit.store(hello.way.is_empty(), std::sync::atomic::Ordering::Relaxed);
    if !matches!(kind, Kind::Client | Kind::Workload) {
        // Set only here, once.
        let _ = end.machine.set(Machine {
            id: subject.to_string(),
            build: printable_build(&hello.build),
            address: attached.source.ip().to_canonical().to_string(),
            // An ephemeral identity is renewed without a new stream.
            certificate_ends_ms: crate::caller::standing::ephemeral(&state, &end.peer)
                .map_or(end.peer.not_after_ms, |_| 0),
            way: printable(&hello.way, TEXT_CHARS_MAX),
            features: hello.features.iter().find(|name| *name == feature::EXIT).into_iter().cloned().collect(),
            ..Machine::default()
        });
    }
    *end.build.lock() = MachineBuild {
        build: printable_build(&hello.build),
        platform: printable_build(&hello.platform),
        update: hello.update.as_ref().map(printable_update),
        ..MachineBuild::default()
    };
    answer(Out::Hello(own_hello(edge, &state, hello.stream)));
    edge.tickets.open_stream(end.key);
    if let Err(refused) = edge.ends.attach(&end, edge.limits()) {
        edge.tickets.close_stream(end.key);
        let why = match refused {
            Refused::Older => "older",
            Refused::Full => "full",
        };
        end.close(why);
        return Err(why);
    }
    // Checked again after attaching: a revocation is either in this state or finds the attached end.
    if let Err(unfit) = standing::check_stream(&edge.ground.state(), &end.peer, now_ms) {
        end.close(unfit.as_str());
    }
    edge.tell_of_drain(&end);
    if kind == Kind::Connector {
        edge.routing.attach(end.subject, end.number);
        if end.is_copied() {
            edge.routing.copied(end.subject);
        }
        end.send_tickets(edge.tickets.mint_parking(end.key));
    } else if kind != Kind::Agent {
        edge.refill_tickets(&end);
    }
    let claimed = |text: &str| printable(text, Sighting::TEXT_BYTES_MAX);
    let presence =
        (kind == Kind::Client).then(|| Presence::new(edge, subject, claimed(&hello.platform), claimed(&hello.build)));
    Ok(Greeted { end, presence, is_unexamined })
}

/// Makes a reported build safe to show in a terminal, and small enough to send to every broker each second.
fn printable_build(reported: &str) -> String {
    printable(reported, BUILD_CHARS_MAX)
}

fn printable_update(reported: &UpdateStatus) -> UpdateStatus {
    UpdateStatus {
        host: printable_build(&reported.host),
        unsupported: printable(&reported.unsupported, TEXT_CHARS_MAX),
        attempt: reported.attempt,
        follows_broker: reported.follows_broker,
        version: printable_build(&reported.version),
        phase: reported.phase,
        reason: printable(&reported.reason, REASON_CHARS_MAX),
    }
}

fn printable(reported: &str, chars_max: usize) -> String {
    reported.chars().take(chars_max).map(|c| if c == ' ' || c.is_ascii_graphic() { c } else { '?' }).collect()
}

fn own_hello(edge: &Edge, state: &State, stream: u64) -> Hello {
    Hello {
        protocol_min: *PROTOCOL.start(),
        protocol_max: *PROTOCOL.end(),
        build: selvedge_types::version().into(),
        role: Kind::Broker.as_str().into(),
        position: Some(told::position(state.position())),
        stream,
        node: edge.ground.node(),
        name: edge.name.clone(),
        features: feature::OF_EVERY_BROKER.map(str::to_owned).into(),
        uptime_ms: edge.started.elapsed().as_millis() as u64,
        ..Hello::default()
    }
}

fn detach(edge: &Arc<Edge>, end: &Arc<End>) {
    end.closed.cancel();
    edge.ends.detach(end);
    silence::note_exit(edge, end);
    silence::probe(edge, end);
    edge.tickets.close_stream(end.key);
    match end.kind() {
        Kind::Connector => edge.routing.detach(end.subject, end.number),
        _ => edge.routing.end_gone(&end.presenter),
    }
    if end.kind() == Kind::Agent {
        selvedge_proto::spawn(agents::watch_for_return(edge.clone(), end.subject));
    }
    metrics::control_closed(end.why_closed());
    tracing::debug!(end = %end.peer.id, stream = end.number, why = end.why_closed(), "control stream ended");
}

async fn run(
    edge: &Arc<Edge>,
    end: &Arc<End>,
    is_unexamined: bool,
    mut presence: Option<Presence>,
    incoming: &mut Streaming<FromEnd>,
) {
    let mut lists = edge.brokers.subscribe();
    lists.mark_changed();
    let mut authorities = edge.anchors.changes();
    authorities.mark_changed();
    end.stale.notify_one();
    let (mut told, mut destinations) = (push::Told::default(), Destinations::default());
    let mut checkpoints = checkpoint::Feed::new(edge);
    let mut lease_returned = is_unexamined.then(|| Box::pin(await_lease(edge)));
    let mut offers = Offers::default();
    // Before the zones, which `client status` waits for.
    offers.refresh(edge, end);
    let mut pings = Pings::new(edge.started, end.key);
    let mut ping_due = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
    let mut watch = silence::Watch::default();
    let mut silent = std::pin::pin!(tokio::time::sleep_until(end.silent_at().into()));
    loop {
        tokio::select! {
            () = end.closed.cancelled() => return,
            message = incoming.message() => match message {
                Ok(Some(FromEnd { message: Some(message) })) => {
                    let now = Instant::now();
                    *end.heard.lock() = now;
                    if let Some(presence) = &mut presence {
                        presence.heard(edge, now);
                    }
                    let In::Pong(pong) = message else {
                        take(edge, end, message);
                        continue;
                    };
                    let Some(rtt) = pings.pong(now, pong.nonce) else { continue };
                    *end.ping_due.lock() = pings.due();
                    ping_due.as_mut().reset(pings.due().into());
                    if pings.is_resting() {
                        *end.rests_until.lock() = pings.due();
                        silent.as_mut().reset(end.silent_at().into());
                    }
                    match end.kind() {
                        Kind::Connector => edge.routing.connector_answered(end.subject, rtt),
                        _ => edge.routing.end_answered(&end.presenter, rtt),
                    }
                }
                // Messages of a later protocol version are ignored.
                Ok(Some(FromEnd { message: None })) => {}
                Ok(None) => return end.close("gone"),
                Err(status) => {
                    tracing::debug!(end = %end.peer.id, %status, "control stream failed");
                    return end.close("failed");
                }
            },
            () = &mut silent => silent.as_mut().reset(watch.look(edge, end).into()),
            () = end.wake.notified(), if pings.is_resting() => {
                let now = Instant::now();
                pings.wake();
                let until = now.min(*end.rests_until.lock());
                *end.rests_until.lock() = until;
                silent.as_mut().reset(end.silent_at().into());
                ping_due.as_mut().reset(now.into());
            }
            () = &mut ping_due => {
                // Without a lease, this broker may have missed the authority's renewal.
                if edge.ground.lease_open()
                    && let Err(unfit) = standing::check_authority(&edge.ground.state(), &end.peer, edge.ground.now_ms())
                {
                    return edge.expel(end, unfit);
                }
                if has_expired(edge, end) {
                    return edge.expel(end, Unfit::Expired);
                }
                offers.refresh(edge, end);
                // A withdrawn offer must arrive before the download ends.
                let can_rest = !offers.is_updating();
                let rest = pings::rest(end.kind(), edge.ends.len(), edge.limits().pings_per_second);
                let rest = if can_rest && !rest.is_zero() && silence::may_rest(edge, end) { rest } else { Duration::ZERO };
                let Some(ping) = pings.ping(Instant::now(), rest) else { return end.close("silent") };
                ping_due.as_mut().reset(pings.due().into());
                end.send(Out::Ping(Ping { no_lease: !edge.ground.lease_open(), offline_ms: edge.offline_ms(), ..ping }));
                if ping.nonce == 0 {
                    *end.rests_until.lock() = pings.due();
                    silent.as_mut().reset(end.silent_at().into());
                } else {
                    told.refresh(edge, end);
                }
                destinations.expire(edge, end);
            }
            Ok(()) = authorities.changed() => told.refresh_authorities(edge, end),
            changed = lists.changed() => if changed.is_ok() {
                let list = lists.borrow_and_update().clone();
                // The end has to know the list's signer first.
                told.refresh_authorities(edge, end);
                if let Some(list) = list {
                    end.send(Out::Brokers(list));
                }
            },
            () = end.stale.notified() => {
                told.refresh(edge, end);
                destinations.refresh(edge, end);
            }
            () = destinations.deliver(edge, end) => {}
            () = checkpoints.deliver(edge, end), if !is_unexamined => {}
            Some(()) = OptionFuture::from(lease_returned.as_mut()) => return end.close(checkpoint::BEHIND),
        }
    }
}

async fn await_lease(edge: &Edge) {
    let mut renewed = edge.ground.lease_renewed();
    while !edge.ground.lease_open() && renewed.changed().await.is_ok() {}
}

/// No event announces an expiry. Without a lease, this broker may have missed a renewal.
fn has_expired(edge: &Edge, end: &End) -> bool {
    let now_ms = edge.ground.now_ms();
    // Other kinds may have an ephemeral identity, which can end before its certificate.
    let may_have = end.peer.not_after_ms <= now_ms || !matches!(end.kind(), Kind::Client | Kind::Agent);
    may_have
        && edge.ground.lease_open()
        && matches!(standing::check(&edge.ground.state(), &end.peer, now_ms), Err(Unfit::Expired))
}

/// Handles a message from an end. Nothing here waits: slow work runs in a task of its own.
fn take(edge: &Arc<Edge>, end: &Arc<End>, message: In) {
    let (is_connector, is_gateway) = (end.kind() == Kind::Connector, end.kind() == Kind::Gateway);
    let is_caller = matches!(end.kind(), Kind::Client | Kind::Workload | Kind::Gateway);
    let is_portal = end.kind() == Kind::Web;
    match message {
        In::Hello(_) => end.close("second_hello"),
        In::Ping(Ping { nonce, .. }) => {
            end.send(Out::Pong(Pong { nonce }));
        }
        In::Pong(_) => {}
        In::HandingOver(_) => end.close_means_exit.store(false, std::sync::atomic::Ordering::Relaxed),
        In::LeaseAsk(ask) => {
            // Only connectors owe confirmations; any other end is told the whole lease.
            let left_ms = edge.lease_left_for(end.subject);
            end.send(Out::LeaseLeft(LeaseLeft { nonce: ask.nonce, left_ms, is_ending: lease::is_ending(edge) }));
        }
        In::OfflineAsk(ask) if is_connector => offline::answer(edge, end, &ask),
        In::Locations(found) if is_connector => crate::roles::locations::take(edge, end.subject, found),
        In::Health(health) if is_connector => {
            if health.hop_stalled {
                end.hop_stalled.notify_waiters();
            }
            edge.routing.health(end.subject, &health);
        }
        In::DialAnswer(answer) if is_connector => edge.dials.answered(end.subject, &answer),
        In::SessionReport(report) if is_connector => keep::take(edge, end, report),
        In::CutDone(done) if is_connector || is_gateway => edge.dials.cut_done(end.subject, &done.session),
        In::TicketsWanted(_) if is_connector => end.send_tickets(edge.tickets.mint_parking(end.key)),
        In::TicketsWanted(_) if is_caller || is_portal => edge.refill_tickets(end),
        In::Resolve(ask) if is_caller || is_portal => {
            selvedge_proto::spawn(resolve::resolve(edge.clone(), end.clone(), ask));
        }
        In::Query(ask) if (is_caller || is_portal) && ask.echo.is_some() => {
            selvedge_proto::spawn(echo::answer(edge.clone(), end.clone(), ask));
        }
        In::Query(ask) if is_caller && !ask.exit.is_empty() => {
            selvedge_proto::spawn(crate::names::exit::resolve(edge.clone(), end.clone(), ask));
        }
        In::Query(ask) if is_caller || is_portal => {
            selvedge_proto::spawn(query::answer(edge.clone(), end.clone(), ask));
        }
        In::QueryAnswer(answer) if is_connector && answer.request >= query::FIRST_PING => {
            edge.pings.answered(end.subject, answer);
        }
        In::QueryAnswer(answer) if is_connector => edge.queries.answered(end.subject, answer),
        In::Open(open) if is_caller || is_portal => opens::open(edge, end, open),
        In::JoinAhead(request) if is_caller => {
            selvedge_proto::spawn(crate::session::join_ahead::join(edge.clone(), end.clone(), request));
        }
        In::Egress(ask) if is_gateway => egress::ask(edge, end, ask),
        In::Forward(ask) if is_gateway => {
            selvedge_proto::spawn(forward::answer(edge.clone(), end.clone(), ask));
        }
        In::Trouble(trouble) => {
            *end.trouble.lock() = printable(&trouble.text, TEXT_CHARS_MAX);
            *end.block_lists.lock() = printable(&trouble.block_lists, TEXT_CHARS_MAX);
        }
        In::UpdateStatus(status) => end.build.lock().update = Some(printable_update(&status)),
        In::Why(ask) if is_caller => {
            selvedge_proto::spawn(resolve::explain(edge.clone(), end.clone(), ask));
        }
        In::CredentialRequest(ask) if matches!(end.kind(), Kind::Client | Kind::Workload) => {
            selvedge_proto::spawn(crate::names::credential::answer(edge.clone(), end.clone(), ask));
        }
        In::LogoWanted(ask) if end.kind() == Kind::Client => branding::send_logo(edge, end, ask.request),
        In::Posture(signed) if end.kind() == Kind::Client => posture::take(edge, end, signed),
        In::HostReport(report) if end.kind() == Kind::Agent => {
            selvedge_proto::spawn(agents::take(edge.clone(), end.clone(), report));
        }
        In::RulesTaken(taken) if end.kind() == Kind::Agent => agents::confirmed(end, taken.number),
        In::Visit(visit) if is_portal => {
            selvedge_proto::spawn(portals::answer(edge.clone(), end.clone(), visit));
        }
        In::SigningKey(signing) if is_portal => {
            selvedge_proto::spawn(portal_settings::publish(edge.clone(), end.subject, signing.key));
        }
        In::Challenge(challenge) if is_portal => {
            selvedge_proto::spawn(portal_settings::share(edge.clone(), end.clone(), challenge));
        }
        In::HopFailed(failed) => hop_failed(edge, end, &failed),
        In::SessionEnded(ended) => {
            tracing::trace!(
                end = %end.peer.id, up = ended.up_bytes, down = ended.down_bytes,
                "an end reported the end of a session"
            );
            let find = |id| edge.sessions.find(id).or_else(|| end.totals_due.lock().get(&id).cloned());
            let session = dial::session_id(&ended.session).and_then(find);
            if let Some(session) = session.filter(|session| session.connector() == Some(end.subject)) {
                if is_gateway {
                    session.counters.report(ended.up_bytes, ended.down_bytes);
                }
                // Only the first report counts.
                let _ = session.ended.set(SessionCode::from_wire(ended.code as i32));
            }
        }
        In::Renew(renew) => {
            selvedge_proto::spawn(renewal(edge.clone(), end.clone(), renew.csr));
        }
        In::Health(_)
        | In::OfflineAsk(_)
        | In::Locations(_)
        | In::DialAnswer(_)
        | In::JoinAhead(_)
        | In::SessionReport(_)
        | In::CutDone(_)
        | In::Resolve(_)
        | In::Query(_)
        | In::QueryAnswer(_)
        | In::Open(_)
        | In::Egress(_)
        | In::Forward(_)
        | In::Why(_)
        | In::CredentialRequest(_)
        | In::LogoWanted(_)
        | In::TicketsWanted(_)
        | In::HostReport(_)
        | In::RulesTaken(_)
        | In::Visit(_)
        | In::SigningKey(_)
        | In::Challenge(_)
        | In::Posture(_) => {
            end.close("wrong_role");
        }
    }
}

/// Records why a hop failed. Only a party to the session may report that.
fn hop_failed(edge: &Edge, end: &End, failed: &wire::HopFailed) {
    let code = SessionCode::from_wire(failed.code as i32);
    let Some(session) = dial::session_id(&failed.session).and_then(|id| edge.sessions.find(id)) else { return };
    let party = match end.kind() {
        Kind::Connector => session.connector() == Some(end.subject),
        _ => session.caller.peer.id == end.peer.id,
    };
    if party {
        let by = &end.peer.id;
        match code {
            // Callers give up on a slow broker, which logs its overload once.
            SessionCode::HandshakeFailed if edge.overload.level() > Level::Normal => {
                tracing::debug!(session = session.name(), %by, "handshake abandoned during overload");
            }
            SessionCode::HandshakeFailed if end.kind() == Kind::Connector => {
                tracing::info!(session = session.name(), %by, "the client left or failed its handshake");
            }
            _ => tracing::info!(session = session.name(), %by, %code, "data connection failed"),
        }
        session.report(code);
    }
}

/// Certifies a new key of an attached end, and binds a person's login to that key.
async fn renewal(edge: Arc<Edge>, end: Arc<End>, csr: Vec<u8>) {
    let serial = &end.peer.serial;
    let is_prompted =
        csr.len() <= CSR_BYTES_MAX && edge.ground.state().is_renewal_prompted(serial, known_authority(&csr));
    let renewed = if is_prompted && edge.rotations.begin(serial.clone(), Instant::now()) {
        renew(&edge, &end, &csr).await.inspect_err(|_| edge.rotations.failed(serial.clone()))
    } else if edge.renewals.begin(end.subject, Instant::now()) {
        let renewed = renew(&edge, &end, &csr).await;
        if renewed.is_err() {
            edge.renewals.failed(end.subject);
        }
        renewed
    } else {
        metrics::limited("renewals");
        Err("rate limited: the last renewal was less than 10 minutes ago".into())
    };
    let renewed = match renewed {
        Ok((chain, grant)) => Renewed { chain, error: String::new(), grant },
        Err(error) => {
            tracing::info!(end = %end.peer.id, error, "cannot renew a machine's certificate");
            Renewed { error, ..Renewed::default() }
        }
    };
    end.send(Out::Renewed(renewed));
}

async fn renew(edge: &Edge, end: &End, csr: &[u8]) -> Result<(Vec<Vec<u8>>, Vec<u8>), String> {
    let Some(issuer) = &edge.issuer else { return Err("this broker does not have the `issuer` role".into()) };
    if csr.len() > CSR_BYTES_MAX {
        return Err("the certificate request is too large".into());
    }
    let now_ms = edge.ground.now_ms();
    let state = edge.ground.state();
    standing::check_stream(&state, &end.peer, now_ms).map_err(|unfit| unfit.as_str().to_owned())?;
    if crate::caller::standing::ephemeral(&state, &end.peer).is_some() {
        return Err("an ephemeral identity is renewed only with a fresh token".into());
    }
    let issued = issuer
        .issue(end.kind(), &end.subject.to_string(), csr, now_ms)
        .map_err(|_| "the certificate request was refused".to_owned())?;
    let of = crate::caller::standing::subject_of(end.kind(), end.subject);
    let of = of.ok_or_else(|| format!("a {} cannot renew its certificate here", end.kind()))?;
    edge.ground.propose(issued.command(of, Some(&end.peer.serial))).await?;
    let grant = match end.login_grant() {
        // The same login, bound to the new key; nothing else changes.
        Some(grant) => {
            let bound = wire::LoginGrant { device_key_sha256: issued.spki_sha256.to_vec(), ..grant };
            selvedge_proto::grant::sign(&bound, |bytes| issuer.sign_grant(bytes))
                .map_err(|_| "cannot sign the sign-in grant")?
        }
        None => Vec::new(),
    };
    Ok((issued.chain.iter().map(|certificate| certificate.to_vec()).collect(), grant))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_build_is_short_and_cannot_control_a_terminal() {
        assert_eq!(printable_build("0.1.0 (linux)"), "0.1.0 (linux)");
        assert_eq!(printable_build("1\n\u{1b}[2J\u{9b}\u{202e}"), "1??[2J??");
        assert_eq!(printable_build(&"é".repeat(10_000)).len(), BUILD_CHARS_MAX);
    }
}
