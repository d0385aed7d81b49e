//! The values of each circumstance that some policies can tell apart, found from the literals in their conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde_json::Value as Json;

use super::{Circumstance, Context, ELSEWHERE, Fact, PLATFORMS};
use crate::segment::parse_network;

/// A part of Cedar's context that a question can leave open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Field {
    Source,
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

/// The fields that a policy reads, each with the texts that it compares them with.
#[derive(Debug, Default)]
pub(super) struct Literals(BTreeMap<Field, BTreeSet<String>>);

/// One independent choice.
pub(super) struct Variation {
    pub circumstance: Circumstance,
    /// Not empty.
    pub values: Vec<Value>,
}

/// One value of a field. For a set, whether it has one element.
pub(super) enum Value {
    Source(IpAddr),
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
}

/// The choices that matter to any of these policies.
pub(super) fn of<'a>(policies: impl Iterator<Item = &'a Literals>) -> Vec<Variation> {
    let mut all = BTreeMap::<Field, BTreeSet<&String>>::new();
    for (field, texts) in policies.flat_map(|literals| &literals.0) {
        all.entry(*field).or_default().extend(texts);
    }
    all.into_iter().flat_map(|(field, texts)| field.variations(&texts)).collect()
}

impl Literals {
    /// Reads a stored policy. One that cannot be parsed denies in all circumstances.
    pub fn of(template: &str) -> Self {
        let mut literals = Self::default();
        if template.contains("\"context\"")
            && let Ok(policy) = serde_json::from_str::<Json>(template)
        {
            policy["conditions"].as_array().into_iter().flatten().for_each(|clause| literals.add(&clause["body"]));
        }
        literals
    }

    fn add(&mut self, condition: &Json) {
        let operands = ["&&", "||", "!", "if-then-else"].iter().find_map(|operator| condition.get(operator));
        if let Some(operands) = operands.and_then(Json::as_object) {
            return operands.values().for_each(|operand| self.add(operand));
        }
        let mut fields = BTreeSet::new();
        let mut texts = BTreeSet::new();
        scan(condition, &mut fields, &mut texts);
        fields.into_iter().for_each(|field| self.0.entry(field).or_default().extend(texts.iter().cloned()));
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
        }
        let fact = match self {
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

    fn variations(self, texts: &BTreeSet<&String>) -> Vec<Variation> {
        let named = || texts.iter().map(|text| (*text).clone());
        let or_other = |other: &str| named().chain([other.to_owned()]);
        let flag = |value: fn(bool) -> Value| vec![vec![value(false), value(true)]];
        let subsets = |value: fn(String, bool) -> Value| {
            Vec::from_iter(named().map(|name| vec![value(name.clone(), true), value(name, false)]))
        };
        let (circumstance, choices) = match self {
            Self::Source => (Circumstance::Address, vec![addresses(texts).into_iter().map(Value::Source).collect()]),
            Self::Country => (Circumstance::Country, vec![or_other(ELSEWHERE).map(Value::Country).collect()]),
            Self::Platform => (Circumstance::Platform, vec![PLATFORMS.map(Value::Platform).into()]),
            Self::Program => {
                (Circumstance::Program, vec![or_other("?").map(Some).chain([None]).map(Value::Program).collect()])
            }
            Self::Forwarded => (Circumstance::Program, flag(Value::Forwarded)),
            Self::Posture => (Circumstance::Device, subsets(Value::Posture)),
            Self::Methods => (Circumstance::SignIn, subsets(Value::Method)),
            Self::Levels => (Circumstance::SignIn, subsets(Value::Level)),
            Self::Os => (Circumstance::Device, vec![or_other("?").map(Value::Os).collect()]),
            Self::OsVersion => (Circumstance::Device, vec![or_other("?").map(Value::OsVersion).collect()]),
            Self::DiskEncrypted => (Circumstance::Device, flag(Value::DiskEncrypted)),
            Self::Firewall => (Circumstance::Device, flag(Value::Firewall)),
            Self::ScreenLock => (Circumstance::Device, flag(Value::ScreenLock)),
        };
        choices.into_iter().map(|values| Variation { circumstance, values }).collect()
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

/// Collects the fields and texts of an expression. A pattern counts as the shortest text that it matches.
fn scan(expression: &Json, fields: &mut BTreeSet<Field>, texts: &mut BTreeSet<String>) {
    match expression {
        Json::Object(operands) => {
            for (name, operand) in operands {
                match (name.as_str(), operand) {
                    ("attr", Json::String(attribute)) => fields.extend(Field::named(attribute)),
                    ("Value" | "arg", Json::String(text)) => _ = texts.insert(text.clone()),
                    ("pattern", Json::Array(parts)) => {
                        _ = texts.insert(parts.iter().filter_map(|part| part["Literal"].as_str()).collect());
                    }
                    _ => scan(operand, fields, texts),
                }
            }
        }
        Json::Array(items) => items.iter().for_each(|item| scan(item, fields, texts)),
        _ => {}
    }
}
