//! Turns the short form of a policy into Cedar, which is what is stored, shown and evaluated.

use std::fmt::Write as _;

use cedar_policy::EntityId;

use super::accounts::{ACCOUNTS_MAX, Account};
use super::clock::{DAYS, is_zone};
use super::context::{CLIENT_TYPES, PLATFORMS};
use crate::segment::parse_ports;
use crate::spec::{Action, Conditions, Hours, Rule};

/// Translates a rule.
///
/// **Errors** say what is wrong, for the author of the policy.
pub(super) fn cedar(rule: &Rule, allows: bool) -> Result<String, String> {
    if rule.is_about_talk() {
        return talk(rule, allows);
    }
    if !rule.tcp.is_empty() || !rule.udp.is_empty() {
        return Err(
            "`tcp` and `udp` require `software` or `to`; set an application's ports in its `kind: Segment`".into()
        );
    }
    let people = [("Group", &rule.groups), ("User", &rule.users), ("Workload", &rule.workloads)];
    let names_nobody = people.iter().all(|(_, names)| names.is_empty()) && rule.directories.is_empty();
    if rule.anonymous && (!names_nobody || rule.action() == Action::Egress) {
        return Err("`anonymous` needs a policy of its own, without `groups`, `users`, `workloads` or `egress`".into());
    }
    if rule.anonymous && allows && rule.segments.is_empty() && rule.segment_groups.is_empty() {
        return Err("`anonymous` needs `segments` or `segment_groups`".into());
    }
    if allows && names_nobody && !rule.anonymous {
        return Err("`allow` needs `groups`, `users` or `workloads`, or `directories` for all their users".into());
    }
    let account = account_condition(rule, allows)?;
    let places = [("Segment", &rule.segments), ("SegmentGroup", &rule.segment_groups)];
    let (mut principal, whom) = match rule.anonymous {
        true => ("principal is Anonymous".to_owned(), None),
        false if rule.directories.is_empty() => scope("principal", &people),
        false => with_directories(&rule.directories, scope("principal", &people)),
    };
    let names_users = !(rule.groups.is_empty() && rule.users.is_empty() && rule.directories.is_empty());
    if allows && names_users && rule.action() == Action::Egress {
        if !rule.workloads.is_empty() {
            return Err("`action: egress` needs separate policies for `workloads` and for users".into());
        }
        if principal == "principal" {
            principal.push_str(" is User");
        }
    }
    let (resource, place) = scope("resource", &places);
    let effect = if allows { "permit" } else { "forbid" };
    let action = match (rule.action(), allows) {
        (_, true) if account.is_some() => "action in [Action::\"connect\", Action::\"assume\"]",
        (_, false) if account.is_some() => "action == Action::\"assume\"",
        (Action::Egress, _) => "action == Action::\"egress\"",
        (Action::Connect, _) | (Action::Unspecified, true) => "action == Action::\"connect\"",
        (Action::Unspecified | Action::Talk, _) => "action",
    };
    let mut text = format!("{effect}(\n  {principal},\n  {action},\n  {resource}\n)");
    let mut conditions: Vec<String> = whom.into_iter().chain(place).chain(account).collect();
    if let Some(when) = &rule.when {
        conditions.extend(all_of(when, !allows)?);
    }
    if !conditions.is_empty() {
        let _ = write!(text, "\nwhen {{\n  {}\n}}", conditions.join(" &&\n  "));
    }
    if let Some(unless) = &rule.unless {
        let conditions = all_of(unless, allows)?;
        if conditions.is_empty() {
            return Err("`unless` needs a condition".into());
        }
        let _ = write!(text, "\nunless {{\n  {}\n}}", conditions.join(" &&\n  "));
    }
    text.push(';');
    Ok(text)
}

/// The condition on the account, if a rule has `accounts`.
fn account_condition(rule: &Rule, allows: bool) -> Result<Option<String>, String> {
    if !rule.has_accounts() {
        return Ok(None);
    }
    if rule.accounts.is_empty() || (rule.forwarding && !allows) {
        return Err("`forwarding` requires `allow` with `accounts`".into());
    }
    if rule.anonymous || rule.action() != Action::Unspecified {
        return Err("`accounts` cannot be combined with `action` or `anonymous`".into());
    }
    if rule.when.iter().chain(&rule.unless).any(|it| !it.program.is_empty()) {
        return Err("`accounts` cannot be combined with `program`: any program can use a credential".into());
    }
    if rule.accounts.len() > ACCOUNTS_MAX {
        return Err(format!("a rule can have at most {ACCOUNTS_MAX} accounts"));
    }
    if let Some(wrong) = rule.accounts.iter().find(|name| !Account::is_valid_name(name)) {
        return Err(format!(
            "{} is not a valid account: use up to 63 letters, digits, `_`, `.` and `-`, and no wildcard",
            quoted(wrong)
        ));
    }
    // Without an account, the action is `connect`.
    Ok(Some(format!("(if context has account then {}.contains(context.account) else {allows})", set(&rule.accounts))))
}

