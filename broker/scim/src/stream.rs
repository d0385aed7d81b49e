//! Responses that are written while they are sent: a group may contain every user, and a list many such groups.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use std::{mem, vec};

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_domain::State as Applied;
use selvedge_domain::rows::{Group, Members, User};
use selvedge_domain::state::IndexKey;
use serde_json::Value;
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::attributes::Resource;
use super::error::Error;
use super::resource::{Projection, Take, group_json, member, user_json};
use super::scim_type;

/// Bytes written at a time.
const CHUNK_BYTES: usize = 64 << 10;
/// How long a chunk waits for the client. The state that the response is written from stays in memory until the end.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A user or group.
pub(super) enum Row {
    User(User),
    Group(Group),
}

/// Writes resources one after another.
pub(super) struct Writer {
    state: Arc<Applied>,
    base: String,
    projection: Projection,
    rows: vec::IntoIter<Row>,
    is_first: bool,
    /// Remaining members of the group that is being written.
    members: Option<Rest>,
    buffer: Vec<u8>,
    /// Text after the last resource.
    end: &'static [u8],
}

/// Members that have not been written yet.
struct Rest {
    numbers: vec::IntoIter<u32>,
    is_first: bool,
    take: Take,
}

impl Writer {
    /// Writes one resource.
    pub(super) fn one(state: Arc<Applied>, base: String, projection: Projection, row: Row) -> Self {
        let rows = vec![row].into_iter();
        Self { state, base, projection, rows, is_first: true, members: None, buffer: Vec::new(), end: b"" }
    }

    /// Writes one page of a list with `total` entries.
    pub(super) fn list(
        state: Arc<Applied>,
        base: String,
        projection: Projection,
        rows: Vec<Row>,
        total: usize,
        start: usize,
    ) -> Self {
        let head = format!(
            "{{\"schemas\":[\"urn:ietf:params:scim:api:messages:2.0:ListResponse\"],\"totalResults\":{total},\
             \"startIndex\":{start},\"itemsPerPage\":{},\"Resources\":[",
            rows.len()
        );
        let (rows, buffer) = (rows.into_iter(), head.into_bytes());
        Self { state, base, projection, rows, is_first: true, members: None, buffer, end: b"]}" }
    }

    /// The next chunk; none at the end.
    fn chunk(&mut self) -> Option<Bytes> {
        while self.buffer.len() < CHUNK_BYTES && self.step() {}
        let chunk = mem::take(&mut self.buffer);
        (!chunk.is_empty()).then(|| chunk.into())
    }

    fn is_done(&self) -> bool {
        self.members.is_none() && self.rows.len() == 0 && self.end.is_empty()
    }

    /// Writes a resource, a member or the closing text. Returns false if there was nothing left.
    fn step(&mut self) -> bool {
        if let Some(rest) = &mut self.members {
            match rest.numbers.next().map(|number| self.state.find::<User>(IndexKey::Number(number))) {
                Some(Some(user)) => {
                    divide(&mut self.buffer, &mut rest.is_first);
                    let member = rest.take.apply(member(&user, &self.base)).unwrap_or_default();
                    write(&mut self.buffer, &member);
                }
                Some(None) => {}
                None => {
                    self.buffer.extend(b"]}");
                    self.members = None;
                }
            }
            return true;
        }
        match self.rows.next() {
            Some(row) => {
                divide(&mut self.buffer, &mut self.is_first);
                self.begin(&row);
            }
            None if self.end.is_empty() => return false,
            None => self.buffer.extend(mem::take(&mut self.end)),
        }
        true
    }

