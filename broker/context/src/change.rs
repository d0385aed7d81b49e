//! Changes: proposed once per `Idempotency-Key`, recorded in the audit journal and, with `Prefer: enforced`, awaited
//! until every broker enforces them.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use selvedge_api::change::{ChangedInfo, EnforcedInfo, OpenConnector, OpenInfo, ReceiptInfo};
use selvedge_broker_audit::{AdminChange, Change, clipped};
use selvedge_cluster::{Done, Enforced, ProposeError};
use selvedge_domain::revoking::revokes;
use selvedge_domain::{Asker, Body, Id, State};
use serde::Serialize;

use super::agent_receipts;
use super::auth::Caller;
use super::input::BodyDigest;
use super::problem::rejected_code;
use super::read::POSITION_HEADER;
use super::receipts::how_name;
use crate::{BrokerContext, Problem};

/// Longest `Idempotency-Key`, in characters.
pub(crate) const IDEMPOTENCY_KEY_CHARS_MAX: usize = 255;
/// How long `Prefer: enforced` waits by default.
pub(crate) const ENFORCED_WAIT_DEFAULT: Duration = Duration::from_secs(30);
/// Longest time that `Prefer: enforced` waits.
pub(crate) const ENFORCED_WAIT_MAX: Duration = Duration::from_secs(120);
/// Time limit for getting the newest state.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);

/// Request headers that affect how a change is made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// `Idempotency-Key`.
    pub idempotency_key: Option<String>,
    /// `Prefer: enforced, wait=N`.
    pub enforced: Option<Duration>,
    /// Action to derive the key from, if audit records may name the same request differently.
    keyed_as: Option<&'static str>,
    body: BodyDigest,
}

impl<S: Send + Sync> FromRequestParts<S> for Wanted {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Self::of(parts)
    }
}

impl Wanted {
    /// Reads the headers. Ignores unknown preferences, as RFC 7240 requires.
    pub fn of(parts: &Parts) -> Result<Self, Problem> {
        let headers = &parts.headers;
        let mut wanted = Self { body: parts.extensions.get().cloned().unwrap_or_default(), ..Self::default() };
        if let Some(key) = headers.get("idempotency-key") {
            let key = key.to_str().ok().filter(|key| !key.is_empty() && key.len() <= IDEMPOTENCY_KEY_CHARS_MAX);
            let key = key.ok_or_else(|| Problem::malformed("`Idempotency-Key` must have 1 to 255 ASCII characters"))?;
            wanted.idempotency_key = Some(key.to_owned());
        }
        let (mut enforced, mut wait) = (false, ENFORCED_WAIT_DEFAULT);
        for value in headers.get_all("prefer") {
            for preference in value.to_str().unwrap_or_default().split([',', ';']).map(str::trim) {
                if preference.eq_ignore_ascii_case("enforced") {
                    enforced = true;
                } else if let Some(("wait", seconds)) = preference.split_once('=')
                    && let Ok(seconds) = seconds.trim_matches('"').parse()
                {
                    wait = Duration::from_secs(seconds).min(ENFORCED_WAIT_MAX);
                }
            }
        }
        wanted.enforced = enforced.then_some(wait);
        Ok(wanted)
    }

    /// The same request for one attempt of a read-modify-write loop. Each later attempt has its own key, and a retry of
    /// the request derives the same ones.
    pub fn of_attempt(&self, action: &'static str, attempt: usize) -> Self {
        let key = self.idempotency_key.clone();
        let key = if attempt == 0 { key } else { key.map(|key| format!("{key}\n{attempt}")) };
        Self { idempotency_key: key, enforced: self.enforced, keyed_as: Some(action), body: self.body.clone() }
    }

    /// Hash that identifies the change. It covers the caller, action, target and body, so that a key reused for a
    /// different change never reports that change as done.
    pub fn key_of(&self, caller: &Caller, action: &str, target: &str) -> Option<[u8; 32]> {
        let key = self.idempotency_key.as_ref()?;
        let action = self.keyed_as.unwrap_or(action);
        let text = format!("{}\n{action}\n{key}\n{target}", caller.label());
        let body = self.body.get();
        Some(selvedge_domain::sha256(&[text.as_bytes(), body.map_or(&[][..], |digest| digest)]))
    }
}

