//! The event log as newline-delimited JSON.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use selvedge_api::events::{Bookmark, EventLine, SnapshotLine};
use selvedge_api::problem::{Resume, StreamEnd};
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::{Problem, names};
use selvedge_cluster::{Error, Frame};
use selvedge_domain::event::MembersChanged;
use selvedge_domain::rows::{Group, Members, User};
use selvedge_domain::{Envelope, Event, Id, Permission, audit};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use utoipa::IntoParams;

use crate::Context;

/// Lines queued for a slow client.
const LINES_QUEUED_MAX: usize = 64;
/// A client that reads nothing for this long is disconnected; the last line says where to resume.
const READER_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check that the client may still read.
const CALLER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Added or removed members of one event whose names are looked up: a group may contain everybody.
const NAMED_MEMBERS_MAX: usize = 100;

/// Where to start, and whether to continue.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Watch {
    /// First event: a sequence number, or `epoch-seq`; by default the oldest event that is kept.
    from: Option<String>,
    /// Keep the response open and send new events as they happen.
    #[serde(default)]
    follow: bool,
}

/// Returns events, one JSON object per line, and a bookmark whenever the reader has caught up.
///
/// Each line is an `Event`, a `Bookmark` or a `StreamEnd`, which is the last line of a stream that cannot continue.
#[utoipa::path(get, path = "/api/v1/events", tag = "log", params(Watch),
    responses((status = 200, description = "newline-delimited JSON", content_type = "application/x-ndjson"),
        (status = 410, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn watch(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
    Params(watch): Params<Watch>,
) -> Result<Response, Problem> {
    let position = state.position();
    let from = match watch.from.as_deref() {
        None => Id::new(position.epoch, state.meta().journal_compacted + 1),
        Some(text) => match (text.parse::<Id>(), text.parse::<u64>()) {
            (Ok(id), _) => id,
            (_, Ok(seq)) => Id::new(position.epoch, seq),
            _ => return Err(Problem::invalid("`from` must be a sequence number or `epoch-seq`")),
        },
    };
    if from.epoch != position.epoch {
        return Err(Error::Reset { position }.into());
    }
    let last_line = (!watch.follow).then(|| bookmark(&state));
    let mut frames = Box::pin(context.cluster.events(from));
    // Reading the first frame now lets a failure set the response status.
    let first = if from.seq <= position.seq { frames.next().await.transpose()? } else { None };
    let reader = (context.clone(), caller.clone());
    lines(&context, &caller, move |sender| async move {
        let (context, caller) = reader;
        let mut resume = from;
        let mut frames = futures::stream::iter(first.map(Ok)).chain(frames);
        loop {
            if let Some(line) = &last_line
                && resume > position
            {
                // A reader who is ahead of this broker must not be sent back.
                let is_ahead = resume.seq - 1 > position.seq;
                return if is_ahead || sender.send(line).await { None } else { Some(too_slow(resume)) };
            }
            let Some(frame) = frames.next().await else { return Some(stopping()) };
            match frame {
                Ok(Frame::Events { events, position, last }) => {
                    if let Some(end) = ended(&context, &caller) {
                        return Some(end);
                    }
                    let state = context.cluster.state();
                    for event in events {
                        if !sender.send(line_with_names(&state, event)).await {
                            return Some(too_slow(resume));
                        }
                    }
                    if last {
                        resume = Id::new(position.epoch, position.seq + 1);
                    }
                }
                Ok(Frame::Bookmark { position, state_hash, journal_hash }) => {
                    let line = Bookmark {
                        bookmark: position,
                        state_hash: hex::encode(state_hash),
                        journal_hash: hex::encode(journal_hash),
                    };
                    if !sender.send(line).await {
                        return Some(too_slow(resume));
                    }
                }
                Err(error) => {
                    let resume = match &error {
                        Error::Slow { resume } => Some(*resume),
                        Error::Elsewhere { .. } => Some(resume),
                        _ => None,
                    };
                    return Some(end(&error.into(), resume));
                }
            }
        }
    })
}

/// Returns all users, groups and memberships at one position, from which a reader can follow the events.
///
/// Each line is a `SnapshotLine`. The last is a `Bookmark` with the position, or a `StreamEnd` if the snapshot is
/// incomplete.
#[utoipa::path(get, operation_id = "event_snapshot", path = "/api/v1/events/snapshot", tag = "log",
    responses((status = 200, description = "newline-delimited JSON", content_type = "application/x-ndjson")))]
pub(crate) async fn snapshot(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
) -> Result<Response, Problem> {
    lines(&context, &caller, move |sender| async move {
        let slow = || end(&Problem::unavailable("slow", "the client read too slowly; request a new snapshot"), None);
        for event in people_as_events(&state) {
            if !sender.send(SnapshotLine { event: event.name().to_owned(), row: audit::json::row(&event) }).await {
                return Some(slow());
            }
        }
        (!sender.send(bookmark(&state)).await).then(slow)
    })
}

