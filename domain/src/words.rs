//! JSON of the API in words: values, lists, and audit records as sentences.

mod change;
mod fields;

pub use fields::{field, label};
pub use selvedge_types::notices::AWAITS_APPROVAL;
pub use selvedge_types::span;
pub use selvedge_types::target::{InvalidTarget, account_in, host_and_port};
use serde_json::Value;

/// Items of a long list that are named.
const SHOWN: usize = 3;

/// Formats a value for a table.
pub fn cell(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Bool(true)) => "yes".to_owned(),
        Some(Value::Bool(false)) => "no".to_owned(),
        Some(Value::Array(items)) => items.iter().map(|item| cell(Some(item))).collect::<Vec<_>>().join(", "),
        Some(other) => other.to_string(),
    }
}

/// Formats a list that may be long: its first few items, and how many more there are.
pub fn some_of(items: &[String]) -> String {
    match items.len().saturating_sub(SHOWN) {
        0 => items.join(", "),
        more => format!("{} and {more} more", items[..SHOWN].join(", ")),
    }
}

/// Replaces IDs in an event or audit record by the names that the broker sent with it.
pub fn with_names(value: &Value, names: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            // The object's own ID and log positions refer to nothing else.
            let named = |(field, value): (&String, &Value)| match field.as_str() {
                "id" | "position" => (field.clone(), value.clone()),
                _ => (field.clone(), with_names(value, names)),
            };
            Value::Object(fields.iter().map(named).collect())
        }
        Value::Array(items) => items.iter().map(|item| with_names(item, names)).collect(),
        Value::Number(number) => names.get(number.to_string()).unwrap_or(value).clone(),
        // The identity in a certificate is more than a reference.
        Value::String(text) if text.starts_with("spiffe://") => value.clone(),
        Value::String(text) => {
            let id = text.rsplit('/').next().unwrap_or_default();
            match names.get(id).and_then(Value::as_str) {
                Some(name) => format!("{}{name}", &text[..text.len() - id.len()]).into(),
                None => value.clone(),
            }
        }
        _ => value.clone(),
    }
}

