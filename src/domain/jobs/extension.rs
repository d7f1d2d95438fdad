//! Extensions: the fields of jobs and workers that were added after the first release.
//!
//! Records are stored as positional bincode, so a new field would need a new layout of the log, of snapshots, of
//! segments and of the history. An extension is instead a tagged item of a list at the end of its record. Its tag is
//! the position of its variant, so variants are only appended.
//!
//! Invariants
//!
//! * A record without extensions has the bytes that it had at the first feature level.
//! * A record has each extension at most once, and only if the cluster's level has it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::Origin::{Apply, Client, Node};
use super::container::{Container, ImageOptions};
use super::dependencies::{EndedParent, OutputsOf, ParentOutput};
use super::resources::Resources;
use crate::access::ClientId;
use crate::basics::feature_level::{BILLS, EXTENSIONS, FIRST, LEVEL_6, LEVEL_7, LEVEL_9, MARKET, RUNS};
use crate::basics::felt::Felt;
use crate::basics::ids::{JobId, WorkerId};
use crate::files::{AcceptedInputs, Attachment, FileRef};
use crate::jobs::batches::Stage;
use crate::jobs::calls::{CallsNote, MapSize};
use crate::jobs::checkpoints::Saving;
use crate::jobs::checkpoints::history::Notes;
use crate::jobs::cuda::{CudaNeeds, Version};
use crate::jobs::models::{ModelDetails, ModelLimits, ModelPath, ModelRequest, Models};
use crate::jobs::project_run::last_save::LastSave;
use crate::jobs::project_run::sweep::{Sweep, Tally};
use crate::jobs::project_run::unfetched::Release;
use crate::jobs::project_run::{Labels, Unsaved};
use crate::money::hourly::HourlyPart;
use crate::money::known_time::Confirmation;
use crate::money::metering::HourlyPrices;
use crate::money::model_tokens::RunTokens;
use crate::trust::WorkerChoice;
use crate::trust::check::{Check, CheckOf, Checking};
use crate::trust::lots::BatchId;

/// The memory for a parent with its index entry, or for an output with its digest.
const PARENT_BYTES: usize = 64;

/// A reference to the value of a record's extension, if it has that variant: `find_extension!(spec, Name)`.
macro_rules! find_extension {
    ($record:expr, $variant:ident) => {
        $crate::jobs::extension::find_extension!($record, JobExtension::$variant)
    };
    ($record:expr, $kind:ident::$variant:ident) => {
        $record.extensions.iter().find_map(|extension| match extension {
            $crate::jobs::extension::$kind::$variant(value) => Some(value),
            _ => None,
        })
    };
}

pub(crate) use find_extension;

pub trait Extension: Sized {
    /// The feature level that added this extension.
    fn level(&self) -> u32;

