//! Passes resumable sessions to the connector's next process, where they begin paused.
//!
//! **Invariants:** a session is saved only after the control streams have ended, so no broker has a confirmation for a cut
//! that the next process would not know. Application sockets stay set to reset on close, so losing them anywhere on the way
//! never looks like a clean end.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use selvedge_link::resume::{self, Carrier};
use selvedge_link::service::Handover;
use selvedge_proto::frame::SessionCode;
use socket2::Socket;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::app::{self, App};
use super::held::{self, Held, Live};
use super::reports::Ending;
use super::{Entry, Role, session, session_id};

/// Raise this for any change, also to the nested snapshots, that another build would misread.
const VERSION: u32 = 1;

/// Why sessions cannot be taken over.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the state has version {0}, and this build reads version {VERSION}")]
    Version(u32),
    #[error("the state belongs to `{0}`")]
    OtherConnector(String),
    #[error("the state is malformed")]
    Malformed,
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Clone, PartialEq, prost::Message)]
struct State {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// SPIFFE ID.
    #[prost(string, tag = "2")]
    connector: String,
    #[prost(message, repeated, tag = "3")]
    sessions: Vec<Session>,
    #[prost(message, repeated, tag = "4")]
    ended: Vec<Ended>,
    #[prost(message, repeated, tag = "5")]
    unstarted: Vec<Unstarted>,
    #[prost(message, repeated, tag = "6")]
    brokers: Vec<Broker>,
}

/// The IP addresses that the allow list protects for one advertised address.
#[derive(Clone, PartialEq, prost::Message)]
struct Broker {
    #[prost(string, tag = "1")]
    advertised: String,
    #[prost(string, repeated, tag = "2")]
    addresses: Vec<String>,
}

/// For brokers that have missed the report of a session's end.
#[derive(Clone, PartialEq, prost::Message)]
struct Ended {
    #[prost(bytes = "vec", tag = "1")]
    session: Vec<u8>,
    #[prost(message, required, tag = "2")]
    ending: Ending,
}

/// A session or spare hop whose caller may send its first bytes again.
#[derive(Clone, PartialEq, prost::Message)]
struct Unstarted {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    presenter: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Session {
    #[prost(message, optional, tag = "1")]
    held: Option<held::Snapshot>,
    /// Instead of the fields below: it has ended with this `SessionCode`, and no broker has been told.
    #[prost(int32, optional, tag = "2")]
    ended: Option<i32>,
    #[prost(message, required, tag = "3")]
    stream: selvedge_proto::resume::Snapshot,
    #[prost(message, required, tag = "4")]
    app: app::Snapshot,
    /// How many of the handover's sockets it has, after those of the sessions before it.
    #[prost(uint32, tag = "5")]
    sockets: u32,
    /// When payload last moved, on the boot clock.
    #[prost(uint64, tag = "6")]
    used_ms: u64,
    /// For the allow list. A socket whose connection has ended no longer knows its peer.
    #[prost(string, optional, tag = "7")]
    address: Option<String>,
    #[prost(bool, tag = "8")]
    is_internet: bool,
}

/// Collects the sessions for the next process.
#[derive(Default)]
pub(super) struct Successor {
    /// Cancelled once the next process reports the ends of sessions, because the control streams are about to close.
    pub(super) reports: CancellationToken,
    passed: Mutex<(Vec<Session>, Vec<Socket>)>,
}

impl Successor {
    /// **Errors** why the session ends instead.
    pub(super) fn pass_session(
        &self,
        entry: &Entry,
        held: &Held,
        app: App,
        carrier: &Carrier,
    ) -> Result<(), SessionCode> {
        let stream = carrier.snapshot().ok_or(SessionCode::PeerGone)?;
        let (app, sockets) = app.into_snapshot().map_err(|error| {
            warn!(%error, "cannot hand a session over: resetting it");
            SessionCode::ConnectorDraining
        })?;
        let session = Session {
            held: held.snapshot(),
            ended: None,
            stream,
            app,
            sockets: sockets.len() as u32,
            used_ms: carrier.used_ms(),
            address: entry.address.get().map(ToString::to_string),
            is_internet: entry.is_internet.load(std::sync::atomic::Ordering::Acquire),
        };
        let mut passed = self.passed.lock();
        passed.0.push(session);
        passed.1.extend(sockets);
        Ok(())
    }

