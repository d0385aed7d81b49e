//! `selvedge explain` and `selvedge path`

use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::audit::AuditLine;
use selvedge_api::explain::{AccessStep, CandidateView, Explained, PathView, StepKind, TalkExplained};
use selvedge_api::machines::DeviceView;
use selvedge_api::record::Record;
use selvedge_domain::policy::Circumstance;
use selvedge_domain::policy::{PolicyOutcome, Reason};
use selvedge_domain::segment::Fate;

use super::app::target;
use crate::api::{AsOf, Client, Error};
use crate::args::Global;
use crate::{NO, lookup, output};

/// The principal and the application in question.
#[derive(Debug, clap::Args)]
struct Asked {
    #[arg(help = target::HELP, conflicts_with = "host")]
    target: Option<String>,
    /// User, as NAME or DIRECTORY/NAME
    #[arg(long)]
    user: Option<String>,
    /// Name of a workload, instead of a user
    #[arg(long, conflicts_with = "user")]
    workload: Option<String>,
    /// A claim of the token that the workload has joined with; may be repeated (default: those of a connected instance)
    #[arg(long, value_name = "NAME=VALUE", requires = "workload")]
    claim: Vec<String>,
    /// Name or ID of the user's device (default: one on which the user is signed in, preferably an allowed one)
    #[arg(long, conflicts_with = "workload")]
    device: Option<String>,
    /// Explain browser access through a portal
    #[arg(long, conflicts_with_all = ["workload", "device"])]
    browser: bool,
    /// Explain access through a portal with a portal token
    #[arg(long = "with-token", conflicts_with_all = ["device", "browser"])]
    with_token: bool,
    /// Name of a web application, instead of a user: explains anonymous access to its public paths
    #[arg(long, value_name = "APPLICATION", conflicts_with_all = ["user", "workload", "device", "browser", "with_token"])]
    anonymous: Option<String>,
    /// Explain internet access through the exit of this connector group
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["browser", "with_token", "anonymous"])]
    exit: Option<String>,
    /// The same as TARGET
    #[arg(long)]
    host: Option<String>,
    /// Port, if the target has none
    #[arg(long)]
    port: Option<u16>,
    /// Transport protocol
    #[arg(long, value_parser = ["tcp", "udp"], default_value = "tcp")]
    transport: String,
}

impl Asked {
    async fn query(&self, client: &Client) -> anyhow::Result<Vec<(&'static str, String)>> {
        let mut query = vec![("transport", self.transport.clone())];
        query.extend(self.user.clone().map(|user| ("user", user)));
        query.extend(self.workload.clone().map(|workload| ("workload", workload)));
        query.extend((!self.claim.is_empty()).then(|| ("claims", self.claim.join("\n"))));
        if let Some(device) = &self.device {
            let owner = Vec::from_iter(self.user.clone().map(|user| ("user", user)));
            query.push(("device", lookup::id::<DeviceView>(client, device, &owner).await?));
        }
        query.extend(self.browser.then(|| ("browser", "true".to_owned())));
        query.extend(self.exit.clone().map(|group| ("exit", group)));
        query.extend(self.with_token.then(|| ("token", "true".to_owned())));
        query.extend(self.anonymous.clone().map(|application| ("anonymous", application)));
        match self.target.as_ref().or(self.host.as_ref()) {
            Some(text) => {
                let account = selvedge_domain::words::account_in(text);
                let place = account.and_then(|account| text.strip_prefix(account)?.strip_prefix('@')).unwrap_or(text);
                let (host, port) = target::endpoint(client, place, self.port, &self.transport).await?;
                query.extend(account.map(|account| ("account", account.to_owned())));
                query.extend([("host", host), ("port", port.to_string())]);
            }
            None => query.extend(self.port.map(|port| ("port", port.to_string()))),
        }
        Ok(query)
    }
}