    /// The feature level that a record with these extensions needs.
    fn level_of(extensions: &[Self]) -> u32 {
        extensions.iter().map(Self::level).max().unwrap_or(FIRST)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobExtension {
    /// The client's label for the job, such as the name of its input file.
    Name(Box<str>),
    /// How long a run waits for its offline worker: see [`super::disconnect_grace`].
    DisconnectGraceSecs(u32),
    Attachments(Box<[Attachment]>),
    /// Variables for the job's command.
    Env(BTreeMap<String, String>),
    SecretNames(Box<[String]>),
    /// The stored file with the values of the secrets. It has random bytes too, so its digest reveals nothing.
    SecretsFile(FileRef),
    Resources(Resources),
    /// Words of the name of the reserved cards.
    GpuModel(Box<str>),
    Container(Box<Container>),
    /// The job's parents: see [`super::dependencies`].
    After(Box<[JobId]>),
    OutputsOf(Box<[OutputsOf]>),
    /// Added when all parents have completed.
    Released(Box<[ParentOutput]>),
    /// Added by the node that proposes the submission, and not kept with the job.
    EndedParents(Box<[EndedParent]>),
    Workers(Box<WorkerChoice>),
    Check(Box<Check>),
    /// The job pays for the time that it uses: see [`crate::money::metering`].
    Metered,
    /// The job waits only for the end of its parents, and gets the outputs of those that have completed.
    AllowsFailedParents,
    /// An exit code of the job's program ends the job.
    ExitIsFinal,

    ImageOptions(Box<ImageOptions>),
    /// See [`crate::jobs::checkpoints`].
    SaveEverySecs(u32),
    ResumeFrom(FileRef),
    /// See [`crate::files::shared`].
    Shared(Box<[Attachment]>),
    /// See [`super::models`].
    Model(Box<ModelRequest>),

    Checking(Box<Checking>),
    CheckOf(Box<CheckOf>),
    /// The attempts that were awarded to trusted workers.
    TrustedRuns(Box<[u32]>),
    /// The runs that split votes have added to the current round.
    ExtraRuns(u8),
    /// The job has completed, and its inline input stays so that it can run again.
    InputKept,
    /// The time that a metered job pays for. Added when it ends.
    UsedMs(u64),
    Saving(Box<Saving>),
    Streamed,
    /// In thousandths; 0: any price. See [`crate::market::price_limit`].
    MaxPriceFactor(u32),
    HourlyParts(Box<[HourlyPart]>),
    Confirmed(Box<Confirmation>),
    /// The job is paid from this client's [balance](crate::money::ledger).
    Prepaid(ClientId),
    /// A deposit in the [vault](crate::money::vault) pays for the job. The payout addresses of its workers at their awards.
    Payees(Box<[(WorkerId, Felt)]>),
    ModelLimits(ModelLimits),
    /// See [`crate::money::model_tokens`].
    Tokens(Box<[RunTokens]>),
    /// The workers that are rated if another one answers the request to a model.
    Suspects(Box<[WorkerId]>),
    /// A held result completes the job although its batch has turned out not to be repeatable.
    DeliversUnchecked,
    /// The job is the check that [repeats](crate::trust::lots::trials) a trusted result of this batch.
    RepeatsFor(BatchId),
    /// A parent's output that the job got is not [trusted](crate::Job::is_result_trusted).
    UntrustedInputs,
    /// The time that the job's program gets to save after SIGTERM.
    SaveGraceSecs(u32),
    /// A checkpoint of the job has had parts.
    SplitCheckpoint,
    SaveNotes(Box<Notes>),
    /// By the names of the [shared](crate::files::shared) items that workers download, and that the cluster does not store.
    SharedUris(BTreeMap<String, String>),
    /// See [`JobSpec::keeps_owners_price`](crate::JobSpec::keeps_owners_price).
    OwnersPrice,
    /// See [`JobSpec::is_paid_from_credit`](crate::JobSpec::is_paid_from_credit).
    FromCredit,
    /// See [`JobSpec::is_from_known_client`](crate::JobSpec::is_from_known_client).
    KnownClient,
    Cuda(CudaNeeds),
    /// See [`Job::exceeds_context_of`](crate::Job::exceeds_context_of).
    ContextAbove(u32),
    /// See [`super::keep_warm`].
    KeepWarmSecs(u32),
    /// The batches from which the job's parents were taken.
    Stages(Box<[Stage]>),
    /// See [`super::calls`].
    Map(Box<str>),
    CallsNotes(Box<[CallsNote]>),
    MapSize(MapSize),
    /// The parents that had failed or were cancelled when the job was released.
    FailedParents(Box<[JobId]>),
    /// See [`super::project_run`].
    Run(Box<Labels>),
    /// See [`Job::may_start_again`](crate::Job::may_start_again).
    NotResumable,
    Unsaved(Box<Unsaved>),
    Ssh(crate::jobs::ssh::Ssh),
    /// The job may pass its client's limit, and gives way to others: see [`crate::market::shares`].
    Preemptible,
    /// The client of a run will confirm that it has fetched the files: see [`super::project_run::unfetched`].
    ConfirmsFetch,
    LastSaves(Box<[LastSave]>),
    FilesReleased(Release),
    Sandbox(Box<super::sandbox::Needs>),
    /// The job reserves a GPU, and its client has not said whether it is metered: see [`crate::money::metering`].
    MayBeMetered,
    /// The newest award of such a job has made it metered.
    MeteredByAward,
    /// See [`JobSpec::idle_timeout_secs`](crate::JobSpec::idle_timeout_secs).
    IdleTimeoutSecs(u32),
    Sweep(Box<Sweep>),
    /// The runs of its sweep that have ended, and have left their callback to this one.
    SweepTally(Tally),
    /// See [`next_step`](crate::jobs::project_run::next_step).
    StartsFrom(JobId),
}

/// Who adds an extension to a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// The node that proposes the submission.
    Node,
    Apply,
}

impl JobExtension {
    /// The field of a submission that it belongs to, the feature level that added it, and who adds it.
    fn declaration(&self) -> (&'static str, u32, Origin) {
        match self {
            Self::Name(_) => ("name", EXTENSIONS, Client),
            Self::DisconnectGraceSecs(_) => ("disconnect_grace_secs", EXTENSIONS, Client),
            Self::Attachments(all) if all.iter().any(Attachment::is_project) => ("files", MARKET, Client),
            Self::Attachments(_) => ("files", EXTENSIONS, Client),
            Self::Env(_) => ("env", EXTENSIONS, Client),
            Self::SecretNames(_) => ("secrets", EXTENSIONS, Client),
            Self::SecretsFile(_) => ("secrets", EXTENSIONS, Node),
            Self::Resources(_) | Self::GpuModel(_) => ("resources", EXTENSIONS, Client),
            Self::Container(_) => ("image", EXTENSIONS, Client),
            Self::After(_) => ("after", EXTENSIONS, Client),
            Self::OutputsOf(all) => declaration_of_outputs(all),
            Self::Released(_) => ("after", EXTENSIONS, Apply),
            Self::EndedParents(_) => ("after", MARKET, Node),
            Self::Workers(_) => ("requirements.workers", MARKET, Client),
            Self::Check(_) => ("check", MARKET, Client),
            Self::Metered => ("metered", MARKET, Client),
            Self::AllowsFailedParents => ("allow_failed_parents", MARKET, Client),
            Self::ExitIsFinal => ("retry.exit_is_final", MARKET, Client),
            Self::ImageOptions(options) if options.image_defaults => ("image_defaults", MARKET, Client),
            Self::ImageOptions(_) => ("entrypoint", MARKET, Client),
            Self::SaveEverySecs(_) => ("save_every_secs", MARKET, Client),
            Self::ResumeFrom(_) => ("resume_from", MARKET, Client),
            Self::Shared(_) => ("shared", MARKET, Client),
            Self::Model(request) if request.path == ModelPath::Responses => ("model_path", BILLS, Client),
            Self::Model(_) => ("model", MARKET, Client),
            Self::Checking(_) | Self::CheckOf(_) => ("check", MARKET, Apply),
            Self::TrustedRuns(_) => ("requirements.workers", MARKET, Apply),
            Self::ExtraRuns(_) => ("redundancy", MARKET, Apply),
            Self::InputKept => ("payload", MARKET, Apply),
            Self::UsedMs(_) => ("metered", MARKET, Apply),
            Self::Saving(_) => ("save_every_secs", MARKET, Apply),
            Self::Streamed => ("model", MARKET, Apply),
            Self::MaxPriceFactor(_) => ("max_price_factor", BILLS, Client),
            Self::HourlyParts(_) | Self::Confirmed(_) => ("metered", BILLS, Apply),
            Self::Prepaid(_) => ("prepaid", BILLS, Node),
            Self::Payees(_) => ("prepaid", BILLS, Apply),
            Self::ModelLimits(_) => ("model_limits", BILLS, Client),
            Self::Tokens(_) | Self::Suspects(_) => ("model", BILLS, Apply),
            Self::DeliversUnchecked => ("check.deliver_unchecked", BILLS, Client),
            Self::RepeatsFor(_) => ("check", BILLS, Apply),
            Self::UntrustedInputs => ("after", BILLS, Apply),
            Self::SharedUris(_) => ("shared", BILLS, Client),
            Self::SaveGraceSecs(_) => ("save_grace_secs", BILLS, Client),
            Self::SplitCheckpoint | Self::SaveNotes(_) => ("save_every_secs", BILLS, Apply),
            Self::OwnersPrice => ("metered", LEVEL_6, Apply),
            Self::FromCredit => ("prepaid", LEVEL_6, Apply),
            Self::Cuda(_) => ("resources", LEVEL_6, Client),
            Self::ContextAbove(_) => ("model", LEVEL_6, Apply),
            Self::KeepWarmSecs(_) => ("keep_warm_secs", LEVEL_6, Client),
            Self::KnownClient => ("client", LEVEL_6, Apply),
            Self::Stages(_) => ("stages", LEVEL_7, Client),
            Self::Map(_) => ("map", LEVEL_7, Client),
            Self::CallsNotes(_) => ("map", LEVEL_7, Apply),
            Self::FailedParents(_) => ("after", LEVEL_7, Apply),
            Self::MapSize(_) => ("map_size", LEVEL_7, Client),
            Self::Run(_) => ("run", RUNS, Client),
            Self::NotResumable => ("resumable", RUNS, Client),
            Self::Unsaved(_) => ("run", RUNS, Apply),
            Self::Ssh(_) => ("ssh", RUNS, Client),
            Self::Preemptible => ("preemptible", RUNS, Client),
            Self::ConfirmsFetch => ("confirms_fetch", LEVEL_9, Client),
            Self::LastSaves(_) | Self::FilesReleased(_) | Self::SweepTally(_) => ("run", LEVEL_9, Apply),
            Self::Sandbox(_) => ("sandbox", LEVEL_9, Client),
            Self::MayBeMetered => ("metered", LEVEL_9, Node),
            Self::MeteredByAward => ("metered", LEVEL_9, Apply),
            Self::IdleTimeoutSecs(_) => ("idle_timeout_secs", LEVEL_9, Client),
            Self::Sweep(_) => ("sweep", LEVEL_9, Client),
            Self::StartsFrom(_) => ("starts_from", LEVEL_9, Client),
        }
    }

