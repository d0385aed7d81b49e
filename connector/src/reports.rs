//! Tells brokers what has become of resumable sessions.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::stream::Link;
use selvedge_proto::control::{CheckSession, SessionReport, SessionState, from_end};
use selvedge_proto::frame::SessionCode;
use tokio::time::{sleep, timeout};

use super::custody::Recorder;
use super::held::Held;
use super::{Role, session_id};

/// Ended sessions that are remembered for brokers that have missed their report.
const ENDINGS_MAX: usize = 32_768;
/// How often a paused session checks that it has a keeper.
const KEEPER_INTERVAL: Duration = Duration::from_millis(500);
/// How long the end of a session waits for a stream to its keeper, which a short session may not have yet.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long it then waits for any broker.
const RECORDER_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The last sessions that have ended, and their order.
#[derive(Default)]
pub(super) struct Endings(Mutex<(HashMap<u128, Ending>, VecDeque<u128>)>);

/// Part of a handover.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Ending {
    #[prost(message, required, tag = "1")]
    recorder: Recorder,
    /// A [`SessionCode`].
    #[prost(uint32, tag = "2")]
    code: u32,
    #[prost(uint64, tag = "3")]
    up_bytes: u64,
    #[prost(uint64, tag = "4")]
    down_bytes: u64,
}

/// The end of a session, before brokers are told.
pub(super) struct Last {
    session: u128,
    report: SessionReport,
    keeper: u64,
    recorder: Recorder,
    voucher: Vec<u8>,
}

impl Endings {
    pub(super) fn add(&self, held: &Held, code: SessionCode) -> Last {
        let (recorder, voucher, keeper) = {
            let custody = held.custody.lock();
            (custody.end(), custody.leg.voucher.clone(), custody.keeper)
        };
        let hop_kept = held.is_hop_kept.load(Ordering::Relaxed);
        let report = SessionReport { code: code as u32, hop_kept, ..held.report(recorder.leg, SessionState::Ended) };
        let (up_bytes, down_bytes) = (report.up_bytes, report.down_bytes);
        self.remember(held.session, Ending { recorder, code: code as u32, up_bytes, down_bytes });
        Last { session: held.session, report, keeper, recorder, voucher }
    }

    /// The first ending of a session counts: a broker may have had it from the previous process.
    pub(super) fn remember(&self, session: u128, ending: Ending) {
        let (endings, order) = &mut *self.0.lock();
        endings.entry(session).or_insert_with(|| {
            order.push_back(session);
            ending
        });
        if order.len() > ENDINGS_MAX {
            order.pop_front().and_then(|oldest| endings.remove(&oldest));
        }
    }

    /// The oldest comes first.
    pub(super) fn all(&self) -> Vec<(u128, Ending)> {
        let (endings, order) = &*self.0.lock();
        order.iter().filter_map(|session| Some((*session, *endings.get(session)?))).collect()
    }
}

/// Answers a broker's question about a session.
pub(super) async fn answer(role: Arc<Role>, link: Arc<Link>, check: CheckSession) {
    let Some(session) = session_id(&check.session) else { return };
    let report = match role.entry(session).and_then(|entry| entry.held) {
        Some(held) => held.report(check.leg, held.check(&check)),
        None => {
            let unknown = SessionReport { session: check.session.clone(), leg: check.leg, ..SessionReport::default() };
            match role.endings.0.lock().0.get_mut(&session) {
                Some(&mut Ending { ref mut recorder, code, up_bytes, down_bytes }) => {
                    let state = recorder.check(&check);
                    SessionReport { state: state.into(), code, up_bytes, down_bytes, ..unknown }
                }
                None => unknown,
            }
        }
    };
    send(&link, SessionReport { node: check.node, ..report }).await;
}

/// Tells a broker, if there is a stream to it.
pub(super) fn tell(role: &Role, node: u64, report: SessionReport) {
    if let Some(link) = role.links.to(node) {
        selvedge_proto::spawn(async move { send(&link, report).await });
    }
}

/// Has a broker list and judge a paused session, and another one if that is gone or drains.
pub(super) async fn stay_listed(role: &Role, held: &Held) -> Infallible {
    let mut told = Weak::new();
    loop {
        let keeper = held.custody.lock().keeper;
        let own = role.links.to(keeper);
        let answering = own.clone().filter(|link| link.is_usable() && !link.is_in_doubt());
        let link = answering.or_else(|| other_keeper(role)).or(own);
        if let Some(link) = link.filter(|link| !Weak::ptr_eq(&told, &Arc::downgrade(link))) {
            told = Arc::downgrade(&link);
            let (left, leg, voucher) = {
                let mut custody = held.custody.lock();
                (custody.entrust(link.broker.node), custody.leg.id, custody.leg.voucher.clone())
            };
            send(&link, SessionReport { voucher, ..held.report(leg, SessionState::Paused) }).await;
            if let Some(keeper) = left {
                tell(role, keeper, held.report(leg, SessionState::Left));
            }
        }
        sleep(KEEPER_INTERVAL).await;
    }
}

/// Has the end of a session recorded.
pub(super) async fn tell_end(role: &Role, Last { session, report, keeper, recorder, voucher }: Last) {
    if recorder.will_ask {
        if recorder.node != keeper {
            tell(role, keeper, SessionReport { state: SessionState::Left.into(), ..report });
        }
        return;
    }
    // The report is sent only once, so not to a broker that may be dead.
    while role.links.to(keeper).is_some_and(|link| link.is_in_doubt()) {
        sleep(KEEPER_INTERVAL).await;
    }
    if let Some(link) = role.links.to(keeper).filter(|link| link.is_usable()) {
        return send(&link, report).await;
    }
    let link = match timeout(KEEPER_TIMEOUT, role.links.pick(|_| role.links.to(keeper))).await {
        Ok(link) => Ok(link),
        Err(_) => timeout(RECORDER_TIMEOUT, role.links.pick(|usable| usable.into_iter().next())).await,
    };
    let Ok(link) = link else { return };
    let is_untold =
        role.endings.0.lock().0.get_mut(&session).is_some_and(|ending| ending.recorder.replace(link.broker.node));
    if is_untold {
        send(&link, SessionReport { voucher, ..report }).await;
    }
}

fn other_keeper(role: &Role) -> Option<Arc<Link>> {
    role.links.usable().into_iter().find(|link| !link.is_in_doubt())
}

async fn send(link: &Link, report: SessionReport) {
    // Fails only if the stream has ended, and the broker asks again on the next one.
    let _ = link.send(from_end::Message::SessionReport(report)).await;
}
