//! Tests that the formats of all feature levels stay readable.
//!
//! `src/domain/tests/samples/level1.txt` has one command per line, encoded and as text; `level1.state` is a state,
//! `level1.segment` a segment of the archive. The files of later levels have what each of them added.
//! `UPDATE_GOLDENFILES=1 cargo unit ciro-domain formats` writes missing files. Existing ones stay: a change of a format
//! needs a new level, see [`crate::basics::feature_level`].

mod level3;
mod level4;
mod level5;
mod level6;
mod level7;
mod level8;
mod level9;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::access::{create, secret};
use super::archive::whole;
use super::chain::{felt, item, target};
use super::fixture::{SMALL, bytes, check, job, worker};
use super::properties::record;
use crate::access::{AccessCommand, Accounts, Caller, Identity, KafkaRights, Right};
use crate::apply::Position;
use crate::basics::feature_level::{ACCESS, FIRST};
use crate::basics::ids::Digest;
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry};
use crate::journal::kafka::Partition;
use crate::membership;
use crate::money::chain::{Block, ChainCommand, Stage};
use crate::state::State;
use crate::state::archive::{Retain, head, seal};
use crate::workers::reputation::Rules;

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/samples");

/// Number of samples of each kind of command.
const EACH: usize = 3;

/// The kind of a command. All kinds are listed, so that a new one is assigned to its level.
fn kind(command: &Command) -> &'static str {
    match command {
        Command::Submit(_) => "submit",
        Command::Cancel { .. } => "cancel",
        Command::RegisterWorker { .. } => "register_worker",
        Command::UnregisterWorker { .. } => "unregister_worker",
        Command::Drain { .. } => "drain",
        Command::Resume { .. } => "resume",
        Command::SetLiveness { .. } => "set_verdict",
        Command::Assign { .. } => "assign",
        Command::AssignHourly { .. } => "assign_hourly",
        Command::Started { .. } => "started",
        Command::Renew { .. } => "renew",
        Command::Expire { .. } => "expire",
        Command::Decline { .. } => "decline",
        Command::Complete(_) => "complete",
        Command::Fail(_) => "fail",
        Command::PassDeadline { .. } => "pass_deadline",
        Command::Delivered { .. } => "delivered",
        Command::Retry { .. } => "retry",
        Command::Ingest(_) => "ingest",
        Command::SeekIntake { .. } => "seek_intake",
        Command::ResetIntake { .. } => "reset_intake",
        Command::ReplayLetter { .. } => "replay_letter",
        Command::DropLetter { .. } => "drop_letter",
        Command::ForgetSink { .. } => "forget_sink",
        Command::Chain(act) => chain_kind(act),
        Command::CalledBack { .. } => "called_back",
        Command::Member(act) => member_kind(act),
        Command::Retain(Retain::Hold { .. }) => "retain hold",
        Command::Retain(Retain::Drop { .. }) => "retain drop",
        Command::Retain(Retain::Expire { .. }) => "retain expire",
        Command::RaiseLevel { .. } => "raise_level",
        Command::SetRules(_) => "set_rules",
        Command::MarkPartitionStuck { .. } => "stick_intake",
        Command::ByClient { caller, .. } => match caller.identity {
            Identity::Anonymous => "by anonymous",
            Identity::Token(_) => "by token",
            Identity::Local { .. } => "by local user",
        },
        Command::Access(act) => access_kind(act),
        Command::NoteEpochs(_) => "note_epochs",
        Command::NotReady { .. } => "not_ready",
        Command::File(act) => level3::file_kind(act),
        Command::Child(act) => level3::child_kind(act),
        Command::Lot(_) => "lot",
        Command::FailAfter { .. } => "fail_after",
        Command::Streamed { .. } => "streamed",
        Command::Vault(_) => "vault",
        Command::Model(_) => "model",
        Command::Replace { .. } => "replace",
        Command::Batch(_) => "batch",
        Command::NoteCalls { .. } => "note_calls",
        Command::Enter { .. } => "enter",
        Command::Decided(_) => "decided",
        Command::SetCurrency(_) => "set_currency",
    }
}

