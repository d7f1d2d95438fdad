//! Tests of access: tokens, callers in the log, the audit and the admission of workers.

use core::net::IpAddr;

use super::fixture::{bytes, check, register, spec, submit, worker};
use crate::access::{
    AccessCommand, AccessError, Accounts, Caller, ClientId, Identity, NewToken, Right, Rights, TokenId, TokenSecret,
    WorkerInvitation,
};
use crate::apply::Position;
use crate::basics::feature_level::{ACCESS, FIRST, RUNS};
use crate::basics::ids::Digest;
use crate::command::{Applied, Command, LogEntry, Rejection, Reply};
use crate::jobs::ssh::{AUDITED_MAX, AUDITED_PER_CALLER_MAX};
use crate::journal::kafka::Partition;
use crate::membership::MembershipCommand;
use crate::state::archive::Archived;
use crate::{JobId, State, Timestamp};

const DAY: u64 = 86_400_000;
const LOCAL: Caller = Caller { identity: Identity::Local { node: crate::PeerId([1; 32]), user: 0 }, address: None };

pub(super) fn secret(n: u8) -> TokenSecret {
    TokenSecret { id: TokenId([n; 8]), secret: [n; 32] }
}

fn shown(n: u8) -> Caller {
    let address = IpAddr::from([192, 0, 2, n]);
    Caller { identity: Identity::Token(TokenId([n; 8])), address: Some(address) }
}

fn nobody() -> Caller {
    Caller { identity: Identity::Anonymous, address: Some(IpAddr::from([192, 0, 2, 99])) }
}

pub(super) fn create(n: u8, rights: &[Right], ttl_ms: Option<u64>) -> AccessCommand {
    AccessCommand::Create(Box::new(NewToken {
        id: TokenId([n; 8]),
        digest: secret(n).digest(),
        name: format!("token {n}").into(),
        rights: Rights::of(rights.iter().copied()),
        client: "alice".into(),
        accounts: Accounts::Listed(vec!["0x1".into()]),
        rate: Some(100),
        ttl_ms,
    }))
}

struct Log {
    state: State,
    at: u64,
}

impl Log {
    fn new() -> Self {
        let mut log = Self { state: State::default(), at: 1_000 };
        assert_eq!(log.raw(Command::RaiseLevel { to: ACCESS }), Ok(Applied::Level(ACCESS)));
        log
    }

    fn raw(&mut self, command: Command) -> Reply {
        let position = Position { index: self.state.applied() + 1, term: 1 };
        let reply = self.state.apply(position, &LogEntry { at: Timestamp(self.at), commands: vec![command] }).remove(0);
        check(&self.state);
        reply
    }

    fn raise_to(&mut self, level: u32) {
        for to in self.state.level() + 1..=level {
            self.raw(Command::RaiseLevel { to }).unwrap();
        }
    }

    fn by(&mut self, caller: Caller, command: Command) -> Reply {
        self.raw(Command::ByClient { caller, command: Box::new(command) })
    }

    fn access(&mut self, caller: Caller, act: AccessCommand) -> Reply {
        self.by(caller, Command::Access(act))
    }
}

fn refused(error: AccessError) -> Reply {
    Err(Rejection::Access(error))
}

fn job(n: u8) -> Command {
    submit(JobId([n; 16]), spec(b"x"), b"x")
}

#[test]
fn a_revoked_or_expired_token_writes_nothing_wherever_the_command_was_accepted() {
    let mut log = Log::new();
    log.access(LOCAL, create(1, &[Right::Submit], Some(5_000))).unwrap();
    log.access(LOCAL, create(2, &[Right::Submit], None)).unwrap();
    assert!(log.by(shown(1), job(1)).is_ok() && log.by(shown(2), job(2)).is_ok() && log.by(nobody(), job(3)).is_ok());

    log.at += 5_000;
    assert_eq!(log.by(shown(1), job(4)), refused(AccessError::TokenExpired(TokenId([1; 8]))));
    log.access(LOCAL, AccessCommand::Revoke { token: TokenId([2; 8]), force: false }).unwrap();
    assert_eq!(log.by(shown(2), job(5)), refused(AccessError::TokenRevoked(TokenId([2; 8]))));
    assert_eq!(log.by(shown(3), job(6)), refused(AccessError::TokenUnknown));
    assert_eq!(log.state.jobs_after(None).count(), 3);
}

