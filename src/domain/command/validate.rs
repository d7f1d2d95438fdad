//! Limits that every command must keep.
//!
//! The API and the Kafka intake validate input and explain errors field by field. This check is the last one: it
//! keeps the state within its limits, however a command reached the log. Its limits are wider than those of the
//! API.
//!
//! Absent: everything that needs the state to decide.

mod values;

use std::mem::discriminant;

use self::values::{CheckResult, LIST_MAX, NAME_MAX, ensure, identifier, list, range, text};
use super::Command;
use crate::access::{AccessCommand, Accounts, NAME_MAX as NAME_BYTES, is_name};
use crate::basics::ids::Digest;
use crate::files::Attachment;
use crate::files::{ATTACHMENTS_MAX, ENV_BYTES, is_attachment_name, is_variable_name};
use crate::jobs::callback::CallbackOutcome;
use crate::jobs::dependencies::{OutputsOf, PARENTS_MAX};
use crate::jobs::disconnect_grace::GRACE_MAX_SECS;
use crate::jobs::extension::{JobExtension, Origin, WorkerExtension};
use crate::jobs::job::{JobSpec, REDUNDANCY_MAX, Requirements, Retry, TIMEOUT_MAX_SECS};
use crate::jobs::messages::{Complete, Fail, Submit};
use crate::jobs::resources::Resources;
use crate::journal::kafka::{DeadLetter, Ingest, IntakeItem, LETTER_BYTES, Partition};
use crate::market::auction::{PackedEvidence, SEALED_MAX};
use crate::market::price_limit::FACTORS_PERMILLE;
use crate::market::score::WEIGHT_MAX;
use crate::membership;
use crate::money::chain::{CALLS_MAX, Call, ChainCommand, FELTS_MAX, JobStage, StageToPark};
use crate::money::vault::VaultCommand;
use crate::trust::NAMED_MAX;
use crate::trust::check::{Check, Judge};
use crate::workers::reputation::{Fact, Rules};
use crate::workers::worker::{Capabilities, Location, REPUTATION_MAX, is_worker_name};

/// Maximum length of any address.
const ADDRESS_MAX: usize = 2 << 10;
/// Maximum length of free text. The state keeps less of it.
const TEXT_MAX: usize = 1 << 20;
/// Maximum size of an inline input or output.
const INLINE_MAX: usize = 16 << 20;
/// Maximum size of an output that the worker keeps.
const KEPT_MAX: u64 = 1 << 40;
/// Maximum number of records in an intake batch.
const ITEMS_MAX: usize = 10_000;
/// Kafka's offsets are signed 64-bit numbers.
const OFFSET_MAX: u64 = i64::MAX as u64;
const SIGNATURE_MAX: usize = 128;
const LEASE_MAX_MS: u64 = 7 * 86_400_000;
const DELAY_MAX_MS: u64 = 30 * 86_400_000;
/// A hundred years.
const TOKEN_TTL_MAX_MS: u64 = 100 * 365 * 86_400_000;
const ATTEMPTS_MAX: u32 = 1_000;
const PARALLEL_MAX: u32 = 100_000;
const RESOURCES_MAX: Resources = Resources { millicpus: 1 << 32, ram_mb: 1 << 32, gpus: 1 << 16 };

