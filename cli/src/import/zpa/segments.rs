//! Application segments and their groups.
//!
//! A segment that cannot be translated is *closed*: nobody reaches it.
//!
//! **Invariant:** the hosts of a closed segment do not fall to a broader one. A placeholder keeps them, and if they are not
//! known, every segment that could contain them is closed too.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use selvedge_domain::name::{Pattern, is_below};
use selvedge_domain::segment::{parse_network, parse_ports};
use selvedge_domain::spec::{HealthChecks, Object, Segment, SegmentGroup};

use super::catalog::{Catalog, why_not_found, why_unusual};
use super::{Imported, connectors};
use crate::import::report::Report;
use crate::import::rules::{Fact, Term};
use crate::import::source::{Class, Resource};
use crate::import::value::{Setting, Value};

/// A placeholder needs one port. This one is "discard".
const PLACEHOLDER_PORT: u16 = 9;
/// Names of segments that fit into a policy next to its other conditions.
const EXCEPTIONS_MAX: usize = 200;

pub struct Segments<'a> {
    all: Vec<Entry<'a>>,
    /// Names of the segments that only keep the hosts of closed ones.
    pub placeholders: Vec<String>,
}

pub struct Entry<'a> {
    pub resource: &'a Resource,
    pub segment: Segment,
    /// Why it is closed; empty if it is open.
    closed: Vec<String>,
    targets: Vec<Target>,
    /// It has hosts besides `targets`.
    has_unknown_hosts: bool,
    /// It may be in any segment group.
    has_unknown_group: bool,
    may_be_inclusive: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Host(Pattern),
    Network(IpNet),
}

