//! Messages and stored data of members with the first feature level, as bytes: all later builds must be able to read
//! them.
//!
//! The bytes are stored in `src/consensus/formats/level1.txt`, one name and its bytes per line. `UPDATE_GOLDENFILES=1
//! cargo unit ciro-consensus formats` writes the file again; see [`ciro_domain::basics::feature_level`] for when that is allowed.

use std::collections::BTreeSet;
use std::fmt::{Debug, Write as _};

use bytes::Bytes;
use ciro_domain::membership::MembershipError;
use ciro_domain::{Applied, Command, Digest, JobId, NodeId, PeerId, Rejection, Timestamp};
use openraft::Membership;
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::vote::RaftLeaderId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{Blob, Encoded, EncodedEntry, decode, encode, record};
use crate::membership::change::{Change, Changed};
use crate::messages::MemberHealth;
use crate::messages::{
    Answer, Append, Ballot, ChangeMembers, ClockRequest, ForwardedJoinRequest, Frame, HandOver, Hello, JoinRequest,
    KINDS, LeaseIndex, MemberHealthRequest, PreBallot, ReadIndex, RemoteError, SegmentRead, SnapshotBegin,
    SnapshotChunk, SnapshotEnd, StateHashRequest, Submit, Submitted, Transfer,
};
use crate::raft_messages::{Appended, VoteWanted};
use crate::trackers::state_hashes::Hashes;
use crate::types::{Entry, LogId, SnapshotMeta, TypeConfig, Vote};

/// The samples were written at this level.
const FIRST: u32 = 1;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/formats/level1.txt");

/// Collects what this build writes, and checks that the stored bytes are read and written unchanged.
struct Book {
    stored: String,
    written: String,
    kinds: BTreeSet<u8>,
}

impl Book {
    /// Records this build's bytes and returns the stored ones; `None` if the file is being written again.
    fn line(&mut self, name: &str, now: &str) -> Option<String> {
        writeln!(self.written, "{name} {now}").unwrap();
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            return None;
        }
        let line = self.stored.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
        Some(line.unwrap_or_else(|| panic!("no stored sample of {name}")).to_owned())
    }

    fn holds<T: Serialize + DeserializeOwned>(&mut self, name: &str, value: &T) {
        let now = hex::encode(encode(value).unwrap());
        let Some(stored) = self.line(name, &now) else { return };
        assert_eq!(now, stored, "{name} is written differently now");
        let read: T = decode(&hex::decode(&stored).unwrap()).unwrap();
        assert_eq!(hex::encode(encode(&read).unwrap()), stored, "{name} is read differently now");
    }

    fn frame<F: Frame>(&mut self, name: &str, frame: &F, answer: &F::Answer) {
        self.kinds.insert(F::KIND);
        self.holds(&format!("{name}.{}", F::KIND), frame);
        self.holds(&format!("{name}.answer"), answer);
    }

    /// The variants of an enum in order, each decoded from zeros. New variants must come last.
    fn order<E: DeserializeOwned + Debug>(&mut self, name: &str) {
        let variant = |number: u8| {
            let mut bytes = [0; 256];
            bytes[0] = number;
            let read = bincode::serde::decode_from_slice::<E, _>(&bytes, bincode::config::standard());
            read.ok().map(|(variant, _)| format!("{variant:?}"))
        };
        let now = (0..250).map_while(variant).collect::<Vec<_>>().join(" | ");
        let Some(stored) = self.line(name, &now) else { return };
        assert!(now.starts_with(&stored), "the variants of {name} have another order now: {now}");
    }
}

fn node(n: u8) -> NodeId {
    PeerId([n; 32])
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId::new(term, node(1)).to_committed(), index)
}

fn commands() -> Encoded {
    let cancel = Command::Cancel { job: JobId([7; 16]), reason: "no longer needed".into() };
    Encoded { count: 1, bytes: Blob(encode(&cancel).unwrap().into()) }
}

fn entries() -> Vec<Entry> {
    let data = record(FIRST, Timestamp(1_700_000_000_000), [commands()].iter()).unwrap();
    let nodes = [1, 2].map(|n| (node(n), format!("/ip4/192.0.2.{n}/tcp/4001/p2p/{}", node(n))));
    let voters = std::iter::once(nodes.iter().map(|(id, _)| *id).collect()).collect::<Vec<_>>();
    let membership = Membership::new(voters, nodes.into_iter().collect::<std::collections::BTreeMap<_, _>>()).unwrap();
    vec![
        Entry { log_id: log_id(1, 1), payload: openraft::EntryPayload::Membership(membership) },
        Entry { log_id: log_id(2, 2), payload: openraft::EntryPayload::Blank },
        Entry { log_id: log_id(2, 3), payload: openraft::EntryPayload::Normal(EncodedEntry(Blob(data))) },
    ]
}