fn access_kind(act: &AccessCommand) -> &'static str {
    match act {
        AccessCommand::Create(_) => "access create",
        AccessCommand::Rotate { .. } => "access rotate",
        AccessCommand::Revoke { .. } => "access revoke",
        AccessCommand::Require { .. } => "access require",
        AccessCommand::Optional => "access optional",
        AccessCommand::SetKafka(_) => "access set_kafka",
        AccessCommand::CloseAdmission => "access close_admission",
        AccessCommand::OpenAdmission => "access open_admission",
        AccessCommand::AdmitWorker { .. } => "access admit_worker",
        AccessCommand::DismissWorker { .. } => "access dismiss_worker",
        AccessCommand::InviteWorker { .. } => "access invite_worker",
        AccessCommand::RedeemWorker { .. } => "access redeem_worker",
        AccessCommand::Note { .. } => "access note",
        AccessCommand::TrustWorker(_) => "access trust_worker",
        AccessCommand::DistrustWorker(_) => "access distrust_worker",
        AccessCommand::BlockWorker(_) => "access block_worker",
        AccessCommand::PardonWorker(_) => "access pardon_worker",
        AccessCommand::InviteTrusted { .. } => "access invite_trusted",
        AccessCommand::CreateOnlyTrusted(_) => "access create_only_trusted",
        AccessCommand::CreatePrepaid { .. } => "access create_prepaid",
        AccessCommand::Credit { .. } => "access credit",
        AccessCommand::Books(_) => "access books",
        AccessCommand::Renew { .. } => "access renew",
        AccessCommand::Ticket(_) => "access ticket",
        AccessCommand::Bind(_) => "access bind",
        AccessCommand::Share(_) => "access share",
        AccessCommand::Repair(_) => "access repair",
    }
}

fn chain_kind(act: &ChainCommand) -> &'static str {
    match act {
        ChainCommand::RaiseEpoch { .. } => "chain claim",
        ChainCommand::Prepare { .. } => "chain prepare",
        ChainCommand::Skip { .. } => "chain skip",
        ChainCommand::Landed { .. } => "chain landed",
        ChainCommand::Lost { .. } => "chain lost",
        ChainCommand::Close { .. } => "chain close",
        ChainCommand::Abandon { .. } => "chain abandon",
        ChainCommand::Park { .. } => "chain park",
        ChainCommand::Retry { .. } => "chain retry",
        ChainCommand::Drop { .. } => "chain drop",
        ChainCommand::Reset { .. } => "chain reset",
        ChainCommand::EventsRead { .. } => "chain followed",
        ChainCommand::Rewind { .. } => "chain rewind",
        ChainCommand::AcceptedL1 { .. } => "chain accepted_l1",
        ChainCommand::Replan { .. } => "chain replan",
        ChainCommand::ForgetPayees => "chain forget_payees",
    }
}

fn member_kind(act: &membership::MembershipCommand) -> &'static str {
    match act {
        membership::MembershipCommand::Invite { .. } => "member invite",
        membership::MembershipCommand::Revoke { .. } => "member revoke",
        membership::MembershipCommand::Redeem { .. } => "member redeem",
        membership::MembershipCommand::Add { .. } => "member add",
        membership::MembershipCommand::Met { .. } => "member met",
        membership::MembershipCommand::Moved { .. } => "member moved",
        membership::MembershipCommand::SetVoter { .. } => "member set_voter",
        membership::MembershipCommand::Replace { .. } => "member replace",
        membership::MembershipCommand::Remove { .. } => "member remove",
    }
}

/// Commands that the property tests do not generate.
fn others() -> Vec<Command> {
    use crate::membership::MembershipCommand::{Add, Invite, Met, Moved, Redeem, Remove, Replace, Revoke, SetVoter};
    let (id, node, address) = (Digest::of(b"secret"), worker(1), "/ip4/192.0.2.1/tcp/4001".to_owned());
    let members = [
        Invite { id, voter: true, ttl_ms: 60_000 },
        Revoke { id },
        Redeem { id, node, incarnation: 7, address: address.clone() },
        Add { node, address: address.clone(), voter: false },
        Met { node, incarnation: 7 },
        Moved { node, address },
        SetVoter { node, voter: true },
        Replace { dead: node, by: worker(2) },
        Remove { node },
    ];
    let retain = [
        Retain::Hold { hot: 1_000, batch: 100 },
        Retain::Drop { through: 7 },
        Retain::Expire { before: Timestamp(1_700_000_000_000) },
    ];
    let rules = Rules { completed: 16, lost: -26, ..Rules::default() };
    let accepted = ChainCommand::AcceptedL1 { blocks: vec![Block { number: 7, hash: felt(8) }] };
    let chain = [ChainCommand::Reset { target: target(1) }, accepted].map(Command::Chain);
    let one = [Command::RaiseLevel { to: FIRST + 1 }, Command::SetRules(rules)];
    let retain = retain.into_iter().map(Command::Retain);
    members.into_iter().map(Command::Member).chain(retain).chain(chain).chain(one).collect()
}

/// Number of kinds of the first level, and of the second.
const KINDS: usize = 53;
const KINDS_OF_LEVEL2: usize = 19;

