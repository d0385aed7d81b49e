//! Mails access requests to those who can answer them, and the answers to their users.
//!
//! The leader sends them, whichever broker took the request.

use std::collections::BTreeSet;

use selvedge_broker_audit::chat::without_links;
use selvedge_domain::rows::{AccessRequest, Answer, Channel, Delegation, Group, Segment, User};
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_domain::words::span;
use selvedge_domain::{Id, State};

use super::{Address, Link, Message, address_of, console_url, has_mail, is_leader, mail};
use crate::JobsContext;

/// Owners who get a mail about one request.
const APPROVERS_MAX: usize = 50;
/// The state may change thousands of times a second.
const CHANGES_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

pub(super) async fn run(context: &JobsContext) {
    let mut states = context.cluster.subscribe();
    let mut seen = context.cluster.state().snapshot_of(Table::AccessRequest);
    let started = tokio::time::Instant::now();
    while states.changed().await.is_ok() {
        let state = context.cluster.state();
        let before = std::mem::replace(&mut seen, state.snapshot_of(Table::AccessRequest));
        if !before.is_same(&seen) && has_mail(&state) && is_leader(context) {
            // A broker applies the end of its log again when it starts.
            let since_ms = context.cluster.now_ms().saturating_sub(started.elapsed().as_millis() as u64);
            let url = format!("{}/requests", console_url(context));
            // Reads every member of the owners' groups.
            match tokio::task::spawn_blocking(move || mails(&before, &state, since_ms, &url)).await {
                Ok(mails) => {
                    if let Err(error) = mail(context, mails) {
                        tracing::warn!(%error, "cannot queue mail about access requests");
                    }
                }
                Err(error) => tracing::error!(%error, "cannot write mail about access requests"),
            }
        }
        tokio::time::sleep(CHANGES_PAUSE).await;
    }
}

fn mails(before: &TableSnapshot, state: &State, since_ms: u64, url: &str) -> Vec<(Address, Message)> {
    let now = state.snapshot_of(Table::AccessRequest);
    let replaced: Vec<AccessRequest> = before.rows_not_in(&now);
    // Otherwise a user could flood the owners by asking again.
    let is_repeated = |new: &AccessRequest| {
        replaced.iter().any(|old| {
            (old.user, old.segment, old.host(), old.answer) == (new.user, new.segment, new.host(), new.answer)
                && (old.id == new.id || state.by_id::<AccessRequest>(old.id()).is_none())
        })
    };
    let mut mails = Vec::new();
    for request in now.rows_not_in::<AccessRequest>(before) {
        if request.asked_ms.max(request.answered_ms) >= since_ms
            && let Some((to, message)) = announcement(state, &request, url)
            && !is_repeated(&request)
        {
            mails.extend(to.into_iter().map(|address| (address, message.clone())));
        }
    }
    mails
}

fn announcement(state: &State, request: &AccessRequest, url: &str) -> Option<(Vec<Address>, Message)> {
    let user = state.by_id::<User>(request.user?).filter(User::is_enabled)?;
    let AccessRequest { target, answered_by, .. } = request;
    let title = match request.answer() {
        Answer::Open => format!("{} requests access to {target} for {}", user.user_name, span(request.life_ms)),
        Answer::Approved => {
            let life_ms = request.until_ms.saturating_sub(request.answered_ms);
            format!("{answered_by} approved your access to {target} for {}", span(life_ms))
        }
        Answer::Refused => format!("{answered_by} denied your request for access to {target}"),
        Answer::Ended => return None,
    };
    let (to, reason, label) = match request.answer() {
        Answer::Open => {
            let segment = state.by_id(request.segment?)?;
            let mut to = BTreeSet::from_iter(recipients(state, &segment, user.id));
            to.extend(leads(state, &segment).iter().filter(|lead| lead.id != user.id).filter_map(address_of));
            (Vec::from_iter(to), &request.reason, "Approve or deny")
        }
        _ => (vec![address_of(&user)?], &request.comment, "Your requests"),
    };
    let mut lines = vec![format!("{}.", without_links(&title))];
    lines.extend((!reason.trim().is_empty()).then(|| format!("Reason: {}", without_links(reason))));
    Some((to, Message { title, lines, link: Some(Link { label, url: url.to_owned() }), ..Message::default() }))
}

