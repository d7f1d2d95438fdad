//! The SFTP server, for `scp` and `sftp`: version 3 of the protocol, with the extensions of OpenSSH that those use.
//!
//! It is a process of its own on standard input and output, with the directory and the rights of a shell. It answers
//! one request after the other. Names are bytes, as on the disk.

mod attributes;
mod packet;

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, ReadDir};
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use self::attributes::Changes;
use self::packet::{DATA_MAX, PACKET_MAX, Reply, Request};

const INIT: u8 = 1;
const OPEN: u8 = 3;
const CLOSE: u8 = 4;
const READ: u8 = 5;
const WRITE: u8 = 6;
const LSTAT: u8 = 7;
const FSTAT: u8 = 8;
const SETSTAT: u8 = 9;
const FSETSTAT: u8 = 10;
const OPENDIR: u8 = 11;
const READDIR: u8 = 12;
const REMOVE: u8 = 13;
const MKDIR: u8 = 14;
const RMDIR: u8 = 15;
const REALPATH: u8 = 16;
const STAT: u8 = 17;
const RENAME: u8 = 18;
const READLINK: u8 = 19;
const SYMLINK: u8 = 20;
const EXTENDED: u8 = 200;

/// With their versions.
const EXTENSIONS: [(&str, &str); 7] = [
    ("posix-rename@openssh.com", "1"),
    ("hardlink@openssh.com", "1"),
    ("fsync@openssh.com", "1"),
    ("limits@openssh.com", "1"),
    ("statvfs@openssh.com", "2"),
    ("lsetstat@openssh.com", "1"),
    ("copy-data", "1"),
];

/// Open files and directories. A further one is refused.
const HANDLES_MAX: usize = 512;

/// Entries of a directory in one reply.
const NAMES_MAX: usize = 100;

#[derive(Default)]
struct Server {
    files: HashMap<u64, File>,
    directories: HashMap<u64, ReadDir>,
    newest_handle: u64,
}

/// Serves until the end of the input.
pub(crate) fn serve() -> io::Result<()> {
    let mut input = BufReader::new(io::stdin());
    // Unlike `stdout`, it does not search its data for lines.
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut server = Server::default();
    while let Some(packet) = packet::read(&mut input)? {
        output.write_all(&server.answer(&packet)?)?;
    }
    Ok(())
}

impl Server {
    fn answer(&mut self, packet: &[u8]) -> io::Result<Vec<u8>> {
        let mut request = Request(packet);
        let kind = request.byte()?;
        let id = request.number()?;
        if kind == INIT {
            return Ok(packet::greeting(&EXTENSIONS));
        }
        let reply = self.carry_out(kind, &mut request).unwrap_or_else(|error| Reply::error(&error));
        Ok(reply.finish(id))
    }

