//! What a broker has on its disk, and how much of it the soak's load can explain.
//!
//! The total hides a leak: the Raft log and the event journal are deleted in 64 MiB files, so its peaks drift for hours.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use crate::organisation::Size;

/// The brokers' `audit.max_size`.
pub const AUDIT_MIB: u64 = 8;
/// The cluster's `history_mib`.
pub const HISTORY_MIB: u64 = 32;

/// Bytes by directory, and in `state` by kind of file.
#[derive(Default)]
pub struct Usage(BTreeMap<String, u64>);

impl Usage {
    /// Files that are deleted meanwhile count as empty.
    pub fn of(data_dir: &Path) -> anyhow::Result<Self> {
        let mut usage = Self::default();
        let mut paths = vec![data_dir.to_owned()];
        while let Some(path) = paths.pop() {
            if let Ok(entries) = std::fs::read_dir(&path) {
                paths.extend(entries.flatten().map(|entry| entry.path()));
            } else if let Ok(file) = path.metadata() {
                let relative = path.strip_prefix(data_dir)?.to_string_lossy();
                *usage.0.entry(part_of(&relative).to_owned()).or_default() += file.len();
            }
        }
        Ok(usage)
    }

    /// Keeps the larger size of each part.
    pub fn raise_to(&mut self, other: Self) {
        for (part, bytes) in other.0 {
            let peak = self.0.entry(part).or_default();
            *peak = bytes.max(*peak);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.0.values().sum()
    }

    /// The parts that exceed their bounds, each with its bound in MiB.
    pub fn exceeded(&self, size: Size, minutes: u64) -> Vec<(&str, u64)> {
        let bounds = self.0.keys().map(|part| (part.as_str(), bound_mib(part, size, minutes)));
        bounds.filter(|(part, mib)| self.0[*part] > *mib << 20).collect()
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(part, bytes)| format!("{part} {:.1}", *bytes as f64 / f64::from(1 << 20)));
        out.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

fn part_of(file: &str) -> &str {
    match file.split_once('/') {
        Some(("state", rest)) if rest.starts_with("events/") => "state/events",
        Some(("state", rest)) if rest.ends_with(".log") => "state/*.log",
        Some(("state", rest)) if rest.ends_with(".sst") => "state/*.sst",
        Some((directory, _)) => directory,
        None if file == "ballast" => file,
        None => "other",
    }
}

/// The bounds of `docs/reference/disk-use.md`, for this load.
fn bound_mib(part: &str, size: Size, minutes: u64) -> u64 {
    // Several versions of each row, until they are compacted.
    let state_mib = 4 * size.users as u64 / 1_000;
    // Four flushed files wait for a compaction, which writes the kept history again before it deletes them.
    let tables_mib = state_mib + 4 * 32 + 2 * (HISTORY_MIB + HISTORY_MIB / 16);
    match part {
        "ballast" => 256,
        // RocksDB starts a flush at 256 MiB, and deletes the old files when that has finished.
        "state/*.log" => 256 + 32,
        // Before and after the last snapshot, a partly purged file, and the wait for the next snapshot.
        "log" => 256 + 256 + 64 + 32,
        // A partly expired file, a minute of load, and at first the creation of the organisation.
        "state/events" => 64 + 32 + state_mib,
        "state/*.sst" => tables_mib,
        // The next one is made before the last one is deleted.
        "snapshots" => 2 * tables_mib,
        // Files are measured one by one, while some grow and others are deleted.
        "audit" | "audit-index" => AUDIT_MIB + 1,
        // Trimmed every ten seconds.
        "audit-copies" => 2 * AUDIT_MIB,
        // Changes stay in the charts for longer than any soak.
        "audit-totals" => state_mib + minutes / 30,
        // RocksDB's manifest and info logs.
        "state" => 8,
        _ => 1,
    }
}