/// Checks a command. `apply` rejects what fails here in any state, so callers can check before they propose it.
///
/// # Errors
///
/// A description for people.
pub fn command(command: &Command) -> CheckResult {
    match command {
        Command::Submit(submit) => self::submit(submit),
        Command::Cancel { reason, .. } => text("reason", reason, TEXT_MAX),
        Command::RegisterWorker { capabilities, location, version, .. } => {
            text("version", version, NAME_MAX)?;
            self::location(location)?;
            self::capabilities(capabilities)
        }
        Command::AssignHourly { price, hourly_part, .. } if hourly_part > price => {
            Err("the hourly part is above the price".to_owned())
        }
        Command::Assign { attempt, lease_ms, evidence, .. }
        | Command::AssignHourly { attempt, lease_ms, evidence, .. } => {
            range("attempt", u64::from(*attempt), 1, u64::from(u32::MAX - 1))?;
            range("evidence", evidence.as_ref().map_or(0, PackedEvidence::len) as u64, 0, SEALED_MAX as u64)?;
            range("lease_ms", *lease_ms, 1, LEASE_MAX_MS)
        }
        Command::Renew { lease_ms, .. } => range("lease_ms", *lease_ms, 1, LEASE_MAX_MS),
        Command::Complete(complete) => self::complete(complete),
        Command::Fail(fail) | Command::FailAfter { fail, .. } => self::fail(fail),
        Command::Ingest(ingest) => self::ingest(ingest),
        Command::SeekIntake { partition, next } | Command::MarkPartitionStuck { partition, next } => {
            offset(partition, *next)
        }
        Command::ResetIntake { cluster } => name("cluster", cluster),
        Command::Chain(act) => self::chain(act),
        Command::Vault(VaultCommand::Read(reading)) => reading.check(),
        Command::Batch(act) => act.check(),
        Command::SetRules(rules) => self::rules(rules),
        Command::CalledBack { called: CallbackOutcome::GivenUp { code, .. }, .. } => name("code", code),
        Command::Member(act) => member(act),
        Command::ByClient { command, .. } => of_client(command),
        Command::Decided(decided) => of_client(&decided.command),
        Command::Access(act) => access(act),
        Command::NoteEpochs(epochs) => {
            ensure(epochs.len() <= ITEMS_MAX, || format!("{} epochs, at most {ITEMS_MAX}", epochs.len()))?;
            epochs.iter().try_for_each(|(partition, next, _)| offset(partition, *next))
        }
        Command::CalledBack { .. }
        | Command::Vault(VaultCommand::Use(_) | VaultCommand::PayNow | VaultCommand::WriteOff(_))
        | Command::Retain(_)
        | Command::ReplayLetter { .. }
        | Command::DropLetter { .. }
        | Command::ForgetSink { .. }
        | Command::UnregisterWorker { .. }
        | Command::Drain { .. }
        | Command::Resume { .. }
        | Command::SetLiveness { .. }
        | Command::Started { .. }
        | Command::Expire { .. }
        | Command::Decline { .. }
        | Command::NotReady { .. }
        | Command::File(_)
        | Command::Streamed { .. }
        | Command::Model(_)
        | Command::Replace { .. }
        | Command::NoteCalls { .. }
        | Command::Enter { .. }
        | Command::Child(_)
        | Command::Lot(_)
        | Command::SetCurrency(_)
        | Command::PassDeadline { .. }
        | Command::Retry { .. }
        | Command::RaiseLevel { .. }
        | Command::Delivered { .. } => Ok(()),
    }
}

fn of_client(inner: &Command) -> Result<(), String> {
    ensure(!matches!(inner, Command::ByClient { .. } | Command::Decided(_)), || "a caller within another".to_owned())?;
    command(inner)
}

fn access(act: &AccessCommand) -> CheckResult {
    let accounts = |accounts: &Accounts| ensure(accounts.is_sound(), || "a list of accounts is not valid".to_owned());
    match act {
        AccessCommand::Create(new)
        | AccessCommand::CreateOnlyTrusted(new)
        | AccessCommand::CreatePrepaid { new, .. } => {
            ensure(is_name(&new.name) && is_name(&new.client), || {
                format!("a name must have 1 to {NAME_BYTES} bytes, without control characters")
            })?;
            ensure(new.rights.is_sound(), || "the rights are empty or not complete".to_owned())?;
            accounts(&new.accounts)?;
            range("ttl_ms", new.ttl_ms.unwrap_or(1), 1, TOKEN_TTL_MAX_MS)
        }
        AccessCommand::Rotate { grace_ms, .. } => range("grace_ms", *grace_ms, 0, TOKEN_TTL_MAX_MS),
        AccessCommand::Require { trial_ms } => range("trial_ms", trial_ms.unwrap_or(1), 1, DELAY_MAX_MS),
        AccessCommand::InviteWorker { ttl_ms, .. } | AccessCommand::InviteTrusted { ttl_ms, .. } => {
            range("ttl_ms", *ttl_ms, 1, DELAY_MAX_MS)
        }
        AccessCommand::Credit { client, amount, .. } => {
            ensure(is_name(client) && amount.0 > 0, || "a credit needs a client and an amount".to_owned())
        }
        AccessCommand::Books(command) => command.check(),
        AccessCommand::Bind(binding) => binding.check(),
        AccessCommand::Repair(repair) => repair.check(),
        AccessCommand::Share(command) => command.check(),
        AccessCommand::Ticket(command) => ensure(command.is_sound(), || "the invitation is not valid".to_owned()),
        AccessCommand::Renew { ttl_ms, .. } => range("ttl_ms", ttl_ms.unwrap_or(1), 1, TOKEN_TTL_MAX_MS),
        AccessCommand::SetKafka(rights) => accounts(&rights.accounts),
        AccessCommand::Note { action, target } => {
            name("action", action)?;
            text("target", target, ADDRESS_MAX)
        }
        _ => Ok(()),
    }
}