/// Events that would create the users, groups and memberships of a state.
fn people_as_events(state: &selvedge_domain::State) -> impl Iterator<Item = Event> {
    let groups = state.rows::<Group>().flat_map(move |mut group| {
        let id = group.id;
        let chunks = Vec::from_iter(state.rows_under::<Members>(&group.number.to_be_bytes()));
        let members = chunks.into_iter().map(move |chunk| {
            let mut change = MembersChanged { group: id, added: chunk.users, ..MembersChanged::default() };
            change.resolve_ids(state);
            Event::MembersChanged(change)
        });
        if group.is_local && group.is_kept {
            // Its events have no list either.
            group.users.clear();
        }
        std::iter::once(Event::GroupPut(group)).chain(members)
    });
    state.rows::<User>().map(Event::UserPut).chain(groups)
}

fn bookmark(state: &selvedge_domain::State) -> Bookmark {
    Bookmark {
        bookmark: state.position(),
        state_hash: hex::encode(state.state_hash()),
        journal_hash: hex::encode(state.meta().journal_hash),
    }
}

fn too_slow(resume: Id) -> StreamEnd {
    end(&Error::Slow { resume }.into(), Some(resume))
}

fn stopping() -> StreamEnd {
    end(&Problem::unavailable("stopping", "this broker is shutting down"), None)
}

/// The last line of a stream that cannot continue.
fn end(problem: &Problem, resume: Option<Id>) -> StreamEnd {
    let resume = resume.map(|id| Resume::Event(id).into());
    StreamEnd { error: problem.detail.clone(), code: problem.code.to_owned(), resume }
}

/// The last line for a client whose credential is no longer valid; none while it is.
pub(crate) fn ended(context: &Context, caller: &Caller) -> Option<StreamEnd> {
    if caller.is_root() {
        return None;
    }
    let state = context.cluster.state();
    let void = caller.credential.actor(&state).as_ref() != Some(&caller.actor);
    let may_read = match state.scope_of(&caller.actor, Permission::Read) {
        Ok(None) => true,
        // A stream is filtered by the scope that it began with.
        Ok(Some(now)) => {
            caller.scope.as_ref().is_some_and(|then| then.delegations.iter().all(|it| now.delegations.contains(it)))
        }
        Err(_) => false,
    };
    if !void && !may_read {
        return Some(end(&Problem::forbidden("your role or delegation no longer permits reading this stream"), None));
    }
    void.then(|| end(&selvedge_broker_context::auth::invalid_credential(&state, &caller.credential), None))
}

/// Waits until the client may no longer read, and returns the last line to send.
async fn until_ended(context: Arc<Context>, caller: Caller) -> StreamEnd {
    let (mut states, mut look) = (context.cluster.subscribe(), tokio::time::interval(CALLER_CHECK_INTERVAL));
    let mut stale = false;
    loop {
        tokio::select! {
            _ = look.tick() => {
                // A broker without contact to the cluster does not learn of revocations. A short lapse is tolerated.
                let open = context.cluster.lease().open() || caller.is_root();
                if !open && std::mem::replace(&mut stale, !open) {
                    let detail = "this broker has lost contact with the cluster; try another broker";
                    return end(&Problem::unavailable("stale", detail), None);
                }
                stale = !open;
            }
            changed = states.changed() => if changed.is_err() {
                return stopping();
            },
            () = context.stopping.cancelled() => return stopping(),
        }
        if let Some(end) = ended(&context, &caller) {
            return end;
        }
    }
}

/// Sends the lines of a response.
pub(crate) struct Lines(mpsc::Sender<Bytes>);

impl Lines {
    /// Sends one line. Returns false if the client has disconnected or is too slow.
    pub async fn send(&self, object: impl Serialize) -> bool {
        self.0.send_timeout(line(&object), READER_TIMEOUT).await.is_ok()
    }
}

fn line(object: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_string(object).expect("lines are structs of JSON values");
    line.push('\n');
    line.into()
}

