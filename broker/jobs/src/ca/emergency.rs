//! The emergency rotation. Only the local socket offers it: a thief can impersonate the API, and may have removed the owners.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::{TOKEN_PREFIX, new_secret};
use selvedge_broker_core::issuer::{self, Successor};
use selvedge_cluster::Frame;
use selvedge_domain::command::{BrokerKey, EmergencyRotation, RecoverFromTheft, Suspects};
use selvedge_domain::rows::{Account, Broker, BrokerRole, Certificate, Directory, EnrolKind, JoinRule, Secret, User};
use selvedge_domain::state::Table;
use selvedge_domain::theft::Review;
use selvedge_domain::{Body, Id, State, audit};
use selvedge_proto::identity::Pin;
use serde::{Deserialize, Serialize};

use super::Operator;
use crate::JobsContext;

/// Most changes in a report.
const CHANGES_MAX: usize = 20_000;
/// How long removed brokers may take to leave the Raft membership, and this one to open the new keys.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const SETTLE_POLL: Duration = Duration::from_millis(100);

/// What the operator knows about a theft.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Theft {
    /// Its earliest possible time, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Names or node IDs of the stolen brokers; `None` if the operator has not said whether there are any.
    pub stolen: Option<Vec<String>>,
    /// Confirmed keys of other brokers, as [`BrokerKey`] prints them.
    pub keep: Vec<String>,
}

/// What an emergency rotation affects, and what it leaves to the operator.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// Names of the brokers that are removed.
    pub removed_brokers: Vec<String>,
    /// The brokers that get the new keys, with their peer addresses.
    pub kept_brokers: Vec<String>,
    /// Identities with a certificate that was issued since the theft.
    pub quarantined: Vec<String>,
    /// Local users who need a new invitation.
    pub reset_accounts: Vec<String>,
    /// Join rules that must be applied again.
    pub deleted_join_rules: Vec<String>,
    /// Directories that need a new SCIM token.
    pub directories: Vec<String>,
    /// Stored secrets that only their issuers can replace.
    pub exposed_secrets: Vec<String>,
    /// The first changes since the theft. They are not undone.
    pub changes: Vec<Change>,
    /// Number of changes since the theft.
    pub changes_total: usize,
    /// Position of the first event since the theft.
    pub first_event: Option<Id>,
    /// False if the event journal does not reach back to the theft.
    pub journal_complete: bool,
}

/// A change of one object.
#[derive(Debug, Serialize, Deserialize)]
pub struct Change {
    /// Cluster time, in milliseconds.
    pub time_ms: u64,
    /// Position in the event journal.
    pub position: Id,
    /// Kind of the object.
    pub kind: String,
    /// Name of the object.
    pub name: String,
    /// `created`, `changed` or `deleted`.
    pub change: String,
}

/// The result of an emergency rotation.
#[derive(Serialize, Deserialize)]
pub struct Rotated {
    /// Fingerprint of the new authority.
    pub pin: Pin,
    /// The only valid administrator's token.
    pub token: String,
    /// URLs of the web listeners, this broker's first.
    pub endpoints: Vec<String>,
    /// What was affected.
    pub report: Report,
}

/// Checks a request and reports what it would affect. Changes nothing.
pub async fn preview(context: &Arc<JobsContext>, theft: &Theft, own_key: &BrokerKey) -> Result<Report, Problem> {
    let (state, _) = super::published(context).await?;
    Ok(plan(context, &state, theft, own_key).await?.1)
}

/// Removes the stolen brokers, then replaces all keys and credentials in one command.
pub async fn rotate(
    context: &Arc<JobsContext>,
    uid: u32,
    theft: &Theft,
    own_key: &BrokerKey,
    successor: Successor,
) -> Result<Rotated, Problem> {
    if successor.authority.compromised_since_ms() != Some(theft.since_ms) {
        return Err(Problem::invalid("the new authority does not declare the old ones compromised"));
    }
    let operator = Operator::Local { uid };
    remove_stolen(context, &operator, theft).await?;
    let (state, history) = super::published(context).await?;
    let (suspects, report) = plan(context, &state, theft, own_key).await?;

    let sealing_key = context.secrets.next_sealing_key().map_err(failed)?;
    let own = Broker { sealing_key, ..own_row(context, &state)? };
    let started =
        super::issuer(context)?.start(&history, successor, std::slice::from_ref(&own), context.cluster.now_ms());
    let (successor, history) = started.map_err(failed)?;
    let mut knock_secret = vec![0; 32];
    aws_lc_rs::rand::fill(&mut knock_secret).map_err(|_| failed(issuer::Error::Random))?;
    let token = new_secret(TOKEN_PREFIX).ok_or_else(|| failed(issuer::Error::Random))?;
    let rotation = EmergencyRotation {
        expect_revision: state.ca_revision(),
        successor,
        document: history.to_bytes(),
        knock_secret,
        secret_keys: context.secrets.replacement_keys(&state, &own).map_err(failed)?,
        sealing_key: own.sealing_key,
        owner_sha256: selvedge_proto::identity::sha256(token.as_bytes()).to_vec(),
        kept_sha256: suspects.kept_sha256(&state),
        suspects,
    };
    let body = Body::RecoverFromTheft(RecoverFromTheft { stolen: Vec::new(), rotation: Some(Box::new(rotation)) });
    if let Err(problem) = operator.propose(context, "ca.emergency", "cluster", body).await {
        // The rotation can end the connection that its own result would have arrived on.
        let is_committed = |state: Arc<State>| state.ca().is_some_and(|ca| ca.document == history.to_bytes());
        if !context.newest().await.is_ok_and(is_committed) {
            return Err(problem);
        }
    }
    // The operator's next command needs the new keys. The rotation is committed, so a delay is no error.
    let deadline = tokio::time::Instant::now() + SETTLE_TIMEOUT;
    while !super::issuer(context)?.holds(history.newest().serial) && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(SETTLE_POLL).await;
    }
    Ok(Rotated { pin: history.newest().pin(), token, endpoints: endpoints(&state, own.node), report })
}

