//! The values of each circumstance that some policies can tell apart, found from the literals in their conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cedar_policy::pst::{BinaryOp, Expr, UnaryOp, Var};
use ipnet::IpNet;

use super::expression::{Expression as _, pattern_texts};
use super::tree::Tree;
use super::{Circumstance, Context, ELSEWHERE, Fact, PLATFORMS, Principal, claims};
use crate::rows::Broker;
use crate::segment::parse_network;
use crate::state::State;

/// Stands for every text that no policy names.
const OTHER: &str = "?";

/// A part of Cedar's context that a question can leave open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Field {
    Source,
    BrokerRegion,
    Country,
    Platform,
    Program,
    Forwarded,
    Posture,
    Methods,
    Levels,
    Os,
    OsVersion,
    DiskEncrypted,
    Firewall,
    ScreenLock,
}

/// What a policy reads, with the texts that it compares that with.
#[derive(Debug, Default)]
pub(super) struct Literals {
    fields: BTreeMap<Field, BTreeSet<String>>,
    /// For each condition on an attribute of the principal: its name, and the texts.
    attributes: Vec<(String, BTreeSet<String>)>,
    /// It reads which device is used. That cannot be varied, because a device must exist to have access.
    pub reads_device: bool,
}

/// One independent choice.
pub(super) struct Variation {
    pub circumstance: Circumstance,
    /// Not empty.
    pub values: Vec<Value>,
}

/// One value of a field. For a set, whether it has one element.
pub(super) enum Value {
    Source(IpAddr),
    BrokerRegion(String),
    Country(String),
    Platform(&'static str),
    Program(Option<String>),
    Forwarded(bool),
    Posture(String, bool),
    Method(String, bool),
    Level(String, bool),
    Os(String),
    OsVersion(String),
    DiskEncrypted(bool),
    Firewall(bool),
    ScreenLock(bool),
    /// Whether a claim has these values.
    Claim(String, Vec<String>, bool),
}

/// The choices that matter to any of these policies. Of the principal's attributes, only claims can vary.
pub(super) fn of<'a>(
    state: &State,
    principal: Principal,
    policies: impl Iterator<Item = &'a Literals>,
) -> Vec<Variation> {
    let mut fields = BTreeMap::<Field, BTreeSet<&String>>::new();
    let mut attributes = BTreeMap::<&String, BTreeSet<&BTreeSet<String>>>::new();
    for literals in policies {
        literals.fields.iter().for_each(|(field, texts)| fields.entry(*field).or_default().extend(texts));
        literals.attributes.iter().for_each(|(name, texts)| _ = attributes.entry(name).or_default().insert(texts));
    }
    attributes.retain(|name, _| claims::is_from_token(state, principal, name));
    let claims = attributes.into_iter().flat_map(|(name, conditions)| claim_variations(name, &conditions));
    fields.into_iter().flat_map(|(field, texts)| field.variations(state, &texts)).chain(claims).collect()
}

/// Texts that occur in the same conditions vary together, so that a long list is one choice.
fn claim_variations(name: &str, conditions: &BTreeSet<&BTreeSet<String>>) -> Vec<Variation> {
    let mut by_conditions = BTreeMap::<Vec<bool>, Vec<String>>::new();
    for text in BTreeSet::from_iter(conditions.iter().copied().flatten().map(String::as_str).chain([OTHER])) {
        let occurs = conditions.iter().map(|texts| texts.contains(text)).collect();
        by_conditions.entry(occurs).or_default().push(text.to_owned());
    }
    let variation = |texts: Vec<String>| Variation {
        circumstance: Circumstance::Claims,
        values: [true, false].map(|has| Value::Claim(name.to_owned(), texts.clone(), has)).into(),
    };
    by_conditions.into_values().map(variation).collect()
}

