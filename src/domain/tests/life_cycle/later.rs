//! The generator of today: the [frozen one](super::generator), and what later feature levels add to its entries.
//!
//! The histories of levels 5 to 9 are [recorded](super::recorded), so a new rule may draw numbers only at a later level.

use super::generator::{Dice, Generator};
use crate::access::{
    AccessCommand, Caller, ClientId, Decided, Grant, Identity, Premises, Right, TicketCommand, TokenId,
};
use crate::basics::feature_level::{BILLS, LEVEL_7, RUNS, Rule};
use crate::files::{FileCommand, FileRef};
use crate::jobs::batches::{BatchCommand, BatchKey, Entry};
use crate::jobs::calls::CallsNote;
use crate::jobs::checkpoints::SaveCommand;
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::Source;
use crate::jobs::project_run::{self, Labels, Unsaved};
use crate::jobs::ssh::{self, Ssh};
use crate::market::shares::{Limit, PREEMPT_FEATURE, ShareCommand};
use crate::money::books::payouts::{NewPayment, PaymentId};
use crate::money::books::{BalanceChange, BooksCommand};
use crate::testing::fixtures;
use crate::{Command, Digest, LogEntry, Price, State};

/// The client of [`fixtures::create_token`].
const PAYER: &str = "alice";

pub(super) fn entry(generator: &mut Generator, state: &State) -> LogEntry {
    let LogEntry { at, commands } = generator.entry(state);
    let credit = credit(state, &mut generator.dice);
    let varied = commands.into_iter().map(|it| vary(it, state, &mut generator.dice));
    let mut entry = LogEntry { at, commands: varied.chain(credit).collect() };
    if state.follows(Rule::Books) {
        entry.commands.extend(for_books(state, &mut generator.dice));
        entry.commands.extend(for_tickets(state, &mut generator.dice).map(Command::Access));
        entry.commands.extend(replacement(state, &mut generator.dice));
        entry.at = at.after_ms(if generator.dice.one_in(150) { 31 * 86_400_000 } else { 0 });
    }
    if state.level() >= LEVEL_7 {
        entry.commands.extend(for_batches(state, &mut generator.dice));
        entry.commands.splice(..0, calls_note(state, &mut generator.dice));
    }
    if state.level() >= RUNS {
        entry.commands.iter_mut().for_each(add_runs);
        entry.commands.iter_mut().for_each(add_shares);
        entry.commands.extend(last_save(state, &mut generator.dice));
        entry.commands.extend(connection(state, at));
        entry.commands.extend(limit(at).into_iter().map(Command::Access));
        entry.commands.iter_mut().for_each(|command| add_premises(command, state, at));
    }
    if state.follows(Rule::RunsKeepFiles) {
        entry.commands.iter_mut().for_each(super::last_saves::add_confirmation);
        entry.commands.extend(super::last_saves::commands(state, &mut generator.dice));
    }
    if state.follows(Rule::AnyVariable) && generator.dice.one_in(150) {
        let has_sandboxes = state.follows(Rule::SandboxedCode);
        entry.commands.extend(super::variables::award_with_variable(&mut generator.dice, has_sandboxes));
    }
    entry
}

/// A command that is sent twice stays the same, so this draws no numbers.
fn add_runs(command: &mut Command) {
    match command {
        Command::Submit(submit) if submit.spec.saves() => {
            let choice = Digest::of(&submit.id.0).0[0];
            if choice & 1 == 0 {
                submit.spec.set_extension(JobExtension::NotResumable);
            }
            if choice & 2 == 0 {
                let labels = Labels { project: "nets".to_owned(), command: "train".to_owned() };
                submit.spec.set_extension(JobExtension::Run(labels.into()));
            }
            if choice & 4 == 0 && submit.spec.may_permit_ssh() {
                submit.spec.set_extension(JobExtension::Ssh(Ssh::ALL[usize::from(choice & 8 == 0)]));
            }
        }
        Command::RegisterWorker { capabilities, .. } => {
            if let Some(WorkerExtension::Features(features)) = capabilities.extensions.first_mut() {
                features.extend([project_run::FEATURE, PREEMPT_FEATURE].map(str::to_owned));
                features.extend(capabilities.job_types.iter().map(|kind| ssh::feature_of(kind)));
            }
        }
        _ => {}
    }
}