/// Describes a record in one line, without its time.
pub fn sentence(record: &Value, names: &Value) -> String {
    let text = |path: &str| record.pointer(path).and_then(Value::as_str).unwrap_or_default();
    let number = |path: &str| record.pointer(path).and_then(Value::as_u64).unwrap_or_default();
    let who = || match (text("/party/name"), text("/party/presenter_name")) {
        ("", _) => text("/party/principal").to_owned(),
        (name, device) if record["party"]["forwarded"].is_string() => {
            format!("{name} ({device}, forwarded from {})", text("/party/forwarded"))
        }
        (name, "") => name.to_owned(),
        (name, device) if device == name => name.to_owned(),
        (name, device) => format!("{name} ({device})"),
    };
    let target = || {
        let udp = if text("/transport") == "udp" { " (udp)" } else { "" };
        format!("{}:{}{udp}", text("/host"), number("/port"))
    };
    // The missing facts say more than `posture`.
    let why = |path: &str| Some(text("/detail")).filter(|detail| !detail.is_empty()).unwrap_or(text(path));
    let through = || match text("/connector_name") {
        "" => String::new(),
        name if record["offline"] == true => format!(" through {name} (offline access)"),
        name => format!(" through {name}"),
    };
    let bytes = || format!("{} up, {} down", size(number("/up_bytes")), size(number("/down_bytes")));
    match text("/kind") {
        "session.open" => format!("{} opened {}{}", who(), target(), through()),
        "session.move" if record["reason"] == "connector_failed" => {
            format!(
                "{}'s session with {} was retried{}, because the first connector failed",
                who(),
                target(),
                through()
            )
        }
        "session.move" => {
            format!(
                "{}'s session with {} moved from {} to {} ({})",
                who(),
                target(),
                text("/from_broker_name"),
                text("/to_broker_name"),
                text("/reason")
            )
        }
        "session.traffic" if record["left"] == true => {
            format!("{}'s session with {} left this broker: {}", who(), target(), bytes())
        }
        "session.traffic" => format!("{} is using {}: {}", who(), target(), bytes()),
        // Brokers of earlier builds do not repeat who it was.
        "session.close" if record["party"].is_null() => {
            format!("session {} ended ({}): {}", text("/session"), text("/why"), bytes())
        }
        "session.close" => {
            let after = span(number("/duration_ms"));
            format!("{} disconnected from {} after {after} ({}): {}", who(), target(), why("/why"), bytes())
        }
        "session.denied" => {
            format!(
                "{} was denied {} ({}), denial ID {}",
                who(),
                target(),
                why("/reason"),
                crate::denial::short(text("/denial"))
            )
        }
        "session.denials" => {
            let some: Vec<String> =
                record["targets"].as_array().into_iter().flatten().map(|one| cell(Some(one))).collect();
            format!("{} was denied {} more times: {}", who(), number("/count"), some_of(&some))
        }
        "session.lost" => format!("{} used {}; the end of the session was not recorded", who(), target()),
        "name.unknown" => format!("{} looked up {}, which matches no application", who(), text("/host")),
        "host.pinged" => format!("{} pinged {}", who(), text("/host")),
        "name.forwarded" => format!("{} looked up {}", who(), text("/host")),
        "flow.passed" | "flow.denied" => flow(record),
        "agent.alert" => format!("agent {}: {}", text("/agent_name"), text("/message")),
        "admin.change" => change::sentence(record, names),
        "decision.inputs" => "the broker recorded the attributes and groups behind a decision".to_owned(),
        "enforce.receipt" => {
            let broker = cell(with_names(&record["broker"], names).as_str().map(Value::from).as_ref());
            format!("broker {broker} enforced change {}", text("/position"))
        }
        "access.requested" => {
            format!("{} requested access to {}: {}", text("/actor_name"), text("/target"), text("/reason"))
        }
        "credential.issued" => {
            let accounts =
                Vec::from_iter(record["accounts"].as_array().into_iter().flatten().map(|one| cell(Some(one))));
            format!("{} got a credential for {} as {}", who(), target(), some_of(&accounts))
        }
        "access.change" => access_change(record),
        "edge.strangers" => {
            format!("{} connections from {} were closed ({})", number("/count"), text("/prefix"), text("/reason"))
        }
        "broker.overload" => {
            let describe = |caller: &Value| {
                let name = ["name", "principal", "source"].into_iter().find_map(|field| caller[field].as_str())?;
                Some(format!("{name} ({})", caller["count"]))
            };
            let callers: Vec<String> =
                record["callers"].as_array().into_iter().flatten().filter_map(describe).collect();
            let label = if callers.is_empty() { "" } else { "; top callers: " };
            format!("the broker was overloaded and shed {} requests{label}{}", number("/count"), callers.join(", "))
        }
        "availability.change" if text("/object") == "quorum" => {
            let change = if text("/status") == "down" { "has no quorum" } else { "has a quorum again" };
            format!("broker {} {change}", text("/object_name"))
        }
        "availability.change" if record["reason"].is_string() => {
            let part =
                |word, path| if text(path).is_empty() { String::new() } else { format!(" {word} {}", text(path)) };
            let change = match record["status"].as_str() {
                Some("ejected") => "was ejected",
                Some("restored") => "is no longer ejected",
                _ => "is now part of a wider failure",
            };
            let scope = part("for", "/host") + &part("at", "/destination");
            format!("connector {} {change}{scope} ({})", text("/object_name"), text("/reason"))
        }
        "availability.change" => {
            let change = match text("/status") {
                "down" => "went down",
                "up" => "is up again",
                _ => "was taken out of service while down",
            };
            format!("{} {} {change}", text("/object").replace('_', " "), text("/object_name"))
        }
        "journal.gap" => {
            let (lost, refused) = (number("/lost"), number("/refused"));
            let lasted = span(number("/until_ms").saturating_sub(number("/since_ms")));
            format!(
                "the audit log could not be written for {lasted}: {lost} records lost, {refused} requests \
                 rejected ({})",
                text("/error")
            )
        }
        "export.gap" => {
            let upto = record["upto"].as_u64().map_or_else(|| "the end".to_owned(), |upto| upto.to_string());
            let (from, stream, name) = (number("/from"), text("/stream"), text("/receiver_name"));
            if record["why"] == "rejected" {
                return format!("log receiver {name} rejected records {from} to {upto} of {stream}");
            }
            format!("log receiver {name} permanently missed records {from} to {upto} of {stream} ({})", text("/why"))
        }
        kind => {
            let mut fields = record.as_object().cloned().unwrap_or_default();
            fields.retain(|name, _| name != "kind" && name != "schema_version");
            format!("{} ({})", label(kind), field(kind, &with_names(&Value::Object(fields), names)))
        }
    }
}