/// A committed change, and where it is enforced.
pub struct Changed {
    /// The log's reply.
    pub done: Done,
    enforced: Option<Enforced>,
    /// Names of the agents that do not enforce it yet.
    open_agents: Vec<String>,
    open_connectors: Vec<OpenConnector>,
}

impl Changed {
    /// A state that includes the change.
    ///
    /// **Errors** 504 if this broker has not received the change from the leader.
    pub fn state(&self, context: &BrokerContext) -> Result<Arc<State>, Problem> {
        let is_recent = |state: &Arc<State>| {
            state.position() >= self.done.position || selvedge_cluster::planted::is("scim-answers-from-old-state")
        };
        let state = Some(context.cluster.state()).filter(is_recent);
        let detail = "this broker is not receiving the replicated log: check the result on another broker".to_owned();
        state.ok_or_else(|| Problem { detail, ..ProposeError::Unknown.into() })
    }
}

impl Changed {
    /// The part of the response that describes the change's position and enforcement.
    pub fn info(&self, context: &BrokerContext) -> ChangedInfo {
        let state = context.cluster.state();
        let name = |node| state.broker(node).map(|broker| broker.name).unwrap_or_default();
        let enforced = self.enforced.as_ref().map(|enforced| EnforcedInfo {
            complete: self.is_complete(),
            open_connectors: self.open_connectors.clone(),
            open_agents: self.open_agents.clone(),
            receipts: enforced
                .receipts
                .iter()
                .map(|receipt| ReceiptInfo {
                    broker: receipt.node.to_string(),
                    name: name(receipt.node),
                    how: how_name(receipt.how).to_owned(),
                    at_ms: receipt.at_ms,
                })
                .collect(),
            open: enforced
                .open
                .iter()
                .map(|(node, until_ms)| OpenInfo { broker: node.to_string(), name: name(*node), until_ms: *until_ms })
                .collect(),
        });
        ChangedInfo { position: self.done.position, enforced }
    }

    /// Sets the response headers for the position and for whether the preference was met.
    pub fn mark(&self, response: &mut Response) {
        let headers = response.headers_mut();
        if let Ok(position) = HeaderValue::from_str(&self.done.position.to_string()) {
            headers.insert(POSITION_HEADER, position);
        }
        if let Some(enforced) = &self.enforced {
            if self.is_complete() {
                headers.insert("preference-applied", HeaderValue::from_static("enforced"));
            }
            let open: Vec<_> =
                enforced.open.iter().map(|(node, until_ms)| format!("{node};until={until_ms}")).collect();
            if let Ok(open) = HeaderValue::from_str(&open.join(", "))
                && !open.is_empty()
            {
                headers.insert("selvedge-enforcement-open", open);
            }
        }
    }

    fn is_complete(&self) -> bool {
        self.enforced.as_ref().is_some_and(|it| it.complete)
            && self.open_agents.is_empty()
            && self.open_connectors.is_empty()
    }

    /// Creates a response with a body.
    pub fn answer(&self, status: StatusCode, body: impl Serialize) -> Response {
        let mut response = (status, Json(body)).into_response();
        self.mark(&mut response);
        response
    }
}

/// Who requested a change, for its audit record.
pub struct By<'a> {
    /// The credential: `token/1-2`.
    pub actor: &'a str,
    /// Its name.
    pub name: &'a str,
    /// The caller's address.
    pub source: &'a str,
}

impl By<'_> {
    fn describe(&self, action: &str, target: &str) -> AdminChange {
        AdminChange {
            actor: self.actor.to_owned(),
            actor_name: clipped(self.name),
            action: action.to_owned(),
            target: clipped(target),
            source: self.source.to_owned(),
            ..AdminChange::default()
        }
    }
}

impl BrokerContext {
    /// The state to base a change on: it includes everything that any broker has answered before.
    pub async fn newest(&self) -> Result<Arc<State>, Problem> {
        Ok(self.cluster.linearizable(CONFIRM_WAIT).await?)
    }

