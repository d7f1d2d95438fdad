//! Opening a store: all checks come before the first change.
//!
//! Order: the lock, the owner, free disk space, sled, the same identity inside sled, complete content, durable file
//! names. Only the holder of the lock changes anything.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::NodeId;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;
use tracing::subscriber::{NoSubscriber, with_default};
use tracing::warn;

use super::ballast::{self, Ballast};
use super::checksum_seal::ChecksumLedger;
use super::dirs::DB;
use super::durable_mark::{self, Mark};
use super::identity::Identity;
use super::sync::{Syncer, Thread};
use super::{Error, Inner, Store, WAY_OUT, dirs, interrupted, segments, tree};

/// Size of the ballast of a node in production.
pub const BALLAST_DEFAULT: u64 = 64 << 20;

/// Size of the ballast where disks are small and stores are many.
pub(super) const BALLAST_SMALL: u64 = 16 << 20;

const CACHE_BYTES: u64 = 32 << 20;

/// How long sled may take to release a store that this process has just closed.
const CLOSING: Duration = Duration::from_secs(5);

thread_local! {
    static OPENING: Cell<bool> = const { Cell::new(false) };
}

static OPENS: AtomicUsize = AtomicUsize::new(0);

/// True on a thread on which sled is opening a store, and on sled's own threads during that time. A panic there is
/// caught and becomes [`Error::Damaged`], so a panic hook that ends the process must ignore it.
pub fn is_opening() -> bool {
    OPENING.get() || (OPENS.load(Ordering::SeqCst) > 0 && on_sled_thread())
}

fn on_sled_thread() -> bool {
    std::thread::current().name().is_some_and(|name| name.starts_with("sled-io-"))
}

/// Refuses to create a new key next to a store that belongs to a lost one.
///
/// # Errors
///
/// [`Error::Refused`] if there is a store in `dir`, but no file `key`.
pub fn check_key(dir: &Path, key: &Path) -> Result<(), Error> {
    let Ok(Some(identity)) = Identity::read(dir) else { return Ok(()) };
    if fs::exists(key).unwrap_or(true) {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the key file {key} is missing, but {dir} belongs to node {}: put the key back. If it is lost: {WAY_OUT}",
        identity.owner,
        key = key.display(),
        dir = dir.display(),
    )))
}

