//! Sign-in settings of directories.

use std::sync::Arc;

use axum::Json;
use axum::extract::State as Extracted;
use selvedge_api::access::{TestDirectory, TestedDirectory};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_broker_core::secrets::Secrets;
use selvedge_broker_identity::login::client_secret;
use selvedge_domain::State;
use selvedge_domain::command::SealedField;
use selvedge_domain::rows::{Directory, SecretScope};
use selvedge_domain::spec::{self, SecretText};
use selvedge_domain::state::{IndexKey, Table};

use crate::Context;
use crate::api::policy::sealing::Owner;

/// Tests a directory's SSO settings against its identity provider.
#[utoipa::path(post, operation_id = "test_directory", path = "/api/v1/directories/test", tag = "access",
    request_body = TestDirectory, responses((status = 200, body = TestedDirectory), (status = 404, body = Problem)))]
pub(crate) async fn test(
    Extracted(context): Extracted<Arc<Context>>,
    caller: Caller,
    Input(TestDirectory { name }): Input<TestDirectory>,
) -> Result<Json<TestedDirectory>, Problem> {
    let state = context.newest().await?;
    let row = state.find::<Directory>(IndexKey::name(&name));
    let row = row.ok_or_else(|| Problem::not_found(format!("directory `{}` not found", clipped(&name))))?;
    let settings = row.login.as_deref().ok_or_else(|| {
        Problem::conflict(format!("directory `{}` has no identity provider: apply a `Directory` object", row.name))
    })?;
    let redirect_uri = context.identity.redirect_uri(settings);
    let secret = client_secret(&context.identity, &row)?;
    let tested = match settings.is_saml() {
        true => context.identity.saml.test(settings).await,
        false if settings.is_github() => match context.identity.providers.github(&row) {
            Ok(github) => github.test(secret.as_deref(), &redirect_uri).await,
            Err(error) => Err(error),
        },
        false => context.identity.providers.test(settings, secret.as_deref(), &redirect_uri).await,
    };
    let outcome = if tested.is_ok() { "done" } else { "failed" };
    context.record_direct(&caller, "directory.test", &format!("Directory/{}", row.name), outcome).await;
    let broker = state.broker(context.cluster.node()).map(|broker| broker.name).unwrap_or_default();
    let has_logout = !settings.is_saml() && context.identity.providers.offers_logout(settings);
    let logout_uri =
        has_logout.then(|| format!("{}{}", context.public_url, selvedge_broker_identity::login::LOGOUT_PATH));
    let error = tested.err().map(|error| error.to_string());
    Ok(Json(TestedDirectory { ok: error.is_none(), broker, redirect_uri, logout_uri, error }))
}

/// The settings as administrators see them, with the secrets sealed; `None` if the directory has none.
pub(crate) fn shown(state: &State, row: &Directory) -> Option<Box<spec::Directory>> {
    let mut settings = row.login.clone()?;
    for (field, value) in settings.secrets() {
        *value = state.secret(Table::Directory, row.id(), field).map(|_| SecretText::SEALED);
    }
    Some(settings)
}

/// Checks the settings, and seals the secrets that were entered.
pub(crate) fn prepare(
    state: &State,
    secrets: &Secrets,
    settings: &mut spec::Directory,
) -> Result<Vec<SealedField>, String> {
    let name = settings.name.clone();
    let wrong = |message: String| format!("directory `{name}`: {message}");
    let checked = if settings.is_saml() {
        selvedge_broker_identity::saml::check(settings)
    } else {
        selvedge_broker_identity::oidc::check(settings)
    };
    checked.map_err(|error| wrong(error.to_string()))?;
    let stored = state.find::<Directory>(IndexKey::name(&name));
    let before = stored.as_ref().and_then(|stored| stored.login.as_deref());
    let owner = Owner {
        table: Table::Directory,
        name: &name,
        id: stored.as_ref().map(Directory::id),
        is_moved: before.is_none_or(|before| settings.leads_elsewhere(before)),
        scope: SecretScope::Web,
    };
    owner.seal(state, secrets, settings.secrets()).map_err(wrong)
}
