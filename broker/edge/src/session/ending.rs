//! How a session ended: for the audit record, and in words for its user.
//!
//! A broker sees only that a connection closed or was reset. If the connector is still there, it knows more, and says so
//! on its control stream.
//!
//! **Invariant:** the words contain no more than the policy discloses: whatever ended access is just "access ended".

use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::clock::boot_ms;
use selvedge_proto::control::Cut;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::frame::SessionCode;

use crate::Edge;
use crate::registry::ends::End;
use crate::registry::leg::Fate;
use crate::registry::sessions::Session;
use crate::splice::{Closed, Why};

/// How long a broken session waits for its connector to report the cause.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How a session ended.
pub(crate) struct Ending {
    /// For records: the name of a [`SessionCode`] or of a [`Why`].
    pub(crate) why: &'static str,
    code: SessionCode,
    /// For the user; empty if the session ended as expected.
    reason: String,
}

impl Ending {
    fn expected(why: &'static str) -> Self {
        Self { why, code: SessionCode::Unspecified, reason: String::new() }
    }

    fn for_code(code: SessionCode, reason: impl Into<String>) -> Self {
        Self { why: code.as_str(), code, reason: reason.into() }
    }

    /// Tells the client that opened the session, on its current control stream.
    pub(crate) fn tell(&self, edge: &Edge, end: &End, session: &Session) {
        // Gateways and portals have nobody to show the words to.
        if !self.reason.is_empty()
            && session.caller.behind.is_none()
            && session.caller.visiting.is_none()
            && let Some(end) = edge.ends.current(end).filter(|end| end.has_room())
        {
            self.send(&end, session);
        }
    }

    /// The same for a resumable session, whose presenter would otherwise try to resume it.
    pub(crate) fn tell_presenter(&self, edge: &Edge, session: &Session) {
        let peer = &session.caller.peer;
        let is_own = |end: &&Arc<End>| {
            end.kind() != selvedge_proto::identity::Kind::Workload || end.peer.spki_sha256 == peer.spki_sha256
        };
        for end in edge.ends.of(&peer.id).iter().filter(is_own).filter(|end| !self.reason.is_empty() && end.has_room())
        {
            self.send(end, session);
        }
    }

    fn send(&self, end: &End, session: &Session) {
        let session = session.id.to_be_bytes().to_vec();
        end.send(Out::Cut(Cut { session, code: self.code as u32, reason: self.reason.clone(), ..Cut::default() }));
    }

    fn connector_gone() -> Self {
        let reason = "the application's connector went offline".to_owned();
        Self { why: Why::ConnectorFailed.as_str(), code: SessionCode::PeerGone, reason }
    }
}

/// Finds out how a carried session ended. The session must still be in the indexes. `limits_ms` are the segment's idle
/// and absolute timeouts.
pub(crate) async fn of(edge: &Edge, session: &Arc<Session>, closed: &Closed, limits_ms: (u64, u64)) -> Ending {
    match (closed.why, session.cut_code(), session.reported()) {
        (Why::Cut, Some(code), _) => Ending::for_code(code, cut_reason(edge, session, code, limits_ms)),
        (_, None, Some(code)) => Ending::for_code(code, ""),
        (Why::Ended, ..) => Ending::expected(Why::Ended.as_str()),
        (why, ..) => match report(edge, session).await {
            Report::Gone => Ending::connector_gone(),
            Report::Ended(SessionCode::Unspecified) => Ending::expected(Why::Ended.as_str()),
            // The connector's TLS session broke off: the client left without closing it.
            Report::Ended(SessionCode::PeerGone) if closed.client_ended || why == Why::ClientFailed => {
                Ending::expected(Why::ClientFailed.as_str())
            }
            Report::Ended(SessionCode::PeerGone) | Report::Nothing => Ending {
                why: why.as_str(),
                code: SessionCode::PeerGone,
                reason: "the connection to the application was lost".to_owned(),
            },
            // Connectors know only the idle timeout.
            Report::Ended(SessionCode::Expired) => Ending::for_code(SessionCode::Expired, idle_reason(limits_ms.0)),
            Report::Ended(code) => Ending::for_code(code, code_reason(code)),
        },
    }
}

/// How a resumable session has ended; `None` if it goes on without this broker.
pub(crate) fn of_resumable(edge: &Edge, session: &Session, limits_ms: (u64, u64)) -> Option<Ending> {
    Some(match (session.cut_code(), session.leg.fate.get()) {
        (_, Some(Fate::Left)) | (Some(SessionCode::Drained), None) => return None,
        (Some(SessionCode::NotHeld), _) => Ending::connector_gone(),
        (Some(code), _) if code != SessionCode::Drained => {
            Ending::for_code(code, cut_reason(edge, session, code, limits_ms))
        }
        (_, Some(Fate::Ended(SessionCode::Unspecified))) => Ending::expected(Why::Ended.as_str()),
        (_, Some(Fate::Ended(SessionCode::PeerGone))) => Ending::expected(Why::ClientFailed.as_str()),
        (_, Some(Fate::Ended(SessionCode::Expired)))
            if limits_ms.0 > 0 || session.endpoint.transport == selvedge_domain::rows::Transport::Udp =>
        {
            Ending::for_code(SessionCode::Expired, idle_reason(limits_ms.0))
        }
        (_, Some(Fate::Ended(code))) => Ending::for_code(*code, code_reason(*code)),
        (_, Some(Fate::Unknown) | None) => {
            session.reported().map_or_else(Ending::connector_gone, |code| Ending::for_code(code, ""))
        }
    })
}

