//! A stored policy's conditions as a typed tree, for finding out how it uses the attribute `groups`.
//!
//! **Invariant:** a use that is not understood may concern any group, in either direction.

use serde_json::Value;

use super::cautious::folded;
use super::claims::is_groups;

/// What being in a group does to a policy's verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Polarity {
    Grants,
    Denies,
    Either,
}

/// One comparison with the attribute `groups`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GroupTest {
    pub polarity: Polarity,
    /// The name or ID that it looks for, folded; none if any may matter.
    pub value: Option<String>,
}

/// The comparisons with `groups` in a policy in Cedar's JSON form.
pub(crate) fn group_tests(template: &str) -> Vec<GroupTest> {
    // Most policies read no attribute, and are not parsed.
    if !template.contains("\"getTag\"") {
        return Vec::new();
    }
    let Ok(policy) = serde_json::from_str::<Value>(template) else {
        return vec![GroupTest { polarity: Polarity::Either, value: None }];
    };
    let mut tests = Vec::new();
    for clause in policy["conditions"].as_array().into_iter().flatten() {
        let denies = (policy["effect"] == "forbid") != (clause["kind"] == "unless");
        Expression::of(&clause["body"]).collect(if denies { Polarity::Denies } else { Polarity::Grants }, &mut tests);
    }
    tests
}

impl Polarity {
    fn negated(self) -> Self {
        match self {
            Self::Grants => Self::Denies,
            Self::Denies => Self::Grants,
            Self::Either => Self::Either,
        }
    }
}

enum Expression<'a> {
    Text(&'a str),
    Boolean(bool),
    /// The attribute `groups`, or one whose name is computed.
    Groups,
    Set(Vec<Self>),
    Not(Box<Self>),
    /// `&&` or `||`.
    Junction(Box<[Self; 2]>),
    Equal(Box<[Self; 2]>),
    /// The first operand contains the second, or all of it.
    Contains(Box<[Self; 2]>),
    Intersects(Box<[Self; 2]>),
    /// The condition, and both branches.
    If(Box<[Self; 3]>),
    /// Anything else, with its operands.
    Other(Vec<Self>),
}

impl<'a> Expression<'a> {
    fn of(json: &'a Value) -> Self {
        let Some((operator, operands)) = json.as_object().and_then(|fields| fields.iter().next()) else {
            return Self::Other(Vec::new());
        };
        let both = || Box::new(["left", "right"].map(|side| Self::of(&operands[side])));
        match (operator.as_str(), operands) {
            ("Value", Value::String(text)) => Self::Text(text),
            ("Value", Value::Bool(value)) => Self::Boolean(*value),
            ("Value", _) => Self::Other(Vec::new()),
            ("getTag", _) if operands["right"]["Value"].as_str().is_none_or(is_groups) => Self::Groups,
            ("Set", Value::Array(items)) => Self::Set(items.iter().map(Self::of).collect()),
            ("!", _) => Self::Not(Self::of(&operands["arg"]).into()),
            ("&&" | "||", _) => Self::Junction(both()),
            ("==", _) => Self::Equal(both()),
            ("!=", _) => Self::Not(Self::Equal(both()).into()),
            ("contains" | "containsAll", _) => Self::Contains(both()),
            ("containsAny", _) => Self::Intersects(both()),
            ("if-then-else", _) => Self::If(["if", "then", "else"].map(|part| Self::of(&operands[part])).into()),
            (_, Value::Array(items)) => Self::Other(items.iter().map(Self::of).collect()),
            (_, Value::Object(fields)) => Self::Other(fields.values().map(Self::of).collect()),
            _ => Self::Other(Vec::new()),
        }
    }

    /// `polarity` is what it does if this expression is true.
    fn collect(&self, polarity: Polarity, tests: &mut Vec<GroupTest>) {
        let mut unknown = |operands: &[Self]| operands.iter().for_each(|it| it.collect(Polarity::Either, tests));
        match self {
            Self::Text(_) | Self::Boolean(_) => {}
            Self::Groups => tests.push(GroupTest { polarity: Polarity::Either, value: None }),
            Self::Not(inner) => inner.collect(polarity.negated(), tests),
            Self::Junction(both) => both.iter().for_each(|it| it.collect(polarity, tests)),
            Self::If(parts) => {
                unknown(&parts[..1]);
                parts[1..].iter().for_each(|it| it.collect(polarity, tests));
            }
            Self::Equal(both) => match &**both {
                [Self::Boolean(value), other] | [other, Self::Boolean(value)] => {
                    other.collect(if *value { polarity } else { polarity.negated() }, tests);
                }
                // Any other group makes the sets differ, whichever side is listed.
                [Self::Groups, other] | [other, Self::Groups] => {
                    other.collect_values(polarity, tests);
                    tests.push(GroupTest { polarity: polarity.negated(), value: None });
                }
                both => unknown(both),
            },
            Self::Contains(both) => match &**both {
                [Self::Groups, other] => other.collect_values(polarity, tests),
                // True while the user is in no group but these.
                [other, Self::Groups] => {
                    other.collect_values(Polarity::Either, tests);
                    tests.push(GroupTest { polarity: polarity.negated(), value: None });
                }
                both => unknown(both),
            },
            Self::Intersects(both) => match &**both {
                [Self::Groups, other] | [other, Self::Groups] => other.collect_values(polarity, tests),
                both => unknown(both),
            },
            Self::Set(operands) | Self::Other(operands) => unknown(operands),
        }
    }

    /// The values of an operand that `groups` is compared with.
    fn collect_values(&self, polarity: Polarity, tests: &mut Vec<GroupTest>) {
        match self {
            Self::Text(text) => tests.push(GroupTest { polarity, value: Some(folded(text)) }),
            Self::Set(items) => items.iter().for_each(|item| item.collect_values(polarity, tests)),
            computed => {
                tests.push(GroupTest { polarity, value: None });
                computed.collect(Polarity::Either, tests);
            }
        }
    }
}
