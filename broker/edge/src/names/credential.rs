//! Issues credentials for servers to clients and workloads.
//!
//! **Invariant:** a credential is decided under the lease, is on disk in the audit log before it is sent, and ends no
//! later than what it is based on. Nothing is written to the cluster's log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use selvedge_api::record::CredentialIssued;
use selvedge_broker_audit::{Record, clipped};
use selvedge_broker_core::server_credentials::{self, Claims};
use selvedge_domain::State;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Account, Accounts, CREDENTIAL_LIFE_MS, Context};
use selvedge_domain::rows::{Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::spec::ServerKind;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{CredentialAnswer, CredentialRequest, Open};

use super::query::valid_state;
use super::resolve::is_within_limit;
use crate::caller::standing::Caller;
use crate::limits::REFUSAL_FLOOR;
use crate::registry::ends::End;
use crate::session::opens::Denial;
use crate::verdict::{approval, first_report};
use crate::{Edge, metrics};

/// The recorded reason when a caller may connect, but not use an account.
const REASON_ACCOUNT: &str = "account_denied";

/// Why no credential is issued.
enum Refusal {
    /// The caller may not connect, or the application has no such credential. Both look the same.
    NotApplicable,
    /// With the text for the user.
    Denied(String),
    /// The same, if it is not a matter of policy.
    Failed(String),
}

/// Answers a `CredentialRequest`.
pub(crate) async fn answer(edge: Arc<Edge>, end: Arc<End>, ask: CredentialRequest) {
    let begun = Instant::now();
    let issued = match &end.caller {
        _ if !is_within_limit(&edge, &end, end.caller.as_ref(), begun) => {
            Err(Refusal::Failed("too many requests".into()))
        }
        _ if !edge.admits_lookup(end.caller.as_ref()) => Err(Refusal::Failed("the broker is overloaded".into())),
        Some(caller) => issue(&edge, &end, caller, &ask).await,
        None => Err(Refusal::Failed("you are not signed in".into())),
    };
    let (outcome, answer) = match issued {
        Ok(answer) => ("issued", answer),
        Err(Refusal::NotApplicable) => {
            tokio::time::sleep_until((begun + REFUSAL_FLOOR).into()).await;
            ("not_applicable", CredentialAnswer::default())
        }
        Err(Refusal::Denied(refusal)) => ("denied", CredentialAnswer { refusal, ..CredentialAnswer::default() }),
        Err(Refusal::Failed(refusal)) => {
            ("failed", CredentialAnswer { refusal, try_another_broker: true, ..CredentialAnswer::default() })
        }
    };
    metrics::credential(outcome);
    end.send(Out::CredentialAnswer(CredentialAnswer { request: ask.request, ..answer }));
}

async fn issue(edge: &Edge, end: &End, caller: &Caller, ask: &CredentialRequest) -> Result<CredentialAnswer, Refusal> {
    let (Ok(host), Ok(port)) = (Host::parse(&ask.host), u16::try_from(ask.port)) else {
        return Err(Refusal::NotApplicable);
    };
    let endpoint = Endpoint { host, port, transport: Transport::Tcp };
    // An account may depend on the device's posture.
    first_report::await_report(edge, end, |_| true).await;
    let invalid = || match edge.ground.lease_open() {
        true => Refusal::Failed("your sign-in or device is no longer valid".into()),
        false => Refusal::Failed("the brokers have no quorum".into()),
    };
    let state = valid_state(edge, caller).ok_or_else(invalid)?;
    let mut context = edge.question(&state, caller);
    // A token also works without a session, so no connector would check the address.
    let is_unresolved = edge.decider.indexes(&state).segments.addresses_of(&endpoint.host).is_empty();
    if is_unresolved && ask.kind == ServerKind::Kubernetes.name() {
        context.unknown.insert(policy::Fact::Address);
    }
    let accounts = edge.accounts(&state, caller, &endpoint, context.clone());
    let accounts = accounts.filter(|it| it.kind.name() == ask.kind).ok_or(Refusal::NotApplicable)?;
    let kind = accounts.kind;
    let is_wanted = |account: &&Account| kind == ServerKind::Kubernetes || account.name == ask.account;
    let chosen = BTreeSet::from_iter(accounts.granted.iter().filter(is_wanted).cloned());
    if chosen.is_empty() {
        return Err(deny(edge, &state, caller, &endpoint, &accounts, &ask.account).await);
    }

    let claims = claims(edge, &state, caller, &endpoint, context, kind, &chosen);
    let signed = server_credentials::sign(&edge.secrets, &state, kind, &claims, &ask.csr);
    let signed = signed.map_err(|error| Refusal::Failed(error.to_string()))?;
    let segment = accounts.verdict.segment.and_then(|id| state.by_id::<Segment>(id)).ok_or(Refusal::NotApplicable)?;
    let record = CredentialIssued {
        party: caller.party(&state),
        credential: kind.name().to_owned(),
        host: endpoint.host.to_string(),
        port,
        segment: segment.id().to_string(),
        segment_name: segment.name,
        accounts: Accounts::describe(&chosen),
        serial: signed.serial,
        key: signed.key,
        expires_ms: claims.expires_ms,
        policies: accounts.policies.into_iter().collect(),
        position: state.position(),
    };
    let recorded = edge.audit.append_durable(&Record::CredentialIssued(Box::new(record))).await;
    recorded.map_err(|_| Refusal::Failed("the broker cannot write its audit log".into()))?;
    // Writing takes time, in which the caller may have been revoked.
    valid_state(edge, caller).ok_or_else(invalid)?;
    let life_ms = claims.expires_ms.saturating_sub(edge.ground.now_ms());
    Ok(CredentialAnswer { credential: signed.text, life_ms, ..CredentialAnswer::default() })
}

fn claims(
    edge: &Edge,
    state: &State,
    caller: &Caller,
    endpoint: &Endpoint,
    context: Context,
    kind: ServerKind,
    chosen: &BTreeSet<Account>,
) -> Claims {
    let now_ms = context.now_ms;
    let groups_at = |at_ms| match kind {
        ServerKind::Kubernetes => policy::groups_for_servers(state, caller.principal, at_ms),
        _ => BTreeSet::new(),
    };
    let groups = groups_at(now_ms);
    let holds_at = |now_ms| {
        let then = edge.accounts(state, caller, endpoint, Context { now_ms, ..context.clone() });
        then.is_some_and(|then| chosen.is_subset(&then.granted)) && groups.is_subset(&groups_at(now_ms))
    };
    let limit_ms = caller.good_until_ms(state).min(now_ms + CREDENTIAL_LIFE_MS);
    Claims {
        expires_ms: policy::holds_until_ms(now_ms, limit_ms, holds_at),
        subject: policy::name_for_servers(state, caller.principal),
        server: kind.server_name(&endpoint.host, endpoint.port),
        accounts: chosen.iter().filter(|it| !it.forwarding).map(|it| it.name.clone()).collect(),
        groups: groups.into_iter().collect(),
        forwarding: chosen.iter().any(|it| it.forwarding),
        now_ms,
    }
}

/// Records a refusal, and tells the caller which accounts they have.
async fn deny(
    edge: &Edge,
    state: &State,
    caller: &Caller,
    endpoint: &Endpoint,
    accounts: &Accounts,
    wanted: &str,
) -> Refusal {
    let Endpoint { host, port, .. } = endpoint;
    let wanted = clipped(wanted);
    let open =
        Open { host: host.to_string(), port: (*port).into(), transport: Transport::Tcp as u32, ..Open::default() };
    if let Ok(denial) = Denial::new(edge, caller, &open, "", Instant::now()) {
        let detail = if wanted.is_empty() { String::new() } else { format!("account `{wanted}`") };
        denial.for_reason(state, REASON_ACCOUNT, detail, &accounts.verdict).await;
    }
    let mut text = match Accounts::describe(&accounts.granted).join(", ") {
        own if own.is_empty() => format!("you have no account on {host}"),
        own => format!("you may not use the account `{wanted}` on {host}; your accounts: {own}"),
    };
    if let Some(segment) = edge.approves_accounts(state, caller, endpoint) {
        let remedy = approval::remedy(state, caller, segment, &host.to_string());
        text += &format!("; an owner can approve more: {}", remedy.replace("HOST:PORT", &format!("{host}:{port}")));
    }
    Refusal::Denied(text)
}
