//! Samples of what the fifth feature level added: hourly parts, balances, the vault, tokens of models, early checks and
//! the history of checkpoints.

use super::{assert_states, kinds_in, update};
use crate::access::{AccessCommand, ClientId, Right};
use crate::basics::feature_level::BILLS;
use crate::files::{Copies, FileCommand, FileKey, FileRef};
use crate::jobs::checkpoints::history::{Failure, Gap, Notes};
use crate::jobs::checkpoints::{Content, Save, SaveCommand};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::Source;
use crate::jobs::models::{ModelCommand, ModelDetails, ModelLimits, ModelPath, ModelRequest, ModelTerms};
use crate::money::hourly::HourlyPart;
use crate::money::known_time::Confirmation;
use crate::money::ledger::PrepaidToken;
use crate::money::model_tokens::{Delivered, RunTokens, TokenPrices, Tokens, Usage};
use crate::money::vault::{Reading, VaultCommand};
use crate::testing::fixtures::{self, payee};
use crate::tests::fixture::{bytes, job, register, spec, submit, worker};
use crate::tests::{access, life_cycle, vault};
use crate::trust::lots::LotCommand;
use crate::{Command, Digest, JobSpec, Price, Timestamp};

const DIGEST: Digest = Digest([1; 32]);
const FILE: FileRef = FileRef { sha256: DIGEST, size: 300 };
const PRICES: TokenPrices = TokenPrices { input: Price(2), output: Price(3) };
const DELIVERED: Delivered = Delivered { bytes: 40, tokens: 9 };
const USAGE: Usage = Usage { input: Some(5), output: 6 };

/// Also with the extensions that only `apply` adds, because stored jobs have them.
fn submissions() -> Vec<Command> {
    let notes = Notes {
        has_older: true,
        failed_starts: vec![((1, 2), worker(1))],
        gaps: vec![Gap { of: (1, 2), names: "model".into(), used_by: Some(3) }],
        failure: Some(Failure { of: (1, 3), at: Timestamp(4), why: "full".into() }),
        arriving: Some(((1, 4), vec![FILE])),
        final_of: Some(1),
    };
    let tokens = RunTokens { attempt: 1, prices: Some(PRICES), delivered: DELIVERED, answered: Some(USAGE) };
    let extensions = [
        JobExtension::MaxPriceFactor(1_500),
        JobExtension::HourlyParts([HourlyPart { attempt: 1, amount: Price(2), used_ms: 3 }].into()),
        JobExtension::Confirmed(Confirmation { attempt: 1, at: Timestamp(2), term: 3, known_ms: 4 }.into()),
        JobExtension::Prepaid(ClientId::of("alice")),
        JobExtension::Payees([(worker(1), payee(1))].into()),
        JobExtension::Model(ModelRequest { name: "small".into(), path: ModelPath::Responses }.into()),
        JobExtension::ModelLimits(ModelLimits { tokens: Tokens { input: 1, output: 2 }, queue_secs: 3 }),
        JobExtension::Tokens([tokens].into()),
        JobExtension::Suspects([worker(1)].into()),
        JobExtension::DeliversUnchecked,
        JobExtension::RepeatsFor(DIGEST),
        JobExtension::UntrustedInputs,
        JobExtension::SaveGraceSecs(45),
        JobExtension::SplitCheckpoint,
        JobExtension::SaveNotes(notes.into()),
        JobExtension::SharedUris([("weights".into(), "https://example.org/weights".into())].into()),
    ];
    extensions.map(|it| submit(job(1), JobSpec { extensions: [it].into(), ..spec(b"") }, b"")).into()
}

fn of_money() -> Vec<Command> {
    let AccessCommand::Create(new) = access::create(1, &[Right::Submit], None) else { unreachable!() };
    let mut chain = fixtures::vault();
    chain.deposit(1, ClientId::of("alice"), 1_000);
    let reading = Reading {
        vault: chain.vault,
        terms: chain.terms,
        block: 7,
        time: 8,
        deposits: chain.deposits,
        removed: vec![(ClientId::of("bob"), payee(2))],
        payees: vec![(payee(1), Price(9))],
        is_complete: true,
    };
    let (job, worker) = (job(1), worker(1));
    let terms = PrepaidToken { max_price: Some(Price(50)) };
    vec![
        Command::AssignHourly {
            job,
            attempt: 1,
            worker,
            price: Price(5),
            lease_ms: 6,
            evidence: None,
            hourly_part: Price(4),
        },
        Command::Access(AccessCommand::CreatePrepaid { new, only_trusted: true, terms }),
        Command::Access(AccessCommand::Credit { client: "alice".into(), amount: Price(100), key: DIGEST }),
        Command::Vault(VaultCommand::Use(Some(chain.vault))),
        Command::Vault(VaultCommand::Read(reading.into())),
        Command::Vault(VaultCommand::PayNow),
    ]
}

fn of_models() -> Vec<Command> {
    let mut registration = register(worker(1), 4);
    let Command::RegisterWorker { capabilities, .. } = &mut registration else { unreachable!() };
    let terms = vec![ModelTerms { context_length: 8_192, prices: Some(PRICES) }];
    capabilities.extensions = [WorkerExtension::ModelDetails(ModelDetails { has_responses: true, terms })].into();
    vec![
        registration,
        Command::Model(ModelCommand::Delivered { job: job(1), attempt: 1, delivered: DELIVERED }),
        Command::Model(ModelCommand::Answered { job: job(1), attempt: 1, usage: USAGE }),
        Command::Model(ModelCommand::Cut { job: job(1), reason: "stopping".into() }),
        Command::Model(ModelCommand::Excuse { job: job(1) }),
    ]
}

fn of_checkpoints() -> Vec<Command> {
    let (job, worker) = (job(1), worker(1));
    let save = || Save { job, attempt: 1, worker, number: 2, file: FILE, used_ms: 3 };
    let copies = || Copies::Members([worker].into());
    let commands = [
        SaveCommand::Part { save: save(), part: FILE, copies: copies() },
        SaveCommand::Whole { save: save(), content: Content::One(copies()), left_out: "model".into() },
        SaveCommand::Whole { save: save(), content: Content::Parts(vec![FILE]), left_out: String::new() },
        SaveCommand::Final { job, attempt: 1, worker },
        SaveCommand::Failed { job, attempt: 1, worker, number: 2, why: "full".into() },
    ];
    commands.map(|it| FileCommand::Checkpoint(it.into()).into()).into()
}

pub(super) fn commands() -> Vec<Command> {
    let others = vec![
        FileCommand::Delivered(FileKey::of(Source::Api, DIGEST)).into(),
        Command::Lot(LotCommand::Split(1)),
        Command::Lot(LotCommand::Abandon(1)),
    ];
    [submissions(), of_money(), of_models(), of_checkpoints(), others].concat()
}

/// Several states, one after the other.
pub(super) fn states() -> Vec<u8> {
    life_cycle::samples(BILLS).iter().chain([&vault::sample()]).flat_map(bytes).collect()
}

#[test]
fn formats_of_the_fifth_level_are_read_and_written_unchanged() {
    update();
    // Seven new kinds, and three that have new variants or extensions.
    assert_eq!(kinds_in("level5.txt", BILLS), 10);
    assert_states("level5.state", BILLS, &states());
}
