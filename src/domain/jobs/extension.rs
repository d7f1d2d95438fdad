//! Extensions: the fields of jobs and workers that were added after the first release.
//!
//! Records are stored as positional bincode, so a new field would need a new layout of the log, of snapshots, of
//! segments and of the history. An extension is instead a tagged item of a list at the end of its record. Its tag is
//! the position of its row in a [table], so rows are only appended.
//!
//! Invariants
//!
//! * A record without extensions has the bytes that it had at the first feature level.
//! * A record has each extension at most once, and only if the cluster's level has it.

mod table;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::Origin::{Apply, Client, Node};
use super::container::{Container, ImageOptions};
use super::dependencies::{EndedParent, OutputsOf, ParentOutput};
use super::job::JobSpec;
use super::resources::Resources;
use super::sandbox;
use super::ssh::Ssh;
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
use crate::workers::gpus::OwnersGpus;
use crate::workers::worker::Capabilities;

/// The memory for a parent with its index entry, or for an output with its digest.
const PARENT_BYTES: usize = 64;

pub trait Extension: Sized {
    /// The feature level that added this extension.
    fn level(&self) -> u32;

    /// The feature level that a record with these extensions needs.
    fn level_of(extensions: &[Self]) -> u32 {
        extensions.iter().map(Self::level).max().unwrap_or(FIRST)
    }
}

/// The field of a submission that an extension belongs to, the feature level that added it, and who adds it.
type Declaration = (&'static str, u32, Origin);

/// The party that adds an extension to a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// The node that proposes the submission.
    Node,
    Apply,
}

