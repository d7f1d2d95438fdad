//! Opens the places in the data directory where a worker keeps the files of jobs.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_blobs::blob_store::BlobStore;

use super::checkpoints;
use super::disk::Disk;
use super::inputs::Inputs;
use super::job_logs::JobLogs;
use super::shared_files::SharedFiles;
use crate::executor::OutputPolicy;
use crate::{Error, Settings};

/// Interval of removing expired inputs, outputs and logs.
const SWEEP_EVERY: Duration = Duration::from_secs(600);

/// The cache of fetched inputs, the store of large outputs, and the logs of jobs.
#[derive(Clone)]
pub(crate) struct Stores {
    pub checkpoints: checkpoints::Store,
    pub disk: Arc<Disk>,
    pub shared_files: Arc<SharedFiles>,
    pub inputs: Arc<Inputs>,
    pub output_policy: OutputPolicy,
    pub logs: JobLogs,
}

pub(crate) fn open_stores(settings: &Settings, tasks: &Tasks) -> Result<Stores, Error> {
    let transfers = &settings.transfers;
    let open = |name: &str, bytes| {
        let path = settings.data_dir.join(name);
        BlobStore::open(&path, bytes, transfers.keep).map_err(|source| Error::File { path, action: "open", source })
    };
    let (cache, store) = (open("inputs", transfers.cache_limit())?, open("outputs", transfers.store_bytes)?);
    let path = settings.data_dir.join("logs");
    let logs =
        JobLogs::open(&path, transfers.job_logs).map_err(|source| Error::File { path, action: "open", source })?;
    let (blob_stores, swept_logs) = ([cache.clone(), store.clone()], logs.clone());
    let path = settings.data_dir.join("shared");
    let shared_files = Arc::new(SharedFiles::open(&path, cache.clone()).map_err(|source| Error::File {
        path,
        action: "open",
        source,
    })?);
    let (trees, keep) = (Arc::clone(&shared_files), transfers.keep);
    tasks.spawn_until_stopped("sweep", async move {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            trees.sweep(keep);
            blob_stores.iter().for_each(BlobStore::sweep);
            swept_logs.sweep(clock::now()).await;
        }
    });
    let disk = Arc::new(Disk {
        data_dir: settings.data_dir.clone(),
        limit: settings.file.limits.disk_bytes(),
        cache: cache.clone(),
        shared: Arc::clone(&shared_files),
        client_caches: super::client_caches::ClientCaches::open(&settings.data_dir),
        outputs: store.clone(),
        logs: logs.clone(),
        containers: settings.job_type_configs.values().find_map(|config| config.action.container().cloned()),
        state: Default::default(),
    });
    disk.measure();
    let output_policy = OutputPolicy { blobs: store, inline_max: transfers.inline_bytes };
    let path = settings.data_dir.join("checkpoints");
    Ok(Stores {
        inputs: Arc::new(Inputs::new(transfers.inputs.clone(), cache)?),
        output_policy,
        logs,
        disk,
        checkpoints: checkpoints::Store::open(&path).map_err(|source| Error::File { path, action: "open", source })?,
        shared_files,
    })
}