/// Commands that the second level added.
fn of_level2() -> Vec<Command> {
    let (id, token, address) = (Digest::of(b"invitation"), secret(1).id, IpAddr::from([192, 0, 2, 1]));
    let access = [
        create(1, &[Right::Admin], None),
        create(2, &[Right::Submit, Right::Read], Some(60_000)),
        AccessCommand::Rotate { token, digest: secret(3).digest(), grace_ms: 1_000 },
        AccessCommand::Revoke { token: secret(2).id, force: false },
        AccessCommand::Require { trial_ms: Some(600_000) },
        AccessCommand::Require { trial_ms: None },
        AccessCommand::SetKafka(KafkaRights { spend: false, accounts: Accounts::None }),
        AccessCommand::CloseAdmission,
        AccessCommand::InviteWorker { id, ttl_ms: 60_000 },
        AccessCommand::AdmitWorker { worker: worker(1) },
        AccessCommand::RedeemWorker { id, worker: worker(2) },
        AccessCommand::DismissWorker { worker: worker(1) },
        AccessCommand::Note { action: "backup".to_owned(), target: String::new() },
    ];
    let ends = [AccessCommand::OpenAdmission, AccessCommand::Optional];
    let partition = Partition { topic: "jobs".into(), number: 1 };
    let replan = ChainCommand::Replan { transaction: felt(1), items: vec![item(5, job(1), Stage::Assign)] };
    let by = |identity, address| {
        let command = Box::new(Command::Drain { worker: worker(1) });
        Command::ByClient { caller: Caller { identity, address }, command }
    };
    let mut all: Vec<_> = access.into_iter().map(Command::Access).collect();
    all.extend([
        Command::SeekIntake { partition: partition.clone(), next: 5 },
        Command::NoteEpochs(vec![(partition, 5, 7)]),
        Command::Chain(replan),
        Command::Chain(ChainCommand::ForgetPayees),
        by(Identity::Local { node: worker(9), user: 1_000 }, None),
        by(Identity::Token(token), Some(address)),
        by(Identity::Anonymous, Some(address)),
    ]);
    all.extend(ends.map(Command::Access));
    all
}

/// A state that all of them were applied to, except those that undo others.
fn state_of_level2() -> State {
    let mut state = State::within(SMALL);
    let undone = |command: &Command| matches!(kind(command), "access optional" | "access open_admission");
    let commands = [Command::RaiseLevel { to: ACCESS }].into_iter();
    let commands = commands.chain(of_level2().into_iter().filter(|command| !undone(command))).collect();
    state.apply(Position { index: 1, term: 1 }, &LogEntry { at: Timestamp(1_700_000_000_000), commands });
    state
}

/// A deterministic pseudo-random generator (Knuth's MMIX).
struct Chance(u64);

impl Chance {
    fn byte(&mut self) -> u8 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0.to_be_bytes()[0]
    }
}

/// Some commands of each kind, and a state to which many were applied.
fn samples() -> (BTreeMap<&'static str, Vec<Command>>, State) {
    let mut chance = Chance(1);
    let mut state = State::within(SMALL);
    let mut found: BTreeMap<&'static str, Vec<Command>> = BTreeMap::new();
    for index in 1..=6_000 {
        let drafts = (0..chance.byte() % 4).map(|_| std::array::from_fn(|_| chance.byte())).collect();
        let step = i16::from_be_bytes([chance.byte(), chance.byte()]);
        let record = record(&state, &(step, drafts));
        state.apply(Position { index, term: 1 + index / 1_000 }, &record);
        for command in record.commands {
            let known = found.entry(kind(&command)).or_default();
            if known.len() < EACH {
                known.push(command);
            }
        }
    }
    check(&state);
    for command in others() {
        found.entry(kind(&command)).or_default().push(command);
    }
    (found, state)
}

fn encode(command: &Command) -> Vec<u8> {
    bincode::serde::encode_to_vec(command, bincode::config::standard()).unwrap()
}

fn decode(bytes: &[u8]) -> Command {
    let (command, used) = bincode::serde::decode_from_slice(bytes, bincode::config::standard()).unwrap();
    assert_eq!(used, bytes.len(), "bytes are left over");
    command
}

