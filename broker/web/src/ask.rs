//! Questions to the admin API of every broker: of this one directly, of the others through the peer listener.
//!
//! **Invariant:** an administrator's credential is sent only to brokers with the role `web`.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use futures::future::join_all;
use selvedge_api::List;
use selvedge_api::problem::Problem;
use selvedge_broker_context::route::Source;
use selvedge_broker_context::shut_out::exchange;
use selvedge_broker_jobs::{health, releases};
use selvedge_cluster::Caller;
use selvedge_domain::rows::{Broker, BrokerRole};
use selvedge_proto::relay::admin_client::AdminClient;
use selvedge_proto::relay::admin_server::{self, AdminServer};
use selvedge_proto::relay::{
    AskReply, AskRequest, BrokerUpdate, BrokerUpdateRequest, FindingsRequest, HeldShutOutsRequest, HoldShutOutsReply,
    ReleaseChunkReply, ReleaseChunkRequest, ReleasesReply, ReleasesRequest, ShutOuts, SyncsRequest,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;
use tower::ServiceExt as _;

use crate::Context;
pub use selvedge_broker_context::ANSWER_TIMEOUT;

/// Largest answer.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// This broker's context once it exists, with the router of its admin API if it has the role `web`.
pub type Hook = Arc<OnceLock<(Arc<Context>, Option<Router>)>>;

/// This broker's admin API, for questions about the whole cluster.
#[derive(Clone)]
pub struct Api(pub Router);

/// Answers other brokers.
pub struct AdminService(Hook);

impl AdminService {
    /// Creates the service over a router that is set later.
    pub fn new(hook: Hook) -> AdminServer<Self> {
        AdminServer::new(Self(hook)).max_encoding_message_size(ANSWER_BYTES_MAX)
    }

    /// This broker's context, if the caller is a broker.
    fn context_for<T>(&self, request: &tonic::Request<T>) -> Result<Arc<Context>, Status> {
        Caller::of(request)?;
        let (context, _) = self.0.get().ok_or_else(starting)?;
        Ok(context.clone())
    }
}

#[tonic::async_trait]
impl admin_server::Admin for AdminService {
    async fn ask(&self, request: tonic::Request<AskRequest>) -> Result<tonic::Response<AskReply>, Status> {
        Caller::of(&request)?;
        let router = self.0.get().and_then(|(_, router)| router.clone()).ok_or_else(starting)?;
        let answered = selvedge_broker_core::background::run(answer(router, request.into_inner())).await;
        answered
            .ok_or_else(|| Status::internal("the request failed"))?
            .map(tonic::Response::new)
            .map_err(Status::invalid_argument)
    }

    async fn findings(&self, request: tonic::Request<FindingsRequest>) -> Result<tonic::Response<AskReply>, Status> {
        let context = self.context_for(&request)?;
        let found =
            health::of_this_broker(context.jobs.clone()).await.map_err(|error| Status::internal(error.to_string()))?;
        let body = serde_json::json!(found).to_string().into_bytes();
        Ok(tonic::Response::new(AskReply { status: StatusCode::OK.as_u16().into(), body }))
    }

    async fn syncs(&self, request: tonic::Request<SyncsRequest>) -> Result<tonic::Response<AskReply>, Status> {
        let context = self.context_for(&request)?;
        if request.get_ref().refresh {
            // In a task of its own, because a silent broker makes this outlast the caller's time limit.
            let context = context.clone();
            let gathered =
                selvedge_proto::spawn(async move { selvedge_broker_scim::sync::gather(&context.scim).await });
            gathered.await.map_err(|error| Status::internal(error.to_string()))?;
        }
        let body = context.scim.syncs.encoded().map_err(|error| Status::internal(error.to_string()))?;
        Ok(tonic::Response::new(AskReply { status: StatusCode::OK.as_u16().into(), body }))
    }

    async fn hold_shut_outs(
        &self,
        request: tonic::Request<ShutOuts>,
    ) -> Result<tonic::Response<HoldShutOutsReply>, Status> {
        let (context, from) = (self.context_for(&request)?, Caller::of(&request)?.node);
        let held = exchange::receive(&context, from, request.into_inner()).await;
        held.map(|()| tonic::Response::new(HoldShutOutsReply {}))
            .map_err(|problem| Status::failed_precondition(problem.detail))
    }

    async fn held_shut_outs(
        &self,
        request: tonic::Request<HeldShutOutsRequest>,
    ) -> Result<tonic::Response<ShutOuts>, Status> {
        let context = self.context_for(&request)?;
        Ok(tonic::Response::new(exchange::held(&context, request.get_ref().revision)))
    }

    async fn releases(
        &self,
        request: tonic::Request<ReleasesRequest>,
    ) -> Result<tonic::Response<ReleasesReply>, Status> {
        let context = self.context_for(&request)?;
        Ok(tonic::Response::new(ReleasesReply { releases: releases::held_releases(&context.jobs.site).await }))
    }

    async fn release_chunk(
        &self,
        request: tonic::Request<ReleaseChunkRequest>,
    ) -> Result<tonic::Response<ReleaseChunkReply>, Status> {
        let context = self.context_for(&request)?;
        let data = releases::read_chunk(&context.jobs.site, request.get_ref()).await?;
        Ok(tonic::Response::new(ReleaseChunkReply { data }))
    }

    async fn update(
        &self,
        request: tonic::Request<BrokerUpdateRequest>,
    ) -> Result<tonic::Response<BrokerUpdate>, Status> {
        let update = self.context_for(&request)?.jobs.release_status.update.lock().clone();
        update.map(tonic::Response::new).ok_or_else(starting)
    }
}

fn starting() -> Status {
    Status::unavailable("this broker is starting")
}

/// Sends a request through the router, which checks the credential as if the administrator had called this broker.
async fn answer(router: Router, ask: AskRequest) -> Result<AskReply, String> {
    let source: SocketAddr = ask.source.parse().map_err(|_| "`source` is not an address".to_owned())?;
    let request = Request::builder()
        .method(ask.method.as_str())
        .uri(ask.path)
        .header(header::AUTHORIZATION, format!("Bearer {}", ask.credential))
        .body(Body::from(ask.body));
    let mut request = request.map_err(|error| error.to_string())?;
    request.extensions_mut().insert(Source(source));
    let Ok(response) = router.oneshot(request).await;
    let status = response.status().as_u16().into();
    let body = to_bytes(response.into_body(), ANSWER_BYTES_MAX).await.map_err(|error| error.to_string())?;
    Ok(AskReply { status, body: body.to_vec() })
}

/// Asks on behalf of one administrator.
pub struct Ask {
    /// This broker.
    pub context: Arc<Context>,
    /// This broker's admin API.
    pub api: Router,
    /// The visitor's credential, which every request carries.
    pub credential: String,
    /// The visitor's address.
    pub source: SocketAddr,
}

/// A broker refused a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Refused {
    /// HTTP status of the answer.
    pub status: StatusCode,
    /// The reason, for the visitor.
    pub why: String,
}

