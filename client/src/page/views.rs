//! What the page shows, in words for people who do not use commands.

use askama::Template;
use hyper::StatusCode;
use selvedge_link::clock;
use selvedge_link::updates::UpdateNotice;
use selvedge_proto::control::Branding;
use selvedge_types::span;

use super::Proxy;
use super::server::{Response, response};
use crate::account::Overview;
use crate::applications::{Application, Applications};
use crate::terminal::output;
use crate::up::is_offline;
use crate::{Error, Status, Step};

const HTML: &str = "text/html; charset=utf-8";

#[derive(Template)]
#[template(path = "home.html")]
pub(super) struct Home {
    branding: Branding,
    heading: &'static str,
    digest: String,
    overview: Overview,
    needs_login: bool,
    is_machine: bool,
    user: String,
    problems: Vec<String>,
    update: Option<UpdateNotice>,
    facts: Vec<(&'static str, String)>,
    /// `None` if there is no list.
    tiles: Option<Vec<Tile>>,
    is_partial: bool,
    /// Asking for the list has failed.
    is_unlisted: bool,
    refusals: Vec<Refused>,
}

struct Tile {
    name: String,
    initial: String,
    address: String,
    link: String,
    /// What access lacks.
    waits: &'static str,
}

struct Refused {
    target: String,
    link: String,
    reason: String,
    age: String,
    login: Option<String>,
}

/// Why an application can or cannot be used.
#[derive(Template)]
#[template(path = "check.html")]
pub(super) struct Check {
    branding: Branding,
    target: String,
    why: String,
    steps: Vec<Step>,
    may_request: bool,
    has_port: bool,
    /// If a new login would help: what it must have.
    login: Option<String>,
}

#[derive(Template)]
#[template(path = "message.html")]
struct Message<'a> {
    branding: Branding,
    heading: &'a str,
    text: String,
    is_problem: bool,
    /// The page no longer runs.
    is_last: bool,
}

impl Home {
    pub(super) fn new(
        overview: Overview,
        is_machine: bool,
        proxy: &Proxy,
        applications: Option<Result<Applications, Error>>,
        digest: String,
    ) -> Self {
        let (status, needs_login) = (overview.status.as_ref(), overview.needs_login());
        let is_attached = status.is_some_and(|status| !is_offline(status));
        let outage = status.and_then(|status| status.outage_notice());
        let heading = match (needs_login, is_attached && outage.is_none()) {
            (true, _) if overview.may_sign_in => "Sign in",
            (false, true) => "Connected",
            _ => "Not connected",
        };
        let detached = status.filter(|_| !is_attached && !needs_login).map(|status| {
            let reason = status.last_error.as_deref().unwrap_or("still trying");
            if status.is_expelled {
                return reason.to_owned();
            }
            format!("cannot reach a broker: {reason}; if this network has a sign-in page, open any website first")
        });
        let of_machine = status.and_then(|status| status.machine.as_ref()?.problem.clone());
        let of_exit = status.and_then(|status| status.machine.as_ref()?.exit_problem.clone());
        let unlisted = applications
            .as_ref()
            .and_then(|listed| listed.as_ref().err())
            .map(|error| format!("cannot list your applications: {error}"));
        let is_unlisted = unlisted.is_some();
        let problems =
            [overview.failure.clone(), detached, outage, of_machine, of_exit, proxy.problem.clone(), unlisted];
        let applications = applications.and_then(Result::ok);
        let refusals = overview.refusals.iter().filter(|_| !needs_login).map(|refusal| Refused {
            target: refusal.target.clone(),
            link: check_link(&refusal.target),
            reason: sentence(&refusal.reason),
            age: match clock::unix_ms().saturating_sub(refusal.at_ms) {
                0..60_000 => "just now".to_owned(),
                ms => format!("{} ago", span(ms)),
            },
            login: refusal.login.clone(),
        });
        Self {
            branding: overview.branding(),
            heading,
            digest,
            needs_login,
            is_machine,
            is_unlisted,
            user: status.and_then(|status| status.login.as_ref()).map(|login| login.user.clone()).unwrap_or_default(),
            problems: problems.iter().flatten().map(|problem| sentence(problem)).collect(),
            update: status.and_then(|status| status.update.clone()),
            facts: status.filter(|_| !needs_login).map(|status| facts(status, proxy)).unwrap_or_default(),
            is_partial: applications.as_ref().is_some_and(|list| list.is_partial),
            tiles: applications.map(|list| list.entries.into_iter().map(Tile::new).collect()),
            refusals: refusals.collect(),
            overview,
        }
    }
}

fn facts(status: &Status, proxy: &Proxy) -> Vec<(&'static str, String)> {
    let reach = match (&status.machine, proxy.address, &proxy.pac) {
        (Some(setup), ..) if setup.trusted => "directly, on this trusted network".to_owned(),
        _ if is_offline(status) => "not available until a broker is connected".to_owned(),
        (Some(setup), ..) if setup.resolver.is_some() => "in every program".to_owned(),
        (None, Some(address), _) if proxy.is_system => {
            format!("in programs that follow the system's proxy setting; others can use {address}")
        }
        (None, Some(address), Some(pac)) => {
            format!("in programs whose proxy is {address}; browsers can use the configuration at {pac}")
        }
        _ => "not available yet".to_owned(),
    };
    let nearest = status.brokers.iter().min_by_key(|broker| broker.rtt_us);
    let broker =
        nearest.map(|broker| format!("{} ({}), {} ms", broker.name, broker.region, broker.rtt_us.div_ceil(1_000)));
    let login = status.login.as_ref().map(|login| span(login.expires_ms.saturating_sub(clock::unix_ms())));
    let device = status.facts.iter().flatten().map(|(name, value)| format!("{}: {value}", name.replace('_', " ")));
    let device = Some(device.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty());
    let setup = status.machine.clone().unwrap_or_default();
    let listed = |all: Vec<String>| (!all.is_empty()).then(|| all.join("; ").replace('`', ""));
    let exit =
        status.exits.iter().find(|exit| setup.exit.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(&exit.group)));
    let all = [
        ("Private access", Some(reach)),
        ("Internet", exit.map(|exit| format!("through the exit {}: {}", exit.group, exit.privacy()))),
        ("Profile", setup.profile),
        ("Overlaps", listed(setup.overlaps)),
        ("Network sign-in page, reached directly", listed(setup.bypassed.iter().map(ToString::to_string).collect())),
        ("Broker", broker),
        ("Sign-in expires in", login),
        ("Device posture", device),
    ];
    all.into_iter().filter_map(|(label, value)| Some((label, value?))).collect()
}

