//! Random tenants of ZPA: what they permit, and how each input format writes them.

use serde_json::{Map, Value as Json, json};

use super::{Random, USERS};

pub const ENDPOINTS: [(&str, u16); 9] = [
    ("wiki.corp.test", 443),
    ("wiki.corp.test", 22),
    ("hr.db.corp.test", 443),
    ("hr.db.corp.test", 22),
    ("other.db.corp.test", 443),
    ("other.corp.test", 22),
    ("10.1.2.3", 443),
    ("10.1.2.3", 22),
    ("10.1.9.9", 443),
];
/// More specific ones first.
const TARGETS: [&str; 6] =
    ["wiki.corp.test", "hr.db.corp.test", "*.db.corp.test", "*.corp.test", "10.1.2.3", "10.1.0.0/16"];
const PROVIDERS: [(&str, &str); 2] = [("Okta", "corp"), ("Entra", "partner")];

pub struct Tenant {
    segments: Vec<Segment>,
    rules: Vec<Rule>,
    is_inclusive: bool,
    providers: usize,
}

struct Segment {
    target: &'static str,
    ports: Vec<u16>,
    group: usize,
    is_enabled: bool,
}

struct Rule {
    allows: bool,
    is_any: bool,
    conditions: Vec<Condition>,
}

struct Condition {
    is_negated: bool,
    is_all: bool,
    facts: Vec<Fact>,
}

#[derive(Clone, Copy)]
enum Fact {
    Segment(usize),
    SegmentGroup(usize),
    /// The group of this user.
    Group(usize),
    Department(&'static str),
}

impl Tenant {
    pub fn new(random: &mut Random) -> Self {
        let mut segments = Vec::new();
        for target in TARGETS {
            let ports = random.pick(&[&[443][..], &[22, 443], &[22, 443]]).to_vec();
            let segment = Segment { target, ports, group: random.below(2), is_enabled: random.below(10) > 0 };
            segments.extend((target == "*.corp.test" || random.below(3) > 0).then_some(segment));
        }
        let providers = 1 + random.below(2);
        let condition = |random: &mut Random| {
            let is_about_people = random.below(2) == 0;
            let facts = (0..1 + random.below(2)).map(|_| match (is_about_people, random.below(3)) {
                (false, 0) => Fact::SegmentGroup(random.below(2)),
                (false, _) => Fact::Segment(random.below(segments.len())),
                (true, 0) => Fact::Department(random.pick(&["Sales", "Finance"])),
                (true, _) => Fact::Group(random.below(2 * providers)),
            });
            let facts = facts.collect();
            Condition { is_negated: random.below(8) == 0, is_all: is_about_people && random.below(4) == 0, facts }
        };
        let rules = (0..2 + random.below(3)).map(|at| Rule {
            allows: random.below(4) < 1 + at,
            is_any: random.below(4) == 0,
            conditions: (0..random.pick(&[0, 1, 1, 2, 2])).map(|_| condition(random)).collect(),
        });
        let rules = rules.collect();
        Self { segments, rules, is_inclusive: random.below(3) == 0, providers }
    }

    /// Returns true if everything has an equivalent.
    pub fn is_translatable(&self) -> bool {
        let mut facts = self.rules.iter().flat_map(|rule| &rule.conditions).flat_map(|condition| &condition.facts);
        self.segments.iter().all(|segment| segment.is_enabled)
            && !(self.providers > 1 && facts.any(|fact| matches!(fact, Fact::Department(_))))
    }

    /// Returns true if a user of [`USERS`] can sign in at all.
    pub fn has_user(&self, access: &str) -> bool {
        USERS[..2 * self.providers].iter().any(|(name, ..)| access.starts_with(name))
    }

