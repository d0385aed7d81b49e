//! Regularly asks identity providers whether logins still stand, with the refresh tokens that they issued.
//!
//! Every broker that serves `web` could ask about every login. They take turns: if the first one does not, the next one
//! does a little later. A provider that fails, or asks for a pause, is left alone for longer each time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use selvedge_broker_context::change::By;
use selvedge_broker_core::secrets::Field;
use selvedge_domain::command::{ConfirmLogins, ConfirmedLogin, GithubMember, LogOut};
use selvedge_domain::rows::{Broker, Directory, Login, SecretScope, User};
use selvedge_domain::state::Table;
use selvedge_domain::{Asker, Body, Id, State, sha256, spec};
use selvedge_proto::jobs;
use tokio_util::sync::CancellationToken;

use super::client_secret;
use super::pauses::Pauses;
use crate::oidc::Error;
use crate::oidc::github::{self, Tokens};
use crate::{IdentityContext, LOGINS_TOTAL};

/// How often a login is confirmed.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// How long the next broker waits for the one before it.
const TURN_MS: u64 = 60_000;
/// How often to look for logins that are due.
const LOOK_EVERY: Duration = Duration::from_secs(15);
/// How often to try to record what providers answered, and the pause in between.
const RECORD_ATTEMPTS: u32 = 10;
const RECORD_AGAIN: Duration = Duration::from_secs(2);
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
const REFRESH_TOKEN: &str = selvedge_domain::decide::REFRESH_TOKEN;
/// How long a login lasts while its checks are deferred. A leaver could otherwise stay by exhausting their own rate limit.
const DEFERRED_MS_MAX: u64 = 3 * 3_600_000;

/// A provider's answer about a login, unless it refuses.
enum Answer {
    /// The login continues. For GitHub without `member`, only its tokens were replaced, and it stays due.
    Continues { next_token: Option<String>, member: Option<GithubMember> },
    /// The user is no longer in the GitHub organisation.
    Left,
    /// GitHub cannot answer about this user now.
    Deferred { why: &'static str, wait: Duration },
}

/// When this broker last received a provider's logout of each user. Their other logins are due at once, because Keycloak
/// reports only one session when it ends them all.
#[derive(Default)]
pub(crate) struct Logouts(Mutex<BTreeMap<Id, u64>>);

impl Logouts {
    pub(crate) fn note(&self, user: Id, now_ms: u64) {
        self.0.lock().insert(user, now_ms);
    }

    /// Forgets the older ones, after which the regular checks have been due.
    fn since(&self, oldest_ms: u64) -> BTreeMap<Id, u64> {
        let mut all = self.0.lock();
        all.retain(|_, at_ms| *at_ms >= oldest_ms);
        all.clone()
    }
}

/// Confirms logins until `stop`.
pub async fn keep(context: Arc<IdentityContext>, interval: Duration, stop: CancellationToken) {
    let every = LOOK_EVERY.min(interval / 4);
    let pauses = Mutex::new(Pauses::new(every * 2, interval));
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + every, every);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut rounds = FuturesUnordered::new();
    let mut under_way = BTreeSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            Some(directory) = rounds.next() => drop(under_way.remove(&directory)),
            _ = ticks.tick() => {
                jobs::next_round_in(every);
                let due = due(&context, interval).into_iter().filter(|(directory, _)| under_way.insert(*directory));
                rounds.extend(due.map(|(directory, logins)| round(&context, interval, &pauses, directory, logins, &stop)));
            }
        }
    }
    // Refresh tokens that have been replaced must still be recorded.
    rounds.count().await;
}

/// The logins that this broker should ask about now, by directory.
fn due(context: &IdentityContext, interval: Duration) -> BTreeMap<Id, Vec<Id>> {
    let state = context.cluster.state();
    let mut due: BTreeMap<Id, Vec<Id>> = BTreeMap::new();
    for login in state.rows::<Login>().filter(is_due(context, &state, interval)) {
        let directory = state.user_in(&login).and_then(|user| user.directory);
        due.entry(directory.unwrap_or_default()).or_default().push(login.id());
    }
    due
}

fn is_due(context: &IdentityContext, state: &State, interval: Duration) -> impl Fn(&Login) -> bool {
    let brokers: Vec<u64> =
        state.rows::<Broker>().filter(|broker| SecretScope::Web.admits(broker)).map(|broker| broker.node).collect();
    let (now_ms, interval_ms) = (context.cluster.now_ms(), interval.as_millis() as u64);
    // Without a lease, this state may be older than what others have decided.
    let is_fresh = context.cluster.lease().open();
    let logouts = context.logouts.since(now_ms.saturating_sub(interval_ms));
    move |login| {
        let due_ms = login.checked_ms + interval_ms;
        let wait_ms = || turn(&brokers, context.cluster.node(), login) * TURN_MS.min(interval_ms);
        let is_in_doubt =
            login.user.and_then(|user| logouts.get(&user)).is_some_and(|at_ms| login.checked_ms <= *at_ms);
        is_fresh
            && login.checked_ms != 0
            && (is_in_doubt || (due_ms <= now_ms && due_ms + wait_ms() <= now_ms))
            && state.user_in(login).is_some()
    }
}

