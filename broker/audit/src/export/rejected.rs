//! Records that a receiver will never accept: kept in a file next to the journal, so that they neither block the others
//! nor get lost.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::encode::Message;

/// Directory next to the journal.
const DIR: &str = "audit-rejected";
/// Size at which a receiver's file takes no more records: the journal still has them.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The file of a receiver's rejected records, for a journal in `journal`.
pub(super) fn file(journal: &Path, receiver: &str) -> PathBuf {
    let name: String =
        receiver.chars().map(|c| if c.is_alphanumeric() || "-_.".contains(c) { c } else { '_' }).collect();
    journal.with_file_name(DIR).join(format!("{name}.jsonl"))
}

/// Appends a record with the receiver's reason.
pub(super) fn keep(file: &Path, message: &Message, reason: &str) -> std::io::Result<()> {
    if let Some(dir) = file.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let mut out = std::fs::OpenOptions::new().create(true).append(true).mode(0o600).open(file)?;
    if out.metadata()?.len() >= FILE_BYTES_MAX {
        return Ok(());
    }
    let line = json!({ "id": message.id, "reason": reason, "sent": message.text });
    writeln!(out, "{line}")
}