    fn begin(&mut self, row: &Row) {
        match row {
            Row::User(user) => {
                let user = user_json(&self.state, user, &self.base);
                write(&mut self.buffer, &self.projection.project(user, Resource::User));
            }
            Row::Group(group) => {
                let json = group_json(&self.state, group, &self.base, false);
                write(&mut self.buffer, &self.projection.project(json, Resource::Group));
                let take = self.projection.of("members", Resource::Group);
                if take == Take::Nothing {
                    return;
                }
                // Reopen the object to append the members.
                self.buffer.pop();
                self.buffer.extend(b",\"members\":[");
                let chunks = self.state.rows_under::<Members>(&group.number.to_be_bytes()).collect::<Vec<_>>();
                let numbers: Vec<u32> = chunks.into_iter().flat_map(|chunk| chunk.users).collect();
                self.members = Some(Rest { numbers: numbers.into_iter(), is_first: true, take });
            }
        }
    }
}

fn divide(buffer: &mut Vec<u8>, is_first: &mut bool) {
    if !mem::take(is_first) {
        buffer.push(b',');
    }
}

fn write(buffer: &mut Vec<u8>, value: &Value) {
    serde_json::to_writer(buffer, value).expect("a vector can grow, and all keys are strings");
}

/// A response written on blocking threads, no faster than the client reads it. It keeps the caller's slot.
pub(super) async fn answer(
    status: StatusCode,
    caller: Caller,
    make: impl FnOnce() -> Result<Writer, Error> + Send + 'static,
) -> Result<Response, Error> {
    let begun = tokio::task::spawn_blocking(move || {
        let mut writer = make()?;
        Ok::<_, Error>((writer.chunk().unwrap_or_default(), writer))
    });
    let (first, writer) = begun.await.map_err(|error| Problem::internal(&error))??;
    if writer.is_done() {
        return Ok(scim_type(status, Body::from(first)));
    }
    Ok(scim_type(status, Body::from_stream(parts(first, writer, caller, READ_TIMEOUT))))
}

/// The chunks of a response, followed by an error if it was cut short. `held` is dropped at the end.
fn parts(
    first: Bytes,
    mut writer: Writer,
    held: impl Send + 'static,
    timeout: Duration,
) -> impl Stream<Item = Result<Bytes, RecvError>> {
    let (sender, receiver) = mpsc::channel(1);
    let (done, is_done) = oneshot::channel();
    selvedge_proto::spawn(async move {
        let _held = held;
        let mut next = Some(first);
        while let Some(part) = next {
            match tokio::time::timeout(timeout, sender.send(part)).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return,
                Err(_) => return tracing::info!("aborted a response: the client stopped reading"),
            }
            let written = tokio::task::spawn_blocking(move || (writer.chunk(), writer)).await;
            (next, writer) = match written {
                Ok(written) => written,
                Err(error) => return tracing::error!(%error, "aborted a response"),
            };
        }
        let _ = done.send(());
    });
    let end = stream::once(is_done).filter_map(|end| ready(end.err().map(Err)));
    ReceiverStream::new(receiver).map(Ok).chain(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_stops_reading_is_cut_off_and_releases_everything() {
        let long = |n: usize| Row::User(User { user_name: n.to_string().repeat(CHUNK_BYTES), ..User::default() });
        for (wait, is_whole) in [(Duration::ZERO, true), (Duration::from_millis(200), false)] {
            let rows = (0..9).map(long).collect();
            let mut writer = Writer::list(Arc::default(), String::new(), Projection::new(None, None), rows, 9, 1);
            let first = writer.chunk().unwrap();
            let held = Arc::new(());
            let timeout = if is_whole { READ_TIMEOUT } else { Duration::from_millis(10) };
            let parts = parts(first, writer, Arc::clone(&held), timeout);
            tokio::time::sleep(wait).await;
            assert_eq!(Arc::strong_count(&held), 1 + usize::from(is_whole));
            let read: Vec<_> = parts.collect().await;
            assert_eq!(read.iter().all(Result::is_ok), is_whole);
            assert!(read.len() >= if is_whole { 9 } else { 2 });
            assert_eq!(Arc::strong_count(&held), 1);
        }
    }
}