table::extensions! {
    #[serde(rename_all = "snake_case")]
    enum JobExtension of JobSpec, declared by Declaration;

    /// The client's label for the job, such as the name of its input file.
    Name(Box<str>): ("name", EXTENSIONS, Client), fn name() -> Option<&str>, size |name| name.len();
    /// How long an attempt waits for its offline worker: see [`super::disconnect_grace`].
    DisconnectGraceSecs(u32): ("disconnect_grace_secs", EXTENSIONS, Client), fn disconnect_grace_secs() -> Option<u32>;
    Attachments(Box<[Attachment]>): ("files", EXTENSIONS, Client), fn attachments() -> &[Attachment],
        size |all| all.iter().map(attachment_bytes).sum();
    /// Variables for the job's command.
    Env(BTreeMap<String, String>): ("env", EXTENSIONS, Client), fn env() -> Option<&BTreeMap<String, String>>,
        size |env| texts_bytes(env.keys().chain(env.values()));
    SecretNames(Box<[String]>): ("secrets", EXTENSIONS, Client), fn secret_names() -> &[String],
        size |names| texts_bytes(names.iter());
    /// The stored file with the values of the secrets. It has random bytes too, so its digest reveals nothing.
    SecretsFile(FileRef): ("secrets", EXTENSIONS, Node), fn secrets_file() -> Option<FileRef>,
        size |_| size_of::<FileRef>();
    Resources(Resources): ("resources", EXTENSIONS, Client), fn resources() -> Option<Resources>;
    /// Words of the name of the reserved GPUs.
    GpuModel(Box<str>): ("resources", EXTENSIONS, Client), fn gpu_model() -> Option<&str>, size |model| model.len();
    Container(Box<Container>): ("image", EXTENSIONS, Client), fn container() -> Option<&Container>,
        size |it| texts_bytes(it.args.iter().chain([&it.image, &it.workdir]));
    /// The job's parents, sorted: see [`super::dependencies`].
    After(Box<[JobId]>): ("after", EXTENSIONS, Client), fn parents() -> &[JobId], size |all| all.len() * PARENT_BYTES;
    OutputsOf(Box<[OutputsOf]>): ("files", EXTENSIONS, Client), fn outputs_of() -> &[OutputsOf],
        size |all| all.iter().map(|of| of.jobs.len() * (of.name.len() + PARENT_BYTES)).sum();
    /// The outputs of the parents. They are added when the job is released.
    Released(Box<[ParentOutput]>): ("after", EXTENSIONS, Apply), fn parent_outputs() -> Option<&[ParentOutput]>;
    /// They are sorted. Only a submission has them, and they are not kept with the job.
    EndedParents(Box<[EndedParent]>): ("after", MARKET, Node), fn ended_parents() -> &[EndedParent];
    Workers(Box<WorkerChoice>): ("requirements.workers", MARKET, Client), fn workers() -> Option<&WorkerChoice>,
        size |choice| (choice.only.len() + choice.except.len()) * size_of::<WorkerId>();
    Check(Box<Check>): ("check", MARKET, Client), fn check() -> Option<&Check>, size |check| check.text_bytes();
    /// The client has asked for [metering](crate::money::metering), so only workers with hourly prices may bid.
    Metered: ("metered", MARKET, Client), fn is_always_metered() -> bool;
    /// The job waits only for the end of its parents, and gets the outputs of those that have completed.
    AllowsFailedParents: ("allow_failed_parents", MARKET, Client), fn allows_failed_parents() -> bool;
    /// An exit code of the job's program ends the job.
    ExitIsFinal: ("retry.exit_is_final", MARKET, Client), fn is_exit_final() -> bool;
    ImageOptions(Box<ImageOptions>): ("entrypoint", MARKET, Client), fn image_options() -> Option<&ImageOptions>,
        size |options| texts_bytes(options.entrypoint.iter());
    /// See [`crate::jobs::checkpoints`].
    SaveEverySecs(u32): ("save_every_secs", MARKET, Client), fn save_every_secs() -> Option<u32>;
    ResumeFrom(FileRef): ("resume_from", MARKET, Client), fn resume_from() -> Option<FileRef>;
    /// See [`crate::files::shared`].
    Shared(Box<[Attachment]>): ("shared", MARKET, Client), fn shared() -> &[Attachment],
        size |all| all.iter().map(attachment_bytes).sum();
    /// See [`super::models`].
    Model(Box<ModelRequest>): ("model", MARKET, Client), fn model() -> Option<&ModelRequest>,
        size |request| text_bytes(&request.name);
    Checking(Box<Checking>): ("check", MARKET, Apply), fn checking() -> Option<&Checking>;
    CheckOf(Box<CheckOf>): ("check", MARKET, Apply), fn check_of() -> Option<&CheckOf>;
    /// The attempts that were awarded to trusted workers.
    TrustedAttempts(Box<[u32]>): ("requirements.workers", MARKET, Apply), fn trusted_attempts() -> &[u32];
    /// The attempts that split votes have added to the current round.
    ExtraAttempts(u8): ("redundancy", MARKET, Apply), fn extra_attempts() -> Option<u8>;
    /// The job has completed, and its inline input stays so that it can run again.
    InputKept: ("payload", MARKET, Apply), fn is_input_kept() -> bool;
    /// The time that a metered job pays for. It is added when the job ends.
    UsedMs(u64): ("metered", MARKET, Apply), fn used_ms() -> Option<u64>;
    Saving(Box<Saving>): ("save_every_secs", MARKET, Apply), fn saving() -> Option<&Saving>;
    /// A client has received a part of the current attempt's output.
    Streamed: ("model", MARKET, Apply), fn is_streamed() -> bool;
    /// The factor is in thousandths, and 0 permits any price. See [`crate::market::price_limit`].
    MaxPriceFactor(u32): ("max_price_factor", BILLS, Client), fn max_price_factor() -> Option<u32>;
    HourlyParts(Box<[HourlyPart]>): ("metered", BILLS, Apply), fn hourly_parts() -> &[HourlyPart];
    Confirmed(Box<Confirmation>): ("metered", BILLS, Apply), fn confirmation() -> Option<&Confirmation>;
    /// The job is paid from this client's [balance](crate::money::ledger).
    Prepaid(ClientId): ("prepaid", BILLS, Node), fn prepaid_by() -> Option<ClientId>;
    /// A deposit in the [vault](crate::money::vault) pays for the job. These are the payout addresses that its workers
    /// had at their awards.
    Payees(Box<[(WorkerId, Felt)]>): ("prepaid", BILLS, Apply), fn payees() -> Option<&[(WorkerId, Felt)]>;
    ModelLimits(ModelLimits): ("model_limits", BILLS, Client), fn model_limits() -> Option<ModelLimits>;
    /// See [`crate::money::model_tokens`].
    Tokens(Box<[RunTokens]>): ("model", BILLS, Apply), fn tokens() -> &[RunTokens];
    /// The workers that are rated if another one answers the request to a model.
    Suspects(Box<[WorkerId]>): ("model", BILLS, Apply), fn suspects() -> &[WorkerId];
    /// A held result completes the job although its batch has turned out not to be repeatable.
    DeliversUnchecked: ("check.deliver_unchecked", BILLS, Client), fn delivers_unchecked() -> bool;
    /// The job is the check that [repeats](crate::trust::lots::trials) a trusted result of this batch.
    RepeatsFor(BatchId): ("check", BILLS, Apply), fn repeats_for() -> Option<BatchId>;
    /// A parent's output that the job got is not [trusted](crate::Job::is_result_trusted).
    UntrustedInputs: ("after", BILLS, Apply), fn has_untrusted_inputs() -> bool;
    /// The time that the job's program gets to save after SIGTERM.
    SaveGraceSecs(u32): ("save_grace_secs", BILLS, Client), fn save_grace_secs() -> Option<u32>;
    /// A checkpoint of the job has had parts.
    SplitCheckpoint: ("save_every_secs", BILLS, Apply), fn has_split_checkpoint() -> bool;
    SaveNotes(Box<Notes>): ("save_every_secs", BILLS, Apply), fn save_notes() -> Option<&Notes>,
        size |notes| notes.text_bytes();
    /// The keys name the [shared](crate::files::shared) items that workers download, and that the cluster does not store.
    SharedUris(BTreeMap<String, String>): ("shared", BILLS, Client),
        fn shared_uris() -> Option<&BTreeMap<String, String>>,
        size |uris| texts_bytes(uris.keys().chain(uris.values()));
    /// See [`JobSpec::keeps_owners_price`].
    OwnersPrice: ("metered", LEVEL_6, Apply), fn has_owners_price() -> bool;
    /// Credit pays for the job, and the books list its bill as owed to its workers.
    FromCredit: ("prepaid", LEVEL_6, Apply), fn is_paid_from_credit() -> bool;
    /// The job was submitted with a token, while the cluster was closed.
    KnownClient: ("client", LEVEL_6, Apply), fn is_from_known_client() -> bool;
    Cuda(CudaNeeds): ("resources", LEVEL_6, Client), fn cuda_needs() -> Option<CudaNeeds>;
    /// See [`Job::exceeds_context_of`](crate::Job::exceeds_context_of).
    ContextAbove(u32): ("model", LEVEL_6, Apply), fn context_above() -> Option<u32>;
    /// See [`super::keep_warm`].
    KeepWarmSecs(u32): ("keep_warm_secs", LEVEL_6, Client), fn keep_warm_secs() -> Option<u32>;
    /// The batches from which the job's parents were taken.
    Stages(Box<[Stage]>): ("stages", LEVEL_7, Client), fn stages() -> &[Stage],
        size |all| all.iter().map(|stage| stage.tag.len() + size_of::<Stage>()).sum();
    /// The key of the map that has submitted the job: see [`super::calls`].
    Map(Box<str>): ("map", LEVEL_7, Client), fn map() -> Option<&str>, size |key| key.len();
    CallsNotes(Box<[CallsNote]>): ("map", LEVEL_7, Apply), fn calls_notes() -> &[CallsNote];
    MapSize(MapSize): ("map_size", LEVEL_7, Client), fn map_size() -> Option<&MapSize>;
    /// The parents that had failed or were cancelled when the job was released.
    FailedParents(Box<[JobId]>): ("after", LEVEL_7, Apply), fn failed_parents() -> &[JobId];
    /// See [`super::project_run`].
    Run(Box<Labels>): ("run", RUNS, Client), fn run_labels() -> Option<&Labels>,
        size |labels| labels.project.len() + labels.command.len();
    /// See [`Job::may_start_again`](crate::Job::may_start_again).
    NotResumable: ("resumable", RUNS, Client), fn is_not_resumable() -> bool;
    Unsaved(Box<Unsaved>): ("run", RUNS, Apply), fn last_unsaved() -> Option<&Unsaved>;
    Ssh(Ssh): ("ssh", RUNS, Client), fn ssh() -> Option<Ssh>;
    /// The job may pass its client's limit, and gives way to others: see [`crate::market::shares`].
    Preemptible: ("preemptible", RUNS, Client), fn is_preemptible() -> bool;
    /// The client of a run will confirm that it has fetched the files: see [`super::project_run::unfetched`].
    ConfirmsFetch: ("confirms_fetch", LEVEL_9, Client), fn confirms_fetch() -> bool;
    /// They are in the order of the attempts.
    LastSaves(Box<[LastSave]>): ("run", LEVEL_9, Apply), fn last_saves() -> &[LastSave],
        size |all| all.iter().map(LastSave::client_bytes).sum();
    FilesReleased(Release): ("run", LEVEL_9, Apply), fn files_released() -> Option<&Release>;
    Sandbox(Box<sandbox::Needs>): ("sandbox", LEVEL_9, Client), fn sandbox() -> Option<&sandbox::Needs>,
        size |needs| texts_bytes(needs.directories.iter());
    /// The job reserves a GPU, and its client has not said whether it is metered: see [`crate::money::metering`].
    MayBeMetered: ("metered", LEVEL_9, Node), fn may_be_metered() -> bool;
    /// The newest award of such a job has made it metered.
    MeteredByAward: ("metered", LEVEL_9, Apply), fn is_metered_by_award() -> bool;
    /// The job ends as by its timeout when its GPUs have been idle for this long.
    IdleTimeoutSecs(u32): ("idle_timeout_secs", LEVEL_9, Client), fn idle_timeout_secs() -> Option<u32>;
    Sweep(Box<Sweep>): ("sweep", LEVEL_9, Client), fn sweep() -> Option<&Sweep>, size |sweep| sweep.text_bytes();
    /// The runs of its sweep that have ended, and have left their callback to this one.
    SweepTally(Tally): ("run", LEVEL_9, Apply), fn sweep_tally() -> Option<Tally>;
    /// See [`next_step`](crate::jobs::project_run::next_step).
    StartsFrom(JobId): ("starts_from", LEVEL_9, Client), fn starts_from() -> Option<JobId>;
}

