//! Searches this broker's journal, newest records first.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use selvedge_proto::frame::SessionCode;
use selvedge_storage::audit::{
    Block, Index, Journal, Reader, Record, StreamId, forget_indexes, segment_starts, streams,
};
use selvedge_types::denial;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::encode::{is_verdict, matches};

/// Directory of the indexes, next to the journal.
const DIR: &str = "audit-index";
/// Longest time to search.
const TIME_MAX: Duration = Duration::from_secs(20);

/// Locks by segment. One page starts several searches, which would each build a missing index.
static INDEXING: [parking_lot::Mutex<()>; 61] = [const { parking_lot::Mutex::new(()) }; 61];

/// What to look for; everything given must match.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// Name or ID of a user, workload or token.
    pub user: Option<String>,
    /// The IDs of the users who have that name now, as `user/1-42`: some records about them have only that.
    pub user_ids: Vec<String>,
    /// Name of a segment, or a host.
    pub application: Option<String>,
    /// Earlier names of that segment.
    pub former_names: Vec<String>,
    /// ID of a session, denial, trace or portal token.
    pub id: Option<String>,
    /// A kind such as `session.denied`, or several: `session.*`.
    pub kind: Option<String>,
    /// `allowed`, `denied` or [`FAILED`].
    pub verdict: Option<String>,
    /// Earliest time, in milliseconds of cluster time.
    pub since_ms: u64,
    /// Latest time.
    pub until_ms: u64,
    /// Continues an earlier search from its [`Found::next`].
    pub before: Option<(StreamId, u64)>,
    /// Searches only what a team lead may read. Records are returned whole: apply the filter to them before showing them.
    pub filter: Option<crate::RecordFilter>,
    /// Returns only the first record of a change that has several.
    pub first_parts: bool,
    /// Most records to return.
    pub limit: usize,
    /// Ends the search early, as if its time were up.
    pub cancel: CancellationToken,
}

/// The verdict of attempts that policy allowed, but that did not reach the application.
pub const FAILED: &str = "failed";

/// Why such sessions ended, or were not admitted.
const FAILURES: [SessionCode; 9] = [
    SessionCode::Unavailable,
    SessionCode::AppRefused,
    SessionCode::AppTimeout,
    SessionCode::AppUnreachable,
    SessionCode::NotAllowed,
    SessionCode::DialTimeout,
    SessionCode::HopTimeout,
    SessionCode::HandshakeFailed,
    SessionCode::WrongPeer,
];

fn has_failed(body: &Value) -> bool {
    let why = match body["kind"].as_str() {
        Some("session.close") => &body["why"],
        Some("session.denied") => &body["reason"],
        _ => return false,
    };
    why.as_str().is_some_and(is_failure)
}

