//! Keeps a resumable session on a working hop: notices when its hop is dead or should be left, and gets another.
//!
//! A hop is given up only once the next one works, so a session that cannot move is no worse off than before.

pub mod mover;

use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use selvedge_link::clock::boot_ms;
use selvedge_link::resume::{self, Carrier, Gate, Over, Stream};
use selvedge_link::seldom::seldom;
use selvedge_proto::control::{MoveReason, Opened, Resume};
use selvedge_proto::frame::{Frame, SessionCode, write_frame};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::attempt::{self, Failure, First, Joined};
use super::hop::Hop;
use super::reopen::Reopen;
use super::source::Wish;
use super::{Client, Error, spares};
use mover::{Mover, PATIENCE_MS, Step};

/// Time limit for the connector's answer on a new hop.
const STARTED_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the keeper's explanation of a session that has failed, which says more than a refusal.
const EXPLANATION_TIMEOUT: Duration = Duration::from_millis(200);
const HOLD_OVER: &str = "the connection to the broker or connector was lost, and the reconnect grace period expired";

struct Session {
    client: Client,
    wish: Wish,
    id: u128,
    resume: Resume,
    secret: [u8; 32],
    carrier: Carrier,
}

/// A hop, its broker, and how long the connector waits for the next one.
struct Leg {
    hop: Hop,
    node: u64,
    hold_ms: u64,
    /// The address that the broker was told, if the client speaks for another caller.
    source: Option<IpAddr>,
    /// Its broker has admitted it without a lease.
    is_offline: bool,
}

/// An input for the [`Mover`].
enum Event {
    Silent,
    Joined(Box<Joined>, Option<IpAddr>),
    Moved(Box<Leg>),
    Failed(Option<u64>),
    Refused(String),
}

/// Carries a session in the background, beginning with this hop.
pub(super) fn begin(
    client: &Client,
    wish: Wish,
    opened: &Opened,
    secret: [u8; 32],
    node: u64,
    mut hop: Hop,
    sent_early: &[u8],
) -> Stream {
    let (stream, carrier) = resume::pair(Gate::Open);
    stream.begin_with(sent_early);
    let id = hop.session;
    let mut session = Session { client: client.clone(), wish, id, resume: resume_of(opened), secret, carrier };
    let mut reopen = Some(Reopen::new(opened, &mut hop));
    let source = client.1;
    let mut leg = Leg { hop, node, hold_ms: opened.hold_ms, source, is_offline: opened.offline };
    client.0.carriers.spawn(async move {
        while let Err(reason) = session.run(leg, &mut reopen).await {
            let reopened = match reopen.take() {
                Some(reopen) => Box::pin(reopen.run(&session.client, &session.wish)).await,
                None => None,
            };
            let Some(First { opened, secret, node, hop }) = reopened else {
                return Box::pin(session.fail(id, reason)).await;
            };
            session.client.0.given_up.replace(id, hop.session);
            session.id = hop.session;
            session.resume = resume_of(&opened);
            session.secret = secret;
            leg = Leg { hop, node, hold_ms: opened.hold_ms, source, is_offline: opened.offline };
        }
    });
    stream
}

fn resume_of(opened: &Opened) -> Resume {
    let (session, connector) = (opened.session.clone(), opened.connector.clone());
    Resume { session, connector, started_ms: opened.started_ms, ..Resume::default() }
}

impl Client {
    /// Returns true if any session has lost its path since this time, and found no other at once. A pool should then prefer a new
    /// session to an idle one, which may be waiting for its connector.
    pub fn has_stalled_since(&self, since: Instant) -> bool {
        self.0.last_stall.lock().is_some_and(|at| at >= since)
    }
}