    /// What ZPA permits: the most specific segment matches, or all inclusive ones, and the first matching rule decides.
    pub fn permitted(&self) -> Vec<String> {
        let mut permitted = Vec::new();
        for (user, (name, ..)) in USERS.iter().enumerate().take(2 * self.providers) {
            for (host, port) in ENDPOINTS {
                let has_host = |segment: &usize| match self.segments[*segment].target {
                    "10.1.0.0/16" => host.starts_with("10.1."),
                    target => target.strip_prefix('*').map_or(host == target, |domain| host.ends_with(domain)),
                };
                let found = (0..self.segments.len()).filter(has_host).take(if self.is_inclusive { 9 } else { 1 });
                let serves = |at: &usize| self.segments[*at].is_enabled && self.segments[*at].ports.contains(&port);
                let matched: Vec<usize> = found.filter(serves).collect();
                let holds = |fact: &Fact| match *fact {
                    Fact::Segment(segment) => matched.contains(&segment),
                    Fact::SegmentGroup(group) => matched.iter().any(|at| self.segments[*at].group == group),
                    Fact::Group(member) => member == user,
                    Fact::Department(department) => USERS[user].1 == "corp" && USERS[user].3 == department,
                };
                let is_met = |one: &Condition| {
                    one.is_negated != if one.is_all { one.facts.iter().all(holds) } else { one.facts.iter().any(holds) }
                };
                let first = self.rules.iter().find(|rule| match rule.is_any && !rule.conditions.is_empty() {
                    true => rule.conditions.iter().any(is_met),
                    false => rule.conditions.iter().all(is_met),
                });
                if !matched.is_empty() && first.is_some_and(|rule| rule.allows) {
                    permitted.push(format!("{name} {host}:{port}"));
                }
            }
        }
        permitted
    }

