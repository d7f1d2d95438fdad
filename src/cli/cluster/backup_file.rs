//! Backups in pipes. A backup is read more than once, and is checked before it is passed on, so what comes from a pipe
//! or goes to one is kept in a temporary file meanwhile.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use ciro_base::clock;

/// A backup under the name that the user gave it.
pub struct BackupFile {
    pub name: PathBuf,
    /// Removed with this value.
    temporary: Option<PathBuf>,
}

impl BackupFile {
    /// The backup at `name`; `-` is standard input.
    pub fn to_read(name: &Path) -> io::Result<Self> {
        if !is_stream(name) {
            return Ok(Self { name: name.to_owned(), temporary: None });
        }
        let backup = Self::to_write(name);
        let mut copy = File::options().write(true).create_new(true).mode(0o600).open(backup.path())?;
        if ciro_base::operator_files::is_stdin(name) {
            io::copy(&mut ciro_base::operator_files::stdin()?, &mut copy)?;
        } else {
            io::copy(&mut File::open(name)?, &mut copy)?;
        }
        Ok(backup)
    }

    /// A place for a backup that [`Self::publish`] moves to `name`; `-` is standard output.
    pub fn to_write(name: &Path) -> Self {
        let part = format!(".{}.{}.part", name.file_name().unwrap_or_default().display(), clock::uuid());
        // A rename can not move a file to another disk.
        let path = if is_stream(name) { std::env::temp_dir().join(part) } else { name.with_file_name(part) };
        Self { name: name.to_owned(), temporary: Some(path) }
    }

    /// Where the bytes are.
    pub fn path(&self) -> &Path {
        self.temporary.as_deref().unwrap_or(&self.name)
    }

    pub fn publish(&self) -> io::Result<()> {
        if !is_stream(&self.name) {
            return std::fs::rename(self.path(), &self.name).and_then(|()| ciro_base::files::sync_parent(&self.name));
        }
        let mut out: Box<dyn Write> = if self.name == Path::new("-") {
            Box::new(io::stdout().lock())
        } else {
            Box::new(File::options().write(true).open(&self.name)?)
        };
        io::copy(&mut File::open(self.path())?, &mut out)?;
        out.flush()
    }
}

impl Drop for BackupFile {
    fn drop(&mut self) {
        if let Some(path) = &self.temporary {
            // The file may not exist, or has its final name.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Whether the name stands for a standard stream, a pipe or a device.
pub fn is_stream(name: &Path) -> bool {
    let is_special = |found: std::fs::Metadata| !found.is_file() && !found.is_dir();
    ["-", "/dev/stdout"].map(Path::new).contains(&name) || std::fs::metadata(name).is_ok_and(is_special)
}
