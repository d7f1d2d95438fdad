//! Helpers for tests, also those of other crates.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed expectation is the message of a test")]

pub mod bare;

/// A file system of 48 MiB in memory, unmounted at the end. Requires root.
pub struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// `None` if `CIRO_TEST_NO_MOUNT` is set, for machines on which mounting is not permitted.
    pub fn mount() -> Option<Self> {
        if std::env::var_os("CIRO_TEST_NO_MOUNT").is_some() {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut mount = std::process::Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=48m", "tmpfs"]).arg(dir.path());
        let output = mount.output().expect("mount");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "be root, or set CIRO_TEST_NO_MOUNT=1 to go without: {said}");
        Some(Self(dir))
    }

    pub fn path(&self) -> &std::path::Path {
        self.0.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}
