//! Turns a job's specification back into a submission, for clients that run a job again.
//!
//! Invariants
//!
//! * With the job's payload, secrets and callback URL added, the submission validates to the same specification.
//! * It has none of those three, and nothing that a node or `apply` has added to the job.
//! * Records are taken apart without `..`, and extensions are matched without a wildcard. So a new option does not
//!   compile until it is handled here.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::files::{Attachment, FileRef};
use ciro_domain::jobs::container::{Container, ImageOptions};
use ciro_domain::jobs::dependencies::{INPUT_URI, OutputsOf};
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::{Input, Requirements, Retry};
use ciro_domain::jobs::models::ModelRequest;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::market::price_limit::Escalation;
use ciro_domain::market::score::Weights;
use ciro_domain::money::chain::SettlementTerms;
use ciro_domain::trust::WorkerChoice;
use ciro_domain::trust::check::{Check, Judge};
use ciro_domain::{JobId, JobSpec};
use serde::Serializer;
use serde_json::Value;

use super::checkpoints::CheckpointDto;
use super::decode::Int;
use super::escalation::EscalationDto;
use super::json_format::{self, fraction, gb};
use super::settlement::{self, confirmation_name, policy_name};
use super::{
    AttachmentDto, CheckDto, InputDto, RequirementsDto, ResourcesDto, RetryDto, Secret, SettlementDto, Submission,
    WeightsDto, WorkersDto,
};

impl Submission {
    /// The submission of a job, without payload, secrets and callback URL.
    pub fn of(spec: &JobSpec) -> Self {
        let JobSpec {
            kind,
            input,
            priority,
            max_price,
            price_escalation,
            deadline,
            timeout_secs,
            requirements,
            policy,
            weights,
            retry,
            redundancy,
            tags,
            client_address,
            callback_url: _,
            settlement,
            extensions,
        } = spec;
        let mut submission = Self {
            r#type: kind.clone(),
            input: input_dto(input),
            priority: int(*priority),
            max_price: max_price.map(|price| price.to_string()),
            price_escalation: price_escalation.map(escalation_dto),
            deadline: deadline.map(json_format::time),
            timeout_secs: int(*timeout_secs),
            requirements: requirements_dto(requirements),
            policy: Some(policy.as_str().to_owned()),
            weights: weights.map(weights_dto),
            retry: Some(retry_dto(retry)),
            redundancy: int(*redundancy).filter(|_| *redundancy > 1),
            tags: texts(tags),
            client_address: client_address.as_deref().map(str::to_owned),
            settlement: Some(settlement_dto(*settlement)),
            metered: spec.can_be_metered_by_default().then_some(false),
            ..Self::default()
        };
        for extension in extensions {
            submission.add(extension, spec);
        }
        submission
    }

    /// Removes every URL that has a query, which is often a credential. The URL without it would name another file.
    ///
    /// A shared item keeps its digest. So a new job gets the same bytes from an upload, or is refused.
    pub fn remove_urls_with_queries(&mut self) {
        let has_query = |uri: &str| uri.contains(['?', '#']);
        self.input.take_if(|input| input.uri.as_deref().is_some_and(has_query));
        for item in self.shared.iter_mut().flatten() {
            item.uri.take_if(|uri| has_query(uri));
        }
    }

    /// The body for `POST /jobs`, with only the fields that are set. It never has secrets.
    pub fn to_json(&self) -> Value {
        // Only an integer beyond 64 bits cannot be written, and no valid submission has one.
        let mut json = serde_json::to_value(self).unwrap_or_default();
        remove_nulls(&mut json);
        json
    }

