//! One attempt from assignment to report.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::wire::proto::mesh::v1::{self as proto, Report, report};
use ciro_base::{clock, wire};
use ciro_domain::Digest;
use ciro_domain::jobs::attempt_end::{EARLY_MS, FailureKind};
use ciro_domain::jobs::calls::FUNCTION_FILE;
use ciro_domain::jobs::job::EXIT_CODE_PREFIX;
use ciro_mesh::Identity;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::running_attempts::{Cause, Key};
use super::slots::{Claim, Slot, Slots, Turn};
use crate::cluster::outbox::Outbox;
use crate::executor::{
    Attempt, AttemptResult, Ended, Executor, Failure, FailureScope, InputSource, LastSave, OutputPolicy,
};
use crate::files::checkpoints::{Checkpoints, Delivered, Delivery};
use crate::files::inputs::{self, Inputs};
use crate::files::job_logs::JobLogs;
use crate::files::shared_files::SharedFiles;
use crate::files::stored_files::StoredFiles;
use crate::machine::gpu;
use crate::programs::raised_calls;

/// Longest failure detail in a report, in bytes. The end of the text is kept, after the exit code.
const DETAIL_MAX: usize = 3 * 1024;

/// The code of an attempt whose files did not fit.
pub(crate) const NO_ROOM: &str = "input_no_room";

/// Exit codes of processes that SIGHUP, SIGINT or SIGTERM ended.
const TOLD_TO_STOP: [i32; 3] = [129, 130, 143];

/// Longest delay until the worker notices a signal that both it and its job received.
const STOP_NOTICED: Duration = Duration::from_secs(1);

/// Interval of asking whether the containers of an earlier process are gone.
const ENGINE_POLL: Duration = Duration::from_millis(200);

/// What all attempts share.
pub(crate) struct AttemptRunner {
    pub slots: Slots,
    pub executor: Executor,
    pub gpus: Arc<gpu::Watcher>,
    pub inputs: Arc<Inputs>,
    pub stored_files: StoredFiles,
    pub shared_files: Arc<SharedFiles>,
    pub checkpoints: Checkpoints,
    pub output_policy: OutputPolicy,
    pub logs: JobLogs,
    pub outbox: Outbox,
    pub identity: Identity,
    pub done: mpsc::Sender<Done>,
    /// Cancelled when the worker is told to stop.
    pub stop: CancellationToken,
}

/// An attempt has ended, and its report is in the outbox.
pub(crate) struct Done {
    pub key: Key,
    pub kind: String,
    pub model: Option<String>,
    /// The run time of a completed attempt.
    pub took: Option<Duration>,
    pub failure: Option<Failure>,
    /// The time for which the attempt had a slot, without its [outage time](super::outage_time).
    pub worked: Duration,
    /// Whether the job pays for that time. `None` if the attempt ended because of this worker.
    pub is_billed: Option<bool>,
}