#[test]
fn formats_of_the_first_level_are_unchanged() {
    let stored = std::fs::read_to_string(FILE).unwrap_or_default();
    let mut book = Book { stored, written: String::new(), kinds: BTreeSet::new() };
    for entry in entries() {
        book.holds(&format!("log.{}", entry.log_id.index), &entry);
    }
    book.holds("vote", &Vote::new(3, node(1)));
    book.holds("position", &log_id(2, 3));
    book.holds("snapshot", &snapshot());
    protocol(&mut book);
    forwarded(&mut book);
    joining(&mut book);
    assert_eq!(book.kinds, KINDS.iter().copied().collect(), "a frame has no sample");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(FILE, &book.written).unwrap();
    } else {
        let [stored, written] = [&book.stored, &book.written].map(|text| text.lines().count());
        assert_eq!(stored, written, "a stored sample is not checked");
    }
}

fn snapshot() -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(log_id(2, 3)), ..SnapshotMeta::default() }
}

/// Messages on the Raft lanes.
fn protocol(book: &mut Book) {
    let vote = Vote::new(3, node(1));
    let hello = Hello { version: 3, node: node(1), incarnation: 7, known: Some(9), newest_level: FIRST };
    book.frame("hello", &hello, &hello);
    let append = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: None,
        entries: entries(),
        leader_commit: Some(log_id(2, 2)),
    };
    book.frame("append", &Append(append), &Appended::Success);
    book.order::<Appended>("appended");
    let ballot = || VoteWanted::from_raft(&VoteRequest::new(vote, Some(log_id(2, 3))));
    let granted = VoteResponse::<TypeConfig>::new(vote, Some(log_id(2, 3)), true);
    book.frame("ballot", &Ballot(ballot()), &granted);
    book.frame("pre-ballot", &PreBallot(ballot()), &granted);
    book.frame("transfer", &Transfer { from: vote, to: node(2), last: Some(log_id(2, 3)) }, &Ok(()));
    book.frame("snapshot-begin", &SnapshotBegin { transfer: 5, meta: snapshot(), length: 1 << 20 }, &65_536);
    let bytes = Blob(Bytes::from_static(b"state"));
    book.frame("snapshot-chunk", &SnapshotChunk { transfer: 5, offset: 65_536, bytes }, &());
    book.frame("snapshot-end", &SnapshotEnd { transfer: 5, vote, hash: [3; 32] }, &SnapshotResponse::new(vote));
    let part = Some(Blob(Bytes::from_static(b"jobs")));
    book.frame("segment-read", &SegmentRead { number: 7, sha256: Digest([4; 32]), offset: 65_536 }, &part);
}

/// Messages on the forward lane, from one member to another.
fn forwarded(book: &mut Book) {
    let request = Some("request".to_owned());
    let replies = vec![Ok(Applied::Unchanged), Err(Rejection::UnknownJob(JobId([7; 16])))];
    let submit = Submit { commands: commands(), limit_ms: 5_000, request_ids: vec!["request".into()] };
    book.frame("submit", &submit, &Ok(Submitted { index: 3, term: 2, replies }));
    book.frame("read-index", &ReadIndex { limit_ms: 5_000, request_id: request.clone() }, &Ok(3));
    book.frame("lease-index", &LeaseIndex {}, &Ok(3));
    let hand_over = HandOver { to: Some(node(2)), limit_ms: 5_000, request_id: request.clone() };
    book.frame("hand-over", &hand_over, &Err(RemoteError::Unknown("why".into())));
    book.frame("ask-condition", &MemberHealthRequest {}, &MemberHealth { sync_p99_us: 1_500, sound: true });
    book.frame("ask-hashes", &StateHashRequest {}, &Hashes::from([(5_000, Digest([6; 32]))]));
    book.frame("ask-clock", &ClockRequest {}, &Timestamp(1_700_000_000_000));
    let change = Change::Add { node: node(2), address: "/ip4/192.0.2.2/tcp/4001".into(), voter: true };
    let change = ChangeMembers { change, force: true, limit_ms: 5_000, request_id: request };
    book.frame("change-members", &change, &Ok(Ok(Changed { settled: true, warnings: vec!["two voters".into()] })));
    book.order::<Applied>("done");
    book.order::<Rejection>("refusals");
    book.order::<RemoteError>("faults");
    book.order::<Change>("changes");
    book.order::<MembershipError>("denied");
}

/// Messages from nodes that are not members yet.
fn joining(book: &mut Book) {
    let address = "/ip4/192.0.2.2/tcp/4001".to_owned();
    let join_request = JoinRequest { incarnation: 7, address: address.clone(), secret: Some([5; 32]), limit_ms: 5_000 };
    let welcome = Answer::Welcome(vec![(node(1), address)]);
    book.frame("knock", &join_request, &welcome);
    book.frame("knocked", &ForwardedJoinRequest { peer: node(2), join_request }, &welcome);
    book.order::<Answer>("answers");
}
