//! Keeps a resumable session on a working hop: notices when its hop is dead or should be left, and gets another.
//!
//! A hop is given up only once the next one works, so a session that cannot move is no worse off than before.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::clock::boot_ms;
use selvedge_link::contact::Contact;
use selvedge_link::resume::{self, Carrier, Gate, Over, Stream};
use selvedge_link::seldom::seldom;
use selvedge_proto::control::{MoveReason, Opened, Resume};
use selvedge_proto::frame::{Frame, SessionCode, write_frame};
use selvedge_proto::resume::reset_frame;
use selvedge_types::Backoff;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::attempt::{self, Failure, Joined};
use super::hop::Hop;
use super::source::Wish;
use super::{Client, Error, spares};

/// A path that does not answer a ping within this time is silent.
const PATIENCE: Duration = Duration::from_secs(3);
/// The same once the control stream to its broker has ended too.
const PATIENCE_IN_DOUBT: Duration = Duration::from_millis(1_500);
/// A broker that cuts a session says why at about the same time.
const CUT_WAIT: Duration = Duration::from_millis(50);
/// Time limit for the connector's answer on a new hop.
const STARTED_TIMEOUT: Duration = Duration::from_secs(3);
/// A session ends once healthy brokers have not reached its connector for this long.
const CONNECTOR_GRACE: Duration = Duration::from_secs(3);
/// A nearer broker must be there for this long, and the session too, before it is tried.
const SETTLE: Duration = Duration::from_secs(5);
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
const FAREWELL_RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));
/// Pause after a broker has refused a move that can wait.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);

struct Session {
    client: Client,
    wish: Wish,
    id: u128,
    resume: Resume,
    secret: [u8; 32],
    carrier: Carrier,
    /// The connector has been asked to take a new hop, and has not answered.
    is_switching: AtomicBool,
    /// When brokers first and last said that they do not reach the connector.
    missing: Mutex<Option<(Instant, Instant)>>,
}

/// A hop, its broker, and how long the connector waits for the next one.
struct Leg {
    hop: Hop,
    node: u64,
    hold: Duration,
    /// When it was connected, on the boot clock.
    since_ms: u64,
}

/// Carries a session in the background, beginning with this hop.
pub(super) fn begin(
    client: &Client,
    wish: Wish,
    opened: &Opened,
    secret: [u8; 32],
    node: u64,
    hop: Hop,
    sent_early: &[u8],
) -> Stream {
    let (stream, carrier) = resume::pair(Gate::Open);
    stream.begin_with(sent_early);
    let (session, connector) = (opened.session.clone(), opened.connector.clone());
    let resume = Resume { session, connector, started_ms: opened.started_ms, ..Resume::default() };
    let session = Session {
        client: client.clone(),
        wish,
        id: hop.session,
        resume,
        secret,
        carrier,
        is_switching: false.into(),
        missing: None.into(),
    };
    let hold = Duration::from_millis(opened.hold_ms);
    let first = Leg { hop, node, hold, since_ms: boot_ms() };
    client.0.carriers.spawn(async move {
        if let Err(reason) = session.run(first).await {
            debug!(reason, "session not resumed");
            session.client.0.given_up.put(session.id, reason.clone());
            session.carrier.fail(&reason);
            if session.missing.lock().is_some() {
                session.client.0.shutdown.run_until_cancelled(timeout(hold, Box::pin(session.farewell(node)))).await;
            }
        }
    });
    stream
}

impl Session {
    /// **Errors** why the session cannot go on, in words for the user.
    async fn run(&self, mut leg: Leg) -> Result<(), String> {
        let shutdown = &self.client.0.shutdown;
        loop {
            let Leg { mut hop, node, hold, since_ms } = leg;
            let contact = self.client.contact(node);
            let stopping = async {
                shutdown.cancelled().await;
                self.carrier.reset(SessionCode::PeerGone);
                std::future::pending().await
            };
            let mut leaving = Box::pin(self.leave(node, hold, since_ms, contact.clone()));
            let error = tokio::select! {
                over = self.carrier.carry(&mut hop) => match over {
                    Over::Finished => {
                        drop(leaving);
                        Box::pin(spares::finish(&self.client, &self.wish, &self.resume.connector, &self.carrier, hop)).await;
                        return Ok(());
                    }
                    Over::Violated(violation) => return Err(violation.to_string()),
                    Over::Broken(error) => error,
                },
                next = seldom(&mut leaving) => {
                    leg = next?;
                    continue;
                }
                () = stopping => return Ok(()),
            };
            drop(hop);
            // The connector resets the old hop when it takes the new one, whose path may be the slower.
            if self.is_switching.load(Ordering::Relaxed)
                && let Ok(next) = timeout(STARTED_TIMEOUT, &mut leaving).await
            {
                leg = next?;
                continue;
            }
            drop(leaving);
            debug!(%error, node, "hop broken");
            let reason = upheaval(since_ms, *contact.borrow()).unwrap_or(MoveReason::BrokenHop);
            // Boxed, so that a session takes this memory only while it moves.
            let resumed = Box::pin(async {
                sleep(CUT_WAIT).await;
                self.insist(node, hold, reason).await
            });
            leg = shutdown.run_until_cancelled(resumed).await.ok_or("the client has stopped")??;
        }
    }

