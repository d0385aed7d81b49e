//! What is used, and narrow policies for it.
//!
//! Every broker has its own records, so the routes about the whole cluster ask all brokers with the role `web`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use selvedge_api::Open;
use selvedge_api::usage::{
    ApplicationView, Discovered, KeptView, LaterView, Only, PartView, PolicyUsage, PolicyUseView, Since,
    SuggestRequest, Suggested, SuggestionView, UseView,
};
use selvedge_broker_audit::usage::{Deciding, Recorded, read};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{Permit, Principal};
use selvedge_domain::rows::{self, Revision, Transport, User, Workload};
use selvedge_domain::segment::{Endpoint, transport_name};
use selvedge_domain::spec::{Kind, Object};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::usage::{Application, Draft, Part, Standing, Survey, Use, merged};
use selvedge_domain::{Id, State as Applied, agent};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::objects::of_kind;
use crate::Context;
use crate::api::audit::flows;
use crate::ask::{Api, Ask, Refused};

/// Longest wait for the records of another broker.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(90);
/// Uses in one answer, the latest ones.
const USES_MAX: usize = 200_000;
/// Users listed for each part of an application, those with the most sessions.
const USERS_MAX: usize = 100;

/// What one broker has recorded, in a compact form.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct UsageView {
    /// Everything since this time is included: cluster time in milliseconds.
    since_ms: u64,
    /// Users and workloads, such as `user/1-42`.
    principals: Vec<String>,
    /// Requested applications.
    applications: Vec<EndpointView>,
    /// Sets of policies that permit something: their IDs, with `~` in front of simulated ones.
    permits: Vec<Vec<String>>,
    /// For each principal and application: their places in `principals` and `applications`, whether the current
    /// policies allow it (0), would if simulated ones were enforced (1) or do not (2), the place in `permits`, the
    /// numbers of sessions and of denied attempts, and the times of the first and the last.
    #[schema(value_type = Vec<Vec<u64>>)]
    uses: Vec<[u64; 8]>,
    /// For each policy that decided: how often, and when last.
    #[schema(value_type = BTreeMap<String, Vec<u64>>)]
    policies: BTreeMap<String, [u64; 2]>,
}

/// A requested application.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct EndpointView {
    /// Host name or address.
    host: String,
    /// Port.
    port: u16,
    /// `tcp` or `udp`.
    transport: String,
}

/// Returns what the responding broker has recorded about the use of applications and policies.
#[utoipa::path(post, path = "/api/v1/usage", tag = "policy", request_body = Since,
    responses((status = 200, body = UsageView)))]
pub(crate) async fn usage(
    State(context): State<Arc<Context>>,
    Input(Since { since_ms }): Input<Since>,
) -> Result<Json<UsageView>, Problem> {
    let task = tokio::task::spawn_blocking(move || {
        let state = context.cluster.state();
        let indexes = context.decider.indexes(&state);
        let recorded = read(
            context.audit.journal(),
            &state,
            &indexes,
            context.live_sessions(),
            since_ms,
            context.cluster.now_ms(),
        );
        recorded.map(|recorded| Json(UsageView::of(recorded))).map_err(|error| Problem::internal(&error))
    });
    task.await.map_err(|error| Problem::internal(&error))?
}

/// Numbers values in the order in which they appear.
struct Places<T>(BTreeMap<T, u64>);

impl<T: Ord> Places<T> {
    fn of(&mut self, value: T) -> u64 {
        let next = self.0.len() as u64;
        *self.0.entry(value).or_insert(next)
    }

    fn list(self) -> Vec<T> {
        let mut all: Vec<(u64, T)> = self.0.into_iter().map(|(value, place)| (place, value)).collect();
        all.sort_by_key(|(place, _)| *place);
        all.into_iter().map(|(_, value)| value).collect()
    }
}

