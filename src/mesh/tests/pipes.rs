//! Pipes between a coordinator and a worker, over both transports.

use std::pin::pin;

use futures::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc::Receiver;

use super::*;
use crate::pipe::{Incoming, OpenError, PER_PEER_MAX, Pipe};

struct Pair {
    node: Node,
    worker: Node,
    incoming: Receiver<Incoming>,
}

impl Pair {
    /// The node has the smallest window.
    async fn over(transport: &str) -> Self {
        let options = Options { listen: vec![transport.to_owned()], max_connections: 4_096, ..coordinator() };
        let coordinator = node(1, options).await.echo();
        let worker = node(7, worker(&[&coordinator])).await.echo();
        let incoming = worker.handle.serve_pipes();
        coordinator.connected_to(worker.id()).await;
        Self { node: coordinator, worker, incoming }
    }

    /// The node's end and the worker's.
    async fn open(&mut self) -> (Pipe, Pipe) {
        let accepting = async {
            let incoming = self.incoming.recv().await.unwrap();
            assert_eq!((incoming.peer, &incoming.header[..]), (self.node.id(), &b"header"[..]));
            incoming.accept().await.unwrap()
        };
        let (near, far) = tokio::join!(self.node.handle.open_pipe(self.worker.id(), b"header"), accepting);
        (near.unwrap(), far)
    }
}

/// Writes `bytes` and drops the pipe, while the other end reads them all.
async fn transfer(mut from: Pipe, mut to: Pipe, bytes: &[u8]) {
    let mut read = Vec::new();
    let (written, ended) = tokio::join!(async move { from.write_all(bytes).await }, to.read_to_end(&mut read));
    assert_eq!((written.ok(), ended.ok()), (Some(()), Some(bytes.len())));
    assert!(read == bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_pipes_hold_up_neither_requests_nor_another_pipe() {
    let bytes = (0..=250).collect::<Vec<u8>>().repeat(5_000);
    for transport in [TCP, QUIC] {
        let mut pair = Pair::over(transport).await;
        let mut unread = Vec::new();
        for _ in 0..4 {
            let (near, mut far) = pair.open().await;
            far.write_all(&bytes[..512 << 10]).await.unwrap();
            assert!(pin!(far.write(b"more")).now_or_never().is_none(), "the credit is used up");
            unread.push((near, far));
        }
        let (near, far) = pair.open().await;
        transfer(far, near, &bytes).await;
        assert_eq!(pair.worker.ask(pair.node.id(), Lane::Worker, b"heartbeat").await.unwrap(), "heartbeat");

        let (mut near, far) = unread.remove(0);
        drop(far);
        near.closed().await;
        assert_eq!(near.read_to_end(&mut Vec::new()).await.unwrap(), 512 << 10, "a closed pipe keeps its bytes");
        let (mut near, _far) = pair.open().await;
        pair.worker.stop().await;
        assert!(near.read_u8().await.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_refuses_with_its_reason_and_the_most_pipes_leave_streams_for_requests() {
    let mut pair = Pair::over(QUIC).await;
    let refusing = async { pair.incoming.recv().await.unwrap().refuse("not_running", "it has ended").await };
    let (opened, ()) = tokio::join!(pair.node.handle.open_pipe(pair.worker.id(), b""), refusing);
    assert_eq!(opened.err(), Some(OpenError::Refused { code: "not_running".into(), detail: "it has ended".into() }));

    let mut pipes = Vec::new();
    for _ in 0..PER_PEER_MAX {
        pipes.push(pair.open().await);
    }
    assert_eq!(pair.node.handle.open_pipe(pair.worker.id(), b"").await.err(), Some(OpenError::TooMany));
    for lane in [Lane::Worker, Lane::Fetch] {
        assert_eq!(pair.node.ask(pair.worker.id(), lane, b"stop").await.unwrap(), "stop");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_workers_serve_pipes_and_only_for_their_coordinators() {
    let own = node(1, coordinator()).await;
    let worker = node(7, Options { listen: vec![TCP.to_owned()], ..worker(&[&own]) }).await;
    let (mut at_worker, mut at_node) = (worker.handle.serve_pipes(), own.handle.serve_pipes());
    let other = node(2, Options { persistent: addresses(&[&worker, &own]), ..coordinator() }).await;
    for peer in [worker.id(), own.id()] {
        other.connected_to(peer).await;
        assert_eq!(other.handle.open_pipe(peer, b"").await.err(), Some(OpenError::Unreachable));
    }
    assert!(at_worker.try_recv().is_err() && at_node.try_recv().is_err());
    assert_eq!(own.handle.open_pipe(id(9), b"").await.err(), Some(OpenError::Unreachable), "not connected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measure_the_rate_and_the_echo_of_a_pipe() {
    for transport in [TCP, QUIC] {
        let mut pair = Pair::over(transport).await;
        let (mut near, mut far) = pair.open().await;
        let start = clock::instant();
        for _ in 0..1_000 {
            near.write_u8(1).await.unwrap();
            let key = far.read_u8().await.unwrap();
            far.write_u8(key).await.unwrap();
            near.read_u8().await.unwrap();
        }
        let (echo, start) = (start.elapsed() / 1_000, clock::instant());
        transfer(far, near, &vec![7; 100_000_000]).await;
        println!("{transport}: an echo takes {echo:?}, and 100 MB take {:?}", start.elapsed());
    }
}