fn access_change(record: &Value) -> String {
    let text = |field: &str| record[field].as_str().unwrap_or_default();
    if text("target_kind") == "unknown" {
        return "access may have changed: the effects of some changes could not be recorded".to_owned();
    }
    let count = record["count"].as_u64().unwrap_or_default();
    let principals = record["principals"].as_array().into_iter().flatten();
    let names: Vec<&str> = principals.filter_map(|it| it["name"].as_str()).take(SHOWN).collect();
    let who = match count.saturating_sub(names.len() as u64) {
        _ if names.is_empty() => format!("{count} principals"),
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    };
    let verb = if text("direction") == "gain" { "gained" } else { "lost" };
    let (verb, condition) = match text("certainty") {
        "possible" => (format!("may have {verb}"), ""),
        "conditional" => (verb.to_owned(), " under conditions"),
        _ => (verb.to_owned(), ""),
    };
    let account = format!("the account {} on", text("account"));
    let what = match text("target_kind") {
        "account" => &account,
        "role" => "the role",
        "delegation" => "the team lead's role for",
        "talk" => "the connections of policy",
        _ => "access to",
    };
    let cause = match text("cause") {
        "end_date" => "end date".to_owned(),
        "admin" => format!("change by {}", text("actor_name")),
        "restore" => "restore".to_owned(),
        cause => format!("{cause} change by {}", text("actor_name")),
    };
    let incomplete = if record["incomplete"] == true { "; others may be affected too" } else { "" };
    format!("{who} {verb} {what} {}{condition} ({cause}{incomplete})", text("target"))
}

fn flow(record: &Value) -> String {
    let end = |end: &Value| {
        let program = end["software"][0].as_str().or(end["program"]["path"].as_str());
        match (program, end["host"].as_str()) {
            (Some(program), Some(host)) => format!("{program} on {host}"),
            (None, Some(host)) => host.to_owned(),
            (_, None) => format!("{} (unmanaged)", cell(end.get("address"))),
        }
    };
    let udp = if record["transport"] == "udp" { "/udp" } else { "" };
    let verdict = cell(record.get("verdict")).replace("would_deny", "would be denied");
    let times = record["count"].as_u64().filter(|count| *count > 1).map(|count| format!(", {count} times"));
    let (from, to, port) = (end(&record["from"]), end(&record["to"]), &record["port"]);
    format!(
        "{from} to {to}, port {port}{udp}: {verdict} at the {}{}",
        cell(record.get("side")),
        times.unwrap_or_default()
    )
}

/// Formats a number of bytes.
pub fn size(bytes: u64) -> String {
    let units = ["B", "KB", "MB", "GB", "TB"];
    let (mut size, mut unit) = (bytes as f64, 0);
    while size >= 1_000.0 && unit + 1 < units.len() {
        (size, unit) = (size / 1_000.0, unit + 1);
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{size:.1} {}", units[unit]) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn records_are_told_in_sentences() {
        let party = json!({ "name": "ann@corp.example", "presenter_name": "laptop", "principal": "user/1-2" });
        let session = json!({ "kind": "session.close", "party": party, "host": "crm.internal", "port": 443, "why": "ended",
            "up_bytes": 512, "down_bytes": 1_234_567, "duration_ms": 125_000, "transport": "tcp" });
        let say = |record: &Value| sentence(record, &Value::Null);
        assert_eq!(
            say(&session),
            "ann@corp.example (laptop) disconnected from crm.internal:443 after 2 min (ended): 512 B up, 1.2 MB down"
        );
        let change = json!({ "kind": "admin.change", "actor_name": "okta", "action": "user.disable", "target": "user/1-2",
            "outcome": "done", "changes": [{ "kind": "user", "id": "1-2", "name": "ann", "change": "changed", "new": { "active": false } }] });
        assert_eq!(say(&change), "okta disabled ann");
        let mut join = json!({ "kind": "admin.change", "actor_name": "ci", "action": "join", "outcome": "done",
            "changes": [{ "name": "runner", "new": { "claims": { "sub": "repo:acme/shop" } } }] });
        assert_eq!(say(&join), "repo:acme/shop (runner) joined by rule ci");
        (join["changes"], join["outcome"], join["reason"]) = (json!([]), "expired".into(), "5 s ago".into());
        assert_eq!(say(&join), "rule ci refused a token: expired (5 s ago)");
        let gain = json!({ "kind": "access.change", "direction": "gain", "target_kind": "application", "target": "crm",
            "certainty": "always", "count": 80, "principals": [{ "name": "ann" }], "cause": "directory", "actor_name": "okta" });
        assert_eq!(say(&gain), "ann and 79 more gained access to crm (directory change by okta)");
        assert_eq!(say(&json!({ "kind": "novel.kind", "took_ms": 2_000 })), "novel kind (took: 2 s)");
    }
}
