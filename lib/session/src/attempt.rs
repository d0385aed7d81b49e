//! One attempt to open a session: sends `Open` on a control stream and the hop's ClientHello at the same time, then
//! completes the end-to-end handshake with the connector that the broker names.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use selvedge_link::hop_socket::HopSocket;
use selvedge_link::{dial, metrics, resume, trace};
use selvedge_proto::control::{OpenRefused, Opened};
use selvedge_proto::frame::{FRAME_VERSION, Frame, RESUMABLE, SessionCode, Start, Transport, write_frame};
use selvedge_proto::identity::Kind;
use selvedge_proto::liveness::SILENCE_MAX;
use selvedge_proto::tls;
use selvedge_types::Backoff;
use selvedge_types::name::Host;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::client::TlsStream;
use tracing::{Instrument as _, debug, debug_span};

use super::handshake::Handshake;
use super::hop::Hop;
use super::origin::is_phone;
use super::overload::RetryBudget;
use super::source::{Begun, Verdict, Wish};
use super::spares::{self, HopName};
use super::{Client, Error, Tunnel, moves, on_spare};

/// Time limit for one broker, which tries two connectors for 2 s each.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum number of brokers tried for one session.
const ATTEMPTS_MAX: usize = 3;
/// How long a connection that was already accepted keeps trying after its path has failed: its program cannot try again.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Between attempts during such an outage.
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Further attempts, at any broker, for a request that another client has passed on: that client may have ended meanwhile.
const HANDOVERS_MAX: usize = 3;
/// How long to keep trying while the broker is busy: programs open many connections at once.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest wait before asking a busy broker again.
const BUSY_WAIT: Duration = Duration::from_millis(50);
/// The same once the retry budget is spent. Rate limits save up for a second, so a burst still gets through.
const UNBUDGETED_WAIT_MS: u64 = 500;
/// How long to wait for this device's first report about itself, on which the answer may depend.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time left for the broker's answer once the hop has failed. An open hop shows that the broker is only slow.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// How an attempt failed.
pub(super) enum Failure {
    /// Retrying is pointless.
    Final(Error),
    /// Another broker may succeed.
    Retry(u64, Error),
}

/// Opens a session. If an attempt fails before any byte was sent, tries again through other brokers.
pub(super) async fn open(
    client: &Client,
    host: &str,
    port: u16,
    transport: Transport,
    program: Option<&str>,
    local: Option<&TcpStream>,
) -> Result<Tunnel, Error> {
    let no_such_name = || Error::no_such_name(host);
    let name = Host::parse(host).map_err(|_| no_such_name())?.to_string();
    if port == 0 {
        return Err(no_such_name());
    }
    let patience = if local.is_some() { OUTAGE_TIMEOUT } else { Duration::ZERO };
    let outcome = outlasting(patience, is_outage, client, (name.as_str(), port), |avoid| {
        once(client, &name, port, transport, program, local, avoid)
    })
    .await;
    let code = match &outcome {
        Ok(_) => "opened",
        Err(Error::NoSuchName { .. }) => "no_such_name",
        Err(Error::Session { code, .. }) => code.as_str(),
        Err(Error::Overloaded { .. }) => SessionCode::Busy.as_str(),
        Err(_) => "failed",
    };
    let error = match outcome {
        Ok(tunnel) => return Ok(tunnel),
        // The same for every host, so it reveals nothing about them.
        Err(Error::NoSuchName { .. })
            if Box::pin(client.status_now()).await.is_ok_and(|status| status.awaits_approval) =>
        {
            Error::DeviceUnapproved { help: None }
        }
        Err(error) => error,
    };
    ::metrics::counter!(metrics::SESSIONS_ENDED, "code" => code).increment(1);
    Err(Box::pin(client.with_help(error)).await)
}

/// The first hop of a resumable session.
pub(super) struct First {
    pub(super) opened: Opened,
    pub(super) secret: [u8; 32],
    pub(super) node: u64,
    pub(super) hop: Hop,
}

/// Opens a session in the place of one that never started. Waits for `Started`, so that this one needs no replacement.
pub(super) async fn open_again(client: &Client, wish: &Wish) -> Result<First, Error> {
    // To its program this session is open already, so it also outlasts overload.
    let is_transient = |error: &Error| is_outage(error) || matches!(error, Error::Overloaded { .. });
    outlasting(OUTAGE_TIMEOUT, is_transient, client, (wish.host.as_str(), wish.port), |avoid| {
        once_again(client, wish, avoid)
    })
    .await
}

