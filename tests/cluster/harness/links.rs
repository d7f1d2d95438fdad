//! Network links between the processes, and how to cut and delay them.
//!
//! Every node is reached through a relay, whose address is the only one that others know. The relay finds out by the
//! socket which process has connected. So a link has two known ends, and each direction can be cut separately. A cut
//! direction transfers nothing and reports no error: connections stay open, and new ones do not complete their
//! handshake, as if packets were dropped. Data in transit arrive when the link is mended. A one-way cut applies to what
//! the processes send. TCP acknowledgements come from the relay and still pass.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    Node(usize),
    Worker(usize),
}

/// One direction of a link: sender and receiver.
type Way = (Party, Party);

#[derive(Clone)]
pub struct Links {
    cut: watch::Sender<BTreeSet<Way>>,
    delays: Arc<BTreeMap<Way, Duration>>,
    /// In each direction of each connection. `None`: unlimited.
    bytes_per_sec: Option<u32>,
    pids: Arc<Mutex<BTreeMap<u32, Party>>>,
}

impl Links {
    pub fn new() -> Self {
        Self::with_round_trips(&[])
    }

    /// Links of which these have a round trip, in milliseconds.
    pub fn with_round_trips(round_trips: &[(Party, Party, u64)]) -> Self {
        let ways = |&(a, b, ms): &(Party, Party, u64)| [(a, b), (b, a)].map(|way| (way, Duration::from_millis(ms / 2)));
        Self {
            cut: watch::Sender::default(),
            delays: Arc::new(round_trips.iter().flat_map(ways).collect()),
            bytes_per_sec: None,
            pids: Arc::default(),
        }
    }

    pub fn with_bandwidth(bytes_per_sec: u32) -> Self {
        Self { bytes_per_sec: Some(bytes_per_sec), ..Self::new() }
    }

    /// Starts the relay in front of `node`, and returns its port.
    pub async fn relay(&self, node: usize, port: u16, tasks: &Tasks) -> u16 {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let at = listener.local_addr().unwrap().port();
        let (links, group) = (self.clone(), tasks.clone());
        tasks.spawn_until_stopped("relay", async move {
            loop {
                let (dialled, from) = listener.accept().await.unwrap();
                group.spawn_until_stopped("link", links.clone().carry(dialled, from, at, node, port));
            }
        });
        at
    }

    /// Registers the process `pid` as `party`.
    pub fn set_party(&self, pid: u32, party: Party) {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).insert(pid, party);
    }

    pub fn cut(&self, a: Party, b: Party) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Cuts one direction: `listener` receives nothing from `speaker`.
    pub fn cut_one_way(&self, speaker: Party, listener: Party) {
        self.cut.send_modify(|cut| {
            let _ = cut.insert((speaker, listener));
        });
    }

    /// Mends both directions of a link.
    pub fn mend(&self, a: Party, b: Party) {
        self.cut.send_modify(|cut| cut.retain(|way| *way != (a, b) && *way != (b, a)));
    }

    pub fn mend_all(&self) {
        self.cut.send_modify(BTreeSet::clear);
    }

    async fn carry(self, dialled: TcpStream, from: SocketAddr, at: u16, node: usize, port: u16) {
        // A connection that is closed without any data was only a probe. There are many of these while a leader does
        // not answer.
        if !matches!(dialled.peek(&mut [0]).await, Ok(1)) {
            return;
        }
        // A process may connect before its pid is registered.
        let mut dialler = None;
        for _ in 0..100 {
            dialler = self.party_of(from.port(), at);
            if dialler.is_some() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let Some(dialler) = dialler else { return };
        let (there, back) = ((dialler, Party::Node(node)), (Party::Node(node), dialler));
        until_mended(&mut self.cut.subscribe(), there).await;
        let Ok(served) = TcpStream::connect(("127.0.0.1", port)).await else { return };
        let _ = (dialled.set_nodelay(true), served.set_nodelay(true));
        let ((from_a, to_a), (from_b, to_b)) = (dialled.into_split(), served.into_split());
        tokio::join!(self.pump(from_a, to_b, there), self.pump(from_b, to_a, back));
    }

    async fn pump(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, way: Way) {
        let (delay, mut cut) = (self.delays.get(&way).copied().unwrap_or_default(), self.cut.subscribe());
        let (sent, mut under_way) = mpsc::channel(if delay.is_zero() { 1 } else { 1_024 });
        let reading = async move {
            let mut buffer = vec![0; 64 * 1024];
            while let Ok(read @ 1..) = from.read(&mut buffer).await
                && sent.send((clock::instant() + delay, buffer[..read].to_vec())).await.is_ok()
            {
                if let Some(rate) = self.bytes_per_sec {
                    tokio::time::sleep(Duration::from_secs(read as u64) / rate).await;
                }
            }
        };
        let writing = async move {
            while let Some((due, bytes)) = under_way.recv().await {
                if !delay.is_zero() {
                    tokio::time::sleep_until(due.into()).await;
                }
                until_mended(&mut cut, way).await;
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            until_mended(&mut cut, way).await;
        };
        tokio::join!(reading, writing);
    }

    /// The process whose socket is connected from `local` to `remote`.
    fn party_of(&self, local: u16, remote: u16) -> Option<Party> {
        let socket = format!("socket:[{}]", inode(local, remote)?);
        let pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
        pids.into_iter().find(|(pid, _)| has_socket(*pid, &socket)).map(|(_, party)| party)
    }
}

/// Waits until this direction is not cut.
async fn until_mended(cut: &mut watch::Receiver<BTreeSet<Way>>, way: Way) {
    let _ = cut.wait_for(|cut| !cut.contains(&way)).await;
}

/// The inode of the socket that is connected from `local` to `remote`, both on loopback.
fn inode(local: u16, remote: u16) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let ends = (format!("0100007F:{local:04X}"), format!("0100007F:{remote:04X}"));
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        (fields.len() > 9 && (fields[1], fields[2]) == (ends.0.as_str(), ends.1.as_str())).then(|| fields[9].to_owned())
    })
}

fn has_socket(pid: u32, socket: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|target| target.to_str() == Some(socket)))
}
