use std::collections::BTreeMap;

use cedar_policy::{ActionConstraint, Policy, PolicyId, PolicySet, ValidationMode, ValidationWarning};

use super::nesting::{BRACKETS_DEPTH_MAX, OPERATORS_MAX, is_shallow};
use super::reads::{is_about_accounts, unknown_tag};
use super::schema::{DEREFERENCES_MAX, TALK_VALIDATOR, VALIDATOR};
use super::short;
use super::talk::TALK;
use super::template::{REFERENCED_KINDS, each_entity};
use super::tree::Tree;
use crate::command::{CompiledPolicy, PolicyReference};
use crate::limits::POLICY_BYTES_MAX;
use crate::spec;

/// Why a policy was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Too long.
    #[error("policy `{name}` has {bytes} bytes, more than the limit of {POLICY_BYTES_MAX}")]
    TooLong {
        /// The policy.
        name: String,
        /// Its length.
        bytes: usize,
    },
    /// Not valid Cedar.
    #[error("policy `{name}` is not valid Cedar: {message}")]
    Syntax {
        /// The policy.
        name: String,
        /// The parser's message.
        message: String,
    },
    /// No policy, several, or a template.
    #[error("policy `{name}` must be exactly one `permit` or `forbid` without slots, found {found}")]
    NotOne {
        /// The policy.
        name: String,
        /// What was found.
        found: String,
    },
    /// It does not fit the schema.
    #[error("policy `{name}` does not match the schema: {message}")]
    Invalid {
        /// The policy.
        name: String,
        /// The validator's message.
        message: String,
    },
    /// Refers to an entity of a kind that has no name.
    #[error(
        "policy `{name}` refers to {kind}::\"{id}\": only `User`, `Group`, `Workload`, `Segment`, `SegmentGroup` \
         and `Software` can be referred to by name"
    )]
    Entity {
        /// The policy.
        name: String,
        /// The entity's type.
        kind: String,
        /// The entity's ID.
        id: String,
    },
    /// The short form has a mistake.
    #[error("policy `{name}`: {message}")]
    Short {
        /// The policy.
        name: String,
        /// What is wrong.
        message: String,
    },
    /// Nested too deeply.
    #[error(
        "policy `{name}` is nested too deeply (at most {BRACKETS_DEPTH_MAX} open brackets, {OPERATORS_MAX} operators, \
         chains of about 50): split it, or use sets instead of chains of `||`"
    )]
    TooDeep {
        /// The policy.
        name: String,
    },
}

/// Translates the short form of a policy, if it is written in that.
///
/// **Errors** [`Error::Short`].
pub fn expand(policy: &mut spec::Policy) -> Result<(), Error> {
    let wrong = |message: String| Error::Short { name: policy.name.clone(), message };
    let cedar = match (&policy.allow, &policy.deny) {
        (Some(rule), None) => short::cedar(rule, true).map_err(wrong)?,
        (None, Some(rule)) => short::cedar(rule, false).map_err(wrong)?,
        (None, None) if policy.cedar.trim().is_empty() => return Err(wrong("write `allow`, `deny` or `cedar`".into())),
        (None, None) => return Ok(()),
        (Some(_), Some(_)) => return Err(wrong("write either `allow` or `deny`, in two policies if necessary".into())),
    };
    // What `get` prints has both.
    let is_same = |text: &str| text.split_whitespace().eq(cedar.split_whitespace());
    if !policy.cedar.trim().is_empty() && !is_same(&policy.cedar) {
        return Err(wrong(
            "`cedar` differs from `allow` or `deny`: write only one of them; if you edited the rule, delete `cedar`"
                .into(),
        ));
    }
    policy.cedar = cedar;
    Ok(())
}

