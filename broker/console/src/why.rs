//! Why somebody can or cannot reach an application, step by step.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::audit::AuditLine;
use selvedge_api::config::ObjectList;
use selvedge_api::explain::{AccessStep, Explained, StepKind};
use selvedge_api::record::Record;
use selvedge_broker_web::Context;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::policy::{Circumstance, Explanation, Reason, SegmentTrace};
use selvedge_domain::rows::WebApplication;
use selvedge_domain::segment::Fate;
use selvedge_domain::spec::{Key, Kind};
use serde::Deserialize;

use super::applications::{exit_of, sample, segments_in};
use super::audit::{Line, lines};
use super::frame::{Frame, link, plain, quoted, sentence, show};
use super::input::Query;
use super::target::Target;
use super::visitor::{RefusalPage as _, Visitor};

const LATEST_SHOWN: usize = 10;
const RECORDS_SHOWN: usize = 5;

#[derive(Default, Deserialize)]
pub(super) struct Asked {
    /// Name of a user or workload.
    #[serde(default)]
    user: String,
    /// `host:port`, or the name of an application.
    #[serde(default)]
    to: String,
    /// Instead of both: ID of a denial or session.
    #[serde(default)]
    id: String,
    /// An earlier day or time.
    #[serde(default)]
    at: String,
    /// The time zone of that day.
    #[serde(default)]
    zone: String,
}

#[derive(Template)]
#[template(path = "console/why.html")]
struct Page {
    frame: Frame,
    asked: Asked,
    problem: String,
    /// Refusals to choose from, before anything is asked.
    latest: Vec<Line>,
    found: Option<Found>,
}

struct Found {
    steps: Vec<Step>,
    /// What to do about the failed steps, apart from a denial.
    remedies: Vec<String>,
    /// The smallest change that would reverse a denial.
    change: Option<String>,
    /// Link to a policy that would allow it, ready to be reviewed.
    policy: Option<String>,
    /// Links to the user and the application.
    who: String,
    application: Option<String>,
    /// What is recorded about the attempt, if it was looked up by its ID.
    recorded: String,
    /// Recent attempts of the same user on the same application.
    records: Vec<Line>,
}

/// A step of a connection.
struct Step {
    name: String,
    class: &'static str,
    status: &'static str,
    text: String,
    details: Vec<String>,
}

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(asked): Query<Asked>,
) -> Response {
    let command = "selvedge explain --user USER --host HOST --port PORT";
    let mut frame = Frame::new(&visitor, "/console/why", "Troubleshoot access", command);
    let question = Question::of(&visitor, &asked).await;
    let problem = question.as_ref().err().cloned().unwrap_or_default();
    let Ok(Some(question)) = question else {
        let query = [("kind", "session.denied")];
        let latest = match lines(&visitor, &query, context.cluster.now_ms(), LATEST_SHOWN).await {
            Ok(found) => found.lines,
            Err(refused) => return refused.page(),
        };
        return show(StatusCode::OK, &Page { frame, asked, problem, latest, found: None });
    };
    frame.command = question.command;
    let mut found = answer(&visitor, &question.path).await;
    if let (Err(refused), Some(path)) = (&found, question.for_workload)
        && refused.status == StatusCode::NOT_FOUND
        && let Ok(answer) = answer(&visitor, &path).await
    {
        found = Ok(answer);
        frame.command = frame.command.replacen("--user", "--workload", 1);
    }
    let answer = match found {
        Ok(answer) => answer,
        Err(refused)
            if matches!(refused.status, StatusCode::UNAUTHORIZED | StatusCode::SERVICE_UNAVAILABLE)
                || (refused.status == StatusCode::FORBIDDEN && !visitor.is_only_lead) =>
        {
            return refused.page();
        }
        Err(refused) => {
            return show(
                StatusCode::OK,
                &Page { frame, asked, problem: sentence(&refused.why), latest: Vec::new(), found: None },
            );
        }
    };
    let why = answer.explanation;
    let who = why.principal.split_once(' ').map_or(why.principal.as_str(), |(_, name)| name);
    let steps = answer.steps;
    let at = asked.at.trim();
    let place = format!("{}:{}", why.host, why.port);
    let is_blocked = steps.iter().any(|step| step.has_failed() && !step.is(StepKind::SignIn));
    let depends_on = (!answer.depends_on.is_empty() && !is_blocked).then(|| Circumstance::in_words(&answer.depends_on));
    frame.title = match (at, depends_on) {
        ("", Some(open)) => format!("Whether {who} can reach {place} depends on {open}"),
        ("", None) => format!("{who} {} {place}", conclusion(&steps)),
        (_, Some(open)) => format!("As of {at}, whether {who} could reach {place} depended on {open}"),
        (_, None) => {
            format!("As of {at}, {who} was {} {place}", if why.allowed { "allowed to reach" } else { "denied" })
        }
    };
    let recorded = match answer.recorded.as_ref().and_then(AuditLine::typed) {
        Some(Record::SessionDenied(record)) => format!("Denied at the time: {}.", record.reason.replace('_', " ")),
        Some(_) => "Allowed at the time.".to_owned(),
        None => String::new(),
    };
    let query = [("user", who), ("application", &why.host), ("kind", "session.*")];
    let may_grant =
        matched(&why).is_some_and(|it| visitor.manages(&Key { kind: Kind::Segment, name: it.name.clone() }));
    let found = Found {
        remedies: steps.iter().filter_map(|step| step.next.as_deref()).map(sentence).collect(),
        steps: steps.iter().map(Step::of).collect(),
        recorded,
        records: lines(&visitor, &query, context.cluster.now_ms(), RECORDS_SHOWN).await.unwrap_or_default().lines,
        policy: (why.reason == Reason::NoPermit && may_grant && at.is_empty()).then(|| draft(&why, who)).flatten(),
        who: link("/console/find", &[("q", who)]),
        application: matched(&why).map(|segment| link("/console/applications", &[("name", &segment.name)])),
        change: why.change.filter(|_| at.is_empty()).map(|change| sentence(&change)),
    };
    show(StatusCode::OK, &Page { frame, asked, problem: String::new(), latest: Vec::new(), found: Some(found) })
}

