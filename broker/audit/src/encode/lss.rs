//! Selvedge's records in the words of Zscaler Private Access (ZPA), for log receivers that know ZPA's lines.
//!
//! Names, values and default templates are those of ZPA's log types `user_activity` and `audit`. What Selvedge does not
//! know stays empty or 0, as in ZPA.
//!
//! **Source** names and order of the fields: DataDog/integrations-core, `zscaler_private_access` (BSD-3-Clause).

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Map, Value, json};

use super::template::Template;

/// Fields of the default template in their order; `=` follows a key that differs from the field's name.
const USER_ACTIVITY: &str = "
    %j{LogTimestamp:time} %j{Customer} %j{SessionID} %j{ConnectionID} %j{InternalReason} %j{ConnectionStatus}
    %d{IPProtocol} %d{DoubleEncryption} %j{Username} %d{ServicePort} %j{ClientPublicIP} %j{ClientPrivateIP}
    %f{ClientLatitude} %f{ClientLongitude} %j{ClientCountryCode} %j{ClientZEN} %j{Policy} %j{Connector} %j{ConnectorZEN}
    %j{ConnectorIP} %d{ConnectorPort} %j{Host} %j{Application} %j{AppGroup} %j{Server} %j{ServerIP} %d{ServerPort}
    %d{PolicyProcessingTime} %d{ServerSetupTime} %j{TimestampConnectionStart:iso8601}
    %j{TimestampConnectionEnd:iso8601} %j{TimestampCATx:iso8601} %j{TimestampCARx:iso8601}
    %j{TimestampAppLearnStart:iso8601} %j{TimestampZENFirstRxClient:iso8601} %j{TimestampZENFirstTxClient:iso8601}
    %j{TimestampZENLastRxClient:iso8601} %j{TimestampZENLastTxClient:iso8601}
    %j{TimestampConnectorZENSetupComplete:iso8601} %j{TimestampZENFirstRxConnector:iso8601}
    %j{TimestampZENFirstTxConnector:iso8601} %j{TimestampZENLastRxConnector:iso8601}
    %j{TimestampZENLastTxConnector:iso8601} %d{ZENTotalBytesRxClient} %d{ZENBytesRxClient} %d{ZENTotalBytesTxClient}
    %d{ZENBytesTxClient} %d{ZENTotalBytesRxConnector} %d{ZENBytesRxConnector} %d{ZENTotalBytesTxConnector}
    %d{ZENBytesTxConnector} %j{Idp} ClientToClient=%j{c2c} %j{ClientCity} %j{MicroTenantID} %j{AppMicroTenantID}
    %j{Platform} %j{Hostname} %d{AppLearnTime} %d{CAProcessingTime} %d{ConnectionSetupTime} %d{ConnectorZENSetupTime}
    %j{PRAApprovalID} %j{PRACapabilityPolicyID} %j{PRAConnectionID} %j{PRAConsoleType} %j{PRACredentialLoginType}
    %j{PRACredentialPolicyID} %j{PRACredentialUserName} %j{PRAErrorStatus} %j{PRAFileTransferList}
    %j{PRARecordingStatus} %j{PRASessionType} %j{PRASharedMode} %j{PRASharedUserList}";
const AUDIT: &str = "
    ModifiedTime=%j{modifiedTime:iso8601} CreationTime=%j{creationTime:iso8601} ModifiedBy=%d{modifiedBy}
    RequestID=%j{requestId} SessionID=%j{sessionId} AuditOldValue=%j{auditOldValue} AuditNewValue=%j{auditNewValue}
    AuditOperationType=%j{auditOperationType} ObjectType=%j{objectType} ObjectName=%j{objectName} ObjectID=%d{objectId}
    CustomerID=%d{customerId} User=%j{modifiedByUser} ClientAuditUpdate=%d{clientAuditUpdate}";
/// The field with a comma that parsers of ZPA's CSV lines count on.
pub(super) const TWO_COLUMNS: &str = "ConnectionID";

/// One of ZPA's log types. A template belongs to one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogType {
    /// Sessions, and attempts to open them.
    UserActivity,
    /// Changes by administrators.
    Audit,
}

impl LogType {
    fn of(kind: &str) -> Option<Self> {
        match kind {
            "session.open" | "session.move" | "session.traffic" | "session.close" | "session.lost" => {
                Some(Self::UserActivity)
            }
            "session.denied" | "session.denials" | "name.unknown" => Some(Self::UserActivity),
            "admin.change" => Some(Self::Audit),
            _ => None,
        }
    }

