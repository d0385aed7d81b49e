//! Writes the records that earlier boots of this broker owe because they were killed: ends of sessions, and changes
//! that were committed but not yet recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use selvedge_cluster::{Cluster, Error, Frame};
use selvedge_domain::event::{Envelope, Event};
use selvedge_domain::rows::{Directory, EnrolKey, Token};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};
use selvedge_storage::audit::StreamId;

use super::{About, AdminChange, Log, Record, SessionLost};

/// A boot whose records span more than this has already written what earlier boots owed.
const SETTLED_MS: u64 = 5 * 60_000;
/// Longest time between a change's commit and its record; the two timestamps come from different brokers.
const UNDER_WAY_MS: u64 = 60_000;
/// Retry interval while events are still being fetched from another broker.
const FETCH_RETRY: Duration = Duration::from_secs(5);

/// Contents of the streams of earlier boots, as far back as records may be missing.
#[derive(Default)]
pub struct Left {
    /// Sessions without a close record, with the stream that holds their open record.
    open: BTreeMap<String, (StreamId, About)>,
    /// Sessions already recorded as lost.
    lost: BTreeSet<String>,
    /// Positions of the changes that have a record.
    recorded: BTreeSet<Id>,
    /// Every change before this time has a record.
    since_ms: u64,
}

impl Left {
    /// Writes the records that earlier boots owe. Call this once this boot is registered in the cluster's log: later
    /// changes are recorded as they are made. There may be much to read, so nothing should wait for it.
    pub async fn make_up(cluster: &Cluster, log: Log) {
        let scan = log.clone();
        let Ok(mut left) = tokio::task::spawn_blocking(move || Self::read(&scan)).await else { return };
        left.record_sessions(&log);
        left.record_changes(cluster, &log).await;
    }

    /// Reads the streams of earlier boots on this disk, newest first. Blocks.
    fn read(log: &Log) -> Self {
        let own = log.stream();
        let mut left = Self::default();
        let mut streams = selvedge_storage::audit::streams(log.journal().root()).unwrap_or_default();
        streams.retain(|stream| stream.broker == own.broker && stream.boot < own.boot);
        streams.sort();
        for stream in streams.into_iter().rev() {
            if let Some((first_ms, last_ms)) = left.take(log, stream)
                && last_ms.saturating_sub(first_ms) > SETTLED_MS
            {
                left.since_ms = last_ms - UNDER_WAY_MS;
                break;
            }
        }
        left
    }

    /// Reads a stream; returns the times of its first and last records.
    fn take(&mut self, log: &Log, stream: StreamId) -> Option<(u64, u64)> {
        let mut span: Option<(u64, u64)> = None;
        let mut open = BTreeMap::new();
        let mut reader = log.journal().reader_of_kept(stream, 1).ok()?;
        while let Ok(Some(stored)) = reader.read_next() {
            span = Some((span.map_or(stored.time_ms, |(first_ms, _)| first_ms), stored.time_ms));
            match serde_json::from_slice(stored.body()) {
                Ok(Record::SessionOpen(record)) => drop(open.insert(record.session, record.about)),
                Ok(Record::SessionClose(record)) => drop(open.remove(&record.session)),
                Ok(Record::SessionLost(record)) => drop(self.lost.insert(record.session)),
                Ok(Record::AdminChange(record)) => self.recorded.extend(record.position),
                _ => {}
            }
        }
        let open = open.into_iter().filter(|(session, _)| !self.lost.contains(session));
        self.open.extend(open.map(|(session, about)| (session, (stream, about))));
        span
    }

    /// Writes a `session.lost` record for each session without an end.
    fn record_sessions(&mut self, log: &Log) {
        for (session, (stream, about)) in std::mem::take(&mut self.open) {
            let lost = SessionLost { session, about: Some(about), stream: stream.to_string() };
            if let Err(error) = log.append(&Record::SessionLost(Box::new(lost))) {
                tracing::warn!(%error, "cannot record a lost session");
            }
        }
    }