async fn once_again(client: &Client, wish: &Wish, avoid: Option<u64>) -> Result<First, Failure> {
    let Joined { node, session, opened, mut hop, .. } = attempt(client, wish, avoid).await?;
    let failed =
        || Failure::Retry(node, Error::Session { host: wish.host.clone(), code: SessionCode::HandshakeFailed });
    let secret = resume::secret(hop.get_ref()).filter(|_| opened.hold_ms > 0).ok_or_else(failed)?;
    write_frame(&mut hop, &Frame::Start(start_of(wish, session, RESUMABLE))).await.map_err(|_| failed())?;
    let mut hop = Hop::new(hop, session, client.contact(node));
    timeout(ATTEMPT_TIMEOUT, hop.started()).await.ok().and_then(Result::ok).ok_or_else(failed)?;
    Ok(First { opened, secret, node, hop })
}

/// Like [`retried`], but once an attempt was interrupted, waits for up to `patience` for broker and connector to return.
async fn outlasting<T, F: Future<Output = Result<T, Failure>>>(
    patience: Duration,
    is_transient: fn(&Error) -> bool,
    client: &Client,
    target: (&str, u16),
    once: impl Fn(Option<u64>) -> F,
) -> Result<T, Error> {
    let deadline = Instant::now() + patience;
    let was_interrupted = AtomicBool::new(false);
    let mut retry = RETRY;
    loop {
        match retried(client, target, |avoid| noting_outage(Box::pin(once(avoid)), &was_interrupted)).await {
            Err(error)
                if was_interrupted.load(Ordering::Relaxed) && is_transient(&error) && Instant::now() < deadline => {}
            outcome => return outcome,
        }
        sleep(retry.fail_with_jitter(rand::random())).await;
    }
}

async fn noting_outage<T>(attempt: impl Future<Output = Result<T, Failure>>, seen: &AtomicBool) -> Result<T, Failure> {
    let outcome = attempt.await;
    seen.fetch_or(matches!(&outcome, Err(Failure::Retry(_, error)) if is_outage(error)), Ordering::Relaxed);
    outcome
}

fn is_outage(error: &Error) -> bool {
    use SessionCode::{DialTimeout, HandshakeFailed, HopTimeout, PeerGone};
    match error {
        Error::Session { code, .. } => matches!(code, DialTimeout | HandshakeFailed | HopTimeout | PeerGone),
        _ => {
            matches!(error, Error::Detached(_) | Error::TimedOut(_) | Error::Unavailable(_))
        }
    }
}

/// Returns true for failures that load can cause, and that retries would then make worse.
fn is_timeout(error: &Error) -> bool {
    matches!(
        error,
        Error::TimedOut(_) | Error::Session { code: SessionCode::DialTimeout | SessionCode::HopTimeout, .. }
    )
}

/// With whom a request for a session takes turns.
pub(super) fn lane(client: &Client, host: &str, port: u16) -> Option<String> {
    if client.2.is_empty() || is_phone(&client.2) { client.lane() } else { Some(format!("{host}:{port}")) }
}