/// A reputation cannot change by more than its whole range.
fn rules(rules: &Rules) -> CheckResult {
    Fact::ALL.into_iter().try_for_each(|fact| {
        let by = u64::from(rules.delta(fact).unsigned_abs());
        range(fact.as_str(), by, 0, u64::from(REPUTATION_MAX))
    })
}

/// Checks a batch, but not its jobs: they are checked one by one when they are applied.
fn ingest(ingest: &Ingest) -> CheckResult {
    name("cluster", &ingest.cluster)?;
    partition(&ingest.partition)?;
    range("next", ingest.next, 0, OFFSET_MAX)?;
    ensure(ingest.items.len() <= ITEMS_MAX, || format!("{} items, at most {ITEMS_MAX}", ingest.items.len()))?;
    ensure(ingest.items.is_sorted_by(|a, b| a.offset < b.offset), || "offsets do not ascend".to_owned())?;
    ensure(ingest.items.last().is_none_or(|item| item.offset < ingest.next), || {
        "next is not behind the last item".to_owned()
    })?;
    ingest.items.iter().try_for_each(|item| match &item.content {
        IntakeItem::Job(_) => Ok(()),
        IntakeItem::Letter(letter) => self::letter(letter),
    })
}

fn chain(act: &ChainCommand) -> CheckResult {
    match act {
        ChainCommand::Prepare { transaction, .. } => {
            let (calls, felts) = (transaction.calls().count(), felts(transaction.calls()));
            ensure(calls <= CALLS_MAX, || format!("{calls} calls, at most {CALLS_MAX}"))?;
            ensure(FELTS_MAX >= felts, || format!("{felts} felts of calldata, at most {FELTS_MAX}"))?;
            ensure(!transaction.items.is_empty() || transaction.is_for_vault(), || {
                "a transaction without items".to_owned()
            })
        }
        ChainCommand::Landed { landed, .. } => {
            text("reverted", landed.reverted.as_deref().unwrap_or_default(), TEXT_MAX)?;
            ensure(landed.ids.len() <= CALLS_MAX, || format!("{} ids, at most {CALLS_MAX}", landed.ids.len()))
        }
        ChainCommand::Park { parked, .. } => {
            ensure(parked.len() <= CALLS_MAX, || format!("{} items, at most {CALLS_MAX}", parked.len()))?;
            parked.iter().try_for_each(|StageToPark { item, code, reason }| {
                name("code", code)?;
                text("reason", reason, TEXT_MAX)?;
                chain_item(item)
            })
        }
        ChainCommand::Replan { items, .. } => {
            ensure(items.len() <= CALLS_MAX, || format!("{} items, at most {CALLS_MAX}", items.len()))?;
            items.iter().try_for_each(chain_item)
        }
        ChainCommand::EventsRead { jobs, payments, .. } => {
            let events = jobs.len() + payments.len();
            ensure(events <= ITEMS_MAX, || format!("{events} events, at most {ITEMS_MAX}"))
        }
        ChainCommand::AcceptedL1 { blocks } => {
            ensure(blocks.len() <= ITEMS_MAX, || format!("{} blocks, at most {ITEMS_MAX}", blocks.len()))
        }
        _ => Ok(()),
    }
}