    /// Proposes a caller's change, records it and, if requested, waits until it is enforced.
    pub async fn change(
        self: &Arc<Self>,
        caller: &Caller,
        wanted: &Wanted,
        action: &str,
        target: &str,
        body: Body,
    ) -> Result<Changed, Problem> {
        caller.need_quorum()?;
        // A change must get its audit record even if the caller disconnects.
        let (context, caller, wanted) = (self.clone(), caller.clone(), wanted.clone());
        let (action, target) = (action.to_owned(), target.to_owned());
        let task =
            selvedge_proto::spawn(async move { context.change_whole(&caller, &wanted, &action, &target, body).await });
        task.await.map_err(|error| Problem::internal(&error))?
    }

    async fn change_whole(
        self: &Arc<Self>,
        caller: &Caller,
        wanted: &Wanted,
        action: &str,
        target: &str,
        body: Body,
    ) -> Result<Changed, Problem> {
        let before = self.cluster.state();
        let result = self.propose_checked(caller.asker(), body, wanted.key_of(caller, action, target)).await;
        let (actor, source) = (caller.label(), caller.source.to_string());
        let by = By { actor: &actor, name: &caller.name, source: &source };
        // The SCIM server records a failed request itself: once, and with the reason that the directory gets.
        let is_recorded = result.is_ok() || caller.directory.is_none();
        let revokes = is_recorded && self.write_record(by.describe(action, target), &before, &result).await;
        let done = result?;
        let Some(wait) = wanted.enforced else {
            if revokes {
                self.record_receipts_later(done.clone());
            }
            return Ok(Changed { done, enforced: None, open_agents: Vec::new(), open_connectors: Vec::new() });
        };
        let deadline = tokio::time::Instant::now() + wait;
        let (enforced, open_connectors) = self.record_receipts(&done, wait).await;
        let open_agents = agent_receipts::open(self, &before, done.position, deadline).await;
        Ok(Changed { done, enforced: Some(enforced), open_agents, open_connectors })
    }

    /// Proposes a change, unless a state with everything committed so far would reject it: such changes must not fill
    /// the log.
    pub async fn propose_checked(
        &self,
        asker: Asker,
        body: Body,
        idempotency: Option<[u8; 32]>,
    ) -> Result<Done, ProposeError> {
        self.cluster.propose_checked(asker, body, idempotency).await
    }

    /// Writes the audit record of a change or an attempt. The change stands even if the record has to be written later.
    /// `before` is the state that the change was made to. If it takes access away, receipts of its enforcement follow.
    pub async fn record(
        self: &Arc<Self>,
        by: By<'_>,
        action: &str,
        target: &str,
        before: &State,
        result: &Result<Done, ProposeError>,
    ) {
        if self.write_record(by.describe(action, target), before, result).await
            && let Ok(done) = result
        {
            self.record_receipts_later(done.clone());
        }
    }

    /// Completes a record with the result, and writes it. Returns true if the change may have taken access away.
    pub(crate) async fn write_record(
        &self,
        record: AdminChange,
        before: &State,
        result: &Result<Done, ProposeError>,
    ) -> bool {
        let (outcome, position) = match result {
            Ok(done) => ("done", Some(done.position)),
            Err(ProposeError::Refused(rejected)) => (rejected_code(rejected.code), None),
            Err(ProposeError::Unknown) => ("unknown", None),
            Err(ProposeError::Busy { .. }) => ("busy", None),
            Err(ProposeError::NoRoom) => ("no_room", None),
            Err(ProposeError::Unavailable) => ("no_leader", None),
        };
        let (changes, revokes) = match result {
            Ok(done) if !done.unchanged => self.effects_of(before, done.position).await,
            _ => (Vec::new(), false),
        };
        let unchanged = result.as_ref().is_ok_and(|done| done.unchanged);
        self.audit
            .note_change(AdminChange { outcome: outcome.to_owned(), position, changes, unchanged, ..record })
            .await;
        revokes
    }

