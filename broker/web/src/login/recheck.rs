//! Regularly asks identity providers whether logins still stand, with the refresh tokens that they issued.
//!
//! Every broker that serves `web` could ask about every login. They take turns: if the first one does not, the next one
//! does a little later.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_core::secrets::Field;
use selvedge_domain::command::{ConfirmLogins, ConfirmedLogin, LogOut};
use selvedge_domain::rows::{Broker, Directory, Login, SecretScope, User};
use selvedge_domain::state::Table;
use selvedge_domain::{Asker, Body, State, sha256};
use tokio_util::sync::CancellationToken;

use super::client_secret;
use crate::Context;
use crate::change::By;
use crate::metrics::LOGINS_TOTAL;
use crate::oidc::Error;

/// How often a login is confirmed.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// How long the next broker waits for the one before it.
const TURN_MS: u64 = 60_000;
/// How often to look for logins that are due.
const LOOK_EVERY: Duration = Duration::from_secs(15);
/// How often to try to record what providers answered, and the pause in between.
const RECORD_ATTEMPTS: u32 = 10;
const RECORD_AGAIN: Duration = Duration::from_secs(2);
/// Logins confirmed at once.
const AT_ONCE: usize = 16;
const REFRESH_TOKEN: &str = selvedge_domain::decide::REFRESH_TOKEN;

/// Confirms logins until `stop`.
pub async fn keep(context: Arc<Context>, interval: Duration, stop: CancellationToken) {
    let every = LOOK_EVERY.min(interval / 4);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(every) => {}
        }
        // Without a lease, this state may be older than what others have decided.
        if context.cluster.lease().open() {
            round(&context, interval).await;
        }
    }
}

async fn round(context: &Context, interval: Duration) {
    let (state, now_ms) = (context.cluster.state(), context.cluster.now_ms());
    let brokers: Vec<u64> =
        state.rows::<Broker>().filter(|broker| SecretScope::Web.admits(broker)).map(|broker| broker.node).collect();
    let interval_ms = interval.as_millis() as u64;
    let is_due = |state: &State, login: &Login| {
        let due_ms = login.checked_ms + interval_ms;
        let wait_ms = || turn(&brokers, context.cluster.node(), login) * TURN_MS.min(interval_ms);
        login.checked_ms != 0 && due_ms <= now_ms && due_ms + wait_ms() <= now_ms && state.user_in(login).is_some()
    };
    let due: Vec<Login> = state.rows::<Login>().filter(|login| is_due(&state, login)).collect();
    for some in due.chunks(AT_ONCE) {
        // Others may have used and replaced a refresh token since the round began.
        let state = context.cluster.state();
        let some = some.iter().filter_map(|login| state.by_id::<Login>(login.id()));
        let some: Vec<Login> = some.filter(|login| is_due(&state, login)).collect();
        let checked = futures::future::join_all(some.iter().map(|login| check(context, &state, login))).await;
        let logins: Vec<ConfirmedLogin> = checked.into_iter().flatten().collect();
        if logins.is_empty() {
            continue;
        }
        let body = Body::ConfirmLogins(ConfirmLogins { logins });
        // Refresh tokens that were replaced cannot be used again, so an election must not lose the new ones.
        for attempt in 1..=RECORD_ATTEMPTS {
            match context.cluster.propose(Asker::BROKER, body.clone(), None).await {
                Ok(_) => break,
                Err(error) if attempt == RECORD_ATTEMPTS => {
                    tracing::warn!(%error, "cannot record that logins were confirmed");
                }
                Err(_) => tokio::time::sleep(RECORD_AGAIN).await,
            }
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
async fn check(context: &Context, state: &State, login: &Login) -> Option<ConfirmedLogin> {
    let user: User = state.by_id(login.user?)?;
    let directory: Directory = state.by_id(user.directory?)?;
    let settings = directory.login.as_deref()?;
    let field = Field { kind: &Table::Login.name(), name: &login.name, field: REFRESH_TOKEN };
    let sealed = state.secret(Table::Login, login.id(), REFRESH_TOKEN)?;
    let token = context.secrets.open(state, field, &sealed.value).ok()?;
    let token = std::str::from_utf8(&token).ok()?;
    let secret = client_secret(context, &directory).ok()?;
    match context.login.providers.refresh(settings, secret.as_deref(), token).await {
        Ok(refreshed) => {
            let subject = refreshed.claims.as_ref().and_then(|claims| claims.text(settings.claim()));
            let is_other = subject.is_some_and(|subject| {
                state.user_of(&directory, subject).ok().flatten().is_none_or(|other| other.id() != user.id())
            });
            if is_other {
                end(context, state, login, &user, "the identity provider confirmed another user").await;
                return None;
            }
            let next = refreshed
                .refresh_token
                .map(|next| context.secrets.seal(state, SecretScope::Web, field, next.as_bytes()));
            Some(ConfirmedLogin {
                login: login.id(),
                refresh_token: next.and_then(Result::ok),
                name: login.name.clone(),
            })
        }
        Err(Error::Refused(why)) => {
            // The token may have been replaced by another broker, or by the user, who signed in again.
            let newest = context.newest().await.ok()?;
            let is_same = newest.by_id::<Login>(login.id()).is_some_and(|now| now.name == login.name)
                && newest.secret(Table::Login, login.id(), REFRESH_TOKEN).is_some_and(|now| now.value == sealed.value);
            if !is_same {
                return None;
            }
            end(context, state, login, &user, &why).await;
            None
        }
        // A provider that is down refuses nobody.
        Err(error) => {
            tracing::warn!(directory = directory.name, user = user.user_name, %error, "cannot confirm a login");
            None
        }
    }
}

async fn end(context: &Context, state: &State, login: &Login, user: &User, why: &str) {
    ::metrics::counter!(LOGINS_TOTAL, "outcome" => "ended").increment(1);
    tracing::info!(user = user.user_name, why, "the identity provider no longer confirms a login; ending it");
    let result = context.propose_checked(Asker::BROKER, Body::LogOut(LogOut { login: login.id() }), None).await;
    let target = super::terminal::target_of(login);
    let actor = format!("user/{}", user.id());
    context
        .record(By { actor: &actor, name: &user.user_name, source: "" }, "logout.refused", &target, state, &result)
        .await;
}