impl Session {
    /// **Errors** why the session cannot go on, in words for the user.
    /// `reopen` is cleared by the first move, which proves that the session has started.
    async fn run(&self, mut leg: Leg, reopen: &mut Option<Reopen>) -> Result<(), String> {
        let shutdown = &self.client.0.shutdown;
        loop {
            let Leg { mut hop, node, hold_ms, source, is_offline } = leg;
            let stopping = async {
                shutdown.cancelled().await;
                self.carrier.reset(self.client.stop_code());
                std::future::pending().await
            };
            let broken = CancellationToken::new();
            let mut leaving = Box::pin(self.leave(node, hold_ms, is_offline, &broken));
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
                    *reopen = None;
                    continue;
                }
                () = self.client.moved_from(source) => std::io::Error::other("the caller has a new address"),
                () = stopping => return Ok(()),
            };
            drop(hop);
            debug!(%error, node, "hop broken");
            broken.cancel();
            leg = shutdown.run_until_cancelled(leaving).await.ok_or("the client has stopped")??;
            *reopen = None;
        }
    }

    /// Drives the current leg's [`Mover`], and returns the next leg.
    async fn leave(
        &self,
        node: u64,
        hold_ms: u64,
        is_offline: bool,
        broken: &CancellationToken,
    ) -> Result<Leg, String> {
        let mut contacts = self.client.contact(node);
        let mut mover = Mover::new(node, hold_ms, *contacts.borrow(), boot_ms());
        // Boxed, so that a session takes this memory only while it moves.
        let mut attempt = None;
        let mut watcher = Some(self.watch(false));
        let mut is_paused = false;
        let mut is_first_attempt = false;
        let mut refusal = String::new();
        loop {
            let mut contact = *contacts.borrow_and_update();
            contact.is_lease_ending &= !is_offline;
            let now_ms = boot_ms();
            let is_broken = broken.is_cancelled();
            if is_broken {
                mover.hop_broken(contact, now_ms);
            }
            let until_ms = loop {
                match mover.step(contact, self.carrier.heard_ms(), now_ms) {
                    Step::Ping => self.carrier.ping(),
                    Step::Attempt(reason, avoid) => attempt = Some(self.ask(node, reason, avoid).boxed()),
                    Step::Abandon => attempt = None,
                    Step::Refused => return Err(refusal),
                    Step::HoldOver => return Err(HOLD_OVER.to_owned()),
                    Step::Wait(until_ms) => break until_ms,
                }
            };
            if is_paused != mover.is_paused() || !is_paused && watcher.is_none() {
                is_paused = mover.is_paused();
                is_first_attempt = is_paused;
                watcher = Some(self.watch(is_paused));
            }
            let wait = Duration::from_millis(until_ms.map_or(0, |until_ms| until_ms.saturating_sub(now_ms)));
            let event = tokio::select! {
                biased;
                () = broken.cancelled(), if !is_broken => continue,
                event = outcome(&mut watcher) => event,
                event = outcome(&mut attempt) => event,
                Ok(()) = contacts.changed() => continue,
                () = sleep(wait), if until_ms.is_some() => continue,
            };
            match event {
                Event::Silent => mover.hop_silent(boot_ms()),
                Event::Joined(joined, source) => {
                    mover.switching();
                    attempt = Some(self.switch(*joined, source).boxed());
                }
                Event::Moved(leg) => {
                    debug!(from = node, to = leg.node, "session moved");
                    return Ok(*leg);
                }
                Event::Failed(at) => {
                    mover.failed(at, rand::random(), boot_ms());
                    if std::mem::take(&mut is_first_attempt) {
                        *self.client.0.last_stall.lock() = Some(Instant::now());
                    }
                }
                Event::Refused(reason) => {
                    mover.refused(boot_ms());
                    refusal = reason;
                }
            }
        }
    }

    /// Waits for a working hop to fall silent, or for the keeper to end a paused session.
    fn watch(&self, is_paused: bool) -> BoxFuture<'_, Event> {
        if !is_paused {
            return self.carrier.silence(Duration::from_millis(PATIENCE_MS)).map(|()| Event::Silent).boxed();
        }
        Box::pin(async move {
            match self.client.told_ending(self.id).await {
                Some(reason) => Event::Refused(reason),
                None => std::future::pending().await,
            }
        })
    }

    /// Asks one broker to continue the session.
    async fn ask(&self, from: u64, reason: MoveReason, avoid: Option<u64>) -> Event {
        let resume = Resume { reason: reason.into(), from, ..self.resume.clone() };
        let mut wish = Wish { resume: Some(resume), ..self.wish.clone() };
        let source = self.client.current_source();
        if let Some(address) = source {
            wish.source = address.to_string();
        }
        let _turn = self.client.0.moves.take(attempt::lane(&self.client, &wish.host, wish.port)).await;
        match attempt::attempt(&self.client, &wish, avoid).await {
            Ok(joined) => Event::Joined(Box::new(joined), source),
            Err(Failure::Retry(node, _)) => Event::Failed(Some(node)),
            Err(Failure::Final(error)) if is_refusal(&error) => Event::Refused(in_words(&error)),
            Err(Failure::Final(_)) => Event::Failed(None),
        }
    }

    /// Asks the connector to take a new hop.
    async fn switch(&self, joined: Joined, source: Option<IpAddr>) -> Event {
        let Joined { node, session, opened, mut hop, .. } = joined;
        let switching = async {
            write_frame(&mut hop, &Frame::Resume { session, secret: self.secret }).await.ok()?;
            let mut hop = Hop::new(hop, session, self.client.contact(node));
            hop.started().await.ok().map(|()| hop)
        };
        match timeout(STARTED_TIMEOUT, switching).await {
            Ok(Some(hop)) => {
                Event::Moved(Box::new(Leg { hop, node, hold_ms: opened.hold_ms, source, is_offline: opened.offline }))
            }
            _ => Event::Failed(Some(node)),
        }
    }

    /// Resets the program's connection, and leaves the reason under the ID that its front end knows.
    async fn fail(&self, id: u128, reason: String) {
        debug!(reason, "session not resumed");
        self.carrier.fail(&reason);
        let explained = timeout(EXPLANATION_TIMEOUT, self.client.told_ending(self.id)).await;
        self.client.0.given_up.put(id, explained.ok().flatten().unwrap_or(reason));
    }
}

/// Waits for the work in a slot, and empties it. Never returns for an empty slot. Cancel safe.
async fn outcome(slot: &mut Option<BoxFuture<'_, Event>>) -> Event {
    let Some(work) = slot.as_mut() else { return std::future::pending().await };
    let event = work.await;
    *slot = None;
    event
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
