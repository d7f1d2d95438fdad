//! The frames of an open pipe.
//!
//! ```text
//! u8 kind | u32 BE number | for the two kinds of data: that many bytes
//! ```

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Most bytes of data in one frame.
pub const DATA_MAX: usize = 64 << 10;

const HEAD: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A few bytes that have not waited for the window.
    Urgent(Bytes),
    /// Bytes that occupy the window until their arrival is confirmed.
    Part(Bytes),
    /// So many further parts have arrived. They may still be unread.
    Arrived(usize),
    /// So many further bytes were read. Zero only shows that the sender is alive.
    Credit(usize),
    /// The sender writes no more.
    End,
    /// The sender neither writes nor reads any more.
    Close,
}

/// What no honest peer sends. It ends the pipe.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer has sent {0}")]
pub struct Violation(pub &'static str);

impl From<Violation> for io::Error {
    fn from(violation: Violation) -> Self {
        Self::new(io::ErrorKind::InvalidData, violation)
    }
}

impl Frame {
    /// In one piece, so that a keystroke is one packet.
    pub fn encode(&self) -> Bytes {
        let (kind, number, data): (u8, usize, &[u8]) = match self {
            Self::Urgent(data) => (0, data.len(), data),
            Self::Part(data) => (1, data.len(), data),
            Self::Arrived(parts) => (2, *parts, &[]),
            Self::Credit(bytes) => (3, *bytes, &[]),
            Self::End => (4, 0, &[]),
            Self::Close => (5, 0, &[]),
        };
        let mut bytes = BytesMut::with_capacity(HEAD + data.len());
        bytes.put_u8(kind);
        bytes.put_u32(u32::try_from(number).unwrap_or(u32::MAX));
        bytes.put_slice(data);
        bytes.freeze()
    }

    pub async fn read(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut head = [0; HEAD];
        reader.read_exact(&mut head).await?;
        let [kind, number @ ..] = head;
        let number = u32::from_be_bytes(number) as usize;
        Ok(match kind {
            0 => Self::Urgent(read_data(reader, number).await?),
            1 => Self::Part(read_data(reader, number).await?),
            2 => Self::Arrived(number),
            3 => Self::Credit(number),
            4 => Self::End,
            5 => Self::Close,
            _ => return Err(Violation("an unknown kind of frame").into()),
        })
    }
}

async fn read_data(reader: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Bytes> {
    if !(1..=DATA_MAX).contains(&length) {
        return Err(Violation("a frame that is empty or too large").into());
    }
    let mut data = vec![0; length];
    reader.read_exact(&mut data).await?;
    Ok(data.into())
}