    /// The JSON template of Datadog's ZPA integration: ZPA's own, with more fields and an `EventType`.
    pub fn default_template(self) -> String {
        // The same spaces as ZPA's, because some parsers match text.
        let (fields, colon, event_type) = match self {
            Self::UserActivity => (USER_ACTIVITY, ": ", "user-activity"),
            Self::Audit => (AUDIT, ":", "audit-logs"),
        };
        let pairs = fields.split_whitespace().map(|field| {
            let (key, field) = field.split_once('=').unwrap_or((name(field), field));
            format!("\"{key}\"{colon}{field},")
        });
        format!("{{{}\"EventType\": \"{event_type}\"}}\\n", pairs.collect::<String>())
    }

    /// The names that templates can use, including spellings from older templates.
    pub fn fields(self) -> impl Iterator<Item = &'static str> {
        let (fields, others) = match self {
            Self::UserActivity => (USER_ACTIVITY, ["hostname", "PRASharedUsersList"].as_slice()),
            Self::Audit => (AUDIT, ["isClientAudit"].as_slice()),
        };
        fields.split_whitespace().map(name).chain(others.iter().copied())
    }
}

impl fmt::Display for LogType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Audit { "audit" } else { "user activity" })
    }
}

fn name(field: &str) -> &str {
    field.split(['{', ':', '}']).nth(1).unwrap_or_default()
}

/// Formats a record as one line without a newline, if it belongs to the template's log type.
///
/// `host` is the broker's host name.
pub fn line(template: &Template, time_ms: u64, host: &str, record: &Value) -> Option<String> {
    let log_type = LogType::of(text(&record["kind"])).filter(|log_type| *log_type == template.log_type())?;
    let line = template.render(|field| match log_type {
        LogType::UserActivity => user_activity(field, time_ms, host, record),
        LogType::Audit => audit(field, time_ms, record),
    });
    Some(line.trim_end_matches(['\r', '\n']).to_owned())
}

fn user_activity(field: &str, time_ms: u64, broker: &str, record: &Value) -> Value {
    let (kind, party, setup) = (text(&record["kind"]), &record["party"], &record["setup"]);
    let id = ["session", "denial"].into_iter().find_map(|name| record[name].as_str());
    // Summarised denials name several targets; ZPA's lines have room for one.
    let target = record["targets"][0].as_str().and_then(|target| target.rsplit_once(':'));
    let has_session = !matches!(kind, "session.denied" | "session.denials" | "name.unknown");
    let has_ended = !matches!(kind, "session.open" | "session.move" | "session.traffic" | "session.lost");
    match field {
        "LogTimestamp" => micros(Some(time_ms)),
        "SessionID" => id.into(),
        TWO_COLUMNS => id.map(|id| format!("{id},{id}")).into(),
        "InternalReason" => internal_reason(record).into(),
        "ConnectionStatus" if kind == "session.open" => "open".into(),
        "ConnectionStatus" if !has_ended && kind != "session.lost" => "active".into(),
        "ConnectionStatus" => "close".into(),
        "IPProtocol" if record["transport"] == "tcp" => 6.into(),
        "IPProtocol" if record["transport"] == "udp" => 17.into(),
        // Encrypted end to end, except from browsers and phones.
        "DoubleEncryption" => u8::from(has_session && party["initiator"] != "web" && party["portal"].is_null()).into(),
        "Username" => party["name"].clone(),
        "ServicePort" | "ServerPort" => target.map_or_else(|| record["port"].clone(), |(_, port)| port.into()),
        "ClientPublicIP" => ip(&party["source"]).into(),
        "ClientZEN" => broker.into(),
        "Policy" => record["policies"][0].clone(),
        "Connector" => record["connector_name"].clone(),
        "Host" => target.map_or_else(|| record["host"].clone(), |(host, _)| host.into()),
        // Splunk Connect for Syslog recognises a line only if it has both.
        "Application" => first_of(record, &["segment_name"]).into(),
        "AppGroup" => first_of(record, &["segment_group", "segment_name"]).into(),
        "Customer" => text(&party["presenter"]).strip_prefix("spiffe://").and_then(|id| id.split('/').next()).into(),
        "Idp" => party["directory"].clone(),
        "Platform" if party["platform"] == "macos" => "mac".into(),
        "Platform" => party["platform"].clone(),
        "ClientCountryCode" => party["country"].clone(),
        "ClientPrivateIP" => party["address"].clone(),
        "ConnectorIP" => record["connector_address"].clone(),
        "ConnectorZEN" if has_session => broker.into(),
        "ServerIP" if record["destination"].is_string() => record["destination"].clone(),
        // ZPA's values for servers that were not configured, and for sessions that do not end at another client.
        "Server" | "c2c" => "0".into(),
        "ServerIP" if text(&record["host"]).parse::<IpAddr>().is_ok() => record["host"].clone(),
        "PolicyProcessingTime" => setup["decide_us"].clone(),
        "ConnectorZENSetupTime" => setup["connector_us"].clone(),
        "ServerSetupTime" => setup["answer_us"].clone(),
        "ConnectionSetupTime" => {
            let phases = ["decide_us", "connector_us", "client_us", "answer_us"];
            phases.iter().filter_map(|phase| setup[phase].as_u64()).fold(0, u64::saturating_add).into()
        }
        "TimestampConnectionStart" => {
            let known = record["started_ms"].as_u64().or(record["since_ms"].as_u64());
            let duration_ms = record["duration_ms"].as_u64().unwrap_or_default();
            micros(known.or((kind != "session.lost").then(|| time_ms.saturating_sub(duration_ms))))
        }
        "TimestampConnectionEnd" => micros(has_ended.then_some(time_ms)),
        "ZENTotalBytesRxClient" | "ZENTotalBytesTxConnector" => record["up_bytes"].clone(),
        "ZENTotalBytesTxClient" | "ZENTotalBytesRxConnector" => record["down_bytes"].clone(),
        // ZPA counts these since the connection's previous line. With all in the last line, the sum is the same.
        "ZENBytesRxClient" | "ZENBytesTxConnector" if has_ended => record["up_bytes"].clone(),
        "ZENBytesTxClient" | "ZENBytesRxConnector" if has_ended => record["down_bytes"].clone(),
        "Hostname" | "hostname" => party["presenter_name"].clone(),
        _ => Value::Null,
    }
}