/// Asks one directory's provider, so that a slow one holds up no other. Returns the directory.
async fn round(
    context: &IdentityContext,
    interval: Duration,
    pauses: &Mutex<Pauses>,
    directory: Id,
    logins: Vec<Id>,
    stop: &CancellationToken,
) -> Id {
    let mut logins = pauses.lock().in_order(directory, logins).into_iter().peekable();
    while logins.peek().is_some() && !stop.is_cancelled() {
        let Some(count) = pauses.lock().allowed(directory, Instant::now()) else { break };
        // Others may have used and replaced a refresh token since the round began.
        let state = context.cluster.state();
        let some = logins.by_ref().filter_map(|id| state.by_id::<Login>(id)).filter(is_due(context, &state, interval));
        let is_ready = |login: &Login| login.user.is_some_and(|user| !pauses.lock().is_deferred(user, Instant::now()));
        let some: Vec<Login> = some.filter(is_ready).take(count).collect();
        let checked = futures::future::join_all(some.iter().map(|login| check(context, &state, pauses, login))).await;
        let failures: Vec<&Error> = checked.iter().filter_map(|checked| checked.as_ref().err()).collect();
        pauses.lock().note(directory, some.len(), &failures, Instant::now());
        record(context, checked.into_iter().filter_map(Result::ok).flatten().collect()).await;
    }
    directory
}

async fn record(context: &IdentityContext, logins: Vec<ConfirmedLogin>) {
    if logins.is_empty() {
        return;
    }
    let body = Body::ConfirmLogins(ConfirmLogins { logins });
    // Refresh tokens that were replaced cannot be used again, so an election must not lose the new ones.
    for attempt in 1..=RECORD_ATTEMPTS {
        match context.cluster.propose(Asker::BROKER, body.clone(), None).await {
            Ok(_) => break,
            Err(error) if attempt == RECORD_ATTEMPTS => {
                tracing::warn!(%error, "cannot record revalidated sign-ins");
            }
            Err(_) => tokio::time::sleep(RECORD_AGAIN).await,
        }
    }
}

/// How many brokers are to ask about a login before this one.
fn turn(brokers: &[u64], own: u64, login: &Login) -> u64 {
    let order = |node: u64| sha256(&[&login.id().key(), &node.to_be_bytes()]);
    let own = order(own);
    brokers.iter().filter(|node| order(**node) < own).count() as u64
}

/// Asks about one login, and ends it if the provider refuses. `None` if there is nothing to record.
///
/// **Errors** if the provider gave no answer about the login.
async fn check(
    context: &IdentityContext,
    state: &State,
    pauses: &Mutex<Pauses>,
    login: &Login,
) -> Result<Option<ConfirmedLogin>, Error> {
    let field = Field { kind: &Table::Login.name(), name: &login.name, field: REFRESH_TOKEN };
    let found = || {
        let user: User = state.by_id(login.user?)?;
        let directory: Directory = state.by_id(user.directory?)?;
        let sealed = state.secret(Table::Login, login.id(), REFRESH_TOKEN)?;
        let token = context.secrets.open(state, field, &sealed.value).ok()?;
        let secret = client_secret(context, &directory).ok()?;
        Some((user, directory.login.clone()?, directory, sealed, token, secret))
    };
    let Some((user, settings, directory, sealed, token, secret)) = found() else { return Ok(None) };
    let answer = match settings.is_github() {
        true => ask_github(context, &directory, secret.as_deref(), &token).await,
        false => {
            let is_user =
                |subject: &str| matches!(state.user_of(&directory, subject), Ok(Some(it)) if it.id == user.id);
            ask_openid(context, &settings, secret.as_deref(), &token, is_user).await
        }
    };
    let confirmed = ConfirmedLogin { login: login.id(), name: login.name.clone(), ..ConfirmedLogin::default() };
    match answer {
        Ok(Answer::Continues { next_token, member }) => {
            let next = next_token.map(|next| context.secrets.seal(state, SecretScope::Web, field, next.as_bytes()));
            Ok(Some(ConfirmedLogin { refresh_token: next.and_then(Result::ok), github: member, ..confirmed }))
        }
        Ok(Answer::Left) => {
            let logins = vec![ConfirmedLogin { left_organisation: true, ..confirmed }];
            let body = Body::ConfirmLogins(ConfirmLogins { logins });
            end(context, state, login, &user, body, "the user has left the GitHub organisation").await;
            Ok(None)
        }
        Ok(Answer::Deferred { why, wait }) => {
            tracing::warn!(directory = directory.name, user = user.user_name, why, "cannot revalidate a sign-in");
            let deferred_for = pauses.lock().defer_user(user.id(), wait, Instant::now());
            // The time of an outage does not count.
            if deferred_for < Duration::from_millis(DEFERRED_MS_MAX) {
                return Ok(None);
            }
            // All at once: the pause holds up the user's other logins too.
            let is_overdue =
                |it: &Login| (1..context.cluster.now_ms().saturating_sub(DEFERRED_MS_MAX)).contains(&it.checked_ms);
            let overdue: Vec<Login> = state.logins_of(user.id()).into_iter().filter(is_overdue).collect();
            for login in overdue {
                end(context, state, &login, &user, Body::LogOut(LogOut { login: login.id(), refused: false }), why)
                    .await;
            }
            Ok(None)
        }
        Err(Error::Refused(why)) => {
            // The token may have been replaced by another broker, or by the user, who signed in again.
            let is_same = context.newest().await.is_ok_and(|newest| {
                newest.by_id::<Login>(login.id()).is_some_and(|now| now.name == login.name)
                    && newest
                        .secret(Table::Login, login.id(), REFRESH_TOKEN)
                        .is_some_and(|now| now.value == sealed.value)
            });
            if is_same {
                let body = Body::LogOut(LogOut { login: login.id(), refused: true });
                end(context, state, login, &user, body, &why).await;
            }
            Ok(None)
        }
        // A provider that is down refuses nobody.
        Err(error) => {
            tracing::warn!(directory = directory.name, user = user.user_name, %error, "cannot revalidate a sign-in");
            Err(error)
        }
    }
}

