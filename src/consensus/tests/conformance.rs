//! openraft's own test suite, run against the real store.

use ciro_base::tasks::Tasks;
use ciro_domain::PeerId;
use ciro_domain::basics::feature_level::NEWEST;
use ciro_storage::OpenOptions;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use crate::log_store::LogStore;
use crate::snapshot::Directory;
use crate::state_machine::Machine;
use crate::types::TypeConfig;

struct Builder;

/// Ends the store's tasks, then deletes its directory.
struct Guard(#[allow(dead_code)] tempfile::TempDir, Tasks);

impl Drop for Guard {
    fn drop(&mut self) {
        self.1.cancel();
    }
}

impl StoreBuilder<TypeConfig, LogStore, Machine, Guard> for Builder {
    async fn build(&self) -> Result<(Guard, LogStore, Machine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let tasks = Tasks::new();
        let store = OpenOptions::new().ballast_bytes(0).open(&dir.path().join("store"), PeerId([1; 32])).unwrap();
        let log = LogStore::open(&store, &tasks).unwrap();
        let machine = Machine::open(
            Directory::open(&dir.path().join("snapshots")).unwrap(),
            &store,
            NEWEST,
            Default::default(),
            &tasks,
        )
        .unwrap();
        Ok((Guard(dir, tasks), log, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_conforms() {
    Suite::test_all(Builder).await.unwrap();
}