fn chain_item(item: &JobStage) -> CheckResult {
    let felts = felts(&item.calls);
    ensure(item.calls.len() <= CALLS_MAX && felts <= FELTS_MAX, || {
        format!("{} calls and {felts} felts in an item", item.calls.len())
    })
}

/// Number of felts in the calldata.
fn felts<'a>(calls: impl IntoIterator<Item = &'a Call>) -> usize {
    calls.into_iter().map(|call| call.calldata.len()).sum()
}

fn letter(letter: &DeadLetter) -> CheckResult {
    partition(&letter.partition)?;
    text("code", &letter.code, NAME_MAX)?;
    ensure(letter.size() <= LETTER_BYTES + TEXT_MAX, || format!("a letter of {} bytes", letter.size()))
}

fn offset(partition: &Partition, next: u64) -> CheckResult {
    self::partition(partition)?;
    range("next", next, 0, OFFSET_MAX)
}

fn partition(partition: &Partition) -> CheckResult {
    name("topic", &partition.topic)
}

fn name(field: &str, value: &str) -> CheckResult {
    ensure(!value.is_empty(), || format!("{field} is empty"))?;
    text(field, value, NAME_MAX)
}

/// Checks a submission.
pub(crate) fn submit(submit: &Submit) -> CheckResult {
    spec(&submit.spec)?;
    let input = &submit.spec.input;
    let Some(payload) = &submit.payload else {
        return ensure(input.uri.is_some() || input.size == 0, || "input has neither bytes nor a uri".to_owned());
    };
    ensure(input.uri.is_none(), || "input has both bytes and a uri".to_owned())?;
    let size = payload.len();
    ensure(size <= INLINE_MAX, || format!("payload of {size} bytes is over the limit of {INLINE_MAX}"))?;
    ensure(u64::try_from(size).is_ok_and(|size| size == input.size), || "input size is not the payload's".to_owned())?;
    ensure(Digest::of(payload) == input.sha256, || "input sha256 is not the payload's".to_owned())
}

fn spec(spec: &JobSpec) -> CheckResult {
    identifier("type", &spec.kind)?;
    ensure(spec.prepaid_by().is_none() || (spec.max_price.is_some() && spec.settlement.is_none()), || {
        "a prepaid job needs a max_price, and has no settlement".to_owned()
    })?;
    range("priority", spec.priority.into(), 1, 10)?;
    range("timeout_secs", spec.timeout_secs.into(), 1, TIMEOUT_MAX_SECS.into())?;
    range("redundancy", spec.redundancy.into(), 1, REDUNDANCY_MAX.into())?;
    list("tags", &spec.tags)?;
    let addresses =
        [("uri", &spec.input.uri), ("client_address", &spec.client_address), ("callback_url", &spec.callback_url)];
    for (name, address) in addresses {
        text(name, address.as_deref().unwrap_or_default(), ADDRESS_MAX)?;
    }
    requirements(&spec.requirements)?;
    extensions(&spec.extensions, job_extension)?;
    ensure(spec.secret_names().is_empty() == spec.secrets_file().is_none(), || "secrets are not stored".to_owned())?;
    let is_parent = |job| spec.parents().binary_search(&job).is_ok();
    ensure(spec.output_parents().all(is_parent), || "an output is not that of a parent".to_owned())?;
    let has_one_start = spec.is_run() && spec.resume_from().is_none() && !spec.allows_failed_parents();
    let may_start_from = |earlier| is_parent(earlier) && has_one_start;
    ensure(spec.starts_from().is_none_or(may_start_from), || "the job cannot start from that run".to_owned())?;
    let awaits_input = spec.input.uri.as_deref() == Some(crate::jobs::dependencies::INPUT_URI);
    ensure(awaits_input == spec.input_parent().is_some(), || "the input is not that of its parent".to_owned())?;

    ensure(spec.container().is_none() || spec.resources().is_some(), || "a container has no resources".to_owned())?;
    ensure(!spec.is_metered() || spec.redundancy == 1, || "a metered job has redundancy".to_owned())?;
    let is_left_open = spec.may_be_metered();
    ensure(!is_left_open || spec.can_be_metered_by_default(), || "this job cannot be metered by default".to_owned())?;
    let may_save = spec.is_metered() && spec.check().is_none() && spec.container().is_none_or(|it| it.outputs);
    let is_consistent = if spec.saves() { may_save } else { !spec.needs_checkpoints() };
    ensure(is_consistent, || "the job cannot have checkpoints".to_owned())?;
    ensure(spec.keep_warm_secs().is_none() || spec.may_share_a_process(), || "the job cannot be kept warm".to_owned())?;
    ensure(spec.ssh().is_none() || spec.may_permit_ssh(), || "the job cannot permit SSH".to_owned())?;
    ensure(!spec.is_preemptible() || spec.may_be_preemptible(), || "the job cannot be preemptible".to_owned())?;
    spec.check().map_or(Ok(()), |check| self::check(spec, check))?;
    spec.price_escalation.map_or(Ok(()), |escalation| escalation.check(spec.max_price))?;
    ensure(spec.weights.is_none_or(|weights| weights.are_sane()), || {
        format!("weights are not all from 0 to {WEIGHT_MAX}, or all 0")
    })?;
    retry(&spec.retry)
}