    /// Writes the missing record of each change that was requested through this broker.
    async fn record_changes(self, cluster: &Cluster, log: &Log) {
        let mut from = cluster.first_event_since(self.since_ms).await;
        while matches!(from, Err(Error::Elsewhere { .. })) {
            tokio::time::sleep(FETCH_RETRY).await;
            from = cluster.first_event_since(self.since_ms).await;
        }
        let recorded = match from {
            Ok(from) => self.record_from(from, cluster, log).await,
            Err(error) => Err(error),
        };
        if let Err(error) = recorded {
            tracing::warn!(%error, "some changes from earlier boots may have no audit record");
        }
    }

    async fn record_from(&self, from: Id, cluster: &Cluster, log: &Log) -> Result<(), Error> {
        let mut frames = pin!(cluster.events(from));
        let mut events = Vec::new();
        while let Some(frame) = frames.next().await {
            let Frame::Events { position, events: more, last } = frame? else { return Ok(()) };
            events.extend(more);
            if !last {
                continue;
            }
            let command = std::mem::take(&mut events);
            if registers(&command, log.stream()) {
                return Ok(());
            }
            if !self.recorded.contains(&position)
                && let Some(change) = change(&command, position, cluster.node(), &cluster.state())
            {
                tracing::info!(%position, actor = change.actor, "recording a change from an earlier boot");
                // `append` logs its own failures.
                let _ = log.append(&Record::AdminChange(change));
            }
        }
        Ok(())
    }
}

/// Returns true if a command registers this boot.
fn registers(command: &[Envelope], own: StreamId) -> bool {
    command.iter().any(|envelope| match &envelope.event {
        Some(Event::ClientPut(client)) => (client.node, client.boot) == (own.broker, own.boot),
        _ => false,
    })
}

/// The record of a command, if an external caller requested it through the broker `node`.
fn change(command: &[Envelope], position: Id, node: u64, state: &State) -> Option<AdminChange> {
    let first = command.first().filter(|first| first.proposer == node)?;
    let id = first.actor_id.unwrap_or_default();
    let actor_name = match first.actor.as_str() {
        "token" => state.by_id::<Token>(id).map(|token| token.name),
        "directory" => state.by_id::<Directory>(id).map(|directory| directory.name),
        "enrolment" => state.by_id::<EnrolKey>(id).map(|key| key.name),
        // Brokers' own commands are not recorded here.
        _ => return None,
    };
    let (action, target) = deed(command);
    Some(AdminChange {
        actor: format!("{}/{id}", first.actor),
        actor_name: actor_name.unwrap_or_default(),
        action,
        target,
        outcome: "done".to_owned(),
        position: Some(position),
        source: String::new(),
        changes: Vec::new(),
    })
}

/// The action and its target. Revocations are named as in the API, because a restore reads these records; anything else
/// is described by the names of its events.
fn deed(command: &[Envelope]) -> (String, String) {
    let events = || command.iter().filter_map(|envelope| envelope.event.as_ref());
    let revoked = events().find_map(|event| match event {
        Event::UserPut(row) if !row.active => Some(("user.disable", format!("user/{}", row.id()))),
        Event::Deleted(row) if row.table == Table::User as u32 => {
            Some(("user.delete", format!("user/{}", row.id.unwrap_or_default())))
        }
        event => event.enrolled().filter(|row| row.revoked).map(|row| ("revoke", row.subject.to_string())),
    });
    if let Some((action, target)) = revoked {
        return (action.to_owned(), target);
    }
    let names: BTreeSet<&str> = events().map(Event::name).collect();
    (names.into_iter().collect::<Vec<_>>().join(" "), String::new())
}

#[cfg(test)]
mod tests {
    use selvedge_domain::rows::{Agent, Gateway, Portal};

    use super::*;

    #[test]
    fn the_revocation_of_any_machine_is_named_so_that_a_restore_finds_it() {
        let id = Some(Id::new(1, 5));
        for (event, target) in [
            (Event::GatewayPut(Gateway { id, revoked: true, ..Gateway::default() }), "gateway/1-5"),
            (Event::AgentPut(Agent { id, revoked: true, ..Agent::default() }), "agent/1-5"),
            (Event::PortalPut(Portal { id, revoked: true, ..Portal::default() }), "portal/1-5"),
        ] {
            let command = [Envelope { event: Some(event), ..Envelope::default() }];
            assert_eq!(deed(&command), ("revoke".to_owned(), target.to_owned()));
        }
    }
}