fn matched(why: &Explanation) -> Option<&SegmentTrace> {
    why.segments.iter().find(|segment| segment.fate == Fate::Matched)
}

/// The editor with a policy for the user's first group, or for the user alone.
fn draft(why: &Explanation, who: &str) -> Option<String> {
    let segment = matched(why).filter(|_| !why.principal.starts_with("Anonymous"))?;
    let whom = match (why.groups.first(), why.principal.starts_with("Workload")) {
        (_, true) => ("rule.workloads", who),
        (Some(group), _) => ("rule.groups", group.as_str()),
        _ => ("rule.users", who),
    };
    let name = format!("{} may use {}", whom.1.split('@').next().unwrap_or_default(), segment.name);
    Some(link("/console/edit", &[("kind", "Policy"), ("name", &name), whom, ("rule.segments", &segment.name)]))
}

struct Question {
    /// The API's path.
    path: String,
    /// The same, if the name is that of a workload.
    for_workload: Option<String>,
    /// The equivalent command.
    command: String,
}

impl Question {
    /// Returns `None` for an incomplete form, and a message for an invalid target.
    async fn of(visitor: &Visitor, asked: &Asked) -> Result<Option<Self>, String> {
        let at = crate::days::end_of(asked.at.trim(), &asked.zone, visitor.ask.context.cluster.now_ms());
        let (user, id, at) = (asked.user.trim(), asked.id.trim(), at.as_str());
        let when = if at.is_empty() { String::new() } else { format!(" --at {}", quoted(at)) };
        if !id.is_empty() {
            let (path, command) = (
                link("/api/v1/explain", &[("denial", id), ("at", at)]),
                format!("selvedge explain --id {}{when}", quoted(id)),
            );
            return Ok(Some(Self { path, for_workload: None, command }));
        }
        if user.is_empty() || asked.to.trim().is_empty() {
            return Ok(None);
        }
        let to = asked.to.trim();
        let account = selvedge_domain::words::account_in(to);
        let place = account.and_then(|account| to.strip_prefix(account)?.strip_prefix('@')).unwrap_or(to);
        let ((host, port, transport), exit) = endpoint(visitor, place, at).await?;
        let mut parameters = vec![("host", host.as_str()), ("port", &port), ("transport", transport), ("at", at)];
        parameters.extend((!exit.is_empty()).then_some(("exit", exit.as_str())));
        parameters.extend(account.map(|account| ("account", account)));
        let path = |kind| link("/api/v1/explain", &[&[(kind, user)], &parameters[..]].concat());
        let udp = if transport == "udp" { " --transport udp" } else { "" };
        let exit = if exit.is_empty() { String::new() } else { format!(" --exit {}", quoted(&exit)) };
        let command = format!(
            "selvedge explain --user {} --host {} --port {}{udp}{exit}{when}",
            quoted(user),
            quoted(&account.map_or_else(|| host.clone(), |account| format!("{account}@{host}"))),
            quoted(&port)
        );
        Ok(Some(Self { path: path("user"), for_workload: Some(path("workload")), command }))
    }
}

