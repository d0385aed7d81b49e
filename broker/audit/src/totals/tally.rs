//! What each kind of audit record adds to the totals.

use std::collections::BTreeMap;

use selvedge_api::activity::Mark;
use selvedge_api::review::{LastUse, StatusChange};

use super::{Counts, DAY_MS, SLOT_MS};
use crate::query::is_failure;
use crate::{About, AdminChange, Record, SessionClose, Setup};

/// The subject under which everything is counted.
pub const CLUSTER: &str = "cluster";

/// The subject of an application, by ID.
pub fn application_id(id: impl std::fmt::Display) -> String {
    format!("application/{id}")
}

/// The subject of an application by name: in requests, and in the totals and denials of earlier releases.
pub fn application(name: &str) -> String {
    format!("Segment/{}", name.to_lowercase())
}

/// Additions to the totals that are not stored yet.
#[derive(Default)]
pub struct Tally {
    /// By start of the slot, and subject.
    pub(super) counts: BTreeMap<(u64, String), Counts>,
    /// Bytes, by start of the day, and subject.
    pub(super) traffic: BTreeMap<(u64, String), u64>,
    /// By the two parts of their keys in the store.
    pub(super) uses: BTreeMap<(String, String), LastUse>,
    /// The time of the last sign-in, by principal.
    pub(super) sign_ins: BTreeMap<String, u64>,
    pub(super) changes: Vec<StatusChange>,
    /// Found only by the name, so that a review can find its user.
    pub(super) former_names: Vec<StatusChange>,
    /// Changes and incidents.
    pub marks: Vec<Mark>,
}

impl Tally {
    /// Counts something for the cluster, a principal, an application's subject and a connector's ID. The last two may be empty.
    pub fn count(&mut self, at_ms: u64, [principal, application, connector]: [&str; 3], counts: &Counts) {
        let subjects =
            [CLUSTER.to_owned(), principal.to_owned(), application.to_owned(), format!("connector/{connector}")];
        for subject in subjects.into_iter().filter(|subject| !subject.is_empty() && !subject.ends_with('/')) {
            self.counts.entry((at_ms - at_ms % SLOT_MS, subject)).or_default().add(counts);
        }
    }

    /// Adds a record as the journal has it, unless it is unreadable. Returns true if it reports lost records.
    pub(super) fn add_stored(&mut self, at_ms: u64, body: &[u8]) -> bool {
        // The two most common kinds are parsed directly: for a `Record`, serde first copies every field into a tree.
        // The kind follows `schema_version`.
        let kind = body.split(|byte| *byte == b',').nth(1).unwrap_or_default();
        if kind == br#""kind":"session.open""#
            && let Ok(about) = serde_json::from_slice::<About>(body)
        {
            self.opened(at_ms, &about);
        } else if kind == br#""kind":"session.close""#
            && let Ok(close) = serde_json::from_slice::<SessionClose>(body)
        {
            self.closed(at_ms, &close);
        } else if let Ok(record) = serde_json::from_slice::<Record>(body) {
            self.add(at_ms, &record);
            return matches!(&record, Record::JournalGap(gap) if gap.lost > 0);
        }
        false
    }

    pub(super) fn add(&mut self, at_ms: u64, record: &Record) {
        let none = Counts::default();
        match record {
            Record::SessionOpen(open) => self.opened(at_ms, &open.about),
            Record::SessionMove(moved) if moved.reason != crate::SessionMove::CONNECTOR_FAILED => {
                self.used(at_ms, &moved.decision.about, "open")
            }
            // The record of the broker that it has left may be later than that of its end.
            Record::SessionTraffic(traffic) if !traffic.left => self.used(at_ms, &traffic.about, "open"),
            Record::SessionLost(lost) => lost.about.iter().for_each(|about| self.used(at_ms, about, "lost")),
            Record::SessionClose(close) => self.closed(at_ms, close),
            Record::SessionDenied(denied) => {
                let failures = u64::from(is_failure(&denied.reason));
                let counts = Counts { denials: 1 - failures, failures, ..none };
                let subject = match denied.segment.as_str() {
                    "" => application(&denied.segment_name),
                    id => application_id(id),
                };
                self.count(at_ms, [&denied.party.principal, &subject, ""], &counts);
            }
            // The second record of a series repeats the attempt of the first.
            Record::SessionDenials(series) => {
                let denials = series.count.saturating_sub(1).max(1);
                self.count(at_ms, [&series.party.principal, "", ""], &Counts { denials, ..none });
            }
            Record::AdminChange(change) if change.outcome == "done" && !change.unchanged => {
                self.changed(change.recovered.as_ref().map_or(at_ms, |it| it.made_ms), change);
            }
            Record::JournalGap(gap) => {
                let text = "A broker could not write audit records".to_owned();
                self.marks.push(Mark { at_ms: gap.since_ms, incident: true, text, about: Vec::new() });
            }
            _ => {}
        }
    }

    fn opened(&mut self, at_ms: u64, about: &About) {
        self.count_session(at_ms, about, &Counts { sessions: 1, ..Counts::default() });
    }

