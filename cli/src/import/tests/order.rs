//! Compares imported policies with an interpreter that takes the rules one by one and stops at the first that matches.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Approval, Claimed, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{self, Row, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::spec::Object;
use selvedge_domain::state::{Meta, RowChange};
use selvedge_domain::{Id, State};

use super::{Random, import_tf};

const NOW_MS: u64 = 1_800_000_000_000;
const REQUESTS: usize = 40;
const SEGMENTS: usize = 4;
const GROUPS: usize = 3;
const PLATFORMS: [(&str, &str); 2] = [("mac", "macos"), ("linux", "linux")];
const COUNTRIES: [&str; 2] = ["DE", "US"];

/// What a request is about, by number.
#[derive(Debug)]
struct Asked {
    segment: usize,
    groups: Vec<usize>,
    platform: usize,
    country: usize,
    has_posture: bool,
    is_approved: bool,
}

#[derive(Clone, Debug)]
enum Fact {
    Segment(usize),
    /// Segments 0 and 1 are in a group, 2 and 3 in another one.
    SegmentGroup(usize),
    Group(usize),
    Platform(usize, bool),
    Country(usize),
    Posture(bool),
    /// Without an equivalent.
    Network,
}

#[derive(Debug)]
struct Condition {
    is_all: bool,
    facts: Vec<Fact>,
}

#[derive(Debug)]
struct Rule {
    action: &'static str,
    is_any: bool,
    conditions: Vec<Condition>,
    order: usize,
}

fn fact(random: &mut Random, kind: usize) -> Fact {
    match kind {
        0 => Fact::Segment(random.below(SEGMENTS)),
        1 => Fact::SegmentGroup(random.below(2)),
        2 => Fact::Group(random.below(GROUPS)),
        3 => Fact::Platform(random.below(2), random.below(4) > 0),
        4 => Fact::Country(random.below(2)),
        5 => Fact::Posture(random.below(2) == 0),
        _ => Fact::Network,
    }
}

fn rules(random: &mut Random) -> Vec<Rule> {
    let count = 1 + random.below(6);
    let rule = |order: usize, random: &mut Random| {
        let conditions = (0..random.below(4)).map(|_| {
            let (kind, count) = (random.below(25), 1 + random.below(3));
            // Some mix several kinds.
            let is_mixed = random.below(5) == 0;
            let facts = (0..count).map(|_| {
                let kind = if is_mixed {
                    random.below(6)
                } else if kind == 24 {
                    6
                } else {
                    kind % 6
                };
                fact(random, kind)
            });
            let facts: Vec<Fact> = facts.collect();
            Condition { is_all: random.below(4) == 0 && facts.len() == 1, facts }
        });
        let conditions = conditions.collect();
        let action = ["ALLOW", "ALLOW", "DENY", "REQUIRE_APPROVAL"][random.below(4)];
        Rule { action, is_any: random.below(5) == 0, conditions, order }
    };
    let mut rules: Vec<Rule> = (0..count).map(|order| rule(order, random)).collect();
    // Files list them in any order.
    let turn = random.below(count);
    rules.rotate_left(turn);
    rules
}

/// `unknown` is what the interpreter assumes about facts without an equivalent.
fn holds(fact: &Fact, asked: &Asked, unknown: bool) -> bool {
    match fact {
        Fact::Segment(segment) => asked.segment == *segment,
        Fact::SegmentGroup(group) => asked.segment / 2 == *group,
        Fact::Group(group) => asked.groups.contains(group),
        Fact::Platform(platform, is) => (asked.platform == *platform) == *is,
        Fact::Country(country) => asked.country == *country,
        Fact::Posture(is) => asked.has_posture == *is,
        Fact::Network => unknown,
    }
}

/// The first rule that matches decides.
fn interpret(rules: &[Rule], asked: &Asked, unknown: bool) -> bool {
    let mut ordered: Vec<&Rule> = rules.iter().collect();
    ordered.sort_by_key(|rule| rule.order);
    let matches = |rule: &&&Rule| {
        let mut conditions = rule.conditions.iter().map(|condition| {
            let mut facts = condition.facts.iter().map(|fact| holds(fact, asked, unknown));
            if condition.is_all { facts.all(|is| is) } else { facts.any(|is| is) }
        });
        if rule.is_any && rule.conditions.len() > 1 { conditions.any(|is| is) } else { conditions.all(|is| is) }
    };
    match ordered.iter().find(matches).map(|rule| rule.action) {
        Some("ALLOW") => true,
        Some("REQUIRE_APPROVAL") => asked.is_approved,
        _ => false,
    }
}

