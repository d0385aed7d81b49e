//! Encodes audit records as events of the Open Cybersecurity Schema Framework (OCSF).
//!
//! Attributes take their values out of the record, and what none of them has taken goes to `unmapped.record`. A field
//! that is new, or has a value that OCSF does not allow, therefore still reaches the receiver.

use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use super::Entry;

const OCSF_VERSION: &str = "1.7.0";
const PRODUCT: &str = "Selvedge";

/// An OCSF number and its caption.
type Code<'a> = (u32, &'a str);

const BASE_EVENT: Code<'_> = (0, "Base Event");
const EVENT_LOG: Code<'_> = (1008, "Event Log Activity");
const FINDING: Code<'_> = (2004, "Detection Finding");
const ACCOUNT_CHANGE: Code<'_> = (3001, "Account Change");
const AUTHENTICATION: Code<'_> = (3002, "Authentication");
const ENTITY: Code<'_> = (3004, "Entity Management");
const GROUP: Code<'_> = (3006, "Group Management");
const NETWORK: Code<'_> = (4001, "Network Activity");
const API: Code<'_> = (6003, "API Activity");

const OPEN: Code<'_> = (1, "Open");
const CLOSE: Code<'_> = (2, "Close");
const RESET: Code<'_> = (3, "Reset");
const FAIL: Code<'_> = (4, "Fail");
const REFUSE: Code<'_> = (5, "Refuse");
const TRAFFIC: Code<'_> = (6, "Traffic");

const UNKNOWN: Code<'_> = (0, "Unknown");
const SUCCESS: Code<'_> = (1, "Success");
const FAILURE: Code<'_> = (2, "Failure");

/// The action of access control, and its disposition.
type Control = (Code<'static>, Code<'static>);

const ALLOWED: Control = ((1, "Allowed"), (1, "Allowed"));
const BLOCKED: Control = ((2, "Denied"), (2, "Blocked"));
const REVOKED: Control = ((2, "Denied"), (24, "Access Revoked"));
const UNAUTHORIZED: Control = ((2, "Denied"), (26, "Unauthorized"));
const ERROR: Control = (UNKNOWN, (27, "Error"));
const LOGGED: Control = ((3, "Observed"), (17, "Logged"));

