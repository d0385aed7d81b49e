//! `selvedge audit verify --lines`: checks what a log receiver stored, using only those lines and the cluster's pin.
//!
//! Brokers send a signed seal after every few lines. Seals cover each line's sequence number, so the order of an export
//! does not matter.

mod copies;
pub(crate) mod export;
mod record;
mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::ExitCode;

use selvedge_proto::seal::{self, MARK_BYTES, Seal, Signed, digest};
use serde::Serialize;
use serde_json::json;

use self::search::Found;
use super::signers::Signers;
use crate::{NO, output};

/// Problems printed; more are only counted.
const PRINTED_MAX: usize = 100;
/// Seals follow within seconds, unless the receiver was away: lines this much older than the newest one should have one.
const SEALED_WITHIN_MS: u64 = 300_000;
/// Stream of the records that `selvedge receiver test` sends, which nobody seals.
const TEST_STREAM: &str = "test";
/// Names of added fields that are reported.
const ADDED_MAX: usize = 20;

/// Returns what a seal says, whether the broker that wrote its stream signed it, and a warning if its CA is compromised.
type OpenSeal<'a> = &'a dyn Fn(&Signed) -> Result<((Seal, bool), Option<String>), seal::Error>;

/// Something wrong with the lines.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Problem {
    /// `changed`, `missing`, `foreign`, `reordered`, `unsealed`, `forged_seal` or `compromised_ca`.
    what: &'static str,
    /// The record concerned, or the last one before it.
    id: String,
    /// Line in the file; none for missing ones.
    line: Option<usize>,
    why: String,
}

/// A line with a record.
struct Line {
    number: usize,
    time_ms: u64,
    digest: [u8; 32],
}

impl Line {
    fn is_among(&self, marks: &BTreeSet<[u8; MARK_BYTES]>) -> bool {
        self.digest.first_chunk::<MARK_BYTES>().is_some_and(|mark| marks.contains(mark))
    }
}

/// The lines and seals of one stream, by sequence number.
#[derive(Default)]
struct Stream {
    lines: BTreeMap<u64, Line>,
    /// The highest sequence number so far, except of records that are sent ahead.
    reached: u64,
    /// Signed by the broker that wrote the stream.
    seals: Vec<Seal>,
    /// Signed by another one.
    others: Vec<Seal>,
    /// The last record that was sealed under a compromised CA, and the warning.
    compromised: Option<(u64, String)>,
}

impl Stream {
    /// The lines that match one of `seals` as a whole.
    fn proven(&self) -> BTreeSet<u64> {
        let lines = |seal: &Seal| self.lines.range(seal.from..=seal.upto);
        let mut proven = BTreeSet::new();
        for seal in &self.seals {
            let marks: BTreeSet<_> = seal.marks().into_iter().collect();
            let marked = lines(seal).filter(|(_, line)| line.is_among(&marks));
            let (seqs, digests): (Vec<u64>, Vec<[u8; 32]>) = marked.map(|(seq, line)| (*seq, line.digest)).unzip();
            if seal.clone().of_lines(&digests) == *seal {
                proven.extend(seqs);
            }
        }
        proven
    }
}

#[derive(Default)]
struct Report {
    streams: BTreeMap<String, Stream>,
    problems: Vec<Problem>,
    lines: usize,
    sealed: usize,
    /// Those sealed by another broker than the one that wrote them: the end of a lost broker's stream.
    sealed_by_others: usize,
    /// Lines at the start or end of a stream that no complete seal covers.
    unsealed: usize,
    /// The first line after the last seal of each stream: its ID, number and time.
    ends: Vec<(String, usize, u64)>,
    newest_ms: u64,
    /// Test records, and lines that were cut off or are not valid JSON.
    ignored: usize,
    /// Names of fields that were added to records, and that no seal covers.
    added: BTreeSet<String>,
}

