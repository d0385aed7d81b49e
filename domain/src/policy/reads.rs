//! Finds what a policy reads of a request.

use std::collections::BTreeSet;

use cedar_policy::pst::Expr;

use super::clock::is_zone;
use super::entity::ActionKind;
use super::expression::Expression as _;
use super::tree::Tree;

const LOCAL_CLOCKS: [&str; 2] = ["clock", "local"];

/// Which time-dependent values a policy reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Times {
    /// Reads the hour or the weekday.
    pub hour: bool,
    /// Reads the time itself.
    pub now: bool,
    /// Reads the age of the login.
    pub auth_age: bool,
    /// Reads the age of an approval, or whether there is one.
    pub approval_age: bool,
    /// Every integer in the policy, because ages are compared with these.
    pub numbers: Vec<i64>,
}

impl Times {
    /// Finds the time-dependent values that a policy reads.
    pub fn read_by(policy: &Tree) -> Self {
        let mut times = Self::default();
        policy.clauses.iter().for_each(|clause| times.scan(&clause.body));
        times
    }

    fn scan(&mut self, expression: &Expr) {
        if let Some(path) = expression.context_path() {
            self.read(&path);
        } else if let Some(path) = expression.tested_path() {
            // The presence of other attributes does not change with time.
            self.approval_age |= path == ["approval_age"];
        } else {
            self.numbers.extend(expression.as_integer());
            expression.operands().into_iter().for_each(|operand| self.scan(operand));
        }
    }

    fn read(&mut self, path: &[&str]) {
        match path {
            [] => (self.hour, self.now, self.auth_age, self.approval_age) = (true, true, true, true),
            ["clock", "hour" | "weekday", ..] => self.hour = true,
            ["clock", "now", ..] => self.now = true,
            ["clock", ..] => (self.hour, self.now) = (true, true),
            ["auth_age", ..] => self.auth_age = true,
            ["approval_age", ..] => self.approval_age = true,
            _ => {}
        }
    }
}

/// Tags that a policy reads, and what else is prepared only if one does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tags {
    /// Names of time zones.
    pub zones: BTreeSet<String>,
    /// Attributes of the principal.
    pub attributes: BTreeSet<String>,
    /// True if a policy may read `clock.now`, which takes longer to prepare than everything else in the context.
    pub now: bool,
    /// True if a policy may ask for an approval.
    pub approvals: bool,
    /// Authentication methods that can grant access.
    pub methods: BTreeSet<String>,
    /// Levels of logins that can grant access.
    pub levels: BTreeSet<String>,
}

impl Tags {
    /// Adds the tags of other policies.
    pub fn extend(&mut self, other: &Self) {
        self.zones.extend(other.zones.iter().cloned());
        self.attributes.extend(other.attributes.iter().cloned());
        self.methods.extend(other.methods.iter().cloned());
        self.levels.extend(other.levels.iter().cloned());
        self.now |= other.now;
        self.approvals |= other.approvals;
    }

    /// Finds the tags that an expression reads.
    pub fn scan(&mut self, expression: &Expr) {
        for (owner, name) in expression.nodes().filter_map(Expr::as_tag) {
            let tags = if owner.is_context(&LOCAL_CLOCKS) { &mut self.zones } else { &mut self.attributes };
            tags.extend(name.as_text().map(str::to_owned));
        }
    }
}

/// Finds a tag whose value would never be known: one that is not named by a literal, or a time zone that does not exist.
pub(super) fn unknown_tag(policy: &Tree) -> Option<String> {
    policy.nodes().filter_map(Expr::as_tag).find_map(|(owner, name)| match name.as_text() {
        None => Some("`hasTag` and `getTag` need a name in quotes".to_owned()),
        Some(name) if owner.is_context(&LOCAL_CLOCKS) && !is_zone(name) => {
            Some(format!("`{name}` is not a time zone: use a name such as `Europe/Berlin`"))
        }
        Some(_) => None,
    })
}

/// Names of the posture profiles that an expression asks for.
pub(crate) fn profiles_in(expression: &Expr, names: &mut BTreeSet<String>) {
    asked_of("posture", expression, names);
}

/// The texts that an expression looks for in a set of the context.
pub(super) fn asked_of(set: &str, expression: &Expr, names: &mut BTreeSet<String>) {
    let asked = match expression.as_containment() {
        Some((left, right)) if left.is_context(&[set]) => right,
        Some((left, right)) if right.is_context(&[set]) && set != "posture" => left,
        _ => return expression.operands().into_iter().for_each(|operand| asked_of(set, operand, names)),
    };
    names.extend(asked.nodes().filter_map(Expr::as_text).map(str::to_owned));
}

/// Returns true if a policy names the action `assume`, or reads the account.
pub(super) fn is_about_accounts(policy: &Tree) -> bool {
    policy.names_action(ActionKind::Assume) || policy.nodes().any(reads_account)
}

/// Returns true for `context.account` and `context has account`.
pub(super) fn reads_account(expression: &Expr) -> bool {
    expression.context_path().or_else(|| expression.tested_path()).is_some_and(|path| path == ["account"])
}

/// Returns true if an expression reads an attribute `name`.
pub(super) fn reads_name(expression: &Expr) -> bool {
    expression.nodes().any(|node| node.attribute_names().contains(&"name"))
}