/// Compiles a policy: one Cedar policy that fits the schema, with numbered references instead of names.
///
/// **Errors** [`Error`], with messages for the author of the policy.
pub fn compile(policy: &spec::Policy) -> Result<CompiledPolicy, Error> {
    let name = || policy.name.clone();
    if policy.cedar.len() > POLICY_BYTES_MAX {
        return Err(Error::TooLong { name: name(), bytes: policy.cedar.len() });
    }
    if !is_shallow(&policy.cedar) {
        return Err(Error::TooDeep { name: name() });
    }
    let parsed = parse(policy)?;
    validate(&policy.name, &parsed)?;

    let too_deep = || Error::TooDeep { name: name() };
    let mut template = parsed.to_json().map_err(|error| Error::Syntax { name: name(), message: error.to_string() })?;
    let mut numbers: BTreeMap<(String, String), usize> = BTreeMap::new();
    let mut references = Vec::new();
    each_entity(&mut template, too_deep, |kind, id| {
        if kind == "Action" {
            return Ok(());
        }
        if !REFERENCED_KINDS.contains(&kind) {
            return Err(Error::Entity { name: name(), kind: kind.to_owned(), id: id.clone() });
        }
        let number = *numbers.entry((kind.to_owned(), id.clone())).or_insert_with(|| {
            references.push(PolicyReference { kind: kind.to_owned(), name: id.clone() });
            references.len() - 1
        });
        *id = format!("${number}");
        Ok(())
    })?;
    let template = template.to_string();
    // Every broker will parse this, so a policy that cannot be parsed again is rejected here.
    let back = serde_json::from_str(&template).map_err(|_| too_deep())?;
    let back =
        Policy::from_json(None, back).map_err(|error| Error::Syntax { name: name(), message: error.to_string() })?;
    // A name that was not replaced would match nothing, which would disable a `forbid`.
    let unbound = back
        .entity_literals()
        .into_iter()
        .find(|uid| uid.type_name().to_string() != "Action" && !uid.id().unescaped().starts_with('$'));
    if let Some(uid) = unbound {
        let (kind, id) = (uid.type_name().to_string(), uid.id().unescaped().to_string());
        return Err(Error::Entity { name: name(), kind, id });
    }
    let tree = Tree::of(back).map_err(|error| Error::Invalid { name: name(), message: error.to_string() })?;
    if let Some(message) = unknown_tag(&tree) {
        return Err(Error::Invalid { name: name(), message });
    }
    if !tree.forbids() && is_about_accounts(&tree) && policy.allow.is_none() {
        return Err(Error::Short {
            name: name(),
            message: "accounts can only be allowed by `allow` with `accounts`".into(),
        });
    }
    Ok(CompiledPolicy { template, references })
}

fn parse(policy: &spec::Policy) -> Result<Policy, Error> {
    let set: PolicySet = policy.cedar.parse().map_err(|errors: cedar_policy::ParseErrors| Error::Syntax {
        name: policy.name.clone(),
        message: joined(errors.iter().map(ToString::to_string)),
    })?;
    let not_one = |found: String| Error::NotOne { name: policy.name.clone(), found };
    if set.num_of_templates() > 0 {
        return Err(not_one("a template".into()));
    }
    let mut policies = set.policies();
    match (policies.next(), set.num_of_policies()) {
        (Some(one), 1) => Ok(one.new_id(PolicyId::new(&policy.name))),
        (_, count) => Err(not_one(format!("{count} policies"))),
    }
}

fn validate(name: &str, policy: &Policy) -> Result<(), Error> {
    // The error already names the policy.
    let prefix = format!("for policy `{name}`, ");
    let invalid = |message: String| Error::Invalid { name: name.to_owned(), message: message.replace(&prefix, "") };
    let set = PolicySet::from_policies([policy.clone()]).map_err(|error| invalid(error.to_string()))?;
    let is_talk = policy.action_constraint() == ActionConstraint::Eq(TALK.clone());
    let is_for_agents = |uid: &cedar_policy::EntityUid| *uid == *TALK || uid.type_name().basename() == "Software";
    if !is_talk && policy.entity_literals().iter().any(is_for_agents) {
        return Err(invalid("a microsegmentation policy must have `action == Action::\"talk\"` in its scope".into()));
    }
    let validator = if is_talk { &TALK_VALIDATOR } else { &VALIDATOR };
    let result = validator.validate_with_level(&set, ValidationMode::Strict, DEREFERENCES_MAX);
    let errors: Vec<String> = result.validation_errors().map(ToString::to_string).collect();
    if !errors.is_empty() {
        return Err(invalid(joined(errors.into_iter())));
    }
    // Names come from directories, with dashes and in any script. Hidden characters, or a policy that can never apply,
    // are errors.
    let refused = result.validation_warnings().filter(|warning| {
        use ValidationWarning::{ConfusableIdentifier, MixedScriptIdentifier, MixedScriptString};
        !matches!(warning, MixedScriptString(_) | MixedScriptIdentifier(_) | ConfusableIdentifier(_))
    });
    let warnings: Vec<String> = refused.map(ToString::to_string).collect();
    if warnings.is_empty() { Ok(()) } else { Err(invalid(joined(warnings.into_iter()))) }
}

fn joined(messages: impl Iterator<Item = String>) -> String {
    let mut messages: Vec<String> = messages.collect();
    messages.sort();
    messages.dedup();
    messages.join("; ")
}
