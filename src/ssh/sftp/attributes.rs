//! The attributes of files in SFTP: size, owner, mode and times.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use time::OffsetDateTime;

use super::packet::{ATTRS, NAME, Reply, Request};

/// The flags that say which attributes follow.
const SIZE: u32 = 1;
const OWNER: u32 = 2;
const MODE: u32 = 4;
const TIMES: u32 = 8;

/// The attributes that a client wants to set.
#[derive(Default)]
pub struct Changes {
    size: Option<u64>,
    /// User and group.
    owner: Option<(u32, u32)>,
    pub mode: Option<u32>,
    /// Of the last access and the last change, in seconds.
    times: Option<(u32, u32)>,
}

impl Changes {
    pub fn read(request: &mut Request<'_>) -> io::Result<Self> {
        let flags = request.number()?;
        let has = |flag: u32| flags & flag != 0;
        Ok(Self {
            size: if has(SIZE) { Some(request.long()?) } else { None },
            owner: if has(OWNER) { Some((request.number()?, request.number()?)) } else { None },
            mode: if has(MODE) { Some(request.number()? & 0o7777) } else { None },
            times: if has(TIMES) { Some((request.number()?, request.number()?)) } else { None },
        })
    }

    pub fn apply(&self, path: &Path) -> io::Result<()> {
        // `scp` sets the size that a file has already, also if its mode forbids writing.
        if let Some(size) = self.size
            && path.metadata().map(|about| about.is_file() && about.len() != size)?
        {
            File::options().write(true).open(path)?.set_len(size)?;
        }
        if let Some((user, group)) = self.owner {
            chown(path, Some(user), Some(group))?;
        }
        if let Some(mode) = self.mode {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        if let Some((accessed, changed)) = self.times {
            let [last_access, last_modification] =
                [accessed, changed].map(|it| Timespec { tv_sec: it.into(), tv_nsec: 0 });
            rustix::fs::utimensat(CWD, path, &Timestamps { last_access, last_modification }, AtFlags::empty())?;
        }
        Ok(())
    }
}

/// A path that names an open file, whatever has become of its name.
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

pub fn reply(about: &Metadata) -> Reply {
    append(Reply::new(ATTRS), about)
}

/// One name without attributes.
pub fn name_reply(path: &Path) -> Reply {
    let name = path.as_os_str().as_bytes();
    Reply::new(NAME).number(1).bytes(name).bytes(name).number(0)
}

pub fn listing_reply(entries: &[(OsString, Metadata)]) -> Reply {
    let mut reply = Reply::new(NAME).number(entries.len() as u32);
    for (name, about) in entries {
        reply = append(reply.bytes(name.as_bytes()).bytes(&long_line(name, about)), about);
    }
    reply
}

fn append(reply: Reply, about: &Metadata) -> Reply {
    let [accessed, changed] = [about.atime(), about.mtime()].map(|secs| u32::try_from(secs).unwrap_or(0));
    let reply = reply.number(SIZE | OWNER | MODE | TIMES).long(about.len());
    [about.uid(), about.gid(), about.mode(), accessed, changed].into_iter().fold(reply, Reply::number)
}

/// The line of `ls -l`, which clients show as it is. Its time is in UTC.
fn long_line(name: &OsStr, about: &Metadata) -> Vec<u8> {
    let kind = char::from(b"?pc?d?b?-?l?s???"[(about.mode() >> 12 & 15) as usize]);
    let right = |(index, letter): (usize, char)| if about.mode() & (0o400 >> index) == 0 { '-' } else { letter };
    let rights: String = "rwxrwxrwx".char_indices().map(right).collect();
    let at = OffsetDateTime::from_unix_timestamp(about.mtime()).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let numbers = format!("{:>4} {:<8} {:<8} {:>8}", about.nlink(), about.uid(), about.gid(), about.len());
    let line = format!("{kind}{rights} {numbers} {} {:02}:{:02} ", at.date(), at.hour(), at.minute());
    [line.as_bytes(), name.as_bytes()].concat()
}