/// Returns true if this reason for an end or a refusal means that the application was not reached.
pub(crate) fn is_failure(why: &str) -> bool {
    why == crate::Denied::NO_QUORUM || FAILURES.iter().any(|code| why == code.as_str())
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Found {
    /// Newest first.
    pub records: Vec<Record>,
    /// True if there may be more: the limit was reached, or the time was up.
    pub more: bool,
    /// With `more`: the stream and sequence number of the oldest record that the search has covered.
    pub next: Option<(StreamId, u64)>,
    /// The first of each run of unreadable records that may have matched, as `stream/seq`.
    pub damaged: Vec<String>,
}

/// Unreadable records from `seq` on, and the period that they may be from.
struct Damage {
    stream: StreamId,
    seq: u64,
    first_ms: u64,
    last_ms: u64,
}

impl Query {
    /// The words that every match contains.
    fn words(&self) -> Vec<String> {
        let id = self.short_id().or_else(|| self.id.clone());
        let given = id.iter().map(|word| word.to_lowercase());
        let kind = self.kind.as_ref().filter(|kind| !kind.contains('*')).map(|kind| kind_word(kind));
        let failed = self.verdict.as_ref().filter(|verdict| *verdict == FAILED).map(|_| kind_word(FAILED));
        given.chain(kind).chain(failed).collect()
    }

    /// The words of which every match contains one, unless there are none.
    fn user_words(&self) -> Vec<String> {
        self.user.iter().chain(&self.user_ids).map(|word| word.to_lowercase()).collect()
    }

    fn short_id(&self) -> Option<String> {
        denial::parse_short(self.id.as_ref()?)
    }

    fn matches(&self, record: &Record, users: &[String]) -> bool {
        if record.time_ms < self.since_ms || record.time_ms > self.until_ms {
            return false;
        }
        let body = String::from_utf8_lossy(record.body());
        if self.first_parts && part_of(&body).is_some_and(|part| part > 1) {
            return false;
        }
        // Much cheaper than parsing, and kinds need no escapes.
        if self.kind.as_ref().is_some_and(|kind| !kind.split('*').all(|part| body.contains(part))) {
            return false;
        }
        // Nor do IDs. An import names so many users that the index rules out fewer of its blocks.
        let is_absent = |user: &String| id_suffix(user).is_some_and(|id| !body.contains(&format!("/{id}\"")));
        if self.user.is_some() && users.iter().all(is_absent) {
            return false;
        }
        let Ok(body) = serde_json::from_str::<Value>(&body) else { return false };
        let visible = match &self.filter {
            Some(filter) => filter.visible(body),
            None => Some(body),
        };
        let Some(body) = visible else { return false };
        let kind = body["kind"].as_str().unwrap_or_default();
        let is_kind = match &self.kind {
            Some(wanted) => matches(wanted, kind),
            None => kind != "decision.inputs",
        };
        let is = |wanted: &Option<String>, paths: &[&str]| {
            wanted
                .as_ref()
                .is_none_or(|wanted| texts(&body, paths).any(|text| text.to_lowercase() == wanted.to_lowercase()))
        };
        is_kind
            && self.verdict.as_ref().is_none_or(|verdict| match verdict.as_str() {
                FAILED => has_failed(&body),
                verdict => is_verdict(verdict, kind),
            })
            && (self.user.is_none() || users_in(&body).any(|text| users.contains(&text.to_lowercase())))
            && (is(&self.application, &APPLICATION)
                || application_in(&body).is_some_and(|name| {
                    self.application.iter().chain(&self.former_names).any(|it| it.to_lowercase() == name.to_lowercase())
                }))
            && self.short_id().map_or_else(|| is(&self.id, &ID), |short| short_id_in(&body) == Some(short))
    }

    /// If no user has the name now, adds the IDs of those who had it, which find records under their other names. Blocks.
    ///
    /// **Errors:** if the journal cannot be read.
    pub fn with_former_users(mut self, journal: &Journal) -> Result<Self, selvedge_storage::Error> {
        /// A deletion or rename is among the last changes that mention a name.
        const CHANGES_MAX: usize = 1000;
        let Some(name) = self.user.as_deref().map(str::to_lowercase) else { return Ok(self) };
        // Team leads may not read changes to users.
        if !self.user_ids.is_empty() || self.filter.is_some() || id_suffix(&name).is_some() {
            return Ok(self);
        }
        let changes = Self {
            user: self.user.clone(),
            kind: Some("admin.change".to_owned()),
            since_ms: self.since_ms,
            until_ms: u64::MAX,
            limit: CHANGES_MAX,
            cancel: self.cancel.clone(),
            ..Self::default()
        };
        for record in changes.run(journal)?.records {
            let Ok(body) = serde_json::from_slice::<Value>(record.body()) else { continue };
            for change in body["changes"].as_array().into_iter().flatten().filter(|change| change["kind"] == "user") {
                if texts(change, &["/name", "/old/user_name"]).any(|text| text.to_lowercase() == name) {
                    self.user_ids.extend(texts(change, &["/user"]).map(str::to_owned));
                }
            }
        }
        self.user_ids.sort_unstable();
        self.user_ids.dedup();
        Ok(self)
    }

    /// Searches the journal. Blocks.
    ///
    /// **Errors:** if the journal cannot be read.
    pub fn run(&self, journal: &Journal) -> Result<Found, selvedge_storage::Error> {
        let (begun, wanted, mut found) = (Instant::now(), self.words(), Found::default());
        let users = self.user_words();
        let applications =
            Vec::from_iter(self.application.iter().chain(&self.former_names).map(|it| it.to_lowercase()));
        let may_match = |block: &Block| {
            block.last_ms >= self.since_ms
                && block.first_ms <= self.until_ms
                && wanted.iter().all(|word| block.may_have(word))
                && (applications.is_empty() || applications.iter().any(|word| block.may_have(word)))
                && (users.is_empty() || users.iter().any(|word| block.may_have(word)))
        };
        let place = |record: &Record| (record.stream, record.seq);
        let mut covered = self.before;
        let damage = each_block_before(journal, self.before, may_match, |records| {
            covered = records.first().map(place).or(covered);
            let room = (self.limit - found.records.len()).saturating_add(1);
            found.records.extend(records.into_iter().rev().filter(|record| self.matches(record, &users)).take(room));
            found.more = found.records.len() > self.limit || begun.elapsed() > TIME_MAX || self.cancel.is_cancelled();
            if found.more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if found.records.len() > self.limit {
            found.records.truncate(self.limit);
            covered = found.records.last().map(place);
        }
        let in_period = damage.iter().filter(|it| it.last_ms >= self.since_ms && it.first_ms <= self.until_ms);
        found.damaged = in_period.map(|it| format!("{}/{}", it.stream, it.seq)).collect();
        found.next = covered.filter(|_| found.more);
        Ok(found)
    }
}

/// Reads the blocks of this broker's streams that `is_wanted`, newest first, until `take` breaks. Blocks.
///
/// **Errors:** if the journal cannot be read.
pub fn each_block(
    journal: &Journal,
    is_wanted: impl Fn(&Block) -> bool,
    take: impl FnMut(Vec<Record>) -> ControlFlow<()>,
) -> Result<(), selvedge_storage::Error> {
    each_block_before(journal, None, is_wanted, take).map(drop)
}

fn each_block_before(
    journal: &Journal,
    before: Option<(StreamId, u64)>,
    is_wanted: impl Fn(&Block) -> bool,
    mut take: impl FnMut(Vec<Record>) -> ControlFlow<()>,
) -> Result<Vec<Damage>, selvedge_storage::Error> {
    let root = journal.root();
    let mut all = streams(root)?;
    let rank = |stream: &StreamId| (*stream != journal.stream(), std::cmp::Reverse(stream.boot), stream.broker);
    all.sort_by_key(rank);
    all.retain(|stream| before.is_none_or(|(first, _)| rank(stream) >= rank(&first)));
    let (ends, broken) = (journal.ends(), journal.broken_streams());
    let mut damage = Vec::new();
    // The time of the oldest record so far, which damaged records precede.
    let mut newer_ms = u64::MAX;
    for stream in all {
        if stream.broker != journal.stream().broker {
            newer_ms = u64::MAX;
        }
        let end_seq = before.filter(|(first, _)| *first == stream).map_or(u64::MAX, |(_, seq)| seq);
        let is_broken = broken.iter().any(|place| place.stream == stream.to_string());
        let stream_end = ends.get(&stream).map(|last| last + 1).or(is_broken.then_some(u64::MAX));
        let starts = segment_starts(root, stream)?;
        for (at, segment) in starts.iter().copied().enumerate().rev().filter(|(_, first_seq)| *first_seq < end_seq) {
            let index = index(journal, stream, segment)?;
            // An index ends before the first record that was broken when it was built.
            let (seq, first_ms) =
                index.blocks.last().map_or((segment, 0), |it| (it.first_seq + it.records, it.last_ms));
            if starts.get(at + 1).copied().or(stream_end).is_some_and(|end| seq < end.min(end_seq)) {
                damage.push(Damage { stream, seq, first_ms, last_ms: newer_ms.max(first_ms) });
            }
            newer_ms = index.blocks.first().map_or(newer_ms, |block| block.first_ms);
            for block in index.blocks.iter().rev().filter(|block| block.first_seq < end_seq && is_wanted(block)) {
                let mut reader = Reader::at(root, stream, segment, block)?;
                let count = block.records.min(end_seq - block.first_seq);
                let records = (0..count).map_while(|_| reader.read_next().ok().flatten()).collect();
                if reader.position() < block.first_seq + count {
                    damage.push(Damage {
                        stream,
                        seq: reader.position(),
                        first_ms: block.first_ms,
                        last_ms: block.last_ms,
                    });
                }
                if take(records).is_break() {
                    return Ok(damage);
                }
            }
        }
    }
    Ok(damage)
}

/// Indexes the segments that are no longer written, so that searches do not have to, and forgets deleted ones. Blocks.
pub fn index_all(journal: &Journal) -> Result<(), selvedge_storage::Error> {
    // First, because indexing fails on a full disk, or if retention deletes a segment meanwhile.
    let forgotten = forget_indexes(&dir(journal.root()), journal.root());
    for stream in streams(journal.root())? {
        for segment in segment_starts(journal.root(), stream)? {
            index(journal, stream, segment)?;
        }
    }
    forgotten
}

fn index(journal: &Journal, stream: StreamId, segment: u64) -> Result<Index, selvedge_storage::Error> {
    let root = journal.root();
    let is_written = stream == journal.stream() && journal.segment_behind(stream, segment)?.is_none();
    if is_written {
        return journal.open_index(segment, words);
    }
    let _turn = INDEXING[(segment % INDEXING.len() as u64) as usize].lock();
    Index::of(&dir(root), root, stream, segment, words)
}

fn dir(root: &Path) -> PathBuf {
    root.with_file_name(DIR)
}

const USER: [&str; 8] = [
    "/party/name",
    "/party/principal",
    "/actor_name",
    "/actor",
    "/target",
    "/agent_name",
    "/from/host",
    "/from/software/0",
];
const APPLICATION: [&str; 4] = ["/segment_name", "/host", "/to/host", "/to/software/0"];
const ID: [&str; 5] = ["/session", "/denial", "/trace", "/hash", "/party/token"];

/// The words of a record by which it can be found.
fn words(record: &Record) -> Vec<String> {
    let Ok(body) = serde_json::from_slice::<Value>(record.body()) else { return Vec::new() };
    let all = [&APPLICATION[..], &ID].concat();
    let kinds = body["kind"].as_str().into_iter().chain(has_failed(&body).then_some(FAILED));
    // Indexing hashes each word, and a change names its user several times.
    let distinct: std::collections::BTreeSet<String> = texts(&body, &all)
        .chain(application_in(&body))
        .chain(users_in(&body))
        .map(str::to_lowercase)
        .chain(kinds.map(kind_word))
        .chain(short_id_in(&body))
        .collect();
    Vec::from_iter(distinct)
}

/// The `part` of a change, without parsing: an import has over a thousand. Texts cannot match, as their quotes are escaped.
fn part_of(body: &str) -> Option<u32> {
    let rest = body.strip_suffix('}')?.trim_end_matches(|c: char| c.is_ascii_digit()).strip_suffix(",\"parts\":")?;
    rest.rsplit_once(",\"part\":")?.1.parse().ok()
}

/// The `1-42` of `user/1-42` or `directory/1-42`.
fn id_suffix(word: &str) -> Option<&str> {
    word.rsplit_once('/').map(|(_, id)| id).filter(|id| id.parse::<selvedge_domain::Id>().is_ok())
}

/// Who acted, and the users whom a change was made to.
fn users_in(body: &Value) -> impl Iterator<Item = &str> {
    let changed = body["changes"].as_array().into_iter().flatten().flat_map(|change| {
        let has_users_name = matches!(change["kind"].as_str(), Some("user" | "account" | "login" | "membership"));
        texts(change, if has_users_name { &["/user", "/name", "/old/user_name"] } else { &["/user"] })
    });
    let concerned = body["principals"].as_array().into_iter().flatten().flat_map(|it| texts(it, &["/id", "/name"]));
    // The `target` of an `access.change` is never a user.
    let paths: &[&str] = if body["kind"] == "access.change" { &["/actor_name", "/actor"] } else { &USER };
    texts(body, paths).chain(changed).chain(concerned)
}

/// The name of the application that a record is about.
pub(crate) fn application_in(body: &Value) -> Option<&str> {
    let is_target = matches!(body["target_kind"].as_str(), Some("application" | "egress" | "account"));
    body[if is_target { "target" } else { "segment_name" }].as_str().filter(|name| !name.is_empty())
}

fn short_id_in(body: &Value) -> Option<String> {
    body["denial"].as_str().map(denial::short)
}

/// The word for a kind of record, which no name can be.
pub(super) fn kind_word(kind: &str) -> String {
    format!("kind\n{kind}")
}

fn texts<'a>(body: &'a Value, paths: &[&str]) -> impl Iterator<Item = &'a str> {
    let texts: Vec<&str> = paths.iter().filter_map(|path| body.pointer(path)?.as_str()).collect();
    texts.into_iter().filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn attempts_that_policy_allowed_and_that_reached_no_application_have_failed() {
        for (body, failed) in [
            (json!({ "kind": "session.close", "why": "app_unreachable" }), true),
            (json!({ "kind": "session.close", "why": "ended" }), false),
            (json!({ "kind": "session.denied", "reason": "unavailable" }), true),
            (json!({ "kind": "session.denied", "reason": "no_permit" }), false),
            (json!({ "kind": "admin.change", "why": "app_refused" }), false),
        ] {
            assert_eq!(has_failed(&body), failed, "{body}");
        }
    }

    #[test]
    fn a_deleted_users_name_finds_records_from_before_a_rename() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::open(dir.path(), StreamId { broker: 1, boot: 1 }, Default::default()).unwrap();
        let session = |id: &str| json!({ "kind": "session.open", "party": { "name": "ann", "principal": id } });
        let deleted = json!({ "kind": "admin.change", "changes": [
            { "kind": "user", "name": "Lee", "user": "user/1-2" }, { "kind": "user", "name": "bob", "user": "user/1-3" }] });
        for (time_ms, body) in [(10, session("user/1-2")), (20, session("user/1-3")), (30, deleted)] {
            journal.append(time_ms, body.to_string().as_bytes()).unwrap().wait().unwrap();
        }
        let query = Query { user: Some("lee".to_owned()), until_ms: 25, limit: 10, ..Query::default() };
        let found = query.with_former_users(&journal).unwrap().run(&journal).unwrap();
        assert_eq!(Vec::from_iter(found.records.iter().map(|record| record.time_ms)), [10]);
        for (id, count) in [("User/1-2", 2), ("user/1-22", 0)] {
            let query = Query { user: Some(id.to_owned()), until_ms: 99, limit: 10, ..Query::default() };
            assert_eq!(query.run(&journal).unwrap().records.len(), count, "{id}");
        }
    }

    #[test]
    fn a_search_says_that_it_was_cancelled_or_that_records_of_its_period_are_damaged() {
        for is_indexed in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let stream = StreamId { broker: 1, boot: 1 };
            let journal = Journal::open(dir.path(), stream, Default::default()).unwrap();
            for time_ms in [10, 20, 30] {
                journal
                    .append(time_ms, json!({ "kind": format!("kind{time_ms}") }).to_string().as_bytes())
                    .unwrap()
                    .wait()
                    .unwrap();
            }
            let query = |until_ms| Query { until_ms, limit: 10, ..Query::default() };
            if is_indexed {
                let cancelled = query(99);
                cancelled.cancel.cancel();
                let found = cancelled.run(&journal).unwrap();
                assert!(found.more && found.damaged.is_empty());
            }
            for file in std::fs::read_dir(dir.path().join(stream.to_string())).unwrap() {
                let path = file.unwrap().path();
                let mut bytes = std::fs::read(&path).unwrap();
                let Some(at) = bytes.windows(6).position(|text| text == b"kind20") else { continue };
                bytes[at] = b'x';
                std::fs::write(path, bytes).unwrap();
            }
            let found = query(99).run(&journal).unwrap();
            assert_eq!((found.records.len(), found.damaged), (1, vec![format!("{stream}/2")]));
            assert!(query(5).run(&journal).unwrap().damaged.is_empty());
        }
    }

    #[test]
    fn later_parts_of_a_change_can_be_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::open(dir.path(), StreamId { broker: 1, boot: 1 }, Default::default()).unwrap();
        for end in [r#""reason":",\"part\":2,\"parts\":2""#, r#""part":1,"parts":12"#, r#""part":12,"parts":12"#] {
            journal.append(1, format!(r#"{{"kind":"admin.change",{end}}}"#).as_bytes()).unwrap().wait().unwrap();
        }
        let found = Query { first_parts: true, until_ms: 9, limit: 9, ..Query::default() }.run(&journal).unwrap();
        assert_eq!(Vec::from_iter(found.records.iter().map(|record| record.seq)), [2, 1]);
    }

    #[test]
    fn a_change_of_access_is_found_by_its_users_and_its_application() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::open(dir.path(), StreamId { broker: 1, boot: 1 }, Default::default()).unwrap();
        for kind in ["application", "role"] {
            let body = json!({ "kind": "access.change", "target_kind": kind, "target": "admin",
                "principals": [{ "id": "user/1-2", "name": "Ann" }] });
            journal.append(1, body.to_string().as_bytes()).unwrap().wait().unwrap();
        }
        let count = |query: Query| Query { until_ms: 9, limit: 9, ..query }.run(&journal).unwrap().records.len();
        let by_user = |user: &str| count(Query { user: Some(user.to_owned()), ..Query::default() });
        assert_eq!(["ann", "user/1-2", "admin"].map(by_user), [2, 2, 0]);
        assert_eq!(count(Query { application: Some("Admin".to_owned()), ..Query::default() }), 1);
    }
}