impl<'a> Segments<'a> {
    pub fn translate(catalog: &Catalog<'a>, imported: &mut Imported) -> Self {
        let mut members: BTreeMap<&str, Vec<&Resource>> = BTreeMap::new();
        for group in catalog.of(Class::SegmentGroup) {
            let name = catalog.name(group).to_owned();
            imported.report.exact("segment group", &name);
            imported.add(Object::SegmentGroup(SegmentGroup { name, ..Default::default() }), Some(group));
            for member in group.ids("applications").filter_map(|id| catalog.find(Class::Segment, id)) {
                members.entry(&member.address).or_default().push(group);
            }
        }
        let are_grouped = catalog.of(Class::Segment).any(|segment| !segment.get("segment_group_id").is_null());
        let entry = |resource: &'a Resource| {
            let mut entry = Entry::read(catalog, resource, &mut imported.report);
            entry.read_group(catalog, members.get(resource.address.as_str()).map_or(&[], Vec::as_slice), are_grouped);
            entry
        };
        let mut segments = Self { all: catalog.of(Class::Segment).map(entry).collect(), placeholders: Vec::new() };
        if let Some(hidden) = segments.hidden(catalog) {
            for entry in segments.all.iter_mut().filter(|entry| entry.targets.iter().any(Target::is_broad)) {
                entry.closed.push(format!("its wildcard or network could expose the unknown hosts of {hidden}"));
            }
        }
        for entry in &segments.all {
            entry.closed.iter().for_each(|why| imported.report.untranslated("segment", &entry.segment.name, why));
        }
        for entry in segments.open() {
            entry.report_settings(&mut imported.report);
            imported.add(Object::Segment(entry.segment.clone()), Some(entry.resource));
        }
        segments.add_placeholders(imported);
        segments
    }

    pub fn open(&self) -> impl Iterator<Item = &Entry<'a>> {
        self.all.iter().filter(|entry| entry.closed.is_empty())
    }

    pub fn inclusive(&self) -> BTreeSet<String> {
        self.open().filter(|entry| entry.segment.inclusive).map(|entry| entry.segment.name.clone()).collect()
    }

    /// When a request matches a segment or a segment group. `takes_away` is true if it can then be denied. Also says why
    /// the term is not exact.
    pub fn term(&self, class: Class, name: &str, takes_away: bool) -> (Term, Option<String>) {
        let is_member = |entry: &Entry<'_>| match class {
            Class::Segment => entry.segment.name == name,
            _ => entry.segment.groups.iter().any(|group| group == name),
        };
        let may_be_member = |entry: &&Entry<'_>| is_member(entry) || class != Class::Segment && entry.has_unknown_group;
        let (open, closed): (Vec<_>, Vec<_>) =
            self.all.iter().filter(may_be_member).partition(|one| one.closed.is_empty());
        let surely = match class {
            Class::Segment if open.is_empty() => Term::NEVER,
            Class::Segment => Term::Is(Fact::Segment(name.to_owned())),
            _ => Term::Is(Fact::SegmentGroup(name.to_owned())),
        };
        if !takes_away {
            let why = closed.iter().find(|entry| is_member(entry));
            return (surely, why.map(|entry| format!("segment `{}` is not translated", entry.segment.name)));
        }
        let mut why = None;
        if open.iter().any(|entry| !entry.segment.networks.is_empty()) {
            why = Some(format!("it also covers names that resolve to the addresses of `{name}`"));
        }
        // Here a denial covers narrower segments as well, which it does not in ZPA.
        let broad: Vec<_> = open.iter().filter(|entry| entry.targets.iter().any(Target::is_broad)).collect();
        let is_apart = |narrow: &&Entry<'_>| {
            !may_be_member(narrow)
                && broad.iter().any(|broad| broad.covers(narrow) && broad.shares_port(narrow))
                && !(narrow.segment.inclusive && open.iter().any(|one| one.segment.inclusive && one.overlaps(narrow)))
        };
        let apart: Vec<Term> = self.open().filter(is_apart).map(Entry::term).collect();
        let surely = match apart.len() {
            0 => surely,
            1..=EXCEPTIONS_MAX => Term::All(vec![surely, Term::Any(apart).negated()]),
            _ => {
                why = Some(format!("it also covers the segments within `{name}`"));
                surely
            }
        };
        let is_doubtful = |entry: &&Entry<'_>| {
            let meets =
                |closed: &&Entry<'_>| closed.may_be_inclusive && (closed.has_unknown_hosts || closed.overlaps(entry));
            !is_member(entry) && (may_be_member(entry) || entry.segment.inclusive && closed.iter().any(meets))
        };
        let doubtful: Vec<Term> = self.open().filter(is_doubtful).map(Entry::term).collect();
        if doubtful.is_empty() {
            return (surely, why);
        }
        let possibly = Term::Any([surely.clone()].into_iter().chain(doubtful).collect());
        (Term::between(surely, possibly), Some(format!("it also covers segments that may overlap with `{name}`")))
    }

    /// A segment that exists in ZPA, and whose hosts are not known.
    fn hidden(&self, catalog: &Catalog<'_>) -> Option<String> {
        if let Some(entry) = self.all.iter().find(|entry| entry.has_unknown_hosts) {
            return Some(format!("segment `{}`", entry.segment.name));
        }
        let is_missing = |class: Class, id: &Value| id.known().is_some() && catalog.find(class, id).is_none();
        for group in catalog.of(Class::SegmentGroup) {
            let name = catalog.name(group).to_owned();
            let is_elsewhere = group.is_lookup
                && group.get("applications").is_null()
                && !self.all.iter().any(|entry| entry.segment.groups.contains(&name));
            if is_elsewhere || group.ids("applications").any(|id| is_missing(Class::Segment, id)) {
                return Some(format!("segments in group `{name}` that are not in the input"));
            }
        }
        let names_missing = |operand: &Value| {
            let class = match operand.get("object_type").known() {
                Some("APP") => Class::Segment,
                Some("APP_GROUP") => Class::SegmentGroup,
                _ => return false,
            };
            ["rhs", "rhs_list", "values"]
                .iter()
                .flat_map(|field| operand.get(field).each())
                .any(|id| is_missing(class, id))
        };
        let rule = catalog.of(Class::Rule).find(|rule| {
            rule.get("conditions")
                .each()
                .iter()
                .flat_map(|condition| condition.get("operands").each())
                .any(names_missing)
        });
        rule.map(|rule| format!("a segment that rule `{}` names and that is not in the input", catalog.name(rule)))
    }

    /// An exclusive segment hides broader ones on every port, so one port is enough.
    fn add_placeholders(&mut self, imported: &mut Imported) {
        let mut kept = BTreeSet::new();
        let mut names = Vec::new();
        for entry in self.all.iter().filter(|entry| !entry.closed.is_empty()) {
            for target in &entry.targets {
                let same: Vec<_> = self.open().filter(|open| open.targets.contains(target)).collect();
                let broader = self.open().find(|open| open.targets.iter().any(|broad| broad.covers(target)));
                let is_free = |port: &u16| !same.iter().any(|open| share_port(&open.segment.udp, &[port.to_string()]));
                let Some(broader) = broader.filter(|_| same.iter().all(|open| open.segment.inclusive)) else {
                    continue;
                };
                let Some(port) = (PLACEHOLDER_PORT..=u16::MAX).chain(1..PLACEHOLDER_PORT).find(is_free) else {
                    continue;
                };
                if kept.insert(target) {
                    names.push((entry, target, port, broader));
                }
            }
        }
        let mut placeholders = Vec::new();
        for (at, run) in names.chunk_by(|one, other| std::ptr::eq(one.0, other.0) && one.2 == other.2).enumerate() {
            let (entry, _, port, broader) = run[0];
            let name = &entry.segment.name;
            let mut segment = Segment {
                name: if placeholders.contains(name) { format!("{name}@{at}") } else { name.clone() },
                udp: vec![port.to_string()],
                connector_groups: broader.segment.connector_groups.clone(),
                health_checks: HealthChecks::Never as i32,
                ..Segment::default()
            };
            run.iter().for_each(|(_, target, ..)| target.add_to(&mut segment));
            let why = format!(
                "a placeholder prevents its hosts from matching the broader segment `{}`",
                broader.segment.name
            );
            imported.report.untranslated("segment", name, &why);
            placeholders.push(segment.name.clone());
            let object = Object::Segment(segment);
            imported.descriptions.insert(object.key(), format!("Not translated: {}; {why}", entry.closed.join("; ")));
            imported.objects.push(object);
        }
        self.placeholders = placeholders;
    }
}

