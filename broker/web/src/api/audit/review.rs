//! Access reviews: collects what the brokers have recorded, and signs the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use selvedge_api::review::{LastUse, PastReview, Review, ReviewSubject, SignedReview, StatusChange, time};
use selvedge_broker_audit::totals::application;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_domain::rows::Broker;
use selvedge_domain::{offline, policy};
use selvedge_proto::seal::{Signature, ca_chain};

use super::totals::{TotalsRequest, collect};
use super::{entitled, leavers, past, period};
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

/// Reviews an earlier time, or lists everybody who could reach an application during a period.
#[utoipa::path(post, operation_id = "review_past", path = "/api/v1/review/past", tag = "audit", request_body = PastReview,
    responses((status = 200, body = SignedReview), (status = 404, body = Problem), (status = 410, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn create_past(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(asked): Input<PastReview>,
) -> Result<Json<SignedReview>, Problem> {
    let review = of_past(&Ask::for_caller(&caller, &context, api), asked).await?;
    signed(&context, review).await.map(Json)
}

/// Makes a review of the present.
pub async fn of(ask: &Ask, subject: ReviewSubject) -> Result<Review, Problem> {
    of_past(ask, PastReview { subject, until: None, since: None }).await
}

/// Makes a review. Its first question to the brokers checks the caller's credential.
pub async fn of_past(ask: &Ask, PastReview { subject, until, since }: PastReview) -> Result<Review, Problem> {
    let context = &ask.context;
    let since_ms = since.as_deref().map(selvedge_api::past::start_of).transpose().map_err(Problem::invalid)?;
    let until = until.or_else(|| since.map(|_| time(context.cluster.now_ms())));
    if until.is_some() {
        // Before any work is done for the caller.
        collect(
            ask,
            &TotalsRequest { subject: "-".to_owned(), span: None, last_activity: false, traffic_from_ms: None },
            ANSWER_TIMEOUT,
        )
        .await?;
    }
    let state = past::state(context, None, context.newest().await?, until.as_deref()).await?;
    let removed = state.rows::<Broker>().filter(|row| row.removed);
    let mut review = Review {
        subject: subject.clone(),
        time_ms: 0,
        revision: policy::revision(&state),
        until_ms: state.past_ms(),
        since_ms,
        gaps: Vec::new(),
        records_since_ms: BTreeMap::new(),
        missing: Vec::new(),
        caveats: removed.map(|row| selvedge_api::audit_export::removed_broker_note(&row.name)).collect(),
        entitled: Vec::new(),
        leavers: Vec::new(),
        offline_for: BTreeMap::new(),
        ca_chain: Vec::new(),
    };
    let mut offline = offline::applications(&state);
    if let Some(since_ms) = since_ms {
        let ReviewSubject::Application(name) = subject else {
            return Err(Problem::invalid("only an application can be reviewed over a period"));
        };
        if since_ms > state.time_ms() {
            return Err(Problem::invalid("the period begins after its end, or in the future"));
        }
        let turn = context.limits.reviews.clone().acquire_owned().await;
        let shared = context.clone();
        let listed = selvedge_broker_core::background::handle().spawn_blocking(move || {
            let _turn = turn;
            // It reads no records, so those of removed brokers do not matter.
            period::add(&shared, &state, &name, since_ms, Review { caveats: Vec::new(), ..review })
        });
        let review = listed.await.map_err(|error| Problem::internal(&error))??;
        return Ok(Review { time_ms: context.cluster.now_ms(), ..review });
    }
    match subject {
        ReviewSubject::Application(name) => {
            let by_id = name.parse().ok().and_then(|id| state.by_id::<selvedge_domain::rows::Segment>(id));
            let name = by_id.filter(|_| super::activity::segment(&state, &name).is_err()).map_or(name, |it| it.name);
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
                users.iter().any(|user| {
                    user.applications.contains_key(&it.name) || user.uses.contains_key(&it.name.to_lowercase())
                })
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
    let answers = collect(
        ask,
        &TotalsRequest { subject, span: None, last_activity: false, traffic_from_ms: None },
        ANSWER_TIMEOUT,
    )
    .await?;
    review.missing.extend(answers.missing);
    let mut all = Recorded::default();
    for (broker, view) in answers.given {
        let gap = |gap_ms| format!("Broker {broker} lost some records from before {}.", time(gap_ms));
        review.caveats.extend(view.gap_ms.map(gap));
        review.records_since_ms.extend(view.current.then_some((broker, view.since_ms)));
        review.caveats.extend(view.ambiguous_names.iter().map(|name| {
            format!("Several applications have had the name {name}. Sessions counted before version 0.5.0 may be credited to the wrong one.")
        }));
        all.changes.extend(view.changes);
        for (key, last) in view.uses {
            let known = all.uses.entry(key).or_default();
            *known = last.max(std::mem::take(known));
        }
    }
    all.changes.sort();
    if let Some(until_ms) = review.until_ms {
        all.changes.retain(|it| it.at_ms <= until_ms);
        if all.uses.extract_if(.., |_, last| last.at_ms > until_ms).count() > 0 {
            review
                .caveats
                .push("Only the last use is recorded, so none is shown for those who had a later one.".to_owned());
        }
    }
    Ok(all)
}
