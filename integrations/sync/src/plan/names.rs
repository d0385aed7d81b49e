//! Assigns unique names, although a source may repeat, swap and reuse them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use unicode_normalization::UnicodeNormalization as _;

/// Longest name that the cluster accepts.
const CHARS_MAX: usize = 2 * selvedge_types::limits::NAME_CHARS_MAX;

/// The name that a user or group has, and the one that it should have.
pub(super) struct Claim<'a> {
    pub current: Option<&'a str>,
    pub wanted: Option<String>,
    /// True for a leaver or a deleted group, whose name may go to another.
    pub yields: bool,
    /// Its ID in the cluster, if it exists.
    pub id: Option<selvedge_domain::Id>,
}

#[derive(Debug, Default)]
pub(crate) struct Naming {
    /// The name after the run; none if the user or group cannot be created.
    pub name: Option<String>,
    /// A name to take first, because another needs the current one.
    pub aside: Option<String>,
    /// True if it gets the wanted name.
    pub is_granted: bool,
}

/// Returns a naming for each claim. A contested name stays with its holder, and goes to none of several equal newcomers,
/// because a policy may be waiting for it.
pub(super) fn assign(claims: &[Claim<'_>]) -> Vec<Naming> {
    let current: Vec<_> = claims.iter().map(|claim| claim.current.map(str::to_lowercase)).collect();
    let mut rivals: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (at, claim) in claims.iter().enumerate() {
        if let Some(wanted) = &claim.wanted {
            rivals.entry(wanted.to_lowercase()).or_default().push(at);
        }
    }
    let mut winners = BTreeMap::new();
    let mut granted = vec![false; claims.len()];
    for (name, mut rivals) in rivals {
        let rank = |at: usize| (claims[at].yields, Reverse(current[at].as_ref() == Some(&name)));
        rivals.sort_by_key(|&at| rank(at));
        if rivals.get(1).is_none_or(|&second| rank(second) != rank(rivals[0])) {
            granted[rivals[0]] = true;
            winners.insert(name, rivals[0]);
        }
    }
    // One that cannot move keeps its name, so the winner of that name cannot move either.
    let mut staying: Vec<_> = (0..claims.len()).filter(|&at| !granted[at]).collect();
    while let Some(at) = staying.pop() {
        if !claims[at].yields
            && let Some(winner) = current[at].as_ref().and_then(|name| winners.remove(name))
        {
            granted[winner] = false;
            staying.push(winner);
        }
    }
    let namings = claims.iter().enumerate().map(|(at, claim)| {
        let is_needed = current[at].as_ref().and_then(|name| winners.get(name)).is_some_and(|&winner| winner != at);
        let aside = claim
            .current
            .zip(claim.id)
            .filter(|_| is_needed)
            .map(|(name, id)| qualified(name, &format!("former {id}")));
        let name = if granted[at] { claim.wanted.as_deref() } else { aside.as_deref().or(claim.current) };
        let name = name.map(str::to_owned);
        Naming { name, aside, is_granted: granted[at] }
    });
    namings.collect()
}

/// The name as the cluster stores it (NFC).
pub(crate) fn composed(name: &str) -> String {
    if name.is_ascii() { name.to_owned() } else { name.nfc().collect() }
}

/// The composed name, if the cluster accepts it.
pub(super) fn valid(name: &str) -> Option<String> {
    let name = composed(name);
    let is_valid = !name.trim().is_empty() && name.chars().count() <= CHARS_MAX && !name.contains(char::is_control);
    is_valid.then_some(name)
}

/// `NAME (SUFFIX)`, made valid. A deny of `NAME` covers a group with this name if the suffix is its `externalId`.
pub(super) fn qualified(name: &str, suffix: &str) -> String {
    let part =
        |text: &str| -> String { text.chars().filter(|c| !c.is_control()).nfc().take(CHARS_MAX / 2 - 2).collect() };
    format!("{} ({})", part(name), part(suffix))
}
