//! Samples of what the fourth feature level added: trust, lots, metered jobs, checkpoints and models.

use super::{assert_states, kinds_in, update};
use crate::access::{AccessCommand, Right};
use crate::basics::feature_level::MARKET;
use crate::files::{Attachment, Copies, FileCommand, FileKey, FileRef};
use crate::jobs::checkpoints::Save;
use crate::jobs::container::ImageOptions;
use crate::jobs::dependencies::EndedParent;
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::Source;
use crate::jobs::models::{ModelPath, ModelRequest, Models};
use crate::money::currency::Currency;
use crate::money::metering::HourlyPrices;
use crate::tests::fixture::{bytes, fail, job, register, spec, submit, worker};
use crate::tests::{access, strangers};
use crate::trust::WorkerChoice;
use crate::trust::check::{Check, Judge};
use crate::trust::lots::LotCommand;
use crate::{Command, Digest, JobSpec, Price};

const DIGEST: Digest = Digest([1; 32]);
const FILE: FileRef = FileRef { sha256: DIGEST, size: 300 };

fn submissions() -> Vec<Command> {
    let judged = Check { judge: Some(Judge::Args(vec!["judge".into()])), ..Check::default() };
    let model = |path| JobExtension::Model(ModelRequest { name: "small".into(), path }.into());
    let extensions = [
        JobExtension::EndedParents([EndedParent { job: job(2), output: Some(DIGEST) }].into()),
        JobExtension::Workers(WorkerChoice { trusted: true, only: vec![worker(1)], except: vec![worker(2)] }.into()),
        JobExtension::Check(judged.into()),
        JobExtension::Metered,
        JobExtension::AllowsFailedParents,
        JobExtension::ExitIsFinal,
        JobExtension::ImageOptions(ImageOptions { image_defaults: true, entrypoint: Some("sh".into()) }.into()),
        JobExtension::SaveEverySecs(600),
        JobExtension::ResumeFrom(FILE),
        JobExtension::Shared([Attachment { name: "weights".into(), file: FILE, unpack: true }].into()),
        model(ModelPath::Chat),
        model(ModelPath::Completions),
        model(ModelPath::Embeddings),
        JobExtension::Streamed,
    ];
    extensions.map(|it| submit(job(1), JobSpec { extensions: [it].into(), ..spec(b"") }, b"")).into()
}

fn registration() -> Command {
    let mut command = register(worker(1), 4);
    let Command::RegisterWorker { capabilities, .. } = &mut command else { unreachable!() };
    capabilities.extensions = [
        WorkerExtension::Name("attic".into()),
        WorkerExtension::HourlyPrices(HourlyPrices { per_gpu: Price(3), per_cpu: Price(2), per_memory_gb: Price(1) }),
        WorkerExtension::Models(Models { names: vec!["small".into()], types: vec!["chat".into()] }),
    ]
    .into();
    command
}

pub(super) fn commands() -> Vec<Command> {
    let AccessCommand::Create(token) = access::create(1, &[Right::Submit], None) else { unreachable!() };
    let Command::Fail(fail) = fail(job(1), 1, worker(1), true) else { unreachable!() };
    let save = Save { job: job(1), attempt: 1, worker: worker(1), number: 2, file: FILE, used_ms: 3 };
    let others = vec![
        registration(),
        Command::Access(AccessCommand::TrustWorker(worker(1))),
        Command::Access(AccessCommand::DistrustWorker(worker(1))),
        Command::Access(AccessCommand::BlockWorker(worker(1))),
        Command::Access(AccessCommand::PardonWorker(worker(1))),
        Command::Access(AccessCommand::InviteTrusted { id: DIGEST, ttl_ms: 60_000 }),
        Command::Access(AccessCommand::CreateOnlyTrusted(token)),
        FileCommand::Evict { bytes: 300 }.into(),
        FileCommand::ForgetOutput(FileKey::of(Source::Api, DIGEST)).into(),
        FileCommand::Save { save: save.into(), copies: Copies::Members([worker(7)].into()) }.into(),
        Command::Lot(LotCommand::Seal(1)),
        Command::Lot(LotCommand::Close { lot: 1, seed: DIGEST }),
        Command::Lot(LotCommand::StopJob(job(1))),
        Command::FailAfter { fail, duration_ms: 2_000 },
        Command::SetCurrency(Some(Currency::strk())),
        Command::Streamed { job: job(1), attempt: 1 },
    ];
    [submissions(), others].concat()
}

/// Several states, one after the other.
pub(super) fn states() -> Vec<u8> {
    strangers::samples().iter().flat_map(bytes).collect()
}

#[test]
fn formats_of_the_fourth_level_are_read_and_written_unchanged() {
    update();
    // Thirteen new kinds, and two with extensions.
    assert_eq!(kinds_in("level4.txt", MARKET), 15);
    assert_states("level4.state", MARKET, &states());
}