/// Most jobs that reserve resources get a client, whose limit then holds for them.
fn add_shares(command: &mut Command) {
    let Command::Submit(submit) = command else { return };
    let choice = Digest::of(&submit.id.0).0[1];
    if submit.spec.claim().is_some() && choice & 3 != 0 {
        submit.source = Source::Client(ClientId::of(PAYER));
    }
    if submit.spec.may_be_preemptible() && choice & 4 == 0 {
        submit.spec.set_extension(JobExtension::Preemptible);
    }
}

/// Sets a limit of no, one or two CPUs, or removes it. It draws no numbers.
fn limit(at: crate::Timestamp) -> Vec<AccessCommand> {
    let command = match at.0 % 41 {
        cpus @ 0..3 => ShareCommand::Set { client: None, limit: Limit { gpus: None, cpus: Some(cpus as u32) } },
        3 => ShareCommand::Unset { client: None },
        _ => return vec![],
    };
    vec![AccessCommand::Require { trial_ms: None }, AccessCommand::Share(command), AccessCommand::Optional]
}

/// Some changes of the books are tries that arrived long ago, perhaps before a refusal of their key. It draws no numbers.
fn add_premises(command: &mut Command, state: &State, at: crate::Timestamp) {
    if matches!(command, Command::Access(AccessCommand::Books(_))) {
        let arrived_after = if at.0.is_multiple_of(3) { 0 } else { state.applied() };
        let caller = Caller { identity: Identity::Local { node: 1.into(), user: 0 }, address: None };
        let premises = Premises { arrived_after, ..Premises::default() };
        *command = Command::Decided(Decided { caller, premises, command: command.clone() }.into());
    }
}

/// Into a job that permits it, in any state. It draws no numbers.
fn connection(state: &State, at: crate::Timestamp) -> Option<Command> {
    let job = state.jobs_after(None).find(|job| job.spec.ssh().is_some()).filter(|_| at.0.is_multiple_of(7))?;
    let caller = Caller { identity: Identity::Anonymous, address: None };
    Some(Command::ByClient { caller, command: Box::new(Command::Enter { job: job.id, attempt: job.attempt }) })
}

/// For a job in any state, and often with a number that is stored already.
fn last_save(state: &State, dice: &mut Dice) -> Option<Command> {
    let saving = state.jobs_after(None).filter(|job| job.spec.saves());
    let attempts: Vec<_> =
        saving.filter_map(|job| Some((job.id, job.attempt, job.attempts.last()?.award.worker))).collect();
    let (job, attempt, worker) = dice.pick(&attempts)?;
    let kept = dice.one_in(2).then_some(FileRef { sha256: Digest::default(), size: 1 });
    let unsaved = Unsaved { of: (attempt, dice.below(4) as u32), worker, kept };
    let command = match dice.below(20) {
        0 => SaveCommand::LastFailed { job, unsaved, why: "the store is full".to_owned() },
        1 => SaveCommand::Final { job, attempt, worker },
        _ => return None,
    };
    Some(FileCommand::Checkpoint(command.into()).into())
}

/// Few keys, so that many commands are repeats or conflicts.
fn for_books(state: &State, dice: &mut Dice) -> Option<Command> {
    let (amount, key) = (Price([1, 7, 700, 45_000][dice.below(4) as usize]), dice.below(20).to_string());
    let payee = dice.pick(&state.books().payees().map(|(payee, _)| payee).collect::<Vec<_>>());
    let payment = dice.pick(&state.books().payments().map(|it| it.noted.id).collect::<Vec<_>>());
    let note = Box::from("a note");
    let command = match dice.below(40) {
        0 => BooksCommand::Set(BalanceChange { client: PAYER.into(), amount, key: Digest::of(key.as_bytes()), note }),
        1..4 => {
            BooksCommand::RecordPayment(NewPayment { id: PaymentId::of(payee?, &key), payee: payee?, amount, note })
        }
        4 => BooksCommand::ReversePayment { id: payment?, note },
        _ => return None,
    };
    Some(Command::Access(AccessCommand::Books(command.into())))
}

