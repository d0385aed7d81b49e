//! Checks a token against a join rule, and records why it is refused.

use std::net::SocketAddr;

use selvedge_broker_audit::{AdminChange, clipped};
use selvedge_broker_context::Problem;
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_identity::oidc::issuer_token::{self, Rejection};
use selvedge_domain::State;
use selvedge_domain::rows::{ClaimValues, JoinRule, Proof};
use selvedge_domain::state::IndexKey;
use selvedge_proto::join::Credential;
use selvedge_proto::places::prefix;

use crate::Context;
use crate::server::metrics::JOINS_TOTAL;

/// A verified token that its rule admits.
pub(super) struct Admitted {
    pub rule: JoinRule,
    pub proof: Proof,
}

/// Why a token is refused.
pub(super) struct Refusal {
    /// For the answer, the record and the metric.
    code: &'static str,
    /// For the caller.
    said: String,
    /// For administrators.
    recorded: String,
    /// The token's `sub`, if its signature is valid.
    subject: String,
}

pub(super) async fn admit(
    context: &Context,
    credential: &Credential,
    action: &str,
    source: SocketAddr,
) -> Result<Admitted, Problem> {
    let find = |state: &State| state.find::<JoinRule>(IndexKey::name(&credential.rule));
    let mut rule = find(&context.cluster.state());
    let mut checked = check(context, rule.clone(), credential).await;
    if checked.is_err() {
        // Only failures count, so that one broken pod does not lock out the others behind its address.
        take(context, Who::FailedJoins(prefix(source.ip())))?;
        // The rule may just have been applied at another broker.
        let newest = find(&*context.newest().await?);
        if newest != rule {
            checked = check(context, newest.clone(), credential).await;
            rule = newest;
        }
    }
    match checked {
        Ok(admitted) => Ok(admitted),
        Err(refusal) => Err(refusal.record(context, rule.as_ref(), &credential.rule, action, source).await),
    }
}

async fn check(context: &Context, rule: Option<JoinRule>, credential: &Credential) -> Result<Admitted, Refusal> {
    let Credential { rule: name, token } = credential;
    let rule =
        rule.ok_or_else(|| Refusal::plain("unknown_rule", format!("there is no join rule `{}`", clipped(name))))?;
    let now_s = context.cluster.now_ms() / 1_000;
    let mut proof = issuer_token::verify(&context.identity.providers, &rule.spec, token, now_s).await?;
    // Whatever the token says: policies tell the issuers of one workload apart by it.
    proof.claims.insert("join_rule".to_owned(), ClaimValues { values: vec![rule.spec.name.clone()] });
    let Some(name) = rule.unmet(&proof) else { return Ok(Admitted { rule, proof }) };
    let has = match proof.values(name) {
        [] => format!("the token has no claim `{name}`"),
        values => format!("the token's claim `{name}` is `{}`", clipped(&values.join(", "))),
    };
    Err(Refusal {
        code: "wrong_claim",
        said: format!("{has}, which the join rule does not accept"),
        recorded: format!("{has}; the rule accepts `{}`", rule.spec.claims[name].any.join("`, `")),
        subject: proof.values("sub").concat(),
    })
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        let Rejection { code, said, detail, subject } = rejection;
        let recorded = if detail.is_empty() { said.clone() } else { format!("{said}; {detail}") };
        Self { code, said, recorded, subject }
    }
}

impl Refusal {
    pub(super) fn plain(code: &'static str, said: String) -> Self {
        Self { code, recorded: said.clone(), said, subject: String::new() }
    }

    /// Writes the audit record, and returns the answer.
    pub(super) async fn record(
        self,
        context: &Context,
        rule: Option<&JoinRule>,
        name: &str,
        action: &str,
        source: SocketAddr,
    ) -> Problem {
        count(self.code);
        let record = AdminChange {
            actor: rule.map_or_else(|| "join_rule".to_owned(), super::actor),
            actor_name: clipped(name),
            action: action.to_owned(),
            target: clipped(&self.subject),
            outcome: self.code.to_owned(),
            source: source.to_string(),
            reason: self.recorded,
            ..AdminChange::default()
        };
        context.audit.note_change(record).await;
        match self.code {
            issuer_token::UNREACHABLE => Problem::unavailable(self.code, self.said),
            code => Problem { code, ..Problem::forbidden(self.said) },
        }
    }
}

pub(super) fn count(outcome: &'static str) {
    ::metrics::counter!(JOINS_TOTAL, "outcome" => outcome).increment(1);
}