impl Tile {
    fn new(Application { name, host, ports, lacks }: Application) -> Self {
        let has = |port: &str| ports.iter().any(|one| one == port);
        let first = ports.iter().find(|port| !port.ends_with("/udp")).and_then(|port| port.split('-').next());
        // Stands for a wildcard or a network.
        let one = host.split('/').next().unwrap_or_default().replace('*', "example");
        let one = if one.contains(':') { format!("[{one}]") } else { one };
        let web = [("https", "443"), ("http", "80"), ("https", "8443"), ("http", "8080")]
            .into_iter()
            .find(|(_, port)| has(port));
        let link = match (web, first) {
            (Some((scheme, port)), _) if lacks.is_empty() && one == host => format!("{scheme}://{host}:{port}/"),
            // Only the user knows which of its hosts they mean.
            _ if lacks.is_empty() && host.contains(['*', '/']) => "#target".to_owned(),
            (_, Some(port)) => check_link(&format!("{one}:{port}")),
            _ => check_link(&one),
        };
        let waits = match &*lacks {
            "" => "",
            "login" => "Sign-in required",
            "posture" => "Posture check failed",
            "approval" => "Needs approval",
            _ => "Not available yet",
        };
        let initial = name.chars().take(1).flat_map(char::to_uppercase).collect();
        Self { address: format!("{host} · {}", ports.join(", ")), name, initial, link, waits }
    }
}

impl Check {
    pub(super) fn new(branding: Branding, target: String, has_port: bool, why: &str, mut steps: Vec<Step>) -> Self {
        let login = why.contains("selvedge client login").then(|| why.to_owned());
        let may_request = why.contains("--request REASON");
        for step in &mut steps {
            // Not as a sentence: most begin with the name of a broker, a user or a host.
            step.detail = without_commands(&step.detail).replace('`', "");
        }
        Self { branding, target, why: sentence(&without_commands(why)), steps, may_request, has_port, login }
    }
}

/// Leaves out the commands that a broker suggests, for which the page has buttons.
fn without_commands(text: &str) -> String {
    let line = |line: &str| {
        let starts = ["request it with `", "if it should be, run `", "(`selvedge ", "run `selvedge"];
        let end = starts.iter().filter_map(|start| line.find(start)).min().unwrap_or(line.len());
        line[..end].trim_end_matches([' ', ':', ';']).to_owned()
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

/// Text as a sentence. One that begins with a name stays in lower case.
fn sentence(text: &str) -> String {
    let mut letters = text.trim().chars();
    let whole: String =
        letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).filter(|c| *c != '`').collect();
    if whole.is_empty() || whole.ends_with('.') { whole } else { whole + "." }
}

fn check_link(target: &str) -> String {
    format!("check?target={}", form_urlencoded::byte_serialize(target.as_bytes()).collect::<String>())
}

pub(super) fn render(status: StatusCode, view: &impl Template) -> anyhow::Result<Response> {
    Ok(response(status, HTML, view.render()?))
}

pub(super) fn message(branding: Branding, status: StatusCode, heading: &str, text: &str) -> Response {
    let view = Message { branding, heading, text: sentence(text), is_problem: !status.is_success(), is_last: false };
    response(status, HTML, view.render().unwrap_or_default())
}

pub(super) fn failure(branding: Branding, error: &anyhow::Error) -> Response {
    message(branding, StatusCode::BAD_REQUEST, "Something went wrong", &output::chain(error))
}

/// Needs no further request.
pub(super) fn farewell(branding: Branding) -> Response {
    let text = "Start Selvedge again when you need it. You can close this window.".to_owned();
    let view = Message { branding, heading: "Selvedge has quit", text, is_problem: false, is_last: true };
    response(StatusCode::OK, HTML, view.render().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_usable_web_application_links_to_itself() {
        let link = |host: &str, ports: &[&str], lacks: &str| {
            let ports = ports.iter().map(|port| (*port).to_owned()).collect();
            Tile::new(Application { name: "x".into(), host: host.into(), ports, lacks: lacks.into() }).link
        };
        assert_eq!(link("crm.test", &["80", "443"], ""), "https://crm.test:443/");
        assert_eq!(link("crm.test", &["443"], "approval"), "check?target=crm.test%3A443");
        assert_eq!(link("*.lab.test", &["80"], ""), "#target");
        assert_eq!(link("*.lab.test", &["53/udp", "8000-8100", "80"], "login"), "check?target=example.lab.test%3A8000");
        assert_eq!(link("fd00::/64", &["443"], "approval"), "check?target=%5Bfd00%3A%3A%5D%3A443");
    }
}