const EXPLAIN_EXAMPLES: &str = "\
Examples:
  selvedge explain --user ann@example.com https://crm.internal
  selvedge explain --user ann@example.com crm --at 2030-03-31
  selvedge explain --user ann@example.com root@db1.internal:22
  selvedge explain --software billing --to postgres --port 5432
  selvedge explain --id DENIAL
  selvedge explain --id SESSION --then

Exits with 0 if policy allows access in some circumstances, even if another step fails, and 1 if it is denied in all.";

/// Explain why access is allowed or denied; exits with 0 if allowed, 1 if denied, 2 on errors.
#[derive(Debug, clap::Args)]
#[command(after_help = EXPLAIN_EXAMPLES)]
#[command(group = clap::ArgGroup::new("who").required(true).args(["user", "workload", "anonymous", "id", "software"]))]
#[command(arg = output::json_flag())]
pub struct Explain {
    #[command(flatten)]
    asked: Asked,
    /// Name of software, instead of a user: explains a connection between programs, as agents decide it
    #[arg(long, requires_all = ["to", "port"], conflicts_with_all = ["target", "host", "device", "browser"])]
    software: Option<String>,
    /// With `--software`: name of the software that listens
    #[arg(long, value_name = "SOFTWARE", requires = "software")]
    to: Option<String>,
    /// Explain a recorded denial or session, by its ID
    #[arg(long, value_name = "ID", conflicts_with_all = ["target", "host", "port"])]
    id: Option<String>,
    /// With `--id`: repeat the decision as it was made, with the policies and circumstances of that time
    #[arg(long, requires = "id", conflicts_with = "at")]
    then: bool,
    #[command(flatten)]
    as_of: AsOf,
}

/// List the paths to an application.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("who").required(true).args(["user", "workload", "anonymous"]))]
#[command(arg = output::json_flag())]
pub struct Path {
    #[command(flatten)]
    asked: Asked,
}

/// Length of the ID of a denial or session.
const ID_DIGITS: usize = 32;

pub(crate) async fn explain(args: Explain, global: &Global) -> anyhow::Result<ExitCode> {
    let at = args.as_of.clone();
    explain_at(args, global).await.map_err(|error| at.explain(error))
}

