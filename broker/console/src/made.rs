//! The credentials that a user created as an administrator, for that user's page.

use selvedge_api::access::MadeList;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;

use crate::frame::{count, link};
use crate::visitor::Visitor;

const INVITATIONS_COUNTED: usize = 1_000;

/// A failure is a line too, because the page must stay available for disabling the user.
pub(super) async fn lines(visitor: &Visitor, user: &str) -> Vec<String> {
    if !visitor.may(Permission::ListKeys) {
        return Vec::new();
    }
    let path = link("/api/v1/made", &[("maker", user), ("invitations_max", &INVITATIONS_COUNTED.to_string())]);
    describe(visitor.ask.own(&path).await)
}

fn describe(answer: Result<MadeList, Refused>) -> Vec<String> {
    let all = match answer {
        Ok(list) => list.credentials,
        Err(refused) => return vec![format!("The credentials cannot be listed: {}", refused.why)],
    };
    // An import creates thousands of invitations, which must not hide the tokens.
    let (invitations, others): (Vec<_>, Vec<_>) = all.iter().partition(|one| one.kind == "invitation");
    let mut lines: Vec<String> = others.iter().map(|one| format!("{} ({})", one.name, one.kind)).collect();
    let at_least = if invitations.len() < INVITATIONS_COUNTED { "" } else { "At least " };
    lines.extend((!invitations.is_empty()).then(|| format!("{at_least}{}", count(invitations.len(), "invitation"))));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_does_not_look_like_an_empty_list() {
        let refused = Refused { status: axum::http::StatusCode::BAD_GATEWAY, why: "timed out".to_owned() };
        assert_eq!(describe(Err(refused)), ["The credentials cannot be listed: timed out"]);
    }
}