    /// Returns the next leg once there is a reason to leave the current one.
    async fn leave(
        &self,
        node: u64,
        hold: Duration,
        mut since_ms: u64,
        mut contact: watch::Receiver<Contact>,
    ) -> Result<Leg, String> {
        let mut doubted = contact.clone();
        let must = async {
            loop {
                let reason = self.trouble(&mut doubted, since_ms).await;
                since_ms = boot_ms();
                let is_alive = || self.carrier.heard_ms() > since_ms;
                let is_back = async {
                    if reason != MoveReason::SilentPath {
                        self.carrier.answers(PATIENCE).await;
                    }
                    while !is_alive() || self.is_switching.load(Ordering::Relaxed) {
                        sleep(Duration::from_millis(200)).await;
                    }
                };
                tokio::select! {
                    next = Box::pin(self.insist(node, hold, reason)) => if next.is_ok() || !is_alive() {
                        return next;
                    },
                    () = is_back => {}
                }
            }
        };
        tokio::select! {
            next = must => next,
            next = self.improve(node, &mut contact) => Ok(next),
        }
    }

    /// Returns when the current hop is probably dead.
    async fn trouble(&self, contact: &mut watch::Receiver<Contact>, since_ms: u64) -> MoveReason {
        let doubt = async {
            let mut breaks = contact.borrow().breaks;
            loop {
                let now = *contact.borrow_and_update();
                if let Some(reason) = upheaval(since_ms, now) {
                    return reason;
                }
                if std::mem::replace(&mut breaks, now.breaks) != now.breaks
                    && !self.carrier.answers(PATIENCE_IN_DOUBT).await
                {
                    return MoveReason::SilentPath;
                }
                changed(contact).await;
            }
        };
        tokio::select! {
            reason = doubt => reason,
            () = self.carrier.silence(PATIENCE) => MoveReason::SilentPath,
        }
    }

    /// Moves a session whose hop still works, if its broker will stop soon or another one is much nearer.
    async fn improve(&self, node: u64, contact: &mut watch::Receiver<Contact>) -> Leg {
        let (mut retry, mut avoid, mut tried) = (RETRY, None, None);
        loop {
            let now = *contact.borrow_and_update();
            tried = tried.filter(|_| now.nearer.is_some());
            let reason = match now {
                Contact { is_draining: true, .. } => MoveReason::BrokerDraining,
                Contact { is_lease_ending: true, .. } => MoveReason::LeaseEnding,
                Contact { nearer: Some(nearer), .. } if tried != Some(nearer) => {
                    if timeout(SETTLE, changed(contact)).await.is_ok() {
                        continue;
                    }
                    (tried, avoid) = (Some(nearer), None);
                    MoveReason::BetterPath
                }
                _ => {
                    changed(contact).await;
                    continue;
                }
            };
            match Box::pin(self.attempt(node, reason, avoid)).await {
                Ok(leg) => return leg,
                Err(Failure::Final(error)) if is_refusal(&error) => _ = timeout(REFUSED_PAUSE, changed(contact)).await,
                Err(failure) => {
                    avoid = if let Failure::Retry(node, _) = failure { Some(node) } else { None };
                    sleep(retry.fail_with_jitter(rand::random())).await;
                }
            }
        }
    }

