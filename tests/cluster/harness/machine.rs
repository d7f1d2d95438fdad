//! Changes the wall clock and the disk that a node sees.
//!
//! Nodes run with a small preloaded library (`machine.c`, compiled here). At every call it reads these settings from a
//! file in the node's directory. So they can change while the node runs, and they stay when it is restarted.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use crate::harness::programs::run;

pub struct Machine(File);

impl Machine {
    /// A machine without faults.
    pub fn new(node: &Path) -> Self {
        let file = OpenOptions::new().write(true).create_new(true).open(node.join("machine")).unwrap();
        let machine = Self(file);
        machine.heal();
        machine.slow_exit(Duration::ZERO);
        machine
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.wall_clock(0);
        self.free_space(None);
        self.slow_disk(Duration::ZERO);
        self.read_only_files(false);
        self.slow_copies(Duration::ZERO);
    }

    /// Lets the node's threads run for so long after its libraries have cleaned up. Healing leaves this as it is.
    pub fn slow_exit(&self, by: Duration) {
        self.tell(5, i64::try_from(by.as_millis()).unwrap());
    }

    /// Shifts the wall clock by `ms`.
    pub fn wall_clock(&self, ms: i64) {
        self.tell(0, ms);
    }

    /// Sets the free disk space in bytes. `None`: the real value.
    pub fn free_space(&self, bytes: Option<u64>) {
        self.tell(1, bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap()));
    }

    /// Makes every sync take this much longer.
    pub fn slow_disk(&self, more: Duration) {
        self.tell(2, i64::try_from(more.as_millis()).unwrap());
    }

    /// Lets every write in the directory of stored files fail, as on a volume that the kernel has remounted.
    pub fn read_only_files(&self, is_read_only: bool) {
        self.tell(3, is_read_only.into());
    }

    /// Makes every read of a block of a stored file take this much longer.
    pub fn slow_copies(&self, more: Duration) {
        self.tell(4, i64::try_from(more.as_millis()).unwrap());
    }

    // Written in place, because the process has mapped the file.
    fn tell(&self, number: u64, value: i64) {
        self.0.write_all_at(&value.to_ne_bytes(), number * 8).unwrap();
    }
}

/// Writes the library into `dir`. It is compiled once for all tests.
pub fn install(dir: &Path) -> PathBuf {
    static COMPILED: LazyLock<Vec<u8>> = LazyLock::new(compile);
    let library = dir.join("machine.so");
    fs::write(&library, &*COMPILED).unwrap();
    library
}

fn compile() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let library = dir.path().join("machine.so");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/harness/machine.c");
    // A C compiler is available, because the build of the node needs one, too.
    let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".into());
    let flags = ["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"];
    run(Command::new(compiler).args(flags).arg(&library).arg(source));
    fs::read(library).unwrap()
}