/// Translates a rule about software.
fn talk(rule: &Rule, allows: bool) -> Result<String, String> {
    let Rule { software, to, tcp, udp, action, .. } = rule.clone();
    let is_talk = matches!(rule.action(), Action::Talk | Action::Unspecified);
    if !is_talk || *rule != (Rule { software, to, tcp, udp, action, ..Rule::default() }) {
        return Err("a microsegmentation (`talk`) rule can only have `software`, `to`, `tcp` and `udp`".into());
    }
    if allows && rule.software.is_empty() {
        return Err("`allow` needs `software`; to allow every program and host, write the policy in Cedar".into());
    }
    let (principal, whom) = scope("principal", &[("Software", &rule.software)]);
    let (resource, place) = scope("resource", &[("Software", &rule.to)]);
    let mut ports = Vec::new();
    for (transport, texts) in [("tcp", &rule.tcp), ("udp", &rule.udp)].into_iter().filter(|(_, all)| !all.is_empty()) {
        let ranges: Vec<(u16, u16)> = texts.iter().map(|text| parse_ports(text)).collect::<Result<_, _>>()?;
        let (single, wide): (Vec<_>, Vec<_>) = ranges.into_iter().partition(|(first, last)| first == last);
        let single: Vec<String> = single.iter().map(|(port, _)| port.to_string()).collect();
        let single = (!single.is_empty()).then(|| format!("[{}].contains(context.port)", single.join(", ")));
        let wide = wide.iter().map(|(first, last)| format!("context.port >= {first} && context.port <= {last}"));
        let any = any_of(&single.into_iter().chain(wide).collect::<Vec<_>>());
        ports.push(format!("context.transport == \"{transport}\" && {any}"));
    }
    let ports = (!ports.is_empty()).then(|| any_of(&ports));
    let conditions: Vec<String> = whom.into_iter().chain(place).chain(ports).collect();
    let when = match conditions.is_empty() {
        true => String::new(),
        false => format!("\nwhen {{\n  {}\n}}", conditions.join(" &&\n  ")),
    };
    let effect = if allows { "permit" } else { "forbid" };
    Ok(format!("{effect}(\n  {principal},\n  action == Action::\"talk\",\n  {resource}\n){when};"))
}

/// The scope for a variable and, if one entity does not say it all, a condition.
fn scope(variable: &str, named: &[(&str, &Vec<String>)]) -> (String, Option<String>) {
    let entity = |kind: &str, name: &String| format!("{kind}::\"{}\"", EntityId::new(name).escaped());
    // Users and workloads have no members.
    let relation = |kind: &str| if matches!(kind, "User" | "Workload") { "==" } else { "in" };
    let named: Vec<_> = named.iter().filter(|(_, names)| !names.is_empty()).collect();
    match &named[..] {
        [] => (variable.to_owned(), None),
        [(kind, names)] if names.len() == 1 => {
            (format!("{variable} {} {}", relation(kind), entity(kind, &names[0])), None)
        }
        several => {
            let one = |(kind, names): &&(&str, &Vec<String>)| {
                let names: Vec<String> = names.iter().map(|name| entity(kind, name)).collect();
                format!("{variable} in [{}]", names.join(", "))
            };
            let any: Vec<String> = several.iter().map(one).collect();
            (variable.to_owned(), Some(any_of(&any)))
        }
    }
}

/// Widens the scope and condition for the named principals to all users of some directories.
fn with_directories(directories: &[String], (scope, condition): (String, Option<String>)) -> (String, Option<String>) {
    let names: Vec<String> = directories.iter().map(|name| name.to_lowercase()).collect();
    let within = format!("{}.contains(principal.directory)", set(&names));
    match condition.unwrap_or(scope).as_str() {
        "principal" => ("principal is User".to_owned(), Some(within)),
        named => ("principal".to_owned(), Some(format!("({named} || (principal is User && {within}))"))),
    }
}

