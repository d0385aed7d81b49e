//! Answers local requests, one at a time, and records them in the audit log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_edge::OrderError;
use selvedge_broker_web::ca::{self, emergency};
use selvedge_broker_web::{Context, Hook, Problem, serve_stale_reads};
use selvedge_cluster::{Cluster, ProposeError, Skew};
use selvedge_domain::command::{BrokerKey, RecoverOwner, RewindTime};
use selvedge_domain::rows::User;
use selvedge_domain::state::IndexKey;
use selvedge_domain::words::span;
use selvedge_domain::{Asker, Body, State};
use selvedge_proto::identity::{Anchors, Role, leaf_validity_ms, sha256};
use selvedge_proto::tls::Renewable;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::socket::{self, Listener};
use super::{OfflineOrder, OfflineStatus, Recovered, Request};
use crate::audit::{AdminChange, Log, clipped};
use crate::node::home::new_owner_token;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const FRESH_WAIT: Duration = Duration::from_secs(10);
const ERROR_PAUSE: Duration = Duration::from_millis(500);
/// How far time may go back beyond the creation of the CA: enough for a setup in the wrong time zone.
const BEFORE_SETUP_MS_MAX: u64 = 86_400_000;

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the user `{0}` is disabled: choose another name with `--owner`")]
    UserDisabled(String),
    #[error("this machine's clock is {} before the cluster was set up: correct the clock", span(.by_s.saturating_mul(1_000)))]
    BeforeSetup { by_s: u64 },
    #[error("this needs a majority of the voters ({0}): run `sudo selvedge doctor`")]
    NoMajority(#[source] selvedge_cluster::Error),
    #[error("cannot read the CA's certificate: {0}")]
    Authority(#[from] selvedge_proto::identity::Error),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The broker's side of the local socket. Errors are sent to the caller as text.
#[derive(Clone)]
pub(crate) struct Server {
    pub cluster: Cluster,
    pub anchors: Arc<Anchors>,
    pub audit: Log,
    pub hook: Hook,
    pub own: Renewable,
    /// This broker's name.
    pub name: String,
}

impl Server {
    /// Returns only if the socket cannot be created. The broker works without it.
    pub async fn run(self, data_dir: PathBuf) {
        let listener = match Listener::bind(&data_dir) {
            Ok(listener) => listener,
            Err(error) => return tracing::warn!(%error, "cannot create the local socket in the data directory"),
        };
        loop {
            if let Err(error) = self.answer(&listener).await {
                tracing::warn!(%error, "a request on the local socket failed");
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }

    async fn answer(&self, listener: &Listener) -> io::Result<()> {
        let (stream, uid) = listener.accept().await?;
        let mut stream = BufReader::new(stream);
        match tokio::time::timeout(REQUEST_TIMEOUT, stream.fill_buf()).await??.first() {
            None => return Ok(()),
            // An HTTP method. A stream of records can last, so it gets a task.
            Some(b'A'..=b'Z') => {
                let context = self.context().map_err(|problem| io::Error::other(problem.detail))?;
                selvedge_proto::spawn(serve_stale_reads(context.clone(), stream));
                return Ok(());
            }
            Some(_) => {}
        }
        let request: Request = socket::receive(&mut stream, REQUEST_TIMEOUT).await?;
        let text = |error: Error| error.to_string();
        let detail = |problem: Problem| problem.detail;
        match request {
            Request::RecoverOwner { user_name } => {
                socket::send(&mut stream, &self.recover_owner(uid, &user_name).await.map_err(text)).await
            }
            Request::RewindTime => socket::send(&mut stream, &self.rewind_time(uid).await.map_err(text)).await,
            Request::Offline(order) => socket::send(&mut stream, &self.offline(uid, order).await.map_err(detail)).await,
            Request::Ca(request) => {
                let reply = async { ca::answer_local(&self.context()?.jobs, uid, *request).await };
                socket::send(&mut stream, &reply.await.map_err(detail)).await
            }
            Request::PreviewEmergency(theft) => {
                let reply = async { emergency::preview(&self.context()?.jobs, &theft, &self.key()?).await };
                socket::send(&mut stream, &reply.await.map_err(detail)).await
            }
            Request::Emergency(theft, successor) => {
                let reply =
                    async { emergency::rotate(&self.context()?.jobs, uid, &theft, &self.key()?, *successor).await };
                socket::send(&mut stream, &reply.await.map_err(detail)).await
            }
        }
    }

    async fn recover_owner(&self, uid: u32, user_name: &str) -> Result<Recovered, Error> {
        let state = self.newest().await?;
        let user =
            state.local_directory().and_then(|local| state.find::<User>(IndexKey::scoped(local.id(), user_name)));
        if user.as_ref().is_some_and(|user| !user.is_enabled()) {
            return Err(Error::UserDisabled(user_name.to_owned()));
        }
        let token = new_owner_token();
        let body = Body::RecoverOwner(RecoverOwner { secret_sha256: sha256(token.as_bytes()).to_vec() });
        self.propose(uid, "cluster.recover-owner", body).await?;
        let endpoints = emergency::endpoints(&state, self.cluster.node());
        Ok(Recovered { token, endpoints, user: user.map(|user| user.id().to_string()) })
    }

    async fn rewind_time(&self, uid: u32) -> Result<u64, Error> {
        let seen_ms = self.newest().await?.time_ms();
        let from_ms = self.cluster.now_ms();
        let to_ms = self.cluster.wall_ms();
        let Some(Skew::Ahead(by_ms)) = Skew::of(from_ms, to_ms) else { return Ok(0) };
        // A rewind to a clock that was reset would expire every certificate once that clock is corrected.
        let oldest = self.anchors.authorities().and_then(|history| history.all.first().cloned());
        let first =
            oldest.map_or_else(|| self.anchors.certificate(Role::Brokers), |it| it.certificate(Role::Brokers).clone());
        let (created_ms, _) = leaf_validity_ms(&first)?;
        if created_ms.saturating_sub(to_ms) > BEFORE_SETUP_MS_MAX {
            return Err(Error::BeforeSetup { by_s: (created_ms - to_ms) / 1_000 });
        }
        self.propose(uid, "cluster.rewind-time", Body::RewindTime(RewindTime { from_ms, to_ms, seen_ms })).await?;
        Ok(by_ms)
    }

    async fn offline(&self, uid: u32, order: Option<OfflineOrder>) -> Result<OfflineStatus, Problem> {
        let edge = self.context()?.edge.as_ref().ok_or_else(|| Problem::conflict("this broker carries no sessions"))?;
        if let Some(order) = order {
            let result = edge.order_offline(&order).await;
            let (action, target) = match &order {
                OfflineOrder::ShutOut(name) => ("offline.shut_out", name.as_str()),
                OfflineOrder::End => ("offline.end", ""),
                OfflineOrder::Allow(name) => ("offline.allow", name.as_deref().unwrap_or_default()),
            };
            if matches!(result, Ok(()) | Err(OrderError::NotSaved(_))) {
                tracing::warn!(action, uid, "administrative request on the local socket");
                self.audit
                    .note_change(AdminChange { target: clipped(target), ..self.record(uid, action, "done") })
                    .await;
            }
            result.map_err(|error| Problem::conflict(error.to_string()))?;
        }
        Ok(edge.offline_status())
    }

    fn record(&self, uid: u32, action: &str, outcome: &str) -> AdminChange {
        AdminChange {
            actor: format!("broker/{}", self.cluster.node()),
            actor_name: format!("uid {uid} on {}", self.name),
            action: action.to_owned(),
            outcome: outcome.to_owned(),
            ..AdminChange::default()
        }
    }

    fn context(&self) -> Result<&Arc<Context>, Problem> {
        self.hook
            .get()
            .map(|(context, _)| context)
            .ok_or_else(|| Problem::conflict("this broker is starting: try again"))
    }

    fn key(&self) -> Result<BrokerKey, Problem> {
        super::broker_key(&self.own.now()).ok_or_else(|| Problem::conflict("cannot read this broker's certificate"))
    }

    async fn newest(&self) -> Result<Arc<State>, Error> {
        self.cluster.linearizable(FRESH_WAIT).await.map_err(Error::NoMajority)
    }

    async fn propose(&self, uid: u32, action: &str, body: Body) -> Result<(), Error> {
        let before = self.cluster.state();
        let result = self.cluster.propose(Asker::BROKER, body, None).await;
        let outcome = match &result {
            Ok(_) => "done",
            Err(ProposeError::Refused(_)) => "forbidden",
            Err(ProposeError::Unknown) => "unknown",
            Err(ProposeError::Busy { .. }) => "busy",
            Err(ProposeError::NoRoom) => "no_room",
            Err(ProposeError::Unavailable) => "no_leader",
        };
        tracing::warn!(action, uid, outcome, "administrative request on the local socket");
        let position = result.as_ref().ok().map(|done| done.position);
        let mut record = AdminChange { position, ..self.record(uid, action, outcome) };
        if let Some(position) = record.position
            && let Ok(events) = self.cluster.events_of(position).await
        {
            record.changes = selvedge_domain::audit::changes(Some(&*before), &self.cluster.state(), &events);
        }
        self.audit.note_change(record).await;
        result.map(drop).map_err(Error::Propose)
    }
}