/// Repeats a request while brokers are busy, and at another broker if one fails. `once` gets the broker to avoid.
///
/// Retries after overload or a timeout come out of the caller's budget, except for the first failover.
pub(super) async fn retried<T, F: Future<Output = Result<T, Failure>>>(
    client: &Client,
    target: (&str, u16),
    once: impl Fn(Option<u64>) -> F,
) -> Result<T, Error> {
    let (mut avoid, mut left) = (None, ATTEMPTS_MAX);
    let began = Instant::now();
    let mut refusal = None;
    let mut handovers = 0;
    let caller = client.caller();
    let lane = lane(client, target.0, target.1);
    let may_retry = || client.0.budgets.with(caller, RetryBudget::withdraw);
    loop {
        left -= 1;
        let reports = client.first_report();
        let place = client.0.turns.enter(lane.as_deref(), caller, target).await;
        let turn = client.0.turns.take(lane.clone()).await;
        let is_guest = client.own().is_err();
        let outcome = once(avoid).await;
        drop((turn, place));
        match outcome {
            Err(Failure::Final(Error::Busy { retry_after_ms })) if began.elapsed() < BUSY_TIMEOUT => {
                let wait_ms = if may_retry() { retry_after_ms } else { retry_after_ms.max(UNBUDGETED_WAIT_MS) };
                sleep(jittered(wait_ms)).await;
                left += 1;
            }
            Err(Failure::Final(Error::Overloaded { retry_after_ms })) => {
                let wait = jittered(retry_after_ms);
                if began.elapsed() + wait > BUSY_TIMEOUT || !may_retry() {
                    break Err(Error::Overloaded { retry_after_ms });
                }
                sleep(wait).await;
                left += 1;
            }
            Err(Failure::Final(error @ Error::Posture { .. })) => {
                let Some(mut reported) = reports else { break Err(error) };
                if timeout(REPORT_TIMEOUT, reported.wait_for(|is| *is)).await.is_err() {
                    break Err(error);
                }
                left += 1;
            }
            Err(Failure::Retry(_, Error::Detached(_) | Error::Session { code: SessionCode::HandshakeFailed, .. }))
                if is_guest && handovers < HANDOVERS_MAX =>
            {
                handovers += 1;
                left += 1;
            }
            Err(Failure::Retry(node, error)) if left > 0 && (avoid.is_none() || !is_timeout(&error) || may_retry()) => {
                debug!(node, %error, "trying another broker");
                avoid = Some(node);
                refusal = matches!(error, Error::Session { .. }).then_some(error);
            }
            // There is no other broker, and the refusal says more than that.
            Err(Failure::Final(error @ (Error::Detached(_) | Error::Local(_) | Error::Gone(_)))) => {
                break Err(refusal.unwrap_or(error));
            }
            Err(Failure::Final(error) | Failure::Retry(_, error)) => break Err(error),
            Ok(done) => {
                client.0.budgets.with(caller, RetryBudget::deposit);
                break Ok(done);
            }
        }
    }
}

/// Spreads retries, because a program that opens hundreds of connections at once is told the same for each.
fn jittered(retry_after_ms: u64) -> Duration {
    Duration::from_millis(retry_after_ms).max(BUSY_WAIT).mul_f64(rand::random_range(1.0..2.0))
}

/// The number of a transport on control streams.
pub(super) fn on_wire(transport: Transport) -> u32 {
    match transport {
        Transport::Tcp => 0,
        Transport::Udp => 1,
    }
}

async fn once(
    client: &Client,
    host: &str,
    port: u16,
    transport: Transport,
    program: Option<&str>,
    local: Option<&TcpStream>,
    avoid: Option<u64>,
) -> Result<Tunnel, Failure> {
    let began = std::time::Instant::now();
    let span = debug_span!("session.attempt", traceparent = tracing::field::Empty, session = tracing::field::Empty);
    let traceparent = trace::traceparent(&span);
    span.record("traceparent", &traceparent);
    let initiator = if client.0.spiffe.kind() == Kind::Client { "person" } else { client.0.spiffe.kind().as_str() };
    let wish = Wish {
        host: host.to_owned(),
        port,
        transport: on_wire(transport),
        traceparent,
        initiator: initiator.to_owned(),
        program: program.map(str::to_owned),
        source: client.source_text(),
        grant: client.2.to_vec(),
        forwarded: client.3.clone(),
        exit: client.5.map(|route| (client.exit().unwrap_or_default().to_owned(), route.dialled)),
        resumable: true,
        resume: None,
    };
    let opening = async {
        if avoid.is_none()
            && let Some(outcome) = on_spare::open(client, &wish, local).await
        {
            return outcome;
        }
        Box::pin(async { start(client, &wish, attempt(client, &wish, avoid).await?, local.is_some()).await }).await
    };
    let mut tunnel = opening.instrument(span).await?;
    tunnel.attempt_began = began;
    Ok(tunnel)
}

/// A hop at whose other end is the connector that the broker has named.
pub(super) struct Joined {
    pub(super) node: u64,
    pub(super) session: u128,
    pub(super) opened: Opened,
    pub(super) hop: TlsStream<HopSocket>,
    name: Option<HopName>,
}

