//! The names of stored files. They only help to find a file: a restore trusts nothing but its signed contents.

use jiff::Timestamp;
use selvedge_storage::audit::StreamId;

pub(super) const BACKUP: &str = ".backup";
const PIECE: &str = ".changes";
const AUDIT: &str = ".audit";
const TIME_CHARS: usize = "2030-01-31T08_00_00.000Z".len();

/// What the name of a piece says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PieceName {
    /// The indexes of its first and last log entry.
    pub first: u64,
    pub last: u64,
    pub time_ms: u64,
    pub epoch: u32,
    pub node: u64,
}

impl PieceName {
    pub fn text(&self, prefix: &str) -> String {
        let Self { first, last, time_ms, epoch, node } = self;
        format!("{prefix}{}-{epoch}-{first}-{last}-{node}{PIECE}", time_text(*time_ms))
    }

    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.strip_suffix(PIECE)?.rsplitn(5, '-');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (node, last, first, epoch) = (number()?, number()?, number()?, number()?.try_into().ok()?);
        Some(Self { first, last, time_ms: time_at_end(parts.next()?)?, epoch, node })
    }
}

/// What the name of a file with audit records says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AuditName {
    /// The tag of the recovery key. A new key gets the whole journal again.
    pub key: u32,
    pub stream: StreamId,
    /// The numbers of its first and last record.
    pub first: u64,
    pub last: u64,
    /// The time of its last record.
    pub time_ms: u64,
}

impl AuditName {
    /// Sorts before every file that begins with this record.
    pub fn start(key: u32, stream: StreamId, first: u64) -> Self {
        Self { key, stream, first, last: 0, time_ms: 0 }
    }

    pub fn text(&self, prefix: &str) -> String {
        let Self { key, stream: StreamId { broker, boot }, first, last, time_ms } = self;
        format!("{prefix}{}-{key}-{boot}-{first}-{last}-{broker}{AUDIT}", time_text(*time_ms))
    }

    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.strip_suffix(AUDIT)?.rsplitn(6, '-');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (broker, last, first, boot) = (number()?, number()?, number()?, number()?);
        let key = number()?.try_into().ok()?;
        Some(Self { key, stream: StreamId { broker, boot }, first, last, time_ms: time_at_end(parts.next()?)? })
    }
}

/// When a full backup of any broker was written.
pub(super) fn backup_time_ms(name: &str) -> Option<u64> {
    time_at_end(name.strip_suffix(BACKUP)?.rsplit_once('-')?.0)
}

/// The start of the names of all of a cluster's files.
pub(super) fn cluster_prefix(cluster_id: &str) -> String {
    format!("selvedge-{cluster_id:.8}-")
}

/// Without colons, which `scp` and Windows shares take for something else.
pub(super) fn time_text(time_ms: u64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(time_ms as i64).unwrap_or(Timestamp::MAX)).replace(':', "_")
}

fn time_at_end(text: &str) -> Option<u64> {
    let time: Timestamp = text.get(text.len().checked_sub(TIME_CHARS)?..)?.replace('_', ":").parse().ok()?;
    time.as_millisecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_whatever_the_broker_is_called() {
        let piece = PieceName { first: 5, last: 90, time_ms: 1_800_000_000_123, epoch: 1, node: u64::MAX };
        assert_eq!(PieceName::parse(&piece.text("selvedge-01020304-fra-1-")), Some(piece));
        assert_eq!(backup_time_ms(&format!("selvedge-01020304-fra-1-{}-7.backup", time_text(5_000))), Some(5_000));
        assert_eq!((PieceName::parse("é-1-2-3-4.changes"), backup_time_ms("é-7.backup")), (None, None));
    }
}