impl UsageView {
    fn of(Recorded { mut uses, policies, mut since_ms }: Recorded) -> Self {
        uses.sort_by_key(|one| std::cmp::Reverse(one.last_ms));
        if let Some(first_left_out) = uses.get(USES_MAX) {
            since_ms = since_ms.max(first_left_out.last_ms + 1);
        }
        let (mut principals, mut applications, mut permits) =
            (Places(BTreeMap::new()), Places(BTreeMap::new()), Places(BTreeMap::new()));
        let permit = |one: &Permit| format!("{}{}", if one.is_simulated { "~" } else { "" }, one.policy);
        let uses = uses.iter().take(USES_MAX).map(|one| {
            let Endpoint { host, port, transport } = &one.endpoint;
            let transport = transport_name(*transport).to_owned();
            let standing = match one.standing {
                Standing::Allowed => 0,
                Standing::Suspended => 1,
                Standing::Denied => 2,
            };
            [
                principals.of(one.principal.to_string()),
                applications.of(EndpointView { host: host.to_string(), port: *port, transport }),
                standing,
                permits.of(one.permits.iter().map(permit).collect::<Vec<_>>()),
                one.sessions,
                one.refused,
                one.first_ms,
                one.last_ms,
            ]
        });
        let uses = uses.collect();
        let policies = policies.into_iter().map(|(name, Deciding { times, last_ms })| (name, [times, last_ms]));
        Self {
            since_ms,
            principals: principals.list(),
            applications: applications.list(),
            permits: permits.list(),
            uses,
            policies: policies.collect(),
        }
    }

    /// The uses that this build understands.
    fn uses(&self) -> impl Iterator<Item = Use> {
        let at = |place: u64| usize::try_from(place).unwrap_or(usize::MAX);
        let permit = |text: &String| {
            let id = text.strip_prefix('~');
            Some(Permit { policy: id.unwrap_or(text).parse().ok()?, is_simulated: id.is_some() })
        };
        self.uses.iter().filter_map(move |one| {
            let [principal, application, standing, permits, sessions, refused, first_ms, last_ms] = *one;
            let EndpointView { host, port, transport } = self.applications.get(at(application))?;
            let transport = if transport == "udp" { Transport::Udp } else { Transport::Tcp };
            Some(Use {
                principal: self.principals.get(at(principal))?.parse().ok()?,
                endpoint: Endpoint { host: Host::parse(host).ok()?, port: *port, transport },
                sessions,
                refused,
                first_ms,
                last_ms,
                standing: match standing {
                    0 => Standing::Allowed,
                    1 => Standing::Suspended,
                    _ => Standing::Denied,
                },
                permits: self.permits.get(at(permits))?.iter().filter_map(permit).collect(),
            })
        })
    }
}

/// What all brokers have recorded.
struct Collected {
    uses: Vec<Use>,
    policies: BTreeMap<String, Deciding>,
    since_ms: u64,
    missing: Vec<String>,
}

async fn collected(ask: &Ask, since_ms: u64) -> Result<Collected, Refused> {
    let answers = ask.send::<UsageView>("POST", "/api/v1/usage", &Since { since_ms }, ANSWER_TIMEOUT).await?;
    let mut uses = Vec::new();
    let mut all = Collected { uses: Vec::new(), policies: BTreeMap::new(), since_ms, missing: answers.missing };
    for (_, view) in &answers.given {
        all.since_ms = all.since_ms.max(view.since_ms);
        uses.extend(view.uses());
        for (name, [times, last_ms]) in &view.policies {
            all.policies.entry(name.clone()).or_default().add(Deciding { times: *times, last_ms: *last_ms });
        }
    }
    all.uses = merged(uses);
    Ok(all)
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        Self::new(refused.status, "refused", "cannot query the brokers", refused.why)
    }
}

/// Discovers the hosts and ports in use within broad applications (wildcards, networks or more than 100 ports), and
/// their users.
#[utoipa::path(post, path = "/api/v1/discover", tag = "policy", request_body = Since,
    responses((status = 200, body = Discovered)))]
pub(crate) async fn discover(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(Since { since_ms }): Input<Since>,
) -> Result<Json<Discovered>, Problem> {
    Ok(Json(discovered(&Ask::for_caller(&caller, &context, api), since_ms).await?))
}

/// What is used through broad segments.
pub async fn discovered(ask: &Ask, since_ms: u64) -> Result<Discovered, Refused> {
    let Collected { uses, since_ms, missing, .. } = collected(ask, since_ms).await?;
    let applications = surveyed(&ask.context, uses, |state, survey| {
        let application = |application: Application<'_>| {
            let parts = application.parts.into_iter().map(|part| part_view(state, survey, part));
            ApplicationView { name: application.name, parts: parts.collect() }
        };
        survey.applications().into_iter().map(application).collect()
    });
    Ok(Discovered { since_ms, missing, applications: applications.await? })
}