/// Writes missing files if `UPDATE_GOLDENFILES` is set.
fn update() {
    if std::env::var_os("UPDATE_GOLDENFILES").is_none() {
        return;
    }
    let write = |name: &str, bytes: &[u8]| {
        let path = format!("{DIR}/{name}");
        if !std::fs::exists(&path).unwrap() {
            std::fs::write(path, bytes).unwrap();
        }
    };
    let (commands, mut state) = samples();
    write("level1.txt", lines(commands.values().flatten()).as_bytes());
    write("level1.state", &bytes(&state));
    let largest = state.take_sealed().into_iter().max_by_key(|sealed| sealed.bytes.len()).unwrap();
    write("level1.segment", &largest.bytes);
    write("level2.txt", lines(of_level2().iter()).as_bytes());
    write("level2.state", &bytes(&state_of_level2()));
    write("level3.txt", lines(level3::commands().iter()).as_bytes());
    write("level3.state", &bytes(&level3::state()));
    write("level4.txt", lines(level4::commands().iter()).as_bytes());
    write("level4.state", &level4::states());
    write("level5.txt", lines(level5::commands().iter()).as_bytes());
    write("level5.state", &level5::states());
    write("level6.txt", lines(level6::commands().iter()).as_bytes());
    write("level6.state", &level6::states());
    write("level7.txt", lines(level7::commands().iter()).as_bytes());
    write("level7.state", &level7::state());
    write("level8.txt", lines(level8::commands().iter()).as_bytes());
    write("level8.state", &level8::states());
    write("level9.txt", lines(level9::commands().iter()).as_bytes());
    write("level9.state", &level9::states());
}

fn lines<'a>(commands: impl Iterator<Item = &'a Command>) -> String {
    let mut text = String::new();
    for command in commands {
        let bytes = encode(command);
        writeln!(text, "{} {}", hex::encode(&bytes), shown(&decode(&bytes))).unwrap();
    }
    text
}

/// A command as text. Extensions are shown only if there are any, as in the files of levels without them.
fn shown(command: &Command) -> String {
    format!("{command:?}").replace(", extensions: []", "")
}

/// Reads the commands in a file, checks that they are encoded as before, and returns the number of kinds.
fn kinds_in(file: &str, level: u32) -> usize {
    let text = std::fs::read_to_string(format!("{DIR}/{file}")).unwrap();
    let mut kinds = BTreeSet::new();
    for line in text.lines() {
        let (stored, said) = line.split_once(' ').unwrap();
        let stored = hex::decode(stored).unwrap();
        let command = decode(&stored);
        assert_eq!(shown(&command), said, "the bytes are decoded differently now");
        let is_older = level > FIRST && ["seek_intake", "assign", "complete"].contains(&kind(&command));
        assert_eq!(command.level(), if is_older { FIRST } else { level }, "{said}");
        assert_eq!(hex::encode(encode(&command)), hex::encode(&stored), "{said} is encoded differently now");
        kinds.insert(kind(&command));
    }
    kinds.len()
}

/// Reads the states in a file, and checks that they are encoded as before, and that their commands still give `made`.
fn assert_states(file: &str, level: u32, made: &[u8]) {
    let stored = std::fs::read(format!("{DIR}/{file}")).unwrap();
    let mut unread = stored.as_slice();
    let mut written = Vec::new();
    while !unread.is_empty() {
        let state = State::read_from(&mut unread).unwrap();
        check(&state);
        assert_eq!(state.level(), level);
        written.extend(bytes(&state));
    }
    assert!(written == stored, "a state is encoded differently now");
    assert!(made == stored, "the same commands give another state or hash now");
}

#[test]
fn formats_of_the_first_level_are_read_and_written_unchanged() {
    update();
    assert_eq!(kinds_in("level1.txt", FIRST), KINDS);

    let stored = std::fs::read(format!("{DIR}/level1.state")).unwrap();
    let state = State::read_within(&mut &*stored, SMALL).unwrap();
    check(&state);
    assert_eq!(state.level(), FIRST);
    assert!(bytes(&state) == stored, "a state is encoded differently now");

    let stored = std::fs::read(format!("{DIR}/level1.segment")).unwrap();
    let (head, jobs) = (head(stored.first_chunk().unwrap()).unwrap(), whole(&stored).unwrap());
    assert!(!jobs.is_empty() && *seal(head.number, &jobs).bytes == *stored, "a segment is encoded differently now");
}

#[test]
fn formats_of_the_second_level_are_read_and_written_unchanged() {
    update();
    // `seek_intake` is there for the epoch, and belongs to the first level.
    assert_eq!(kinds_in("level2.txt", ACCESS), KINDS_OF_LEVEL2 + 1);
    let stored = std::fs::read(format!("{DIR}/level2.state")).unwrap();
    let state = State::read_within(&mut &*stored, SMALL).unwrap();
    check(&state);
    assert_eq!(state.level(), ACCESS);
    assert!(bytes(&state) == stored, "a state is encoded differently now");
    let now = state.now();
    assert!(state.access().is_required(now) && state.access().is_closed() && !state.access().admits(worker(1)));
    assert_eq!((state.access().tokens().count(), state.access().audit_after(None).count()), (2, 3));
}
