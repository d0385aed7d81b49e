//! Explains why a user or workload may or may not reach an application, and over which path.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use selvedge_api::audit::AuditLine;
use selvedge_api::explain::{AccessStep, BetterView, CandidateView, Explained, PairView, PathView, StepKind};
use selvedge_api::record::{self, Initiator, Party};
use selvedge_broker_audit::{Decision, inputs_of};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::spelling::known;
use selvedge_domain::name::Host;
use selvedge_domain::path::{BetterBroker, Candidate, Pair};
use selvedge_domain::policy::{
    self, Account, Circumstance, Context as Circumstances, Explanation, Inputs, PolicyIndex, PolicyTrace, Principal,
};
use selvedge_domain::rows::{Broker, Connector, Policy, Segment, Transport, User, WebApplication, Workload};
use selvedge_domain::segment::{Endpoint, Fate, SegmentIndex};
use selvedge_domain::spec::Conditions;
use selvedge_domain::state::{IndexKey, Unnamed};
use selvedge_domain::{Id, State as Applied};
use selvedge_storage::audit::Record;
use serde::Deserialize;
use utoipa::IntoParams;

use super::exits::exit_named;
use super::reach::published;
use super::revisions;
use super::situation::{
    allowed_without_denies, arriving_like, circumstances, in_browser, of_program, on_each_device, outlook,
    outlook_with, valid_logins,
};
use super::steps::{CallerSteps, LastConnection, PathSteps, of_verdict};
use crate::Context;
use crate::api::audit;
use crate::api::audit::past;
use crate::api::people::leads;

/// Length of the ID of a denial or session, in characters.
const ID_CHARS: std::ops::RangeInclusive<usize> = 8..=64;

/// The principal and the endpoint it wants to reach.
#[derive(Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Asked {
    /// User, as `userName` or `directory/userName`.
    pub user: Option<String>,
    /// Name of a workload.
    pub workload: Option<String>,
    /// With `workload`: the claims of its token, as `NAME=VALUE` on one line each; by default those of a connected instance.
    pub claims: Option<String>,
    /// ID of the user's device; if omitted, one on which the user is signed in, if possible one that is allowed.
    pub device: Option<String>,
    /// The user comes through a portal, with only a browser. Assumed for users who are signed in only there.
    #[serde(default)]
    pub browser: bool,
    /// The user or workload comes through a portal, with a token.
    #[serde(default)]
    pub token: bool,
    /// Instead of a user or workload: name of a web application, for the callers of its open paths.
    pub anonymous: Option<String>,
    /// Denial ID or session ID. The other parameters are then taken from its audit record.
    pub denial: Option<String>,
    /// With `denial`: repeat the decision with the policies and circumstances of that time, instead of today's.
    #[serde(default)]
    pub then: bool,
    /// Evaluate only policy, without checking the sign-in, path and server.
    #[serde(default)]
    pub policy_only: bool,
    /// Host to reach.
    pub host: Option<String>,
    /// Port to reach.
    pub port: Option<u16>,
    /// `tcp` (default) or `udp`.
    pub transport: Option<String>,
    /// An account on the server. Ignored unless the application has a `credential`.
    pub account: Option<String>,
    /// Name of the connector group whose exit the connection goes through.
    pub exit: Option<String>,
    /// As of this time: RFC 3339, or a day for its end in UTC. By default now.
    pub at: Option<String>,
}