/// Evaluates uses under the current configuration.
async fn surveyed<T: Send + 'static>(
    context: &Arc<Context>,
    uses: Vec<Use>,
    work: impl FnOnce(&Applied, &Survey<'_>) -> T + Send + 'static,
) -> Result<T, Refused> {
    let context = context.clone();
    let task = tokio::task::spawn_blocking(move || {
        let state = context.cluster.state();
        let indexes = context.decider.indexes(&state);
        work(&state, &Survey::new(&state, &indexes.segments, &indexes.policies, &uses))
    });
    task.await.map_err(|error| Refused {
        status: http::StatusCode::INTERNAL_SERVER_ERROR,
        why: Problem::internal(&error).detail,
    })
}

fn part_view(state: &Applied, survey: &Survey<'_>, part: Part<'_>) -> PartView {
    let name = |principal: Principal| match principal {
        Principal::User(id) => state.by_id::<User>(id).map(|user| user.user_name),
        Principal::Workload(id) => state.by_id::<Workload>(id).map(|workload| workload.name),
        Principal::Anonymous(id) => {
            state.by_id::<selvedge_domain::rows::WebApplication>(id).map(|row| format!("anonymous ({})", row.spec.name))
        }
        Principal::Device(_) => None,
    };
    let mut by_name: BTreeMap<String, UseView> = BTreeMap::new();
    for one in &part.uses {
        let name = name(one.principal).unwrap_or_else(|| one.principal.to_string());
        let new = || UseView { name: name.clone(), sessions: 0, refused: 0, last_ms: 0 };
        let user = by_name.entry(name.clone()).or_insert_with(new);
        user.sessions += one.sessions;
        user.refused += one.refused;
        user.last_ms = user.last_ms.max(one.last_ms);
    }
    let mut users: Vec<UseView> = by_name.into_values().collect();
    users.sort_by_key(|user| std::cmp::Reverse((user.sessions, user.refused)));
    let port = |(transport, port): &(Transport, u16)| match transport {
        Transport::Tcp => port.to_string(),
        Transport::Udp => format!("{port}/udp"),
    };
    let objects = match survey.can_narrow(&part.through) {
        true => part.segments(state).map(Object::Segment).map(Open::Known).to_vec(),
        false => Vec::new(),
    };
    PartView {
        sessions: users.iter().map(|user| user.sessions).sum(),
        refused: users.iter().map(|user| user.refused).sum(),
        last_ms: users.iter().map(|user| user.last_ms).max().unwrap_or_default(),
        people: users.len(),
        users: users.into_iter().take(USERS_MAX).collect(),
        hosts: part.hosts.iter().map(ToString::to_string).collect(),
        ports: part.ports.iter().map(port).collect(),
        through: part.through.name,
        name: part.name,
        objects,
    }
}

/// Suggests least-privilege applications, groups and policies from recorded usage. Changes nothing.
#[utoipa::path(post, path = "/api/v1/suggest", tag = "policy", request_body = SuggestRequest,
    responses((status = 200, body = Suggested)))]
pub(crate) async fn suggest(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(SuggestRequest { since_ms, keep, only }): Input<SuggestRequest>,
) -> Result<Json<Suggested>, Problem> {
    Ok(Json(suggested(&Ask::for_caller(&caller, &context, api), since_ms, keep, only).await?))
}

/// Suggestions from what all brokers have recorded.
pub async fn suggested(ask: &Ask, since_ms: u64, keep: Vec<String>, only: Option<Only>) -> Result<Suggested, Refused> {
    let mut all = match only {
        Some(Only::Software) => Suggested::default(),
        _ => narrowed(ask, since_ms, keep).await?,
    };
    if only != Some(Only::Applications) {
        let (proposal, since_ms, missing) = flows::examined(ask, since_ms, agent::suggest).await?;
        all.objects
            .extend(proposal.software.into_iter().map(|software| Open::Known(Object::Software(software.into()))));
        all.objects.extend(proposal.policies.into_iter().map(Object::Policy).map(Open::Known));
        all.missing.retain(|broker| !missing.contains(broker));
        all.missing.extend(missing);
        (all.since_ms, all.left_out) = (all.since_ms.max(since_ms), proposal.left_out);
    }
    Ok(all)
}

