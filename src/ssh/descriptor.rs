//! A pipe, socket or terminal that is read and written without a thread in between.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// It is closed when its last clone is dropped.
#[derive(Clone)]
pub(crate) struct Descriptor(Arc<AsyncFd<OwnedFd>>);

impl Descriptor {
    #[expect(deprecated, reason = "its successor is unsafe, and it is sound for a descriptor that it owns")]
    pub fn new(descriptor: impl Into<OwnedFd>) -> io::Result<Self> {
        let descriptor = descriptor.into();
        rustix::io::ioctl_fionbio(&descriptor, true)?;
        Ok(Self(Arc::new(AsyncFd::new(descriptor)?)))
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsyncRead for Descriptor {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(context))?;
            let is_closed = guard.ready().is_read_closed();
            match guard.try_io(|it| Ok(rustix::io::read(it, buffer.initialize_unfilled())?)) {
                Ok(read) => return Poll::Ready(read.map(|size| buffer.advance(size))),
                // The runtime never forgets that a terminal was closed, so another try would follow at once, forever.
                Err(_) if is_closed => return Poll::Ready(Ok(())),
                Err(_) => {}
            }
        }
    }
}

impl AsyncWrite for Descriptor {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.poll_write_ready(context))?;
            let is_closed = guard.ready().is_write_closed();
            match guard.try_io(|it| Ok(rustix::io::write(it, data)?)) {
                Ok(written) => return Poll::Ready(written),
                Err(_) if is_closed => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
                Err(_) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