fn any_of(conditions: &[String]) -> String {
    match conditions {
        [one] => one.clone(),
        several => format!("({})", several.join(" || ")),
    }
}

/// `takes_away` is true if access is denied when the conditions are met.
pub(super) fn all_of(conditions: &Conditions, takes_away: bool) -> Result<Vec<String>, String> {
    let mut all = Vec::new();
    if !conditions.posture.is_empty() {
        all.push(format!("context.posture.containsAll({})", set(&conditions.posture)));
    }
    if !conditions.login_within.is_empty() {
        let seconds = seconds("login_within", &conditions.login_within)?;
        all.push(format!("context has auth_age && context.auth_age < {seconds}"));
    }
    if !conditions.login_method.is_empty() {
        all.push(format!("context.auth_methods.containsAny({})", set(&conditions.login_method)));
    }
    if !conditions.login_level.is_empty() {
        all.push(format!("context.auth_levels.containsAny({})", set(&conditions.login_level)));
    }
    if !conditions.approved_within.is_empty() {
        let seconds = seconds("approved_within", &conditions.approved_within)?;
        all.push(format!("context has approval_age && context.approval_age < {seconds}"));
    }
    if let Some(hours) = &conditions.hours {
        all.push(within(hours)?);
    }
    if !conditions.network.is_empty() {
        let networks: Result<Vec<String>, String> = conditions.network.iter().map(|text| network(text)).collect();
        all.push(format!("context.observed has source && {}", any_of(&networks?)));
    }
    if let Some(wrong) = conditions.country.iter().find(|code| code.len() != 2) {
        return Err(format!("`country: {wrong}` must be a two-letter country code, such as `DE`"));
    }
    if !conditions.country.is_empty() {
        let codes: Vec<String> = conditions.country.iter().map(|code| code.to_uppercase()).collect();
        let is_one = format!("{}.contains(context.observed.country)", set(&codes));
        // An address without a known country gets no advantage from that.
        all.push(match takes_away {
            true => format!("(if context.observed has country then {is_one} else true)"),
            false => format!("context.observed has country && {is_one}"),
        });
    }
    if !conditions.program.is_empty() {
        let programs = set(&conditions.program);
        all.push(format!("context has claimed.program && {programs}.contains(context.claimed.program)"));
    }
    if !conditions.platform.is_empty() {
        let platforms = set(&one_of("platform", &conditions.platform, &PLATFORMS)?);
        all.push(format!("context has claimed.platform && {platforms}.contains(context.claimed.platform)"));
    }
    all.extend(conditions.forwarded.then(|| "context.forwarded".to_owned()));
    if !conditions.client_type.is_empty() {
        let types = set(&one_of("client_type", &conditions.client_type, &CLIENT_TYPES)?);
        all.push(format!("context.observed has client_type && {types}.contains(context.observed.client_type)"));
    }
    for (name, accepted) in &conditions.attributes {
        let (name, values) = (quoted(name), set(&accepted.any));
        all.push(format!("principal.hasTag({name}) && principal.getTag({name}).containsAny({values})"));
    }
    Ok(all)
}

/// The values in lower case, if all are known.
fn one_of(field: &str, values: &[String], known: &[&str]) -> Result<Vec<String>, String> {
    let value = |value: &String| {
        let lower = value.to_lowercase();
        let wrong = || format!("`{field}: {value}` is not one of {}", known.join(", "));
        if known.contains(&lower.as_str()) { Ok(lower) } else { Err(wrong()) }
    };
    values.iter().map(value).collect()
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", EntityId::new(text).escaped())
}

fn set(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", "))
}

/// Parses `90s`, `30m`, `12h` or `7d`.
pub(crate) fn seconds(field: &str, text: &str) -> Result<u64, String> {
    let wrong = || format!("`{field}: {text}` must be a duration such as `30m`, `12h` or `7d`");
    let text_end = text.len().checked_sub(1).filter(|end| text.is_char_boundary(*end)).ok_or_else(wrong)?;
    let (number, unit) = text.split_at(text_end);
    let unit_s = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return Err(wrong()),
    };
    let number: u32 = number.trim().parse().map_err(|_| wrong())?;
    if number == 0 {
        return Err(format!("`{field}: {text}` could never be met"));
    }
    Ok(u64::from(number) * unit_s)
}