/// Asks one broker for a hop.
pub(super) async fn attempt(client: &Client, wish: &Wish, avoid: Option<u64>) -> Result<Joined, Failure> {
    let begun =
        client.ask(|own| async move { own.begin(wish, avoid, Some(client)).await }, |guest| guest.begin(wish, avoid));
    let begun = begun.await.map_err(Failure::Final)?;
    let node = begun.broker.node;
    match timeout(ATTEMPT_TIMEOUT, join(client, wish, begun)).await {
        Ok(outcome) => outcome,
        Err(_) => Err(Failure::Retry(node, Error::TimedOut(wish.host.clone()))),
    }
}

/// The combined outcome of `Open` and the hop.
enum Met {
    Opened(Opened, io::Result<Box<TlsStream<HopSocket>>>),
    Not(Verdict),
}

async fn join(client: &Client, wish: &Wish, begun: Begun) -> Result<Joined, Failure> {
    let Begun { broker, way, ticket, handshake, name, mut answer } = begun;
    let node = broker.node;
    let session_error = |code| Error::Session { host: wish.host.clone(), code };
    let handshake = handshake.map_or_else(|| Handshake::begin(client, &broker, &ticket), Ok).map_err(Failure::Final)?;
    let hop = async {
        let dial = dial::broker(&client.0.options.via, &broker, &way);
        let stream = dial.instrument(debug_span!("session.dial", broker = node)).await?;
        handshake.finish(stream).instrument(debug_span!("session.handshake")).await.map(Box::new)
    };
    let met = {
        let verdict = answer.verdict();
        tokio::pin!(hop, verdict);
        tokio::select! {
            verdict = &mut verdict => match verdict {
                Verdict::Opened(opened) => Met::Opened(opened, hop.await),
                other => Met::Not(other),
            },
            outcome = &mut hop => match timeout(if outcome.is_ok() { SILENCE_MAX } else { ANSWER_GRACE }, verdict).await {
                Ok(Verdict::Opened(opened)) => Met::Opened(opened, outcome),
                Ok(other) => Met::Not(other),
                Err(_) => Met::Not(Verdict::Lost),
            },
        }
    };
    let (opened, hop) = match met {
        Met::Opened(opened, Ok(hop)) => (opened, hop),
        Met::Opened(opened, Err(error)) => {
            debug!(%error, "end-to-end handshake failed");
            if wish.resume.is_none() {
                answer.report(opened.session, SessionCode::HandshakeFailed);
            }
            return Err(Failure::Retry(node, session_error(SessionCode::HandshakeFailed)));
        }
        // Another broker may reach the connector of a session that exists.
        Met::Not(Verdict::Refused(refused))
            if wish.resume.is_some() && refused.code == SessionCode::Unavailable as u32 =>
        {
            return Err(Failure::Retry(node, Error::Unavailable(wish.host.clone())));
        }
        Met::Not(Verdict::Refused(refused)) if wish.resume.is_some() && refused.overloaded => {
            return Err(Failure::Retry(node, Error::Overloaded { retry_after_ms: refused.retry_after_ms }));
        }
        Met::Not(Verdict::Refused(refused)) => return Err(refusal(&wish.host, node, &refused)),
        Met::Not(_) => {
            let reason = "the connection to the broker was lost".to_owned();
            return Err(Failure::Retry(node, Error::Detached(reason)));
        }
    };
    let is_expected = tls::peer_of(hop.get_ref().1).is_ok_and(|peer| peer.id.to_string() == opened.connector)
        && wish
            .resume
            .as_ref()
            .is_none_or(|resume| (&resume.connector, &resume.session) == (&opened.connector, &opened.session));
    let code = match <[u8; 16]>::try_from(opened.session.as_slice()).map(u128::from_be_bytes) {
        Ok(session) if is_expected => return Ok(Joined { node, session, opened, hop: *hop, name }),
        Ok(_) => SessionCode::WrongPeer,
        Err(_) => SessionCode::ProtocolError,
    };
    answer.report(opened.session, code);
    Err(Failure::Final(session_error(code)))
}