/// The first of these fields that is not empty.
fn first_of<'a>(record: &'a Value, fields: &[&str]) -> &'a str {
    fields.iter().map(|field| text(&record[field])).find(|text| !text.is_empty()).unwrap_or("Unknown")
}

/// Translates why a session ended or was refused into one of ZPA's session status codes.
fn internal_reason(record: &Value) -> &'static str {
    let why = if record["why"].is_null() { &record["reason"] } else { &record["why"] };
    match (text(&record["kind"]), text(why)) {
        ("session.open" | "session.move" | "session.traffic", _) => "OPEN_OR_ACTIVE_CONNECTION",
        ("session.lost", _) | (_, "peer_gone") => "MT_CLOSED_TLS_CONN_GONE",
        ("session.denials", _) => "BRK_MT_SETUP_FAIL_TOO_MANY_FAILED_ATTEMPTS",
        ("name.unknown", _) | (_, "no_segment" | "wrong_port" | "application_disabled") => {
            "BRK_MT_SETUP_FAIL_APP_NOT_FOUND"
        }
        (_, "no_permit" | "not_for_phones" | "portal_only") => "BRK_MT_SETUP_FAIL_NO_POLICY_FOUND",
        (_, "reauthenticate") => "BRK_MT_SETUP_FAIL_SAML_EXPIRED",
        (_, "principal_inactive") => "BRK_MT_SETUP_FAIL_SCIM_INACTIVE",
        (_, "unavailable") => "NO_CONNECTOR_AVAILABLE",
        (_, crate::Denied::NO_QUORUM) => "BRK_MT_TERMINATED_BRK_SWITCHED",
        ("session.denied", _) | (_, "revoked" | "policy_changed") => "BRK_MT_SETUP_FAIL_REJECTED_BY_POLICY",
        (_, "") => "",
        (_, "ended" | "closed_by_admin" | "cut") => "BRK_MT_TERMINATED",
        (_, "expired") => "BRK_MT_TERMINATED_IDLE_TIMEOUT",
        (_, "lease_over" | "stale") => "BRK_MT_TERMINATED_BRK_SWITCHED",
        (_, "drained" | "broker_draining" | "connector_draining") => "MT_CLOSED_TLS_CONN_GONE_MANUAL_DRAIN",
        (_, "client_failed") => "MT_CLOSED_TLS_CONN_GONE_CLIENT_CLOSED",
        (_, "connector_failed") => "MT_CLOSED_TLS_CONN_GONE_AST_CLOSED",
        (_, "app_refused") => "AST_MT_SETUP_ERR_OPEN_SERVER_CONN",
        (_, "app_timeout") => "AST_MT_SETUP_TIMEOUT_CANNOT_CONN_TO_SERVER",
        (_, "app_unreachable") => "APP_NOT_REACHABLE",
        (_, "app_reset") => "BRK_MT_RESET_FROM_SERVER",
        (_, "not_allowed") => "AST_MT_SETUP_ERR_APP_NOT_FOUND",
        (_, "dial_timeout") => "AST_MT_SETUP_TIMEOUT",
        (_, "hop_timeout" | "no_answer") => "BRK_MT_SETUP_TIMEOUT",
        _ => "MT_CLOSED_INTERNAL_ERROR",
    }
}

