//! The lines of scripts about lots, parents, checkpoints, streams and bills.

use goldenscript::ArgumentConsumer;

use super::arguments::{Parsed as _, job_arg, milliseconds, number, text, worker_arg};
use super::{Outcome, Story, lines, name_of, time};
use crate::access::AccessCommand;
use crate::files::{Copies, FileCommand, FileRef, Object};
use crate::jobs::checkpoints::Save;
use crate::jobs::dependencies::{ChildCommand, Verdict};
use crate::jobs::extension::JobExtension;
use crate::tests::fixture::job;
use crate::trust::check::Check;
use crate::trust::lots::LotCommand;
use crate::{Command, Digest, JobId, JobSpec, Timestamp};

/// Reads the options of `submit` that are extensions.
pub(super) fn extend(spec: &mut JobSpec, args: &mut ArgumentConsumer<'_>) -> Outcome<()> {
    if let Some(secs) = args.parsed("save_every")? {
        spec.extensions = [JobExtension::SaveEverySecs(secs), JobExtension::Metered].into();
    }
    if let Some(parent) = args.take_key("after") {
        spec.set_extension(JobExtension::After([job(number(parent, 'j')?)].into()));
    }
    while let Some(option) = args.next_pos() {
        spec.set_extension(match option {
            "metered" => JobExtension::Metered,
            "exit_is_final" => JobExtension::ExitIsFinal,
            "check" => JobExtension::Check(Check { budget_permille: 1_000, ..Check::default() }.into()),
            other => return Err(format!("no option {other}").into()),
        });
    }
    Ok(())
}

impl Story {
    pub(super) fn feature_command(&self, name: &str, args: &mut ArgumentConsumer<'_>) -> Outcome<Option<Command>> {
        Ok(Some(match name {
            "raise" => Command::RaiseLevel { to: self.state.level() + 1 },
            "vouch" => Command::Access(AccessCommand::TrustWorker(worker_arg(args)?)),
            "close" => {
                let lot = args.parsed("lot")?.ok_or("lot?")?;
                Command::Lot(LotCommand::Close { lot, seed: Digest::default() })
            }
            "follow" => Command::Child(self.due_for_child(job_arg(args)?)?),
            "stream" => {
                let job = job_arg(args)?;
                Command::Streamed { job, attempt: self.state.job(job).ok_or("no such job")?.attempt }
            }
            "save" => self.save(job_arg(args)?, milliseconds(&text(args, "used", "0s"))?)?,
            _ => return Ok(None),
        }))
    }

    fn due_for_child(&self, job: JobId) -> Outcome<ChildCommand> {
        let child = self.state.job(job).ok_or("no such job")?;
        Ok(match child.verdict(|parent| self.state.job(parent).map(|parent| parent.state)) {
            Verdict::Fail(parent, state) => ChildCommand::Fail { job, parent, state },
            _ => ChildCommand::Release { job, outputs: [].into() },
        })
    }

    /// The first checkpoint of the job's attempt. Its size is the number of the attempt.
    fn save(&self, job: JobId, used_ms: u64) -> Outcome<Command> {
        let attempt = self.state.job(job).and_then(|job| job.attempts.last()).ok_or("no run")?;
        let file = FileRef { sha256: Digest::of(&attempt.number.to_be_bytes()), size: attempt.number.into() };
        let save = Save { job, attempt: attempt.number, worker: attempt.award.worker, number: 1, file, used_ms };
        let copies = Copies::Bucket(Object { cluster_id: 1, uuid: [1; 16] });
        Ok(FileCommand::Save { save: save.into(), copies }.into())
    }

    /// The job that a line names. With `check`, that is the unfinished check of its result.
    pub(super) fn job_or_check(&self, args: &mut ArgumentConsumer<'_>) -> Outcome<JobId> {
        let id = job_arg(args)?;
        if args.next_pos().is_none() {
            return Ok(id);
        }
        let mut checks =
            self.state.active_jobs_after(None).filter(|it| it.spec.check_of().is_some_and(|of| of.job == id));
        Ok(checks.next().ok_or("no check")?.id)
    }

    /// The phase of a job, the checkpoint from which it would start, and its bill.
    pub(super) fn bill(&self, id: JobId) -> Outcome<String> {
        let job = self.state.job(id).ok_or("no such job")?;
        let start = job.spec.start_checkpoint().map(|file| format!(", checkpoint of attempt {}", file.size));
        let head = format!("{} {:?}{}", name_of(id), job.phase(self.state.now()), start.unwrap_or_default());
        let Some(bill) = job.bill() else { return Ok(format!("{head}: no bill")) };
        let items = bill.lines.iter().map(|line| {
            let used = line.used_ms.map(|ms| format!(" for {}", time(Timestamp(ms)))).unwrap_or_default();
            format!("  w{} gets {} of {}{used}", line.attempt.award.worker.0[0], line.amount, line.attempt.award.price)
        });
        Ok(format!("{head}: {:?}\n{}", bill.basis, lines(items)))
    }
}
