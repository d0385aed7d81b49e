//! Mails gains and losses of access to the owners of applications that have `notify_owners`.

use std::collections::BTreeMap;

use selvedge_api::record::AccessChangeRecord;
use selvedge_broker_audit::chat::without_links;
use selvedge_domain::State;
use selvedge_domain::policy::effects::{Certainty, Direction};
use selvedge_domain::rows::Segment;

use super::access_requests::recipients;
use super::{Address, Message, has_mail, mail};
use crate::JobsContext;

/// Changes in one mail, and names in one change.
const LISTED_MAX: usize = 20;

/// Queues one mail for each application and owner.
pub(crate) fn tell_owners(context: &JobsContext, state: &State, records: &[AccessChangeRecord]) {
    let mails = mails(state, records);
    if !mails.is_empty()
        && has_mail(state)
        && let Err(error) = mail(context, mails)
    {
        tracing::warn!(%error, "cannot queue mail about changes of access");
    }
}

fn mails(state: &State, records: &[AccessChangeRecord]) -> Vec<(Address, Message)> {
    let mut by_application = BTreeMap::<_, Vec<_>>::new();
    for (id, record) in records.iter().filter_map(|it| Some((it.target_id?, it))) {
        by_application.entry(id).or_default().push(record);
    }
    let mut mails = Vec::new();
    for (id, records) in by_application {
        let Some(segment) = state.by_id::<Segment>(id).filter(|it| it.notify_owners) else { continue };
        let mut lines = Vec::from_iter(records.iter().take(LISTED_MAX).map(|it| without_links(&sentence(it))));
        lines.extend((records.len() > LISTED_MAX).then(|| "The audit log has further changes.".to_owned()));
        let message = Message { title: format!("Access to {} has changed", segment.name), lines, ..Message::default() };
        mails.extend(recipients(state, &segment, None).into_iter().map(|address| (address, message.clone())));
    }
    mails
}

fn sentence(record: &AccessChangeRecord) -> String {
    let names = Vec::from_iter(record.principals.iter().take(LISTED_MAX).map(|it| it.name.as_str()));
    let others = record.count.saturating_sub(names.len() as u64);
    let others = if others > 0 { format!(" and {others} more") } else { String::new() };
    let may = if record.certainty == Certainty::Possible { "may have " } else { "" };
    let verb = if record.direction == Direction::Gain { "gained" } else { "lost" };
    let why = match (record.cause.as_str(), record.actor_name.as_str()) {
        ("end_date", _) => "an end date passed".to_owned(),
        ("restore", _) => "the cluster was restored".to_owned(),
        ("directory", name) => format!("the directory {name} pushed a change"),
        (_, "") => "the configuration changed".to_owned(),
        (_, name) => format!("{name} made a change"),
    };
    format!("{}{others} {may}{verb} access to {}, because {why}.", names.join(", "), record.target)
}

#[cfg(test)]
mod tests {
    use selvedge_domain::testing::{Replica, apply, group_objects, objects};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_owners_of_applications_that_ask_for_it_are_told() {
        let mut replica = Replica::new();
        replica.user("olga@a.test");
        replica.done(replica.owner(), apply(group_objects()));
        replica.done(replica.owner(), apply(objects("{kind: Group, name: leads, users: [olga@a.test]}")));
        let records = [("crm", true), ("wiki", false)].map(|(name, notifies)| {
            let file = format!(
                "{{kind: Segment, name: {name}, hosts: [{name}.test], tcp: ['443'], connector_groups: [g], \
                 owners: [leads], notify_owners: {notifies}}}"
            );
            let id = replica.done(replica.owner(), apply(objects(&file)))[0];
            serde_json::from_value(json!({
                "direction": "gain", "target_kind": "application", "target": name, "target_id": id, "count": 3,
                "certainty": "always", "principals": [{ "id": "user/1-9", "name": "ann" }], "cause": "policy",
                "actor": "token/1-2", "actor_name": "ci", "position": id, "changed_ms": 1,
            }))
            .unwrap()
        });
        let sent =
            Vec::from_iter(mails(&replica.state, &records).iter().map(|(to, it)| format!("{to}: {}", it.lines[0])));
        assert_eq!(sent, ["olga@a.test: ann and 2 more gained access to crm, because ci made a change."]);
    }
}
