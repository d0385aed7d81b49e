//! Damage to a broker's stored state that only a comparison with the leader's results can reveal.

use std::error::Error;
use std::sync::Arc;

use prost::Message as _;
use selvedge_domain::RowChange;
use selvedge_domain::rows::Idempotency;
use selvedge_domain::state::{Meta, Table};
use selvedge_proto::peer::StateMeta;
use selvedge_storage::engine::mem::Disk;
use selvedge_storage::state::{ApplyBatch, StateStore};

const STRAY_KEY: [u8; 32] = [0xdd; 32];

/// The condition of a machine's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Intact,
    Damaged,
    /// Damaged, and the broker has stopped for that reason.
    Detected,
}

/// Adds a row that no entry wrote. The machine must be down.
pub(super) fn inflict(disk: &Disk) {
    let row = Idempotency { key_sha256: STRAY_KEY.to_vec(), outcome: None, expires_ms: u64::MAX };
    write_stray_row(disk, Some(row.encode_to_vec().into())).expect("the state can be written");
}

/// Deletes that row. The machine must be down.
pub(super) fn repair(disk: &Disk) {
    write_stray_row(disk, None).expect("the state can be written");
}

fn write_stray_row(disk: &Disk, value: Option<Arc<[u8]>>) -> Result<(), Box<dyn Error>> {
    let store = StateStore::open(Arc::new(disk.open()?))?;
    let mut meta = StateMeta::decode(&*store.meta()?.ok_or("nothing is stored yet")?)?;
    // Without a stored hash, the broker computes one from the rows, so its check at startup passes.
    meta.domain = Meta { state_hash: Vec::new(), ..Meta::decode(&*meta.domain)? }.encode_to_vec();
    let rows = vec![RowChange { table: Table::Idempotency as u8, key: STRAY_KEY.to_vec(), value }];
    Ok(store.write(ApplyBatch { rows, meta: meta.encode_to_vec(), ..ApplyBatch::default() }, true)?)
}