impl JobExtension {
    /// Some values came later than their extension, or belong to another field than the table names.
    fn declaration(&self) -> Declaration {
        match self {
            Self::Attachments(all) if all.iter().any(Attachment::is_project) => ("files", MARKET, Client),
            Self::OutputsOf(all) if all.iter().any(OutputsOf::is_input) => ("input_of", MARKET, Client),
            Self::OutputsOf(all) if all.iter().any(|of| of.jobs.is_empty()) => ("files", MARKET, Client),
            Self::ImageOptions(options) if options.image_defaults => ("image_defaults", MARKET, Client),
            Self::Model(request) if request.path == ModelPath::Responses => ("model_path", BILLS, Client),
            _ => self.declaration_in_table(),
        }
    }

    pub fn field(&self) -> &'static str {
        let (field, _, _) = self.declaration();
        field
    }

    pub fn origin(&self) -> Origin {
        let (_, _, origin) = self.declaration();
        origin
    }

    /// Whether two submissions that differ in it are different jobs. Labels do not count.
    pub fn is_in_fingerprint(&self) -> bool {
        self.origin() == Origin::Client && !matches!(self, Self::Name(_) | Self::Stages(_)) && !self.is_of_map()
    }

    pub fn is_of_map(&self) -> bool {
        matches!(self, Self::Map(_) | Self::MapSize(_))
    }
}