    pub fn field(&self) -> &'static str {
        self.declaration().0
    }

    pub fn origin(&self) -> Origin {
        self.declaration().2
    }

    /// Whether two submissions that differ in it are different jobs. Labels do not count.
    pub fn is_in_fingerprint(&self) -> bool {
        self.origin() == Origin::Client && !matches!(self, Self::Name(_) | Self::Stages(_)) && !self.is_of_map()
    }

    pub fn is_of_map(&self) -> bool {
        matches!(self, Self::Map(_) | Self::MapSize(_))
    }

    /// Bytes of the client's data in it. They count towards the backlog's size, and stay out of the history.
    pub fn client_bytes(&self) -> usize {
        let text = |text: &String| text.len() + size_of::<[u64; 3]>();
        match self {
            Self::Name(name) | Self::GpuModel(name) | Self::Map(name) => name.len(),
            Self::Stages(all) => all.iter().map(|stage| stage.tag.len() + size_of::<Stage>()).sum(),
            Self::DisconnectGraceSecs(_) | Self::Resources(_) | Self::Released(_) | Self::EndedParents(_) => 0,
            Self::After(parents) => parents.len() * PARENT_BYTES,
            Self::OutputsOf(all) => all.iter().map(|of| of.jobs.len() * (of.name.len() + PARENT_BYTES)).sum(),
            Self::Container(it) => it.args.iter().chain([&it.image, &it.workdir]).map(text).sum(),
            Self::SaveEverySecs(_) | Self::ResumeFrom(_) | Self::Saving(_) | Self::Streamed => 0,
            Self::Model(request) => text(&request.name),
            Self::Attachments(all) | Self::Shared(all) => {
                all.iter().map(|attachment| text(&attachment.name) + size_of::<FileRef>()).sum()
            }
            Self::Env(env) | Self::SharedUris(env) => env.keys().chain(env.values()).map(text).sum(),
            Self::SecretNames(names) => names.iter().map(text).sum(),
            Self::SecretsFile(_) => size_of::<FileRef>(),
            Self::Workers(choice) => (choice.only.len() + choice.except.len()) * size_of::<WorkerId>(),
            Self::Check(check) => check.text_bytes(),
            Self::ImageOptions(options) => options.entrypoint.as_ref().map_or(0, text),
            Self::Checking(_) | Self::CheckOf(_) | Self::TrustedRuns(_) | Self::ExtraRuns(_) | Self::InputKept => 0,
            Self::Cuda(_) | Self::Metered | Self::UsedMs(_) | Self::AllowsFailedParents | Self::ExitIsFinal => 0,
            Self::MaxPriceFactor(_) | Self::HourlyParts(_) | Self::Confirmed(_) | Self::Prepaid(_) => 0,
            Self::Payees(_) | Self::ModelLimits(_) | Self::Tokens(_) | Self::Suspects(_) | Self::ContextAbove(_) => 0,
            Self::DeliversUnchecked | Self::RepeatsFor(_) | Self::UntrustedInputs | Self::KnownClient => 0,
            Self::SaveGraceSecs(_) | Self::SplitCheckpoint | Self::OwnersPrice | Self::FromCredit => 0,
            Self::KeepWarmSecs(_) | Self::CallsNotes(_) | Self::MapSize(_) | Self::FailedParents(_) => 0,
            Self::SaveNotes(notes) => notes.text_bytes(),
            Self::Run(labels) => labels.project.len() + labels.command.len(),
            Self::NotResumable | Self::Unsaved(_) | Self::Ssh(_) | Self::Preemptible | Self::IdleTimeoutSecs(_) => 0,
            Self::LastSaves(all) => all.iter().map(LastSave::client_bytes).sum(),
            Self::ConfirmsFetch | Self::FilesReleased(_) | Self::MayBeMetered | Self::MeteredByAward => 0,
            Self::Sandbox(needs) => needs.directories.iter().map(text).sum(),
            Self::Sweep(sweep) => sweep.text_bytes(),
            Self::SweepTally(_) | Self::StartsFrom(_) => 0,
        }
    }
}

