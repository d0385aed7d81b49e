//! What a write asks for. Read from the request itself, because the ones that matter most are refused before any handler.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::Request;
use axum::http::Method;
use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::Mutex;
use selvedge_broker_context::input::json;
use selvedge_domain::provisioning::MEMBERS_MAX;
use selvedge_domain::rows::{FailedRequest, Group, ScimAction, User};
use selvedge_domain::{Id, State};
use serde_json::Value;

use crate::attributes::Resource;
use crate::patch::{self, GroupChange};
use crate::resource::{group_fields, member, members};
use crate::{BASE, BODY_BYTES_MAX};

/// How long the body of a request that has been refused may take to arrive.
const REST_WAIT: Duration = Duration::from_secs(1);

/// A request that writes a user or group.
pub(super) struct Attempt {
    action: ScimAction,
    is_patch: bool,
    /// The part of the path that should be an ID.
    target: String,
    body: Arc<Mutex<Recording>>,
}

/// A body, and the parts that have been read from it.
struct Recording {
    rest: Option<BodyDataStream>,
    read: Vec<Bytes>,
}

impl Attempt {
    /// Begins to keep a copy of the body; none if the request writes no user or group.
    pub(super) fn of(request: &mut Request) -> Option<Self> {
        let path = request.uri().path().strip_prefix(BASE)?.trim_start_matches('/');
        let (kind, target) = path.split_once('/').unwrap_or((path, ""));
        let action = match (kind, request.method()) {
            _ if target == ".search" => return None,
            ("Users", &Method::POST) => ScimAction::CreateUser,
            ("Users", &Method::PUT | &Method::PATCH) => ScimAction::ChangeUser,
            ("Users", &Method::DELETE) => ScimAction::DeleteUser,
            ("Groups", &Method::POST) => ScimAction::CreateGroup,
            ("Groups", &Method::PUT | &Method::PATCH) => ScimAction::ChangeGroup,
            ("Groups", &Method::DELETE) => ScimAction::DeleteGroup,
            _ => return None,
        };
        let body = Arc::new(Mutex::new(Recording { rest: None, read: Vec::new() }));
        let attempt = Self { action, is_patch: request.method() == Method::PATCH, target: target.to_owned(), body };
        // A larger one is refused by its length.
        if request.body().size_hint().lower() <= BODY_BYTES_MAX as u64 {
            attempt.body.lock().rest = Some(std::mem::replace(request.body_mut(), attempt.reader()).into_data_stream());
        }
        Some(attempt)
    }

    /// Completes a failure with what was asked for, as far as the request can be understood.
    pub(super) async fn describe(
        self,
        state: Arc<State>,
        directory: Id,
        failure: FailedRequest,
    ) -> Option<FailedRequest> {
        // Without all of it, the failure only says less.
        let _ = tokio::time::timeout(REST_WAIT, axum::body::to_bytes(self.reader(), patch::USER_BYTES_MAX)).await;
        // A group can be large. This fails only while the broker stops.
        tokio::task::spawn_blocking(move || self.parse(&state, directory, failure)).await.ok()
    }

    fn reader(&self) -> Body {
        let body = self.body.clone();
        Body::from_stream(futures::stream::poll_fn(move |context| {
            let mut body = body.lock();
            let polled = body.rest.as_mut().map_or(Poll::Ready(None), |rest| rest.poll_next_unpin(context));
            match &polled {
                Poll::Ready(Some(Ok(part))) => body.read.push(part.clone()),
                Poll::Ready(_) => body.rest = None,
                Poll::Pending => {}
            }
            polled
        }))
    }

    fn parse(self, state: &State, directory: Id, mut failure: FailedRequest) -> FailedRequest {
        let bytes = Bytes::from(self.body.lock().read.concat());
        let body: Value = json(&bytes).unwrap_or_default();
        let text = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
        failure.target = self.target.parse().ok();
        let user =
            failure.target.and_then(|id| state.by_id::<User>(id)).filter(|user| user.directory == Some(directory));
        let group = failure.target.and_then(|id| state.group_without_users(id));
        let group = group.filter(|group| group.directory == Some(directory));
        failure.name = match (self.action, user, &group) {
            (ScimAction::CreateUser, ..) => text("userName"),
            (ScimAction::CreateGroup, ..) => text("displayName"),
            (_, Some(user), _) => user.user_name,
            (_, _, Some(group)) => group.display_name.clone(),
            _ if failure.target.is_none() => self.target,
            _ => String::new(),
        };
        failure.set_action(self.action);
        match (self.action, group) {
            (ScimAction::ChangeUser, _) if patch::disables(&body) => failure.set_action(ScimAction::DisableUser),
            (ScimAction::ChangeGroup, Some(group)) => {
                let change = member_change(state, &group, body, self.is_patch).unwrap_or_default();
                failure.added = change.add.into_iter().take(MEMBERS_MAX).collect();
                failure.removed = change.remove.into_iter().take(MEMBERS_MAX).collect();
            }
            _ => {}
        }
        failure
    }
}

/// The members that a request adds and removes.
fn member_change(state: &State, group: &Group, body: Value, is_patch: bool) -> Option<GroupChange> {
    let mut change = if is_patch {
        let present = || members(state, group).map(|user| (user.id(), member(&user, ""))).collect();
        patch::group_change(&patch::parse(body, Resource::Group).ok()?.operations, present).ok()?
    } else {
        GroupChange { members: Some(group_fields(body).ok()?.members.into_iter().collect()), ..GroupChange::default() }
    };
    if let Some(wanted) = change.members.take() {
        let present = BTreeSet::from_iter(members(state, group).map(|user| user.id()));
        let joining = Vec::from_iter(wanted.difference(&present).filter(|id| !change.remove.contains(id)));
        change.remove.extend(present.difference(&wanted).filter(|id| !change.add.contains(id)));
        change.add.extend(joining);
    }
    Some(change)
}
