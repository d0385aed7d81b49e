//! Conditions of policies that are never met, or that mean something else than they say.

use std::ops::RangeInclusive;

use cedar_policy::pst::{BinaryOp, Expr, PatternElem, UnaryOp};
use ipnet::IpNet;

use super::{country, restriction, without_padding};
use crate::command::CompiledPolicy;
use crate::id::Id;
use crate::name::Host;
use crate::policy::{CLIENT_TYPES, ELSEWHERE, Expression as _, PLATFORMS, Tree, pattern_texts};
use crate::spec::{Conditions, Expected, Hours, Policy, Rule};

const DAYS: [&str; 7] = ["mondays", "tuesdays", "wednesdays", "thursdays", "fridays", "saturdays", "sundays"];

pub(super) fn check(policy: &Policy, compiled: Option<&CompiledPolicy>) -> Result<(), String> {
    for rule in policy.allow.iter().chain(&policy.deny) {
        rule.when.iter().chain(&rule.unless).try_for_each(conditions)?;
        can_apply(rule, policy.allow.is_some())?;
        claims(rule)?;
    }
    policy.tests.iter().try_for_each(test)?;
    // The short form has been translated, so this covers the values of both forms.
    match compiled.and_then(|compiled| Tree::parse(&compiled.template).ok()) {
        Some(tree) => tree.nodes().try_for_each(comparison),
        None => Ok(()),
    }
}

fn conditions(conditions: &Conditions) -> Result<(), String> {
    conditions.hours.iter().try_for_each(hours)?;
    for (name, accepted) in &conditions.attributes {
        let is_pattern =
            |value: &&String| *value == "*" || [">=", "<=", "!="].iter().any(|sign| value.starts_with(sign));
        if let Some(value) = accepted.any.iter().find(is_pattern) {
            return Err(format!("attribute `{name}`: `{value}` is matched literally: list each accepted value"));
        }
        without_padding("attributes", name)?;
    }
    Ok(())
}

/// A `*` is a pattern in join rules, which are often in the same file.
fn claims(rule: &Rule) -> Result<(), String> {
    let conditions = rule.when.iter().chain(&rule.unless).filter(|_| !rule.workloads.is_empty());
    let is_only_workloads = rule.users.is_empty() && rule.groups.is_empty();
    for (name, accepted) in conditions.flat_map(|conditions| &conditions.attributes) {
        if let Some(value) = accepted.any.iter().find(|value| is_only_workloads && value.contains('*')) {
            return Err(format!(
                "claim `{name}`: `{value}` is matched literally in a policy, not as a pattern: list each accepted \
                 value"
            ));
        }
    }
    Ok(())
}

fn hours(hours: &Hours) -> Result<(), String> {
    let is_day = |day: &&String| {
        let day = day.trim_end_matches(['.', ' ']).to_lowercase();
        day == "weds" || DAYS.iter().any(|name| name.starts_with(&day))
    };
    if let Some(day) = hours.days.iter().find(|day| !is_day(day)) {
        return Err(format!("`days`: `{day}` is not one day: list each, as in `[mon, tue, wed, thu, fri]`"));
    }
    for time in [&hours.from, &hours.to] {
        if let Some((hour, minute)) = time.split_once(':').filter(|(_, minute)| minute.len() == 1 && *minute != "0") {
            return Err(format!("`{time}` is ambiguous: write `{hour}:0{minute}` or `{hour}:{minute}0`"));
        }
    }
    match (hours.from.as_str(), hours.to.as_str()) {
        ("24:00", "0:00" | "00:00") => {
            Err("`hours` is empty: for the whole day, write from `0:00` to `24:00`".to_owned())
        }
        _ => Ok(()),
    }
}

/// Refuses conditions that contradict each other, or those whom the rule concerns.
fn can_apply(rule: &Rule, allows: bool) -> Result<(), String> {
    let Some(when) = &rule.when else { return Ok(()) };
    let never = |why: &str| Err(format!("it never applies, because {why}"));
    if rule.when == rule.unless {
        return never("`when` and `unless` are the same: remove one");
    }
    let has_people = !rule.groups.is_empty() || !rule.users.is_empty();
    let has_workloads = !rule.workloads.is_empty();
    let count = |wanted: &str| when.client_type.iter().filter(|one| one.eq_ignore_ascii_case(wanted)).count();
    let is_only = |wanted: &str| count(wanted) > 0 && count(wanted) == when.client_type.len();
    if has_people && !has_workloads && is_only("workload") {
        return never("users connect as `client`, `browser` or `phone`: correct `client_type`");
    }
    if has_workloads && !has_people && (is_only("client") || is_only("phone")) {
        return never("workloads connect as `workload`, or as `browser` with a token: correct `client_type`");
    }
    // In a deny, a condition about what is unknown is met.
    let needs_login = !when.login_within.is_empty() || !when.login_method.is_empty() || !when.login_level.is_empty();
    if allows && has_workloads && !has_people && (needs_login || !when.posture.is_empty()) {
        return never("workloads have no sign-in or device: remove the sign-in and device conditions");
    }
    if allows && rule.anonymous && (needs_login || !when.posture.is_empty()) {
        return never("anonymous callers have no sign-in or device: remove the sign-in and device conditions");
    }
    if allows && is_only("browser") && !when.posture.is_empty() {
        return never("browser access cannot pass a `posture` check: remove one of the two conditions");
    }
    Ok(())
}

