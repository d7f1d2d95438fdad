//! Keeps the [trees](SharedTree) of shared files from one job to the next, within the room of the input cache.
//!
//! A tree that a job uses stays. The others go when their room is needed, the least recently used first. A tree that
//! a command has changed is built again, while running jobs keep the old one.
//!
//! Invariant: no command of another client has the tree of a kept process. So only its hard links need a check before
//! each job, and not the thousands of files of its packages.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_blobs::blob_store::{BlobStore, footprint};
use ciro_domain::Digest;
use ciro_domain::files::Attachment;
use parking_lot::Mutex;

use super::inputs::Inputs;
use super::stored_files::StoredFiles;
use crate::executor::{Attempt, Failure, SharedTree, remove_tree};

/// Attempts that need the same tree take turns.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<SharedTree>>>>;

/// Where the items of one attempt come from.
struct Sources<'a> {
    files: &'a StoredFiles,
    inputs: &'a Inputs,
    uris: BTreeMap<String, String>,
}

pub(crate) struct SharedFiles {
    root: PathBuf,
    cache: BlobStore,
    /// By the digest of their items, with their last use.
    slots: Mutex<BTreeMap<Digest, (Slot, Instant)>>,
}

fn is_unused(slot: &Slot) -> bool {
    Arc::strong_count(slot) == 1
        && slot.try_lock().is_ok_and(|tree| tree.iter().all(|tree| Arc::strong_count(tree) == 1))
}

/// Names the jobs that may have the same trees as this one.
fn users_like(work: &Attempt) -> String {
    match (&work.extras.container, &work.extras.keep_warm) {
        (Some(_), _) => "containers".to_owned(),
        (None, None) => "commands".to_owned(),
        (None, Some(warm)) => format!("kept commands of {}", warm.client),
    }
}

impl SharedFiles {
    /// Removes the trees of an earlier process. Blocks.
    pub fn open(root: &Path, cache: BlobStore) -> io::Result<Self> {
        ciro_base::files::make_directory(root)?;
        // A tree that cannot be removed is in nobody's way.
        root.read_dir()?
            .flatten()
            .filter(|entry| entry.path().extension().is_some_and(|it| it == "tree"))
            .for_each(|entry| drop(remove_tree(&entry.path())));
        Ok(Self { root: root.canonicalize()?, cache, slots: Mutex::default() })
    }

    /// Removes trees that were not used for `keep`.
    pub fn sweep(&self, keep: Duration) {
        self.slots.lock().retain(|_, (slot, used)| used.elapsed() < keep || !is_unused(slot));
    }

    /// Gives the attempt its trees, unless it has those of a kept process, and leaves room for its other files.
    pub async fn bring(&self, work: &mut Attempt, files: &StoredFiles, inputs: &Inputs) -> Result<(), Failure> {
        let sources = Sources { files, inputs, uris: work.extras.shared_uris.clone() };
        let mut groups: BTreeMap<&str, Vec<Attachment>> = BTreeMap::new();
        for item in work.extras.shared.iter().filter(|_| work.extras.shared_trees.is_empty()) {
            groups.entry(item.top_and_rest().0).or_default().push(item.clone());
        }
        groups.values_mut().for_each(|items| items.sort_by(|a, b| a.name.cmp(&b.name)));
        // All slots are taken first, so that no tree of this job makes room for another.
        let users = users_like(work);
        let slots: Vec<Slot> = groups.values().map(|items| self.slot(items, &sources, &users)).collect();
        for ((name, items), slot) in groups.into_iter().zip(slots) {
            work.extras.shared_trees.push((name.to_owned(), self.tree(&slot, items, &sources).await?));
        }
        let attached = work.extras.attachments.iter().chain(&work.extras.parent_outputs).map(|(item, _)| item.file);
        let checkpoint = work.extras.checkpoint.filter(|file| file.size <= work.extras.file_max_bytes);
        let sizes = attached.chain(checkpoint).map(|file| file.size).chain([work.input_source.size()]);
        self.make_room(sizes.filter(|size| *size > 0).map(footprint).sum());
        Ok(())
    }

    /// The URIs are part of the key, because knowing a digest gives no right to another client's file.
    fn slot(&self, items: &[Attachment], sources: &Sources<'_>, users: &str) -> Slot {
        let line = |item: &Attachment| {
            format!(
                "{} {} {:?} {}\n",
                item.file.sha256,
                item.unpack,
                sources.uris.get(&item.name),
                item.top_and_rest().1
            )
        };
        let key = Digest::of(format!("{users:?}\n{}", items.iter().map(line).collect::<String>()).as_bytes());
        let mut slots = self.slots.lock();
        let slot = slots.remove(&key).map(|(slot, _)| slot).unwrap_or_default();
        slots.insert(key, (Arc::clone(&slot), clock::instant()));
        slot
    }

    async fn tree(
        &self,
        slot: &Slot,
        items: Vec<Attachment>,
        sources: &Sources<'_>,
    ) -> Result<Arc<SharedTree>, Failure> {
        let mut known = slot.lock().await;
        if let Some(tree) = known.clone() {
            if let Ok(Some(tree)) = Tasks::new().spawn_blocking(|| tree.is_unchanged().then_some(tree)).await {
                return Ok(tree);
            }
            tracing::warn!("a job has changed its shared files: they are unpacked again");
            *known = None;
        }
        // Cached files are pinned first, or the download of another could displace them.
        let _cached: Vec<_> = items.iter().map(|item| self.cache.pin(&item.file.sha256)).collect();
        let copies =
            |item: &Attachment| u64::from(self.cache.size(&item.file.sha256).is_none()) + u64::from(item.unpack);
        self.make_room(items.iter().map(|item| footprint(item.file.size) * copies(item)).sum());
        let mut fetched = Vec::new();
        for item in items {
            let pin = match sources.uris.get(&item.name) {
                Some(uri) => sources.inputs.bring_shared(uri, item.file).await,
                None => sources.files.file(item.file).await,
            };
            let pin =
                pin.map_err(|failure| Failure { detail: format!("{}: {}", item.name, failure.detail), ..failure })?;
            fetched.push((item, pin));
        }
        let (directory, cache) = (self.root.join(format!("{:016x}.tree", rand::random::<u64>())), self.cache.clone());
        let built = Tasks::new().spawn_blocking(move || SharedTree::build(directory, fetched, &cache)).await;
        let tree = built.map_err(|error| Failure::of_worker("workspace", error.to_string()))??;
        Ok(Arc::clone(known.insert(Arc::new(tree))))
    }

    /// Also removes the files beyond the cache's limit, which may have fallen.
    pub fn make_room(&self, bytes: u64) {
        let mut slots = self.slots.lock();
        while !slots.is_empty() && !self.cache.could_take(bytes) {
            let unused = slots.iter().filter(|(_, (slot, _))| is_unused(slot));
            let Some((&oldest, _)) = unused.min_by_key(|(_, (_, used))| *used) else { break };
            slots.remove(&oldest);
        }
        drop(slots);
        self.cache.sweep();
    }
}
