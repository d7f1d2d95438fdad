//! Makes the changes of a line on this machine.
//!
//! Invariants
//!
//! * All new bytes are on their disks before the first file is changed, so a full disk changes nothing.
//! * A file that has only grown, and the target of `>`, are written in place, because others may have them open. Every
//!   other file is replaced at once, and keeps its owner and its ACL if this user may give them.
//! * A file is deleted only when all new ones are on the disk, since one of them may be its copy.
//! * The line's outputs keep the order of their times.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fs::{self, File, Permissions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ciro_base::files::parent;
use nix::fcntl::{AT_FDCWD, OFlag};
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{AccessFlags, eaccess, geteuid};
use tempfile::TempPath;

use super::changes::{Change, Edit, When, begins_with};
use super::names::CACHE;
use super::view::{SECOND, Time, time_of};
use crate::error::{Failure, cannot};

/// The time that a file gets if it is written now. A file server has its own clock.
pub(super) fn now_on_disk(here: &Path) -> io::Result<Time> {
    let file = tempfile::tempfile_in(here).or_else(|_| tempfile::tempfile())?;
    Ok(time_of(&file.metadata()?))
}

struct Writer<'a> {
    changes: &'a [Change],
    /// The time of the newest output.
    newest: Time,
    /// The worker's times of the outputs, newest first.
    order: Vec<Time>,
    removes: bool,
    /// The directories that are removed again unless all succeeds.
    made: Vec<PathBuf>,
    staged: Vec<(&'a Change, Staged)>,
    /// For each disk, a file without a name that holds the space for the writes in place.
    spaces: BTreeMap<u64, File>,
}

enum Staged {
    /// The new entry is beside its place.
    Beside(TempPath),
    /// The old file has another name beside its new place.
    Renamed(TempPath),
    /// The file keeps this many bytes, and gets the rest from `bytes`.
    InPlace { kept: u64, bytes: PathBuf },
}

/// `is_target` says whether the line writes into the file that is at a place.
pub(super) fn write(changes: &[Change], newest: Time, is_target: &dyn Fn(&Path) -> bool) -> Result<(), Failure> {
    let during = changes.iter().filter_map(|it| if let Some(When::During(time)) = it.time { Some(time) } else { None });
    let order = BTreeSet::from_iter(during).into_iter().rev().collect();
    let removes = changes.iter().any(|change| change.edit == Edit::Remove);
    let mut writer = Writer { changes, newest, order, removes, made: vec![], staged: vec![], spaces: BTreeMap::new() };
    for change in changes {
        writer
            .prepare(change, is_target(&change.place))
            .map_err(|error| cannot("write", &change.local, &error).hint("nothing was written"))?;
    }
    writer.commit().map_err(|failure| failure.hint("other files of the line may have been written"))
}

impl<'a> Writer<'a> {
    fn prepare(&mut self, change: &'a Change, is_target: bool) -> io::Result<()> {
        let beside = parent(&change.local);
        match &change.edit {
            Edit::MakeDirectory => {
                fs::create_dir(&change.local)?;
                self.made.push(change.local.clone());
            }
            Edit::Write(bytes) => {
                let staged = self.stage(change, bytes, is_target)?;
                self.staged.push((change, staged));
            }
            Edit::MakeLink(text) => {
                let link = temporary().make_in(beside, |path| std::os::unix::fs::symlink(text, path))?;
                self.staged.push((change, Staged::Beside(link.into_temp_path())));
            }
            Edit::Remove => eaccess(beside, AccessFlags::W_OK)?,
            Edit::Adjust => check_adjustable(change)?,
        }
        Ok(())
    }

    fn stage(&mut self, change: &Change, bytes: &Path, is_target: bool) -> io::Result<Staged> {
        let beside = parent(&change.local);
        let link = |from: &PathBuf| temporary().make_in(beside, |path| fs::hard_link(from, path)).ok();
        if let Some(link) = change.renamed_from.as_ref().and_then(link) {
            return Ok(Staged::Renamed(link.into_temp_path()));
        }
        if let Some(kept) = kept_bytes(change, bytes, is_target)? {
            let mut space = self.space_in(beside)?;
            io::copy(&mut bytes_after(bytes, kept)?, &mut space)?;
            return Ok(Staged::InPlace { kept, bytes: bytes.to_owned() });
        }
        let copy = temporary().tempfile_in(beside)?;
        self.fill(copy.as_file(), bytes, change)?;
        self.set_attributes(copy.path(), change)?;
        Ok(Staged::Beside(copy.into_temp_path()))
    }

    fn space_in(&mut self, directory: &Path) -> io::Result<&File> {
        Ok(match self.spaces.entry(directory.metadata()?.dev()) {
            btree_map::Entry::Occupied(space) => space.into_mut(),
            btree_map::Entry::Vacant(none) => none.insert(tempfile::tempfile_in(directory)?),
        })
    }