fn test(expected: &Expected) -> Result<(), String> {
    let wrong = |why: String| format!("test `{expected}`: {why}");
    let code = expected.country.to_uppercase();
    if !code.is_empty() && code != ELSEWHERE {
        country::check(&code).map_err(wrong)?;
    }
    if !expected.platform.is_empty() {
        one_of("platform", &expected.platform.to_lowercase(), &PLATFORMS).map_err(wrong)?;
    }
    Ok(())
}

/// Checks the literals that an expression compares with facts of the context.
fn comparison(expression: &Expr) -> Result<(), String> {
    use BinaryOp::{Contains, ContainsAll, ContainsAny, Eq, Greater, GreaterEq, Less, LessEq, NotEq};
    match expression {
        Expr::BinaryOp { op: Eq | NotEq | Contains | ContainsAll | ContainsAny, left, right } => {
            equal(left, right).and_then(|()| equal(right, left))
        }
        Expr::BinaryOp { op: Less | LessEq | Greater | GreaterEq, left, right } => {
            ordered(left, right).and_then(|()| ordered(right, left))
        }
        Expr::Like { expr, pattern } if expr.is_context(&["observed", "host"]) => host_pattern(pattern),
        _ => Ok(()),
    }
}

/// The fact that an expression reads, such as `observed.country`; `local.time` in any time zone.
fn fact(expression: &Expr) -> Option<String> {
    if let Expr::GetAttr { expr, attr } = expression
        && expr.as_tag().is_some_and(|(owner, _)| owner.is_context(&["clock", "local"]))
    {
        return Some(format!("local.{attr}"));
    }
    expression.context_path().map(|path| path.join("."))
}

fn equal(read: &Expr, literals: &Expr) -> Result<(), String> {
    let Some(fact) = fact(read) else { return Ok(()) };
    for literal in if literals.as_set().is_some() { literals.operands() } else { vec![literals] } {
        if let Some(value) = literal.as_text() {
            text(&fact, value)?;
        }
        number(&fact, literal, 0)?;
        let Expr::UnaryOp { op: UnaryOp::Ip, expr: written } = literal else { continue };
        let network = written.as_text().and_then(|text| text.parse::<IpNet>().ok());
        if let Some(network) = network.filter(|network| network.prefix_len() < network.max_prefix_len()) {
            return Err(format!("no address equals the network `{network}`: write `isInRange(ip(\"{network}\"))`"));
        }
    }
    Ok(())
}

/// A bound may lie just outside the values, as in `hour < 24`.
fn ordered(read: &Expr, literal: &Expr) -> Result<(), String> {
    fact(read).map_or(Ok(()), |fact| number(&fact, literal, 1))
}

fn text(fact: &str, value: &str) -> Result<(), String> {
    match fact {
        "account" => restriction::account(value),
        "observed.country" => country::check(value),
        "observed.transport" | "transport" => one_of("transport", value, &["tcp", "udp"]),
        "observed.client_type" => one_of("client_type", value, &CLIENT_TYPES),
        "claimed.platform" => one_of("platform", value, &PLATFORMS),
        "observed.host" => match Host::parse(value).map(|host| host.to_string()) {
            Ok(host) if host == value => Ok(()),
            Ok(host) => Err(format!("the host is never `{value}`: write `{host}`")),
            Err(_) => {
                Err(format!("`{value}` is not one host: write it without scheme and port, and patterns with `like`"))
            }
        },
        "observed.device" if value.parse::<Id>().is_err() => {
            Err(format!("`{value}` is not the ID of a device, such as `1-43`: see `selvedge device list`"))
        }
        "claimed.program" if value.is_empty() || value.contains(['/', '\\', '*', ',']) => Err(format!(
            "`{value}` is not the file name of one program, such as `ssh`: leave out directories and patterns"
        )),
        "attested.os" if value.contains(|c: char| c.is_uppercase() || c == ' ') => Err(format!(
            "devices never report the operating system `{value}`: write its ID in lower case, such as `ubuntu`"
        )),
        "auth_methods" | "auth_levels" if value.is_empty() || value.contains(", ") || value.trim() != value => {
            Err(format!("`{value}` is not a single authentication method or level: list each separately"))
        }
        _ => Ok(()),
    }
}

fn number(fact: &str, literal: &Expr, margin: i64) -> Result<(), String> {
    let Some(value) = literal.as_integer() else { return Ok(()) };
    let is_in = |range: RangeInclusive<i64>| (range.start() - margin..=range.end() + margin).contains(&value);
    let values = match fact {
        "observed.port" | "port" if !is_in(1..=65_535) => "ports are 1 to 65535",
        "clock.hour" if !is_in(0..=23) => "hours are 0 to 23",
        "clock.weekday" | "local.weekday" if !is_in(1..=7) => "weekdays are 1 (Monday) to 7",
        "local.time" if !is_in(0..=2_400) || value % 100 > 59 + margin => "8:30 is written as 830",
        _ => return Ok(()),
    };
    Err(format!("`{fact}` is never {value}: {values}"))
}

fn host_pattern(pattern: &[PatternElem]) -> Result<(), String> {
    let written = pattern_texts(pattern).join("*");
    match written.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"*.-_:".contains(&byte)) {
        true => Ok(()),
        false => Err(format!("no host is like `{written}`: write it in lower-case ASCII, with `*` for any text")),
    }
}

fn one_of(field: &str, value: &str, known: &[&str]) -> Result<(), String> {
    match known.contains(&value) {
        true => Ok(()),
        false => Err(format!("`{field}` is never `{value}`: write one of {}", known.join(", "))),
    }
}