/// Explains access: each step from sign-in to the application's server, and each policy with its first unmet condition.
#[utoipa::path(get, path = "/api/v1/explain", tag = "policy", params(Asked),
    responses((status = 200, body = Explained), (status = 404, body = Problem), (status = 410, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn explain(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    Params(asked): Params<Asked>,
    caller: Caller,
) -> Result<Json<Explained>, Problem> {
    leads::refuse(caller.scope.as_ref(), asked.then, "repeat a decision with earlier policies")?;
    if asked.then && asked.at.is_some() {
        return Err(Problem::invalid("specify either `then` or `at`"));
    }
    let state = past::state(&context, caller.scope.as_ref(), state, asked.at.as_deref()).await?;
    // Paths and servers have no history.
    let policy_only = asked.policy_only || state.past_ms().is_some();
    let (asked, recorded, then) = match asked.denial {
        None if asked.then => return Err(Problem::invalid("`then` requires `denial`")),
        None => (asked, None, None),
        Some(id) => {
            let record = recorded(&context, &caller, id).await?;
            let line = audit::line(&record, false);
            if asked.then {
                let explanation = repeated(&context, state, &record).await?;
                return Ok(Json(Explained {
                    steps: of_verdict(&explanation),
                    explanation,
                    depends_on: BTreeSet::new(),
                    recorded: Some(line),
                    connected: true,
                    logged_in: true,
                    obstacle: None,
                }));
            }
            // Where the caller came from, and with what, is the same as then.
            let inputs = inputs_in(&context, &record).await.ok().map(|(_, inputs)| inputs.context().clone());
            (asked_in(&line)?, Some(line), inputs)
        }
    };
    let asked = behind_portal(&state, asked);
    let (principal, endpoint) = (principal(&state, &asked)?, endpoint(&asked)?);
    leads::check_endpoint(&context, &state, &caller, &endpoint)?;
    let is_unpublished = (asked.browser || asked.token) && !published(&state).contains(&endpoint);
    if is_unpublished && recorded.is_none() {
        return Err(Problem::not_found(
            "no web application is configured for this host and port, so browsers cannot reach it",
        ));
    }
    let mut circumstances = at_best(&context, &state, principal, &endpoint, &asked)?;
    let is_recorded = then.is_some();
    if let Some(then) = then {
        circumstances = arriving_like(then, circumstances);
    }
    if let Some(lines) = &asked.claims {
        circumstances.claims = claims_of(lines, principal)?;
    }
    let connected = circumstances.source.is_some();
    let depends_on = {
        let (context, state, endpoint, known) =
            (context.clone(), state.clone(), endpoint.clone(), circumstances.clone());
        let task = tokio::task::spawn_blocking(move || {
            if is_recorded {
                let outlook = outlook_with(&context, &state, principal, &endpoint, &known, BTreeSet::new());
                return (outlook.allowed_in, outlook.depends_on);
            }
            let outlook = outlook(&context, &state, principal, &endpoint, &known);
            let nearest = || allowed_without_denies(&context, &state, principal, &endpoint, &known);
            (outlook.allowed_in.or_else(nearest), outlook.depends_on)
        });
        let (at_best, depends_on) = task.await.map_err(|error| Problem::internal(&error))?;
        circumstances = at_best.unwrap_or(circumstances);
        depends_on
    };
    let logged_in = match principal {
        Principal::User(id) if !asked.token => valid_logins(&state, id).next().is_some(),
        _ => true,
    };
    // Not by the directory, which the explanation assumes.
    let disabled = match principal {
        Principal::User(id) => state.by_id::<User>(id).filter(|user| user.disabled).map(|user| user.user_name),
        _ => None,
    };
    let attempt = recorded.as_ref().map(Attempt::of).transpose()?;
    let token = attempt.as_ref().map(|attempt| attempt.party.token.as_str()).filter(|token| !token.is_empty());
    let closed = token.and_then(|id| unusable_token(&context, &state, id, &endpoint));
    let closed = closed.or_else(|| closed_to_programs(&state, principal, &endpoint, asked.token));
    let explained = {
        let (decider, state) = (context.decider.clone(), state.clone());
        let (endpoint, circumstances) = (endpoint.clone(), circumstances.clone());
        tokio::task::spawn_blocking(move || decider.explain(&state, principal, &endpoint, &circumstances)).await
    };
    let mut explanation = explained.map_err(|error| Problem::internal(&error))?;
    if let Some(scope) = &caller.scope {
        leads::limit_explanation(&state, scope, &mut explanation);
    }
    if let (policy::Reason::PrincipalInactive, Some(name)) = (&explanation.reason, disabled) {
        explanation.change = Some(format!("enable `{name}`: an administrator has disabled this user"));
    }
    if is_unpublished {
        explanation.change =
            Some(format!("if the name is right, add a `WebApplication` for `{}`", asked.host.unwrap_or_default()));
    }
    let connecting = Circumstances { account: None, ..circumstances.clone() };
    if let Some(account) = circumstances.account.as_ref().filter(|_| explanation.reason == policy::Reason::NoPermit)
        && let Some(accounts) = super::reach::accounts_in(&context, &state, principal, &endpoint, &connecting)
    {
        explanation.message = format!("no policy allows the account `{account}`");
        if !accounts.withheld.contains(account) {
            explanation.change = Some(format!("allow it with `accounts: [{account}]`"));
        }
    }
    explanation.change.take_if(|_| state.past_ms().is_some());
    let mut steps = of_verdict(&explanation);
    if let Some(step) = steps.last_mut().filter(|_| !depends_on.is_empty()) {
        let text = format!("it depends on {}; at best, {}", Circumstance::in_words(&depends_on), explanation.message);
        // A team lead must not read the conditions of other people's policies.
        let details = if caller.scope.is_some() { Vec::new() } else { conditional_rules(&state, &explanation) };
        *step = AccessStep::unknown(StepKind::Policy, text).with_details(details);
    }
    let accounts = super::reach::accounts(&context, &state, principal, &endpoint, &[connecting]);
    if let Some(step) = steps.last_mut().filter(|_| !accounts.is_empty()) {
        step.text += &format!("; accounts: {}", accounts.join(", "));
    }
    if !policy_only {
        steps.extend(path_steps(&context, &caller, &state, &explanation, &endpoint).await?);
    }
    // Signing in does not help a caller who is disabled or revoked.
    if !policy_only && steps.first().is_some_and(AccessStep::has_passed) {
        let of_caller = CallerSteps {
            context: &context,
            state: &state,
            principal,
            endpoint: &endpoint,
            circumstances: &circumstances,
            is_allowed: explanation.allowed,
            has_token: asked.token,
        };
        steps.splice(1..1, of_caller.steps(closed));
    }
    let failed = steps.iter().find(|step| step.has_failed() && !step.is(StepKind::SignIn));
    let obstacle = failed.filter(|_| explanation.allowed).map(|step| step.text.clone());
    Ok(Json(Explained { explanation, depends_on, recorded, connected, logged_in, obstacle, steps }))
}

/// The account in question, if the application has accounts.
pub(super) fn account(
    context: &Context,
    state: &Applied,
    endpoint: &Endpoint,
    asked: &Asked,
) -> Result<Option<Account>, Problem> {
    let matched = context.decider.indexes(state).segments.matched(endpoint);
    let has_accounts = matched.iter().any(|one| policy::server_kind(state, one.segment).is_some());
    match asked.account.as_deref() {
        Some(name) if has_accounts && Account::is_valid_name(name) => {
            Ok(Some(Account { name: name.to_owned(), forwarding: false }))
        }
        Some(name) if has_accounts && !name.is_empty() => {
            Err(Problem::invalid("`account` is not a valid account name"))
        }
        _ => Ok(None),
    }
}

/// The conditions of the enforced rules that are about this caller, in words.
fn conditional_rules(state: &Applied, why: &Explanation) -> Vec<String> {
    let is_about_caller = |trace: &&PolicyTrace| {
        !trace.simulated && trace.unmet.as_ref().is_none_or(|unmet| ["when", "unless"].contains(&unmet.part.as_str()))
    };
    let line = |trace: &PolicyTrace| {
        let row = state.by_id::<Policy>(trace.policy.id)?;
        let verb = if row.is_deny() { "denies" } else { "allows" };
        let Some(rule) = row.allow.or(row.deny) else { return Some(format!("{} {verb} as its Cedar says", row.name)) };
        let clause =
            |(word, conditions): (&str, Option<Conditions>)| Some(format!("{word} {}", conditions?.in_words()));
        let clauses = Vec::from_iter([("if", rule.when), ("unless", rule.unless)].into_iter().filter_map(clause));
        (!clauses.is_empty()).then(|| format!("{} {verb} access {}", row.name, clauses.join(", ")))
    };
    why.policies.iter().filter(is_about_caller).filter_map(line).collect()
}

fn claims_of(lines: &str, principal: Principal) -> Result<std::collections::BTreeMap<String, Vec<String>>, Problem> {
    let mut claims = std::collections::BTreeMap::<String, Vec<String>>::new();
    for line in lines.lines() {
        let claim = line.split_once('=').filter(|_| matches!(principal, Principal::Workload(_)));
        let (name, value) =
            claim.ok_or_else(|| Problem::invalid("`claims` requires a workload, and the format `NAME=VALUE`"))?;
        claims.entry(name.to_owned()).or_default().push(value.to_owned());
    }
    Ok(claims)
}

/// The path and the server, also for a denied caller; nothing if no application matches.
async fn path_steps(
    context: &Arc<Context>,
    caller: &Caller,
    state: &Applied,
    why: &Explanation,
    endpoint: &Endpoint,
) -> Result<Vec<AccessStep>, Problem> {
    let serving = why
        .segments
        .iter()
        .find(|it| it.fate == Fate::Matched && why.segment.as_ref().is_none_or(|name| *name == it.name));
    let Some(segment) = serving.and_then(|it| state.by_id::<Segment>(it.id)) else { return Ok(Vec::new()) };
    if let Some(routing) = &context.routing {
        let nodes = Vec::from_iter(state.rows::<Broker>().filter(|it| !it.removed).map(|it| it.node));
        routing.wait_to_hear(&nodes).await;
    }
    let PathSteps { path: route, mut server } = PathSteps::of(state, context.routing.as_deref(), &segment, endpoint);
    if let Some(edge) = &context.edge
        && segment.internet
        && !route.has_failed()
        && let Some(list) = edge.block_list_with(&endpoint.host, &segment.connector_groups).await
    {
        server = AccessStep::failed(StepKind::Server, format!("the host is on the block list `{list}`"))
            .with_next("if the entry is wrong, remove it from that file on the connectors");
    }
    if route.has_failed() || server.has_failed() || server.has_passed() {
        return Ok(vec![route, server]);
    }
    if let Some(edge) = &context.edge
        && !segment.internet
        && edge.exists(&endpoint.host, &segment.connector_groups).await == Some(false)
    {
        let text =
            format!("the name does not exist: the connectors of application `{}` cannot resolve it", segment.name);
        server =
            AccessStep::failed(StepKind::Server, text).with_next("check the name, and the connectors' DNS servers");
    } else {
        server = LastConnection::check(context, caller, endpoint, server).await;
    }
    Ok(vec![route, server])
}

/// A question about an application's public host name is about a browser at its private one.
pub(crate) fn behind_portal(state: &Applied, asked: Asked) -> Asked {
    let is_it =
        |row: &WebApplication| asked.host.as_ref().is_some_and(|host| host.eq_ignore_ascii_case(&row.spec.hostname));
    let found = state.rows::<WebApplication>().find(is_it).and_then(|application| application.endpoint(state).ok());
    // A segment may have the same name, for clients.
    let is_segment = || endpoint(&asked).is_ok_and(|own| !SegmentIndex::build(state).matched(&own).is_empty());
    match found.filter(|_| asked.device.is_none() && !is_segment()) {
        Some(Endpoint { host, port, .. }) => {
            let (browser, token) = (asked.user.is_some(), asked.token || asked.workload.is_some());
            Asked { host: Some(host.to_string()), port: Some(port), browser, token, ..asked }
        }
        None => asked,
    }
}

/// Shows the paths that a session could take, their costs, and why the others were not chosen.
#[utoipa::path(get, path = "/api/v1/path", tag = "policy", params(Asked),
    responses((status = 200, body = PathView), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn path(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    Params(asked): Params<Asked>,
) -> Result<Json<PathView>, Problem> {
    if asked.at.is_some() {
        return Err(Problem::invalid("paths have no history: leave out `at`"));
    }
    let routing = context.routing.as_ref().ok_or_else(|| {
        Problem::unavailable("no_edge", "this broker does not have the role `edge`; try another broker")
    })?;
    let (principal, endpoint) = (principal(&state, &asked)?, endpoint(&asked)?);
    let circumstances = at_best(&context, &state, principal, &endpoint, &asked)?;
    let circumstances =
        outlook(&context, &state, principal, &endpoint, &circumstances).allowed_in.unwrap_or(circumstances);
    let verdict = context.decider.decide(&state, principal, &endpoint, &circumstances);
    // Show paths for a denied request too, using the segment that matches the host, if any.
    let segment = verdict.segment.or_else(|| verdict.matched.first().map(|matched| matched.segment));
    let ends = ends(&context, &state, principal);
    let end = ends.iter().find(|end| routing.is_attached(end)).map(String::as_str);
    let in_use = context.edge.as_ref().and_then(|edge| edge.connector_in_use(principal, &endpoint.host));
    let asker = selvedge_broker_core::routing::Asker { end, principal: Some(principal), in_use };
    let (at, choice) = segment.map(|segment| routing.usual(&state, segment, &endpoint, asker)).unzip();
    let at = at.unwrap_or(context.cluster.node());
    let broker_name = |node| state.broker(node).map(|broker| broker.name).unwrap_or_default();
    let pair = |pair: Pair| PairView {
        broker: pair.broker.to_string(),
        broker_name: broker_name(pair.broker),
        connector: pair.connector.to_string(),
        connector_name: state.by_id::<Connector>(pair.connector).map(|row| row.name).unwrap_or_default(),
    };
    let better = |better: BetterBroker| BetterView {
        broker: better.node.to_string(),
        broker_name: broker_name(better.node),
        saves_ms: better.saves_ms,
    };
    let row = segment.and_then(|id| state.by_id::<Segment>(id));
    let failing = segment.into_iter().flat_map(|segment| routing.failing(&state, segment, &endpoint));
    Ok(Json(PathView {
        failing: failing.map(|it| it.with_age()).collect(),
        direct: row.as_ref().is_some_and(|row| row.connector_groups.is_empty()),
        allowed: verdict.allowed,
        reason: verdict.reason.to_string(),
        segment: row.map(|row| row.name),
        broker: at.to_string(),
        broker_name: broker_name(at),
        chosen: choice.as_ref().and_then(|choice| choice.chosen).map(pair),
        second: choice.as_ref().and_then(|choice| choice.second).map(pair),
        better_broker: choice.as_ref().and_then(|choice| choice.better_broker).map(better),
        candidates: choice.into_iter().flat_map(|choice| choice.candidates).map(candidate).collect(),
    }))
}

/// The most favourable of [`ways_in`], with the account and exit that are asked about.
fn at_best(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    asked: &Asked,
) -> Result<Circumstances, Problem> {
    let exit = asked.exit.as_ref().map(|name| exit_named(state, name)).transpose()?;
    let account = account(context, state, endpoint, asked)?;
    let mut each = ways_in(context, state, principal, endpoint, asked)?;
    for one in &mut each {
        one.exit = exit.or(one.exit);
        one.account.clone_from(&account);
    }
    let rank = |(place, one): &(usize, &Circumstances)| {
        let outlook = outlook(context, state, principal, endpoint, one);
        let login_ms = one.device.and_then(|device| state.login_on(device)).map(|login| login.login_ms);
        let recency = outlook.allowed_in.as_ref().map(|_| (one.source.is_some(), login_ms));
        (outlook.is_allowed(), recency, std::cmp::Reverse(*place))
    };
    let place =
        if each.len() == 1 { 0 } else { each.iter().enumerate().max_by_key(rank).map_or(0, |(place, _)| place) };
    Ok(each.swap_remove(place))
}

/// The circumstances on the device or in the browser that is asked about, or else on each of the user's devices.
fn ways_in(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    asked: &Asked,
) -> Result<Vec<Circumstances>, Problem> {
    if asked.device.is_some() {
        return Ok(vec![circumstances(context, state, principal, asked.device.as_deref())?]);
    }
    if asked.token || matches!(principal, Principal::Anonymous(_)) {
        return Ok(vec![of_program(context, state, principal, endpoint)]);
    }
    let logins = Vec::from_iter(valid_logins(state, principal.id()));
    let is_only_there =
        logins.iter().any(|login| login.browser.is_some()) && logins.iter().all(|login| login.device.is_none());
    if asked.browser || (is_only_there && published(state).contains(endpoint)) {
        let browser = in_browser(context, state, principal);
        return Ok(vec![browser.ok_or_else(|| Problem::invalid("`browser` applies only to users"))?]);
    }
    let mut each = on_each_device(context, state, principal)?;
    // A user who has only a phone is asking about that phone.
    if each.iter().any(|one| one.device.is_some()) {
        each.retain(|one| one.device.is_some());
    }
    Ok(each)
}

fn candidate(candidate: Candidate) -> CandidateView {
    let tagged = serde_json::to_value(&candidate.fate).unwrap_or_default();
    CandidateView {
        broker: candidate.pair.broker.to_string(),
        broker_name: candidate.broker_name,
        connector: candidate.pair.connector.to_string(),
        connector_name: candidate.connector_name,
        cost: candidate.cost,
        fate: tagged["fate"].as_str().unwrap_or_default().to_owned(),
        why: candidate.fate.to_string(),
    }
}

/// Finds a recorded decision by the ID of its session or denial.
async fn recorded(context: &Context, caller: &Caller, id: String) -> Result<Record, Problem> {
    let id = selvedge_domain::denial::parse_short(&id).unwrap_or(id);
    if !ID_CHARS.contains(&id.len()) || !id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
        return Err(Problem::invalid("`denial` must be a denial ID or a session ID"));
    }
    let record = audit::decision(context, caller, id).await?;
    record.ok_or_else(|| Problem::not_found("not found in this broker's audit log; try another broker"))
}

/// What the records of a session and of a denial have in common.
struct Attempt {
    party: Party,
    host: String,
    port: u16,
    transport: String,
    revision: u64,
    /// The account that was refused, if any.
    account: Option<String>,
}

impl Attempt {
    fn of(line: &AuditLine) -> Result<Self, Problem> {
        let open = match line.typed() {
            Some(record::Record::SessionOpen(open)) => *open,
            Some(record::Record::SessionDenied(denied)) => {
                let record::Denied { party, host, port, transport, revision, detail, .. } = *denied;
                let account = detail.strip_prefix("account `").and_then(|rest| rest.strip_suffix('`'));
                let account = account.filter(|name| Account::is_valid_name(name)).map(str::to_owned);
                return Ok(Self { party, host, port, transport, revision, account });
            }
            _ => return Err(Problem::invalid("this build cannot read the record of that decision")),
        };
        let record::About { party, host, port, transport, .. } = open.about;
        Ok(Self { party, host, port, transport, revision: open.revision, account: None })
    }
}

/// The principal and endpoint of a recorded decision.
fn asked_in(line: &AuditLine) -> Result<Asked, Problem> {
    let Attempt { party, host, port, transport, account, .. } = Attempt::of(line)?;
    let (mut user, mut workload, mut anonymous) = (None, None, None);
    match party.principal.split_once('/') {
        Some(("user", id)) => user = Some(id.to_owned()),
        Some(("workload", id)) => workload = Some(id.to_owned()),
        Some(("anonymous", id)) => anonymous = Some(id.to_owned()),
        _ => return Err(Problem::invalid("the denied principal is neither a user nor a workload")),
    }
    Ok(Asked {
        user,
        workload,
        device: party.presenter.split_once("/client/").map(|(_, id)| id.to_owned()),
        browser: party.initiator == Initiator::Web,
        token: !party.token.is_empty(),
        anonymous,
        host: Some(host),
        port: Some(port),
        transport: Some(transport),
        account,
        ..Asked::default()
    })
}

/// What a recorded decision was about, and based on.
async fn inputs_in(context: &Arc<Context>, record: &Record) -> Result<(Decision, Inputs), Problem> {
    let gone = |what: &str| Problem::new(StatusCode::GONE, "gone", "no longer known", what);
    let decision =
        Decision::of(record).ok_or_else(|| gone("an earlier version did not record the inputs of this decision"))?;
    let (journal, hash) = (context.audit.journal().clone(), decision.inputs.clone());
    let found = tokio::task::spawn_blocking(move || inputs_of(&journal, [hash].into())).await;
    let found = found.map_err(|error| Problem::internal(&error))?.map_err(|error| Problem::internal(&error))?;
    let inputs =
        found.into_values().next().ok_or_else(|| gone("the inputs of this decision are no longer recorded"))?;
    Ok((decision, inputs))
}

/// Repeats a recorded decision with the policies and circumstances of that time.
async fn repeated(context: &Arc<Context>, state: Arc<Applied>, record: &Record) -> Result<Explanation, Problem> {
    let Attempt { revision, account, .. } = Attempt::of(&audit::line(record, false))?;
    let (decision, mut inputs) = inputs_in(context, record).await?;
    if let Some(name) = account {
        inputs = inputs.with_account(Account { name, forwarding: false });
    }
    let task = tokio::task::spawn_blocking(move || {
        let then = revisions::at(&state, revision)?;
        let (segments, policies) = (SegmentIndex::build(&then), PolicyIndex::build(&then));
        Ok(inputs.explain(&then, &segments, &policies, &decision.endpoint, decision.at_ms))
    });
    task.await.map_err(|error| Problem::internal(&error))?
}

/// Finds a principal by name, or by ID as in audit records.
pub(crate) fn principal(state: &Applied, asked: &Asked) -> Result<Principal, Problem> {
    match (&asked.user, &asked.workload, &asked.anonymous) {
        (Some(name), None, None) => user_id(state, name).map(Principal::User),
        (None, None, Some(name)) => {
            let found =
                state.find::<WebApplication>(IndexKey::name(name)).map(|row| row.id()).or_else(|| name.parse().ok());
            let missing =
                || Problem::not_found(format!("web application `{}` not found", selvedge_broker_audit::clipped(name)));
            found.map(Principal::Anonymous).ok_or_else(missing)
        }
        (None, Some(name), None) => {
            let found = state.find::<Workload>(IndexKey::name(name)).map(|workload| workload.id());
            let found = found.or_else(|| name.parse().ok());
            let missing =
                || Problem::not_found(format!("workload `{}` not found", selvedge_broker_audit::clipped(name)));
            found.map(Principal::Workload).ok_or_else(missing)
        }
        _ => Err(Problem::invalid("specify either `user` or `workload` or `anonymous`, or `denial` alone")),
    }
}

/// Finds a user by `userName`, `directory/userName` or ID.
pub(crate) fn user_id(state: &Applied, name: &str) -> Result<Id, Problem> {
    match (state.user_named(&known(name, |form| state.user_named(form).is_ok())), name.parse()) {
        (Ok(user), _) => Ok(user.id()),
        (Err(_), Ok(id)) => Ok(id),
        (Err(Unnamed::Unknown), _) => {
            Err(Problem::not_found(format!("user `{}` not found", selvedge_broker_audit::clipped(name))))
        }
        (Err(Unnamed::Ambiguous), _) => {
            Err(Problem::invalid("several directories have this user; specify it as `directory/userName`"))
        }
    }
}

pub(crate) fn endpoint(asked: &Asked) -> Result<Endpoint, Problem> {
    let host = asked.host.as_deref().ok_or_else(|| Problem::invalid("`host` is required"))?;
    let host = Host::parse(host).map_err(|error| Problem::invalid(error.to_string()))?;
    let port = asked.port.filter(|port| *port != 0).ok_or_else(|| Problem::invalid("`port` must be 1 to 65535"))?;
    let transport = match asked.transport.as_deref() {
        None | Some("tcp") => Transport::Tcp,
        Some("udp") => Transport::Udp,
        Some(_) => return Err(Problem::invalid("`transport` must be `tcp` or `udp`")),
    };
    Ok(Endpoint { host, port, transport })
}

/// Why a recorded token would not work at an endpoint now.
fn unusable_token(context: &Context, state: &Applied, id: &str, endpoint: &Endpoint) -> Option<String> {
    let token = state.by_id::<selvedge_domain::rows::PortalToken>(id.parse().ok()?);
    let Some(token) = token.filter(|token| !token.has_ended(state, past::now_ms(context, state))) else {
        return Some(format!("token {id} has expired or was revoked"));
    };
    if let Some(maker) = token.departed_maker(state) {
        return Some(format!(
            "token {id} is suspended, because `{}` created it and has left: adopt it with `selvedge key adopt --made-by {}`",
            maker.name, maker.id
        ));
    }
    if token.valid_until_ms(state) <= past::now_ms(context, state) {
        return Some(format!("token {id} is suspended until its owner signs in with GitHub again"));
    }
    let application = state.by_id::<WebApplication>(token.application)?;
    (application.endpoint(state).as_ref() != Ok(endpoint))
        .then(|| format!("token {id} is only for `{}`", application.spec.hostname))
}

/// What keeps a program out although policies allow it.
fn closed_to_programs(state: &Applied, principal: Principal, endpoint: &Endpoint, has_token: bool) -> Option<String> {
    let mut there = state.rows::<WebApplication>().filter(|row| row.endpoint(state).as_ref() == Ok(endpoint));
    match principal {
        Principal::Anonymous(id) if !there.any(|row| row.id() == id && !row.spec.open_paths.is_empty()) => {
            Some("the web application has no `open_paths`, or points to a different host and port".to_owned())
        }
        _ if has_token && !there.any(|row| row.spec.token_life_s > 0) => {
            Some("the web application accepts no tokens: set its `token_life_s`".to_owned())
        }
        _ => None,
    }
}

/// SPIFFE IDs of the ends that this principal may use, under which round-trip times may have been measured.
fn ends(context: &Context, state: &Applied, principal: Principal) -> Vec<String> {
    let domain = context.anchors.trust_domain();
    match principal {
        Principal::User(id) => {
            let devices = state.devices_of(id).filter(|device| !device.revoked);
            devices.map(|device| format!("spiffe://{domain}/client/{}", device.id())).collect()
        }
        Principal::Workload(id) => {
            let gateways =
                state.gateways_of(id).into_iter().map(|row| format!("spiffe://{domain}/gateway/{}", row.id()));
            gateways.chain([format!("spiffe://{domain}/workload/{id}")]).collect()
        }
        Principal::Device(id) => vec![format!("spiffe://{domain}/client/{id}")],
        Principal::Anonymous(_) => Vec::new(),
    }
}