/// URLs of the members' web listeners, starting with that of broker `first`.
pub fn endpoints(state: &State, first: u64) -> Vec<String> {
    let mut brokers: Vec<Broker> = state.rows::<Broker>().filter(|row| !row.removed && !row.web.is_empty()).collect();
    brokers.sort_by_key(|row| row.node != first);
    brokers.iter().map(|row| format!("https://{}", row.web)).collect()
}

/// Returns once the stolen brokers no longer receive the log, which will contain the new knock secret.
async fn remove_stolen(context: &Arc<JobsContext>, operator: &Operator, theft: &Theft) -> Result<(), Problem> {
    let state = context.newest().await?;
    let mut stolen = stolen_brokers(&state, theft, context.cluster.node())?;
    // A removal that has begun must end before the next one is allowed.
    stolen.sort_by_key(|broker| !broker.removed);
    for broker in stolen {
        if !broker.removed {
            let body = Body::RecoverFromTheft(RecoverFromTheft { stolen: vec![broker.node], rotation: None });
            operator.propose(context, "broker.remove", &format!("broker/{}", broker.node), body).await?;
        }
        wait_until_dropped(context, broker.node).await?;
    }
    Ok(())
}

async fn wait_until_dropped(context: &JobsContext, node: u64) -> Result<(), Problem> {
    let deadline = tokio::time::Instant::now() + SETTLE_TIMEOUT;
    while context.cluster.status().members.iter().any(|member| member.node == node) {
        if tokio::time::Instant::now() >= deadline {
            let detail = "a stolen broker is still a Raft member, so nothing was rotated: block it at the firewall, \
                          then repeat the command";
            return Err(Problem::conflict(detail));
        }
        tokio::time::sleep(SETTLE_POLL).await;
    }
    Ok(())
}

async fn plan(
    context: &JobsContext,
    state: &State,
    theft: &Theft,
    own_key: &BrokerKey,
) -> Result<(Suspects, Report), Problem> {
    let own = own_row(context, state)?.node;
    if theft.since_ms > context.cluster.now_ms() {
        return Err(Problem::invalid("`--since` is in the future: give the earliest possible time of the theft"));
    }
    let stolen = stolen_brokers(state, theft, own)?;
    let mut confirmed = vec![own_key.clone()];
    for text in &theft.keep {
        let invalid = || Problem::invalid(format!("`--keep {text}` is not the output of `selvedge ca broker-key`"));
        confirmed.push(BrokerKey::parse(text).ok_or_else(invalid)?);
    }
    let mut review = Review::new(theft.since_ms, confirmed);
    let mut report = read_journal(context, state, &mut review).await?;

    let is_kept = |broker: &Broker| !broker.removed && stolen.iter().all(|other| other.node != broker.node);
    let described = |broker: Broker| format!("{} (node {} at {})", broker.name, broker.node, broker.peer);
    let unconfirmed = review.unconfirmed_brokers(state).into_iter().filter(|row| row.node != own && is_kept(row));
    let unconfirmed: Vec<String> = unconfirmed.map(described).collect();
    if !unconfirmed.is_empty() {
        return Err(Problem::conflict(format!(
            "the thief may have added, changed or certified these brokers: {}. Run `sudo selvedge ca broker-key` on each \
             that you still control, and pass its current output with `--keep`; name the others with `--stolen`",
            unconfirmed.join(", ")
        )));
    }
    report.kept_brokers = state.rows::<Broker>().filter(is_kept).map(described).collect();
    report.removed_brokers = stolen.iter().map(|broker| broker.name.clone()).collect();
    list_affected(state, &review.suspects, &mut report);
    Ok((review.suspects, report))
}