/// Resolves a URL, `host:port`, or the name or a host of a segment to a host, port and transport, and its exit if any.
async fn endpoint(
    visitor: &Visitor,
    typed: &str,
    at: &str,
) -> Result<((String, String, &'static str), String), String> {
    let host = match Target::parse(typed) {
        Ok(Target { host, port: Some(port), is_udp }) => {
            return Ok(((host, port.to_string(), if is_udp { "udp" } else { "tcp" }), String::new()));
        }
        Ok(target) => target.host,
        Err(error) if typed.contains(':') => return Err(sentence(&error.to_string())),
        Err(_) => typed.to_owned(),
    };
    let answer = visitor.ask.own::<ObjectList>(&link("/api/v1/objects", &[("kind", "Segment"), ("at", at)])).await;
    let segments = segments_in(answer.map_err(|refused| sentence(&refused.why))?);
    if let Some(segment) = segments.iter().find(|segment| segment.name.eq_ignore_ascii_case(typed)) {
        return Ok((sample(segment), exit_of(segment)));
    }
    let Some(segment) = segments.iter().find(|it| it.hosts.iter().any(|own| own.eq_ignore_ascii_case(&host))) else {
        let state = visitor.ask.context.cluster.state();
        let is_visible = |name: &str| segments.iter().any(|segment| segment.name.eq_ignore_ascii_case(name));
        if state
            .rows::<WebApplication>()
            .any(|row| row.spec.hostname.eq_ignore_ascii_case(&host) && is_visible(&row.spec.segment))
        {
            return Ok(((host, "443".to_owned(), "tcp"), String::new()));
        }
        return Err("No matching application. Enter an application name, host:port or URL.".to_owned());
    };
    let (_, port, transport) = sample(segment);
    Ok(((host.replacen('*', "any", 1), port, transport), exit_of(segment)))
}

/// Asks the broker to which the user's client is connected, or that has the record; otherwise this one.
async fn answer(visitor: &Visitor, path: &str) -> Result<Explained, Refused> {
    let own = visitor.ask.own::<Explained>(path).await;
    if own.as_ref().is_ok_and(|answer| answer.connected)
        || own.as_ref().is_err_and(|refused| refused.status != StatusCode::NOT_FOUND)
    {
        return own;
    }
    let others = visitor.ask.others::<Explained>(path).await;
    match others.into_iter().find(|answer| answer.connected || own.is_err()) {
        Some(answer) => Ok(answer),
        None => own,
    }
}

/// The verb of the heading. Promises a connection only if the server is known to respond.
fn conclusion(steps: &[AccessStep]) -> &'static str {
    if steps.iter().any(|step| step.has_failed() && !step.is(StepKind::SignIn)) {
        "cannot reach"
    } else if steps.iter().any(AccessStep::has_failed) {
        "must sign in to reach"
    } else if steps.iter().any(|step| step.is(StepKind::Server))
        && steps.iter().all(|step| step.has_passed() || step.is(StepKind::Client))
    {
        "can reach"
    } else {
        "is allowed to reach"
    }
}

impl Step {
    fn of(step: &AccessStep) -> Self {
        let (class, status) = match (step.has_passed(), step.has_failed()) {
            (true, _) => ("passed", "Passed"),
            (_, true) => ("stop", "Failed"),
            _ => ("", "Unknown"),
        };
        let details = step.details.iter().map(|detail| plain(detail)).collect();
        Self { name: step.label(), class, status, text: sentence(&step.text), details }
    }
}