fn audit(field: &str, time_ms: u64, record: &Value) -> Value {
    let (action, target) = (text(&record["action"]), text(&record["target"]));
    let changes = record["changes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let is_refused = record["outcome"] == "forbidden";
    let is_login = is_refused || matches!(action, "login" | "logout" | "logout.refused" | "logout.provider");
    match field {
        "modifiedTime" | "creationTime" => micros(record["recovered"]["made_ms"].as_u64().or(Some(time_ms))),
        "modifiedBy" => number(text(&record["actor"])).into(),
        "modifiedByUser" => record["actor_name"].clone(),
        "requestId" => record["position"].clone(),
        "auditOldValue" if !is_login => side(changes, "old"),
        "auditNewValue" if is_login => json!({ "remoteIP": ip(&record["source"]) }),
        "auditNewValue" => side(changes, "new"),
        "auditOperationType" if is_refused => "Sign In Failure".into(),
        "auditOperationType" => {
            let operation = operation(action, changes);
            let is_done = record["outcome"].as_str().is_none_or(|outcome| outcome == "done");
            if is_done { operation.into() } else { format!("{operation} Failure").into() }
        }
        "objectType" if is_login => "Authentication".into(),
        "objectType" => {
            let of_target = target.split_once('/').or(action.split_once('.')).map_or(action, |(kind, _)| kind);
            object_type(changes.first().and_then(|change| change["kind"].as_str()).unwrap_or(of_target)).into()
        }
        "objectName" if is_login || changes.is_empty() => {
            target.split_once('/').map_or(target, |(_, name)| name).into()
        }
        "objectName" => changes.iter().map(|change| text(&change["name"])).collect::<Vec<_>>().join(", ").into(),
        "objectId" => number(target).into(),
        _ => Value::Null,
    }
}

fn operation(action: &str, changes: &[Value]) -> &'static str {
    let all = |change: &str| !changes.is_empty() && changes.iter().all(|of| of["change"] == change);
    match action.rsplit('.').next() {
        Some("login") => "Sign In",
        _ if action.starts_with("logout") => "Sign Out",
        Some("cut") => "Client Session Revoked",
        Some("create" | "enrol") => "Create",
        Some("delete" | "revoke" | "remove") => "Delete",
        _ if all("created") => "Create",
        _ if all("deleted") => "Delete",
        _ => "Update",
    }
}

/// ZPA's name for a kind of object, or the kind itself if ZPA has no such objects.
fn object_type(kind: &str) -> &str {
    match kind.to_ascii_lowercase().as_str() {
        "segment" => "Application Segment",
        "segmentgroup" => "Segment Group",
        "connector" => "App Connector",
        "connectorgroup" => "App Connector Group",
        "receiver" => "Log Receiver",
        "broker" => "Service Edge",
        "device" | "workload" => "Machine",
        "directory" => "IdP Configuration",
        "token" => "Administrator",
        "session" => "Client Session",
        _ => kind,
    }
}

/// The old or new fields of the changed object; for several objects, by kind and name.
fn side(changes: &[Value], side: &str) -> Value {
    let fields = match changes {
        [change] => change[side].clone(),
        _ => {
            let key = |change: &Value| format!("{}/{}", text(&change["kind"]), text(&change["name"]));
            let mut fields = Map::new();
            for (index, change) in changes.iter().enumerate() {
                // A user can have several memberships.
                let key =
                    if fields.contains_key(&key(change)) { format!("{} ({index})", key(change)) } else { key(change) };
                fields.insert(key, change[side].clone());
            }
            fields.into()
        }
    };
    if fields.as_object().is_some_and(Map::is_empty) { Value::Null } else { fields }
}

/// ZPA's IDs are numbers: `user/1-42` becomes 1000000000000042, which doubles can represent.
fn number(id: &str) -> Option<u64> {
    let (epoch, seq) = id.rsplit('/').next()?.split_once('-')?;
    epoch.parse::<u64>().ok()?.checked_mul(1_000_000_000_000_000)?.checked_add(seq.parse().ok()?)
}

/// The address without its port.
fn ip(source: &Value) -> String {
    let source = text(source);
    source.parse::<SocketAddr>().map_or_else(|_| source.to_owned(), |source| source.ip().to_string())
}

