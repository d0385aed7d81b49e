//! Access reviews: collects what the brokers have recorded, and signs the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use selvedge_api::review::{LastUse, Review, ReviewSubject, SignedReview, StatusChange, time};
use selvedge_broker_audit::totals::application;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_domain::rows::Broker;
use selvedge_domain::{offline, policy};
use selvedge_proto::seal::{Signature, ca_chain};

use super::totals::{TotalsRequest, collect};
use super::{entitled, leavers};
use crate::Context;
use crate::ask::{Api, Ask};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// What all brokers know about a subject.
#[derive(Default)]
pub(crate) struct Recorded {
    pub uses: BTreeMap<String, LastUse>,
    /// Oldest first.
    pub changes: Vec<StatusChange>,
}

/// Reviews who can reach an application, or when a user's access ended. `selvedge audit verify` checks the response
/// offline.
#[utoipa::path(post, operation_id = "review", path = "/api/v1/review", tag = "audit", request_body = ReviewSubject,
    responses((status = 200, body = SignedReview), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn create(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(subject): Input<ReviewSubject>,
) -> Result<Json<SignedReview>, Problem> {
    let review = of(&Ask::for_caller(&caller, &context, api), subject).await?;
    signed(&context, review).await.map(Json)
}

/// Makes a review. Its first question to the brokers checks the caller's credential.
pub async fn of(ask: &Ask, subject: ReviewSubject) -> Result<Review, Problem> {
    let context = &ask.context;
    let state = context.newest().await?;
    let removed = state.rows::<Broker>().filter(|row| row.removed);
    let mut review = Review {
        subject: subject.clone(),
        time_ms: 0,
        revision: policy::revision(&state),
        records_since_ms: BTreeMap::new(),
        missing: Vec::new(),
        caveats: removed.map(|row| selvedge_api::audit_export::removed_broker_note(&row.name)).collect(),
        entitled: Vec::new(),
        leavers: Vec::new(),
        offline_for: BTreeMap::new(),
        ca_chain: Vec::new(),
    };
    let mut offline = offline::applications(&state);
    match subject {
        ReviewSubject::Application(name) => {
            let Recorded { uses, .. } = recorded(ask, application(&name), &mut review).await?;
            let segment = super::activity::segment(&state, &name)?.id();
            offline.retain(|it| it.id() == segment);
            let turn = context.limits.reviews.clone().acquire_owned().await;
            let context = context.clone();
            let listed = selvedge_broker_core::background::handle().spawn_blocking(move || {
                let _turn = turn;
                entitled::add(&context, &state, segment, &uses, review)
            });
            review = listed.await.map_err(|error| Problem::internal(&error))??;
        }
        ReviewSubject::User(name) => {
            leavers::add(ask, &state, &name, &mut review).await?;
            let context = context.clone();
            let listed =
                selvedge_broker_core::background::scan(move || entitled::add_applications(&context, &state, review));
            review = listed.await.map_err(|error| Problem::internal(&error))?;
            let users = &review.leavers;
            offline.retain(|it| {
                users.iter().any(|user| user.applications.contains_key(&it.name) || user.uses.contains_key(&it.name))
            });
        }
    }
    review.offline_for = offline.into_iter().map(|it| (it.name, offline::setting_text(it.offline_ms))).collect();
    for list in [&mut review.missing, &mut review.caveats] {
        list.sort();
        list.dedup();
    }
    Ok(Review { time_ms: context.cluster.now_ms(), ..review })
}

/// Signs a review as this broker.
pub async fn signed(context: &Context, review: Review) -> Result<SignedReview, Problem> {
    let sealer =
        context.exporter.sealer().cloned().ok_or_else(|| {
            Problem::unavailable("no_key", "this broker cannot sign access reviews; try another broker")
        })?;
    let task = tokio::task::spawn_blocking(move || {
        let own = sealer.own.now();
        let review = Review { ca_chain: ca_chain(&own, &sealer.anchors), ..review };
        let made = Signature::of_review(&serde_json::json!(review), &own, &sealer.anchors);
        let Signature { signer, authority, signature } = made.map_err(|error| Problem::internal(&error))?;
        Ok(SignedReview { review, signer, authority, signature })
    });
    task.await.map_err(|error| Problem::internal(&error))?
}

/// Asks every broker, and notes in the review what the answers lack.
pub(crate) async fn recorded(ask: &Ask, subject: String, review: &mut Review) -> Result<Recorded, Problem> {
    let answers = collect(ask, &TotalsRequest { subject, span: None, last_activity: false }, ANSWER_TIMEOUT).await?;
    review.missing.extend(answers.missing);
    let mut all = Recorded::default();
    for (broker, view) in answers.given {
        let gap = |gap_ms| format!("Broker {broker} lost some records from before {}.", time(gap_ms));
        review.caveats.extend(view.gap_ms.map(gap));
        review.records_since_ms.extend(view.current.then_some((broker, view.since_ms)));
        all.changes.extend(view.changes);
        for (key, last) in view.uses {
            let known = all.uses.entry(key).or_default();
            *known = last.max(std::mem::take(known));
        }
    }
    all.changes.sort();
    Ok(all)
}
