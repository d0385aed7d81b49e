//! Zscaler Private Access: Terraform for the public `zpa` provider.

use std::collections::{BTreeMap, BTreeSet};

use hcl::{Map, Value};
use selvedge_domain::limits::NAME_CHARS_MAX;
use selvedge_domain::spec::{ConnectorGroup, HealthChecks, Object, Region, Segment, SegmentGroup};

use super::rules::{self, Action, Fact, Rule, Term};
use super::terraform::{Resource, Terraform, blocks, by_kind, texts};

/// Application segments, and variants of them for certain protocols.
const SEGMENTS: [&str; 5] = [
    "zpa_application_segment",
    "zpa_application_segment_browser_access",
    "zpa_application_segment_inspection",
    "zpa_application_segment_pra",
    "zpa_browser_access",
];
const RULES: [&str; 3] = ["zpa_policy_access_rule", "zpa_policy_access_rule_v2", "zpa_policyset_rule"];
/// Fields that decide what a rule's conditions mean together. If one is not known, nobody gets access through the rule.
const SHAPE: [&str; 8] =
    ["conditions", "operands", "operator", "negated", "object_type", "enabled", "for_each", "count"];
/// Resources that are read, or need no equivalent.
const KNOWN: [&str; 5] = [
    "zpa_segment_group",
    "zpa_server_group",
    "zpa_app_connector_group",
    "zpa_policy_access_rule_reorder",
    "zpa_application_server",
];

/// Configuration objects, and what the source has that they lack.
#[derive(Debug, Default)]
pub struct Imported {
    pub objects: Vec<Object>,
    /// One sentence each.
    pub notes: Vec<String>,
}

/// Translates a configuration.
pub fn import(source: &Terraform) -> Imported {
    let mut import = Import { source, names: BTreeMap::new(), taken: BTreeSet::new(), notes: Vec::new() };
    let mut objects = import.connector_groups();
    for group in source.of_kind("zpa_segment_group") {
        objects.push(Object::SegmentGroup(SegmentGroup { name: import.name(group) }));
    }
    objects.extend(import.segments());
    let rules = import.rules();
    let (policies, notes) = rules::policies(&rules);
    notes.into_iter().for_each(|note| import.note(note));
    objects.extend(policies.into_iter().map(Object::Policy));
    import.others();
    import.notes.extend(source.skipped.iter().cloned());
    Imported { objects, notes: import.notes }
}

struct Import<'a> {
    source: &'a Terraform,
    /// Names given to resources, by address.
    names: BTreeMap<String, String>,
    taken: BTreeSet<(String, String)>,
    notes: Vec<String>,
}

