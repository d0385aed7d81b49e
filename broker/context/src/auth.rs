//! Authenticates callers: looks up bearer tokens by hash in the state. Permissions are checked again with each change.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, header};
use selvedge_broker_audit::{AdminChange, clipped};
use selvedge_domain::rows::{AdminRole, Directory, Login, Token, User};
use selvedge_domain::scope::Scope;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Actor, ActorKind, Asker, Credential, Id, Permission, RejectedCode, State};
use selvedge_proto::places::{Place, prefix};

use super::bearer::{BEARER_CHARS_MAX, DIRECTORY_PREFIX, EnrolSecret, LOGIN_PREFIX, TOKEN_PREFIX};
use super::limit::{REQUESTS_PER_CALLER_MAX, Who};
use crate::{BrokerContext, Problem, REQUESTS_REFUSED_TOTAL};

/// How long to wait for a token that another broker has just created.
const LOOKUP_WAIT: Duration = Duration::from_secs(2);

/// `Retry-After` for a caller with too many open requests.
const BUSY_RETRY_AFTER_S: u64 = 1;

/// How long a broker without a freshness lease waits for one before it reports that it is stale.
const FRESH_WAIT: Duration = Duration::from_secs(2);

/// Credential that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// None; the handler checks a secret in the request body.
    Nothing,
    /// An administrator's token or login with this permission.
    Permission(Permission),
    /// Like [`Need::Permission`], but also served by a broker that has lost contact with the cluster, to help diagnose
    /// it.
    PermissionWhenCutOff(Permission),
    /// Like [`Need::Permission`], or the login of a team lead: the handler limits its response to the lead's scope.
    PermissionOrLead(Permission),
    /// Like [`Need::PermissionOrLead`], but also served by a broker that has lost contact with the cluster.
    PermissionOrLeadWhenCutOff(Permission),
    /// Like [`Need::Permission`], for a route that can shut somebody out without a quorum: see [`Caller::is_cut_off`].
    PermissionToShutOut(Permission),
    /// A directory's token.
    Directory,
    /// The same, for a route that a broker also serves without a quorum: see [`Caller::is_cut_off`].
    DirectoryWhenCutOff,
    /// An administrator's token, or the login of any user: the handler decides what the caller may see and do.
    Anybody,
}

/// An authenticated caller.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Identity in the log.
    pub actor: Actor,
    /// The credential presented; the leader checks it again.
    pub credential: Credential,
    /// Name of the token, user or directory.
    pub name: String,
    /// The token, user or directory, as events name it.
    pub id: Id,
    /// The directory, if the caller is one.
    pub directory: Option<Id>,
    /// The caller's delegations, if this route admitted them only as a team lead.
    pub scope: Option<Scope>,
    /// Source address.
    pub source: SocketAddr,
    /// The broker has no lease, so the credential may have been revoked. Changes are refused, except that the handler can ask
    /// for a shut-out.
    pub is_cut_off: bool,
    /// The caller's slot for an open request. Held until all work on the request has ended, even if the caller
    /// disconnects.
    pub _place: Arc<Place<Who>>,
}

impl Caller {
    /// Identity and credential for proposing a change.
    pub fn asker(&self) -> Asker {
        Asker::holder(self.actor.clone(), self.credential.clone())
    }

    /// Refuses a caller whose credential may have been revoked without this broker knowing.
    pub(crate) fn need_quorum(&self) -> Result<(), Problem> {
        if self.is_cut_off { Err(refused("stale", Problem::cut_off())) } else { Ok(()) }
    }

    /// Returns true for root on this machine, who has no credential that could end.
    pub fn is_root(&self) -> bool {
        self.actor.kind == ActorKind::Broker
    }

    /// `token/1-2`, `user/1-42`, `directory/1-7`.
    pub fn label(&self) -> String {
        let kind = match self.actor.kind {
            ActorKind::Directory => "directory",
            ActorKind::Login => "user",
            _ => "token",
        };
        format!("{kind}/{}", self.id)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        parts.extensions.get::<Self>().cloned().ok_or_else(|| Problem::unauthenticated("a bearer token is required"))
    }
}