async fn narrowed(ask: &Ask, since_ms: u64, keep: Vec<String>) -> Result<Suggested, Refused> {
    let state = ask.context.cluster.state();
    if let Some(name) = keep.iter().find(|name| state.find::<rows::Policy>(IndexKey::name(name)).is_none()) {
        return Err(Refused { status: http::StatusCode::NOT_FOUND, why: format!("policy `{name}` not found") });
    }
    let Collected { uses, since_ms, missing, .. } = collected(ask, since_ms).await?;
    let work = move |state: &Applied, survey: &Survey<'_>| {
        let Draft { segments, groups, suggestions, replaced, kept, later } = survey.draft(&keep);
        let name = |id: &Id| state.by_id::<rows::Policy>(*id).map(|row| row.name);
        let replaced: Vec<String> = replaced.iter().filter_map(name).collect();
        let mut objects: Vec<Object> = segments.into_iter().map(Object::Segment).collect();
        objects.extend(groups.into_iter().map(Object::Group));
        objects.extend(suggestions.iter().map(|one| Object::Policy(one.policy.clone())));
        let policies = if replaced.is_empty() { Vec::new() } else { of_kind(state, Some(Kind::Policy)) };
        objects.extend(policies.into_iter().filter_map(|object| match object {
            Object::Policy(mut policy) if replaced.contains(&policy.name) => {
                policy.simulate = true;
                Some(Object::Policy(policy).as_written())
            }
            _ => None,
        }));
        let suggestions = suggestions.into_iter().map(|one| SuggestionView {
            policy: one.policy.name,
            used: one.used,
            refused: one.refused,
            permitted: one.permitted,
            missed: one.missed,
        });
        Suggested {
            since_ms,
            missing,
            objects: objects.into_iter().map(Open::Known).collect(),
            suggestions: suggestions.collect(),
            replaced,
            kept: kept.into_iter().map(|kept| KeptView { policy: kept.policy, why: kept.why.to_owned() }).collect(),
            later: later.map(|later| LaterView { from_ms: later.from_ms, new: later.new, missed: later.missed }),
            left_out: Vec::new(),
        }
    };
    surveyed(&ask.context, uses, work).await
}

/// Lists all policies with their hit counts: sessions and denials or, for microsegmentation policies, connections.
#[utoipa::path(post, path = "/api/v1/policies/usage", tag = "policy", request_body = Since,
    responses((status = 200, body = PolicyUsage)))]
pub(crate) async fn of_policies(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(Since { since_ms }): Input<Since>,
) -> Result<Json<PolicyUsage>, Problem> {
    let ask = Ask::for_caller(&caller, &context, api);
    let mut collected = collected(&ask, since_ms).await?;
    let (talk, flows_since_ms, missing) =
        flows::examined(&ask, since_ms, selvedge_domain::agent::review::deciding).await?;
    collected.policies.extend(talk.into_iter().map(|(name, (times, last_ms))| (name, Deciding { times, last_ms })));
    collected.since_ms = collected.since_ms.max(flows_since_ms);
    collected.missing =
        std::collections::BTreeSet::from_iter(collected.missing.into_iter().chain(missing)).into_iter().collect();
    let task = tokio::task::spawn_blocking(move || {
        let state = context.cluster.state();
        let created = created(&state);
        let view = |row: rows::Policy| {
            let used = collected.policies.get(&row.name).copied();
            PolicyUseView {
                effect: if row.is_deny() { "forbid" } else { "permit" }.to_owned(),
                simulated: row.mode() == rows::PolicyMode::Simulate,
                times: used.unwrap_or_default().times,
                last_ms: used.map(|used| used.last_ms),
                created_ms: created.get(&row.id()).copied(),
                name: row.name,
            }
        };
        let mut policies: Vec<PolicyUseView> = state.rows::<rows::Policy>().map(view).collect();
        policies.sort_by(|a, b| (a.last_ms, &a.name).cmp(&(b.last_ms, &b.name)));
        Json(PolicyUsage { since_ms: collected.since_ms, missing: collected.missing, policies })
    });
    task.await.map_err(|error| Problem::internal(&error))
}

/// When policies were created, as far as the history of the configuration says.
fn created(state: &Applied) -> BTreeMap<Id, u64> {
    let mut created = BTreeMap::new();
    for revision in state.rows::<Revision>() {
        let new = revision.replaced.iter().filter(|one| one.table == Table::Policy as u32 && one.row.is_empty());
        created.extend(new.filter_map(|one| Some((one.id?, revision.time_ms))));
    }
    created
}