    fn carry_out(&mut self, kind: u8, request: &mut Request<'_>) -> io::Result<Reply> {
        match kind {
            OPEN => self.open(&found(request.path()?), request.number()?, &Changes::read(request)?),
            CLOSE => self.close(request.handle()?),
            READ => read(self.file(request)?, request.long()?, request.number()?),
            WRITE => write(self.file(request)?, request.long()?, request.bytes()?),
            LSTAT => Ok(attributes::reply(&found(request.path()?).symlink_metadata()?)),
            STAT => Ok(attributes::reply(&found(request.path()?).metadata()?)),
            FSTAT => Ok(attributes::reply(&self.file(request)?.metadata()?)),
            SETSTAT => change(request.path()?, request),
            FSETSTAT => change(&attributes::path_of(self.file(request)?), request),
            OPENDIR => self.open_directory(request.path()?),
            READDIR => self.read_directory(request.handle()?),
            REMOVE => fs::remove_file(request.path()?).map(Reply::done),
            MKDIR => make_directory(request.path()?, &Changes::read(request)?),
            RMDIR => fs::remove_dir(request.path()?).map(Reply::done),
            REALPATH => Ok(attributes::name_reply(&resolve(request.path()?)?)),
            RENAME => rename_to_new(request.path()?, request.path()?),
            READLINK => Ok(attributes::name_reply(&request.path()?.read_link()?)),
            // The target is first, as OpenSSH sends it.
            SYMLINK => symlink(request.path()?, request.path()?).map(Reply::done),
            EXTENDED => self.extension(request),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn extension(&self, request: &mut Request<'_>) -> io::Result<Reply> {
        match request.bytes()? {
            b"posix-rename@openssh.com" => fs::rename(request.path()?, request.path()?).map(Reply::done),
            b"hardlink@openssh.com" => fs::hard_link(request.path()?, request.path()?).map(Reply::done),
            b"fsync@openssh.com" => self.file(request)?.sync_all().map(Reply::done),
            b"statvfs@openssh.com" => describe_disk(request.path()?),
            b"lsetstat@openssh.com" => change_unless_link(request.path()?, request),
            b"copy-data" => self.copy(request),
            b"limits@openssh.com" => {
                let limits = [PACKET_MAX, DATA_MAX, DATA_MAX, HANDLES_MAX];
                Ok(limits.into_iter().fold(Reply::new(packet::EXTENDED_REPLY), |reply, limit| reply.long(limit as u64)))
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// A length of 0 stands for the rest of the file. A device would never end, so its size of 0 counts too.
    fn copy(&self, request: &mut Request<'_>) -> io::Result<Reply> {
        let mut source = self.file(request)?;
        let start = request.long()?;
        let length = request.long()?;
        let mut target = self.file(request)?;
        let rest = source.metadata()?.len().saturating_sub(start);
        source.seek(SeekFrom::Start(start))?;
        target.seek(SeekFrom::Start(request.long()?))?;
        io::copy(&mut source.take(if length == 0 { rest } else { length.min(rest) }), &mut target)?;
        Ok(Reply::done(()))
    }

    fn open(&mut self, path: &Path, wishes: u32, attributes: &Changes) -> io::Result<Reply> {
        let mut flags = match wishes & 3 {
            2 => OFlags::WRONLY,
            3 => OFlags::RDWR,
            _ => OFlags::RDONLY,
        };
        for (wish, flag) in [(4, OFlags::APPEND), (8, OFlags::CREATE), (16, OFlags::TRUNC), (32, OFlags::EXCL)] {
            flags.set(flag, wishes & wish != 0);
        }
        let handle = self.new_handle()?;
        let file =
            rustix::fs::open(path, flags | OFlags::NOCTTY, Mode::from_raw_mode(attributes.mode.unwrap_or(0o666)))?;
        self.files.insert(handle, file.into());
        Ok(Reply::handle(handle))
    }

    fn open_directory(&mut self, path: &Path) -> io::Result<Reply> {
        let handle = self.new_handle()?;
        self.directories.insert(handle, path.read_dir()?);
        Ok(Reply::handle(handle))
    }

    fn new_handle(&mut self) -> io::Result<u64> {
        if self.files.len() + self.directories.len() >= HANDLES_MAX {
            return Err(io::Error::other("too many open files"));
        }
        self.newest_handle += 1;
        Ok(self.newest_handle)
    }

    fn file(&self, request: &mut Request<'_>) -> io::Result<&File> {
        self.files.get(&request.handle()?).ok_or_else(unknown_handle)
    }

    fn close(&mut self, handle: u64) -> io::Result<Reply> {
        let closed = self.files.remove(&handle).map(drop).or_else(|| self.directories.remove(&handle).map(drop));
        closed.map(Reply::done).ok_or_else(unknown_handle)
    }

    fn read_directory(&mut self, handle: u64) -> io::Result<Reply> {
        let directory = self.directories.get_mut(&handle).ok_or_else(unknown_handle)?;
        let mut entries = Vec::new();
        while entries.len() < NAMES_MAX
            && let Some(entry) = directory.next().transpose()?
        {
            match entry.metadata() {
                Ok(about) => entries.push((entry.file_name(), about)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(if entries.is_empty() { Reply::end() } else { attributes::listing_reply(&entries) })
    }
}

fn unknown_handle() -> io::Error {
    io::Error::other("the handle is not open")
}

fn read(file: &File, offset: u64, size: u32) -> io::Result<Reply> {
    let mut data = vec![0; DATA_MAX.min(size as usize)];
    Ok(match file.read_at(&mut data, offset)? {
        0 if size > 0 => Reply::end(),
        size => Reply::new(packet::DATA).bytes(&data[..size]),
    })
}

fn write(file: &File, offset: u64, data: &[u8]) -> io::Result<Reply> {
    file.write_all_at(data, offset).map(Reply::done)
}

fn change(path: &Path, request: &mut Request<'_>) -> io::Result<Reply> {
    Changes::read(request)?.apply(path).map(Reply::done)
}

/// Linux has no mode for a link. Only the times and the owner of one could be changed, which no client needs.
fn change_unless_link(path: &Path, request: &mut Request<'_>) -> io::Result<Reply> {
    if path.symlink_metadata()?.is_symlink() { Err(io::ErrorKind::Unsupported.into()) } else { change(path, request) }
}

fn describe_disk(path: &Path) -> io::Result<Reply> {
    let disk = rustix::fs::statvfs(path)?;
    let blocks = [disk.f_bsize, disk.f_frsize, disk.f_blocks, disk.f_bfree, disk.f_bavail];
    // The protocol has only the flags for read-only and nosuid.
    let others = [disk.f_files, disk.f_ffree, disk.f_favail, disk.f_fsid, disk.f_flag.bits() & 3, disk.f_namemax];
    Ok(blocks.into_iter().chain(others).fold(Reply::new(packet::EXTENDED_REPLY), Reply::long))
}

fn make_directory(path: &Path, attributes: &Changes) -> io::Result<Reply> {
    DirBuilder::new().mode(attributes.mode.unwrap_or(0o777)).create(path).map(Reply::done)
}

fn rename_to_new(old: &Path, new: &Path) -> io::Result<Reply> {
    if new.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    fs::rename(old, new).map(Reply::done)
}

/// Editors upload their servers to a relative path such as `.zed_server/…`, and mean the home. A session starts in the
/// project, so the home counts where only it has such a hidden directory.
fn found(path: &Path) -> PathBuf {
    let top = path.iter().next().filter(|top| top.as_encoded_bytes().starts_with(b".") && *top != path);
    let home = std::env::var_os("HOME").map(PathBuf::from);
    let has_it_alone = |home: &PathBuf| top.is_some_and(|top| !Path::new(top).exists() && home.join(top).is_dir());
    home.filter(has_it_alone).unwrap_or_default().join(path)
}

/// The last part need not exist: `scp -r` asks for the directory that it will make.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(if path.as_os_str().as_bytes().is_empty() { Path::new(".") } else { path })?;
    path.canonicalize().or_else(|error| match (error.kind(), path.parent(), path.file_name()) {
        (io::ErrorKind::NotFound, Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        _ => Err(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(reply: &[u8]) -> u8 {
        assert_eq!(reply[4], packet::STATUS);
        reply[12]
    }

    #[test]
    fn cut_unknown_and_huge_requests_get_errors() {
        let mut server = Server::default();
        for kind in INIT + 1..=u8::MAX {
            for rest in [&[][..], &[0, 0], &[255, 255, 255, 255, 1]] {
                let reply = server.answer(&[&[kind, 0, 0, 0, 7], rest].concat()).unwrap();
                assert_eq!(reply[5..9], [0, 0, 0, 7]);
                assert_ne!(status(&reply), 0, "{kind}");
            }
        }
        assert!(server.answer(&[READ, 0]).is_err());
        assert!(packet::read(&mut [255, 255, 255, 255, 0].as_slice()).is_err());
    }

    #[test]
    fn open_files_are_limited_and_a_read_is_cut_to_one_packet() {
        let mut server = Server::default();
        let mut open = || server.open(Path::new("/dev/zero"), 1, &Changes::default());
        assert_eq!((0..HANDLES_MAX + 5).filter(|_| open().is_ok()).count(), HANDLES_MAX);
        assert!(read(&server.files[&1], 0, u32::MAX).unwrap().finish(0).len() <= PACKET_MAX);
    }
}
