//! Reads the arguments of a script's lines.

use goldenscript::ArgumentConsumer;

use super::Outcome;
use crate::jobs::extension::WorkerExtension;
use crate::jobs::messages::Complete;
use crate::journal::Sink;
use crate::market::price_limit::Escalation;
use crate::tests::fixture::{job, register, spec, submit, worker};
use crate::{Command, JobId, Price, Timestamp, WorkerId};

pub(super) fn draft_submit(args: &mut ArgumentConsumer<'_>) -> Outcome<Command> {
    let id = job_arg(args)?;
    let payload = text(args, "payload", "input");
    let mut spec = spec(payload.as_bytes());
    spec.kind = text(args, "type", "sha256");
    spec.priority = args.parsed("priority")?.unwrap_or(spec.priority);
    spec.max_price = args.parsed("max_price")?.map(Price);
    spec.price_escalation = match (args.parsed("start")?, args.parsed("step")?) {
        (Some(start), Some(step)) => Some(Escalation { start: Price(start), step: Price(step), every_secs: 10 }),
        _ => None,
    };
    spec.deadline = args.take_key("deadline").map(milliseconds).transpose()?.map(Timestamp);
    spec.redundancy = args.parsed("redundancy")?.unwrap_or(1);
    spec.retry.max_attempts = args.parsed("max_attempts")?.unwrap_or(spec.retry.max_attempts);
    spec.requirements.min_cpu_cores = args.parsed("cpu")?.unwrap_or(0);
    spec.client_address = args.take_key("client").map(|arg| arg.into());
    spec.timeout_secs = args.parsed("timeout")?.unwrap_or(spec.timeout_secs);
    super::features::extend(&mut spec, args)?;
    Ok(submit(id, spec, payload.as_bytes()))
}

pub(super) fn draft_register(args: &mut ArgumentConsumer<'_>) -> Outcome<Command> {
    let mut command = register(worker_arg(args)?, args.parsed("max")?.unwrap_or(2));
    if let Command::RegisterWorker { capabilities, .. } = &mut command {
        capabilities.cpu_cores = args.parsed("cpu")?.unwrap_or(capabilities.cpu_cores);
        if args.next_pos().is_some_and(|arg| arg == "hourly") {
            let features = ["metered", "checkpoints", "checkpoints:sha256"].map(str::to_owned);
            capabilities.extensions = [WorkerExtension::Features(features.into())].into();
        }
    }
    Ok(command)
}

/// Adds the run time that a report names with `took`.
pub(super) fn with_duration(report: Command, args: &mut ArgumentConsumer<'_>) -> Outcome<Command> {
    let Some(duration_ms) = args.take_key("took").map(milliseconds).transpose()? else {
        return Ok(report);
    };
    Ok(match report {
        Command::Complete(result) => Command::Complete(Complete { duration_ms, ..*result }.into()),
        Command::Fail(fail) => Command::FailAfter { fail, duration_ms },
        other => other,
    })
}

pub(super) trait Parsed {
    /// Takes the value of this key, if the line has it.
    fn parsed<T: std::str::FromStr<Err: std::error::Error + 'static>>(&mut self, key: &str) -> Outcome<Option<T>>;
}

impl Parsed for ArgumentConsumer<'_> {
    fn parsed<T: std::str::FromStr<Err: std::error::Error + 'static>>(&mut self, key: &str) -> Outcome<Option<T>> {
        Ok(self.take_key(key).map(str::parse).transpose()?)
    }
}

pub(super) fn job_arg(args: &mut ArgumentConsumer<'_>) -> Outcome<JobId> {
    Ok(job(number(args.next_pos().ok_or("job?")?, 'j')?))
}

pub(super) fn worker_arg(args: &mut ArgumentConsumer<'_>) -> Outcome<WorkerId> {
    Ok(worker(number(args.next_pos().ok_or("worker?")?, 'w')?))
}

pub(super) fn number(name: &str, prefix: char) -> Outcome<u8> {
    Ok(name.strip_prefix(prefix).ok_or_else(|| format!("{name} does not begin with {prefix}"))?.parse()?)
}

pub(super) fn text(args: &mut ArgumentConsumer<'_>, key: &str, default: &str) -> String {
    args.take_key(key).unwrap_or(default).to_owned()
}

pub(super) fn sink(name: &str) -> Outcome<Sink> {
    match name {
        "kafka" => Ok(Sink::Kafka),
        "chain" => Ok(Sink::Chain),
        "history" => Ok(Sink::History),
        other => Err(format!("no sink {other}").into()),
    }
}

pub(super) fn milliseconds(text: &str) -> Outcome<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match text.get(digits.len()..) {
        Some("ms") => 1,
        Some("s") => 1_000,
        Some("m") => 60_000,
        Some("h") => 3_600_000,
        _ => return Err(format!("{text} is no time: use ms, s, m or h").into()),
    };
    Ok(digits.parse::<u64>()? * unit)
}