/// The rules as people write them, in the older or the newer form of the provider.
fn terraform(rules: &[Rule], is_new: bool) -> String {
    let mut text = String::from(
        "resource \"zpa_app_connector_group\" \"dc\" {\n  name = \"dc\"\n  latitude = \"50.1\"\n  longitude = \"8.7\"\n}\n\
         resource \"zpa_server_group\" \"dc\" {\n  name = \"dc\"\n  app_connector_groups {\n    id = [zpa_app_connector_group.dc.id]\n  }\n}\n\
         data \"zpa_posture_profile\" \"managed\" {\n  name = \"managed\"\n}\n",
    );
    for group in 0..2 {
        let _ = writeln!(text, "resource \"zpa_segment_group\" \"g{group}\" {{\n  name = \"g{group}\"\n}}");
    }
    for group in 0..GROUPS {
        let _ = writeln!(text, "data \"zpa_scim_groups\" \"u{group}\" {{\n  name = \"u{group}\"\n}}");
    }
    for segment in 0..SEGMENTS {
        let _ = writeln!(
            text,
            "resource \"zpa_application_segment\" \"s{segment}\" {{\n  name = \"s{segment}\"\n  domain_names = [\"s{segment}.internal\"]\n  \
             tcp_port_ranges = [\"443\", \"443\"]\n  segment_group_id = zpa_segment_group.g{}.id\n  \
             server_groups {{\n    id = [zpa_server_group.dc.id]\n  }}\n}}",
            segment / 2
        );
    }
    for rule in rules {
        let kind = if is_new { "zpa_policy_access_rule_v2" } else { "zpa_policy_access_rule" };
        let operator = if rule.is_any { "OR" } else { "AND" };
        let _ = writeln!(
            text,
            "resource \"{kind}\" \"r{0}\" {{\n  name = \"r{0}\"\n  action = \"{1}\"\n  operator = \"{operator}\"\n  rule_order = {2}",
            rule.order,
            rule.action,
            rule.order + 1
        );
        for condition in &rule.conditions {
            let operator = if condition.is_all { "AND" } else { "OR" };
            let _ = writeln!(text, "  conditions {{\n    operator = \"{operator}\"");
            for fact in &condition.facts {
                let (kind, left, right) = match fact {
                    Fact::Segment(segment) => {
                        ("APP", "\"id\"".into(), format!("zpa_application_segment.s{segment}.id"))
                    }
                    Fact::SegmentGroup(group) => {
                        ("APP_GROUP", "\"id\"".into(), format!("zpa_segment_group.g{group}.id"))
                    }
                    Fact::Group(group) => ("SCIM_GROUP", "\"1\"".into(), format!("data.zpa_scim_groups.u{group}.id")),
                    Fact::Platform(platform, is) => {
                        ("PLATFORM", format!("\"{}\"", PLATFORMS[*platform].0), format!("\"{is}\""))
                    }
                    Fact::Country(country) => {
                        ("COUNTRY_CODE", format!("\"{}\"", COUNTRIES[*country]), "\"true\"".into())
                    }
                    Fact::Posture(is) => {
                        ("POSTURE", "data.zpa_posture_profile.managed.posture_udid".into(), is.to_string())
                    }
                    Fact::Network => ("TRUSTED_NETWORK", "\"n1\"".into(), "\"true\"".into()),
                };
                let _ = match (is_new, left == "\"id\"") {
                    (true, true) => writeln!(
                        text,
                        "    operands {{\n      object_type = \"{kind}\"\n      values = [{right}]\n    }}"
                    ),
                    (true, false) => writeln!(
                        text,
                        "    operands {{\n      object_type = \"{kind}\"\n      entry_values {{\n        lhs = {left}\n        rhs = {right}\n      }}\n    }}"
                    ),
                    _ => writeln!(
                        text,
                        "    operands {{\n      object_type = \"{kind}\"\n      lhs = {left}\n      rhs = {right}\n    }}"
                    ),
                };
            }
            text.push_str("  }\n");
        }
        text.push_str("}\n");
    }
    text
}

fn row<R: Row>(row: &R) -> RowChange {
    RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
}

