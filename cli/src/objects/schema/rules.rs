//! What `apply` requires of an object beyond the types of its fields, as far as a JSON Schema can say it.

use selvedge_domain::document::known_region_names;
use selvedge_domain::limits::{
    DESCRIPTION_CHARS_MAX, JOIN_LIFE_S_MAX, JOIN_LIFE_S_MIN, NAME_CHARS_MAX, OPEN_PATHS_MAX, PINS_MAX,
    POLICY_TESTS_MAX, PORTAL_TOKEN_LIFE_S_MAX, POSTURE_AGE_S_MAX, POSTURE_AGE_S_MIN, SEGMENT_HOLD_S_MAX,
    TITLE_CHARS_MAX, TRUSTED_ORIGINS_MAX, WEIGHT_MAX,
};
use selvedge_domain::policy::{CLIENT_TYPES, PLATFORMS};
use selvedge_domain::posture::{CLIENT_FACTS, CLIENT_FLAGS};
use serde_json::{Value, json};

use super::patterns::{HOST, NETWORK, PORT, SHA256, any_case, one_of};

/// The value that a field must have, by `Definition.field`; with `[]`, each item of the list.
pub(super) fn of_fields() -> Vec<(&'static str, Value)> {
    let text = |pattern: &str| json!({ "type": "string", "pattern": format!("^({pattern})$") });
    let optional = |pattern: &str| json!({ "type": ["string", "null"], "pattern": format!("^({pattern})?$") });
    let range = |least: i64, most: i64| json!({ "minimum": least, "maximum": most });
    let zero_or = |least: u32, most: u32| json!({ "anyOf": [range(0, 0), range(least.into(), most.into())] });
    let ports = json!({
        "type": ["string", "integer"], "minimum": 1, "maximum": 65_535, "pattern": format!("^ *{PORT} *(- *{PORT} *)?$"),
    });
    let value = json!({ "type": ["string", "integer", "boolean"] });
    let item = json!({ "anyOf": [value, { "type": "array", "minItems": 1, "maxItems": 1, "items": value }] });
    let accepted = json!({ "anyOf": [value, { "type": "array", "minItems": 1, "items": item }] });
    // Without quotes, `true` is a host name too.
    let host = |pattern: &str| json!({ "anyOf": [text(pattern), { "type": "boolean" }] });
    let filled = json!({ "not": { "type": "null" }, "pattern": r"\S" });
    let file = json!({
        "type": "object", "required": ["path"], "additionalProperties": false,
        "properties": { "path": text("/.*"), "sha256": text(&format!("({SHA256})?")) },
    });
    let days = ["mondays", "tuesdays", "wednesdays", "weds", "thursdays", "fridays", "saturdays", "sundays"];
    let days: Vec<String> = days.iter().flat_map(|day| (3..=day.len()).map(|end| any_case(&day[..end]))).collect();
    let handed_on = ["email", "preferred_username", "upn", "unique_name"];
    vec![
        ("Region.latitude", range(-90, 90)),
        ("Region.longitude", range(-180, 180)),
        ("Zone.name Directory.domains[] Publishing.domain", host(HOST)),
        ("Segment.hosts[]", host(&format!(r"(\*\.)?{HOST}|{NETWORK}"))),
        ("Segment.networks[] Site.resolvers[] Workload.addresses[] Conditions.network[]", text(NETWORK)),
        ("Segment.tcp[] Segment.udp[] Rule.tcp[] Rule.udp[]", ports),
        ("Segment.hold_s", range(0, SEGMENT_HOLD_S_MAX.into())),
        ("Segment.weights", json!({ "additionalProperties": range(0, WEIGHT_MAX.into()) })),
        ("ApplicationCheck.path", optional("/[!-~]*")),
        ("Segment.offline_for", optional("[0-9]+ *[smhd]")),
        ("ApplicationCheck.status", zero_or(200, 599)),
        ("JoinRule.life_s", zero_or(JOIN_LIFE_S_MIN, JOIN_LIFE_S_MAX)),
        ("Policy.expires", text("[0-9]{4}.+")),
        ("Group.expires", json!({ "additionalProperties": text("[0-9]{4}.+") })),
        ("Policy.tests", json!({ "maxItems": POLICY_TESTS_MAX })),
        ("Conditions.login_within Conditions.approved_within", text(" *0*[1-9][0-9]* *[smhd]")),
        ("Conditions.country[]", text("[A-Za-z]{2}")),
        ("Conditions.platform[]", one_of(&PLATFORMS)),
        ("Conditions.forwarded", json!({ "const": true })),
        ("Conditions.client_type[]", one_of(&CLIENT_TYPES)),
        (
            "Conditions.attributes Posture.facts JoinRule.claims Expected.claims",
            json!({ "additionalProperties": accepted }),
        ),
        ("Hours.from Hours.to", text(" *(([01]?[0-9]|2[0-3]) *: *[0-5]?[0-9]|24 *: *0?0) *")),
        ("Hours.zone", text("[A-Za-z][A-Za-z0-9/_+-]*")),
        ("Hours.days[]", text(&format!("({})[. ]*", days.join("|")))),
        ("Expected.to", text(".+:[0-9]+(/(tcp|udp))?")),
        ("Expected.at Receiver.start", optional("[0-9]{4}.+")),
        ("Expected.from", optional(NETWORK)),
        ("Receiver.address", text(&format!(r"({HOST}|{NETWORK}|.*%.*):{PORT}"))),
        ("Receiver.tls_ca Receiver.tls_certificate Directory.ca", optional(r"[\s\S]*-----BEGIN [\s\S]*")),
        ("Filter.segments[] IdentityHeaders.directories[] Publishing.segment_groups[]", name()),
        ("Channel.server", optional(&format!(".+:{PORT}"))),
        ("Channel.from", optional(".+@.+")),
        ("Channel.to[]", text(".+@.+")),
        ("Filter.verdicts[]", json!({ "enum": ["allowed", "denied"] })),
        ("Directory.name", json!({ "not": text(".*/.*") })),
        ("Directory.client_id Directory.issuer", json!({ "minLength": 1 })),
        ("Directory.claim", json!({ "not": { "enum": handed_on } })),
        ("Directory.claims Directory.step_up", json!({ "additionalProperties": filled })),
        ("Software.sites[] Directory.scopes[] Filter.segments[] IdentityHeaders.directories[]", filled.clone()),
        ("Posture.source", json!({ "anyOf": [{ "const": "" }, name()] })),
        ("Directory.scopes[]", json!({ "pattern": "^[!-+.-~-]+$" })),
        ("Directory.login_life_s Organisation.login_life_s", zero_or(300, 90 * 24 * 3_600)),
        ("Posture.max_age_s", zero_or(POSTURE_AGE_S_MIN, POSTURE_AGE_S_MAX)),
        ("Posture.files[]", json!({ "anyOf": [text("/.*"), file] })),
        ("RequiredCertificate.path RequiredCertificate.key", text("/.*")),
        ("RequiredCertificate.authority", text(r"[\s\S]*-----BEGIN CERTIFICATE-----[\s\S]*")),
        ("Software.paths[] Software.parents[]", text("[/*].*")),
        ("Software.paths[] Software.parents[]", json!({ "not": text(r".*(//|/\.\.?/).*|.*[/ ]") })),
        ("Software.packages[]", json!({ "pattern": "^[^/=, ]*$" })),
        ("Software.units[]", json!({ "not": text(r".*[/, ].*|.*\.(socket|timer|target|scope|slice|path)") })),
        ("Software.containers[]", json!({ "pattern": "^[^:/]*$" })),
        ("Software.users[]", json!({ "pattern": "^[^:,]*$" })),
        ("Software.sha256[]", json!({ "anyOf": [text(SHA256), { "type": "number", "minimum": 1e63 }] })),
        ("Software.addresses[]", text(&format!("{NETWORK}|{}", any_case("public")))),
        (
            "Software.packages[] Software.units[] Software.containers[] Software.users[] Software.hosts[]",
            filled.clone(),
        ),
        ("PortalGroup.hostname", optional(&format!(r"[^._]+\.{HOST}"))),
        ("WebApplication.hostname", text(&format!(r"[^._]+\.{HOST}"))),
        ("PortalGroup.port WebApplication.port ApplicationCheck.port", range(0, 65_535)),
        ("WebApplication.host", optional(&format!("{HOST}|{NETWORK}"))),
        ("WebApplication.title", json!({ "maxLength": TITLE_CHARS_MAX })),
        ("WebApplication.description", json!({ "maxLength": DESCRIPTION_CHARS_MAX })),
        ("WebApplication.token_life_s", range(0, PORTAL_TOKEN_LIFE_S_MAX.into())),
        ("WebApplication.certificate_sha256", json!({ "maxItems": PINS_MAX })),
        ("WebApplication.certificate_sha256[]", text("(.*[=:])? *([0-9A-Fa-f][: ]*){64}")),
        ("WebApplication.open_paths", json!({ "maxItems": OPEN_PATHS_MAX })),
        ("OpenPath.path", text(r"(/[A-Za-z0-9._~@:=,+-]+)*(/[A-Za-z0-9._~@:=,+-]*|/\*)")),
        ("OpenPath.from[]", text(NETWORK)),
        ("OpenPath.methods[]", one_of(&["get", "head", "post", "put", "patch", "delete", "options"])),
        (
            "IdentityHeaders.user IdentityHeaders.email IdentityHeaders.name IdentityHeaders.groups",
            json!({ "type": ["string", "integer", "boolean", "null"], "pattern": "^[A-Za-z0-9_-]{0,64}$" }),
        ),
        ("WebApplication.trusted_origins", json!({ "maxItems": TRUSTED_ORIGINS_MAX })),
        ("WebApplication.trusted_origins[]", text(&format!("{}://[^/]+/*", any_case("https")))),
    ]
}