    fn add(&mut self, extension: &JobExtension, spec: &JobSpec) {
        use JobExtension as E;
        match extension {
            E::Name(name) => self.name = Some(name.to_string()),
            E::DisconnectGraceSecs(secs) => self.disconnect_grace_secs = int(*secs),
            E::Attachments(all) => self.files.get_or_insert_default().extend(all.iter().map(upload_dto)),
            E::Shared(all) => {
                let dto = |item| AttachmentDto { uri: spec.uri_of(item).cloned(), ..upload_dto(item) };
                self.shared = Some(all.iter().map(dto).collect());
            }
            E::Env(env) => self.env = Some(env.clone()),
            E::Resources(resources) => self.add_resources(*resources),
            E::Cuda(needs) => self.add_cuda(*needs),
            E::GpuModel(model) => self.resources.get_or_insert_default().gpu_model = Some(model.to_string()),
            E::Container(container) => self.add_container(container),
            E::ImageOptions(options) => self.add_image_options(options),
            E::After(parents) => self.after = parents_without_outputs(parents, spec),
            E::OutputsOf(all) => all.iter().for_each(|outputs| self.add_outputs(outputs)),
            E::AllowsFailedParents => self.allow_failed_parents = Some(true),
            E::Workers(choice) => self.requirements.get_or_insert_default().workers = Some(workers_dto(choice)),
            E::Check(check) => self.check = Some(check_dto(check, spec.delivers_unchecked())),
            E::DeliversUnchecked => {}
            E::Metered => self.metered = Some(true),
            E::MayBeMetered => self.metered = None,
            E::MeteredByAward => {}
            E::MaxPriceFactor(permille) => self.max_price_factor = Some(fraction(*permille)),
            E::ExitIsFinal => self.retry.get_or_insert_default().exit_is_final = Some(true),
            E::SaveEverySecs(secs) => self.save_every_secs = int(*secs),
            E::SaveGraceSecs(secs) => self.save_grace_secs = int(*secs),
            E::IdleTimeoutSecs(secs) => self.idle_timeout_secs = int(*secs),
            E::KeepWarmSecs(secs) => self.keep_warm_secs = int(*secs),
            E::MapSize(size) => self.map_size = Some(crate::map_size::MapSizeDto::of(*size)),
            E::Map(key) => self.map = Some(key.to_string()),
            E::Stages(all) => self.stages = Some(all.iter().map(super::stages::StageDto::of).collect()),
            E::SplitCheckpoint | E::SaveNotes(_) | E::SharedUris(_) | E::CallsNotes(_) | E::FailedParents(_) => {}
            E::Run(labels) => self.run = Some(super::RunDto::of(labels)),
            // Whoever submits the job again has promised nothing.
            E::ConfirmsFetch | E::LastSaves(_) | E::FilesReleased(_) => {}
            E::Sandbox(needs) => self.sandbox = Some(super::sandbox::SandboxDto::of(needs)),
            E::NotResumable => self.resumable = Some(false),
            E::Preemptible => self.preemptible = Some(true),
            E::Ssh(ssh) => self.ssh = Some(super::ssh::SshDto::of(*ssh)),
            E::Sweep(sweep) => self.sweep = Some(super::SweepDto::of(sweep)),
            E::StartsFrom(earlier) => self.starts_from = Some(earlier.to_string()),
            E::SweepTally(_) => {}
            E::ResumeFrom(_) if spec.starts_from().is_some() => {}
            E::ResumeFrom(file) => self.resume_from = Some(checkpoint_dto(*file)),
            E::Model(request) => self.add_model(request),
            E::ModelLimits(limits) => self.model_limits = Some(super::model::ModelLimitsDto::of(*limits)),
            // The token that submits a job decides this.
            E::Prepaid(_) | E::Payees(_) => {}
            // Secrets are never shown, and their names alone are no field of a submission.
            E::SecretNames(_) | E::SecretsFile(_) => {}
            // No client has written these. `CheckOf` has the digest of a held output, which clients must not see.
            E::Released(_) | E::EndedParents(_) | E::Checking(_) | E::CheckOf(_) | E::TrustedAttempts(_) => {}
            E::ExtraAttempts(_) | E::InputKept | E::UsedMs(_) | E::Saving(_) | E::Streamed | E::Unsaved(_) => {}
            E::HourlyParts(_) | E::Confirmed(_) | E::Tokens(_) | E::Suspects(_) | E::ContextAbove(_) => {}
            E::RepeatsFor(_) | E::UntrustedInputs | E::OwnersPrice | E::FromCredit | E::KnownClient => {}
        }
    }