impl Extension for JobExtension {
    fn level(&self) -> u32 {
        let (_, level, _) = self.declaration();
        level
    }
}

fn attachment_bytes(attachment: &Attachment) -> usize {
    text_bytes(&attachment.name) + size_of::<FileRef>()
}

fn texts_bytes<'a>(texts: impl Iterator<Item = &'a String>) -> usize {
    texts.map(|text| text_bytes(text)).sum()
}

/// The memory for a `String`, as a 64-bit machine has it.
fn text_bytes(text: &str) -> usize {
    text.len() + size_of::<[u64; 3]>()
}

// A row declares the feature level that added the extension.
table::extensions! {
    enum WorkerExtension of Capabilities, declared by u32;

    /// The parts of the protocol that the worker supports beyond the first release, such as `logs`. A worker ignores
    /// fields that it does not know, so a job that depends on one must not go to a worker without its feature.
    Features(Vec<String>): EXTENSIONS, fn features() -> &[String];
    /// The job types that take more than an input.
    AcceptedInputs(Vec<AcceptedInputs>): EXTENSIONS, fn accepted_inputs() -> &[AcceptedInputs];
    /// How many short jobs it may hold beyond its slots: see [`crate::market::waiting_slots`].
    WaitingSlots(u32): EXTENSIONS, fn declared_waiting_slots() -> Option<u32>;
    /// The owner's label. Anybody can choose any name, so it proves nothing.
    Name(String): MARKET, fn name() -> Option<&str>;
    /// The bids decide what a job costs. These are shown, and tell whether the worker bills by time.
    HourlyPrices(HourlyPrices): MARKET, fn hourly_prices() -> Option<HourlyPrices>;
    Models(Models): MARKET, fn declared_models() -> Option<&Models>;
    ModelDetails(ModelDetails): BILLS, fn model_details() -> Option<&ModelDetails>;
    /// The job types that run clients' own code on the worker's system, and so take only jobs of known clients.
    RunsClientCode(Vec<String>): LEVEL_6, fn client_code_types() -> &[String];
    /// The newest CUDA version that the driver supports.
    CudaVersion(Version): LEVEL_6, fn cuda_version() -> Option<Version>;
    OwnersGpus(OwnersGpus): LEVEL_9, fn owners_gpus() -> Option<OwnersGpus>;
}

impl Extension for WorkerExtension {
    fn level(&self) -> u32 {
        self.declaration_in_table()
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
