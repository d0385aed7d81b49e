//! Enrolment secrets: provisioning keys, one-time codes, join tokens.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_domain::command::{Body, CreateEnrolKey, RevokeEnrolKey};
use selvedge_domain::limits::NAME_CHARS_MAX;
use selvedge_domain::name::check_object;
use selvedge_domain::rows::{BrokerRole, EnrolKey, EnrolKind, User, Workload};
use selvedge_domain::{Id, State as Applied};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::access::shown_before;
use super::{id_of, no_randomness};
use crate::auth::Caller;
use crate::change::{ChangedInfo, Wanted};
use crate::input::{Input, Params};
use crate::read::Seen;
use crate::{Context, EnrolSecret, Problem, sha256, spelling};

/// What an enrolment secret can enrol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[schema(as = KeyKind)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// A connector, in a connector group.
    Connector,
    /// An instance of a workload.
    Workload,
    /// A user's device.
    Device,
    /// A broker.
    Broker,
    /// A gateway, for a site.
    Gateway,
    /// An agent, for a site.
    Agent,
    /// A portal, into a portal group.
    Portal,
}

impl From<Kind> for EnrolKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Connector => Self::Connector,
            Kind::Workload => Self::Workload,
            Kind::Device => Self::Device,
            Kind::Broker => Self::Broker,
            Kind::Gateway => Self::Gateway,
            Kind::Agent => Self::Agent,
            Kind::Portal => Self::Portal,
        }
    }
}

/// An enrolment secret to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewKey {
    /// What it can enrol.
    kind: Kind,
    /// Descriptive name.
    name: String,
    /// The connector group, the workload, or the user's `userName` (`directory/userName` if several directories have
    /// it). For brokers, their roles (`voter,issuer,web,edge`), or empty for all roles.
    #[serde(default)]
    target: String,
    /// How many times it can be used; 1 by default.
    #[serde(default = "one")]
    uses: u32,
    /// Lifetime in seconds; 3600 by default.
    #[serde(default = "an_hour")]
    life_s: u64,
    /// For connectors: remove each one from the cluster once it has been offline for an hour.
    #[serde(default)]
    ephemeral: bool,
}

fn one() -> u32 {
    1
}

fn an_hour() -> u64 {
    3_600
}

/// A new enrolment secret.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyMade {
    /// ID of the enrolment secret.
    id: String,
    /// The secret. It is shown only once.
    secret: String,
    /// URL of the install script, if this broker serves packages.
    #[serde(skip_serializing_if = "Option::is_none")]
    install_url: Option<String>,
    /// Expiry: cluster time in milliseconds.
    expires_ms: u64,
    #[serde(flatten)]
    changed: ChangedInfo,
}

/// An enrolment secret, without the secret itself.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyView {
    /// ID of the enrolment secret.
    id: String,
    /// What it can enrol.
    kind: &'static str,
    /// Descriptive name.
    name: String,
    /// Name of the connector group, workload or user that it is bound to; for brokers, their roles.
    target: String,
    /// How many times it has been used.
    uses: u32,
    /// How many times it can be used.
    uses_max: u32,
    /// Expiry: cluster time in milliseconds.
    expires_ms: u64,
    /// True if it was revoked.
    revoked: bool,
    /// Who made it, as `token/NAME` or `user/NAME`; null for those from before rules version 3.
    made_by: Option<String>,
    /// True if its connectors are removed once they have been offline for an hour.
    ephemeral: bool,
}

/// Enrolment secrets.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyList {
    /// Enrolment secrets.
    keys: Vec<KeyView>,
}

/// Filter for enrolment secrets.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WhichKeys {
    /// Only those that were made for several uses.
    #[serde(default)]
    reusable: bool,
}

/// Lists enrolment secrets, without the secrets themselves.
#[utoipa::path(get, operation_id = "list_keys", path = "/api/v1/keys", tag = "enrolment", params(WhichKeys),
    responses((status = 200, body = KeyList)))]