/// What `apply` would store for these objects, and a user for each set of groups.
fn state(objects: Vec<Object>) -> State {
    let mut ids: BTreeMap<(String, String), Id> = BTreeMap::new();
    let mut seq = 100;
    let mut id = |kind: &str, name: &str| {
        seq += 1;
        *ids.entry((kind.to_owned(), name.to_owned())).or_insert(Id::new(1, seq))
    };
    let mut stored = vec![row(&rows::Cluster {
        policy_revision: 1,
        version: selvedge_domain::decide::VERSION,
        ..Default::default()
    })];
    for number in 0..GROUPS as u32 {
        let display_name = format!("u{number}");
        let id = Some(id("Group", &display_name));
        stored.push(row(&rows::Group { id, number: number + 1, display_name, ..Default::default() }));
    }
    for set in 0..1u32 << GROUPS {
        let groups = (0..GROUPS as u32).filter(|group| set & (1 << group) != 0).map(|group| group + 1).collect();
        let (id, number) = (Some(Id::new(2, set.into())), set);
        stored.push(row(&rows::User {
            id,
            number,
            active: true,
            groups,
            user_name: format!("{set}"),
            ..Default::default()
        }));
    }
    for object in objects {
        match object {
            Object::SegmentGroup(group) => {
                stored.push(row(&rows::SegmentGroup {
                    id: Some(id("SegmentGroup", &group.name)),
                    name: group.name,
                    former_names: Vec::new(),
                }));
            }
            Object::Segment(segment) => {
                let ports = vec![rows::PortRange { transport: Transport::Tcp as i32, first: 443, last: 443 }];
                stored.push(row(&rows::Segment {
                    id: Some(id("Segment", &segment.name)),
                    hosts: segment.hosts,
                    groups: segment.groups.iter().map(|group| id("SegmentGroup", group)).collect(),
                    ports,
                    name: segment.name,
                    ..Default::default()
                }));
            }
            Object::Policy(mut written) => {
                policy::expand(&mut written).expect("a valid policy");
                let compiled = policy::compile(&written).unwrap_or_else(|error| panic!("{error}\n{}", written.cedar));
                let references = compiled.references.into_iter().map(|reference| rows::Reference {
                    id: Some(id(&reference.kind, &reference.name)),
                    kind: reference.kind,
                    name: reference.name,
                    ..Default::default()
                });
                let references = references.collect();
                let policy = Some(id("Policy", &written.name));
                stored.push(row(&rows::Policy {
                    id: policy,
                    references,
                    template: compiled.template,
                    ..Default::default()
                }));
            }
            _ => {}
        }
    }
    State::load(Meta::default(), stored).expect("a valid state")
}

fn decide(state: &State, indexes: &(SegmentIndex, PolicyIndex), asked: &Asked) -> bool {
    let host = Host::parse(&format!("s{}.internal", asked.segment)).expect("a host");
    let endpoint = Endpoint { host, port: 443, transport: Transport::Tcp };
    let segment = indexes.0.matched(&endpoint)[0].segment;
    let approval = Approval { segment, at_ms: NOW_MS, until_ms: NOW_MS + 1, host: String::new() };
    let set: u64 = asked.groups.iter().map(|group| 1 << group).sum();
    let context = Context {
        now_ms: NOW_MS,
        country: Some(COUNTRIES[asked.country].to_owned()),
        claimed: Some(Claimed { platform: Some(PLATFORMS[asked.platform].1.to_owned()), program: None }),
        posture: if asked.has_posture { vec!["managed".to_owned()] } else { Vec::new() },
        approvals: if asked.is_approved { vec![approval] } else { Vec::new() },
        ..Context::default()
    };
    let request = Request { principal: Principal::User(Id::new(2, set)), endpoint, context };
    policy::decide(state, &indexes.0, &indexes.1, &request).allowed
}

#[test]
fn imported_policies_decide_like_the_first_rule_that_matches() {
    let (mut allowed, mut exact) = (0, 0);
    let cases = if std::env::var_os("SELVEDGE_LONG").is_some() { 400 } else { 200 };
    for seed in 0..cases {
        let random = &mut Random(seed);
        let rules = rules(random);
        let text = terraform(&rules, seed % 2 == 0);
        let imported = import_tf(&text);
        let state = state(imported.objects);
        let indexes = (SegmentIndex::build(&state), PolicyIndex::build(&state));
        let has_unknown = text.contains("TRUSTED_NETWORK");
        for _ in 0..REQUESTS {
            let asked = Asked {
                segment: random.below(SEGMENTS),
                groups: (0..GROUPS).filter(|_| random.below(2) == 0).collect(),
                platform: random.below(2),
                country: random.below(2),
                has_posture: random.below(2) == 0,
                is_approved: random.below(2) == 0,
            };
            let ours = decide(&state, &indexes, &asked);
            let theirs = [false, true].map(|unknown| interpret(&rules, &asked, unknown));
            if has_unknown {
                // Whatever the value of what has no equivalent, nothing more is allowed.
                assert!(!ours || theirs == [true, true], "seed {seed}: {asked:?}\n{text}");
            } else {
                assert_eq!(ours, theirs[0], "seed {seed}: {asked:?}\n{text}");
                exact += 1;
            }
            allowed += usize::from(ours);
        }
    }
    assert!(allowed > 500 && exact > 2_500, "{allowed} allowed, {exact} compared exactly");
}