    /// Types and attributes of all resources, as the provider has them. Every ID begins with `id-`.
    pub fn resources(&self) -> Vec<(&'static str, Json)> {
        let mut all = vec![
            ("zpa_app_connector_group", json!({"id": "id-dc", "name": "dc", "latitude": "50.1", "longitude": "8.7"})),
            (
                "zpa_server_group",
                json!({"id": "id-servers", "name": "servers", "enabled": true, "app_connector_groups": [{"id": ["id-dc"]}]}),
            ),
            (
                "zpa_scim_attribute_header",
                json!({"id": "id-department", "name": "department", "idp_name": "Okta", "data_type": "String"}),
            ),
        ];
        for group in 0..2 {
            let (id, name) = (format!("id-g{group}"), format!("g{group}"));
            all.push(("zpa_segment_group", json!({"id": id, "name": name, "enabled": true, "policy_migrated": true})));
        }
        for (at, (_, directory, name, _)) in USERS.iter().enumerate().take(2 * self.providers) {
            let (provider, _) = PROVIDERS.iter().find(|(_, known)| known == directory).unwrap();
            let id = format!("id-u{at}");
            all.push(("zpa_scim_groups", json!({"id": id, "name": name, "idp_name": provider, "idp_group_id": "x"})));
        }
        for (at, segment) in self.segments.iter().enumerate() {
            let ports: Vec<String> =
                segment.ports.iter().flat_map(|port| [port.to_string(), port.to_string()]).collect();
            let fields = json!({
                "id": format!("id-s{at}"), "name": format!("s{at}"), "enabled": segment.is_enabled, "bypass_type": "NEVER",
                "domain_names": [segment.target], "tcp_port_ranges": ports,
                "match_style": if self.is_inclusive { "INCLUSIVE" } else { "EXCLUSIVE" },
                "segment_group_id": format!("id-g{}", segment.group), "server_groups": [{"id": ["id-servers"]}],
            });
            all.push(("zpa_application_segment", fields));
        }
        let operator = |is_all: bool| if is_all { "AND" } else { "OR" };
        let operand = |fact: &Fact| {
            let (kind, left, right) = match fact {
                Fact::Segment(at) => ("APP", "id", format!("id-s{at}")),
                Fact::SegmentGroup(at) => ("APP_GROUP", "id", format!("id-g{at}")),
                Fact::Group(at) => ("SCIM_GROUP", "7", format!("id-u{at}")),
                Fact::Department(name) => ("SCIM", "id-department", (*name).to_owned()),
            };
            json!({"object_type": kind, "lhs": left, "rhs": right})
        };
        let condition = |one: &Condition| {
            let operands: Json = one.facts.iter().map(operand).collect();
            json!({"operator": operator(one.is_all), "negated": one.is_negated, "operands": operands})
        };
        // Backwards, so that the place in the input cannot stand in for the order.
        for (at, rule) in self.rules.iter().enumerate().rev() {
            let fields = json!({
                "id": format!("id-r{at}"), "name": format!("r{at}"), "rule_order": (at + 1).to_string(), "policy_type": "1",
                "action": if rule.allows { "ALLOW" } else { "DENY" }, "operator": operator(!rule.is_any),
                "conditions": rule.conditions.iter().map(condition).collect::<Json>(),
            });
            all.push(("zpa_policy_access_rule", fields));
        }
        all
    }
}

/// `terraform show -json` of a state, with the rules in a module within a module.
pub fn state(resources: &[(&str, Json)]) -> Json {
    let of = |are_rules: bool, path: &str| -> Json {
        let wanted = resources.iter().enumerate().filter(|(_, (kind, _))| kind.contains("rule") == are_rules);
        let resource = |(at, (kind, values)): (usize, &(&str, Json))| {
            let (mode, data) = if is_lookup(kind) { ("data", "data.") } else { ("managed", "") };
            let (address, name) = (format!("{path}{data}{kind}.n{at}"), format!("n{at}"));
            json!({"address": address, "mode": mode, "type": kind, "name": name, "values": values})
        };
        wanted.map(resource).collect()
    };
    let inner = json!({"address": "module.a.module.b[0]", "resources": of(true, "module.a.module.b[0].")});
    let root =
        json!({"resources": of(false, ""), "child_modules": [{"address": "module.a", "child_modules": [inner]}]});
    json!({"format_version": "1.0", "terraform_version": "1.9.0", "values": {"root_module": root}})
}

/// The pages that ZPA's API returns, one for each type.
pub fn api(resources: &[(&str, Json)]) -> Json {
    fn camel_case(json: &Json) -> Json {
        let rename = |name: &str| {
            let word = |(at, word): (usize, &str)| match at {
                0 => word.to_owned(),
                _ => word[..1].to_uppercase() + &word[1..],
            };
            name.split('_').enumerate().map(word).collect::<String>()
        };
        match json {
            Json::Array(items) => items.iter().map(camel_case).collect(),
            Json::Object(fields) if json["id"].is_array() && fields.len() == 1 => json!({"id": json["id"][0]}),
            Json::Object(fields) => fields.iter().map(|(name, value)| (rename(name), camel_case(value))).collect(),
            other => other.clone(),
        }
    }
    let page = |list: &[(&str, Json)]| {
        let list: Json = list.iter().map(|(_, fields)| camel_case(fields)).collect();
        json!({"totalPages": "1", "list": list})
    };
    resources.chunk_by(|one, other| one.0 == other.0).map(page).collect()
}

/// A `.tf` file in which every value is a variable, and the values of these.
pub fn terraform(resources: &[(&str, Json)]) -> (String, Map<String, Json>) {
    fn body(fields: &Json, resources: &[(&str, Json)], text: &mut String, values: &mut Map<String, Json>) {
        for (name, value) in fields.as_object().unwrap() {
            let id = value.as_str().or(value[0].as_str()).filter(|id| id.starts_with("id-"));
            let variable = format!("v{}", values.len());
            if let Some(at) = id.and_then(|id| resources.iter().position(|(_, other)| other["id"] == id)) {
                let data = if is_lookup(resources[at].0) { "data." } else { "" };
                let reference = format!("var.{variable} ? {data}{}.n{at}.id : null", resources[at].0);
                values.insert(variable, true.into());
                *text += &if value.is_array() {
                    format!("{name} = [{reference}]\n")
                } else {
                    format!("{name} = {reference}\n")
                };
            } else if let Some(blocks) = value.as_array().filter(|blocks| blocks.iter().all(Json::is_object)) {
                for block in blocks {
                    *text += &format!("dynamic \"{name}\" {{\nfor_each = var.v{}\ncontent {{\n", values.len());
                    values.insert(format!("v{}", values.len()), json!([1]));
                    body(block, resources, text, values);
                    *text += "}\n}\n";
                }
            } else {
                *text += &format!("{name} = var.{variable}\n");
                values.insert(variable, value.clone());
            }
        }
    }
    let mut text = String::new();
    let mut values = Map::new();
    for (at, (kind, fields)) in resources.iter().enumerate() {
        let mut fields = fields.clone();
        fields.as_object_mut().unwrap().remove("id");
        text += &format!("{} \"{kind}\" \"n{at}\" {{\n", if is_lookup(kind) { "data" } else { "resource" });
        body(&fields, resources, &mut text, &mut values);
        text += "}\n";
    }
    text.extend(values.keys().map(|name| format!("variable \"{name}\" {{}}\n")));
    (text, values)
}

fn is_lookup(kind: &str) -> bool {
    kind.starts_with("zpa_scim")
}