impl<'a> Entry<'a> {
    fn read(catalog: &Catalog<'_>, resource: &'a Resource, report: &mut Report) -> Self {
        let mut entry = Self {
            resource,
            segment: Segment { name: catalog.name(resource).to_owned(), ..Segment::default() },
            closed: catalog.why_off(resource).into_iter().collect(),
            targets: Vec::new(),
            has_unknown_hosts: false,
            has_unknown_group: false,
            may_be_inclusive: false,
        };
        entry.read_hosts();
        entry.read_match_style(catalog);
        match ["tcp", "udp"].map(|transport| ports(resource, transport)) {
            [Ok(tcp), Ok(udp)] if tcp.is_empty() && udp.is_empty() => entry.closed.push("it has no ports".to_owned()),
            [Ok(tcp), Ok(udp)] => (entry.segment.tcp, entry.segment.udp) = (tcp, udp),
            [Err(why), _] | [_, Err(why)] => entry.closed.push(why),
        }
        for (field, usual) in [
            ("bypass_type", &["NEVER", "ON_NET"][..]),
            ("microtenant_id", &["0"]),
            ("policy_style", &["false", "NONE"]),
        ] {
            entry.closed.extend(why_unusual(resource, field, usual));
        }
        entry.segment.connector_groups = connectors::serving(catalog, resource, report);
        if entry.segment.connector_groups.is_empty() {
            entry.closed.push("its connector groups are not in the input".to_owned());
        }
        entry.segment.health_checks = match resource.get("health_reporting").known() {
            Some("CONTINUOUS") => HealthChecks::Always,
            Some("ON_ACCESS") => HealthChecks::OnAccess,
            _ => HealthChecks::Never,
        } as i32;
        entry
    }

    fn read_hosts(&mut self) {
        let written = self.resource.get("domain_names").each();
        if written.is_empty() {
            self.has_unknown_hosts = true;
            self.closed.push("its hosts are not in the input".to_owned());
        }
        for host in written {
            match (host.known(), host.known().and_then(Target::parse)) {
                (_, Some(target)) if self.targets.contains(&target) => {}
                (_, Some(target)) => {
                    target.add_to(&mut self.segment);
                    self.targets.push(target);
                }
                (Some(text), None) => {
                    self.has_unknown_hosts = true;
                    self.closed.push(format!("`{text}` is not a valid host name, wildcard or network"));
                }
                (None, None) => {
                    self.has_unknown_hosts = true;
                    let why = host.doubt().unwrap_or_else(|| "an entry is not a string".to_owned());
                    self.closed.push(format!("cannot evaluate `domain_names`: {why}"));
                }
            }
        }
    }