/// What the name of any object must be.
pub(super) fn name() -> Value {
    let wrong = json!({ "type": "string", "pattern": r"[\x00-\x1f!-,:-?\x5b-\x5e`\x7b-\x7f]|^ | $" });
    json!({ "minLength": 1, "maxLength": NAME_CHARS_MAX, "not": wrong })
}

/// Which fields of a definition go together.
pub(super) fn of_definitions() -> Vec<(&'static str, Value)> {
    let both = |one: &str, other: &str| json!({ "allOf": [has(one), has(other)] });
    let needs = |condition: Value, then: Value| json!({ "if": condition, "then": then });
    let not = |rule: Value| json!({ "not": rule });
    let is_talk = json!({ "anyOf": [is("action", &["talk"]), has("software to")] });
    let is_set = |field: &str| json!({ "required": [field], "properties": { field: { "const": true } } });
    let with = |field: &str, rule: Value| json!({ "properties": { field: rule } });
    let of_programs = "packages paths sha256 units containers users parents hosts";
    let conditions = "posture login_within hours network program attributes country platform client_type \
                      approved_within login_method login_level forwarded";
    let flag = json!({ "enum": [true, false, "true", "false"] });
    let flags = CLIENT_FLAGS.map(|name| with(name, json!({ "anyOf": [flag, { "type": "array", "items": flag }] })));
    let word = "^(>=.*|[^*,| ]+)$";
    let reported = json!({ "pattern": word, "items": { "pattern": word, "items": { "pattern": word } } });
    let is_own = json!({ "anyOf": [not(has("source")), is("source", &["client"])] });
    let is_syslog = json!({ "anyOf": [not(has("protocol")), is("protocol", &["syslog"])] });
    let over_http = ["https", "datadog", "elasticsearch", "otlp"];
    let is_known = json!({ "properties": { "name": region_names(), "latitude": false, "longitude": false } });
    let is_internet = json!({ "anyOf": [is_set("internet"), is_set("exit")] });
    let is_not_held = json!({ "required": ["hold_s"], "properties": { "hold_s": { "const": 0 } } });
    let subjects = ["user", "groups", "workload", "software"].map(has);
    vec![
        ("Region", json!({ "anyOf": [{ "required": ["latitude", "longitude"] }, is_known] })),
        ("Segment", json!({ "anyOf": [has("hosts networks"), is_set("exit")] })),
        ("Segment", has("tcp udp")),
        ("Segment", needs(has("offline_for"), not(json!({ "anyOf": [is_internet, is_not_held] })))),
        ("Segment", needs(is_set("hide_destinations"), is_set("exit"))),
        (
            "Segment",
            needs(
                is("credential", &["ssh", "kubernetes", "postgres"]),
                json!({ "allOf": [has("tcp"), not(is_internet)] }),
            ),
        ),
        ("Rule", needs(is_set("forwarding"), has("accounts"))),
        ("Rule", needs(has("accounts"), not(json!({ "anyOf": [has("action"), is_set("anonymous"), is_talk] })))),
        ("Segment", json!({ "anyOf": [has("connector_groups"), is_set("internet")] })),
        ("Policy", json!({ "anyOf": [has("cedar"), has_block("allow"), has_block("deny")] })),
        ("Policy", not(json!({ "allOf": [has_block("allow"), has_block("deny")] }))),
        (
            "Policy",
            needs(
                has_block("allow"),
                with(
                    "allow",
                    json!({ "anyOf": [has("groups users directories workloads software"), is_set("anonymous")] }),
                ),
            ),
        ),
        ("Policy", needs(has("cedar"), with("cedar", json!({ "type": "string", "pattern": "permit|forbid" })))),
        ("Rule", needs(is_talk.clone(), not(has("groups users workloads segments segment_groups")))),
        ("Rule", needs(is_talk.clone(), not(json!({ "anyOf": [has_block("when"), has_block("unless")] })))),
        ("Rule", needs(is_talk.clone(), not(is("action", &["connect", "egress"])))),
        ("Rule", needs(has("tcp udp"), is_talk)),
        ("Rule", needs(has_block("unless"), with("unless", has(conditions)))),
        ("Expected", json!({ "oneOf": subjects })),
        ("Channel", needs(is("type", &["mail"]), both("server", "from"))),
        ("Receiver", needs(has_block("hec"), is("protocol", &["hec"]))),
        (
            "Receiver",
            needs(
                json!({ "required": ["headers"], "properties": { "headers": { "type": "object", "minProperties": 1 } } }),
                is("protocol", &["https", "hec", "datadog", "elasticsearch", "otlp"]),
            ),
        ),
        ("Receiver", needs(has_block("lss"), is("format", &["lss"]))),
        ("Receiver", needs(is("format", &["slack", "teams", "servicenow"]), is("protocol", &["https"]))),
        ("Receiver", needs(is("protocol", &["kafka"]), has("topic"))),
        ("Receiver", needs(is("protocol", &["s3"]), both("path", "user"))),
        ("Receiver", needs(is_syslog, not(has("topic user")))),
        ("Receiver", needs(is("protocol", &["hec"]), not(has("topic user")))),
        ("Receiver", needs(is("protocol", &["https"]), not(has("topic")))),
        (
            "Receiver",
            needs(
                is("protocol", &over_http),
                with("path", json!({ "type": ["string", "null"], "pattern": "^$|^[/{]|://" })),
            ),
        ),
        ("Directory", needs(is_set("create_users"), has("domains"))),
        ("Directory", not(both("saml_metadata", "scopes"))),
        (
            "Directory",
            needs(not(has("saml_metadata")), with("issuer", json!({ "type": "string", "pattern": "^https?://" }))),
        ),
        ("Posture", has("facts files certificate")),
        ("Posture", needs(has("files certificate"), is_own.clone())),
        ("Posture", needs(is_own.clone(), with("facts", json!({ "additionalProperties": reported })))),
        ("Posture", needs(is_own, with("facts", json!({ "propertyNames": { "enum": CLIENT_FACTS }, "allOf": flags })))),
        ("Rule", needs(is_set("anonymous"), not(has("groups users workloads software to")))),
        ("IdentityHeaders", has("user email name groups")),
        ("JoinRule", json!({ "oneOf": (["workload", "connector_group", "portal_group"].map(has)) })),
        ("JoinRule", json!({ "allOf": (["issuer", "audience", "claims"].map(has)) })),
        ("JoinRule", needs(not(has("keys")), with("issuer", json!({ "type": "string", "pattern": "^https?://" })))),
        ("JoinRule", needs(has_block("publish"), has("connector_group"))),
        ("Workload", has("addresses")),
        ("Software", json!({ "oneOf": [has(of_programs), has("addresses")] })),
    ]
}

/// One of these fields is there, and is not empty.
fn has(fields: &str) -> Value {
    let one = |field: &str| json!({ "required": [field], "properties": { field: { "not": { "enum": [null, "", [], {}] } } } });
    json!({ "anyOf": fields.split_whitespace().map(one).collect::<Value>() })
}

/// The field has fields of its own, or at least `{}`.
fn has_block(field: &str) -> Value {
    json!({ "required": [field], "properties": { field: { "type": "object" } } })
}

fn is(field: &str, values: &[&str]) -> Value {
    json!({ "required": [field], "properties": { field: { "enum": values } } })
}

/// The names that need no coordinates. Those without a hyphen may be written with hyphens or spaces anywhere.
fn region_names() -> Value {
    let loosely = |name: &str| name.chars().map(|c| any_case(&c.to_string()) + "[ _-]*").collect::<String>();
    let pattern = |name: &str| if name.contains('-') { any_case(name) } else { loosely(name) };
    let patterns: Vec<String> = known_region_names().map(pattern).collect();
    json!({ "type": "string", "pattern": format!("^({})$", patterns.join("|")) })
}
