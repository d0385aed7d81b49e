//! Join rules, with what has joined and was published by them.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use selvedge_api::enrolment::{IdentityView, JoinRuleList, JoinRuleView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::read::Seen;
use selvedge_broker_identity::oidc::issuer_keys;
use selvedge_broker_jobs::health::join_rules::VOID;
use selvedge_domain::State as Applied;
use selvedge_domain::rows::{Ephemeral, JoinRule};

use crate::Context;

/// Identities listed for one rule.
const LISTED_MAX: usize = 1_000;

/// Lists join rules, with their identities and published applications. Checks that the issuers' keys can be fetched.
#[utoipa::path(get, path = "/api/v1/join-rules", operation_id = "list_join_rules", tag = "enrolment",
    responses((status = 200, body = JoinRuleList)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
) -> Result<Json<JoinRuleList>, Problem> {
    let rules: Vec<JoinRule> = state.rows().collect();
    let keys = join_all(rules.iter().map(|rule| issuer_keys::of(&context.identity.providers, &rule.spec, false))).await;
    let views = move || rules.into_iter().zip(keys).map(|(rule, keys)| view(&state, rule, keys.err())).collect();
    let join_rules = tokio::task::spawn_blocking(views).await.map_err(|error| Problem::internal(&error))?;
    Ok(Json(JoinRuleList { join_rules }))
}

fn view(state: &Applied, rule: JoinRule, unreachable: Option<String>) -> JoinRuleView {
    let identities = state.joined_by(rule.id());
    let identity = |row: &Ephemeral| IdentityView {
        id: row.id().to_string(),
        name: row.name.clone(),
        joined_ms: row.joined_ms,
        expires_ms: row.expires_ms,
        claims: row.notable_claims(&rule),
    };
    let void = rule.is_void(state).then(|| VOID.to_owned());
    JoinRuleView {
        kind: rule.kind().as_str().to_owned(),
        target: rule.spec.target().map(|(_, name)| name.to_owned()).unwrap_or_default(),
        problem: void.or(unreachable.map(|why| format!("cannot get the issuer's keys: {why}"))),
        identity_count: identities.len(),
        identities: identities.iter().rev().take(LISTED_MAX).map(identity).collect(),
        published: state.published_by(&rule).into_iter().map(|segment| segment.name).collect(),
        made_by: rule.maker.map(|maker| maker.name),
        name: rule.spec.name,
        issuer: rule.spec.issuer,
    }
}
