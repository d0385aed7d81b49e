//! The consensus library's own test suite for stores.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use selvedge_cluster::store::{self, LogStore, Machine, TypeConfig};
use selvedge_storage::engine::{Engine, mem::Mem, rocks::Rocks, segments::Segments};
use tempfile::TempDir;

#[derive(Clone, Copy)]
enum Kind {
    Disk,
    Mem,
}

struct Builder(Kind);

impl StoreBuilder<TypeConfig, LogStore, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, Machine), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let (log, state): (Arc<dyn Engine>, Arc<dyn Engine>) = match self.0 {
            Kind::Disk => (
                Arc::new(Segments::open(&dir.path().join("log")).unwrap()),
                Arc::new(Rocks::open_state(&dir.path().join("state")).unwrap()),
            ),
            Kind::Mem => (Arc::new(Mem::new()), Arc::new(Mem::new())),
        };
        let (log, machine) = store::open(log, state, dir.path().join("snapshots")).await.unwrap();
        Ok((dir, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suite_passes_on_disk() {
    Suite::test_all(Builder(Kind::Disk)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suite_passes_in_memory() {
    Suite::test_all(Builder(Kind::Mem)).await.unwrap();
}