fn micros(time_ms: Option<u64>) -> Value {
    time_ms.map(|ms| ms.saturating_mul(1_000)).into()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLES: &str = include_str!("../../tests/golden/records.jsonl");

    /// The lines of all samples in the default templates.
    fn lines(change: impl Fn(&mut Value)) -> Vec<Value> {
        let templates = [LogType::UserActivity, LogType::Audit]
            .map(|log_type| Template::parse(log_type, &log_type.default_template()).unwrap());
        let line_of = |sample: &str| {
            let mut sample: Value = serde_json::from_str(sample).unwrap();
            change(&mut sample["record"]);
            let time_ms = sample["time_ms"].as_u64().unwrap();
            let host = sample["host"].as_str().unwrap();
            let line = templates.iter().find_map(|template| line(template, time_ms, host, &sample["record"]))?;
            assert!(!line.contains('\n'));
            Some(serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}")))
        };
        SAMPLES.lines().filter_map(line_of).collect()
    }

    fn replace(value: &mut Value, by: &str) {
        match value {
            Value::String(text) => *text = by.to_owned(),
            Value::Array(items) => items.iter_mut().for_each(|item| replace(item, by)),
            Value::Object(fields) => fields.values_mut().for_each(|field| replace(field, by)),
            _ => {}
        }
    }

    #[test]
    fn default_templates_give_valid_json_whatever_the_values() {
        let long = "é\"".repeat(10_000);
        for hostile in ["\"},{\"a\":\"", "a\r\nb\0\u{1b}[2J\u{7f}", "\\", "%s{Host}%%", "名前 🦀 \u{2028}", &long] {
            let lines = lines(|record| {
                let kind = record["kind"].clone();
                replace(record, hostile);
                record["kind"] = kind;
            });
            assert_eq!(lines.len(), 13);
            assert!(lines[..7].iter().all(|line| line["Username"] == hostile));
        }
        assert_eq!(lines(|record| *record = json!({ "kind": record["kind"] })).len(), 13);
    }

    #[test]
    fn sessions_have_the_status_and_reason_that_zpa_gives_them() {
        let lines = lines(|_| {});
        let of = |line: usize| ["ConnectionStatus", "InternalReason"].map(|field| text(&lines[line][field]));
        assert_eq!(of(0), ["open", "OPEN_OR_ACTIVE_CONNECTION"]);
        assert_eq!(of(1), ["active", "OPEN_OR_ACTIVE_CONNECTION"]);
        assert_eq!(of(2), ["close", "BRK_MT_TERMINATED"]);
        assert_eq!(of(4), ["close", "BRK_MT_SETUP_FAIL_NO_POLICY_FOUND"]);
        assert_eq!(lines[2]["TimestampConnectionStart"], "2025-12-24T05:00:00.100Z");
        assert_eq!(lines[2]["ConnectionSetupTime"], 22_450);
    }

    #[test]
    fn every_session_line_has_what_splunk_connect_for_syslog_looks_for() {
        for line in lines(|record| record["segment_name"] = "".into()).iter().chain(&lines(|_| {})) {
            let has = |field| !text(&line[field]).is_empty();
            assert!(
                line["EventType"] != "user-activity" || ["ClientZEN", "AppGroup", "Application"].into_iter().all(has),
                "{line}"
            );
        }
    }

    #[test]
    fn logins_are_signing_in_and_out() {
        for (action, outcome, operation) in [
            ("login", "done", "Sign In"),
            ("login", "invalid", "Sign In Failure"),
            ("logout", "done", "Sign Out"),
            ("logout.refused", "done", "Sign Out"),
        ] {
            let line = &lines(|record| (record["action"], record["outcome"]) = (action.into(), outcome.into()))[8];
            assert_eq!([&line["AuditOperationType"], &line["ObjectType"]], [operation, "Authentication"]);
        }
    }

    #[test]
    fn changes_have_the_operation_and_object_type_that_zpa_gives_them() {
        let changes = lines(|_| {}).split_off(8);
        let of = |change: usize| {
            ["AuditOperationType", "ObjectType", "ObjectName"].map(|field| text(&changes[change][field]))
        };
        assert_eq!(of(0), ["Update", "Application Segment", "crm"]);
        assert_eq!(of(2), ["Create", "Machine", "1-50"]);
        assert_eq!(of(3), ["Sign In Failure", "Authentication", ""]);
        assert_eq!(changes[0]["AuditOldValue"], r#"{"tcp":["443"]}"#);
        assert_eq!(changes[1]["ObjectID"], 1_000_000_000_000_042_u64);
    }
}
