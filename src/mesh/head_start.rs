//! A transport whose dials wait, so that those of another transport to the same peer may end first.
//!
//! Invariant: a waiting dial has sent nothing. So if the other one succeeds in time, the peer sees one connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use ciro_domain::PeerId;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::{Multiaddr, Transport};

use super::addresses;

pub(super) struct HeadStart<O, F> {
    pub inner: Boxed<O>,
    /// How long a dial to this peer waits.
    pub wait_for: F,
}

impl<O: Send + 'static, F: Fn(PeerId) -> Option<Duration> + Unpin> Transport for HeadStart<O, F> {
    type Output = O;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<O> as Transport>::ListenerUpgrade;
    type Dial = <Boxed<O> as Transport>::Dial;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let wait = addresses::peer(&address).and_then(&self.wait_for);
        let dial = self.inner.dial(address, options)?;
        let Some(wait) = wait else { return Ok(dial) };
        Ok(Box::pin(async move {
            tokio::time::sleep(wait).await;
            dial.await
        }))
    }

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.inner).poll(context)
    }
}