async fn explain_at(args: Explain, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?.looking_at(&args.as_of);
    if let Some((software, to)) = args.software.zip(args.to) {
        let query = [args.asked.query(&client).await?, vec![("software", software), ("to", to)]].concat();
        return say_talk(&client.read("/api/v1/explain/talk", &query).await?);
    }
    let explained = match &args.id {
        Some(id) => recorded(&client, id, args.then).await?,
        None if args.as_of.at.is_some() => client.read("/api/v1/explain", &args.asked.query(&client).await?).await?,
        None => connected(&client, &args.asked.query(&client).await?).await?,
    };
    if output::is_json() {
        output::json(&explained)?;
    } else {
        if let Some(recorded) = &explained.recorded {
            say_recorded(recorded, args.then || args.as_of.at.is_some())?;
        }
        say(&explained)?;
        if let Some(at) = &args.as_of.at {
            output::line(format_args!("time        {}", output::clean(at)))?;
        }
    }
    let is_possible = explained.explanation.allowed || !explained.depends_on.is_empty();
    Ok(if is_possible { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

fn say_talk(answer: &Verbatim<TalkExplained>) -> anyhow::Result<ExitCode> {
    let is_allowed = answer.allowed;
    let verdict = |is_allowed| if is_allowed { "allowed" } else { "denied" };
    if output::is_json() {
        output::json(answer)?;
    } else {
        let mut lines = vec![format!("{}: {}", verdict(is_allowed), answer.why)];
        lines.push(format!(
            "the program that connects is {}; the one that listens is {}",
            answer.from.join(", "),
            answer.to.join(", ")
        ));
        if answer.simulated != is_allowed {
            lines.push(format!("with the simulated policies, it would be {}", verdict(!is_allowed)));
        }
        if !is_allowed && (answer.hosts_enforcing != answer.hosts || answer.hosts == 0) {
            let (enforcing, all) = (answer.hosts_enforcing, answer.hosts);
            lines.push(format!(
                "but only {enforcing} of {all} hosts with an agent enforce this; the other hosts allow it"
            ));
        }
        lines.iter().try_for_each(|line| output::line(output::clean(line)))?;
    }
    Ok(if is_allowed { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Explains a decision as the broker sees it to which the caller's client is connected, or else any.
async fn connected(client: &Client, query: &[(&str, String)]) -> anyhow::Result<Verbatim<Explained>> {
    let first: Verbatim<Explained> = client.read("/api/v1/explain", query).await?;
    if first.connected {
        return Ok(first);
    }
    for one in client.brokers().await? {
        match one.read::<Verbatim<Explained>>("/api/v1/explain", query).await {
            Ok(answer) if answer.connected => return Ok(answer),
            _ => {}
        }
    }
    Ok(first)
}

/// Explains a recorded decision. Only the broker that made it has the record, so every broker is asked.
async fn recorded(client: &Client, id: &str, then: bool) -> anyhow::Result<Verbatim<Explained>> {
    let id = id.trim().to_lowercase();
    anyhow::ensure!(
        (id.len() == ID_DIGITS && id.chars().all(|c| c.is_ascii_hexdigit()))
            || selvedge_domain::denial::parse_short(&id).is_some(),
        "`{id}` is not the ID of a denial or session, which has {ID_DIGITS} hexadecimal digits, or 12 in a denial's short form"
    );
    let mut query = vec![("denial", id.clone())];
    query.extend(then.then(|| ("then", "true".to_owned())));
    let mut unreachable = Vec::new();
    for one in client.brokers().await? {
        match one.read("/api/v1/explain", &query).await {
            Ok(answer) => return Ok(answer),
            Err(Error::Refused { status: 404, .. }) => {}
            Err(error @ Error::Unreachable(_)) => unreachable.push(output::chain(&error.into())),
            Err(error) => return Err(error.into()),
        }
    }
    anyhow::ensure!(unreachable.is_empty(), "not found, but these brokers may have it:\n{}", unreachable.join("\n"));
    anyhow::bail!("no broker has a record of `{id}`")
}

fn say_recorded(recorded: &AuditLine, then: bool) -> anyhow::Result<()> {
    let at = output::moment(recorded.time_ms);
    let (verdict, reason, revision) = match recorded.typed() {
        Some(Record::SessionOpen(open)) => {
            ("allowed", format!("by {}", output::cell(&open.about.policies)), Some(open.revision))
        }
        Some(Record::SessionDenied(denied)) => {
            let detail =
                if denied.detail.is_empty() { String::new() } else { format!(" ({})", output::cell(&denied.detail)) };
            ("denied", output::cell(&denied.reason) + &detail, Some(denied.revision))
        }
        _ => ("recorded", "this build cannot read the record; `--json` shows it".to_owned(), None),
    };
    let with =
        if then { "by the rules of this release, with the policies of that time" } else { "with the current policies" };
    output::line(format_args!(
        "{verdict:<12}{at} at revision {}: {reason}\nrecord      {}/{}\n\n{with}:",
        output::cell(&revision),
        output::cell(&recorded.stream),
        output::cell(&recorded.seq),
    ))
}

/// The verdict, what stands in the way although policy allows access, and each step.
fn summary(explained: &Explained) -> String {
    let Explained { explanation: why, steps, .. } = explained;
    let mut lines = vec![match explained.depends_on.is_empty() {
        true => format!("{}: {}", if why.allowed { "allowed" } else { "denied" }, why.message),
        false => format!("depends on {}", Circumstance::in_words(&explained.depends_on)),
    }];
    if why.allowed && !explained.logged_in {
        lines.push("but the user is not signed in on any device".to_owned());
    } else if why.allowed && explained.obstacle.is_none() && steps.iter().any(AccessStep::has_failed) {
        lines.push("but the user must sign in first".to_owned());
    }
    lines.extend(explained.obstacle.iter().map(|obstacle| format!("but {obstacle}")));
    lines.extend((!steps.is_empty()).then(String::new));
    for step in steps {
        lines.push(format!("{:<9}{:<13}{}", step.status, step.label().to_lowercase(), step.text));
        // The other steps' details follow in full.
        if step.is(StepKind::Path) || (step.is(StepKind::Policy) && !explained.depends_on.is_empty()) {
            lines.extend(step.details.iter().map(|detail| format!("{:22}{detail}", "")));
        }
        lines.extend(step.next.iter().map(|next| format!("{:22}next: {next}", "")));
    }
    lines.iter().map(|line| output::clean(line)).collect::<Vec<_>>().join("\n")
}

fn say(explained: &Explained) -> anyhow::Result<()> {
    let why = &explained.explanation;
    let names = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let mut text = format!("{}\n\n", summary(explained));
    let mut put = |name: &str, value: &str| {
        // Conditions of policies may have several lines. Indented, none can pass for an entry of its own.
        text.push_str(&format!("{name:<12}{}\n", value.replace('\n', "\n              ")));
    };
    put("principal", &why.principal);
    put("groups", &names(&why.groups));
    put("target", &format!("{}:{} ({})", why.host, why.port, why.transport));
    put("zone", why.zone.as_deref().unwrap_or("none: the name is not private"));
    let matched =
        why.segments.iter().filter(|segment| segment.fate == Fate::Matched).map(|segment| segment.name.as_str());
    let unreached = || matched.collect::<Vec<_>>().join(", ");
    match why.segment.clone().unwrap_or_else(unreached) {
        none if none.is_empty() => put("application", "none"),
        segment => put("application", &segment),
    }
    for segment in &why.segments {
        let fate = match segment.fate {
            Fate::Matched => "matched",
            Fate::LacksPort => "does not include this port",
            Fate::Hidden if segment.covers => "overridden by a more specific application, but its deny rules apply",
            Fate::Hidden => "overridden by a more specific application",
        };
        put("", &format!("{} (`{}`): {fate}", segment.name, segment.by));
    }
    let is_barred = matches!(
        why.reason,
        Reason::PrincipalUnknown
            | Reason::PrincipalInactive
            | Reason::PrincipalRevoked
            | Reason::DeviceRevoked
            | Reason::Restored
    );
    let deciding: Vec<String> = why.deciding.iter().map(|policy| format!("{} ({})", policy.name, policy.id)).collect();
    put(
        "decided by",
        &if is_barred {
            "the caller's identity, before any policy".to_owned()
        } else if deciding.is_empty() {
            "no policy: access is denied by default".to_owned()
        } else {
            deciding.join(", ")
        },
    );
    if !why.policies.is_empty() {
        put("policies", "");
    }
    for policy in &why.policies {
        let outcome = match (policy.outcome, &policy.unmet) {
            (PolicyOutcome::Applies, _) if policy.deciding => "applies and decides".to_owned(),
            (PolicyOutcome::Applies, _) if is_barred => "would apply".to_owned(),
            (PolicyOutcome::Applies, _) => "applies".to_owned(),
            (PolicyOutcome::DoesNotApply, None) => "does not apply".to_owned(),
            (PolicyOutcome::DoesNotApply, Some(unmet)) => {
                format!("not met: {}", unmet.in_words().unwrap_or_else(|| format!("{} `{}`", unmet.part, unmet.text)))
            }
            (PolicyOutcome::Failed, None) => "failed to evaluate, so access is denied".to_owned(),
            (PolicyOutcome::Failed, Some(unmet)) => {
                let error = unmet.error.as_deref().unwrap_or("no reason given");
                format!("failed to evaluate, so access is denied: {} `{}`: {error}", unmet.part, unmet.text)
            }
        };
        let simulated = if policy.simulated { ", simulated" } else { "" };
        put("", &format!("{} ({}{simulated}): {outcome}", policy.policy.name, policy.effect));
    }
    for fact in &why.unknown {
        put("unknown", &format!("{fact}; that counts against the caller"));
    }
    for name in &why.absent {
        put("absent", &format!("attribute `{name}`: the caller does not have it"));
    }
    for claim in &why.omitted_claims {
        put(
            "claims",
            &format!("`{claim}` is unknown: the identity provider left it out because it has too many values"),
        );
    }
    for profile in &why.posture {
        put("posture", &format!("{} is not satisfied: {}", profile.name, profile.lacks.join("; ")));
    }
    if why.policies_left_out > 0 {
        put("", &format!("and {} more", why.policies_left_out));
    }
    if why.simulated_differs == Some(true) {
        put("simulated", "the simulated policies would reverse this decision");
    }
    if let Some(change) = &why.change {
        put("to change", change);
    }
    put("as of", &format!("revision {}, position {}", why.revision, why.position));
    output::line(text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n"))
}

pub(crate) async fn path(args: Path, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let answer: Verbatim<PathView> = client.read("/api/v1/path", &args.asked.query(&client).await?).await?;
    let allowed = answer.allowed;
    // The client moves to a better broker, which may be the only one with a path.
    let has_path = answer.chosen.is_some() || answer.better_broker.is_some() || answer.direct;
    let exit = if allowed && has_path { ExitCode::SUCCESS } else { ExitCode::from(NO) };
    if output::is_json() {
        output::json(&answer)?;
        return Ok(exit);
    }
    let candidates = &answer.candidates;
    let name_of = |node: &str, name: &str| output::clean(if name.is_empty() { node } else { name });
    output::line(format_args!(
        "{}: {}\napplication {}, for a client connected to {}\n",
        if allowed { "allowed" } else { "denied" },
        output::clean(&answer.reason),
        output::cell(&answer.segment),
        name_of(&answer.broker, &answer.broker_name),
    ))?;
    if answer.direct {
        output::line("the traffic leaves from the workload's gateway, through no broker or connector")?;
        return Ok(exit);
    }
    if let Some(better) = &answer.better_broker {
        let saved = millis(better.saves_ms);
        output::line(format_args!(
            "the client will move to {}, saving {saved} ms\n",
            name_of(&better.broker, &better.broker_name)
        ))?;
    }
    for failing in &answer.failing {
        output::line(format_args!("{}\n", output::clean(failing)))?;
    }
    let row = |candidate: &CandidateView| {
        let cost = &candidate.cost;
        // `~` marks an estimate from geography.
        let leg = |ms: f64, measured: bool| {
            let mark = if measured { "" } else { "~" };
            format!("{mark}{}", millis(ms))
        };
        vec![
            output::cell(&candidate.broker_name),
            output::cell(&candidate.connector_name),
            leg(cost.client_broker_ms, cost.client_broker_measured),
            leg(cost.broker_connector_ms, cost.broker_connector_measured),
            millis(cost.connector_app_ms),
            millis(cost.load_over_group_ms),
            millis(cost.total_ms),
            output::cell(&candidate.why),
        ]
    };
    if candidates.is_empty() {
        output::line("no path: no known connector serves this application")?;
        return Ok(exit);
    }
    if !has_path {
        output::line("no path: no connector can take the session now\n")?;
    }
    let headers = ["broker", "connector", "to broker", "to connector", "to application", "load", "total ms", "why"];
    output::table(&headers, candidates.iter().map(row))?;
    Ok(exit)
}

fn millis(ms: f64) -> String {
    format!("{ms:.1}")
}