/// One audit record as an OCSF event.
///
/// `host` is the host name of the broker, which must not be empty.
pub(super) fn event(of: &Entry<'_>, host: &str, record: &Value) -> Value {
    let mut fields = Fields { record, rest: record.clone() };
    let kind = fields.text("/kind").unwrap_or_default();
    let Meaning { class, activity, status, control, reason, mut attributes } = match kind {
        "session.open" | "session.move" | "session.traffic" | "session.close" | "session.lost" | "session.denied"
        | "session.denials" | "name.unknown" | "name.forwarded" | "host.pinged" | "edge.strangers" => {
            network(of, kind, &mut fields)
        }
        "flow.passed" | "flow.denied" => flow(&mut fields),
        "agent.alert" => alert(of, &mut fields),
        "admin.change" => admin(&mut fields),
        // User Access Management has room for one user, and requires a field that released CLIs do not verify.
        "access.change" => {
            let attributes = json!({
                "actor": { "user": user(fields.text("/actor"), fields.text("/actor_name")) },
                "count": fields.number("/count", i64::MAX),
                "start_time": fields.number("/changed_ms", i64::MAX),
            });
            Meaning { reason: fields.text("/direction"), ..logged(BASE_EVENT, (99, kind), attributes) }
        }
        "enforce.receipt" => receipt(&mut fields),
        "export.gap" => gap(&mut fields),
        "journal.gap" => {
            let attributes = json!({ "log_name": of.stream, "log_provider": PRODUCT });
            Meaning { status: FAILURE, ..logged(EVENT_LOG, (7, "Stop"), attributes) }
        }
        "broker.overload" => {
            let attributes = json!({
                "count": fields.number("/count", i64::MAX),
                "start_time": fields.number("/since_ms", i64::MAX),
                "end_time": of.time_ms,
            });
            Meaning { status: FAILURE, ..logged(BASE_EVENT, (99, kind), attributes) }
        }
        "availability.change" => {
            let reason = fields.text("/status");
            let status = if matches!(reason, Some("down" | "ejected" | "superseded")) { FAILURE } else { SUCCESS };
            let attributes = json!({ "start_time": fields.number("/since_ms", i64::MAX) });
            Meaning { status, reason, ..logged(BASE_EVENT, (99, kind), attributes) }
        }
        "seal" => logged(EVENT_LOG, (99, "Seal"), json!({ "log_name": of.stream, "log_provider": PRODUCT })),
        "" => logged(BASE_EVENT, UNKNOWN, json!({})),
        _ => logged(BASE_EVENT, (99, kind), json!({})),
    };
    let severity = match kind {
        "session.denials" | "export.gap" | "journal.gap" | "agent.alert" | "broker.overload" => (3, "Medium"),
        "availability.change" if status == FAILURE => (3, "Medium"),
        _ if control == ALLOWED || control == LOGGED => (1, "Informational"),
        _ => (2, "Low"),
    };
    let (profiles, required): (&[&str], &[&str]) = match class {
        NETWORK => (&["host", "network_proxy", "security_control"], &["src_endpoint"]),
        API => (&["host", "security_control"], &["actor", "src_endpoint"]),
        ACCOUNT_CHANGE | AUTHENTICATION => (&["host", "security_control"], &["user"]),
        GROUP => (&["host", "security_control"], &["group"]),
        _ => (&["host", "security_control"], &[]),
    };
    // A change and the receipts of the brokers that enforce it have the same position.
    let correlation = ["/session", "/denial", "/position"].into_iter().find_map(|path| fields.text(path));
    let mut event = json!({
        "category_uid": class.0 / 1000,
        "class_uid": class.0,
        "class_name": class.1,
        "activity_id": activity.0,
        "activity_name": activity.1,
        "type_uid": class.0 * 100 + activity.0,
        "time": of.time_ms,
        "status_code": reason,
        "device": { "hostname": host, "type_id": 1, "type": "Server" },
        "metadata": {
            "version": OCSF_VERSION,
            "profiles": profiles,
            "product": { "name": PRODUCT, "vendor_name": PRODUCT },
            "uid": of.id,
            "sequence": of.seq,
            "log_name": of.stream,
            "log_version": fields.number("/schema_version", i64::MAX).map(|version| version.to_string()),
            "event_code": kind,
            "correlation_uid": correlation,
        },
        "unmapped": { "prev": of.prev, "hash": of.hash, "record": fields.rest },
    });
    let codes = [("severity", severity), ("status", status), ("action", control.0), ("disposition", control.1)];
    for (name, (id, caption)) in codes {
        event[format!("{name}_id")] = id.into();
        event[name] = caption.into();
    }
    if let (Some(event), Some(attributes)) = (event.as_object_mut(), attributes.as_object_mut()) {
        event.append(attributes);
    }
    prune(&mut event);
    for &name in required {
        if event.get(name).is_none() {
            let unknown = json!({ "name": "Unknown" });
            event[name] = if name == "actor" { json!({ "user": unknown }) } else { unknown };
        }
    }
    event
}

/// What sets the event of one record apart from those of others.
struct Meaning<'a> {
    class: Code<'static>,
    activity: Code<'a>,
    status: Code<'static>,
    control: Control,
    reason: Option<&'a str>,
    attributes: Value,
}