    pub(super) fn pass_ending(&self, held: &Held, code: SessionCode) {
        let session = Session { held: held.snapshot(), ended: Some(code as i32), ..Session::default() };
        self.passed.lock().0.push(session);
    }
}

/// Interrupts all sessions, and returns their state and sockets. The control streams must have ended.
pub(super) async fn collect(role: &Role) -> Handover {
    let entries = role.entries();
    entries.iter().for_each(|entry| entry.cut.cancel());
    role.await_ends(entries).await;
    let (sessions, sockets) = std::mem::take(&mut *role.successor.passed.lock());
    info!(sessions = sessions.len(), "handing sessions over");
    let ended = role.endings.all().into_iter();
    let unstarted = role.spares.close_all().into_iter();
    let known = role.brokers.load_full();
    let brokers = known.iter().map(|(advertised, addresses)| Broker {
        advertised: advertised.clone(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
    });
    let state = State {
        version: VERSION,
        connector: role.end.spiffe.to_string(),
        sessions,
        brokers: brokers.collect(),
        ended: ended.map(|(session, ending)| Ended { session: session.to_be_bytes().to_vec(), ending }).collect(),
        unstarted: unstarted.map(|(id, presenter)| Unstarted { id, presenter: presenter.to_string() }).collect(),
    };
    Handover { state: state.encode_to_vec(), sockets }
}

/// Continues the previous process's sessions. Must come before any broker is answered.
pub(super) fn take_over(role: &Arc<Role>, Handover { state, sockets }: Handover) -> Result<(), Error> {
    let State { version, connector, sessions, ended, unstarted, brokers } =
        State::decode(&state[..]).map_err(|_| Error::Malformed)?;
    if version != VERSION {
        return Err(Error::Version(version));
    }
    if connector != role.end.spiffe.to_string() {
        return Err(Error::OtherConnector(connector));
    }
    if sessions.iter().map(|session| session.sockets as usize).sum::<usize>() != sockets.len() {
        return Err(Error::Malformed);
    }
    let mut known = BTreeMap::new();
    for Broker { advertised, addresses } in brokers {
        let addresses: Result<Vec<IpAddr>, _> = addresses.iter().map(|address| address.parse()).collect();
        known.insert(advertised, addresses.map_err(|_| Error::Malformed)?);
    }
    role.brokers.store(Arc::new(known));
    for Ended { session, ending } in ended {
        role.endings.remember(session_id(&session).ok_or(Error::Malformed)?, ending);
    }
    for Unstarted { id, presenter } in unstarted {
        // Barred, since its caller may have been told already that it will never start.
        role.spares.unstarted.note(&presenter.parse().map_err(|_| Error::Malformed)?, id).cancel();
    }
    info!(sessions = sessions.len(), "taking sessions over");
    let mut sockets = sockets.into_iter();
    for session in sessions {
        let own = sockets.by_ref().take(session.sockets as usize).collect();
        if let Err(error) = restore(role.clone(), session, own) {
            warn!(%error, "cannot take a session over: resetting it");
        }
    }
    role.cut_disallowed();
    Ok(())
}

fn restore(role: Arc<Role>, saved: Session, sockets: Vec<Socket>) -> Result<(), Error> {
    let (held, arrivals) = saved.held.and_then(Held::restore).ok_or(Error::Malformed)?;
    if let Some(code) = saved.ended.map(SessionCode::from_wire) {
        held.custody.lock().cut_for(code);
        let entry = role.enter(held.session, Some(held.clone())).ok_or(Error::Malformed)?;
        selvedge_proto::spawn(async move { session::finish(&role, &entry, &held, Some(code)).await });
        return Ok(());
    }
    let address = saved.address.and_then(|address| address.parse().ok()).ok_or(Error::Malformed)?;
    let (stream, carrier) = resume::restore(saved.stream, saved.used_ms).ok_or(Error::Malformed)?;
    let live = Live { app: App::restore(saved.app, sockets)?, stream, carrier, arrivals };
    let entry = role.enter(held.session, Some(held.clone())).ok_or(Error::Malformed)?;
    entry.is_internet.store(saved.is_internet, std::sync::atomic::Ordering::Release);
    entry.address.get_or_init(|| address);
    selvedge_proto::spawn(async move {
        let code = held::run(&role, &entry, &held, live, None).await;
        session::finish(&role, &entry, &held, code).await;
    });
    Ok(())
}