/// How to open a [`Store`].
#[must_use]
pub struct OpenOptions {
    ballast_bytes: u64,
    /// For a store that does not exist yet.
    incarnation: u128,
    #[cfg(test)]
    syncer: Option<Syncer>,
    #[cfg(any(test, feature = "testing"))]
    late: Option<Box<dyn Fn() -> std::time::Duration + Send>>,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl OpenOptions {
    /// Options of a node in production, with a ballast of [`BALLAST_DEFAULT`].
    pub fn new() -> Self {
        Self {
            ballast_bytes: BALLAST_DEFAULT,
            incarnation: rand::random(),
            #[cfg(test)]
            syncer: None,
            #[cfg(any(test, feature = "testing"))]
            late: None,
        }
    }

    /// Size of the ballast, which is released when the disk is full; 0 for none.
    pub fn ballast_bytes(mut self, bytes: u64) -> Self {
        self.ballast_bytes = bytes;
        self
    }

    /// The incarnation that a new store gets in place of a random one. No other store of its owner may have had it.
    pub fn incarnation(mut self, incarnation: u128) -> Self {
        self.incarnation = incarnation;
        self
    }

    #[cfg(test)]
    pub(super) fn syncer(mut self, syncer: Syncer) -> Self {
        self.syncer = Some(syncer);
        self
    }

    /// Makes each sync slower by `more()`, as on a slow disk.
    #[cfg(any(test, feature = "testing"))]
    pub fn late(mut self, more: impl Fn() -> std::time::Duration + Send + 'static) -> Self {
        self.late = Some(Box::new(more));
        self
    }

    /// Opens or creates the store in `dir` for `owner`. Blocking. See [`Store::open`].
    pub fn open(self, dir: &Path, owner: NodeId) -> Result<Store, Error> {
        dirs::create(dir)?;
        let lock = Arc::new(Lock::take(dir)?);
        let found = Identity::read(dir)?;
        check(dir, found.as_ref(), owner)?;

        let ballast = Ballast::new(dir, self.ballast_bytes);
        ballast.release_if_full(dir)?;
        let files = dir.join("files");
        dirs::create(&files)?;
        let (db, Verified { identity, mark, ledger }) =
            open_verified(dir, found, Identity { owner, incarnation: self.incarnation })?;
        ballast.restore(dir);
        let written = segments::written(&db);
        sync_log(dir)?;

        let syncer = self.make_syncer(dir)?;
        let sync = Thread::start(db.clone(), dir, syncer, (ledger.taken(), mark, written), Arc::clone(&lock))?;
        let inner = Inner {
            dir: dir.to_owned(),
            files,
            incarnation: identity.incarnation,
            trees: Mutex::default(),
            sync,
            ledger,
            db,
            _lock: lock,
        };
        Ok(Store { inner: Arc::new(inner) })
    }

    fn make_syncer(self, dir: &Path) -> Result<Syncer, Error> {
        #[cfg(test)]
        if let Some(syncer) = self.syncer {
            return Ok(syncer);
        }
        let file = open_log(dir)?;
        #[cfg(any(test, feature = "testing"))]
        if let Some(late) = self.late {
            return Ok(Box::new(move || {
                std::thread::sleep(late());
                file.sync_data()
            }));
        }
        Ok(Box::new(move || file.sync_data()))
    }
}

/// A killed process keeps its lock until its memory is released: how long its successor waits for that.
const LEAVING: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Marks the directory as in use by this process.
pub(super) struct Lock(#[expect(dead_code, reason = "held, not read")] Flock<File>);

impl Lock {
    fn take(dir: &Path) -> Result<Self, Error> {
        let open = File::options().create(true).truncate(false).write(true).open(dir.join("lock"));
        let mut file = open.map_err(|e| Error::io("open lock", dir, e))?;
        let deadline = clock::instant() + LEAVING;
        loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => return Ok(Self(lock)),
                Err((taken, Errno::EWOULDBLOCK)) if clock::instant() < deadline => file = taken,
                Err((_, Errno::EWOULDBLOCK)) => return Err(in_use(dir)),
                Err((_, error)) => return Err(Error::io("take lock", dir, error.into())),
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn in_use(dir: &Path) -> Error {
    Error::Refused(format!(
        "the data directory {} is in use by another process: stop that one first, or give this one its own directory",
        dir.display()
    ))
}

/// Checks whether this process may change the directory.
fn check(dir: &Path, found: Option<&Identity>, owner: NodeId) -> Result<(), Error> {
    let Some(identity) = found else { return check_ours(dir) };
    identity.check_owner(owner, dir)?;
    if fs::metadata(log_path(dir)).is_ok_and(|meta| meta.len() > 0) {
        return Ok(());
    }
    Err(lost(dir))
}

fn lost(dir: &Path) -> Error {
    Error::damaged(format!(
        "{dir} names an owner but its {DB} directory is missing, empty or of another store",
        dir = dir.display()
    ))
}

/// A directory without an identity must be empty, a new volume, or the result of an interrupted creation.
fn check_ours(dir: &Path) -> Result<(), Error> {
    const OURS: [&str; 7] = ["lock", DB, "files", "ballast", durable_mark::NAME, "store.toml.tmp", "lost+found"];
    let entries = fs::read_dir(dir).map_err(|e| Error::io("list", dir, e))?;
    for entry in entries {
        let name = entry.map_err(|e| Error::io("list", dir, e))?.file_name();
        if !OURS.iter().any(|ours| name == *ours) {
            return Err(Error::Refused(format!(
                "{dir} holds {name:?} and no store.toml, so it is no data directory of ours: give an empty or a new one",
                dir = dir.display()
            )));
        }
    }
    Ok(())
}

/// The verified parts of an opened store.
struct Verified {
    identity: Identity,
    mark: Mark,
    ledger: ChecksumLedger,
}

/// `new` is the identity for a store that does not exist yet.
fn open_verified(dir: &Path, found: Option<Identity>, new: Identity) -> Result<(sled::Db, Verified), Error> {
    // sled remembers durably how far it has read the log. So what a killed process wrote must be durable first.
    sync_log(dir)?;
    if found.is_none() {
        interrupted::remove_torn_settings(&dir.join(DB))?;
    }
    let db = open_db(dir)?;
    match catch(|| verify(dir, &db, found, new)) {
        Ok(Ok(verified)) => Ok((db, verified)),
        Ok(Err(error)) => {
            // Closing damaged data may panic too.
            let _ = catch(|| drop(db));
            Err(unopened(dir, error))
        }
        Err(panic) => {
            std::mem::forget(db);
            Err(unopened(dir, Error::damaged(in_sled(dir, &panic))))
        }
    }
}

/// Checks that the file and sled name the same identity, and that the content is complete.
fn verify(dir: &Path, db: &sled::Db, found: Option<Identity>, new: Identity) -> Result<Verified, Error> {
    let inside = Identity::read_inside(db, dir)?;
    let complete = found.is_some();
    let identity = match (found, inside) {
        (Some(file), Some(inside)) if file == inside => file,
        (Some(_), _) => return Err(lost(dir)),
        (None, Some(inside)) => inside,
        (None, None) if db.was_recovered() && db.tree_names().len() > 1 => return Err(not_ours(dir)),
        (None, None) => return create(dir, db, new),
    };
    identity.check_owner(new.owner, dir)?;
    let missing = || Error::damaged(format!("{} is missing", dir.join(durable_mark::NAME).display()));
    let mark = match Mark::open(dir, identity.incarnation) {
        Ok(None) if complete => return Err(missing()),
        // An interrupted creation can leave an incomplete mark.
        Err(error) if complete => return Err(error),
        mark => mark.ok().flatten(),
    };
    let ledger = ChecksumLedger::open(db, mark.as_ref().map_or(0, Mark::through), dir, tree::sum_of)?;
    let mark = match mark {
        Some(mark) => mark,
        None if ledger.is_empty() => Mark::create(dir, identity.incarnation)?,
        None => return Err(missing()),
    };
    if !complete {
        warn!(dir = %dir.display(), "store.toml was missing, wrote it again");
        interrupted::sync_settings(&dir.join(DB))?;
        identity.write(dir)?;
    }
    Ok(Verified { identity, mark, ledger })
}

fn not_ours(dir: &Path) -> Error {
    Error::Refused(format!(
        "{}/{DB} holds a database that is not ours: give an empty or a new directory",
        dir.display()
    ))
}

/// Makes everything durable, including file names, before the identity file is written.
fn create(dir: &Path, db: &sled::Db, identity: Identity) -> Result<Verified, Error> {
    if fs::exists(dir.join(durable_mark::NAME)).is_ok_and(|exists| exists) && Mark::holds_promise(dir)? {
        return Err(lost(dir));
    }
    identity.write_inside(db, dir)?;
    let ledger = ChecksumLedger::open(db, 0, dir, tree::sum_of)?;
    db.flush().map_err(|e| Error::sled("flush", dir, e))?;
    open_log(dir)?.sync_all().map_err(|e| Error::io("sync", dir, e))?;
    interrupted::sync_settings(&dir.join(DB))?;
    let mark = Mark::create(dir, identity.incarnation)?;
    identity.write(dir)?;
    Ok(Verified { identity, mark, ledger })
}

fn log_path(dir: &Path) -> PathBuf {
    dir.join(DB).join(DB)
}

/// A second handle to sled's log, for syncing it. sled's lock is advisory.
fn open_log(dir: &Path) -> Result<File, Error> {
    File::options().read(true).write(true).open(log_path(dir)).map_err(|e| Error::io("open log", dir, e))
}

fn sync_log(dir: &Path) -> Result<(), Error> {
    match File::open(log_path(dir)).and_then(|log| log.sync_all()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("sync log", dir, error)),
        _ => Ok(()),
    }
}

/// Opens sled in two steps, see [`interrupted`].
fn open_db(dir: &Path) -> Result<sled::Db, Error> {
    let db = dir.join(DB);
    interrupted::remove_stale(&db)?;
    interrupted::place_stop(&db)?;
    // sled logs a warning about the stop. Other errors come again in the second step.
    let first = with_default(NoSubscriber::default(), || open_unlocked(dir));
    interrupted::remove_stop(&db)?;
    let opened = match first {
        Err(Failed::Other(_)) => {
            dirs::sync(&db)?;
            open_unlocked(dir)
        }
        first => first,
    };
    opened.map_err(|failed| match failed {
        Failed::Locked => in_use(dir),
        Failed::Other(error) => error,
    })
}

enum Failed {
    Locked,
    Other(Error),
}

/// This process holds the store's own lock, so sled's lock belongs to a store that it is closing: waits for that.
fn open_unlocked(dir: &Path) -> Result<sled::Db, Failed> {
    let deadline = clock::instant() + CLOSING;
    loop {
        match open_sled(dir) {
            Err(Failed::Locked) if clock::instant() < deadline => std::thread::sleep(Duration::from_millis(10)),
            done => return done,
        }
    }
}

/// Opens sled, which reports damage by a panic as often as by an error.
fn open_sled(dir: &Path) -> Result<sled::Db, Failed> {
    let config = sled::Config::new()
        .path(dir.join(DB))
        .segment_size(segments::SEGMENT_BYTES)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(None);
    match catch(|| config.open()) {
        Ok(Ok(db)) => Ok(db),
        Ok(Err(error)) if is_locked(&error) => Err(Failed::Locked),
        Ok(Err(error)) => Err(Failed::Other(unopened(dir, sled_error(dir, error)))),
        Err(panic) => Err(Failed::Other(unopened(dir, Error::damaged(in_sled(dir, &panic))))),
    }
}

/// Runs `work`; if it panics, returns the panic's message.
fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    let _opening = Opening::begin();
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| describe(panic.as_ref()))
}

/// On a full disk sled fails with misleading errors, so report the disk instead.
fn unopened(dir: &Path, error: Error) -> Error {
    match dirs::free_bytes(dir) {
        Ok(free) if free < ballast::HEADROOM / 16 => Error::Full(dir.to_owned()),
        _ => error,
    }
}

fn sled_error(dir: &Path, error: sled::Error) -> Error {
    match error {
        sled::Error::Corruption { .. } => Error::damaged(in_sled(dir, "a file of it has bad bytes")),
        // The store was created with these settings, so a different value means damage.
        sled::Error::Unsupported(why) | sled::Error::ReportableBug(why) => Error::damaged(in_sled(dir, &why)),
        sled::Error::Io(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
            Error::damaged(in_sled(dir, &error.to_string()))
        }
        other => Error::sled("open", dir, other),
    }
}

fn in_sled(dir: &Path, what: &str) -> String {
    format!("{} cannot be opened: {what}", dir.join(DB).display())
}

/// sled returns the error of the lock as text.
fn is_locked(error: &sled::Error) -> bool {
    match error {
        sled::Error::Io(error) => {
            error.kind() == io::ErrorKind::WouldBlock || error.to_string().starts_with("could not acquire lock")
        }
        _ => false,
    }
}

fn describe(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("sled gave up").to_owned()
}

struct Opening;

impl Opening {
    fn begin() -> Self {
        OPENING.set(true);
        OPENS.fetch_add(1, Ordering::SeqCst);
        Self
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        OPENS.fetch_sub(1, Ordering::SeqCst);
        OPENING.set(false);
    }
}