/// What a connector reports about the end of a session.
enum Report {
    Ended(SessionCode),
    /// The connector has left the cluster, or lost its connection to it.
    Gone,
    Nothing,
}

async fn report(edge: &Edge, session: &Session) -> Report {
    let Some(connector) = session.connector() else { return Report::Nothing };
    let end = edge.ends.connector(connector);
    let detached = async {
        match &end {
            Some(end) => end.closed.cancelled().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        code = session.ended.wait() => return Report::Ended(*code),
        () = detached => {}
        () = session.cut.cancelled() => {}
        () = tokio::time::sleep(REPORT_TIMEOUT) => {}
    }
    // A connector that has only reconnected is still there.
    let back = edge.ends.connector(connector).is_some_and(|end| !end.closed.is_cancelled());
    if back || (end.is_none() && edge.routing.via(connector).is_some()) { Report::Nothing } else { Report::Gone }
}

fn cut_reason(edge: &Edge, session: &Session, code: SessionCode, (idle_ms, absolute_ms): (u64, u64)) -> String {
    if let Some((_, remedy)) = session.lacking() {
        return format!("this device no longer passes the application's posture check: {remedy}");
    }
    if code != SessionCode::Expired {
        return code_reason(code).to_owned();
    }
    let age_ms = session.started.elapsed().as_millis() as u64;
    let quiet_ms = boot_ms().saturating_sub(session.counters.active_at_ms());
    if absolute_ms > 0 && age_ms >= absolute_ms {
        format!("open for {} (the application's session time limit)", in_words(absolute_ms))
    } else if idle_ms > 0 && quiet_ms >= idle_ms {
        idle_reason(idle_ms)
    } else if session.caller.good_until_ms(&edge.ground.state()) <= edge.ground.now_ms() {
        "your sign-in has ended; sign in again".to_owned()
    } else {
        ACCESS_ENDED.to_owned()
    }
}

fn idle_reason(idle_ms: u64) -> String {
    if idle_ms == 0 {
        return "idle for 2 minutes (the default idle timeout of UDP)".to_owned();
    }
    format!("idle for {} (the application's idle timeout)", in_words(idle_ms))
}

const ACCESS_ENDED: &str = "access ended";

fn code_reason(code: SessionCode) -> &'static str {
    match code {
        SessionCode::AppRefused => "the application's port is closed",
        SessionCode::AppReset => selvedge_proto::frame::APP_RESET_TEXT,
        SessionCode::PeerGone => "the application's connector is not responding",
        SessionCode::ConnectorDraining => "the application's connector was stopped; connect again",
        SessionCode::NotAllowed => "the connector's `allow` list no longer permits the application",
        SessionCode::ClosedByAdmin => "closed by an administrator",
        SessionCode::HoldOver => "the session was not resumed within the reconnect grace period",
        SessionCode::Drained => "the broker is shutting down; connect again",
        SessionCode::LeaseOver => "the broker lost contact with the cluster; connect again",
        SessionCode::HopTimeout
        | SessionCode::HandshakeFailed
        | SessionCode::NoSpare
        | SessionCode::StartMismatch
        | SessionCode::WrongPeer
        | SessionCode::ProtocolError
        | SessionCode::Internal => "the session failed; connect again",
        _ => ACCESS_ENDED,
    }
}

/// Formats a duration in its largest whole unit.
fn in_words(ms: u64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let Some((unit_ms, unit)) = units.into_iter().find(|(unit_ms, _)| ms >= *unit_ms && ms.is_multiple_of(*unit_ms))
    else {
        return format!("{ms} ms");
    };
    let count = ms / unit_ms;
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_given_in_their_largest_whole_unit() {
        let given = [60_000, 900_000, 90_000, 28_800_000, 172_800_000, 1_500].map(in_words);
        assert_eq!(given, ["1 minute", "15 minutes", "90 seconds", "8 hours", "2 days", "1500 ms"]);
    }

    #[test]
    fn a_revoked_and_a_forbidden_session_end_with_the_same_words() {
        assert_eq!(code_reason(SessionCode::Revoked), code_reason(SessionCode::PolicyChanged));
        assert_eq!(code_reason(SessionCode::Revoked), "access ended");
        assert_ne!(code_reason(SessionCode::HopTimeout), "access ended", "a session that was only late");
    }
}
