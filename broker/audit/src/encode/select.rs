//! Which records a receiver wants.

use selvedge_domain::spec::{Filter, Receiver};
use serde_json::Value;

use super::Error;
use crate::journal::KINDS;
use crate::query::application_in;

/// Kinds that are sent only to receivers that name them: they serve this cluster's own analyses.
const INTERNAL: [&str; 1] = ["decision.inputs"];
/// Kinds about someone who got what they asked for, and about someone who did not.
const ALLOWED: [&str; 8] = [
    "session.open",
    "session.move",
    "session.traffic",
    "session.close",
    "session.lost",
    "name.forwarded",
    "host.pinged",
    "flow.passed",
];
const DENIED: [&str; 5] = ["session.denied", "session.denials", "name.unknown", "edge.strangers", "flow.denied"];

/// A receiver's filter.
pub(super) struct Selection(Filter);

impl Selection {
    pub(super) fn new(receiver: &Receiver) -> Result<Self, Error> {
        let filter = receiver.filter.clone().unwrap_or_default();
        for verdict in &filter.verdicts {
            if !["allowed", "denied"].contains(&verdict.as_str()) {
                return Err(Error(format!("`filter.verdicts`: `{verdict}` must be `allowed` or `denied`")));
            }
        }
        for kind in &filter.kinds {
            check_kind("filter.kinds", kind)?;
        }
        let selection = Self(filter);
        if !KINDS.iter().any(|kind| selection.takes_kind(kind)) {
            return Err(Error("`filter`: no kind of record matches both `kinds` and `verdicts`".to_owned()));
        }
        Ok(selection)
    }

    /// Returns false if no record of this kind is wanted.
    pub(super) fn takes_kind(&self, kind: &str) -> bool {
        let Filter { kinds, verdicts, .. } = &self.0;
        let is_listed = if kinds.is_empty() {
            !INTERNAL.contains(&kind)
        } else {
            kinds.iter().any(|pattern| matches(pattern, kind))
        };
        is_listed && (verdicts.is_empty() || verdicts.iter().any(|verdict| is_verdict(verdict, kind)))
    }

    /// Returns true if every record is wanted that a receiver without a filter gets.
    pub(super) fn takes_all(&self) -> bool {
        // A filter that lists every kind of an earlier build stays complete.
        let is_optional = |kind: &str| {
            INTERNAL.contains(&kind)
                || matches!(kind, "seal" | "broker.overload" | "availability.change" | "access.change")
        };
        !self.reads_fields() && KINDS.iter().all(|kind| is_optional(kind) || self.takes_kind(kind))
    }

    /// Returns true if the choice depends on more than the kind.
    pub(super) fn reads_fields(&self) -> bool {
        !self.0.segments.is_empty()
    }

    /// Returns true if a record of a wanted kind is wanted.
    pub(super) fn takes(&self, record: &Value) -> bool {
        let segments = &self.0.segments;
        let name = application_in(record).unwrap_or_default().to_lowercase();
        segments.is_empty() || segments.iter().any(|segment| segment.to_lowercase() == name)
    }
}

/// Returns true if records of a kind are about someone with this verdict: `allowed` or `denied`.
pub(crate) fn is_verdict(verdict: &str, kind: &str) -> bool {
    let kinds: &[&str] = if verdict == "allowed" { &ALLOWED } else { &DENIED };
    kinds.contains(&kind)
}

/// Returns true if a kind is meant by a pattern: a kind, or the beginning of several and `*`.
pub fn matches(pattern: &str, kind: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => kind.starts_with(start),
        None => kind == pattern,
    }
}

/// Rejects patterns that match no kind.
pub(crate) fn check_kind(field: &str, pattern: &str) -> Result<(), Error> {
    if KINDS.iter().any(|kind| matches(pattern, kind)) {
        return Ok(());
    }
    Err(Error(format!("`{field}`: `{pattern}` matches no kind of record; valid kinds: {}", KINDS.join(", "))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn selection(filter: Filter) -> Result<Selection, Error> {
        Selection::new(&Receiver { filter: Some(filter), ..Receiver::default() })
    }

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn records_are_selected_by_kind_segment_and_verdict() {
        let denied = selection(Filter { verdicts: texts(&["denied"]), ..Filter::default() }).unwrap();
        assert!(denied.takes_kind("session.denied") && !denied.takes_kind("session.open"));
        let sessions = selection(Filter { kinds: texts(&["session.*"]), segments: texts(&["CRM"]), verdicts: vec![] });
        let sessions = sessions.unwrap();
        assert!(sessions.takes_kind("session.close") && !sessions.takes_kind("admin.change"));
        assert!(sessions.takes(&json!({ "segment_name": "crm" })) && !sessions.takes(&json!({ "segment_name": "hr" })));
        assert!(!sessions.takes(&json!({})));
        let all = selection(Filter::default()).unwrap();
        assert!(all.takes_kind("admin.change") && !all.takes_kind("decision.inputs"));
    }

    #[test]
    fn a_filter_that_matches_nothing_is_rejected() {
        let wrong = |filter| selection(filter).err().unwrap().to_string();
        assert!(wrong(Filter { kinds: texts(&["sesion.*"]), ..Filter::default() }).contains("matches no kind"));
        let never = Filter { verdicts: texts(&["denied"]), kinds: texts(&["admin.*"]), ..Filter::default() };
        assert!(wrong(never).contains("matches both"));
        assert!(wrong(Filter { verdicts: texts(&["deny"]), ..Filter::default() }).contains("`allowed` or `denied`"));
    }
}