    /// Tries until the session has a new hop or has ended.
    async fn insist(&self, node: u64, hold: Duration, reason: MoveReason) -> Result<Leg, String> {
        let trying = async {
            let (mut retry, mut avoid) = (RETRY, (reason == MoveReason::SilentPath).then_some(node));

            loop {
                match self.attempt(node, reason, avoid).await {
                    Ok(leg) => return Ok(leg),
                    Err(Failure::Retry(node, Error::Unavailable(_))) => {
                        let (now, mut missing) = (Instant::now(), self.missing.lock());
                        let since = missing.filter(|(_, last)| now - *last < CONNECTOR_GRACE).map_or(now, |it| it.0);
                        if now - since >= CONNECTOR_GRACE {
                            return Err("the application's connector went offline".to_owned());
                        }
                        (*missing, avoid) = (Some((since, now)), Some(node));
                    }
                    Err(Failure::Retry(node, _)) => avoid = Some(node),
                    Err(Failure::Final(error)) if is_refusal(&error) => {
                        // The keeper knows more, and may be about to say it.
                        sleep(4 * CUT_WAIT).await;
                        return Err(in_words(&error));
                    }
                    Err(Failure::Final(_)) => avoid = None,
                }
                sleep(retry.fail_with_jitter(rand::random())).await;
            }
        };
        let mut trying = pin!(timeout(hold, trying));
        let is_over =
            || Err("the connection to the broker was lost, and the reconnect grace period expired".to_owned());
        tokio::select! {
            biased;
            Some(reason) = self.client.told_ending(self.id) => Err(reason),
            outcome = &mut trying => outcome.unwrap_or_else(|_| is_over()),
        }
    }

    /// Tells a connector that was only cut off that the session is over, so that its application does not wait for the hold time.
    async fn farewell(&self, node: u64) -> Option<()> {
        let mut retry = FAREWELL_RETRY;
        let Leg { mut hop, .. } = loop {
            sleep(retry.fail_with_jitter(rand::random())).await;
            match self.attempt(node, MoveReason::BrokenHop, None).await {
                Ok(leg) => break leg,
                Err(Failure::Final(error)) if is_refusal(&error) => return None,
                Err(_) => {}
            }
        };
        hop.write_all(&reset_frame(SessionCode::PeerGone)).await.ok()?;
        hop.shutdown().await.ok()?;
        timeout(STARTED_TIMEOUT, tokio::io::copy_buf(&mut hop, &mut tokio::io::sink())).await.ok()?.ok().map(drop)
    }

    /// Asks one broker to continue the session.
    async fn attempt(&self, from: u64, reason: MoveReason, avoid: Option<u64>) -> Result<Leg, Failure> {
        let resume = Resume { reason: reason.into(), from, ..self.resume.clone() };
        let wish = Wish { resume: Some(resume), ..self.wish.clone() };
        let turn = self.client.0.turns.take(attempt::lane(&self.client, &wish.host, wish.port)).await;
        let Joined { node, session, opened, mut hop, .. } = attempt::attempt(&self.client, &wish, avoid).await?;
        drop(turn);
        let failed = || Failure::Retry(node, Error::TimedOut(wish.host.clone()));
        self.is_switching.store(true, Ordering::Relaxed);
        let switching = async {
            write_frame(&mut hop, &Frame::Resume { session, secret: self.secret }).await.ok()?;
            let mut hop = Hop::new(hop, session, self.client.contact(node));
            hop.started().await.ok().map(|()| hop)
        };
        let hop = timeout(STARTED_TIMEOUT, switching).await;
        self.is_switching.store(false, Ordering::Relaxed);
        let hop = hop.ok().flatten().ok_or_else(failed)?;
        *self.missing.lock() = None;
        debug!(from, to = node, ?reason, "session moved");
        Ok(Leg { hop, node, hold: Duration::from_millis(opened.hold_ms), since_ms: boot_ms() })
    }
}

/// What has happened to this machine since a time that kills hops without a word.
fn upheaval(since_ms: u64, contact: Contact) -> Option<MoveReason> {
    let has_moved = contact.new_address_ms > since_ms;
    (contact.woke_ms > since_ms).then_some(MoveReason::WokeUp).or(has_moved.then_some(MoveReason::AddressChanged))
}

async fn changed(contact: &mut watch::Receiver<Contact>) {
    if contact.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Returns true if asking again would change nothing.
fn is_refusal(error: &Error) -> bool {
    match error {
        Error::Session { code, .. } => *code == SessionCode::NotHeld,
        Error::Reauthenticate | Error::Upgrade => true,
        denied => denied.exit_code() == 1,
    }
}

fn in_words(refusal: &Error) -> String {
    match refusal {
        Error::NoSuchName { .. } => "access ended".to_owned(),
        Error::Session { .. } => "the connector has already closed the session".to_owned(),
        other => other.to_string(),
    }
}
