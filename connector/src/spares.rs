//! Hops whose TLS session stands, and that wait for their caller's next session.
//!
//! **Invariant:** nothing is read from a spare before a `Dial` names it. Either a session starts on it, or its caller is told
//! that none ever will.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_link::hop_socket::HopSocket;
use selvedge_link::spare::IdleHop;
use selvedge_link::stream::Link;
use selvedge_proto::control::{Dial, DialAnswer, from_end};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::SpiffeId;
use selvedge_proto::liveness::SPARE_LIFE;

use super::handshake::Secured;
use super::unstarted::Unstarted;
use super::{Role, handshake};

/// Includes closed ones that are remembered.
const SPARES_MAX: usize = 1_024;
/// Long enough for a caller whose broker has hung to ask through another one.
const LIFE: Duration = SPARE_LIFE.saturating_add(Duration::from_secs(30));

#[derive(Default)]
pub(super) struct Spares {
    /// The oldest comes first.
    idle: Mutex<VecDeque<Spare>>,
    /// Also has the spares that have expired or were given up.
    pub(super) unstarted: Unstarted,
}

struct Spare {
    id: u64,
    presenter: SpiffeId,
    /// The ticket that it was opened with.
    ticket: Ticket,
    since: Instant,
    hop: IdleHop<Secured>,
}

impl Spares {
    pub(super) fn has_room(&self) -> bool {
        let mut spares = self.idle.lock();
        while let Some(expired) = spares.pop_front_if(|oldest| oldest.since.elapsed() >= LIFE) {
            self.unstarted.note(&expired.presenter, expired.id);
        }
        if spares.len() >= SPARES_MAX
            && let Some(closed) = spares.iter().position(|spare| !spare.hop.is_open())
            && let Some(closed) = spares.remove(closed)
        {
            self.unstarted.note(&closed.presenter, closed.id);
        }
        spares.len() < SPARES_MAX
    }

    pub(super) fn keep(&self, presenter: SpiffeId, id: u64, ticket: Ticket, hop: Secured) {
        let hop = IdleHop::new(hop, |hop| hop.get_ref().0.tcp(), LIFE);
        self.idle.lock().push_back(Spare { id, presenter, ticket, since: Instant::now(), hop });
    }

    /// Takes a hop for a `Dial`. Before the session starts, it must also [`Spares::claim`] it.
    pub(super) fn take(&self, presenter: &SpiffeId, ticket: &Ticket) -> Option<Secured> {
        self.idle.lock().iter().rfind(|it| (&it.ticket, &it.presenter) == (ticket, presenter))?.hop.take()
    }

    /// Closes all spares, and returns them along with the other sessions that can now never start.
    pub(super) fn close_all(&self) -> Vec<(u64, SpiffeId)> {
        let mut all = self.unstarted.take_all();
        all.extend(self.idle.lock().drain(..).map(|spare| (spare.id, spare.presenter)));
        all
    }

    /// Returns true only once for each spare.
    pub(super) fn claim(&self, presenter: &SpiffeId, id: u64) -> bool {
        let mut spares = self.idle.lock();
        let at = spares.iter().rposition(|it| (it.id, &it.presenter) == (id, presenter));
        at.and_then(|at| spares.remove(at)).is_some()
    }
}

/// A caller gives up a session that has had no response. Returns true if it has not started; one that has on a spare is ended.
pub(super) fn give_up(role: &Role, presenter: &SpiffeId, id: u64) -> bool {
    if role.spares.claim(presenter, id) {
        role.spares.unstarted.note(presenter, id);
    }
    if role.spares.unstarted.bar(presenter, id) {
        return true;
    }
    let sessions = role.sessions.lock();
    if let Some(entry) = sessions.values().find(|it| it.held.as_ref().is_some_and(|held| held.gives_up(presenter, id)))
    {
        entry.cut.cancel();
    }
    false
}

/// Makes a spare of a parked hop.
pub(super) async fn join_ahead(role: Arc<Role>, link: Arc<Link>, dial: Dial) {
    let joined = async {
        let presenter = dial.presenter.parse().ok()?;
        let ticket = Ticket::from_bytes(&dial.ticket)?;
        let hop = role.parked.take(link.broker.node, &ticket)?;
        role.spares.has_room().then_some(())?;
        let hop = handshake::secure(&role, HopSocket::new(hop, Vec::new()), &presenter).await.ok()?;
        role.spares.keep(presenter, dial.hop, ticket, hop);
        Some(SessionCode::Unspecified)
    };
    let code = joined.await.unwrap_or(SessionCode::NoSpare) as u32;
    let answer = DialAnswer { session: dial.session, code, ..DialAnswer::default() };
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::DialAnswer(answer)).await;
}