impl Import<'_> {
    fn note(&mut self, note: impl Into<String>) {
        let note = note.into();
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// The name of a resource's object: its own, if that is valid and free.
    fn name(&mut self, resource: &Resource) -> String {
        if let Some(name) = self.names.get(&resource.address) {
            return name.clone();
        }
        let written = match resource.text("name").as_str() {
            "" => resource.address.rsplit('.').next().unwrap_or_default().to_owned(),
            name => name.to_owned(),
        };
        let is_plain = |c: char| c.is_alphanumeric() || matches!(c, '.' | '_' | '-' | '@' | ' ' | '/');
        let plain: String =
            written.chars().map(|c| if is_plain(c) { c } else { '-' }).take(NAME_CHARS_MAX - 4).collect();
        let plain = plain.trim().to_owned();
        let kind = if RULES.contains(&resource.kind.as_str()) { "rule" } else { resource.kind.as_str() };
        let kind = if SEGMENTS.contains(&kind) { "segment" } else { kind };
        let numbered = (2..).map(|number| format!("{plain}-{number}"));
        let mut names = std::iter::once(plain.clone()).chain(numbered);
        let name = names.find(|name| self.taken.insert((kind.to_owned(), name.to_lowercase()))).unwrap_or(plain);
        if name != written {
            self.note(format!("`{written}` is called `{name}`"));
        }
        self.names.insert(resource.address.clone(), name.clone());
        name
    }

    fn connector_groups(&mut self) -> Vec<Object> {
        let (mut objects, mut regions) = (Vec::new(), BTreeMap::<(String, String), String>::new());
        for group in self.source.of_kind("zpa_app_connector_group") {
            let name = self.name(group);
            let place = (group.text("latitude"), group.text("longitude"));
            let region = regions.entry(place.clone()).or_insert_with(|| {
                let degrees = |text: &str| text.trim().parse().unwrap_or_default();
                let (latitude, longitude) = (degrees(&place.0), degrees(&place.1));
                objects.push(Object::Region(Region { name: name.clone(), latitude, longitude }));
                name.clone()
            });
            let region = region.clone();
            objects.push(Object::ConnectorGroup(ConnectorGroup { name, region }));
        }
        objects
    }

    fn segments(&mut self) -> Vec<Object> {
        let mut objects = Vec::new();
        for kind in SEGMENTS {
            for resource in self.source.of_kind(kind) {
                if !resource.is_enabled() {
                    self.note(format!("`{}` is disabled, and left out", resource.text("name")));
                    continue;
                }
                objects.extend(self.segment(resource).map(Object::Segment));
            }
        }
        objects
    }

    fn segment(&mut self, resource: &Resource) -> Option<Segment> {
        let name = self.name(resource);
        let mut segment = Segment { name: name.clone(), ..Segment::default() };
        for target in resource.texts("domain_names") {
            // Zscaler also writes `.corp.example` for `*.corp.example`.
            match target.strip_prefix('.') {
                Some(domain) => segment.hosts.push(format!("*.{domain}")),
                None if selvedge_domain::segment::parse_network(&target).is_some() => segment.networks.push(target),
                None => segment.hosts.push(target),
            }
        }
        for host in segment.hosts.iter().filter(|host| host.starts_with("*.")) {
            self.notes.push(format!(
                "segment `{name}` has `{host}`: if all of that domain is private, add a `Zone` for it, so that clients ask brokers \
                 about every name in it"
            ));
        }
        (segment.tcp, segment.udp) = (ports(resource, "tcp"), ports(resource, "udp"));
        let group = self.source.named(&resource.text("segment_group_id"));
        segment.groups.extend(group.map(|group| self.name(group)));
        for reference in resource.texts("server_groups") {
            let Some(servers) = self.source.named(&reference) else { continue };
            if !servers.texts("servers").is_empty() {
                let called = servers.text("name");
                self.note(format!(
                    "server group `{called}` lists its servers: put them into `hosts` of the connectors' files"
                ));
            }
            for reference in servers.texts("app_connector_groups") {
                let connectors = self.source.named(&reference).map(|group| self.name(group));
                segment.connector_groups.extend(connectors.filter(|name| !segment.connector_groups.contains(name)));
            }
        }
        segment.inclusive = resource.text("match_style").eq_ignore_ascii_case("INCLUSIVE");
        segment.health_checks = match resource.text("health_reporting").to_uppercase().as_str() {
            "CONTINUOUS" => HealthChecks::Always,
            "ON_ACCESS" => HealthChecks::OnAccess,
            _ => HealthChecks::Never,
        } as i32;
        self.features(resource, &name);
        let missing = [
            (segment.hosts.is_empty() && segment.networks.is_empty(), "hosts"),
            (segment.tcp.is_empty() && segment.udp.is_empty(), "ports"),
            (segment.connector_groups.is_empty(), "connector groups"),
        ];
        let missing: Vec<&str> = missing.into_iter().filter(|(is, _)| *is).map(|(_, what)| what).collect();
        if !missing.is_empty() {
            self.note(format!("segment `{name}` is left out: its {} are not in these files", missing.join(" and ")));
            self.names.remove(&resource.address);
            return None;
        }
        Some(segment)
    }

    /// Reports settings of a segment without an equivalent.
    fn features(&mut self, resource: &Resource, name: &str) {
        let is_set = |field: &str, usual: &[&str]| {
            let value = resource.text(field);
            !value.is_empty() && !usual.iter().any(|usual| value.eq_ignore_ascii_case(usual))
        };
        for (field, usual, what) in [
            ("bypass_type", &["NEVER"][..], "bypassing"),
            ("icmp_access_type", &["NONE"], "ping"),
            ("ip_anchored", &["false"], "source IP anchoring"),
            ("inspect_traffic_with_zia", &["false"], "inspection"),
        ] {
            if is_set(field, usual) {
                self.note(format!("segment `{name}`: {what} has no equivalent"));
            }
        }
        let special = match resource.kind.as_str() {
            "zpa_application_segment_pra" => "privileged remote access",
            "zpa_application_segment_inspection" => "inspection",
            "zpa_application_segment_browser_access" | "zpa_browser_access" => "access without a client",
            _ => return,
        };
        self.note(format!("segment `{name}`: {special} has no equivalent; clients can reach it"));
    }

    /// All access rules in their order.
    fn rules(&mut self) -> Vec<Rule> {
        let mut orders = BTreeMap::new();
        for reorder in self.source.of_kind("zpa_policy_access_rule_reorder") {
            let kind = reorder.text("policy_type");
            if kind.is_empty() || ["ACCESS_POLICY", "GLOBAL_POLICY"].contains(&kind.to_uppercase().as_str()) {
                for rule in blocks(&reorder.fields, "rules") {
                    let text = |field: &str| rule.get(field).map(texts).unwrap_or_default().concat();
                    orders.insert(text("id"), text("order").parse::<u64>().unwrap_or(u64::MAX));
                }
            }
        }
        let mut all: Vec<(u64, &Resource)> = Vec::new();
        for resource in self.source.resources.iter().filter(|one| RULES.contains(&one.kind.as_str())) {
            if resource.address.starts_with("data.") {
                continue;
            }
            let listed = orders
                .iter()
                .find(|(id, _)| self.source.named(id).is_some_and(|named| named.address == resource.address));
            let own = resource.text("rule_order").parse().ok();
            all.push((listed.map(|(_, order)| *order).or(own).unwrap_or(u64::MAX), resource));
        }
        if all.iter().filter(|(order, _)| *order == u64::MAX).count() > 1 {
            self.note("some rules have no order: they come last, as they are written");
        }
        all.sort_by_key(|(order, _)| *order);
        all.into_iter().filter_map(|(_, resource)| self.rule(resource)).collect()
    }

    fn rule(&mut self, resource: &Resource) -> Option<Rule> {
        let name = self.name(resource);
        if !resource.is_enabled() {
            self.note(format!("rule `{name}` is disabled, and left out"));
            return None;
        }
        let is_unknown = |fields: &[&str]| resource.unknown.iter().any(|(field, _)| fields.contains(&field.as_str()));
        let action = match resource.text("action").to_uppercase().as_str() {
            _ if is_unknown(&["action"]) => Action::Deny,
            "DENY" => Action::Deny,
            "REQUIRE_APPROVAL" => Action::Approve,
            "ALLOW" | "" => Action::Allow,
            other => {
                self.note(format!("rule `{name}`: action `{other}` has no equivalent: it denies"));
                Action::Deny
            }
        };
        let conditions: Vec<Term> =
            blocks(&resource.fields, "conditions").map(|fields| self.condition(&name, fields)).collect();
        let is_any = resource.text("operator").eq_ignore_ascii_case("OR") && conditions.len() > 1;
        let mut when = if is_any { Term::Any(conditions) } else { Term::All(conditions) };
        if is_unknown(&SHAPE) {
            when = Term::All(vec![when, Term::Unknown]);
        }
        Some(Rule { name, action, when })
    }

    fn condition(&mut self, rule: &str, fields: &Map<String, Value>) -> Term {
        let text = |field: &str| fields.get(field).map(texts).unwrap_or_default().concat();
        let is_all = text("operator").eq_ignore_ascii_case("AND");
        let operands: Vec<Term> =
            blocks(fields, "operands").flat_map(|operand| self.operand(rule, operand, is_all)).collect();
        let term = match (is_all, &operands[..]) {
            // A condition that cannot be read, for example because its values are not in these files.
            (_, []) => Term::Unknown,
            (true, _) => Term::All(operands),
            (false, _) => Term::Any(operands),
        };
        if text("negated") == "true" { Term::Not(Box::new(term)) } else { term }
    }

    /// The facts in an operand.
    fn operand(&mut self, rule: &str, fields: &Map<String, Value>, is_all: bool) -> Vec<Term> {
        let texts_of = |fields: &Map<String, Value>, name: &str| fields.get(name).map(texts).unwrap_or_default();
        let kind = texts_of(fields, "object_type").concat().to_uppercase();
        let mut pairs: Vec<(String, String)> = Vec::new();
        for entry in std::iter::once(fields).chain(blocks(fields, "entry_values")) {
            let left = texts_of(entry, "lhs").concat();
            pairs.extend(texts_of(entry, "rhs").into_iter().map(|right| (left.clone(), right)));
        }
        pairs.extend(texts_of(fields, "values").into_iter().map(|value| (String::new(), value)));
        let terms: Vec<Term> = pairs.iter().map(|(left, right)| self.fact(&kind, left, right)).collect();
        let lost = pairs.iter().zip(&terms).filter(|(_, term)| **term == Term::Unknown);
        let mut lost: Vec<String> = lost.map(|((left, right), _)| self.lost(left, right)).collect();
        if terms.is_empty() {
            lost.push("has no values in these files".to_owned());
        }
        for why in lost {
            self.note(format!("rule `{rule}`: condition `{kind}` {why}; whoever depends on it has no access"));
        }
        // One application is never another one.
        let is_one_of = matches!(kind.as_str(), "APP" | "APP_GROUP" | "CLIENT_TYPE" | "PLATFORM" | "COUNTRY_CODE");
        match terms.len() {
            0 => vec![Term::Unknown],
            2.. if is_all && is_one_of => vec![Term::Any(terms)],
            _ => terms,
        }
    }

    /// Why a condition cannot be translated.
    fn lost(&self, left: &str, right: &str) -> String {
        let is_named = |value: &str| self.source.named(value).is_some();
        match (is_named(left) || is_named(right), right) {
            (true, _) => "refers to something that is not in these files, or is left out".to_owned(),
            (false, value) => format!("has no equivalent for `{value}`"),
        }
    }

    fn fact(&mut self, kind: &str, left: &str, right: &str) -> Term {
        // Names of what a value refers to, if it is in these files.
        let named = |value: &str| self.source.named(value).map(|resource| resource.text("name"));
        let is_not = right.eq_ignore_ascii_case("false");
        let fact = match kind {
            "APP" | "APP_GROUP" => {
                let resource = self.source.named(right);
                // Of what is only looked up, nothing is known.
                let name = resource.and_then(|resource| self.names.get(&resource.address).cloned());
                match (name, kind) {
                    (Some(name), "APP") => Fact::Segment(name),
                    (Some(name), _) => Fact::SegmentGroup(name),
                    (None, _) => return Term::Unknown,
                }
            }
            "SCIM_GROUP" => match named(right) {
                Some(name) if !name.is_empty() => Fact::Group(name),
                _ => return Term::Unknown,
            },
            "SAML" | "SCIM" => match named(left) {
                Some(name) if !name.is_empty() => {
                    self.note(format!(
                        "attribute `{name}`: if the directory does not push it, add it to `claims` in its file"
                    ));
                    Fact::Attribute(name, right.to_owned())
                }
                _ => return Term::Unknown,
            },
            "POSTURE" => {
                match named(left) {
                    Some(name) if !name.is_empty() => {
                        self.note(format!("posture profile `{name}`: write a `Posture` object for it; until then, no device satisfies it"));
                        Fact::Posture(name)
                    }
                    _ => return Term::Unknown,
                }
            }
            "PLATFORM" => match left.to_lowercase().as_str() {
                "mac" => Fact::Platform("macos".to_owned()),
                other @ ("ios" | "windows" | "android" | "linux") => Fact::Platform(other.to_owned()),
                _ => return Term::Unknown,
            },
            "COUNTRY_CODE" if left.len() == 2 => Fact::Country(left.to_uppercase()),
            "CLIENT_TYPE" => match right {
                "zpn_client_type_zapp"
                | "zpn_client_type_zappl"
                | "zpn_client_type_vdi"
                | "zpn_client_type_zapp_partner" => Fact::ClientType("client".to_owned()),
                "zpn_client_type_exporter" => Fact::ClientType("browser".to_owned()),
                "zpn_client_type_edge_connector" | "zpn_client_type_branch_connector" => {
                    Fact::ClientType("workload".to_owned())
                }
                _ => return Term::Unknown,
            },
            _ => return Term::Unknown,
        };
        let negates = is_not && matches!(kind, "POSTURE" | "PLATFORM" | "COUNTRY_CODE");
        if negates { Term::Not(Box::new(Term::Is(fact))) } else { Term::Is(fact) }
    }

    /// Reports resources and values that were not read.
    fn others(&mut self) {
        for resource in self.source.resources.iter().filter(|one| one.kind.starts_with("zpa_")) {
            for (field, why) in &resource.unknown {
                self.note(format!("`{}`: cannot evaluate `{field}`: {why}", resource.address));
            }
        }
        let ours: Vec<Resource> =
            self.source.resources.iter().filter(|one| !one.address.starts_with("data.")).cloned().collect();
        for (kind, addresses) in by_kind(&ours) {
            let is_read = SEGMENTS.iter().chain(&RULES).chain(&KNOWN).any(|known| *known == kind);
            if kind.starts_with("zpa_") && !is_read {
                self.note(format!("`{kind}` has no equivalent: {}", addresses.join(", ")));
            }
        }
    }
}

/// Ports in either form: pairs in a list, or blocks with `from` and `to`.
fn ports(resource: &Resource, transport: &str) -> Vec<String> {
    let range = |from: &str, to: &str| if from == to { from.to_owned() } else { format!("{from}-{to}") };
    let pairs = resource.texts(&format!("{transport}_port_ranges"));
    let mut ports: Vec<String> = pairs.chunks(2).map(|pair| range(&pair[0], pair.last().unwrap_or(&pair[0]))).collect();
    ports.extend(blocks(&resource.fields, &format!("{transport}_port_range")).map(|fields| {
        let text = |field: &str| fields.get(field).map(texts).unwrap_or_default().concat();
        range(&text("from"), &text("to"))
    }));
    ports.retain(|port| !port.is_empty());
    ports.dedup();
    ports
}