    fn add_cuda(&mut self, needs: ciro_domain::jobs::cuda::CudaNeeds) {
        let resources = self.resources.get_or_insert_default();
        resources.min_cuda = needs.cuda.map(|version| version.to_string());
        resources.min_compute_capability = needs.compute_capability.map(|version| version.to_string());
        resources.accept_undeclared = needs.accepts_undeclared.then_some(true);
    }

    fn add_resources(&mut self, Resources { millicpus, ram_mb, gpus }: Resources) {
        let resources: &mut ResourcesDto = self.resources.get_or_insert_default();
        resources.cpus = Some(fraction(u32::try_from(millicpus).unwrap_or(u32::MAX)));
        resources.ram_mb = int(ram_mb);
        resources.gpus = int(gpus);
    }

    fn add_container(&mut self, Container { image, args, workdir, outputs }: &Container) {
        self.image = Some(image.clone());
        self.args = texts(args);
        self.workdir = (!workdir.is_empty()).then(|| workdir.clone());
        self.outputs = outputs.then_some(true);
    }

    fn add_image_options(&mut self, ImageOptions { image_defaults, entrypoint }: &ImageOptions) {
        self.image_defaults = image_defaults.then_some(true);
        self.entrypoint.clone_from(entrypoint);
    }

    fn add_outputs(&mut self, outputs: &OutputsOf) {
        let OutputsOf { name, jobs, is_directory } = outputs;
        let first = jobs.first().map(ToString::to_string);
        if outputs.is_input() {
            self.input_of = first;
            return;
        }
        self.files.get_or_insert_default().push(AttachmentDto {
            name: name.clone(),
            sha256: None,
            size: None,
            unpack: false,
            uri: None,
            output_of: first.filter(|_| !is_directory),
            outputs_of: is_directory.then(|| jobs.iter().map(ToString::to_string).collect()),
        });
    }

    fn add_model(&mut self, ModelRequest { name, path }: &ModelRequest) {
        self.model = Some(name.clone());
        self.model_path = Some(path.as_str().to_owned());
    }
}

/// `None` for a payload, and for a parent's output: `input_of` names that, also after the job's release.
fn input_dto(Input { sha256, size, uri }: &Input) -> Option<InputDto> {
    let uri = uri.as_deref().filter(|uri| *uri != INPUT_URI)?;
    Some(InputDto { uri: Some(uri.to_owned()), sha256: Some(sha256.to_string()), size: int(*size) })
}

fn escalation_dto(Escalation { start, step, every_secs }: Escalation) -> EscalationDto {
    EscalationDto { start: Some(start.to_string()), step: Some(step.to_string()), every_secs: int(every_secs) }
}

/// Zero means no requirement, so it is left out.
fn requirements_dto(requirements: &Requirements) -> Option<RequirementsDto> {
    let Requirements {
        min_cpu_cores,
        min_ram_mb,
        min_gpu_memory_mb,
        required_frameworks,
        preferred_regions,
        max_network_latency_ms,
        max_worker_load_permille,
        min_reputation,
    } = requirements;
    (*requirements != Requirements::default()).then(|| RequirementsDto {
        min_cpu_cores: unless_zero(*min_cpu_cores).and_then(int),
        min_ram_gb: unless_zero(*min_ram_mb).map(gb),
        min_gpu_memory_gb: unless_zero(*min_gpu_memory_mb).map(gb),
        required_frameworks: texts(required_frameworks),
        preferred_regions: texts(preferred_regions),
        max_network_latency_ms: unless_zero(*max_network_latency_ms).and_then(int),
        max_worker_load: unless_zero(*max_worker_load_permille).map(fraction),
        min_reputation: unless_zero(*min_reputation).and_then(int),
        workers: None,
    })
}