impl Literals {
    pub fn of(policy: &Tree) -> Self {
        let is_device = |path: Vec<&str>| path == ["observed", "device"];
        let reads_device =
            policy.nodes().filter_map(|node| node.context_path().or_else(|| node.tested_path())).any(is_device);
        let mut literals = Self { reads_device, ..Self::default() };
        policy.clauses.iter().for_each(|clause| literals.add(&clause.body));
        literals
    }

    fn add(&mut self, condition: &Expr) {
        if let Expr::BinaryOp { op: BinaryOp::And | BinaryOp::Or, .. }
        | Expr::UnaryOp { op: UnaryOp::Not, .. }
        | Expr::IfThenElse { .. } = condition
        {
            return condition.operands().into_iter().for_each(|operand| self.add(operand));
        }
        // A pattern counts as the shortest text that it matches.
        let text = |node: &Expr| match node {
            Expr::Like { pattern, .. } => Some(pattern_texts(pattern).concat()),
            _ => node.as_text().map(str::to_owned),
        };
        for field in condition.nodes().flat_map(Expr::attribute_names).filter_map(Field::named) {
            self.fields.entry(field).or_default().extend(condition.nodes().filter_map(text));
        }
        for (owner, name) in condition.nodes().filter_map(Expr::as_tag) {
            if let (Expr::Var(Var::Principal), Some(attribute)) = (owner, name.as_text()) {
                let compared = condition.nodes().filter(|node| !std::ptr::eq(*node, name)).filter_map(text);
                self.attributes.push((attribute.to_owned(), compared.collect()));
            }
        }
    }
}

impl Value {
    /// Makes it a known fact of a request.
    pub fn set(&self, context: &mut Context) {
        let include = |set: &mut Vec<String>, element: &String, is_included: bool| {
            set.retain(|other| other != element);
            set.extend(is_included.then(|| element.clone()));
        };
        match self {
            Self::Source(address) => context.source = Some(*address),
            Self::BrokerRegion(name) => context.broker_region.clone_from(name),
            Self::Country(code) => context.country = Some(code.clone()),
            Self::Platform(name) => context.claimed.get_or_insert_default().platform = Some((*name).to_owned()),
            Self::Program(name) => context.claimed.get_or_insert_default().program.clone_from(name),
            Self::Forwarded(is_forwarded) => context.forwarded = *is_forwarded,
            Self::Posture(name, passes) => include(&mut context.posture, name, *passes),
            Self::Method(name, is_used) => include(&mut context.auth_methods, name, *is_used),
            Self::Level(name, is_reached) => include(&mut context.auth_levels, name, *is_reached),
            Self::Os(name) => context.attested.get_or_insert_default().os = Some(name.clone()),
            Self::OsVersion(version) => context.attested.get_or_insert_default().os_version = Some(version.clone()),
            Self::DiskEncrypted(is_on) => context.attested.get_or_insert_default().disk_encrypted = Some(*is_on),
            Self::Firewall(is_on) => context.attested.get_or_insert_default().firewall = Some(*is_on),
            Self::ScreenLock(is_on) => context.attested.get_or_insert_default().screen_lock = Some(*is_on),
            Self::Claim(name, texts, has) => {
                let values = context.claims.entry(name.clone()).or_default();
                texts.iter().for_each(|text| include(values, text, *has));
                context.claims.retain(|_, values| !values.is_empty());
            }
        }
        let fact = match self {
            Self::Claim(name, ..) => Fact::Attribute(name.clone()),
            Self::Country(_) => Fact::Country,
            Self::Platform(_) => Fact::Platform,
            Self::Program(_) => Fact::Program,
            Self::Posture(name, _) => Fact::Posture(name.clone()),
            Self::Method(..) => Fact::LoginMethods,
            Self::Level(..) => Fact::LoginLevels,
            _ => return,
        };
        context.unknown.remove(&fact);
        // A client that cannot identify the program reports none.
        context.unknown.extend(matches!(self, Self::Program(None)).then_some(fact));
    }
}