    fn read_match_style(&mut self, catalog: &Catalog<'_>) {
        let mut styles = vec![self.resource.get("match_style").setting()];
        for bulk in catalog.of(Class::Multimatch).filter(|bulk| !bulk.is_lookup) {
            for id in bulk.get("application_ids").each() {
                match (id, catalog.find(Class::Segment, id), &bulk.doubt) {
                    (Value::Unknown(why), ..) => styles.push(Setting::Unknown(why.clone())),
                    (_, Some(segment), doubt) if segment.address == self.resource.address => {
                        styles.push(doubt.clone().map_or_else(|| bulk.get("match_style").setting(), Setting::Unknown));
                    }
                    _ => {}
                }
            }
        }
        styles.retain(|style| *style != Setting::Unset);
        let all_are =
            |wanted: &str| styles.iter().all(|style| matches!(style, Setting::Known(style) if style == wanted));
        // A data source that was never read has only a name.
        self.may_be_inclusive = !all_are("EXCLUSIVE") || self.resource.is_lookup && styles.is_empty();
        self.segment.inclusive = self.may_be_inclusive;
        if self.may_be_inclusive && !all_are("INCLUSIVE") {
            self.closed.push("cannot evaluate `match_style`, or it is set to different values".to_owned());
        }
    }

    /// `listing` has the groups that list the segment. `is_required` is true if other segments name their group.
    fn read_group(&mut self, catalog: &Catalog<'_>, listing: &[&Resource], is_required: bool) {
        let id = self.resource.get("segment_group_id");
        let group = match (id.setting(), listing) {
            (Setting::Unset, [only]) => Some(*only),
            _ => catalog.find(Class::SegmentGroup, id),
        };
        let Some(group) = group else {
            self.has_unknown_group = true;
            // A literal ID stands for a group elsewhere, or for one here whose ID is not known.
            let may_be_off = |group: &Resource| group.get("id").known().is_none() && catalog.why_off(group).is_some();
            let is_usable = id.known().is_some() && !catalog.of(Class::SegmentGroup).any(may_be_off);
            if is_required && !is_usable || !listing.is_empty() {
                self.closed.push(format!("its segment group is not known: {}", why_not_found(id)));
            }
            return;
        };
        self.segment.groups.push(catalog.name(group).to_owned());
        self.closed.extend(catalog.why_off(group).map(|why| format!("segment group `{}`: {why}", group.label())));
    }

    fn report_settings(&self, report: &mut Report) {
        let name = &self.segment.name;
        report.exact("segment", name);
        if self.resource.get("enabled").is_null() {
            report.task("no segment sets `enabled`, so all count as enabled: check that they are in ZPA");
        }
        if let Some(id) = self.resource.get("segment_group_id").known().filter(|_| self.has_unknown_group) {
            report.task(format!("the segment group {id} is not in the input: check that it is enabled in ZPA"));
        }
        for host in self.segment.hosts.iter().filter(|host| host.starts_with("*.")) {
            report.task(format!(
                "segment `{name}` has `{host}`: if all of that domain is private, add a `Zone` for it, so that \
                 clients resolve all its names through brokers"
            ));
        }
        for (field, usual, what) in [
            ("bypass_type", "NEVER", "bypassing on trusted networks"),
            ("icmp_access_type", "NONE", "ping"),
            ("ip_anchored", "false", "source IP anchoring"),
            ("inspect_traffic_with_zia", "false", "inspection"),
        ] {
            if why_unusual(self.resource, field, &[usual]).is_some() {
                report.untranslated("segment setting", name, format!("{what} has no equivalent"));
            }
        }
        for (kind, field, what) in [
            ("zpa_application_segment_pra", "pra_apps", "privileged remote access"),
            ("zpa_application_segment_inspection", "inspection_apps", "inspection"),
        ] {
            if self.resource.kind == kind || !self.resource.get(field).each().is_empty() {
                report.untranslated("segment setting", name, format!("{what} has no equivalent; clients can reach it"));
            }
        }
    }