fn network(text: &str) -> Result<String, String> {
    match crate::segment::parse_network(text) {
        Some(network) => Ok(format!("context.observed.source.isInRange(ip(\"{network}\"))")),
        None => Err(format!("`network: {text}` is not a valid address or CIDR network")),
    }
}

fn within(hours: &Hours) -> Result<String, String> {
    let Hours { from, to, zone, days } = hours;
    if !is_zone(zone) {
        return Err(format!("`zone: {zone}` is not a time zone: use a name such as `Europe/Berlin`"));
    }
    let (from, to) = (time(from)?, time(to)?);
    if from == to {
        return Err("`hours`: `from` and `to` are the same".into());
    }
    let now = format!("context.clock.local.getTag({})", quoted(zone));
    let has = format!("context.clock.local.hasTag({})", quoted(zone));
    let (begun, before) = (format!("{now}.time >= {from}"), format!("{now}.time < {to}"));
    let number = |day: &String| {
        let at = DAYS.iter().position(|known| day.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(known)));
        at.ok_or_else(|| format!("`days: {day}` is not one of {}", DAYS.join(", ")))
    };
    let days: Vec<usize> = days.iter().map(number).collect::<Result<_, String>>()?;
    // The part after midnight belongs to the day on which it began.
    let on = |later: usize| {
        let numbers: Vec<String> = days.iter().map(|at| ((at + later) % 7 + 1).to_string()).collect();
        if numbers.is_empty() { String::new() } else { format!(" && [{}].contains({now}.weekday)", numbers.join(", ")) }
    };
    Ok(match from < to {
        true => format!("{has} && ({begun} && {before}){}", on(0)),
        false => format!("{has} && ({begun}{} || {before}{})", on(0), on(1)),
    })
}

/// Parses `8:00` as 800.
fn time(text: &str) -> Result<u32, String> {
    let wrong = || format!("`{text}` must be a time of day such as `8:00` or `18:30`, in quotes");
    let (hour, minute) = text.split_once(':').ok_or_else(wrong)?;
    let (hour, minute): (u32, u32) =
        (hour.trim().parse().map_err(|_| wrong())?, minute.trim().parse().map_err(|_| wrong())?);
    if hour > 24 || minute > 59 || (hour == 24 && minute > 0) {
        return Err(wrong());
    }
    Ok(hour * 100 + minute)
}

#[cfg(test)]
mod tests {
    use crate::policy::{compile, expand};
    use crate::spec;