    /// The objects that a command has changed, and whether it may have taken access away.
    async fn effects_of(&self, before: &State, position: Id) -> (Vec<Change>, bool) {
        match self.cluster.events_of(position).await {
            Ok(events) => {
                let (before, after, decider) = (before.clone(), self.cluster.state(), self.decider.clone());
                // A group can have many members.
                let listed = tokio::task::spawn_blocking(move || {
                    let command = Vec::from_iter(&events);
                    // The indexes can take a while, and few changes depend on them.
                    let reads_attributes = || decider.indexes(&after).policies.reads_attributes();
                    let revokes =
                        revokes(&after, &command, false) || (revokes(&after, &command, true) && reads_attributes());
                    (selvedge_domain::audit::changes(Some(&before), &after, &events), revokes)
                });
                // Fails only while the broker stops.
                listed.await.unwrap_or_default()
            }
            Err(error) => {
                tracing::warn!(%position, %error, "the audit record of a change lacks old and new values");
                (Vec::new(), true)
            }
        }
    }

    /// Writes the audit record of a change that is not a log command: of the membership, or of this broker's sessions.
    pub async fn record_direct(&self, caller: &Caller, action: &str, target: &str, outcome: &str) {
        let record = AdminChange {
            actor: caller.label(),
            actor_name: caller.name.clone(),
            action: action.to_owned(),
            target: clipped(target),
            outcome: outcome.to_owned(),
            source: caller.source.to_string(),
            ..AdminChange::default()
        };
        self.audit.note_change(record).await;
    }
}

/// Other attempts get no audit record: callers without valid credentials could repeat them until the journal is full.
pub fn may_have_changed<T>(result: &Result<T, ProposeError>) -> bool {
    matches!(result, Ok(_) | Err(ProposeError::Unknown))
}

#[cfg(test)]
mod tests {
    use selvedge_domain::{Actor, Credential};
    use selvedge_proto::places::Places;

    use super::super::limit::Who;
    use super::*;

    fn wanted(headers: &[(&'static str, &'static str)]) -> Result<Wanted, Problem> {
        let (mut parts, ()) = axum::http::Request::new(()).into_parts();
        for (name, value) in headers {
            parts.headers.append(*name, HeaderValue::from_static(value));
        }
        Wanted::of(&parts)
    }

    #[test]
    fn preferences_are_parsed_as_rfc_7240_specifies() {
        for (value, expected) in [
            ("enforced", Some(30)),
            ("enforced, wait=5", Some(5)),
            ("wait=5, enforced", Some(5)),
            ("respond-async; enforced; wait=\"7\"", Some(7)),
            ("Enforced, wait=99999", Some(120)),
            ("wait=5", None),
            ("return=minimal", None),
        ] {
            assert_eq!(wanted(&[("prefer", value)]).unwrap().enforced, expected.map(Duration::from_secs), "{value}");
        }
        assert_eq!(
            wanted(&[("prefer", "enforced"), ("prefer", "wait=3")]).unwrap().enforced,
            Some(Duration::from_secs(3))
        );
    }

    #[test]
    fn an_idempotency_key_belongs_to_its_caller_and_change() {
        let wanted = wanted(&[("idempotency-key", "k1")]).unwrap();
        let caller = |seq| Caller {
            actor: Actor::token(Id::new(1, seq), 1),
            credential: Credential::new("svt_x"),
            name: String::new(),
            id: Id::new(1, seq),
            directory: None,
            scope: None,
            source: ([127, 0, 0, 1], 1).into(),
            is_cut_off: false,
            _place: Arc::new(Places::default().take(Who::Token(Id::new(1, seq)), 1).unwrap()),
        };
        let key = |seq, action, target| wanted.key_of(&caller(seq), action, target);
        assert_eq!(key(1, "revoke", "device/1-42"), key(1, "revoke", "device/1-42"));
        for other in
            [key(2, "revoke", "device/1-42"), key(1, "revoke", "device/1-43"), key(1, "release", "device/1-42")]
        {
            assert_ne!(key(1, "revoke", "device/1-42"), other);
        }
        let patch = wanted.of_attempt("user.patch", 0);
        assert_eq!(
            patch.key_of(&caller(1), "user.disable", "user/1-9"),
            patch.key_of(&caller(1), "user.patch", "user/1-9"),
            "a retry cannot tell what the first attempt did to the user"
        );
        assert!(super::tests::wanted(&[("idempotency-key", "")]).is_err());
    }
}