    /// Returns true if the segment has this host and TCP port.
    pub fn serves(&self, host: &Target, port: u16) -> bool {
        self.targets.iter().any(|own| own == host || own.covers(host))
            && share_port(&self.segment.tcp, &[port.to_string()])
    }

    fn term(&self) -> Term {
        Term::Is(Fact::Segment(self.segment.name.clone()))
    }

    fn covers(&self, other: &Entry<'_>) -> bool {
        self.targets.iter().any(|broad| other.targets.iter().any(|narrow| broad.covers(narrow)))
    }

    fn overlaps(&self, other: &Entry<'_>) -> bool {
        self.covers(other) || other.covers(self) || self.targets.iter().any(|target| other.targets.contains(target))
    }

    fn shares_port(&self, other: &Entry<'_>) -> bool {
        share_port(&self.segment.tcp, &other.segment.tcp) || share_port(&self.segment.udp, &other.segment.udp)
    }
}

impl Target {
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        // Zscaler also writes `.corp.example` for `*.corp.example`.
        let pattern = if text.starts_with('.') { format!("*{text}") } else { text.to_owned() };
        match parse_network(text) {
            Some(network) => (network.prefix_len() > 0).then_some(Self::Network(network)),
            None => Pattern::parse(&pattern).ok().map(Self::Host),
        }
    }

    fn is_broad(&self) -> bool {
        match self {
            Self::Host(pattern) => matches!(pattern, Pattern::Below(_)),
            Self::Network(network) => network.prefix_len() < network.max_prefix_len(),
        }
    }

    /// Returns true if `other` is a proper part of this one.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Host(Pattern::Below(domain)), Self::Host(Pattern::Exact(name) | Pattern::Below(name))) => {
                is_below(name, domain)
            }
            (Self::Network(broad), Self::Network(narrow)) => broad != narrow && broad.contains(narrow),
            _ => false,
        }
    }

    fn add_to(&self, segment: &mut Segment) {
        match self {
            Self::Host(pattern) => segment.hosts.push(pattern.to_string()),
            Self::Network(network) if self.is_broad() => segment.networks.push(network.to_string()),
            Self::Network(network) => segment.networks.push(network.addr().to_string()),
        }
    }
}

/// Ports in either form: pairs in a list, or blocks with `from` and `to`.
fn ports(resource: &Resource, transport: &str) -> Result<Vec<String>, String> {
    let [of_pairs, of_blocks] = ["ranges", "range"].map(|end| format!("{transport}_port_{end}"));
    let range = |field: &str, ends: &[&Value]| {
        if let Some(why) = ends.iter().find_map(|end| end.doubt()) {
            return Err(format!("cannot evaluate `{field}`: {why}"));
        }
        let [Some(from), Some(to)] = [0, 1].map(|at| ends.get(at).and_then(|end| end.known())) else {
            return Err(format!("a range in `{field}` lacks its first or last port"));
        };
        let (from, to) = parse_ports(&format!("{from}-{to}"))?;
        Ok(if from == to { from.to_string() } else { format!("{from}-{to}") })
    };
    let pairs = resource.get(&of_pairs).each().chunks(2).map(|pair| range(&of_pairs, &pair.iter().collect::<Vec<_>>()));
    let blocks = resource.get(&of_blocks).each().iter().map(|one| range(&of_blocks, &[one.get("from"), one.get("to")]));
    let (pairs, blocks) = (pairs.collect::<Result<Vec<_>, _>>()?, blocks.collect::<Result<Vec<_>, _>>()?);
    if !pairs.is_empty() && !blocks.is_empty() && BTreeSet::from_iter(&pairs) != BTreeSet::from_iter(&blocks) {
        return Err(format!("`{of_pairs}` and `{of_blocks}` differ, and the provider uses only one of them"));
    }
    let mut seen = BTreeSet::new();
    Ok(pairs.into_iter().chain(blocks).filter(|range| seen.insert(range.clone())).collect())
}

fn share_port(one: &[String], other: &[String]) -> bool {
    let ranges = |texts: &[String]| texts.iter().filter_map(|text| parse_ports(text).ok()).collect::<Vec<_>>();
    let other = ranges(other);
    ranges(one).iter().any(|one| other.iter().any(|other| one.0 <= other.1 && other.0 <= one.1))
}