fn check(spec: &JobSpec, check: &Check) -> CheckResult {
    ensure(spec.redundancy == 1, || "a checked job has redundancy".to_owned())?;
    range("max_wrong", check.max_wrong_permille.into(), 0, 1_000)?;
    range("budget", check.budget_permille.into(), 0, 1_000)?;
    range("hold_secs", check.hold_secs.into(), 1, crate::jobs::job::DAY_SECS.into())?;
    match &check.judge {
        Some(Judge::Type(kind)) => identifier("check.type", kind),
        Some(Judge::Args(args)) => {
            let judge = spec.container().map(|container| container.judge(args));
            ensure(judge.is_some_and(|it| it.invalid_field().is_none()), || "check.args is not valid".to_owned())
        }
        None => Ok(()),
    }
}

fn job_extension(extension: &JobExtension) -> CheckResult {
    let is_valid = match extension {
        JobExtension::Name(value) | JobExtension::Map(value) => return name(extension.field(), value),
        JobExtension::Stages(all) => crate::jobs::batches::Stage::are_valid(all),
        JobExtension::DisconnectGraceSecs(secs) => *secs <= GRACE_MAX_SECS,
        JobExtension::Attachments(all) => all.len() <= ATTACHMENTS_MAX && all.iter().all(Attachment::has_valid_name),
        JobExtension::Env(env) => {
            env.keys().all(|name| is_variable_name(name))
                && env.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() <= ENV_BYTES
        }
        JobExtension::SecretNames(names) => names.len() <= LIST_MAX && names.iter().all(|name| is_variable_name(name)),
        JobExtension::SecretsFile(_) | JobExtension::Check(_) | JobExtension::Metered => true,
        JobExtension::MapSize(_) | JobExtension::FailedParents(_) => true,
        JobExtension::NotResumable | JobExtension::Unsaved(_) | JobExtension::Ssh(_) | JobExtension::Preemptible => {
            true
        }
        JobExtension::ConfirmsFetch | JobExtension::LastSaves(_) | JobExtension::FilesReleased(_) => true,
        JobExtension::MayBeMetered | JobExtension::MeteredByAward => true,
        JobExtension::Run(labels) => labels.is_valid(),
        JobExtension::Sweep(sweep) => sweep.is_valid(),
        JobExtension::SweepTally(_) | JobExtension::StartsFrom(_) => true,
        JobExtension::Sandbox(needs) => needs.is_valid(),
        JobExtension::AllowsFailedParents | JobExtension::ExitIsFinal | JobExtension::CallsNotes(_) => true,
        JobExtension::Workers(choice) => choice.only.len().max(choice.except.len()) <= NAMED_MAX,
        JobExtension::After(parents) => parents.len() <= PARENTS_MAX && parents.is_sorted_by(|a, b| a < b),
        JobExtension::OutputsOf(all) => {
            let is_valid = |of: &OutputsOf| {
                (of.is_input() || is_attachment_name(&of.name)) && (of.is_directory || of.jobs.len() == 1)
            };
            all.iter().all(is_valid) && all.iter().map(|of| of.jobs.len().max(1)).sum::<usize>() <= PARENTS_MAX
        }
        JobExtension::Released(_) | JobExtension::Checking(_) | JobExtension::CheckOf(_) => true,
        JobExtension::TrustedAttempts(_) | JobExtension::ExtraAttempts(_) | JobExtension::InputKept => true,
        JobExtension::UsedMs(_) | JobExtension::Saving(_) | JobExtension::Streamed => true,
        JobExtension::HourlyParts(_) | JobExtension::Confirmed(_) | JobExtension::Prepaid(_) => true,
        JobExtension::Payees(_) | JobExtension::Tokens(_) => true,
        JobExtension::Suspects(_) | JobExtension::ContextAbove(_) => true,
        JobExtension::DeliversUnchecked | JobExtension::RepeatsFor(_) | JobExtension::UntrustedInputs => true,
        JobExtension::ModelLimits(limits) => (1..=crate::jobs::models::QUEUE_MAX_SECS).contains(&limits.queue_secs),
        JobExtension::MaxPriceFactor(permille) => *permille == 0 || FACTORS_PERMILLE.contains(permille),
        JobExtension::Model(request) => crate::jobs::models::is_name(&request.name),
        JobExtension::SaveEverySecs(secs) | JobExtension::IdleTimeoutSecs(secs) => *secs > 0,
        JobExtension::KeepWarmSecs(secs) => (1..=crate::jobs::keep_warm::SECS_MAX).contains(secs),
        JobExtension::SaveGraceSecs(secs) => (1..=crate::jobs::checkpoints::GRACE_MAX_SECS).contains(secs),
        JobExtension::ResumeFrom(_)
        | JobExtension::SplitCheckpoint
        | JobExtension::OwnersPrice
        | JobExtension::FromCredit
        | JobExtension::KnownClient
        | JobExtension::Cuda(_)
        | JobExtension::SaveNotes(_) => true,
        JobExtension::SharedUris(uris) => crate::files::shared::are_valid_uris(uris),
        JobExtension::Shared(items) => crate::files::shared::are_valid(items),
        JobExtension::EndedParents(all) => {
            (1..=PARENTS_MAX).contains(&all.len()) && all.is_sorted_by(|a, b| a.job < b.job)
        }
        JobExtension::Resources(resources) => RESOURCES_MAX.covers(*resources),
        JobExtension::GpuModel(model) => return name("gpu_model", model),
        JobExtension::ImageOptions(options) => options.is_valid(),
        JobExtension::Container(container) => container.invalid_field().is_none(),
    };
    ensure(is_valid && extension.origin() != Origin::Apply, || format!("{} is beyond its limits", extension.field()))
}

