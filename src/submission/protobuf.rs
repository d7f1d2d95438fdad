//! A submission in protobuf: `ciro.kafka.v1.Job`.
//!
//! Unknown fields are ignored, as usual in protobuf. A field that changes the meaning of others therefore needs a new
//! version of the package.

use ciro_base::wire::proto::kafka::v1 as proto;

use super::checkpoints::CheckpointDto;
use super::decode::Int;
use super::escalation::EscalationDto;
use super::settlement::from_fields;
use super::{
    AttachmentDto, CheckDto, FieldError, InputDto, RequirementsDto, ResourcesDto, RetryDto, Submission,
    SubmissionLimits, ValidSubmission, WeightsDto, WorkersDto,
};

/// Validates a job by the common rules for submissions.
pub(super) fn check(job: proto::Job, limits: SubmissionLimits) -> Result<ValidSubmission, FieldError> {
    let (submission, payload) = submission(job);
    submission.with_parent_ids(super::parents::id_of_record).check_with(payload.map(Ok), limits)
}

fn submission(job: proto::Job) -> (Submission, Option<Vec<u8>>) {
    let submission = Submission {
        r#type: job.r#type,
        payload: job.payload.is_some().then(String::new),
        input: job.input.map(input),
        priority: int(job.priority),
        max_price: job.max_price,
        price_escalation: job.price_escalation.map(escalation),
        max_price_factor: job.max_price_factor,
        deadline: job.deadline,
        timeout_secs: int(job.timeout_secs),
        requirements: job.requirements.map(requirements),
        policy: job.policy,
        weights: job.weights.map(weights),
        retry: job.retry.map(retry),
        redundancy: int(job.redundancy),
        tags: Some(job.tags),
        client_address: job.client_address,
        callback_url: job.callback_url,
        settlement: from_fields(job.settlement, job.settlement_confirmation),
        name: job.name,
        disconnect_grace_secs: int(job.disconnect_grace_secs),
        after: Some(job.after),
        files: Some(job.files.into_iter().map(attachment).collect()),
        env: Some(job.env.into_iter().collect()),
        secrets: None,
        resources: job.resources.map(resources),
        image: job.image,
        args: Some(job.args),
        workdir: job.workdir,
        outputs: job.outputs,
        check: job.check.map(check_options),
        metered: job.metered,
        model: job.model,
        model_path: job.model_path,
        model_limits: job.model_limits.map(|limits| super::model::ModelLimitsDto {
            input_tokens: int(limits.input_tokens),
            output_tokens: int(limits.output_tokens),
            queue_secs: int(limits.queue_secs),
        }),
        save_every_secs: int(job.save_every_secs),
        keep_warm_secs: int(job.keep_warm_secs),
        save_grace_secs: int(job.save_grace_secs),
        resume_from: job
            .resume_from
            .map(|from| CheckpointDto { sha256: from.sha256().to_owned(), size: Int(from.size().into()) }),
        resumable: job.resumable,
        preemptible: job.preemptible,
        confirms_fetch: None,
        idle_timeout_secs: None,
        sweep: None,
        starts_from: None,
        sandbox: None,
        ssh: job.ssh.map(super::ssh::SshDto),
        run: job.run.map(|run| super::RunDto { project: run.project().to_owned(), command: run.command().to_owned() }),
        shared: Some(job.shared.into_iter().map(attachment).collect()),
        image_defaults: job.image_defaults,
        entrypoint: job.entrypoint,
        input_of: job.input_of,
        allow_failed_parents: job.allow_failed_parents,
        map: None,
        map_size: None,
        stages: None,
    };
    (submission, job.payload.map(Vec::from))
}

fn input(input: proto::Input) -> InputDto {
    InputDto { uri: input.uri, sha256: input.sha256, size: int(input.size) }
}

fn attachment(file: proto::Attachment) -> AttachmentDto {
    let (size, unpack) = (file.sha256.is_some().then(|| Int(file.size().into())), file.unpack());
    let proto::Attachment { name, sha256, output_of, outputs_of, uri, .. } = file;
    let outputs_of = Some(outputs_of).filter(|jobs| !jobs.is_empty());
    AttachmentDto { name: name.unwrap_or_default(), sha256, size, unpack, output_of, outputs_of, uri }
}

fn escalation(escalation: proto::PriceEscalation) -> EscalationDto {
    EscalationDto { start: escalation.start, step: escalation.step, every_secs: int(escalation.every_secs) }
}

fn requirements(requirements: proto::Requirements) -> RequirementsDto {
    RequirementsDto {
        min_cpu_cores: int(requirements.min_cpu_cores),
        min_ram_gb: requirements.min_ram_gb,
        min_gpu_memory_gb: requirements.min_gpu_memory_gb,
        required_frameworks: Some(requirements.required_frameworks),
        preferred_regions: Some(requirements.preferred_regions),
        max_network_latency_ms: int(requirements.max_network_latency_ms),
        max_worker_load: requirements.max_worker_load,
        min_reputation: int(requirements.min_reputation),
        workers: requirements.workers.map(workers),
    }
}

fn workers(choice: proto::WorkerChoice) -> WorkersDto {
    let only = Some(choice.only).filter(|ids| !ids.is_empty());
    WorkersDto { trusted: choice.trusted, only, except: Some(choice.except) }
}

fn check_options(check: proto::Check) -> CheckDto {
    let proto::Check { max_wrong, budget, hold_secs, r#type, args, deliver_unchecked } = check;
    CheckDto { max_wrong, budget, hold_secs: int(hold_secs), r#type, args: Some(args), deliver_unchecked }
}

fn resources(resources: proto::Resources) -> ResourcesDto {
    let proto::Resources { cpus, ram_mb, gpus, gpu_model, min_cuda, min_compute_capability, accept_undeclared } =
        resources;
    ResourcesDto {
        cpus,
        ram_mb: int(ram_mb),
        gpus: int(gpus),
        gpu_model,
        min_cuda,
        min_compute_capability,
        accept_undeclared,
    }
}

fn weights(weights: proto::Weights) -> WeightsDto {
    WeightsDto {
        price: int(weights.price),
        time: int(weights.time),
        reputation: int(weights.reputation),
        load: int(weights.load),
        distance: int(weights.distance),
    }
}

fn retry(retry: proto::Retry) -> RetryDto {
    RetryDto {
        max_attempts: int(retry.max_attempts),
        initial_delay_ms: int(retry.initial_delay_ms),
        multiplier: retry.multiplier,
        max_delay_ms: int(retry.max_delay_ms),
        exit_is_final: retry.exit_is_final,
    }
}

fn int<T: Into<i128>>(value: Option<T>) -> Option<Int> {
    value.map(|value| Int(value.into()))
}