/// Admits a request to a route, or returns the reason for refusing it. An essential request, which is never shed, may
/// also draw on a reserve beyond its caller's limits.
pub async fn admit(
    context: &BrokerContext,
    need: Need,
    headers: &HeaderMap,
    source: SocketAddr,
    method: &Method,
    path: &str,
    is_essential: bool,
) -> Result<Option<Caller>, Problem> {
    if need == Need::Nothing {
        return Ok(None);
    }
    let is_for_administrators = match need {
        Need::Directory | Need::DirectoryWhenCutOff => false,
        // Only administrators have tokens.
        Need::Anybody => bearer(headers).is_some_and(|secret| secret.starts_with(TOKEN_PREFIX)),
        _ => true,
    };
    if is_for_administrators && !context.admits_administrators_from(source.ip()) {
        let detail = "administrative access is not allowed from your address: `web.admin_from` does not include it";
        return Err(refused("address", Problem::forbidden(detail)));
    }
    let secret =
        bearer(headers).ok_or_else(|| refused("credential", Problem::unauthenticated("a bearer token is required")))?;
    let credential = Credential::new(secret);
    let strangers = Who::Failures(prefix(source.ip()));
    // Only guessing is slowed down, not valid callers from the same address prefix.
    if credential.actor(&context.cluster.state()).is_none() {
        context.limits.rates.peek(strangers, Instant::now()).map_err(rate)?;
    }
    // Until its first lease after a start, this broker's state may be older than what it served before.
    let may_be_old = matches!(need, Need::PermissionWhenCutOff(_) | Need::PermissionOrLeadWhenCutOff(_))
        && context.cluster.lease().end_ms() > 0;
    let may_be_cut_off = matches!(need, Need::PermissionToShutOut(_) | Need::DirectoryWhenCutOff);
    // A shut-out must not wait for a lease that has been over for a while.
    let waited = Duration::from_millis(if may_be_cut_off { context.cluster.lease().over_ms() } else { 0 });
    let is_cut_off = !may_be_old && !fresh(context, FRESH_WAIT.saturating_sub(waited)).await;
    if is_cut_off && !may_be_cut_off {
        return Err(refused("stale", Problem::cut_off()));
    }
    // It may be newer than this broker's state.
    if is_cut_off && credential.actor(&context.cluster.state()).is_none() {
        let _ = context.limits.rates.take(strangers, Instant::now());
        return Err(refused("stale", Problem::cut_off()));
    }
    let Some(known) = look_up(context, &credential).await else {
        // Only wrong tokens count as failures; a missing token does not.
        let _ = context.limits.rates.take(strangers, Instant::now());
        record_ended_token(context, &credential, format!("{method} {}", clipped(path)), source).await;
        return Err(refused("credential", invalid_credential(&context.cluster.state(), &credential)));
    };
    let (id, who) = match &known {
        Known::Token(token) => (token.id(), Who::Token(token.id())),
        Known::Login(login) => (login.0.id(), Who::Token(login.0.id())),
        Known::Directory(directory) => (directory.id(), Who::Directory(directory.id())),
    };
    let place = match take_place(context, who) {
        Err(_) if is_essential => take_place(context, Who::Reserve(id)),
        taken => taken,
    };
    let place = place.map_err(|(reason, retry_after_s)| refused(reason, Problem::too_many(retry_after_s)))?;
    let mut caller = Caller { is_cut_off, ..known.caller(credential, source, Arc::new(place)) };
    if context.is_shut_out(&caller) {
        return Err(refused("credential", Problem::unauthenticated("the owner of this credential has been shut out")));
    }
    let fits = match need {
        Need::Nothing => true,
        Need::Permission(needed) | Need::PermissionWhenCutOff(needed) | Need::PermissionToShutOut(needed) => {
            match context.cluster.state().need(&caller.actor, needed) {
                // It was revoked since it was looked up.
                Err(gone) if gone.code == RejectedCode::Unauthenticated => {
                    return Err(refused(
                        "credential",
                        invalid_credential(&context.cluster.state(), &caller.credential),
                    ));
                }
                permitted => permitted.is_ok(),
            }
        }
        Need::PermissionOrLead(needed) | Need::PermissionOrLeadWhenCutOff(needed) => {
            let state = context.cluster.state();
            match state.scope_of(&caller.actor, needed) {
                Ok(scope) => {
                    caller.scope = scope;
                    true
                }
                Err(gone) if gone.code == RejectedCode::Unauthenticated => {
                    return Err(refused("credential", invalid_credential(&state, &caller.credential)));
                }
                Err(_) => false,
            }
        }
        Need::Directory | Need::DirectoryWhenCutOff => caller.directory.is_some(),
        Need::Anybody => caller.directory.is_none(),
    };
    if fits {
        return Ok(Some(caller));
    }
    let record = AdminChange {
        actor: caller.label(),
        actor_name: caller.name.clone(),
        action: format!("{method} {}", clipped(path)),
        target: String::new(),
        outcome: "forbidden".to_owned(),
        source: source.to_string(),
        ..AdminChange::default()
    };
    context.audit.note_change(record).await;
    let needed = match need {
        Need::Permission(needed)
        | Need::PermissionWhenCutOff(needed)
        | Need::PermissionToShutOut(needed)
        | Need::PermissionOrLead(needed)
        | Need::PermissionOrLeadWhenCutOff(needed) => {
            let roles = AdminRole::ALL.into_iter().filter(|role| role.permits(needed)).map(AdminRole::name);
            format!("this requires one of the roles {}", roles.collect::<Vec<_>>().join(", "))
        }
        Need::Anybody => "a SCIM token cannot be used here: use an API token, or sign in".to_owned(),
        _ => "a directory's SCIM token is required".to_owned(),
    };
    Err(refused("role", Problem::forbidden(needed)))
}

