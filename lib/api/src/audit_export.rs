//! Merges the brokers' pages of an audit search into one CSV file, newest first. The caller fetches the pages.
//!
//! **Invariant:** at most one page per broker is in memory.
//! **Invariant:** if a broker's records are missing, the file's last rows say so.

use std::collections::VecDeque;
use std::fmt::Display;

use selvedge_domain::{printable, words};

use crate::audit::{AuditLine, FoundList};
use crate::csv;
use crate::review::time;

/// Records to request at once.
pub const PAGE_RECORDS: usize = 1_000;

const COLUMNS: [&str; 8] = ["Time (UTC)", "Kind", "Description", "Actor", "Application", "Source", "ID", "Record"];

/// An export in progress.
pub struct Export {
    brokers: Vec<Broker>,
    records_left: usize,
    gaps: Vec<String>,
    notes: Vec<String>,
}

#[derive(Default)]
struct Broker {
    name: String,
    records: VecDeque<AuditLine>,
    before: Option<String>,
    is_finished: bool,
}

impl Export {
    /// Starts an export of at most `records_max` records from the named brokers.
    pub fn new(brokers: impl IntoIterator<Item = String>, records_max: usize) -> Self {
        let brokers = brokers.into_iter().map(|name| Broker { name, ..Broker::default() }).collect();
        Self { brokers, records_left: records_max, gaps: Vec::new(), notes: Vec::new() }
    }

    /// Names the removed brokers. They are not gaps, because no later export could be complete.
    pub fn with_removed(self, brokers: impl IntoIterator<Item = String>) -> Self {
        Self { notes: brokers.into_iter().map(|name| removed_broker_note(&name)).collect(), ..self }
    }

    /// The start of the file.
    pub fn header() -> String {
        format!("{}{}", csv::BOM, csv::line(COLUMNS))
    }

    /// Takes the page that [`Self::wanted`] asked for, and returns the next rows of the file.
    pub fn accept(&mut self, index: usize, page: Result<FoundList, impl Display>) -> String {
        let broker = &mut self.brokers[index];
        broker.before = None;
        match page {
            Ok(page) => {
                if page.more && page.next.is_none() {
                    self.gaps.push(format!("{}: its older records cannot be searched", broker.name));
                }
                for place in &page.damaged {
                    let gap = format!("{}: its audit log is damaged at record {place} (SE0202)", broker.name);
                    if !self.gaps.contains(&gap) {
                        self.gaps.push(gap);
                    }
                }
                broker.records = page.records.into();
                broker.before = page.next;
            }
            Err(error) => self.gaps.push(format!("{}: {error}", broker.name)),
        }
        broker.is_finished = broker.before.is_none();
        let mut rows = String::new();
        while self.wanted().is_none() {
            let Some(line) = self.pop_newest() else {
                for note in &self.notes {
                    rows.push_str(&csv::line(["", "note", note.as_str(), "", "", "", "", ""]));
                }
                for gap in &self.gaps {
                    let note = format!("Records are missing from broker {gap}");
                    rows.push_str(&csv::line(["", "incomplete", note.as_str(), "", "", "", "", ""]));
                }
                break;
            };
            rows.push_str(&row(&line));
        }
        rows
    }

    /// The index of the broker to search next, and the search's `before`; `None` at the end of the file.
    pub fn wanted(&self) -> Option<(usize, Option<String>)> {
        let index = self.brokers.iter().position(|broker| broker.records.is_empty() && !broker.is_finished)?;
        (self.records_left > 0).then(|| (index, self.brokers[index].before.clone()))
    }

    /// Each broker whose records are missing, with the reason.
    pub fn gaps(&self) -> &[String] {
        &self.gaps
    }

    /// A sentence about each removed broker.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    fn pop_newest(&mut self) -> Option<AuditLine> {
        self.records_left = self.records_left.checked_sub(1)?;
        self.brokers
            .iter_mut()
            .max_by_key(|broker| broker.records.front().map(|line| line.time_ms))?
            .records
            .pop_front()
    }
}

/// What exports and reviews say about a removed broker.
pub fn removed_broker_note(name: &str) -> String {
    format!("Records of the removed broker {name} are not included.")
}

fn row(line: &AuditLine) -> String {
    let first = |paths: &[&str]| {
        let mut texts = paths.iter().filter_map(|path| line.record.pointer(path)?.as_str());
        printable::line(texts.find(|text| !text.is_empty()).unwrap_or_default())
    };
    csv::line([
        time(line.time_ms),
        first(&["/kind"]),
        printable::line(&words::sentence(&line.record, &line.names)),
        first(&["/party/name", "/actor_name", "/agent_name", "/actor"]),
        first(&["/segment_name", "/host"]),
        first(&["/party/source", "/source"]),
        format!("{}/{}", line.stream, line.seq),
        printable::json(&line.record.to_string()),
    ])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn page(times: &[u64], more: bool, next: Option<&str>) -> FoundList {
        let line =
            |ms: &u64| json!({ "stream": "s", "seq": ms, "time_ms": ms, "prev_hash": "", "hash": "", "record": {} });
        let records: Vec<_> = times.iter().map(line).collect();
        serde_json::from_value(json!({ "records": records, "more": more, "next": next })).unwrap()
    }

    #[test]
    fn pages_are_merged_by_time_and_missing_records_are_named() {
        let mut export = Export::new(["new", "old", "dead"].map(str::to_owned), usize::MAX);
        let mut file = String::new();
        while let Some((index, before)) = export.wanted() {
            let answer = match (index, before.as_deref()) {
                (0, None) => Ok(page(&[9, 7], true, Some("s/7"))),
                (0, Some("s/7")) => Ok(page(&[], true, Some("s/6"))),
                (0, _) => Ok(page(&[5, 1], false, None)),
                (1, _) => Ok(page(&[8, 2], true, None)),
                _ => Err("timed out"),
            };
            file.push_str(&export.accept(index, answer));
        }
        let expected = ["s/9", "s/8", "s/7", "s/5", "s/2", "s/1", "old: its older records", "dead: timed out"];
        assert_eq!(file.lines().count(), expected.len(), "{file}");
        assert!(file.lines().zip(expected).all(|(row, text)| row.contains(text)), "{file}");
    }

    #[test]
    fn removed_brokers_and_damage_are_named_once() {
        let mut export = Export::new(["b1".to_owned()], usize::MAX).with_removed(["gone".to_owned()]);
        let damaged = |page| Ok::<_, &str>(FoundList { damaged: vec!["s/8".to_owned()], ..page });
        export.accept(0, damaged(page(&[9], true, Some("s/9"))));
        let end = export.accept(0, damaged(page(&[], false, None)));
        assert!(end.contains("removed broker gone") && end.contains("damaged at record s/8"), "{end}");
        assert_eq!((end.lines().count(), export.gaps().len()), (2, 1));
    }
}