pub(super) async fn list(Seen(state): Seen, Params(which): Params<WhichKeys>) -> Json<KeyList> {
    let view = |key: EnrolKey| KeyView {
        id: key.id().to_string(),
        kind: key.kind().as_str(),
        target: match key.kind() {
            EnrolKind::Broker => key.roles().map(BrokerRole::name).collect::<Vec<_>>().join(","),
            kind => target_name(&state, kind, key.target.unwrap_or_default()),
        },
        uses: key.uses,
        uses_max: key.uses_max,
        expires_ms: key.expires_ms,
        revoked: key.revoked,
        ephemeral: key.ephemeral,
        made_by: key.maker.map(|maker| maker.name),
        name: key.name,
    };
    Json(KeyList {
        keys: state.rows::<EnrolKey>().filter(|key| !which.reusable || key.uses_max > 1).map(view).collect(),
    })
}

fn target_name(state: &Applied, kind: EnrolKind, target: Id) -> String {
    let name = match kind {
        EnrolKind::Workload => state.by_id::<Workload>(target).map(|row| row.name),
        EnrolKind::Device => state.by_id::<User>(target).map(|row| row.user_name),
        kind => kind.home().and_then(|home| home.name(state, target)),
    };
    name.unwrap_or_default()
}

/// Creates an enrolment secret. It contains the pin of this cluster's issuer.
#[utoipa::path(post, path = "/api/v1/keys", tag = "enrolment", request_body = NewKey,
    responses((status = 201, body = KeyMade), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(super) async fn create(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewKey>,
) -> Result<Response, Problem> {
    let secret = EnrolSecret::generate(&context.anchors.pin()).ok_or_else(no_randomness)?;
    let secret_sha256 = sha256(secret.reveal());
    let kind = EnrolKind::from(new.kind);
    let life_ms = new.life_s.checked_mul(1_000).ok_or_else(|| Problem::invalid("`life_s` is too large"))?;
    let target = format!("{}:{}", kind.as_str(), new.name);
    let (name, uses_max) = (key_name(kind, new.name), new.uses);
    let key = CreateEnrolKey {
        kind: kind as i32,
        name,
        target: match kind {
            EnrolKind::Device => {
                let state = context.cluster.state();
                spelling::known(&new.target, |name| state.user_named(name).is_ok())
            }
            _ => new.target,
        },
        secret_sha256: secret_sha256.to_vec(),
        uses_max,
        life_ms,
        ephemeral: new.ephemeral,
    };
    let changed = context.change(&caller, &wanted, "key.create", &target, Body::CreateEnrolKey(key)).await?;
    let id = changed.done.ids.last().copied().unwrap_or_default();
    let row = changed.state(&context)?.by_id::<EnrolKey>(id).unwrap_or_default();
    if row.secret_sha256 != secret_sha256 {
        return Err(shown_before());
    }
    let made = KeyMade {
        id: id.to_string(),
        secret: secret.reveal().to_owned(),
        install_url: context.install_url().await,
        expires_ms: row.expires_ms,
        changed: changed.info(&context),
    };
    Ok(changed.answer(StatusCode::CREATED, made))
}

/// Replaces characters that object names must not have. One-time codes are named after their user by default, and user
/// names may have any characters.
fn key_name(kind: EnrolKind, name: String) -> String {
    if kind != EnrolKind::Device || check_object(&name).is_ok() {
        return name;
    }
    let plain = |c: char| if c.is_alphanumeric() || "._-@ /".contains(c) { c } else { '_' };
    name.trim().chars().map(plain).take(NAME_CHARS_MAX).collect()
}

/// Revokes an enrolment secret. Anything already enrolled with it stays enrolled.
#[utoipa::path(delete, operation_id = "revoke_key", path = "/api/v1/keys/{id}", tag = "enrolment",
    params(("id" = String, Path, description = "ID of the enrolment secret")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(super) async fn revoke(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let body = Body::RevokeEnrolKey(RevokeEnrolKey { id: id_of(&id)? });
    let changed = context.change(&caller, &wanted, "key.revoke", &format!("key/{id}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}