impl From<selvedge_broker_context::Problem> for Refused {
    fn from(problem: selvedge_broker_context::Problem) -> Self {
        let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self { status, why: problem.detail.to_string() }
    }
}

/// What the brokers answered.
#[derive(Debug)]
pub struct Answers<T> {
    /// Name of each broker that answered, and what; this one first.
    pub given: Vec<(String, T)>,
    /// Names of those that did not, or whose answer cannot be read.
    pub missing: Vec<String>,
}

impl<T> Default for Answers<T> {
    fn default() -> Self {
        Self { given: Vec::new(), missing: Vec::new() }
    }
}

impl<T> Answers<T> {
    /// The answer of this broker.
    pub fn own(&self) -> Option<&T> {
        self.given.first().map(|(_, answer)| answer)
    }
}

impl<T: List> Answers<T> {
    /// The rows of every answer, with the names of the brokers.
    pub fn rows(&self) -> impl Iterator<Item = (&str, &T::Row)> {
        self.given.iter().flat_map(|(broker, answer)| answer.rows().iter().map(move |row| (broker.as_str(), row)))
    }
}

impl Ask {
    /// Questions to all brokers on behalf of this caller.
    pub(crate) fn for_caller(
        caller: &selvedge_broker_context::auth::Caller,
        context: &Arc<Context>,
        Api(api): Api,
    ) -> Self {
        Self { context: context.clone(), api, credential: caller.credential.reveal().to_owned(), source: caller.source }
    }

    /// Asks this broker.
    pub async fn own<T: DeserializeOwned>(&self, path: &str) -> Result<T, Refused> {
        read(answer(self.api.clone(), self.question("GET", path, Vec::new())).await)
    }

    /// Asks one broker, which may be this one.
    pub async fn broker<T: DeserializeOwned>(
        &self,
        broker: &Broker,
        path: &str,
        timeout: Duration,
    ) -> Result<T, Refused> {
        if broker.node == self.context.cluster.node() {
            return self.own(path).await;
        }
        self.other(broker, self.question("GET", path, Vec::new()), timeout).await
    }

    /// Has this broker change something.
    pub async fn change<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Refused> {
        read(answer(self.api.clone(), self.question(method, path, encoded(body)?)).await)
    }

    /// Asks every broker at once.
    ///
    /// **Errors** if this one refuses.
    pub async fn all<T: DeserializeOwned>(&self, path: &str) -> Result<Answers<T>, Refused> {
        self.all_by_name(&|_| path.to_owned()).await
    }