fn network<'a>(of: &Entry<'_>, kind: &str, fields: &mut Fields<'a>) -> Meaning<'a> {
    let reason = fields.text("/why").or_else(|| fields.text("/reason"));
    let (activity, status, control) = access(kind, reason.unwrap_or_default());
    let targets = fields.record["targets"].as_array().into_iter().flatten();
    let targets = targets.filter_map(|target| target.as_str()?.rsplit_once(':'));
    let targets: Vec<_> = targets.filter(|(host, _)| !host.is_empty()).collect();
    let (host, port) = match targets[..] {
        [(host, port)] => (Some(host), port.parse::<u16>().ok().map(i64::from)),
        _ => {
            // A port alone does not make a valid endpoint.
            let host = fields.text("/host");
            (host, host.and_then(|_| fields.number("/port", u16::MAX.into())))
        }
    };
    let transport = fields.text("/transport");
    let policies = fields.take("/policies", |names| names.as_array()?.iter().map(Value::as_str).collect());
    let policies: Vec<&str> = policies.unwrap_or_default();
    // The policies of a session that was revoked, or that had no connector, did allow it.
    let decision = if matches!(control, BLOCKED | UNAUTHORIZED) { "Denied" } else { "Allowed" };
    let (up, down) = (fields.number("/up_bytes", i64::MAX), fields.number("/down_bytes", i64::MAX));
    let bytes = json!({
        "bytes": up.zip(down).map(|(up, down)| up.saturating_add(down)),
        "bytes_out": up,
        "bytes_in": down,
    });
    let attributes = json!({
        "actor": { "user": user(fields.text("/party/principal"), fields.text("/party/name")) },
        "src_endpoint": endpoint(
            fields.address("/party/source"),
            fields.text("/party/presenter"),
            fields.text("/party/presenter_name").or_else(|| fields.text("/prefix")),
        ),
        "dst_endpoint": {
            "hostname": host.filter(|host| ip(host).is_none()),
            "ip": host.and_then(ip),
            "port": port,
            "uid": fields.text("/segment"),
        },
        "proxy_endpoint": endpoint(None, fields.text("/connector"), fields.text("/connector_name")),
        "app_name": fields.text("/segment_name"),
        "connection_info": {
            "uid": fields.text("/session"),
            "direction_id": 1,
            "direction": "Inbound",
            "protocol_name": transport,
            "protocol_num": match transport { Some("tcp") => Some(6), Some("udp") => Some(17), _ => None },
        },
        "policy": { "name": policies.first() },
        "authorizations": policies
            .iter()
            .map(|name| json!({ "decision": decision, "policy": { "name": name } }))
            .collect::<Vec<_>>(),
        // Only the last event of a session has `traffic`, so that adding it up over all events gives the right sum.
        "traffic": (kind == "session.close").then(|| bytes.clone()),
        "cumulative_traffic": bytes,
        "count": fields.number("/count", i64::MAX),
        "start_time": fields.number("/started_ms", i64::MAX).or_else(|| fields.number("/since_ms", i64::MAX)),
        "end_time": matches!(kind, "session.traffic" | "session.close" | "session.denials").then_some(of.time_ms),
        "duration": fields.number("/duration_ms", i64::MAX),
        "status_detail": match kind {
            "session.lost" => "the broker stopped before it could record the end of the session",
            "name.unknown" => "no application has this name",
            _ => "",
        },
        "observables": targets
            .iter()
            .map(|(host, _)| {
                let (id, caption) = if ip(host).is_some() { (2, "IP Address") } else { (1, "Hostname") };
                json!({ "name": "unmapped.record.targets", "type_id": id, "type": caption, "value": host })
            })
            .collect::<Vec<_>>(),
    });
    Meaning { class: NETWORK, activity, status, control, reason, attributes }
}

fn access(kind: &str, reason: &str) -> (Code<'static>, Code<'static>, Control) {
    match (kind, reason) {
        ("session.open", _) => (OPEN, SUCCESS, ALLOWED),
        ("session.move" | "session.traffic" | "name.forwarded" | "host.pinged", _) => (TRAFFIC, SUCCESS, ALLOWED),
        ("session.lost", _) | ("session.close", "") => (CLOSE, UNKNOWN, ALLOWED),
        ("session.close", "ended") => (CLOSE, SUCCESS, ALLOWED),
        ("session.close", "app_refused") => (REFUSE, FAILURE, ALLOWED),
        ("session.close", "app_timeout" | "app_unreachable" | "dial_timeout" | "hop_timeout") => {
            (FAIL, FAILURE, ALLOWED)
        }
        ("session.close", "revoked" | "policy_changed" | "expired" | "lease_over" | "closed_by_admin") => {
            (RESET, FAILURE, REVOKED)
        }
        ("session.close", _) => (RESET, FAILURE, ALLOWED),
        ("session.denied", "unavailable" | crate::Denied::NO_QUORUM) => (FAIL, FAILURE, ERROR),
        (
            "session.denied",
            "application_disabled" | "not_for_phones" | "portal_only" | "no_permit" | "forbidden" | "reauthenticate",
        ) => (REFUSE, FAILURE, UNAUTHORIZED),
        _ => (REFUSE, FAILURE, BLOCKED),
    }
}

