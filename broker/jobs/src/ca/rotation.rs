//! The steps of a planned rotation.

use std::sync::Arc;

use selvedge_api::ca::{EndRotation, NewAuthority};
use selvedge_broker_context::Problem;
use selvedge_broker_core::issuer::Successor;
use selvedge_domain::State;
use selvedge_domain::command::CaStep;
use selvedge_domain::rows::Broker;
use selvedge_proto::identity::{Authorities, Phase};

use super::{Operator, command, issuer, published, refused, report};
use crate::JobsContext;

/// Which CA remains at the end of a rotation.
#[derive(Clone, Copy, Debug)]
pub(super) enum Keep {
    New,
    Old,
}

pub(super) async fn start(
    context: &Arc<JobsContext>,
    operator: &Operator,
    request: NewAuthority,
) -> Result<(), Problem> {
    // The parser's message could quote a key.
    let successor: Successor = serde_json::from_value(request.successor)
        .map_err(|_| Problem::invalid("`successor` is malformed: use `selvedge ca rotate`"))?;
    if successor.authority.compromised_since_ms().is_some() {
        return Err(Problem::invalid("an emergency rotation needs `sudo selvedge ca rotate --emergency` on a broker"));
    }
    let issuer = issuer(context)?;
    let (state, history) = published(context).await?;
    if history.newest().pin() == successor.authority.pin() && history.phase != Phase::Abandoned {
        return Ok(());
    }
    if !history.phase.is_over() {
        return Err(Problem::conflict("a rotation is already in progress: see `selvedge ca status`"));
    }
    let brokers: Vec<Broker> = state.rows().collect();
    let (row, history) = issuer.start(&history, successor, &brokers, context.cluster.now_ms()).map_err(refused)?;
    let fingerprint = row.fingerprint.clone();
    operator.propose(context, "ca.rotate", &fingerprint, command(&state, &history, CaStep::Start(row), false)).await
}

/// Takes one step towards the end of a rotation.
pub(super) async fn end(
    context: &Arc<JobsContext>,
    operator: &Operator,
    request: &EndRotation,
    keep: Keep,
) -> Result<(), Problem> {
    loop {
        let (state, history) = published(context).await?;
        if history.newest().pin().to_string() != request.fingerprint || history.newest().succession.is_none() {
            return Err(Problem::conflict("no rotation to this CA is in progress: see `selvedge ca status`"));
        }
        let step = match (keep, history.phase) {
            (Keep::New, Phase::TrustBoth) => Step::SignNew,
            (Keep::New, Phase::SignNew) => Step::Finish,
            // The new CA has signed nothing yet.
            (Keep::Old, Phase::TrustBoth) => Step::Abandon,
            (Keep::Old, Phase::SignNew) => Step::RollBack,
            (Keep::Old, Phase::RollingBack) if request.force => Step::Abandon,
            (Keep::New, Phase::Done) | (Keep::Old, Phase::RollingBack | Phase::Abandoned) => return Ok(()),
            (Keep::New, Phase::RollingBack | Phase::Abandoned) => {
                return Err(Problem::conflict("the rotation was rolled back: see `selvedge ca status`"));
            }
            (Keep::Old, Phase::Done) => {
                return Err(Problem::conflict("the rotation is finished, and can no longer be rolled back"));
            }
        };
        if matches!(keep, Keep::New) || history.phase == Phase::RollingBack {
            let status = report::status_at(context, state.clone()).await?;
            if status.blocking_total > 0 && !(request.force && status.can_force()) {
                return Err(Problem::conflict(status.progress()));
            }
        }
        match step.take(context, operator, &state, &history, request.force).await {
            // A driver was quicker.
            Err(problem) if problem.status == 409 && context.cluster.state().ca_revision() != state.ca_revision() => {}
            result => return result,
        }
    }
}

/// A change of phase.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    SignNew,
    Finish,
    RollBack,
    Abandon,
}

impl Step {
    /// Signs and proposes the step. The caller has checked that no machine blocks it.
    pub(super) async fn take(
        self,
        context: &Arc<JobsContext>,
        operator: &Operator,
        state: &State,
        history: &Authorities,
        force: bool,
    ) -> Result<(), Problem> {
        let (action, phase, step) = match self {
            Self::SignNew => ("ca.sign_new", Phase::SignNew, CaStep::SignNew(())),
            Self::Finish => ("ca.finish", Phase::Done, CaStep::Finish(())),
            Self::RollBack => ("ca.rollback", Phase::RollingBack, CaStep::RollBack(())),
            Self::Abandon => ("ca.abandon", Phase::Abandoned, CaStep::Abandon(())),
        };
        let advanced = issuer(context)?.advance(history, phase).map_err(refused)?;
        let fingerprint = history.newest().pin().to_string();
        operator.propose(context, action, &fingerprint, command(state, &advanced, step, force)).await
    }
}