#[test]
fn loops_variables_and_explicit_orders_are_evaluated() {
    let text = r#"
variable "domain" { default = "corp.example" }
locals {
  apps   = { crm = "443", wiki = "8080" }
  orders = [{ id = zpa_policy_access_rule.deny.id, order = 1 }, { id = zpa_policy_access_rule.allow.id, order = 2 }]
}
resource "zpa_app_connector_group" "dc" {
  name = "DC & Co"
  latitude = 50.1
  longitude = 8.7
}
resource "zpa_server_group" "dc" {
  name = "dc"
  app_connector_groups { id = [zpa_app_connector_group.dc.id] }
}
resource "zpa_application_segment" "app" {
  for_each     = local.apps
  name         = each.key
  domain_names = ["${each.key}.${var.domain}"]
  tcp_port_range {
    from = each.value
    to   = each.value
  }
  server_groups { id = [zpa_server_group.dc.id] }
}
data "zpa_scim_groups" "sales" { name = "Sales" }
resource "zpa_policy_access_rule" "allow" {
  name   = "allow"
  action = "ALLOW"
  conditions {
    operator = "OR"
    dynamic "operands" {
      for_each = keys(local.apps)
      content {
        object_type = "APP"
        lhs         = "id"
        rhs         = zpa_application_segment.app[operands.value].id
      }
    }
  }
  conditions {
    operands {
      object_type = "SCIM_GROUP"
      lhs         = "1"
      rhs         = data.zpa_scim_groups.sales.id
    }
  }
}
resource "zpa_policy_access_rule" "deny" {
  name   = "deny"
  action = "DENY"
  conditions {
    operands {
      object_type = "APP"
      lhs         = "id"
      rhs         = zpa_application_segment.app["wiki"].id
    }
  }
}
resource "zpa_policy_access_rule_reorder" "this" {
  policy_type = "ACCESS_POLICY"
  dynamic "rules" {
    for_each = local.orders
    content {
      id    = rules.value.id
      order = rules.value.order
    }
  }
}
resource "zpa_lss_config_controller" "log" {}
"#;
    let imported = import_tf(text);
    let yaml: Vec<String> =
        imported.objects.iter().map(|object| selvedge_domain::document::yaml(object).unwrap()).collect();
    let yaml = yaml.join("---\n");
    for expected in [
        "hosts:\n- wiki.corp.example\ntcp:\n- '8080'",
        "connector_groups:\n- DC - Co",
        "name: deny\ndeny:\n  segments:\n  - wiki",
        "name: allow\nallow:\n  groups:\n  - Sales\n  segments:\n  - crm\n  - wiki",
    ] {
        assert!(yaml.contains(expected), "{expected}\n\n{yaml}");
    }
    assert!(yaml.find("name: deny") < yaml.find("name: allow"), "{yaml}");
    let notes = imported.report.to_string();
    assert!(
        notes.contains("`DC & Co` was renamed to `DC - Co`") && notes.contains("zpa_lss_config_controller"),
        "{notes}"
    );
}

#[test]
fn nobody_gets_access_through_a_rule_that_cannot_be_evaluated() {
    let rule = |more: &str| format!("resource \"zpa_policy_access_rule\" \"r\" {{\n  name = \"r\"\n{more}\n}}\n");
    for more in [
        "action = \"ALLOW\"\ndynamic \"conditions\" {\n  for_each = jsondecode(file(\"x\"))\n  content {}\n}",
        "action = \"ALLOW\"\nfor_each = module.rules.all",
        "action = \"ALLOW\"\nenabled = module.rules.on",
        "action = module.rules.action",
    ] {
        let imported = import_tf(&rule(more));
        let allows = |object: &Object| matches!(object, Object::Policy(policy) if policy.allow.is_some() || policy.cedar.contains("permit"));
        assert!(!imported.objects.iter().any(allows), "{more}: {:?}", imported.objects);
        assert!(imported.report.to_string().contains("cannot evaluate"), "{more}: {}", imported.report);
    }
}