fn requirements(requirements: &Requirements) -> CheckResult {
    list("required_frameworks", &requirements.required_frameworks)?;
    list("preferred_regions", &requirements.preferred_regions)?;
    range("max_worker_load", requirements.max_worker_load_permille.into(), 0, 1_000)?;
    range("min_reputation", requirements.min_reputation.into(), 0, 1_000)
}

fn retry(retry: &Retry) -> CheckResult {
    range("max_attempts", retry.max_attempts.into(), 1, ATTEMPTS_MAX.into())?;
    range("initial_delay_ms", retry.initial_delay_ms, 0, DELAY_MAX_MS)?;
    range("max_delay_ms", retry.max_delay_ms, 0, DELAY_MAX_MS)
}

fn location(location: &Location) -> CheckResult {
    text("region", &location.region, NAME_MAX)?;
    text("country", &location.country, NAME_MAX)?;
    let within = |degrees: Option<i32>, most: u32| degrees.is_none_or(|e6| e6.unsigned_abs() <= most * 1_000_000);
    ensure(within(location.latitude_e6, 90), || "latitude is not from -90 to 90".to_owned())?;
    ensure(within(location.longitude_e6, 180), || "longitude is not from -180 to 180".to_owned())
}

fn capabilities(capabilities: &Capabilities) -> CheckResult {
    list("job_types", &capabilities.job_types)?;
    capabilities.job_types.iter().try_for_each(|kind| identifier("job_types", kind))?;
    list("frameworks", &capabilities.frameworks)?;
    list("accelerators", &capabilities.accelerators)?;
    list("input_schemes", &capabilities.input_schemes)?;
    extensions(&capabilities.extensions, |extension| match extension {
        WorkerExtension::Name(name) => ensure(is_worker_name(name), || "the name is not valid".to_owned()),
        WorkerExtension::HourlyPrices(_) | WorkerExtension::CudaVersion(_) => Ok(()),
        WorkerExtension::OwnersGpus(gpus) => range("owners_gpus", gpus.count.into(), 1, 1_024),
        WorkerExtension::Models(models) => ensure(models.are_valid(), || "the models are not valid".to_owned()),
        WorkerExtension::ModelDetails(it) => {
            range("models", it.terms.len() as u64, 0, crate::jobs::models::MODELS_MAX as u64)
        }
        WorkerExtension::Features(features) => list("features", features),
        WorkerExtension::RunsClientCode(types) => list("client_code_types", types),
        WorkerExtension::WaitingSlots(slots) => range("waiting_slots", (*slots).into(), 1, PARALLEL_MAX.into()),
        WorkerExtension::AcceptedInputs(all) => {
            range("accepted_inputs", all.len() as u64, 0, LIST_MAX as u64)?;
            all.iter().try_for_each(|accepted| {
                name("type", &accepted.kind)?;
                list("env", &accepted.env)?;
                list("images", &accepted.images)?;
                list("secrets", &accepted.secrets)
            })
        }
    })?;
    text("gpu_model", &capabilities.gpu_model, NAME_MAX)?;
    text("cuda_compute_capability", &capabilities.cuda_compute_capability, NAME_MAX)?;
    range("max_parallel_jobs", capabilities.max_parallel_jobs.into(), 1, PARALLEL_MAX.into())
}