    fn closed(&mut self, at_ms: u64, close: &SessionClose) {
        let Some(about) = &close.about else { return };
        let has_failed = is_failure(&close.why);
        if has_failed {
            self.count_session(at_ms, about, &Counts { failures: 1, ..Counts::default() });
        }
        let Setup { decide_us, connector_us, client_us, answer_us } = close.setup;
        if !has_failed && connector_us.or(answer_us).is_some() {
            let took_us = [decide_us, connector_us, client_us, answer_us].into_iter().flatten().sum();
            self.count_session(about.started_ms, about, &Counts::of_setup(took_us));
        }
        let bytes = close.up_bytes.saturating_add(close.down_bytes);
        if bytes > 0 {
            for subject in [about.party.principal.clone(), application_id(&about.segment)] {
                let sum = self.traffic.entry((at_ms - at_ms % DAY_MS, subject)).or_default();
                *sum = sum.saturating_add(bytes);
            }
        }
        // On a spare hop, the first bytes are sent before the connector answers.
        let may_have_arrived = close.up_bytes > 0 && matches!(close.why.as_str(), "unavailable" | "dial_timeout");
        if !has_failed || close.down_bytes > 0 || may_have_arrived {
            self.used(at_ms, about, &close.why);
        }
    }

    fn count_session(&mut self, at_ms: u64, about: &About, counts: &Counts) {
        self.count(at_ms, [&about.party.principal, &application_id(&about.segment), &about.connector], counts);
    }

    fn used(&mut self, at_ms: u64, about: &About, end: &str) {
        let (principal, subject) = (&about.party.principal, application_id(&about.segment));
        for key in [
            (principal.clone(), format!("{subject}/{}", about.segment_name.to_lowercase())),
            (subject, principal.clone()),
            // For requests about a name that no application has any more.
            (application(&about.segment_name), principal.clone()),
        ] {
            let last = self.uses.entry(key).or_default();
            if at_ms >= last.at_ms {
                *last = LastUse { at_ms, end: end.to_owned() };
            }
        }
    }

    fn changed(&mut self, at_ms: u64, record: &AdminChange) {
        let AdminChange { actor_name, changes, target, .. } = record;
        if record.action == "login" {
            let last_ms = self.sign_ins.entry(record.actor.clone()).or_default();
            *last_ms = at_ms.max(*last_ms);
        }
        // Only the kinds of configuration objects begin with a capital letter.
        let is_listed =
            |kind: &str| kind.starts_with(char::is_uppercase) || (record.action == "apply" && kind != "cluster");
        let objects: Vec<_> = changes.iter().filter(|it| is_listed(&it.kind)).collect();
        if let [first, others @ ..] = &objects[..]
            && record.part.is_none_or(|part| part == 1)
        {
            let more = if others.is_empty() { "" } else { " and other objects" };
            let text = format!("{actor_name} {} {} {}{more}", first.change, first.kind, first.name);
            let names = objects.iter().map(|it| format!("{}/{}", it.kind, it.name.to_lowercase()));
            let ids = objects.iter().filter(|it| it.kind == "Segment").map(|it| application_id(&it.id));
            let about = names.chain(ids).collect();
            self.marks.push(Mark { at_ms, incident: false, text, about });
        }
        if !target.starts_with("user/") {
            return;
        }
        let user = changes.iter().find(|it| it.kind == "user" && !it.continued);
        if record.part.is_some() && user.is_none() {
            return;
        }
        let status = |name: &str, change: &str| StatusChange {
            at_ms,
            user: target.clone(),
            name: name.to_owned(),
            change: change.to_owned(),
            actor: record.actor.split('/').take(1).collect(),
            actor_name: actor_name.clone(),
        };
        // Directories often rename a user whom they disable.
        let former_name = user.filter(|it| it.change == "changed").and_then(|it| it.old.get("user_name")?.as_str());
        self.former_names.extend(former_name.map(|name| status(name, "renamed")));
        let change = match record.action.as_str() {
            // A late record calls every change to a disabled user so.
            "user.disable"
                if record.recovered.is_some()
                    && record.actor.starts_with("directory/")
                    && user.and_then(|it| it.active()) != Some(false) =>
            {
                return;
            }
            "user.disable" | "user.expire" => "disabled",
            "user.end_date" if user.is_some_and(|it| it.old.contains_key("expired")) => "enabled",
            "user.delete" => "deleted",
            "user.enable" => "enabled",
            _ if user.is_some_and(|it| it.active() == Some(true) && !it.old.is_empty()) => "enabled",
            _ => return,
        };
        let name = user.map_or(target, |it| &it.name).clone();
        // A sync enables every user that it creates, which would crowd all other marks out of the charts.
        if change != "enabled" || !record.actor.starts_with("directory/") {
            let text = format!("{actor_name} {change} {name}");
            self.marks.push(Mark { at_ms, incident: false, text, about: vec![target.clone()] });
        }
        self.changes.push(status(&name, change));
    }
}