#[test]
fn an_archived_job_names_its_client() {
    let mut log = Log::new();
    log.access(LOCAL, create(1, &[Right::Submit], None)).unwrap();
    log.by(shown(1), job(1)).unwrap();
    let job = log.state.job(JobId([1; 16])).unwrap().clone();
    let beside = log.state.with_archived_job(Archived { job, payload: None, output: None, settlement: None });
    assert_eq!(beside.access().client_name(ClientId::of("alice")), Some("alice"));
}

#[test]
fn tokens_are_required_only_while_an_administrator_can_enter() {
    let mut log = Log::new();
    let require = |trial_ms| AccessCommand::Require { trial_ms };
    log.access(LOCAL, create(1, &[Right::Admin], Some(DAY / 2))).unwrap();
    assert_eq!(log.access(shown(1), require(None)), refused(AccessError::NoAdminToken));
    log.access(shown(1), create(2, &[Right::Admin], None)).unwrap();

    log.access(shown(2), require(Some(60_000))).unwrap();
    assert_eq!(log.by(nobody(), job(1)), refused(AccessError::TokenMissing));
    log.at += 60_000;
    assert!(log.by(nobody(), job(1)).is_ok(), "the trial is over");
    log.access(shown(2), require(None)).unwrap();
    assert_eq!(log.access(shown(2), require(Some(30_000))), Ok(Applied::Unchanged), "its end would open the cluster");
    log.at += 60_000;
    assert_eq!(log.by(nobody(), job(2)), refused(AccessError::TokenMissing));

    log.at += DAY;
    let revoke = |force| AccessCommand::Revoke { token: TokenId([2; 8]), force };
    assert_eq!(log.access(shown(2), revoke(false)), refused(AccessError::LastAdmin(TokenId([2; 8]))));
    log.access(shown(2), revoke(true)).unwrap();
    assert!(log.access(LOCAL, create(3, &[Right::Admin], None)).is_ok(), "the socket of a node always works");
    log.access(shown(3), AccessCommand::Optional).unwrap();
    assert!(log.by(nobody(), job(3)).is_ok());
}

#[test]
fn invitations_from_before_tokens_were_required_admit_nobody() {
    let mut log = Log::new();
    log.access(LOCAL, create(1, &[Right::Admin], None)).unwrap();
    let invite = |id| Command::Member(MembershipCommand::Invite { id, voter: true, ttl_ms: DAY });
    let (early, late) = (Digest::of(b"early"), Digest::of(b"late"));
    log.raw(invite(early)).unwrap();
    log.access(LOCAL, AccessCommand::Require { trial_ms: Some(60_000) }).unwrap();
    assert!(log.state.members().invitation(&early).is_none(), "anybody could create it");
    log.raw(invite(late)).unwrap();
    log.access(LOCAL, AccessCommand::Require { trial_ms: None }).unwrap();
    assert!(log.state.members().invitation(&late).is_some(), "an administrator created it");
}

#[test]
fn only_administrators_change_access_also_while_no_token_is_required() {
    let mut log = Log::new();
    assert_eq!(log.access(nobody(), create(1, &[Right::Admin], None)), refused(AccessError::TokenMissing));
    log.access(LOCAL, create(1, &[Right::Operate, Right::Submit], None)).unwrap();
    assert_eq!(log.access(shown(1), create(2, &[Right::Read], None)), refused(AccessError::NotAllowed(Right::Admin)));
    assert_eq!(log.state.access().tokens().count(), 1);
}