fn workers_dto(WorkerChoice { trusted, only, except }: &WorkerChoice) -> WorkersDto {
    WorkersDto { trusted: trusted.then_some(true), only: texts(only), except: texts(except) }
}

fn weights_dto(Weights { price, time, reputation, load, distance }: Weights) -> WeightsDto {
    WeightsDto {
        price: int(price),
        time: int(time),
        reputation: int(reputation),
        load: int(load),
        distance: int(distance),
    }
}

fn retry_dto(Retry { max_attempts, initial_delay_ms, multiplier_permille, max_delay_ms }: &Retry) -> RetryDto {
    RetryDto {
        max_attempts: int(*max_attempts),
        initial_delay_ms: int(*initial_delay_ms),
        multiplier: Some(fraction(*multiplier_permille)),
        max_delay_ms: int(*max_delay_ms),
        exit_is_final: None,
    }
}

/// A job that is not settled says so, because the cluster may settle jobs by default.
fn settlement_dto(terms: Option<SettlementTerms>) -> SettlementDto {
    let policy = policy_name(terms).to_owned();
    let Some(SettlementTerms { policy: _, confirmation }) = terms else { return SettlementDto::Named(policy) };
    let confirmation = confirmation_name(confirmation).to_owned();
    SettlementDto::Terms(settlement::TermsDto { policy: Some(policy), confirmation: Some(confirmation) })
}

fn check_dto(
    Check { max_wrong_permille, budget_permille, hold_secs, judge }: &Check,
    delivers_unchecked: bool,
) -> CheckDto {
    let mut dto = CheckDto {
        max_wrong: Some(fraction(*max_wrong_permille)),
        budget: Some(fraction(*budget_permille)),
        hold_secs: int(*hold_secs),
        r#type: None,
        args: None,
        deliver_unchecked: delivers_unchecked.then_some(true),
    };
    match judge {
        Some(Judge::Type(kind)) => dto.r#type = Some(kind.clone()),
        Some(Judge::Args(args)) => dto.args = Some(args.clone()),
        None => {}
    }
    dto
}

fn upload_dto(Attachment { name, file, unpack }: &Attachment) -> AttachmentDto {
    AttachmentDto {
        name: name.clone(),
        sha256: Some(file.sha256.to_string()),
        size: int(file.size),
        unpack: *unpack,
        output_of: None,
        outputs_of: None,
        uri: None,
    }
}

fn checkpoint_dto(FileRef { sha256, size }: FileRef) -> CheckpointDto {
    CheckpointDto { sha256: sha256.to_string(), size: Int(size.into()) }
}

/// Validation adds the other parents again, from `files` and `input_of`.
fn parents_without_outputs(parents: &[JobId], spec: &JobSpec) -> Option<Vec<String>> {
    let with_outputs: BTreeSet<JobId> = spec.output_parents().collect();
    let others: Vec<&JobId> = parents.iter().filter(|parent| !with_outputs.contains(parent)).collect();
    texts(&others)
}

#[expect(clippy::unnecessary_wraps, reason = "the integers of a submission are optional")]
fn int(value: impl Into<i128>) -> Option<Int> {
    Some(Int(value.into()))
}

fn unless_zero<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// `None` for an empty list.
fn texts(items: &[impl ToString]) -> Option<Vec<String>> {
    (!items.is_empty()).then(|| items.iter().map(ToString::to_string).collect())
}

/// Writes the secrets of a submission as null.
#[expect(clippy::ref_option, reason = "serde passes the field by reference")]
pub(super) fn omit_secrets<S: Serializer>(_: &Option<BTreeMap<String, Secret>>, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_none()
}

fn remove_nulls(json: &mut Value) {
    match json {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