fn own_row(context: &JobsContext, state: &State) -> Result<Broker, Problem> {
    let roles = [BrokerRole::Voter, BrokerRole::Issuer, BrokerRole::Web];
    let own = state.broker(context.cluster.node()).filter(|own| roles.iter().all(|role| own.has(*role)));
    own.ok_or_else(|| {
        Problem::conflict(
            "run this on a broker with the roles `voter`, `issuer` and `web`; if none is left, restore a backup",
        )
    })
}

/// Includes brokers that were removed already, so that the command can be repeated.
fn stolen_brokers(state: &State, theft: &Theft, own: u64) -> Result<Vec<Broker>, Problem> {
    let others: Vec<Broker> = state.rows::<Broker>().filter(|broker| broker.node != own).collect();
    if theft.stolen.is_none() && others.iter().any(|broker| !broker.removed) {
        return Err(Problem::invalid(
            "name each stolen broker with `--stolen`, or it gets the new keys; if only a backup leaked, add \
             `--no-stolen-broker`",
        ));
    }
    let names = theft.stolen.as_deref().unwrap_or_default();
    let is_named = |broker: &Broker, name: &str| broker.name == name || name.parse::<u64>() == Ok(broker.node);
    if let Some(name) = names.iter().find(|name| !others.iter().any(|broker| is_named(broker, name))) {
        return Err(Problem::not_found(format!(
            "`--stolen {name}`: no other broker has this name or node ID; run the command on a broker that you keep, \
             and omit `--stolen` if it is the only one"
        )));
    }
    Ok(others.into_iter().filter(|broker| names.iter().any(|name| is_named(broker, name))).collect())
}

/// Reads all retained events: a search by time would miss those after a rewind.
async fn read_journal(context: &JobsContext, state: &State, review: &mut Review) -> Result<Report, Problem> {
    let mut report = Report::default();
    let last = state.position();
    let after = |seq: u64| context.cluster.events_unqueued(Id::new(last.epoch, seq + 1)).boxed();
    let mut frames = after(state.meta().journal_compacted);
    loop {
        let (position, events) =
            match frames.next().await.ok_or_else(|| Problem::conflict("this broker is stopping"))? {
                Ok(Frame::Events { position, events, .. }) => (position, events),
                Ok(Frame::Bookmark { .. }) => break,
                // Only the stolen broker may have had the oldest events.
                Err(selvedge_cluster::Error::Elsewhere { upto, brokers }) if brokers.is_empty() => {
                    review.suspects.is_incomplete = true;
                    frames = after(upto);
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
        events.iter().for_each(|envelope| review.read(state, envelope));
        if let Some(time_ms) = review.first.and(events.first()).map(|envelope| envelope.time_ms) {
            for audit::Change { kind, name, change, .. } in audit::changes(None, state, &events) {
                report.changes_total += 1;
                if report.changes.len() < CHANGES_MAX {
                    report.changes.push(Change { time_ms, position, kind, name, change });
                }
            }
        }
        if position >= last {
            break;
        }
    }
    Ok(Report { first_event: review.first, journal_complete: !review.suspects.is_incomplete, ..report })
}

fn list_affected(state: &State, suspects: &Suspects, report: &mut Report) {
    let certificates = state.rows::<Certificate>().filter(|row| suspects.has_certificate(row));
    let ids: BTreeSet<Id> = certificates.filter_map(|row| row.subject.rsplit('/').next()?.parse().ok()).collect();
    let enrolled = EnrolKind::WITH_ID.into_iter().flat_map(|kind| state.all_enrolled(kind));
    let quarantined = enrolled.filter(|row| !row.revoked && ids.contains(&row.id));
    report.quarantined = quarantined.map(|row| format!("{} ({})", row.name, row.subject)).collect();

    let accounts = state.rows::<Account>().filter(|row| suspects.has_account(row) || row.invitation.is_some());
    report.reset_accounts =
        accounts.filter_map(|row| state.by_id::<User>(row.id())).map(|user| user.user_name).collect();
    let rules = state.rows::<JoinRule>().filter(|rule| suspects.has_changed(rule.id()));
    report.deleted_join_rules = rules.map(|rule| rule.spec.name).collect();
    report.directories =
        state.rows::<Directory>().filter(|row| !row.token_sha256.is_empty()).map(|row| row.name).collect();

    let replaced = [Table::Account, Table::Login, Table::PhoneAccess, Table::WebCertificate].map(|table| table as u32);
    let secrets = state.rows::<Secret>().filter(|secret| !replaced.contains(&secret.table));
    let described =
        |secret: Secret| state.owner_of(&secret).map(|(kind, name)| format!("{kind} {name}: {}", secret.field));
    report.exposed_secrets = secrets.filter_map(described).collect();
}

/// The caller is root on this machine, and may see every cause.
fn failed(error: impl std::fmt::Display) -> Problem {
    Problem::conflict(format!("cannot rotate the certificate authority: {error}"))
}