/// A response of lines that `produce` sends, for as long as the caller may read them. The value that `produce` returns
/// is the last line. At most `FOLLOWERS_MAX` such responses run at once.
pub(crate) fn lines<P, F>(context: &Arc<Context>, caller: &Caller, produce: P) -> Result<Response, Problem>
where
    P: FnOnce(Lines) -> F,
    F: Future<Output = Option<StreamEnd>> + Send + 'static,
{
    // Leads must not crowd out the streams that save revocations for a restore.
    if caller.scope.is_some() && context.followers.available_permits() <= crate::FOLLOWERS_MAX / 2 {
        return Err(Problem::too_many(5));
    }
    let place = context.followers.clone().try_acquire_owned().map_err(|_| Problem::too_many(5))?;
    let (sender, receiver) = mpsc::channel(LINES_QUEUED_MAX);
    // Separate from the queue, which is full if the client is too slow.
    let (last, was_last) = oneshot::channel();
    let gone = sender.clone();
    let produced = produce(Lines(sender));
    let ended = until_ended(context.clone(), caller.clone());
    selvedge_proto::spawn(async move {
        let _place = place;
        let end = tokio::select! {
            biased;
            () = gone.closed() => None,
            end = ended => Some(end),
            end = produced => end,
        };
        if let Some(end) = end {
            // The client may already have disconnected.
            let _ = last.send(line(&end));
        }
    });
    let last = futures::stream::once(was_last).filter_map(|line| std::future::ready(line.ok()));
    let body = Body::from_stream(ReceiverStream::new(receiver).chain(last).map(Ok::<_, std::convert::Infallible>));
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

fn line_with_names(state: &selvedge_domain::State, mut envelope: Envelope) -> EventLine {
    if let Some(Event::MembersChanged(change)) = &mut envelope.event {
        change.resolve_ids(state);
    }
    let line = line_of(&envelope);
    let mut named = json!(line);
    for list in ["/row/added_ids", "/row/removed_ids"] {
        if let Some(Value::Array(ids)) = named.pointer_mut(list) {
            ids.truncate(NAMED_MEMBERS_MAX);
        }
    }
    EventLine { names: names::of(state, &named), ..line }
}

/// An event with its ID, time, proposer and actor.
fn line_of(envelope: &Envelope) -> EventLine {
    let event = envelope.event.as_ref();
    EventLine {
        id: envelope.id,
        time_ms: envelope.time_ms,
        proposer: envelope.proposer.to_string(),
        actor: match envelope.actor_id {
            Some(actor) => format!("{}/{actor}", envelope.actor),
            None => envelope.actor.clone(),
        },
        last: envelope.last,
        event: event.map_or("unknown", Event::name).to_owned(),
        row: event.map_or(Value::Null, audit::json::row),
        names: Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::evidence::saved;
    use selvedge_domain::state::Table;
    use selvedge_domain::{event, rows};

    use super::*;

    #[test]
    fn a_restore_reads_every_event_that_takes_access_away() {
        let id = Some(Id::new(1, 7));
        let read = |event| {
            let line = json!(line_of(&Envelope { id, event: Some(event), ..Default::default() }));
            serde_json::from_value::<saved::SavedEvent>(line).unwrap().row().unwrap().unwrap()
        };
        for event in [
            Event::WorkloadPut(rows::Workload { id, revoked: true, ..Default::default() }),
            Event::ConnectorPut(rows::Connector { id, revoked: true, ..Default::default() }),
            Event::GatewayPut(rows::Gateway { id, revoked: true, ..Default::default() }),
            Event::AgentPut(rows::Agent { id, revoked: true, ..Default::default() }),
            Event::PortalPut(rows::Portal { id, revoked: true, ..Default::default() }),
        ] {
            assert!(matches!(read(event), saved::SavedRow::Enrolled(_, row) if row.revoked));
        }
        let device = Event::DevicePut(rows::Device { id, disabled: true, ..Default::default() });
        assert!(matches!(read(device), saved::SavedRow::Enrolled(_, row) if row.disabled));
        let user = Event::UserPut(rows::User { id, disabled: true, ..Default::default() });
        assert!(matches!(read(user), saved::SavedRow::User(row) if row.disabled));
        let deleted = Event::Deleted(event::Deleted { id, table: Table::User as u32, ..Default::default() });
        assert!(matches!(read(deleted), saved::SavedRow::Deleted(row) if row.table == "user" && row.id == id));
        let left = Event::MembersChanged(event::MembersChanged { group: id, removed: vec![2], ..Default::default() });
        assert!(matches!(read(left), saved::SavedRow::Members(row) if row.removed == [2]));
    }

    #[test]
    fn hashes_of_secrets_are_not_shown() {
        let secret = vec![0xab; 32];
        let events = [
            Event::TokenPut(rows::Token { secret_sha256: secret.clone(), ..Default::default() }),
            Event::DirectoryPut(rows::Directory { token_sha256: secret.clone(), ..Default::default() }),
            Event::EnrolKeyPut(rows::EnrolKey { secret_sha256: secret.clone(), ..Default::default() }),
            Event::ClusterPut(rows::Cluster { knock_secret: secret, ..Default::default() }),
        ];
        for event in events {
            let text = json!(line_of(&Envelope { event: Some(event), ..Default::default() })).to_string();
            assert!(text.contains("***") && !text.contains("abab") && !text.contains("171"), "{text}");
        }
    }
}