fn flow<'a>(fields: &mut Fields<'a>) -> Meaning<'a> {
    let reason = fields.text("/verdict");
    let (activity, status, control) = match reason {
        Some("allowed") => (OPEN, SUCCESS, ALLOWED),
        Some("denied") if fields.record["established"] == true => (RESET, FAILURE, REVOKED),
        Some("denied") => (REFUSE, FAILURE, BLOCKED),
        _ => (OPEN, SUCCESS, LOGGED),
    };
    let [source, mut destination] = ["from", "to"].map(|end| {
        let mut place =
            endpoint(fields.address(&format!("/{end}/address")), None, fields.text(&format!("/{end}/host")));
        place["svc_name"] = fields.record[end]["software"][0].clone();
        place
    });
    destination["port"] = fields.number("/port", u16::MAX.into()).into();
    let (direction_id, direction) =
        if fields.text("/side") == Some("client") { (2, "Outbound") } else { (1, "Inbound") };
    let attributes = json!({
        "src_endpoint": source,
        "dst_endpoint": destination,
        "connection_info": { "direction_id": direction_id, "direction": direction, "protocol_name": fields.text("/transport") },
        "policy": { "name": fields.record["policies"][0] },
        "count": fields.number("/count", i64::MAX),
        "start_time": fields.number("/since_ms", i64::MAX),
    });
    Meaning { class: NETWORK, activity, status, control, reason, attributes }
}

fn alert<'a>(of: &Entry<'_>, fields: &mut Fields<'a>) -> Meaning<'a> {
    let attributes = json!({
        "finding_info": { "uid": of.id, "title": fields.text("/message") },
        "resources": [{ "uid": fields.text("/agent"), "name": fields.text("/agent_name") }],
    });
    Meaning { status: (1, "New"), reason: fields.text("/alert"), ..logged(FINDING, (1, "Create"), attributes) }
}

fn admin<'a>(fields: &mut Fields<'a>) -> Meaning<'a> {
    let action = text(&fields.record["action"]).unwrap_or_default();
    let outcome = fields.text("/outcome");
    let (status, control) = match outcome {
        Some("done") => (SUCCESS, ALLOWED),
        Some("forbidden") => (FAILURE, UNAUTHORIZED),
        Some(_) => (FAILURE, ERROR),
        None => (UNKNOWN, LOGGED),
    };
    // An actor that is empty, rather than missing, could not prove who it is.
    let refused_login = status == FAILURE && fields.record["actor"] == "";
    let (class, activity) = match action.split_once('.').unwrap_or(("", action)) {
        _ if refused_login || matches!(action, "enrol" | "join" | "login") => (AUTHENTICATION, (1, "Logon")),
        ("", "logout") | ("logout", _) => (AUTHENTICATION, (2, "Logoff")),
        ("user", "create" | "add") => (ACCOUNT_CHANGE, (1, "Create")),
        ("user", "reset") => (ACCOUNT_CHANGE, (4, "Password Reset")),
        ("user", "enable") => (ACCOUNT_CHANGE, (2, "Enable")),
        ("user", "disable") => (ACCOUNT_CHANGE, (5, "Disable")),
        ("user", "delete") => (ACCOUNT_CHANGE, (6, "Delete")),
        ("user", _) => (ACCOUNT_CHANGE, (99, action)),
        ("group", "create") => (GROUP, (6, "Create")),
        ("group", "delete") => (GROUP, (5, "Delete")),
        ("group", _) => (GROUP, (99, action)),
        (_, "create") => (API, (1, "Create")),
        (_, "apply" | "put" | "patch" | "renew" | "move" | "settings" | "limit") => (API, (3, "Update")),
        (_, "delete" | "remove" | "revoke" | "cut") => (API, (4, "Delete")),
        (_, "") => (API, UNKNOWN),
        _ => (API, (99, action)),
    };
    let changed = fields.record["changes"].as_array().into_iter().flatten().find_map(|change| {
        match (class, change["kind"].as_str()?) {
            (ACCOUNT_CHANGE, "user" | "account" | "membership") | (GROUP, "group") => text(&change["name"]),
            (GROUP, "membership") => text(&change["new"]["group"]).or(text(&change["old"]["group"])),
            _ => None,
        }
    });
    let mut attributes = match class {
        // Whoever logs in or out does so themselves; an enrolment is for its target.
        AUTHENTICATION if action.starts_with("log") => json!({
            "user": user(fields.text("/actor"), fields.text("/actor_name")),
            "service": { "name": PRODUCT },
        }),
        AUTHENTICATION => json!({ "user": user(fields.text("/target"), None), "service": { "name": PRODUCT } }),
        ACCOUNT_CHANGE => json!({ "user": user(fields.text("/target"), changed) }),
        GROUP => json!({ "group": { "uid": fields.text("/target"), "name": changed } }),
        _ => json!({
            "api": { "operation": fields.text("/action").unwrap_or("Unknown"), "service": { "name": PRODUCT } },
            "resources": resources(fields),
        }),
    };
    attributes["actor"] = json!({ "user": user(fields.text("/actor"), fields.text("/actor_name")) });
    attributes["src_endpoint"] = endpoint(fields.address("/source"), None, None);
    Meaning { class, activity, status, control, reason: outcome.filter(|_| status == FAILURE), attributes }
}