pub fn run(file: &Path, signers: &Signers, in_order: bool) -> anyhow::Result<ExitCode> {
    use anyhow::Context as _;
    let unreadable = || format!("cannot read `{}`", file.display());
    let opened = File::open(file).with_context(unreadable)?;
    let report =
        verify(opened, &|signed| signers.verify(|pin| signed.verify(pin)), in_order).with_context(unreadable)?;
    anyhow::ensure!(
        report.lines > 0,
        "`{}` contains no audit records in the format `json` or `ocsf`: export text, JSON or CSV with each record's \
         whole line (`_raw` in Splunk, `message` in Elasticsearch)",
        file.display()
    );
    let Report { problems, lines, sealed, sealed_by_others, unsealed, ignored, added, .. } = &report;
    if output::is_json() {
        let ok = problems.is_empty();
        output::json(&json!({
            "ok": ok, "lines": lines, "sealed": sealed, "sealed_by_others": sealed_by_others, "unsealed": unsealed,
            "ignored": ignored, "added_fields": added, "problems": problems,
        }))?;
    } else {
        for Problem { what, id, line, why } in problems.iter().take(PRINTED_MAX) {
            let at = line.map(|line| format!("line {line}: ")).unwrap_or_default();
            output::line(output::clean(&format!("{at}{what}: {id}: {why}")))?;
        }
        if problems.len() > PRINTED_MAX {
            output::line(format_args!("... and {} more", problems.len() - PRINTED_MAX))?;
        }
        let intact = if problems.is_empty() { "intact" } else { "checked" };
        output::line(format_args!(
            "{sealed} records {intact}; {unsealed} at the start or end not covered by a complete seal"
        ))?;
        if *sealed_by_others > 0 {
            output::line(format_args!("{sealed_by_others} were sealed by another broker on behalf of a lost broker"))?;
        }
        if *ignored > 0 {
            output::line(format_args!("not checked: {ignored} test records or lines that are not valid JSON"))?;
        }
        if !added.is_empty() {
            let names = added.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            output::line(output::clean(&format!("not checked: fields that brokers do not send ({names})")))?;
        }
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

fn verify(input: impl Read, open: OpenSeal<'_>, in_order: bool) -> anyhow::Result<Report> {
    let mut report = Report::default();
    let unreadable = export::read(input, &mut |found| report.take(found, open, in_order))?;
    report.ignored += unreadable;
    report.check();
    report.problems.sort_by_key(|problem| (problem.line, problem.id.clone()));
    Ok(report)
}

impl Report {
    fn take(&mut self, Found { line: number, record }: Found, open: OpenSeal<'_>, in_order: bool) {
        let id = record.id.clone();
        let Some((stream, seq)) = record.id.split_once('/').filter(|(stream, _)| *stream != TEST_STREAM) else {
            self.ignored += 1;
            return;
        };
        if let Some(doubt) = &record.doubt {
            self.add("changed", id.clone(), Some(number), doubt.clone());
        }
        let Ok(seq) = seq.parse::<u64>() else {
            match record.seal().map(|signed| open(&signed)) {
                Some(Ok(((seal, is_writer), warning))) => {
                    let stream = self.streams.entry(seal.stream.clone()).or_default();
                    stream.compromised = stream.compromised.take().max(warning.map(|why| (seal.upto, why)));
                    if is_writer { &mut stream.seals } else { &mut stream.others }.push(seal);
                }
                Some(Err(error)) => self.add("forged_seal", id, Some(number), error.to_string()),
                None => self.add("foreign", id, Some(number), "neither a numbered record nor a seal".to_owned()),
            }
            return;
        };
        self.added.extend(record.added.iter().take(ADDED_MAX.saturating_sub(self.added.len())).cloned());
        let time_ms = record.time_ms();
        self.newest_ms = self.newest_ms.max(time_ms);
        let digest = digest(&record.sealed);
        let Stream { lines, reached, .. } = self.streams.entry(stream.to_owned()).or_default();
        match lines.get(&seq) {
            // Sent again after a broken connection.
            Some(first) if first.digest == digest => {}
            Some(first) => {
                let why = format!("differs from line {}", first.number);
                self.add("changed", id, Some(number), why);
            }
            None => {
                let is_late = *reached > seq;
                if !record.is_sent_ahead() {
                    *reached = seq.max(*reached);
                }
                lines.insert(seq, Line { number, time_ms, digest });
                self.lines += 1;
                if is_late && in_order {
                    self.add("reordered", id, Some(number), "out of order: appears after later records".to_owned());
                }
            }
        }
    }

    fn add(&mut self, what: &'static str, id: String, line: Option<usize>, why: String) {
        self.problems.push(Problem { what, id, line, why });
    }

    fn check(&mut self) {
        let mut streams = std::mem::take(&mut self.streams);
        for (name, stream) in &mut streams {
            if let Some((upto, why)) = &stream.compromised {
                self.add("compromised_ca", format!("{name}/{upto}"), None, format!("for seals up to here, {why}"));
            }
            // Another broker signs only what a lost one could not deliver itself.
            let reached = stream.seals.iter().map(|seal| seal.upto).max().unwrap_or_default();
            stream.others.retain(|seal| seal.upto > reached);
            if let Some(end) = stream.others.iter().map(|seal| seal.upto).max() {
                self.sealed_by_others += stream.lines.range(reached + 1..=end).count();
            }
            let proven = stream.proven();
            stream.seals.append(&mut stream.others);
            stream.seals.sort_by_key(|seal| (seal.from, seal.upto));
            stream.seals.dedup();
            self.check_stream(name, stream, &proven);
        }
        for stream in streams.values() {
            // A stream that is missing completely shows only in the next one of its broker.
            let previous = stream.seals.iter().find_map(|seal| seal.previous.as_deref()?.split_once('/'));
            let Some((previous, end)) = previous else { continue };
            let (broker, end) = (previous.split('-').next().unwrap_or_default(), end.parse().unwrap_or(u64::MAX));
            let reached = streams.get(previous).and_then(|stream| stream.seals.iter().map(|seal| seal.upto).max());
            let has_earlier = streams.keys().any(|other| other.as_str() < previous && other.starts_with(broker));
            if reached.map_or(has_earlier, |reached| reached < end) {
                let from = reached.unwrap_or_default() + 1;
                self.add("missing", format!("{previous}/{from}"), None, format!("no records from here to {end}"));
            }
        }
        for (id, line, time_ms) in std::mem::take(&mut self.ends) {
            if self.sealed == 0 || time_ms.saturating_add(SEALED_WITHIN_MS) < self.newest_ms {
                self.add("unsealed", id, Some(line), "no seal covers this record and those after it".to_owned());
            }
        }
    }

    fn check_stream(&mut self, name: &str, stream: &Stream, proven: &BTreeSet<u64>) {
        let (mut covered, mut cut, mut reached) = (BTreeSet::new(), BTreeSet::new(), None);
        for seal in &stream.seals {
            let next = reached.map_or(seal.from, |reached: u64| reached + 1);
            if seal.from > next {
                let why = format!("no seal covers the records from here to {}", seal.from - 1);
                self.add("missing", format!("{name}/{next}"), None, why);
            }
            reached = reached.max(Some(seal.upto));
            let mut lines: Vec<(u64, &Line)> =
                stream.lines.range(seal.from..=seal.upto).map(|(seq, l)| (*seq, l)).collect();
            // A record that was rejected and resent is under a later seal of its writer instead.
            let marks: BTreeSet<_> = seal.marks().into_iter().collect();
            lines.retain(|(seq, line)| line.is_among(&marks) || !proven.contains(seq));
            let numbers = lines.iter().map(|(seq, _)| *seq);
            let is_first = stream.lines.range(..seal.from).next().is_none();
            if is_first && covered.is_empty() && starts_within(seal, &lines) {
                cut.extend(numbers);
            } else {
                covered.extend(numbers);
                self.compare(name, seal, &lines);
            }
        }
        self.sealed += covered.len();
        self.unsealed += cut.difference(&covered).count();
        let rest = stream.lines.iter().filter(|(seq, _)| !covered.contains(*seq) && !cut.contains(*seq));
        let (late, foreign): (Vec<_>, Vec<_>) =
            rest.partition(|(seq, _)| reached.is_none_or(|reached| **seq > reached));
        self.unsealed += late.len();
        self.ends.extend(late.first().map(|(seq, line)| (format!("{name}/{seq}"), line.number, line.time_ms)));
        for (seq, line) in foreign {
            self.add("foreign", format!("{name}/{seq}"), Some(line.number), "no seal covers this record".to_owned());
        }
    }

    /// Compares the lines in the range of a seal with the marks in it.
    fn compare(&mut self, name: &str, seal: &Seal, lines: &[(u64, &Line)]) {
        let digests: Vec<[u8; 32]> = lines.iter().map(|(_, line)| line.digest).collect();
        if seal.clone().of_lines(&digests) == *seal {
            return;
        }
        let marks = seal.marks();
        let mark = |at: usize| lines.get(at).and_then(|(_, line)| line.digest.first_chunk::<MARK_BYTES>().copied());
        let id = |at: usize| {
            lines.get(at).map_or_else(|| format!("{name}/{}", seal.upto), |(seq, _)| format!("{name}/{seq}"))
        };
        let before = self.problems.len();
        let (mut wanted, mut at) = (0, 0);
        while wanted < marks.len() || at < lines.len() {
            let (is, there) = (marks.get(wanted).copied(), mark(at));
            if is == there {
                (wanted, at) = (wanted + 1, at + 1);
                continue;
            }
            let comes_later = |from: usize| (from..lines.len()).any(|later| mark(later) == is);
            let is_wanted_later = there.is_some_and(|there| marks[wanted.min(marks.len())..].contains(&there));
            let line = lines.get(at).map(|(_, line)| line.number);
            if is.is_some() && (there.is_none() || is_wanted_later) {
                let (before, why) = (
                    at.checked_sub(1).map_or_else(|| format!("{name}/{}", seal.from), id),
                    "a record after this one is missing",
                );
                self.add("missing", before, None, why.to_owned());
                wanted += 1;
            } else if is.is_none() || comes_later(at + 1) {
                self.add("foreign", id(at), line, "not sent by the broker".to_owned());
                at += 1;
            } else {
                self.add("changed", id(at), line, "modified after the broker sent it".to_owned());
                (wanted, at) = (wanted + 1, at + 1);
            }
        }
        if self.problems.len() == before {
            // Two lines with the same mark: only the whole tells them apart.
            let why = format!("a record between here and {} was modified after the broker sent it", seal.upto);
            self.add("changed", format!("{name}/{}", seal.from), None, why);
        }
    }
}

/// Returns true if the lines are the last ones under a seal: what an export has that starts between them.
fn starts_within(seal: &Seal, lines: &[(u64, &Line)]) -> bool {
    let marks = seal.marks();
    let is_same = |(mark, (_, line)): (&[u8; MARK_BYTES], &(u64, &Line))| line.digest.starts_with(mark);
    lines.len() < marks.len() && marks.iter().rev().zip(lines.iter().rev()).all(is_same)
}
