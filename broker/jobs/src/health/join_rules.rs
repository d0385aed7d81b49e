//! Health findings about join rules.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_identity::oidc::issuer_keys;
use selvedge_domain::State as Applied;
use selvedge_domain::rows::JoinRule;

use crate::JobsContext;

/// Why a rule from before a restore admits nobody.
pub const VOID: &str = "it was invalidated when the cluster was restored";

/// Rules by which nobody can join.
pub(crate) fn findings(context: &JobsContext, state: &Applied) -> Vec<Finding> {
    let finding = |rule: JoinRule| {
        let (why, next) = match issuer_keys::failure(&context.providers, &rule.spec) {
            _ if rule.is_void(state) => (VOID.to_owned(), "check it, and apply it again"),
            Some(why) => (
                format!("this broker cannot get its issuer's keys: {why}"),
                "allow the brokers to reach the issuer, or add its public keys to the rule's `keys`",
            ),
            None => return None,
        };
        let name = &rule.spec.name;
        let message = format!("join rule `{name}` may refuse valid tokens: {why}");
        Some(Finding::new(FindingKind::JoinRuleFailing, Subject::Named(name), message, next))
    };
    state.rows().filter_map(finding).collect()
}
