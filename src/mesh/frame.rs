//! The framing of messages on a lane's stream.
//!
//! ```text
//! u32 BE length of body | u64 BE request id | u8 kind | body
//! ```
//!
//! The length is checked before anything is allocated, and memory grows with the bytes that have arrived, not with the
//! announced length. Only an answer of up to one part of a file gets its memory at once.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::distance::transfer_time;
use super::fetch::PART_MAX;

const HEAD: usize = 13;

/// Memory allocated for a body before any of it has arrived, in bytes.
const FIRST_ALLOCATION: usize = 64 * 1024;

/// A part of a file with the fields around it.
const WHOLE_ANSWER_MAX: usize = PART_MAX as usize + 1024;

/// Time for a body to arrive, besides what its bytes take on the slowest link.
const BODY_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Request = 0,
    Answer = 1,
    /// The request had no effect; the body is the reason.
    Refusal = 2,
    /// There will be no answer; the request may have had an effect.
    Dropped = 3,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub len: usize,
    pub id: u64,
    pub kind: Kind,
}

/// The next frame's head, or `None` if the stream ended.
///
/// # Errors
///
/// `InvalidData` for a body over `limit` or an unknown kind: the stream cannot be used further.
pub(super) async fn read_head(reader: &mut (impl AsyncRead + Unpin), limit: usize) -> io::Result<Option<Head>> {
    let mut head = [0u8; HEAD];
    match reader.read_exact(&mut head).await {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let [l0, l1, l2, l3, id @ .., kind] = head;
    let len = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
    if len > limit {
        return Err(invalid(format!("frame of {len} bytes is over the limit of {limit}")));
    }
    let kind = match kind {
        0 => Kind::Request,
        1 => Kind::Answer,
        2 => Kind::Refusal,
        3 => Kind::Dropped,
        other => return Err(invalid(format!("unknown kind of frame {other}"))),
    };
    Ok(Some(Head { len, id: u64::from_be_bytes(id), kind }))
}

/// Reads the body after a checked head. Its time is limited, since an incomplete one occupies memory.
pub(super) async fn read_body(reader: &mut (impl AsyncRead + Unpin), len: usize) -> io::Result<Bytes> {
    let mut body = Vec::with_capacity(len.min(FIRST_ALLOCATION));
    timeout(BODY_LIMIT + transfer_time(len), reader.take(len as u64).read_to_end(&mut body)).await??;
    if body.len() < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(body.into())
}

/// As [`read_body`], on a stream that this node has opened. A body that grows would be copied several times.
pub(super) async fn read_answer(reader: &mut (impl AsyncRead + Unpin), len: usize) -> io::Result<Bytes> {
    if len > WHOLE_ANSWER_MAX {
        return read_body(reader, len).await;
    }
    let mut body = vec![0; len];
    timeout(BODY_LIMIT + transfer_time(len), reader.read_exact(&mut body)).await??;
    Ok(body.into())
}

/// Reads a body and discards it.
pub(super) async fn skip_body(reader: &mut (impl AsyncRead + Unpin), len: usize) -> io::Result<()> {
    tokio::io::copy(&mut reader.take(len as u64), &mut tokio::io::sink()).await.map(drop)
}

/// Writes a frame into `writer`'s buffer. The caller has checked the body's length.
pub(super) async fn write(writer: &mut (impl AsyncWrite + Unpin), id: u64, kind: Kind, body: &[u8]) -> io::Result<()> {
    let len = u32::try_from(body.len()).map_err(|_| invalid("body over 4 GiB".to_owned()))?;
    let mut head = [0u8; HEAD];
    head[..4].copy_from_slice(&len.to_be_bytes());
    head[4..12].copy_from_slice(&id.to_be_bytes());
    head[12] = kind as u8;
    writer.write_all(&head).await?;
    writer.write_all(body).await
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn written_frames_are_read_unchanged() {
        let mut wire = Vec::new();
        write(&mut wire, 7, Kind::Answer, b"hello").await.unwrap();
        let mut reader = wire.as_slice();
        let head = read_head(&mut reader, 5).await.unwrap().unwrap();
        assert_eq!((head.len, head.id, head.kind), (5, 7, Kind::Answer));
        assert_eq!(&read_body(&mut reader, head.len).await.unwrap()[..], b"hello");
        assert!(read_head(&mut reader, 5).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn an_invalid_frame_header_is_refused_before_the_body() {
        let mut wire = Vec::new();
        write(&mut wire, 7, Kind::Request, b"hello").await.unwrap();
        let error = read_head(&mut wire.as_slice(), 4).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        wire[12] = 9;
        let error = read_head(&mut wire.as_slice(), 5).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn a_body_that_ends_early_is_an_error() {
        let error = read_body(&mut b"hel".as_slice(), 5).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        for len in [5, usize::MAX >> 32] {
            let error = read_answer(&mut b"hel".as_slice(), len).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reading_an_incomplete_body_times_out() {
        let (mut peer, mut reader) = tokio::io::duplex(16);
        peer.write_all(b"hel").await.unwrap();
        let error = read_body(&mut reader, 5).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