#[test]
fn a_repeated_creation_is_the_same_token_and_a_rotation_leaves_time_for_the_old_secret() {
    let mut log = Log::new();
    log.access(LOCAL, create(1, &[Right::Read], None)).unwrap();
    assert_eq!(log.access(LOCAL, create(1, &[Right::Read], None)), Ok(Applied::Unchanged));
    assert_eq!(log.access(LOCAL, create(1, &[Right::Admin], None)), refused(AccessError::TokenExists(TokenId([1; 8]))));

    let newer = TokenSecret { secret: [77; 32], ..secret(1) };
    let rotate = AccessCommand::Rotate { token: newer.id, digest: newer.digest(), grace_ms: 1_000 };
    log.access(LOCAL, rotate.clone()).unwrap();
    assert_eq!(log.access(LOCAL, rotate), Ok(Applied::Unchanged), "a repetition must not end the old secret");
    let ticks = [999, 1_000].map(|at| log.state.needs_tick(Timestamp(log.at + at)));
    assert_eq!(ticks, [false, true], "nobody else may write when the old secret ends");
    let token = log.state.access().token(newer.id).unwrap();
    for (at, old) in [(0, true), (999, true), (1_000, false)] {
        let now = Timestamp(log.at + at);
        assert_eq!(
            (token.is_proved_by(newer.digest(), now), token.is_proved_by(secret(1).digest(), now)),
            (true, old),
            "{at}"
        );
    }
}

#[test]
fn operators_are_in_the_audit_and_everyday_calls_are_not() {
    let mut log = Log::new();
    log.access(LOCAL, create(1, &[Right::Operate], None)).unwrap();
    log.raw(register(worker(3), 1)).unwrap();
    log.by(shown(1), job(1)).unwrap();
    log.by(shown(1), Command::Drain { worker: worker(3) }).unwrap();
    log.by(shown(1), Command::Drain { worker: worker(4) }).unwrap_err();
    let note = AccessCommand::Note { action: "backup".to_owned(), target: "12 MB".to_owned() };
    log.access(shown(1), note).unwrap();
    log.raw(Command::Resume { worker: worker(3) }).unwrap();

    let audit = log.state.access().audit_after(None);
    let lines: Vec<_> = audit.map(|entry| (entry.caller, &*entry.action, &*entry.outcome)).collect();
    let expected = [
        (LOCAL, "token_create", "done"),
        (shown(1), "worker_drain", "done"),
        (shown(1), "worker_drain", "unknown_worker"),
        (shown(1), "backup", "done"),
    ];
    assert_eq!(lines, expected);
    assert_eq!(log.state.access().audit_after(Some(3)).count(), 1);
}

#[test]
fn connections_into_jobs_are_in_the_audit_and_a_flood_displaces_only_connections() {
    let mut log = Log::new();
    log.access(LOCAL, create(1, &[Right::Submit], None)).unwrap();
    log.by(shown(1), job(1)).unwrap();
    let enter = || Command::Enter { job: JobId([1; 16]), attempt: 1 };
    assert!(matches!(log.by(shown(1), enter()), Err(Rejection::Invalid(_))), "below its level");
    log.raise_to(RUNS);
    log.by(nobody(), enter()).unwrap();

    let flood = vec![Command::ByClient { caller: shown(1), command: enter().into() }; AUDITED_PER_CALLER_MAX + 9];
    let position = Position { index: log.state.applied() + 1, term: 1 };
    log.state.apply(position, &LogEntry { at: Timestamp(log.at), commands: flood });
    log.access(LOCAL, AccessCommand::Revoke { token: TokenId([1; 8]), force: false }).unwrap();
    assert_eq!(log.by(shown(1), enter()), refused(AccessError::TokenRevoked(TokenId([1; 8]))));

    let of = |caller| log.state.access().audit_after(None).filter(move |entry| entry.caller == caller);
    assert_eq!([LOCAL, nobody(), shown(1)].map(|caller| of(caller).count()), [2, 1, AUDITED_PER_CALLER_MAX]);
    let last = of(shown(1)).last().unwrap();
    assert_eq!((&*last.action, &*last.outcome), ("job_ssh", "token_revoked"));
    assert_eq!(*last.target, format!("{} attempt 1", JobId([1; 16])));
}