async fn ask_openid(
    context: &IdentityContext,
    settings: &spec::Directory,
    secret: Option<&str>,
    token: &[u8],
    is_user: impl Fn(&str) -> bool,
) -> Result<Answer, Error> {
    let refreshed = context.providers.refresh(settings, secret, &String::from_utf8_lossy(token)).await?;
    if !refreshed.claims.as_ref().and_then(|claims| claims.text(settings.claim())).is_none_or(is_user) {
        return Err(Error::Refused("the identity provider returned a different user".to_owned()));
    }
    Ok(Answer::Continues { next_token: refreshed.refresh_token, member: None })
}

async fn ask_github(
    context: &IdentityContext,
    directory: &Directory,
    secret: Option<&str>,
    token: &[u8],
) -> Result<Answer, Error> {
    let provider = context.providers.github(directory)?;
    let tokens = Tokens::decode(token)?;
    let mut next_token = None;
    let mut member = github_member(&provider, &tokens).await;
    if matches!(member, Err(github::Error::TokenInvalid)) {
        let tokens = provider.refresh(secret, &tokens).await?;
        next_token = Some(tokens.encode());
        member = github_member(&provider, &tokens).await;
    }
    match member {
        Ok(member) => Ok(Answer::Continues { next_token, member: Some(member) }),
        Err(github::Error::NotMember { .. }) => Ok(Answer::Left),
        Err(error @ github::Error::TokenInvalid) => Err(error.into()),
        // The old tokens no longer work, so the new ones must be recorded first.
        Err(_) if next_token.is_some() => Ok(Answer::Continues { next_token, member: None }),
        Err(github::Error::Deferred { why, wait }) => Ok(Answer::Deferred { why, wait }),
        Err(github::Error::Provider(error)) => Err(error),
    }
}

/// GitHub sometimes rejects a valid token, so a rejection has to be repeated.
async fn github_member(provider: &github::Github<'_>, tokens: &Tokens) -> Result<GithubMember, github::Error> {
    match provider.member(tokens).await {
        Err(github::Error::TokenInvalid) => {
            tokio::time::sleep(CONFIRM_AFTER).await;
            provider.member(tokens).await
        }
        answer => answer,
    }
}

/// Proposes `body`, which ends the login, and records that.
async fn end(context: &IdentityContext, state: &State, login: &Login, user: &User, body: Body, why: &str) {
    ::metrics::counter!(LOGINS_TOTAL, "outcome" => "ended").increment(1);
    tracing::info!(
        user = user.user_name,
        why,
        "the identity provider no longer accepts a sign-in; signing the user out"
    );
    let result = context.propose_checked(Asker::BROKER, body, None).await;
    let target = super::terminal::target_of(login);
    let actor = format!("user/{}", user.id());
    context
        .record(By { actor: &actor, name: &user.user_name, source: "" }, "logout.refused", &target, state, &result)
        .await;
}