fn declaration_of_outputs(all: &[OutputsOf]) -> (&'static str, u32, Origin) {
    if all.iter().any(OutputsOf::is_input) {
        return ("input_of", MARKET, Client);
    }
    let has_empty_directory = all.iter().any(|of| of.jobs.is_empty());
    ("files", if has_empty_directory { MARKET } else { EXTENSIONS }, Client)
}

impl Extension for JobExtension {
    fn level(&self) -> u32 {
        self.declaration().1
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerExtension {
    /// The parts of the protocol that the worker supports beyond the first release, such as `logs`. A worker ignores
    /// fields that it does not know, so a job that depends on one must not go to a worker without its feature.
    Features(Vec<String>),
    /// The job types that take more than an input.
    AcceptedInputs(Vec<AcceptedInputs>),
    /// How many short jobs it may hold beyond its slots: see [`crate::market::waiting_slots`].
    WaitingSlots(u32),
    /// The owner's label. Anybody can choose any name, so it proves nothing.
    Name(String),
    /// The bids decide what a job costs. These are shown, and tell whether the worker bills by time.
    HourlyPrices(HourlyPrices),
    Models(Models),
    ModelDetails(ModelDetails),
    /// The job types that run clients' own code on the worker's system, and so take only jobs of known clients.
    RunsClientCode(Vec<String>),
    CudaVersion(Version),
    OwnersGpus(crate::workers::gpus::OwnersGpus),
}

impl Extension for WorkerExtension {
    fn level(&self) -> u32 {
        match self {
            Self::Features(_) | Self::AcceptedInputs(_) | Self::WaitingSlots(_) => EXTENSIONS,
            Self::Name(_) | Self::HourlyPrices(_) | Self::Models(_) => MARKET,
            Self::ModelDetails(_) => BILLS,
            Self::RunsClientCode(_) | Self::CudaVersion(_) => LEVEL_6,
            Self::OwnersGpus(_) => LEVEL_9,
        }
    }
}

/// The optional last field of a record, with the record's extensions. The first two variants are encoded as an `Option`
/// is.
#[derive(Serialize, Deserialize)]
pub(crate) enum Tail<T, E> {
    None,
    Some(T),
    Extended(Option<T>, E),
}

impl<'a, T, E> Tail<&'a T, &'a [E]> {
    pub(crate) fn of(last: Option<&'a T>, extensions: &'a [E]) -> Self {
        if extensions.is_empty() { last.map_or(Self::None, Self::Some) } else { Self::Extended(last, extensions) }
    }
}

impl<T, E: Default> Tail<T, E> {
    pub(crate) fn into_fields(self) -> (Option<T>, E) {
        match self {
            Self::None => (None, E::default()),
            Self::Some(last) => (Some(last), E::default()),
            Self::Extended(last, extensions) => (last, extensions),
        }
    }
}

/// Implements serde for a record that ends in the optional field `$last` and in `extensions`. The record derives serde
/// with `remote = "Self"`, and skips both fields there.
macro_rules! serde_with_extensions {
    ($record:ident, $last:ident) => {
        const _: () = {
            use crate::jobs::extension::Tail;
            use serde::{Deserialize, Deserializer, Serialize, Serializer};

            #[derive(Serialize)]
            struct Written<'a>(#[serde(serialize_with = "write")] &'a $record);

            fn write<S: Serializer>(record: &&$record, serializer: S) -> Result<S::Ok, S::Error> {
                $record::serialize(record, serializer)
            }

            #[derive(Deserialize)]
            struct Read(#[serde(deserialize_with = "read")] $record);

            fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<$record, D::Error> {
                $record::deserialize(deserializer)
            }

            impl Serialize for $record {
                fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    (Written(self), Tail::of(self.$last.as_ref(), &self.extensions)).serialize(serializer)
                }
            }

            impl<'de> Deserialize<'de> for $record {
                fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    let (Read(mut record), tail) = <(Read, Tail<_, _>)>::deserialize(deserializer)?;
                    (record.$last, record.extensions) = tail.into_fields();
                    Ok(record)
                }
            }
        };
    };
}

pub(crate) use serde_with_extensions;
