//! Opening of the log, the snapshots and the state machine together, for a starting node and for recovery.

use std::sync::Arc;

use ciro_base::tasks::Tasks;
use ciro_storage::{self as storage, Store};

use super::Error;
use super::log_store::LogStore;
use super::snapshot::Directory;
use super::state_machine::Machine;
use super::trackers::snapshots::Snapshots;
use super::types::LogId;

/// Opens the log, and loads the state from the newest snapshot. Blocking.
pub(super) fn open_files(
    store: &Store,
    newest_level: u32,
    noted: Arc<Snapshots>,
    tasks: &Tasks,
) -> std::io::Result<(LogStore, Machine, Directory)> {
    let directory = Directory::open(&store.file_dir().join("snapshots"))?;
    let machine = Machine::open(directory.clone(), store, newest_level, noted, tasks)?;
    let log = LogStore::open(store, tasks)?;
    check_reach(&log, &machine, &directory)?;
    Ok((log, machine, directory))
}

/// Checks that the log begins at or before the end of the newest snapshot: the state is both together.
fn check_reach(log: &LogStore, machine: &Machine, directory: &Directory) -> std::io::Result<()> {
    let (purged, snapshot) = (log.purged(), machine.last());
    if purged <= snapshot {
        return Ok(());
    }
    let text = |id: Option<LogId>| id.map_or("none".to_owned(), |id| format!("up to entry {}", id.index));
    let what = format!(
        "{}: the log begins after entry {}, but the newest intact snapshot is: {}{}",
        directory.path().display(),
        purged.map_or(0, |id| id.index),
        text(snapshot),
        directory.damaged()?
    );
    Err(std::io::Error::new(std::io::ErrorKind::InvalidData, storage::Error::damaged(what)))
}

/// Keeps the message of a storage error, which says what to do.
pub(super) fn unopened(error: std::io::Error) -> Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<storage::Error>()) {
        Some(storage) => Error::Storage(storage.clone()),
        None => Error::Setup(format!("open the log: {error}")),
    }
}