/// Checks each extension, and that none occurs twice.
fn extensions<E>(all: &[E], check: impl Fn(&E) -> CheckResult) -> CheckResult {
    all.iter().enumerate().try_for_each(|(place, extension)| {
        let is_repeated = all.iter().take(place).any(|earlier| discriminant(earlier) == discriminant(extension));
        ensure(!is_repeated, || "an extension occurs twice".to_owned())?;
        check(extension)
    })
}

/// Addresses are only checked for length: they are hints, and parsed when they are dialed.
fn member(act: &membership::MembershipCommand) -> CheckResult {
    match act {
        membership::MembershipCommand::Invite { ttl_ms, .. } => range("ttl_ms", *ttl_ms, 1, membership::TTL_MAX_MS),
        membership::MembershipCommand::Redeem { address, .. }
        | membership::MembershipCommand::Add { address, .. }
        | membership::MembershipCommand::Moved { address, .. } => text("address", address, membership::ADDRESS_MAX),
        _ => Ok(()),
    }
}

/// The output's digest is checked only when the result is accepted, so that repeated results cost no hashing.
fn complete(complete: &Complete) -> CheckResult {
    ensure(complete.kept_size == 0 || complete.output.is_empty(), || {
        "an output is both here and kept by its worker".to_owned()
    })?;
    range("kept_size", complete.kept_size, 0, KEPT_MAX)?;
    let size = complete.output.len();
    ensure(size <= INLINE_MAX, || format!("output of {size} bytes is over the limit of {INLINE_MAX}"))?;
    let size = complete.signature.len();
    ensure(size <= SIGNATURE_MAX, || format!("signature of {size} bytes is over the limit of {SIGNATURE_MAX}"))
}

fn fail(fail: &Fail) -> CheckResult {
    identifier("code", &fail.code)?;
    text("detail", &fail.detail, TEXT_MAX)
}
