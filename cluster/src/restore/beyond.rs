//! Finds what a data directory knows that an earlier state does not: what was revoked since.

use std::path::Path;

use selvedge_domain::State;
use selvedge_domain::decide::Beyond;
use selvedge_domain::evidence::Evidence;
use selvedge_storage::inspect;

use super::{Error, Source, replayed};

/// Returns what the directory of a stopped broker knows beyond a state; nothing if it is not newer. Blocks.
///
/// **Errors**: [`Error::InUse`], [`Error::Directory`]; [`Error::OtherCluster`].
pub fn in_directory(path: &Path, earlier: &State) -> Result<Beyond, Error> {
    let mut evidence = Evidence::default();
    read_directory(path, earlier, &mut evidence)?;
    Ok(evidence.compare(earlier))
}

/// Like [`in_directory`], but adds to the evidence from other sources.
///
/// **Errors** like [`in_directory`].
pub fn read_directory(path: &Path, earlier: &State, evidence: &mut Evidence) -> Result<(), Error> {
    if let Some(pid) = inspect::holder(path) {
        return Err(Error::InUse { path: path.to_owned(), pid });
    }
    let (Source { state: later, left_out, .. }, _) = replayed(path)?;
    let id = |state: &State| state.cluster().map(|row| hex::encode(row.cluster_id)).unwrap_or_default();
    if id(&later) != id(earlier) {
        return Err(Error::OtherCluster { path: path.to_owned(), found: id(&later), expected: id(earlier) });
    }
    evidence.read_state(earlier, &later);
    for it in left_out {
        let text =
            format!("a `{}` by {} in log entry {}, which this release cannot replay", it.command, it.actor, it.index);
        evidence.list(later.position(), text);
    }
    Ok(())
}