impl Field {
    fn named(attribute: &str) -> Option<Self> {
        Some(match attribute {
            "source" => Self::Source,
            "broker_region" => Self::BrokerRegion,
            "country" => Self::Country,
            "platform" => Self::Platform,
            "program" => Self::Program,
            "forwarded" => Self::Forwarded,
            "posture" => Self::Posture,
            "auth_methods" => Self::Methods,
            "auth_levels" => Self::Levels,
            "os" => Self::Os,
            "os_version" => Self::OsVersion,
            "disk_encrypted" => Self::DiskEncrypted,
            "firewall" => Self::Firewall,
            "screen_lock" => Self::ScreenLock,
            _ => return None,
        })
    }

    fn variations(self, state: &State, texts: &BTreeSet<&String>) -> Vec<Variation> {
        let named = || texts.iter().map(|text| (*text).clone());
        let or_other = |other: &str| named().chain([other.to_owned()]);
        let flag = |value: fn(bool) -> Value| vec![vec![value(false), value(true)]];
        let subsets = |value: fn(String, bool) -> Value| {
            Vec::from_iter(named().map(|name| vec![value(name.clone(), true), value(name, false)]))
        };
        let (circumstance, choices) = match self {
            Self::Source => (Circumstance::Address, vec![addresses(texts).into_iter().map(Value::Source).collect()]),
            Self::BrokerRegion => {
                let regions = state.rows::<Broker>().filter(|broker| !broker.removed).map(|broker| broker.region);
                (
                    Circumstance::Broker,
                    vec![BTreeSet::from_iter(regions).into_iter().map(Value::BrokerRegion).collect()],
                )
            }
            Self::Country => (Circumstance::Country, vec![or_other(ELSEWHERE).map(Value::Country).collect()]),
            Self::Platform => (Circumstance::Platform, vec![PLATFORMS.map(Value::Platform).into()]),
            Self::Program => {
                (Circumstance::Program, vec![or_other(OTHER).map(Some).chain([None]).map(Value::Program).collect()])
            }
            Self::Forwarded => (Circumstance::Program, flag(Value::Forwarded)),
            Self::Posture => (Circumstance::Device, subsets(Value::Posture)),
            Self::Methods => (Circumstance::SignIn, subsets(Value::Method)),
            Self::Levels => (Circumstance::SignIn, subsets(Value::Level)),
            Self::Os => (Circumstance::Device, vec![or_other(OTHER).map(Value::Os).collect()]),
            Self::OsVersion => (Circumstance::Device, vec![or_other(OTHER).map(Value::OsVersion).collect()]),
            Self::DiskEncrypted => (Circumstance::Device, flag(Value::DiskEncrypted)),
            Self::Firewall => (Circumstance::Device, flag(Value::Firewall)),
            Self::ScreenLock => (Circumstance::Device, flag(Value::ScreenLock)),
        };
        choices
            .into_iter()
            .filter(|values| !values.is_empty())
            .map(|values| Variation { circumstance, values })
            .collect()
    }
}

/// One address for each way of lying inside and outside these networks.
fn addresses(texts: &BTreeSet<&String>) -> Vec<IpAddr> {
    let networks = Vec::from_iter(texts.iter().filter_map(|text| parse_network(text)));
    let edges = |network: &IpNet| {
        let after = match network.broadcast() {
            IpAddr::V4(last) => IpAddr::V4(last.to_bits().saturating_add(1).into()),
            IpAddr::V6(last) => IpAddr::V6(last.to_bits().saturating_add(1).into()),
        };
        [network.network(), after]
    };
    let lowest = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
    let kind = |address: &IpAddr| {
        (address.is_ipv4(), Vec::from_iter(networks.iter().map(|network| network.contains(address))))
    };
    let by_kind = lowest.into_iter().chain(networks.iter().flat_map(edges)).map(|address| (kind(&address), address));
    BTreeMap::from_iter(by_kind).into_values().collect()
}