#[test]
#[ignore = "scripts/test.sh --all: it takes seconds"]
fn the_connections_of_many_callers_fill_only_a_part_of_the_audit() {
    let mut log = Log::new();
    log.raise_to(RUNS);
    log.access(LOCAL, create(1, &[Right::Submit], None)).unwrap();
    let enter = Command::Enter { job: JobId([1; 16]), attempt: 1 };
    let by = |n: usize| Command::ByClient { caller: shown(n as u8), command: enter.clone().into() };
    let position = Position { index: log.state.applied() + 1, term: 1 };
    log.state.apply(position, &LogEntry { at: Timestamp(log.at), commands: (0..AUDITED_MAX + 9).map(by).collect() });
    let audit: Vec<_> = log.state.access().audit_after(None).collect();
    assert_eq!((audit.len(), &*audit[0].action, audit[1].number), (AUDITED_MAX + 1, "token_create", 11));
}

#[test]
fn a_closed_cluster_admits_present_and_invited_workers_only() {
    let mut log = Log::new();
    log.raw(register(worker(1), 1)).unwrap();
    log.access(LOCAL, AccessCommand::CloseAdmission).unwrap();
    assert_eq!(log.raw(register(worker(2), 1)), refused(AccessError::WorkerNotAdmitted(worker(2))));
    assert_eq!(log.raw(register(worker(1), 2)), Ok(Applied::Worker { worker: worker(1) }));

    let invitation = WorkerInvitation([5; 32]).id();
    log.access(LOCAL, AccessCommand::InviteWorker { id: invitation, ttl_ms: 1_000 }).unwrap();
    let redeem = |n| Command::Access(AccessCommand::RedeemWorker { id: invitation, worker: worker(n) });
    assert_eq!(log.raw(redeem(2)), Ok(Applied::Access));
    assert_eq!(log.raw(redeem(2)), Ok(Applied::Unchanged), "the first answer was lost");
    assert_eq!(log.raw(redeem(3)), refused(AccessError::UnknownInvitation), "an invitation admits one worker");
    log.raw(register(worker(2), 1)).unwrap();
    log.access(LOCAL, AccessCommand::DismissWorker { worker: worker(2) }).unwrap();
    assert!(log.raw(register(worker(2), 1)).is_err());
    log.access(LOCAL, AccessCommand::OpenAdmission).unwrap();
    log.raw(register(worker(3), 1)).unwrap();
}

#[test]
fn the_epoch_of_a_partition_is_kept_until_its_offset_is_set() {
    let mut log = Log::new();
    let partition = Partition { topic: "jobs".into(), number: 0 };
    let note = |next| Command::NoteEpochs(vec![(partition.clone(), next, 7)]);
    log.raw(note(3)).unwrap();
    assert_eq!(log.state.kafka().epoch(&partition), None, "nothing was read from the partition");
    log.raw(Command::SeekIntake { partition: partition.clone(), next: 5 }).unwrap();
    log.raw(note(5)).unwrap();
    assert_eq!(log.state.kafka().epoch(&partition), Some((5, 7)));
    log.raw(Command::SeekIntake { partition: partition.clone(), next: 1 }).unwrap();
    assert_eq!(log.state.kafka().epoch(&partition), None);
}

#[test]
fn access_is_part_of_the_snapshot_and_unknown_to_the_first_level() {
    let mut log = Log::new();
    log.access(LOCAL, create(1, &[Right::Admin], Some(DAY * 2))).unwrap();
    log.access(LOCAL, AccessCommand::Require { trial_ms: None }).unwrap();
    log.access(LOCAL, AccessCommand::AdmitWorker { worker: worker(1) }).unwrap();
    let written = bytes(&log.state);
    let read = State::read_from(&mut &*written).unwrap();
    assert_eq!(read.access(), log.state.access());
    assert_eq!(bytes(&read), written);

    let mut first = State::default();
    let command = Command::Access(AccessCommand::Optional);
    let record = LogEntry { at: Timestamp(1), commands: vec![command] };
    let reply = first.apply(Position { index: 1, term: 1 }, &record).remove(0);
    assert!(matches!(reply, Err(Rejection::Invalid(why)) if why.contains("feature level 2")));
    assert_eq!((first.level(), first.format()), (FIRST, 11));
}