    /// Only root can keep the owner, and only a member the group.
    fn fill(&self, mut copy: &File, bytes: &Path, change: &Change) -> io::Result<()> {
        io::copy(&mut File::open(bytes)?, &mut copy)?;
        if let Some(old) = change.local.symlink_metadata().ok().filter(fs::Metadata::is_file) {
            let _ = std::os::unix::fs::fchown(copy, None, Some(old.gid()));
            let _ = std::os::unix::fs::fchown(copy, Some(old.uid()), None);
            let _ = copy_extended_attributes(&change.local, copy);
        }
        if self.removes { copy.sync_all() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), Failure> {
        self.made.clear();
        self.spaces.clear();
        for (change, staged) in std::mem::take(&mut self.staged) {
            self.put(change, staged).map_err(|error| cannot("write", &change.local, &error))?;
        }
        // A directory comes after its entries.
        for change in self.changes.iter().rev() {
            let done = match change.edit {
                Edit::Remove if change.local.symlink_metadata().is_ok_and(|it| it.is_dir()) => {
                    let _ = fs::remove_dir_all(change.local.join(CACHE));
                    fs::remove_dir(&change.local)
                }
                Edit::Remove => fs::remove_file(&change.local),
                Edit::Adjust | Edit::MakeDirectory => self.set_attributes(&change.local, change),
                Edit::Write(_) | Edit::MakeLink(_) => Ok(()),
            };
            done.map_err(|error| cannot("change", &change.local, &error))?;
        }
        Ok(())
    }

    fn put(&self, change: &Change, staged: Staged) -> io::Result<()> {
        match staged {
            Staged::Beside(entry) => return Ok(entry.persist(&change.local)?),
            Staged::Renamed(link) => link.persist(&change.local)?,
            Staged::InPlace { kept, bytes } => self.write_in_place(&bytes, change, kept)?,
        }
        self.set_attributes(&change.local, change)
    }

    fn write_in_place(&self, bytes: &Path, change: &Change, kept: u64) -> io::Result<()> {
        let mut from = bytes_after(bytes, kept)?;
        let mut to = File::options().append(true).custom_flags(OFlag::O_NOFOLLOW.bits()).open(&change.local)?;
        if kept == 0 {
            to.set_len(0)?;
        }
        io::copy(&mut from, &mut to)?;
        if self.removes { to.sync_all() } else { Ok(()) }
    }

    fn set_attributes(&self, path: &Path, change: &Change) -> io::Result<()> {
        let about = path.symlink_metadata()?;
        if let Some(mode) = change.mode.filter(|mode| *mode != about.mode() & 0o777) {
            let kept = about.mode() & 0o7000;
            // Some file systems have no modes.
            let set = fs::set_permissions(path, Permissions::from_mode(mode | kept));
            set.or_else(|error| if change.edit == Edit::Adjust { Err(error) } else { Ok(()) })?;
        }
        let time = match change.time {
            None => return Ok(()),
            Some(When::At(time)) => spec_of(time),
            // Only the owner may choose a time.
            Some(When::During(_)) if !is_own(&about) => TimeSpec::UTIME_NOW,
            Some(When::During(time)) => spec_of(self.newest - self.order.partition_point(|it| *it > time) as Time),
        };
        Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.staged.clear();
        for directory in self.made.iter().rev() {
            let _ = fs::remove_dir(directory);
        }
    }
}

fn temporary() -> tempfile::Builder<'static, 'static> {
    let mut builder = tempfile::Builder::new();
    builder.prefix(".ciro-");
    builder
}

fn bytes_after(path: &Path, skipped: u64) -> io::Result<File> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(skipped))?;
    Ok(file)
}

/// `None` if the file is to be replaced. It fails for a target that this user may not write.
fn kept_bytes(change: &Change, new: &Path, is_target: bool) -> io::Result<Option<u64>> {
    let local = &change.local;
    let Some(old) =
        local.symlink_metadata().ok().filter(|old| old.is_file() && old.nlink() == 1 && !change.is_other_file)
    else {
        return Ok(None);
    };
    // A program that runs cannot be opened either.
    let has_grown = match File::options().append(true).open(local) {
        Err(error) if is_target => return Err(error),
        opened => opened.is_ok() && begins_with(new, local),
    };
    Ok(if has_grown { Some(old.len()) } else { is_target.then_some(0) })
}

/// These hold the ACL. Without it, the file's group would get the rights of the ACL's mask.
fn copy_extended_attributes(from: &Path, to: &File) -> io::Result<()> {
    let (mut names, mut value) = (vec![0; 64 << 10], vec![0; 64 << 10]);
    let length = rustix::fs::llistxattr(from, &mut names[..])?;
    let is_copied = |name: &&[u8]| name.starts_with(b"user.") || name.starts_with(b"system.");
    for name in names[..length].split(|byte| *byte == 0).filter(is_copied) {
        let length = rustix::fs::lgetxattr(from, name, &mut value[..])?;
        rustix::fs::fsetxattr(to, name, &value[..length], rustix::fs::XattrFlags::empty())?;
    }
    Ok(())
}

fn check_adjustable(change: &Change) -> io::Result<()> {
    let is_touch = change.mode.is_none() && matches!(change.time, Some(When::During(_)));
    match change.local.symlink_metadata()? {
        about if is_own(&about) => Ok(()),
        _ if is_touch => Ok(eaccess(&change.local, AccessFlags::W_OK)?),
        _ => Err(io::ErrorKind::PermissionDenied.into()),
    }
}

fn is_own(about: &fs::Metadata) -> bool {
    geteuid().is_root() || about.uid() == geteuid().as_raw()
}

fn spec_of(time: Time) -> TimeSpec {
    TimeSpec::new(time.div_euclid(SECOND).try_into().unwrap_or(0), time.rem_euclid(SECOND).try_into().unwrap_or(0))
}