    /// The same, with a path that depends on the broker's name.
    pub async fn all_by_name<T: DeserializeOwned>(
        &self,
        path: &(dyn Fn(&str) -> String + Sync),
    ) -> Result<Answers<T>, Refused> {
        self.each(&|broker| self.question("GET", &path(broker), Vec::new()), ANSWER_TIMEOUT).await
    }

    /// Sends a request to every broker at once.
    ///
    /// **Errors** if this one refuses.
    pub async fn send<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &impl Serialize,
        timeout: Duration,
    ) -> Result<Answers<T>, Refused> {
        let question = self.question(method, path, encoded(body)?);
        self.each(&|_| question.clone(), timeout).await
    }

    async fn each<T: DeserializeOwned>(
        &self,
        question: &(dyn Fn(&str) -> AskRequest + Sync),
        timeout: Duration,
    ) -> Result<Answers<T>, Refused> {
        let (state, own) = (self.context.cluster.state(), self.context.cluster.node());
        let brokers = state.rows::<Broker>().filter(|broker| !broker.removed);
        let answers = join_all(brokers.map(|broker| async move {
            let question = question(&broker.name);
            let answer = match broker.node == own {
                true => read(answer(self.api.clone(), question).await),
                false => self.other(&broker, question, timeout).await,
            };
            (broker, answer)
        }));
        let mut answers_by_name = Answers::default();
        for (broker, answer) in answers.await {
            match answer {
                Ok(answer) if broker.node == own => answers_by_name.given.insert(0, (broker.name, answer)),
                Ok(answer) => answers_by_name.given.push((broker.name, answer)),
                Err(refused) if broker.node == own => return Err(refused),
                Err(Refused { status: StatusCode::NOT_FOUND, .. }) => {}
                Err(_) => answers_by_name.missing.push(broker.name),
            }
        }
        Ok(answers_by_name)
    }

    /// Asks every other broker at once, and returns the answers of those that have one.
    pub async fn others<T: DeserializeOwned>(&self, path: &str) -> Vec<T> {
        let (state, own) = (self.context.cluster.state(), self.context.cluster.node());
        let others = state.rows::<Broker>().filter(|broker| !broker.removed && broker.node != own);
        let question = || self.question("GET", path, Vec::new());
        let answers = others.map(|broker| async move { self.other(&broker, question(), ANSWER_TIMEOUT).await });
        join_all(answers).await.into_iter().flatten().collect()
    }

    async fn other<T: DeserializeOwned>(
        &self,
        broker: &Broker,
        question: AskRequest,
        timeout: Duration,
    ) -> Result<T, Refused> {
        if !broker.has(BrokerRole::Web) {
            return read(Err("this broker does not have the role `web`".to_owned()));
        }
        let client = AdminClient::new(self.context.cluster.channel(broker.node));
        let mut client = client.max_decoding_message_size(ANSWER_BYTES_MAX);
        let answer = match tokio::time::timeout(timeout, client.ask(question)).await {
            Ok(answer) => answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned()),
            Err(_) => Err("timed out".to_owned()),
        };
        read(answer)
    }

    fn question(&self, method: &str, path: &str, body: Vec<u8>) -> AskRequest {
        AskRequest {
            method: method.to_owned(),
            path: path.to_owned(),
            credential: self.credential.clone(),
            source: self.source.to_string(),
            body,
        }
    }
}

fn encoded(body: &impl Serialize) -> Result<Vec<u8>, Refused> {
    serde_json::to_vec(body)
        .map_err(|error| Refused { status: StatusCode::INTERNAL_SERVER_ERROR, why: error.to_string() })
}

/// Reads an answer; one without a body counts as `null`.
fn read<T: DeserializeOwned>(answer: Result<AskReply, String>) -> Result<T, Refused> {
    let AskReply { status, body } = answer.map_err(|why| Refused { status: StatusCode::BAD_GATEWAY, why })?;
    let status = u16::try_from(status).ok().and_then(|status| StatusCode::from_u16(status).ok());
    let status = status.unwrap_or(StatusCode::BAD_GATEWAY);
    if !status.is_success() {
        let why = serde_json::from_slice(&body).map_or_else(|_| "no reason given".to_owned(), |it: Problem| it.detail);
        return Err(Refused { status, why });
    }
    serde_json::from_slice(if body.is_empty() { b"null" } else { &body }).map_err(|error| {
        tracing::warn!(expected = std::any::type_name::<T>(), %error, "cannot parse a broker's response");
        Refused {
            status: StatusCode::BAD_GATEWAY,
            why: "cannot parse the broker's response: check that all brokers run the same build".to_owned(),
        }
    })
}