/// Of a job in any state.
fn replacement(state: &State, dice: &mut Dice) -> Option<Command> {
    let jobs: Vec<_> = state.jobs_after(None).map(|job| job.id).collect();
    dice.one_in(40).then(|| dice.pick(&jobs)).flatten().map(|job| Command::Replace { job })
}

/// An update begins, or chooses some of all jobs.
fn for_batches(state: &State, dice: &mut Dice) -> Vec<Command> {
    let key = BatchKey { tag: ["a", "b"][dice.below(2) as usize].into(), client: None };
    let commands = match dice.below(30) {
        0 => vec![BatchCommand::Open { key, entry_bytes: dice.below(30) << 20 }],
        1 => {
            let chosen = state.jobs_after(None).filter(|_| dice.one_in(2));
            let members: Vec<Entry> = chosen.map(|job| Entry { job: job.id, name: "name".into() }).collect();
            BatchCommand::parts(&key, &[], &members, &[])
        }
        _ => vec![],
    };
    commands.into_iter().map(|command| Command::Batch(command.into())).collect()
}

/// For a job in any state, and often for an attempt that it does not have.
fn calls_note(state: &State, dice: &mut Dice) -> Option<Command> {
    let jobs: Vec<_> = state.jobs_after(None).map(|job| job.id).collect();
    let note = CallsNote { attempt: dice.below(3) as u32, raised: dice.below(5) as u32, has_empty_log: dice.one_in(2) };
    dice.one_in(5).then(|| dice.pick(&jobs)).flatten().map(|job| Command::NoteCalls { job, note })
}

/// Few tickets, so that many are shown twice, too late, or for the wrong purpose.
fn for_tickets(state: &State, dice: &mut Dice) -> Option<AccessCommand> {
    let ticket = Digest::of(&dice.below(6).to_be_bytes());
    let name = Box::from(["ben", "eva"][dice.below(2) as usize]);
    let grant = [Grant::Worker, Grant::TrustedWorker, Grant::Token][dice.below(3) as usize];
    let worker = dice.pick(&state.workers().map(|worker| worker.id).collect::<Vec<_>>());
    let token = TokenId((100 + dice.below(3)).to_be_bytes());
    Some(AccessCommand::Ticket(match dice.below(60) {
        0..2 => TicketCommand::Issue { name, ttl_ms: 600_000, tickets: vec![(ticket, grant)] },
        2..5 => return Some(AccessCommand::RedeemWorker { id: ticket, worker: worker? }),
        5..7 => TicketCommand::Exchange { ticket, token, digest: ticket },
        7 => TicketCommand::Revoke { name },
        _ => return None,
    }))
}

/// Little money, so that it often runs out. Some credits are sent twice.
fn credit(state: &State, dice: &mut Dice) -> Vec<Command> {
    if state.level() < BILLS || !dice.one_in(12) {
        return vec![];
    }
    let (amount, key) =
        (Price([1, 700, 3_000, 45_000][dice.below(4) as usize]), Digest::of(&dice.below(200).to_be_bytes()));
    let token = fixtures::create_token(TokenId([9; 8]), Right::Submit);
    [token, AccessCommand::Credit { client: PAYER.into(), amount, key }].map(Command::Access).into()
}

fn vary(command: Command, state: &State, dice: &mut Dice) -> Command {
    match command {
        Command::Assign { job, attempt, worker, price, lease_ms, evidence }
            if state.follows(Rule::HourlyParts) && dice.one_in(2) =>
        {
            let hourly_part = Price(price.0 * u128::from(dice.below(5)) / 3);
            Command::AssignHourly { job, attempt, worker, price, lease_ms, evidence, hourly_part }
        }
        Command::Submit(mut submit) if state.level() >= BILLS && submit.id.0[0].is_multiple_of(2) => {
            submit.spec.make_prepaid(ClientId::of(PAYER), Some(Price(1_000)));
            Command::Submit(submit)
        }
        other => other,
    }
}
