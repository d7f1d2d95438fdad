//! The packets of SFTP: a length, a kind, the request's id, and fields. Numbers are big-endian.

use std::ffi::OsStr;
use std::io::{self, BufRead};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

const VERSION: u8 = 2;
pub const STATUS: u8 = 101;
const HANDLE: u8 = 102;
pub const DATA: u8 = 103;
pub const NAME: u8 = 104;
pub const ATTRS: u8 = 105;
pub const EXTENDED_REPLY: u8 = 201;

/// The limit of OpenSSH's client. A larger request ends the session.
pub const PACKET_MAX: usize = 256 << 10;
pub const DATA_MAX: usize = PACKET_MAX - 1_024;

/// `None` at the end of the input.
pub fn read(input: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > PACKET_MAX {
        return Err(io::Error::other(format!("an SFTP request has {length} bytes, and the limit is {PACKET_MAX}")));
    }
    let mut packet = vec![0; length];
    input.read_exact(&mut packet)?;
    Ok(Some(packet))
}

/// The first reply, which has the protocol's version in the place of an id.
pub fn greeting(extensions: &[(&str, &str)]) -> Vec<u8> {
    let fields = extensions.iter().flat_map(|(name, version)| [name, version]);
    fields.fold(Reply::new(VERSION), |reply, field| reply.bytes(field.as_bytes())).finish(3)
}

/// The fields that are still to be read.
pub struct Request<'a>(pub &'a [u8]);

impl<'a> Request<'a> {
    pub fn byte(&mut self) -> io::Result<u8> {
        self.array().map(u8::from_be_bytes)
    }

    pub fn number(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub fn long(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub fn bytes(&mut self) -> io::Result<&'a [u8]> {
        let length = self.number()? as usize;
        self.0.split_off(..length).ok_or_else(cut)
    }

    pub fn path(&mut self) -> io::Result<&'a Path> {
        Ok(Path::new(OsStr::from_bytes(self.bytes()?)))
    }

    pub fn handle(&mut self) -> io::Result<u64> {
        Request(self.bytes()?).long()
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk().ok_or_else(cut)?;
        self.0 = rest;
        Ok(*array)
    }
}

fn cut() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an SFTP request is incomplete")
}

/// A packet whose length and id are still to be filled in.
pub struct Reply(Vec<u8>);

impl Reply {
    pub fn new(kind: u8) -> Self {
        Self(vec![0, 0, 0, 0, kind, 0, 0, 0, 0])
    }

    pub fn done((): ()) -> Self {
        Self::status(0, "Success")
    }

    /// The end of a file or a directory.
    pub fn end() -> Self {
        Self::status(1, "End of file")
    }

    pub fn error(error: &io::Error) -> Self {
        let code = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => 2,
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => 3,
            io::ErrorKind::InvalidData => 5,
            io::ErrorKind::Unsupported => 8,
            _ => 4,
        };
        Self::status(code, &error.to_string())
    }

    fn status(code: u32, message: &str) -> Self {
        Self::new(STATUS).number(code).bytes(message.as_bytes()).bytes(b"en")
    }

    pub fn handle(handle: u64) -> Self {
        Self::new(HANDLE).bytes(&handle.to_be_bytes())
    }

    pub fn number(self, number: u32) -> Self {
        self.append(&number.to_be_bytes())
    }

    pub fn long(self, number: u64) -> Self {
        self.append(&number.to_be_bytes())
    }

    pub fn bytes(self, bytes: &[u8]) -> Self {
        self.number(bytes.len() as u32).append(bytes)
    }

    fn append(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn finish(mut self, id: u32) -> Vec<u8> {
        let length = (self.0.len() - 4) as u32;
        self.0[..4].copy_from_slice(&length.to_be_bytes());
        self.0[5..9].copy_from_slice(&id.to_be_bytes());
        self.0
    }
}