/// The application's team leads, if they can answer.
fn leads(state: &State, segment: &Segment) -> Vec<User> {
    let delegations = state.rows::<Delegation>().filter(|it| segment.groups.contains(&it.segment_group));
    let named = delegations.flat_map(|it| it.leads).filter_map(|lead| lead.id);
    let users = named.flat_map(|id| match state.by_id::<Group>(id) {
        Some(group) if !group.disabled => state.members_of(&group),
        _ => Vec::from_iter(state.by_id::<User>(id)),
    });
    let leads = Vec::from_iter(users.filter(User::is_enabled).take(APPROVERS_MAX));
    // It is the same for each of them.
    if leads.first().is_some_and(|lead| state.answered_as_lead(lead)(segment)) { leads } else { Vec::new() }
}

/// The application's other owners, or the mail channel's own recipients if none of them has an address.
pub(super) fn recipients(state: &State, segment: &Segment, requester: Option<Id>) -> Vec<Address> {
    let groups = segment.owners.iter().filter_map(|owner| state.owner(owner)).filter(|group| !group.disabled);
    let owners = groups.flat_map(|group| state.members_of(&group));
    let others = owners.filter(|owner| owner.is_enabled() && owner.id != requester);
    let mut addresses: BTreeSet<Address> = others.filter_map(|owner| address_of(&owner)).take(APPROVERS_MAX).collect();
    if addresses.is_empty() {
        let fallback = state.rows::<Channel>().flat_map(|row| row.spec.to);
        addresses.extend(fallback.filter_map(|address| address.parse::<Address>().ok()));
    }
    addresses.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use selvedge_domain::command::{AnswerAccess, RequestAccess};
    use selvedge_domain::testing::{Replica, apply, group_objects, objects, segment};
    use selvedge_domain::{Actor, Body};

    use super::*;

    fn sent(replica: &mut Replica, actor: Actor, body: Body) -> Vec<String> {
        let before = replica.state.snapshot_of(Table::AccessRequest);
        replica.now_ms += 1;
        replica.done(actor, body);
        assert!(mails(&before, &replica.state, u64::MAX, "").is_empty(), "nothing from before the start");
        let mails = mails(&before, &replica.state, 0, "");
        mails.iter().map(|(to, message)| format!("{to}: {}", message.lines.join(" "))).collect()
    }

    #[test]
    fn a_request_is_mailed_once_however_often_it_is_repeated_and_its_user_gets_the_answer() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        let user = replica.user("ann@a.test");
        replica.done(owner.clone(), apply(group_objects()));
        replica.done(owner.clone(), apply(objects("{kind: Channel, name: mail, type: mail, to: [ops@a.test]}")));
        let segment = replica.done(owner.clone(), apply(vec![segment("crm", "crm.internal", "443")]))[0];
        let ask = |hours: u64| {
            let target = "crm.internal:443".to_owned();
            let reason = "https://b.test".to_owned();
            Body::RequestAccess(RequestAccess { user, segment, target, reason, life_ms: hours * 3_600_000 })
        };
        let asked = ["ops@a.test: ann@a.test requests access to crm.internal:443 for 1 h. Reason: https: //b.test"];
        assert_eq!(sent(&mut replica, Actor::BROKER, ask(1)), asked);
        for hours in [1, 2] {
            assert!(sent(&mut replica, Actor::BROKER, ask(hours)).is_empty());
        }
        let request = replica.state.rows::<AccessRequest>().next().unwrap().id();
        let denied = sent(&mut replica, owner, Body::AnswerAccess(AnswerAccess { request, ..AnswerAccess::default() }));
        assert!(denied[0].starts_with("ann@a.test: ") && denied[0].contains("denied your request"), "{denied:?}");
        assert_eq!(sent(&mut replica, Actor::BROKER, ask(1)), asked);
    }
}