/// Admits a request on the local socket, if it only reads what every administrator may read.
pub fn admit_root(context: &BrokerContext, need: Need, source: SocketAddr, method: &Method) -> Result<Caller, Problem> {
    use Need::{Permission as Needs, PermissionOrLead, PermissionOrLeadWhenCutOff, PermissionWhenCutOff};
    const READ: Permission = Permission::Read;
    let is_read = matches!(
        need,
        Needs(READ) | PermissionWhenCutOff(READ) | PermissionOrLead(READ) | PermissionOrLeadWhenCutOff(READ)
    );
    if !is_read || method != Method::GET {
        return Err(Problem::forbidden("this is not available as a stale read: it needs a quorum and a credential"));
    }
    let id = Id::default();
    let place = take_place(context, Who::Reserve(id)).map_err(|(_, retry_after_s)| Problem::too_many(retry_after_s))?;
    Ok(Caller {
        actor: Actor::BROKER,
        credential: Credential::new(""),
        name: "root".to_owned(),
        id,
        directory: None,
        scope: None,
        source,
        is_cut_off: false,
        _place: Arc::new(place),
    })
}

/// Applies a caller's limits. **Errors**: the limit that was reached, and the seconds to wait.
fn take_place(context: &BrokerContext, who: Who) -> Result<Place<Who>, (&'static str, u64)> {
    context.limits.rates.take(who, Instant::now()).map_err(|retry_after_s| ("rate", retry_after_s))?;
    context.limits.callers.take(who, REQUESTS_PER_CALLER_MAX).ok_or(("own_requests", BUSY_RETRY_AFTER_S))
}

/// Tells the holder of a rejected credential what happened to it, and how to get a new one.
pub fn invalid_credential(state: &State, credential: &Credential) -> Problem {
    let secret = credential.reveal();
    let replace = "ask an owner for a new one (`selvedge token create`), or sign in with `selvedge login`";
    let (what, next) = match state.find::<Token>(IndexKey::secret(&credential.sha256())) {
        Some(token) if token.revoked => ("the token was revoked", replace),
        Some(token) if !state.is_valid(&token) => ("the token has expired", replace),
        _ if secret.starts_with(LOGIN_PREFIX) => {
            ("your sign-in has expired or was revoked", "sign in again with `selvedge login`")
        }
        _ if secret.starts_with(DIRECTORY_PREFIX) => (
            "the SCIM token is unknown, or was replaced or revoked",
            "enter the directory's current token in your identity provider",
        ),
        _ if EnrolSecret::is_one(secret) => {
            ("a join token can only enrol machines", "use an API token, or sign in with `selvedge login`")
        }
        _ => (
            "the token is not recognised",
            "check that it is complete and for this cluster, or sign in with `selvedge login`",
        ),
    };
    Problem::unauthenticated(format!("{what}: {next}"))
}

