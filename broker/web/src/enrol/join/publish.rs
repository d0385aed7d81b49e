//! Replaces the segments that a join rule publishes.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Extension, State};
use selvedge_broker_context::Problem;
use selvedge_broker_context::change::By;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::issuing::elsewhere;
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_context::route::Source;
use selvedge_domain::command::{Publish, Service};
use selvedge_domain::{Asker, Body, policy};
use selvedge_proto::join::{self, PublishRequest, Published};

use super::admit::{Admitted, admit};
use crate::Context;

pub(super) async fn publish(
    State(context): State<Arc<Context>>,
    Extension(Source(source)): Extension<Source>,
    Input(request): Input<PublishRequest>,
) -> Result<Json<Published>, Problem> {
    super::to_the_end(async move { replace(&context, request, source).await }).await.map(Json)
}

async fn replace(context: &Context, request: PublishRequest, source: SocketAddr) -> Result<Published, Problem> {
    context.issuer.as_ref().ok_or_else(|| elsewhere(&context.cluster.state()))?;
    let Admitted { rule, proof } = admit(context, &request.credential, "publish", source).await?;
    take(context, Who::Publications(rule.id()))?;
    let numbers = |ports: Vec<u16>| ports.into_iter().map(u32::from).collect();
    let service = |join::Service { name, tcp, udp }| Service { name, tcp: numbers(tcp), udp: numbers(udp) };
    let services: Vec<Service> = request.services.into_iter().map(service).collect();
    let before = context.newest().await?;
    let (state, own, cluster) = (before.clone(), rule.clone(), context.cluster.clone());
    let decider = context.decider.clone();
    let mut publish = Publish { rule: rule.id(), proof, services, expect_revision: None };
    // Reads all segments.
    let prepared = tokio::task::spawn_blocking(move || {
        let mut publication = state.publication(&own, &publish.services)?;
        if !publication.is_in_force() && decider.indexes(&state).policies.has_tests() {
            let breaking = policy::keep_tests(&state, &own, &mut publish, cluster.node(), cluster.now_ms());
            publish.expect_revision = Some(policy::revision(&state));
            publication = state.publication(&own, &publish.services)?;
            publication.refused.extend(breaking);
        }
        Ok::<_, Problem>((publish, publication))
    });
    let (publish, publication) = prepared.await.map_err(|error| Problem::internal(&error))??;
    let domain = rule.spec.publish.as_ref().map(|publish| publish.domain.clone()).unwrap_or_default();
    if !publication.is_in_force() {
        let body = Body::Publish(publish);
        let result = context.propose_checked(Asker::BROKER, body, None).await;
        let by = By { actor: &super::actor(&rule), name: &rule.spec.name, source: &source.to_string() };
        context.record(by, "publish", &domain, &before, &result).await;
        result?;
    }
    Ok(Published { domain, refused: publication.refused })
}