    fn policy(json: &str) -> spec::Policy {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn the_short_form_becomes_cedar_that_fits_the_schema() {
        let mut short = policy(
            r#"{"name": "p", "allow": {"groups": ["sales"], "segments": ["crm"], "when": {
                "posture": ["encrypted", "managed"], "login_within": "12h", "network": ["10.0.0.0/8", "192.0.2.7"],
                "hours": {"from": "8:00", "to": "18:30", "zone": "Europe/Berlin", "days": ["Monday", "fri"]},
                "country": ["de", "FR"], "program": ["ssh"], "platform": ["Linux"],
                "client_type": ["client"], "attributes": {"department": ["East \"1\"", "West"]}}}}"#,
        );
        expand(&mut short).unwrap();
        let expected = r#"permit(
  principal in Group::"sales",
  action == Action::"connect",
  resource in Segment::"crm"
)
when {
  context.posture.containsAll(["encrypted", "managed"]) &&
  context has auth_age && context.auth_age < 43200 &&
  context.clock.local.hasTag("Europe/Berlin") && (context.clock.local.getTag("Europe/Berlin").time >= 800 && context.clock.local.getTag("Europe/Berlin").time < 1830) && [1, 5].contains(context.clock.local.getTag("Europe/Berlin").weekday) &&
  context.observed has source && (context.observed.source.isInRange(ip("10.0.0.0/8")) || context.observed.source.isInRange(ip("192.0.2.7/32"))) &&
  context.observed has country && ["DE", "FR"].contains(context.observed.country) &&
  context has claimed.program && ["ssh"].contains(context.claimed.program) &&
  context has claimed.platform && ["linux"].contains(context.claimed.platform) &&
  context.observed has client_type && ["client"].contains(context.observed.client_type) &&
  principal.hasTag("department") && principal.getTag("department").containsAny(["East \"1\"", "West"])
};"#;
        assert_eq!(short.cedar, expected);
        compile(&short).unwrap();
        // What `get` prints can be applied again.
        expand(&mut short).unwrap();
        short.cedar.push_str(" // changed");
        assert!(expand(&mut short).unwrap_err().to_string().contains("write only one of them"));

        for (json, scope) in [
            (
                r#"{"groups": ["a", "b"], "users": ["ann"]}"#,
                "(principal in [Group::\"a\", Group::\"b\"] || principal in [User::\"ann\"])",
            ),
            (r#"{"workloads": ["billing"], "segment_groups": ["x"]}"#, "principal == Workload::\"billing\""),
            (r#"{"users": ["ann"], "segments": ["a", "b"]}"#, "resource in [Segment::\"a\", Segment::\"b\"]"),
        ] {
            let mut short = policy(&format!(r#"{{"name": "p", "allow": {json}}}"#));
            expand(&mut short).unwrap();
            assert!(short.cedar.contains(scope), "{}", short.cedar);
            compile(&short).unwrap();
        }
    }

    #[test]
    fn hours_past_midnight_belong_to_the_day_on_which_they_begin() {
        let mut short = policy(
            r#"{"name": "p", "deny": {"when": {"country": ["KP"],
                "hours": {"from": "22:00", "to": "6:00", "zone": "UTC", "days": ["fri", "sun"]}}}}"#,
        );
        expand(&mut short).unwrap();
        let now = r#"context.clock.local.getTag("UTC")"#;
        let begun = format!("{now}.time >= 2200 && [5, 7].contains({now}.weekday)");
        let after = format!("{now}.time < 600 && [6, 1].contains({now}.weekday)");
        assert!(short.cedar.contains(&format!("({begun} || {after})")), "{}", short.cedar);
        assert!(
            short.cedar.contains("\"KP\"].contains(context.observed.country) else true"),
            "an unknown country is denied too"
        );
        compile(&short).unwrap();
    }

    #[test]
    fn empty_lists_do_not_widen_a_rule() {
        for rule in [
            r#"{"groups": ["a"], "segments": []}"#,
            r#"{"groups": ["a"], "when": {"posture": []}}"#,
            r#"{"groups": ["a"], "when": {"approved_within": ""}}"#,
            r#"{"groups": ["a"], "when": {"attributes": {"title": []}}}"#,
        ] {
            let wrong = serde_json::from_str::<spec::Policy>(&format!(r#"{{"name": "p", "allow": {rule}}}"#));
            assert!(wrong.is_err_and(|error| error.to_string().contains("is empty")), "{rule}");
        }
    }

    #[test]
    fn mistakes_in_the_short_form_are_named() {
        let hours = |hours: &str| format!(r#""allow": {{"groups": ["a"], "when": {{"hours": {hours}}}}}"#);
        for (rule, why) in [
            (String::new(), "write `allow`, `deny` or `cedar`"),
            (r#""allow": {"segments": ["crm"]}"#.into(), "`allow` needs `groups`, `users` or `workloads`"),
            (r#""allow": {"groups": ["a"]}, "deny": {"groups": ["b"]}"#.into(), "either `allow` or `deny`"),
            (r#""deny": {"when": {"login_within": "1 week"}}"#.into(), "must be a duration such as `30m`"),
            (r#""deny": {"unless": {"country": ["Germany"]}}"#.into(), "must be a two-letter country code"),
            (r#""deny": {"when": {"platform": ["win"]}}"#.into(), "`platform: win` is not one of linux, macos"),
            (r#""deny": {"when": {"network": ["10.0.0.0/33"]}}"#.into(), "not a valid address or CIDR network"),
            (hours(r#"{"from": "8", "to": "18:00", "zone": "UTC"}"#), "`8` must be a time of day"),
            (hours(r#"{"from": "42949673:00", "to": "18:00", "zone": "UTC"}"#), "must be a time of day"),
            (hours(r#"{"from": "8:00", "to": "18:00", "zone": "Berlin"}"#), "`zone: Berlin` is not a time zone"),
            (hours(r#"{"from": "8:00", "to": "18:00", "zone": "UTC", "days": ["today"]}"#), "is not one of mon, tue"),
        ] {
            let comma = if rule.is_empty() { "" } else { ", " };
            let said = expand(&mut policy(&format!(r#"{{"name": "p"{comma}{rule}}}"#))).unwrap_err().to_string();
            assert!(said.contains(why), "{said}");
        }
    }
}