/// Records the use of a genuine token that was revoked, replaced or has expired: it may have been stolen.
async fn record_ended_token(context: &BrokerContext, credential: &Credential, action: String, source: SocketAddr) {
    let state = context.cluster.state();
    let hash = credential.sha256();
    let token = state.find::<Token>(IndexKey::secret(&hash)).map(|row| (format!("token/{}", row.id()), row.name));
    let directory = || state.rows::<Directory>().find(|row| row.had_token(&hash));
    if let Some((actor, actor_name)) =
        token.or_else(|| directory().map(|row| (format!("directory/{}", row.id()), row.name)))
    {
        let outcome = "unauthenticated".to_owned();
        context
            .audit
            .note_change(AdminChange {
                actor,
                actor_name,
                action,
                outcome,
                reason: invalid_credential(&state, credential).detail,
                source: source.to_string(),
                ..AdminChange::default()
            })
            .await;
    }
}

enum Known {
    Token(Token),
    Login(Box<(Login, User)>),
    Directory(Directory),
}

impl Known {
    fn caller(self, credential: Credential, source: SocketAddr, place: Arc<Place<Who>>) -> Caller {
        let (actor, id, name, directory) = match self {
            Self::Token(token) => (Actor::token(token.id(), token.generation), token.id(), token.name, None),
            Self::Login(known) => {
                let (login, user) = *known;
                (Actor::login(login.id()), user.id(), user.user_name, None)
            }
            Self::Directory(directory) => {
                let id = directory.id();
                (Actor::directory(id, directory.generation), id, directory.name, Some(id))
            }
        };
        Caller { actor, credential, name, id, directory, scope: None, source, is_cut_off: false, _place: place }
    }
}

/// Returns true if this broker's state is current: it holds a freshness lease, or gets one within `wait`.
async fn fresh(context: &BrokerContext, wait: Duration) -> bool {
    let lease = context.cluster.lease();
    let mut renewed = lease.changed();
    let deadline = tokio::time::Instant::now() + wait;
    while !lease.open() {
        if !matches!(tokio::time::timeout_at(deadline, renewed.changed()).await, Ok(Ok(()))) {
            return lease.open();
        }
    }
    true
}

/// Finds the owner of a credential in this broker's state or, failing that, in a state that includes everything
/// committed before. Also returns that state.
///
/// **Errors**: no leader with a quorum.
pub async fn whose(
    context: &BrokerContext,
    credential: &Credential,
) -> Result<(Arc<State>, Option<Actor>), selvedge_cluster::Error> {
    let state = context.cluster.state();
    if let Some(actor) = credential.actor(&state) {
        return Ok((state, Some(actor)));
    }
    let state = context.cluster.linearizable(LOOKUP_WAIT).await?;
    let actor = credential.actor(&state);
    Ok((state, actor))
}

async fn look_up(context: &BrokerContext, credential: &Credential) -> Option<Known> {
    let secret = credential.reveal();
    if ![TOKEN_PREFIX, DIRECTORY_PREFIX, LOGIN_PREFIX].iter().any(|prefix| secret.starts_with(prefix)) {
        return None;
    }
    // The broker that created the token may be ahead of this one.
    let (state, actor) = whose(context, credential).await.ok()?;
    let actor = actor?;
    let id = actor.id?;
    match actor.kind {
        ActorKind::Token => state.by_id(id).map(Known::Token),
        ActorKind::Login => {
            let login = state.by_id::<Login>(id)?;
            let user = state.user_in(&login).filter(|user| !state.is_overdue(user, context.cluster.now_ms()))?;
            Some(Known::Login(Box::new((login, user))))
        }
        ActorKind::Directory => state.by_id(id).map(Known::Directory),
        _ => None,
    }
}

/// The bearer token in a request.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, secret) = value.split_once(' ')?;
    let secret = secret.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !secret.is_empty() && secret.len() <= BEARER_CHARS_MAX).then_some(secret)
}

fn rate(retry_after_s: u64) -> Problem {
    refused("rate", Problem::too_many(retry_after_s))
}

fn refused(reason: &'static str, problem: Problem) -> Problem {
    ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => reason).increment(1);
    problem
}