impl AttemptRunner {
    /// Notes that the worker is told to stop.
    pub fn begin_stop(&self) {
        self.stop.cancel();
        self.checkpoints.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Runs an attempt when it has a slot. One that gets none goes to another worker, and no attempt is used up.
    pub async fn run(self: &Arc<Self>, work: Attempt, claim: Claim, mut stop: oneshot::Receiver<Cause>) {
        let (key @ (job, attempt), is_short, turn) = (work.key, !claim.short_for.is_zero(), claim.turn.clone());
        let slot = tokio::select! {
            biased;
            slot = self.slots.enter(key, claim) => slot,
            _ = &mut stop => None,
            () = self.stop.cancelled() => None,
        };
        let done = if let Some(slot) = slot {
            // Most attempts of a batch wait, and need no memory for their run until then.
            Box::pin(self.run_in(slot, work, stop, is_short, &turn)).await
        } else {
            info!(%job, attempt, "given back before it had a slot");
            self.outbox.put(not_run(key, wire::NOT_READY)).await;
            Done {
                key,
                kind: work.kind,
                model: None,
                took: None,
                failure: None,
                worked: Duration::ZERO,
                is_billed: None,
            }
        };
        // Fails only if the agent has ended, at the end of the process.
        let _ = self.done.send(done).await;
    }

    async fn run_in(
        self: &Arc<Self>,
        slot: Slot<'_>,
        work: Attempt,
        stop: oneshot::Receiver<Cause>,
        is_short: bool,
        turn: &Turn,
    ) -> Done {
        let started = clock::instant();
        let (key, kind, log, may_repeat) = (work.key, work.kind.clone(), work.log.clone(), work.extras.may_repeat);
        let (is_metered, model) =
            (work.extras.is_metered, work.extras.model.as_ref().map(|request| request.name.clone()));
        let is_result = self.executor.takes_result_from_stdout(&work);
        let has_calls = work.extras.shared.iter().any(|item| item.name == FUNCTION_FILE);
        let outage_time = Arc::clone(&work.extras.outage_time);
        let _awaited_by_stop = work.extras.save_every.map(|_| self.checkpoints.begin_saving());
        let (ended, last_save) = self.logs.record(key, &log, is_result, self.execute(work, stop)).await;
        let ended = self.output_policy.store_output(ended).await;
        let ended = self.unless_stopped(ended).await;
        let took = outage_time.subtract_from(started.elapsed(), clock::instant());
        let done = Done {
            key,
            kind,
            worked: took,
            // A stream pays for what its client has read, as a metered job pays for its time.
            is_billed: is_billed(&ended, is_metered || (model.is_some() && log.was_read()), took),
            model,
            took: matches!(ended, AttemptResult::Output { .. } | AttemptResult::StoredOnWorker { .. }).then_some(took),
            failure: match &ended {
                AttemptResult::Failed(failure) => Some(failure.clone()),
                _ => None,
            },
        };
        // The waiting attempts would fail in the same way.
        if done.failure.as_ref().is_some_and(|failure| failure.scope != FailureScope::Job) {
            self.slots.give_back_waiting();
        }
        drop(slot);
        let report = async {
            let raised_calls = if has_calls { raised_calls::count(&ended, &self.output_policy.blobs).await } else { 0 };
            let notes =
                proto::Output { raised_calls, has_empty_log: has_calls && log.is_empty(), ..Default::default() };
            if let Some(report) = self.report(&done, ended, notes, is_short) {
                self.hand_in(report, turn, may_repeat).await;
            }
        };
        if let Some(last_save) = last_save {
            let delivery = self.checkpoints.delivery(*last_save);
            self.outbox.hold(key);
            report.await;
            self.outbox.save().await;
            delivery.note_end().await;
            if let Some(why) = Box::pin(self.deliver(delivery)).await {
                log.tell(&format!("the cluster has not stored the last save, so this worker keeps it: {why}"));
            }
            self.logs.end(key, &log, is_result).await;
        } else {
            tokio::join!(report, self.logs.end(key, &log, is_result));
        }
        done
    }

    /// Delivers a last save, and then releases the report of its attempt. Returns the cause if this worker keeps it.
    async fn deliver(self: &Arc<Self>, mut delivery: Delivery) -> Option<String> {
        let delivered = self.checkpoints.deliver(&mut delivery, &self.output_policy.blobs).await;
        if !matches!(delivered, Delivered::Interrupted) {
            self.outbox.release(delivery.key());
        }
        let Delivered::Kept(why) = delivered else { return None };
        let (runner, cause) = (Arc::clone(self), why.clone());
        let keep = async move { runner.checkpoints.keep(delivery, cause, &runner.output_policy.blobs).await };
        self.checkpoints.coordinators.tasks.spawn_until_stopped("kept save", keep);
        Some(why)
    }

    /// Delivers a last save that an earlier process has left. The report of its attempt must be held.
    pub fn deliver_again(self: &Arc<Self>, save: LastSave) {
        let (runner, delivery) = (Arc::clone(self), self.checkpoints.delivery(Ended { save, archive: None }));
        self.checkpoints.coordinators.tasks.spawn_until_stopped("last save", async move {
            while delivery.is_of_container() && !runner.executor.are_old_containers_removed() {
                tokio::time::sleep(ENGINE_POLL).await;
            }
            runner.deliver(delivery).await;
        });
    }

    /// Within a batch, reports share a sync. A crash before it repeats their jobs, so each must have another attempt.
    async fn hand_in(&self, report: Report, turn: &Turn, may_repeat: bool) {
        let is_last = !self.slots.has_waiting(turn);
        if may_repeat && !is_last {
            return self.outbox.put_unsaved(report);
        }
        self.outbox.put(report).await;
        if is_last {
            self.slots.note_last_report();
        }
    }

    /// Service managers signal all processes of a worker, including its jobs. A job that such a signal ended did not
    /// fail. Some programs handle the signal, and exit with a code of their own. So once the worker was told to stop,
    /// any exit code counts as the signal's, unless the operator configured it as permanent. The same holds for errors
    /// of an HTTP server that may have been stopped with the worker.
    async fn unless_stopped(&self, ended: AttemptResult) -> AttemptResult {
        let AttemptResult::Failed(Failure { code, exit_code, retryable, .. }) = ended else { return ended };
        let is_of_server = code.starts_with("http_") || code == ciro_base::wire::NOT_READY;
        let told = match TOLD_TO_STOP.contains(&exit_code) {
            true => timeout(STOP_NOTICED, self.stop.cancelled()).await.is_ok(),
            false => retryable && (exit_code != 0 || is_of_server) && self.stop.is_cancelled(),
        };
        if told { AttemptResult::stopped(Cause::Stopping) } else { ended }
    }

    /// Fetches the files of the job, then runs it.
    async fn execute(
        &self,
        mut work: Attempt,
        mut stop: oneshot::Receiver<Cause>,
    ) -> (AttemptResult, Option<Box<Ended>>) {
        let (began, outage_time) = (clock::instant(), Arc::clone(&work.extras.outage_time));
        let prepared = tokio::select! {
            biased;
            prepared = unless_ended(self.get_ready(&mut work), &mut stop) => prepared,
            never = outage_time.count(|| self.checkpoints.coordinators.is_cut_off()) => match never {},
        };
        let may_use_gpus =
            prepared.is_ok() && work.extras.grant.claims_gpus && self.executor.starts_programs(&work.kind);
        let _claim = may_use_gpus.then(|| self.gpus.claim(work.extras.grant.cards.as_deref()));
        match prepared {
            Ok(()) if work.extras.save_every.is_some() => Box::pin(self.run_and_save(&work, stop, began)).await,
            Ok(()) => (self.executor.run(&work, stop).await, None),
            Err(ended) => (ended, None),
        }
    }

    /// A failure is reported only after its last checkpoint, since the report ends the attempt's right to save.
    async fn run_and_save(
        &self,
        work: &Attempt,
        stop: oneshot::Receiver<Cause>,
        began: std::time::Instant,
    ) -> (AttemptResult, Option<Box<Ended>>) {
        let (mut saving, needless) = (work.clone(), CancellationToken::new());
        let backlog = self.checkpoints.prepare(&mut saving, began, self.executor.outputs_max(&work.kind));
        let execution = async {
            let work = saving;
            let ended = self.executor.run(&work, stop).await;
            let destination = work.extras.checkpoints_to.as_ref();
            let last_save = destination.and_then(|to| to.last.get()).cloned();
            let has_final = destination.is_some_and(|to| to.has_final.load(Ordering::Relaxed));
            let replaces_saves = match &last_save {
                Some(last) => last.save.record.end.is_whole,
                None => !matches!(ended, AttemptResult::Failed(_)) && !has_final,
            };
            if replaces_saves {
                needless.cancel();
            }
            (ended, last_save.map(Box::new))
        };
        let store = self.checkpoints.store_all(work, backlog);
        tokio::join!(execution, needless.run_until_cancelled(store)).0
    }

    /// The owner may have begun to use a GPU during the last job, or during the downloads.
    async fn get_ready(&self, work: &mut Attempt) -> Result<(), Failure> {
        self.prepare_within_room(work).await?;
        let reserved = work.extras.grant.reserved_cards();
        if reserved.is_empty() || !self.executor.starts_programs(&work.kind) || self.gpus.are_free(reserved).await {
            return Ok(());
        }
        Err(Failure::retryable(wire::NOT_READY, "the job's GPU is not free"))
    }

    /// The files of kept processes give way to those of the job.
    async fn prepare_within_room(&self, work: &mut Attempt) -> Result<(), Failure> {
        loop {
            match self.prepare(work).await {
                Err(failure) if failure.code == NO_ROOM && self.executor.kept.end_all().await => {}
                prepared => return prepared,
            }
        }
    }

    /// Downloads the files of the job, and reads the input into memory if the executor needs it there.
    async fn prepare(&self, work: &mut Attempt) -> Result<(), Failure> {
        let loads = self.executor.loads_input(&work.kind);
        if loads {
            inputs::check_loadable(work.input_source.size())?;
        }
        work.extras.shared_trees = self.executor.kept.trees_for(work).await.unwrap_or_default();
        self.shared_files.bring(work, &self.stored_files, &self.inputs).await?;
        self.stored_files.bring_extras(work).await?;
        self.stored_files.bring_checkpoint(work, &self.checkpoints.store.fetched).await?;
        let pin = match work.input_source.clone() {
            InputSource::Inline => return Ok(()),
            InputSource::Stored(file) => self.stored_files.file(file).await?,
            InputSource::Fetched(reference) => self.inputs.bring(&reference, work).await?,
        };
        if loads {
            let started = clock::instant();
            let late = |_| Failure::retryable("timeout", "while reading the input");
            work.input = timeout(work.timeout, inputs::load(&pin)).await.map_err(late)??;
            work.timeout = work.timeout.saturating_sub(started.elapsed());
        }
        work.input_file = Some(Arc::new(pin));
        Ok(())
    }

    /// `notes` has the fields of an output that are about its calls.
    fn report(&self, done: &Done, ended: AttemptResult, notes: proto::Output, is_short: bool) -> Option<Report> {
        let key @ (job, attempt) = done.key;
        let duration_ms = u64::try_from(done.worked.as_millis()).unwrap_or(u64::MAX);
        let outcome = match ended {
            AttemptResult::Abandoned => {
                info!(%job, attempt, "abandoned");
                return None;
            }
            AttemptResult::Failed(failure) => {
                if failure.scope != FailureScope::Job {
                    warn!(%job, attempt, code = failure.code, reason = failure.detail, "the job could not be run");
                } else {
                    info!(%job, attempt, code = failure.code, exit_code = failure.exit_code, "failed");
                }
                let is_metered = done.is_billed == Some(true);
                report::Outcome::Failure(proto::Failure { is_metered, ..failure_to_proto(failure, duration_ms) })
            }
            AttemptResult::Output { bytes, exit_code } => {
                if is_short {
                    debug!(%job, attempt, bytes = bytes.len(), duration_ms, "done");
                } else {
                    info!(%job, attempt, bytes = bytes.len(), duration_ms, "done");
                }
                let sha256 = Digest::of(&bytes);
                let output = proto::Output { inline: bytes, exit_code, duration_ms, ..notes };
                report::Outcome::Output(self.signed(key, sha256, output))
            }
            AttemptResult::StoredOnWorker { sha256, size, exit_code } => {
                info!(%job, attempt, bytes = size, duration_ms, "done, the output is stored on this worker");
                let output = proto::Output { kept_size: size, exit_code, duration_ms, ..notes };
                report::Outcome::Output(self.signed(key, sha256, output))
            }
        };
        Some(Report { attempt: Some(wire::attempt_ref(job, attempt)), outcome: Some(outcome) })
    }

    fn signed(&self, (job, attempt): Key, sha256: Digest, output: proto::Output) -> proto::Output {
        let signature = self.identity.sign(&wire::signed_result(job, attempt, &sha256)).into();
        proto::Output { sha256: Bytes::copy_from_slice(&sha256.0), signature, ..output }
    }
}

/// See [`Done::is_billed`].
fn is_billed(ended: &AttemptResult, is_metered: bool, took: Duration) -> Option<bool> {
    match ended {
        AttemptResult::Output { .. } | AttemptResult::StoredOnWorker { .. } => Some(true),
        AttemptResult::Failed(Failure { code, .. })
            if [wire::NOT_READY, NO_ROOM].contains(code) || FailureKind::of(code).loses_worker =>
        {
            None
        }
        AttemptResult::Failed(Failure { code, scope: FailureScope::Job, .. }) => {
            let kind = FailureKind::of(code);
            let is_paid = kind.is_paid || (kind.is_paid_late && took.as_millis() >= EARLY_MS.into());
            Some(is_metered && (*code == "cancelled" || is_paid))
        }
        AttemptResult::Failed(_) | AttemptResult::Abandoned => None,
    }
}

/// Runs a step of an attempt, unless `stop` comes first. The error is the result of the attempt, which has ended.
pub(crate) async fn unless_ended<T>(
    step: impl Future<Output = Result<T, Failure>>,
    stop: &mut oneshot::Receiver<Cause>,
) -> Result<T, AttemptResult> {
    tokio::select! {
        done = step => done.map_err(AttemptResult::Failed),
        Ok(cause) = stop => Err(AttemptResult::stopped(cause)),
    }
}

/// The report of an attempt that an earlier process did not finish.
pub(crate) fn interrupted(key: Key) -> Report {
    not_run(key, "worker_restarted")
}

fn not_run((job, attempt): Key, code: &'static str) -> Report {
    let failure = Failure::retryable(code, "");
    let outcome = Some(report::Outcome::Failure(failure_to_proto(failure, 0)));
    Report { attempt: Some(wire::attempt_ref(job, attempt)), outcome }
}

fn failure_to_proto(failure: Failure, duration_ms: u64) -> proto::Failure {
    let mut detail = end_of(&failure.detail, DETAIL_MAX).to_owned();
    if failure.exit_code != 0 {
        detail.insert_str(0, &format!("{EXIT_CODE_PREFIX}{}\n", failure.exit_code));
        detail.truncate(detail.trim_end().len());
    }
    proto::Failure {
        // A lack of room is not the fault of the job, so it uses no attempt.
        code: if failure.code == NO_ROOM { wire::NOT_READY } else { failure.code }.to_owned(),
        detail,
        exit_code: failure.exit_code,
        retryable: failure.retryable,
        duration_ms,
        is_metered: false,
    }
}

/// The last `most` bytes of `text`, cut at a character boundary.
fn end_of(text: &str, most: usize) -> &str {
    let earliest = text.len().saturating_sub(most);
    (earliest..=text.len()).find_map(|start| text.get(start..)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_report_keeps_the_exit_code_however_long_its_detail() {
        let said = |detail: String| {
            let failure = Failure { exit_code: 3, ..Failure::retryable("exit_code", detail) };
            failure_to_proto(failure, 0).detail
        };
        assert_eq!(said(String::new()), "exit code 3");
        let long = said("x".repeat(DETAIL_MAX + 1));
        assert!(long.starts_with("exit code 3\nx") && long.len() < DETAIL_MAX + 64, "{long}");
        assert_eq!(failure_to_proto(Failure::retryable("timeout", "after 1 s"), 0).detail, "after 1 s");
    }

    #[test]
    fn the_end_of_a_text_is_cut_between_characters() {
        assert_eq!(end_of("short", 10), "short");
        assert_eq!(end_of("\u{fffd}\u{fffd}", 4), "\u{fffd}");
        assert_eq!(end_of("\u{fffd}", 0), "");
    }
}