/// Sends `Start` on a session's first hop.
async fn start(client: &Client, wish: &Wish, joined: Joined, joins_ahead: bool) -> Result<Tunnel, Failure> {
    let Joined { node, session, opened, mut hop, name } = joined;
    tracing::Span::current().record("session", tracing::field::display(format_args!("{session:032x}")));
    let secret = resume::secret(hop.get_ref()).filter(|_| opened.hold_ms > 0);
    let features = if secret.is_some() { RESUMABLE } else { 0 };
    let start = start_of(wish, session, features);
    if let Err(error) = write_frame(&mut hop, &Frame::Start(start)).await {
        debug!(%error, "cannot send `Start`");
        return Err(Failure::Retry(node, Error::Session { host: wish.host.clone(), code: SessionCode::PeerGone }));
    }
    let mut hop = Hop::new(hop, session, client.contact(node));
    let Some(secret) = secret else { return Ok(Tunnel::new(hop, session)) };
    hop.name = name;
    if joins_ahead {
        spares::join_ahead(client, wish, &opened, &hop);
    }
    Ok(Tunnel::resumable(moves::begin(client, wish.clone(), &opened, secret, node, hop, &[]), session))
}

pub(super) fn start_of(wish: &Wish, session: u128, features: u64) -> Start {
    let transport = if wish.transport == on_wire(Transport::Udp) { Transport::Udp } else { Transport::Tcp };
    Start { version: FRAME_VERSION, session, transport, host: wish.host.clone(), port: wish.port, features }
}

pub(super) fn refusal(host: &str, node: u64, refused: &OpenRefused) -> Failure {
    let code = SessionCode::from_wire(i32::try_from(refused.code).unwrap_or(0));
    debug!(%code, denial = refused.denial, "refused");
    let host = host.to_owned();
    match code {
        SessionCode::Refused if !refused.remedy.is_empty() => {
            Failure::Final(Error::Blocked { host, list: refused.remedy.clone() })
        }
        SessionCode::Refused | SessionCode::NoSuchName => {
            Failure::Final(Error::NoSuchName { host, denial: refused.denial.clone(), help: None })
        }
        // Without a denial, the broker had a connector, and lost it while the session opened.
        SessionCode::Unavailable if refused.denial.is_empty() => Failure::Retry(node, Error::Unavailable(host)),
        SessionCode::Unavailable => Failure::Final(Error::Unavailable(host)),
        SessionCode::Reauthenticate if !refused.remedy.is_empty() => {
            Failure::Final(Error::StepUp { host, command: refused.remedy.clone() })
        }
        SessionCode::Reauthenticate => Failure::Final(Error::Reauthenticate),
        SessionCode::Posture => Failure::Final(Error::Posture { host, remedy: refused.remedy.clone(), help: None }),
        SessionCode::Approval => Failure::Final(Error::Approval { host, remedy: refused.remedy.clone() }),
        SessionCode::Upgrade => Failure::Final(Error::Upgrade),
        SessionCode::Busy if refused.overloaded => {
            Failure::Final(Error::Overloaded { retry_after_ms: refused.retry_after_ms })
        }
        SessionCode::Busy => Failure::Final(Error::Busy { retry_after_ms: refused.retry_after_ms }),
        SessionCode::Stale
        | SessionCode::BrokerDraining
        | SessionCode::HopTimeout
        | SessionCode::DialTimeout
        | SessionCode::PeerGone
        | SessionCode::HandshakeFailed => Failure::Retry(node, Error::Session { host, code }),
        code => Failure::Final(Error::Session { host, code }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(code: SessionCode) -> Failure {
        refusal("crm.internal", 7, &OpenRefused { code: code as u32, denial: "5f".into(), ..OpenRefused::default() })
    }

    #[test]
    fn denied_and_unknown_hosts_get_the_same_error() {
        for code in [SessionCode::Refused, SessionCode::NoSuchName] {
            let Failure::Final(error) = refused(code) else { panic!("retried") };
            let said = "no such name `crm.internal` (denial ID 5f: an administrator can look it up as 5f)";
            assert_eq!(error.to_string(), said);
            assert_eq!(error.exit_code(), 1);
        }
    }

    #[test]
    fn another_broker_is_tried_only_if_it_may_succeed() {
        for code in [SessionCode::Stale, SessionCode::BrokerDraining, SessionCode::HopTimeout] {
            assert!(matches!(refused(code), Failure::Retry(7, _)));
        }
        assert!(matches!(refused(SessionCode::Unavailable), Failure::Final(Error::Unavailable(_))));
    }
}
