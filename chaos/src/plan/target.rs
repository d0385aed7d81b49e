//! Whom a fault hits: machines and regions by name, or by the role that they have when the fault begins.

use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::deployment::{Deployment, Kind, Machines};

/// The words that stand for machines in every deployment.
pub(super) const ROLES: [&str; 11] = [
    "leader",
    "follower",
    "minority",
    "brokers",
    "leader-region",
    "connector",
    "connectors",
    "laptop",
    "laptops",
    "receiver",
    "others",
];

/// One word, or a list of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target(pub(super) Vec<String>);

/// Who has which role at the moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Roles {
    pub(crate) leader: usize,
    /// `None` if the leader is the only voter.
    pub(crate) follower: Option<usize>,
    pub(crate) connector: usize,
    pub(crate) laptop: usize,
}

impl Target {
    pub(crate) fn of(word: &str) -> Self {
        Self(vec![word.to_owned()])
    }

    /// **Errors** the word that stands for no machine.
    pub(crate) fn resolve(&self, deployment: &Deployment, roles: Roles) -> Result<Machines, String> {
        let voters = deployment.with(|machine| machine.kind == Kind::Broker && !machine.is_learner);
        // Whoever watches a run is in no region.
        let in_region = |region: &str| {
            deployment.with(|it| it.region == region && !matches!(it.kind, Kind::Receiver | Kind::Operator))
        };
        let mut all = Machines::new();
        for word in &self.0 {
            let machines = match word.as_str() {
                "leader" => [roles.leader].into(),
                "follower" => roles.follower.into_iter().collect(),
                "minority" => {
                    let followers = voters.iter().copied().filter(|voter| *voter != roles.leader);
                    [roles.leader].into_iter().chain(followers).take((voters.len() - 1) / 2).collect()
                }
                "brokers" => deployment.of_kind(Kind::Broker),
                "leader-region" => in_region(&deployment.machines[roles.leader].region),
                "connector" => [roles.connector].into(),
                "connectors" => deployment.of_kind(Kind::Connector),
                "laptop" => [roles.laptop].into(),
                "laptops" => deployment.of_kind(Kind::Laptop),
                "others" => deployment.with(|_| true),
                name => {
                    let named = deployment.with(|machine| machine.name == name && machine.kind != Kind::Operator);
                    if named.is_empty() { in_region(name) } else { named }
                }
            };
            if machines.is_empty() {
                return Err(word.clone());
            }
            all.extend(machines);
        }
        Ok(all)
    }
}

impl<'de> Deserialize<'de> for Target {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Words;
        impl<'de> Visitor<'de> for Words {
            type Value = Target;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a machine, a region, a role such as `leader`, or a list of them")
            }

            fn visit_str<E>(self, word: &str) -> Result<Target, E> {
                Ok(Target::of(word))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Target, A::Error> {
                let words: Vec<String> =
                    std::iter::from_fn(|| list.next_element().transpose()).collect::<Result<_, _>>()?;
                if words.is_empty() { Err(serde::de::Error::invalid_length(0, &self)) } else { Ok(Target(words)) }
            }
        }
        deserializer.deserialize_any(Words)
    }
}