fn resources(fields: &mut Fields<'_>) -> Vec<Value> {
    let resource =
        |change: &Value| Some(json!({ "name": text(&change["name"])?, "type": text(&change["kind"]), "data": change }));
    let changes = fields.take("/changes", |changes| changes.as_array()?.iter().map(resource).collect());
    let mut resources: Vec<Value> = changes.unwrap_or_default();
    if resources.is_empty() {
        resources.push(json!({}));
    }
    if let [only] = &mut resources[..] {
        only["uid"] = fields.text("/target").into();
    }
    resources
}

fn receipt<'a>(fields: &mut Fields<'a>) -> Meaning<'a> {
    let broker = fields.number("/broker", i64::MAX).map(|number| format!("broker/{number}"));
    let attributes = json!({
        "actor": { "user": user(broker.as_deref(), None) },
        "entity": { "name": "Change", "uid": fields.text("/position") },
    });
    logged(ENTITY, (10, "Activate"), attributes)
}

fn gap<'a>(fields: &mut Fields<'a>) -> Meaning<'a> {
    let attributes = json!({
        "log_name": fields.text("/stream"),
        "log_provider": PRODUCT,
        "dst_endpoint": endpoint(None, fields.text("/receiver"), fields.text("/receiver_name")),
    });
    Meaning { status: FAILURE, reason: fields.text("/why"), ..logged(EVENT_LOG, (3, "Export"), attributes) }
}

fn logged<'a>(class: Code<'static>, activity: Code<'a>, attributes: Value) -> Meaning<'a> {
    Meaning { class, activity, status: SUCCESS, control: LOGGED, reason: None, attributes }
}

fn user(id: Option<&str>, name: Option<&str>) -> Value {
    if id.or(name).is_none() {
        return Value::Null;
    }
    let (type_id, caption) = match id.and_then(|id| id.split_once('/')) {
        Some(("user", _)) => (1, "User"),
        Some(("device" | "broker" | "connector", _)) => (3, "System"),
        Some(("workload" | "token" | "directory" | "enrolment", _)) => (4, "Service"),
        _ => UNKNOWN,
    };
    json!({ "uid": id, "name": name, "type_id": type_id, "type": caption })
}

fn endpoint(address: Option<(IpAddr, Option<u16>)>, id: Option<&str>, name: Option<&str>) -> Value {
    let (ip, port) = address.map_or((None, None), |(ip, port)| (Some(ip.to_canonical()), port));
    json!({ "ip": ip, "port": port, "uid": id, "name": name })
}

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// A record, and what no attribute has taken from it yet.
struct Fields<'a> {
    record: &'a Value,
    rest: Value,
}

impl<'a> Fields<'a> {
    /// Takes a field if `read` accepts its value, and leaves it to `unmapped` otherwise.
    fn take<T>(&mut self, path: &str, read: impl FnOnce(&'a Value) -> Option<T>) -> Option<T> {
        let taken = read(self.record.pointer(path)?)?;
        self.rest.pointer_mut(path).map(Value::take);
        Some(taken)
    }

    fn text(&mut self, path: &str) -> Option<&'a str> {
        self.take(path, text)
    }

    fn number(&mut self, path: &str, max: i64) -> Option<i64> {
        self.take(path, |value| value.as_i64().filter(|number| (0..=max).contains(number)))
    }

    /// An address with or without a port.
    fn address(&mut self, path: &str) -> Option<(IpAddr, Option<u16>)> {
        self.take(path, |value| {
            let text = value.as_str()?;
            let with_port = |address: SocketAddr| (address.ip(), Some(address.port()));
            text.parse().map(with_port).or_else(|_| text.parse().map(|ip| (ip, None))).ok()
        })
    }
}

fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

/// Removes empty values, and returns true if nothing is left.
///
/// OCSF has no null, and rejects endpoints and users of which nothing is known.
fn prune(value: &mut Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => {
            items.retain_mut(|item| !prune(item));
            items.is_empty()
        }
        Value::Object(fields) => {
            // A setting that was changed to an empty value must stay visible.
            fields.retain(|name, field| matches!(name.as_str(), "old" | "new") || !prune(field));
            fields.is_empty()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(record: Value) -> Value {
        let text = |text: &str| text.to_owned();
        let of = Entry {
            id: text("aa-4/7"),
            stream: text("aa-4"),
            seq: 7,
            time_ms: 5_000,
            prev: text("01"),
            hash: text("02"),
            body: "".into(),
        };
        event(&of, "b1.brokers.corp.example", &record)
    }

    #[test]
    fn a_denial_says_who_wanted_what_from_where_and_why_not() {
        let event = encode(json!({
            "kind": "session.denied", "denial": "f0", "host": "hr.internal", "port": 443, "reason": "no_permit",
            "party": { "principal": "user/1-42", "name": "ann@corp.example", "source": "[2001:db8::7]:53211" },
        }));
        assert_eq!(event["type_uid"], 400105);
        assert_eq!(event["actor"]["user"]["name"], "ann@corp.example");
        assert_eq!(event["dst_endpoint"], json!({ "hostname": "hr.internal", "port": 443 }));
        assert_eq!(event["src_endpoint"], json!({ "ip": "2001:db8::7", "port": 53211 }));
        assert_eq!((&event["disposition"], &event["status_code"]), (&"Unauthorized".into(), &"no_permit".into()));
    }

    #[test]
    fn audit_verify_knows_every_field_that_is_sent() {
        use selvedge_proto::seal::{OCSF_FIELDS, OCSF_METADATA_FIELDS};
        let golden = include_str!("../../tests/golden/records.jsonl").lines();
        let golden = golden.map(|line| line.parse::<Value>().unwrap()["record"].take());
        for event in golden.chain(crate::journal::samples(0).iter().map(|sample| json!(sample))).map(encode) {
            for (fields, known) in [(&event, OCSF_FIELDS), (&event["metadata"], OCSF_METADATA_FIELDS)] {
                let unknown = fields.as_object().unwrap().keys().find(|name| !known.contains(&name.as_str()));
                assert_eq!(unknown, None, "{event}");
            }
        }
    }

    #[test]
    fn adding_up_traffic_counts_each_session_once() {
        let report = encode(json!({ "kind": "session.traffic", "up_bytes": 1, "down_bytes": 2 }));
        let close = encode(json!({ "kind": "session.close", "up_bytes": 10, "down_bytes": 20 }));
        assert_eq!((&report["traffic"], &report["cumulative_traffic"]["bytes"]), (&Value::Null, &3.into()));
        assert_eq!(close["traffic"], json!({ "bytes": 30, "bytes_out": 10, "bytes_in": 20 }));
    }

    #[test]
    fn what_ocsf_has_no_place_for_is_kept() {
        let event =
            encode(json!({ "kind": "session.open", "host": "crm", "port": 70000, "novel": [1], "trace": null }));
        assert_eq!(event["dst_endpoint"], json!({ "hostname": "crm" }));
        let unmapped = json!({ "prev": "01", "hash": "02", "record": { "port": 70000, "novel": [1] } });
        assert_eq!(event["unmapped"], unmapped);
    }

    #[test]
    fn a_refused_caller_without_identity_is_a_failed_logon() {
        let refused = |actor: &str| {
            let action = "POST /api/v1/apply";
            encode(json!({ "kind": "admin.change", "actor": actor, "action": action, "outcome": "forbidden" }))
        };
        assert_eq!(refused("")["type_uid"], 300201);
        assert_eq!(refused("")["user"]["name"], "Unknown");
        assert_eq!(refused("token/1-2")["class_uid"], 6003);
    }

    #[test]
    fn a_change_shows_settings_that_were_emptied() {
        let change = json!({ "kind": "Segment", "name": "crm", "old": { "tcp": ["443"] }, "new": { "tcp": [] } });
        let event = encode(json!({ "kind": "admin.change", "action": "apply", "changes": [change] }));
        assert_eq!(event["resources"][0]["data"], change);
    }
}
