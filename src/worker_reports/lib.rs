//! Registrations and results that workers deliver, to any node.
//!
//! A worker is identified by its key: the peer id of the stream is the worker's id, so no worker can act for another.
//! A result is accepted only with the worker's signature over job, attempt and output digest, which is verified here
//! before the result enters the log, and only if it may count ([`precheck`]). The log decides the rest, and its
//! refusal is final. If the log can not be reached, nothing was decided, and the worker retries here or at another
//! node.
//!
//! While the cluster is closed, only admitted workers register and hand in results ([`admission`]). A worker that is
//! too old cannot register, but the results of the jobs that it still holds count. Below the floor nothing is decided.

mod admission;
mod answers;
mod calls_notes;
mod precheck;
mod standing;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, info};

pub use admission::follow as follow_admission;
use calls_notes::CallsNotes;
use ciro_base::telemetry::metrics;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_consensus as consensus;
use ciro_domain::basics::feature_level::FLOOR_RELEASE;
use ciro_domain::command::validate;
use ciro_domain::command::{Applied, Rejection, Reply};
use ciro_domain::jobs::messages::{Complete, Fail};
use ciro_domain::workers::worker::{Liveness, is_too_old};
use ciro_domain::{Command, Digest, State, WorkerId};
use ciro_mesh as mesh;
use precheck::ReportCheck;
use proto::report::Outcome;
use proto::worker_request::Body;
pub use standing::Inquiries;

/// How long a worker waits for a commit before it should try another node.
const COMMIT_LIMIT: Duration = Duration::from_secs(4);

/// Limits for the length of a failure's code and detail.
const CODE_MAX: usize = 64;
const DETAIL_MAX: usize = 4 * 1024;

/// The failure code of an attempt whose worker was told to stop.
const STOPPING: &str = "worker_stopping";

/// The refusal of a worker that is older than [`FLOOR_RELEASE`].
const TOO_OLD: &str = "worker_too_old";

const MALFORMED: &str = "malformed request";

/// An offence, as a label of `ciro_mesh_offences_total`.
const REPORT_OF_OTHER_WORKERS_ATTEMPT: &str = "anothers_run";

/// What a node needs beside its state to answer workers.
pub struct Reception {
    pub inquiries: Inquiries,
    /// It admits every worker that shows it.
    pub shared_invitation: Option<ciro_domain::access::WorkerInvitation>,
}

/// Answers one request of a worker. `blame` is called for each offence.
///
/// # Errors
///
/// Describes a malformed request, which also counts as an offence.
pub async fn serve(
    client: &consensus::Handle,
    reception: &Reception,
    worker: WorkerId,
    body: Bytes,
    coordinators: impl FnOnce() -> Vec<String>,
    take_heartbeat: impl FnOnce(Bytes) -> bool,
    blame: impl Fn(&'static str),
) -> Result<Bytes, String> {
    let request = wire::decode::<proto::WorkerRequest>(body).ok_or(MALFORMED)?;
    if let Err(error) = client.reach_floor(COMMIT_LIMIT).await {
        return Ok(wire::encode(&undecided(&error)));
    }
    let is_crowd = || client.read(|state| state.is_crowd() && refuse_unregistered(state, worker, 0).is_none());
    let reply = match request.body.ok_or(MALFORMED)? {
        _ if let Some(inquiry) = &request.inquiry => {
            let standing = reception.inquiries.answer(client, worker, inquiry).await;
            proto::WorkerReply { standing: Some(standing), ..Default::default() }
        }
        _ if !request.heartbeat.is_empty() => {
            let accepted = is_crowd() && take_heartbeat(request.heartbeat);
            proto::WorkerReply {
                items: vec![proto::ItemReply { accepted, ..Default::default() }],
                ..Default::default()
            }
        }
        Body::Register(register) if is_too_old(&register.version) => refuse_too_old(),
        Body::Register(register) => match admission::refuse_not_admitted(client, worker) {
            Some(reply) => reply,
            None => {
                let heartbeat = register.heartbeat.clone();
                let command = parse_register(worker, register, client.read(State::level))?;
                if !heartbeat.is_empty() {
                    take_heartbeat(heartbeat);
                }
                let reply = take_register(client, command).await;
                proto::WorkerReply { coordinators: coordinators(), ..reply }
            }
        },
        Body::Redeem(redeem) => {
            let invitation = admission::parse_invitation(&redeem.invitation).ok_or(MALFORMED)?;
            // The digests are compared, so the time of the comparison tells nothing of the secret.
            match reception.shared_invitation.is_some_and(|shared| shared.id() == invitation.id()) {
                true => admission::admit(client, worker).await,
                false => admission::redeem(client, worker, invitation, blame).await,
            }
        }
        Body::Leave(proto::Leave {}) => match client.read(|state| refuse_unregistered(state, worker, 1)) {
            Some(reply) => reply,
            None => take_leave(client, worker).await,
        },
        Body::Finished(finished) => {
            let notes = CallsNotes::of(&finished);
            let reports = parse_finished(worker, finished).ok_or(MALFORMED)?;
            take_reports(client, worker, reports, &notes, blame).await
        }
    };
    Ok(wire::encode(&proto::WorkerReply { is_crowd: is_crowd(), ..reply }))
}

/// Such a worker logs only the code of a refusal, so the advice is part of it.
fn refuse_too_old() -> proto::WorkerReply {
    metrics::worker_refused(TOO_OLD);
    let advice = format!("install ciro-worker {FLOOR_RELEASE} or later, and start it on the same data directory");
    proto::WorkerReply { items: vec![wire::refused(&format!("{TOO_OLD}: {advice}"))], ..Default::default() }
}

/// Leaves out the extensions beyond feature level `level`; the worker registers again from time to time. The error is
/// shown to the worker's operator.
fn parse_register(worker: WorkerId, from: proto::Register, level: u32) -> Result<Command, String> {
    if from.version.len() > CODE_MAX {
        return Err(MALFORMED.to_owned());
    }
    let mut capabilities = Box::new(wire::capabilities_from_proto(from.capabilities.ok_or(MALFORMED)?)?);
    capabilities.limit_to_level(level);
    let location = wire::location_from_proto(from.location.unwrap_or_default()).ok_or(MALFORMED)?;
    let register = Command::RegisterWorker { worker, capabilities, location, version: from.version };
    validate::command(&register)?;
    Ok(register)
}

async fn take_register(client: &consensus::Handle, register: Command) -> proto::WorkerReply {
    if client.read(|state| is_known(state, &register)) {
        return proto::WorkerReply { items: vec![item(&Ok(Applied::Unchanged))], ..Default::default() };
    }
    let details = match &register {
        Command::RegisterWorker { worker, capabilities, .. } => {
            Some((*worker, capabilities.max_parallel_jobs, capabilities.job_types.clone()))
        }
        _ => None,
    };
    let reply = submit(client, vec![register], COMMIT_LIMIT).await;
    if let Some((worker, slots, types)) = details.filter(|_| reply.items.iter().all(|item| item.accepted)) {
        info!(worker = %worker, slots, ?types, "worker registered");
    }
    reply
}

async fn take_leave(client: &consensus::Handle, worker: WorkerId) -> proto::WorkerReply {
    let mut reply = submit(client, client.read(|state| state.removal_commands(worker)), COMMIT_LIMIT).await;
    // Only the last reply concerns the worker itself; the others are about jobs that it gave back.
    reply.items.drain(..reply.items.len().saturating_sub(1));
    reply
}

/// Whether a registration changes nothing, because the worker is registered with the same data. An unhealthy worker
/// recovers through its heartbeats, not by registering.
fn is_known(state: &State, register: &Command) -> bool {
    let Command::RegisterWorker { worker, capabilities, location, version } = register else { return false };
    state.worker(*worker).is_some_and(|known| {
        known.verdict != Liveness::Offline
            && (&known.capabilities, &known.location, &known.version) == (&**capabilities, location, version)
    })
}

/// Refuses an unregistered worker as the log would. Anybody can create a key and sign with it, so such requests never
/// enter the log. The worker reacts by registering, which also helps if this node only lags behind. A worker that is no
/// longer admitted gets the same answer: it keeps its results, and learns the cause when it registers.
fn refuse_unregistered(state: &State, worker: WorkerId, items: usize) -> Option<proto::WorkerReply> {
    let refusal = Err(Rejection::UnknownWorker(worker));
    let is_unregistered = state.worker(worker).is_none() || !state.access().admits(worker);
    is_unregistered.then(|| proto::WorkerReply { items: vec![item(&refusal); items], ..Default::default() })
}

/// `None` if a report is malformed, or if there are several for one attempt.
fn parse_finished(worker: WorkerId, from: proto::Finished) -> Option<Vec<Command>> {
    let mut attempts = BTreeSet::new();
    let first = |report: &proto::Report| attempts.insert(wire::parse_attempt(report.attempt.as_ref()));
    if from.reports.len() > wire::ITEMS_MAX || !from.reports.iter().all(first) {
        return None;
    }
    from.reports.into_iter().map(|report| parse_report(worker, report)).collect()
}

/// Answers the reports that this node's state can decide, and commits the others.
async fn take_reports(
    client: &consensus::Handle,
    worker: WorkerId,
    reports: Vec<Command>,
    notes: &CallsNotes,
    blame: impl Fn(&'static str),
) -> proto::WorkerReply {
    if let Some(reply) = client.read(|state| refuse_unregistered(state, worker, reports.len())) {
        return reply;
    }
    let begun = clock::instant();
    let check_all =
        || client.read(|state| reports.iter().map(|report| precheck::check(state, report)).collect::<Vec<_>>());
    let mut checks = check_all();
    if checks.iter().any(|check| matches!(check, ReportCheck::CatchUpFirst(_))) {
        if let Err(error) = client.wait_linearizable(COMMIT_LIMIT).await {
            return undecided(&error);
        }
        checks = check_all();
    }
    if checks.iter().any(ReportCheck::is_forged) {
        blame(REPORT_OF_OTHER_WORKERS_ATTEMPT);
    }
    let answers: Vec<Option<Reply>> = checks.into_iter().map(ReportCheck::answer).collect();
    let open = reports.into_iter().zip(&answers).filter(|(_, answer)| answer.is_none()).map(|(report, _)| report);
    let commands = |report| notes.command_for(&report).into_iter().chain(answers::checked(client, report)).collect();
    let open: Vec<Vec<Command>> = open.map(commands).collect();
    let counts: Vec<usize> = open.iter().map(Vec::len).collect();
    let committed =
        submit(client, open.into_iter().flatten().collect(), COMMIT_LIMIT.saturating_sub(begun.elapsed())).await;
    if !committed.error.is_empty() {
        return committed;
    }
    let mut replies = committed.items.into_iter();
    let mut committed = counts.into_iter().filter_map(|count| replies.nth(count - 1));
    let items = answers.iter().filter_map(|answer| answer.as_ref().map(item).or_else(|| committed.next()));
    proto::WorkerReply { items: items.collect(), ..Default::default() }
}

/// `None` if the report is malformed, not signed by `worker`, or certain to be refused by the log: else the attempt
/// would continue, and the worker could send the same report for ever.
fn parse_report(worker: WorkerId, report: proto::Report) -> Option<Command> {
    let (job, attempt) = wire::parse_attempt(report.attempt.as_ref())?;
    let command = match report.outcome? {
        Outcome::Output(output) => {
            let output_sha256 = wire::digest(&output.sha256)?;
            let signed = wire::signed_result(job, attempt, &output_sha256);
            let whole = match output.kept_size {
                0 => output_sha256 == Digest::of(&output.inline),
                _ => output.inline.is_empty(),
            };
            let genuine = whole && mesh::verify(worker, &signed, &output.signature);
            genuine.then(|| {
                Command::Complete(Box::new(Complete {
                    job,
                    attempt,
                    worker,
                    output: output.inline.to_vec(),
                    kept_size: output.kept_size,
                    output_sha256,
                    exit_code: output.exit_code,
                    duration_ms: output.duration_ms,
                    signature: output.signature.to_vec(),
                }))
            })
        }
        Outcome::Failure(failure) => {
            let sane = failure.code.len() <= CODE_MAX && failure.detail.len() <= DETAIL_MAX;
            let proto::Failure { code, detail, retryable, is_metered, duration_ms, .. } = failure;
            sane.then(|| match code.as_str() {
                // Not the job's fault, so it does not use up an attempt.
                STOPPING => Command::Decline { job, attempt, worker },
                wire::NOT_READY => Command::NotReady { job, attempt, worker },
                _ => {
                    let fail = Box::new(Fail { job, attempt, worker, code, detail, retryable });
                    if is_metered { Command::FailAfter { fail, duration_ms } } else { Command::Fail(fail) }
                }
            })
        }
    };
    command.filter(|command| validate::command(command).is_ok())
}

/// Commits commands, and returns one item per command, in order. A refusal by the log is final.
async fn submit(client: &consensus::Handle, commands: Vec<Command>, limit: Duration) -> proto::WorkerReply {
    if commands.is_empty() {
        return proto::WorkerReply::default();
    }
    match client.submit_many(commands, limit).await {
        Ok(committed) => {
            proto::WorkerReply { items: committed.replies.iter().map(item).collect(), ..Default::default() }
        }
        Err(error) => undecided(&error),
    }
}

fn undecided(error: &consensus::Error) -> proto::WorkerReply {
    debug!(%error, "worker's commands not committed");
    proto::WorkerReply { error: error.to_string(), ..Default::default() }
}

fn item(reply: &Reply) -> proto::ItemReply {
    match reply {
        Ok(_) => proto::ItemReply { accepted: true, ..Default::default() },
        Err(refusal) => {
            metrics::worker_refused(refusal.code());
            wire::refused(refusal.code())
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::wire::proto::job::v1 as proto_job;
    use ciro_domain::apply::Position;
    use ciro_domain::basics::feature_level::FLOOR;
    use ciro_domain::command::LogEntry;
    use ciro_domain::testing::fixtures;
    use ciro_domain::{JobId, PeerId, Timestamp};
    use ciro_mesh::Identity;

    use super::*;

    const JOB: JobId = JobId([7; 16]);

    fn report(
        signer: &Identity,
        signed_attempt: u32,
        said_attempt: u32,
        output: &[u8],
        digest: Digest,
    ) -> proto::Report {
        let signature = signer.sign(&wire::signed_result(JOB, signed_attempt, &digest));
        let output = proto::Output {
            inline: Bytes::copy_from_slice(output),
            sha256: Bytes::copy_from_slice(&digest.0),
            exit_code: 0,
            duration_ms: 5,
            signature: signature.into(),
            kept_size: 0,
            raised_calls: 0,
            has_empty_log: false,
        };
        proto::Report { attempt: Some(wire::attempt_ref(JOB, said_attempt)), outcome: Some(Outcome::Output(output)) }
    }

    #[test]
    fn unregistered_workers_and_repeated_registrations_need_no_log_entry() {
        let (worker, mut state) = (PeerId([7; 32]), fixtures::empty());
        let register = |slots| {
            let capabilities = proto_job::Capabilities { max_parallel_jobs: slots, ..Default::default() };
            let register = proto::Register { capabilities: Some(capabilities), ..Default::default() };
            parse_register(worker, register, FLOOR).unwrap()
        };
        let refused = refuse_unregistered(&state, worker, 2).expect("the worker is not registered");
        assert_eq!(refused.items, vec![wire::refused("unknown_worker"); 2]);
        assert!(!is_known(&state, &register(1)));

        let mut log = |index, command| {
            let record = LogEntry { at: Timestamp(1), commands: vec![command] };
            assert!(state.apply(Position { index, term: 1 }, &record)[0].is_ok());
            state.clone()
        };
        let state = log(1, register(1));
        assert_eq!(refuse_unregistered(&state, worker, 1), None);
        assert!(is_known(&state, &register(1)) && !is_known(&state, &register(2)), "changed data must be registered");
        let state = log(2, Command::SetLiveness { worker, liveness: Liveness::Unhealthy });
        assert!(is_known(&state, &register(1)), "a registration must not change an unhealthy worker");
        let state = log(3, Command::SetLiveness { worker, liveness: Liveness::Offline });
        assert!(!is_known(&state, &register(1)), "the return of an offline worker must be registered");
    }

    #[test]
    fn a_registration_needs_no_later_level_than_the_clusters() {
        let features = vec!["logs".to_owned()];
        let capabilities = proto_job::Capabilities { max_parallel_jobs: 1, features, ..Default::default() };
        let register = proto::Register { capabilities: Some(capabilities), ..Default::default() };
        let needed = |level| parse_register(PeerId([7; 32]), register.clone(), level).unwrap().level();
        let whole = needed(FLOOR);
        assert!(needed(whole - 1) < whole);
    }

    #[test]
    fn only_releases_before_the_floor_are_too_old() {
        for version in ["0.1.0", "0.6.0", "0.6.12"] {
            assert!(is_too_old(version), "{version}");
        }
        for version in [FLOOR_RELEASE, env!("CARGO_PKG_VERSION"), "0.10.0", "0.61.0", "1.0.0", "10.1.0", ""] {
            assert!(!is_too_old(version), "{version}");
        }
    }

    #[test]
    fn an_invalid_registration_is_refused() {
        let register = |job_type: &str, max_parallel_jobs| {
            let job_types = vec![job_type.to_owned()];
            let capabilities = proto_job::Capabilities { job_types, max_parallel_jobs, ..Default::default() };
            let register = proto::Register { capabilities: Some(capabilities), ..Default::default() };
            parse_register(PeerId([7; 32]), register, FLOOR).map(drop)
        };
        assert_eq!(register("sha256", 1), Ok(()));
        assert!(register("SHA 256", 1).is_err_and(|why| why.contains("job_types")));
        assert!(register("sha256", 0).is_err_and(|why| why.contains("max_parallel_jobs")));
    }

    #[test]
    fn a_signed_result_is_accepted() {
        let worker = Identity::from_secret([1; 32]);
        let taken = parse_report(worker.id(), report(&worker, 2, 2, b"out", Digest::of(b"out")));
        let Some(Command::Complete(complete)) = taken else { panic!("not taken: {taken:?}") };
        assert_eq!((complete.job, complete.attempt, complete.worker), (JOB, 2, worker.id()));
        assert_eq!(complete.output, b"out");
    }

    #[test]
    fn a_result_signed_by_another_worker_is_refused() {
        let (worker, other) = (Identity::from_secret([1; 32]), Identity::from_secret([2; 32]));
        assert_eq!(parse_report(worker.id(), report(&other, 2, 2, b"out", Digest::of(b"out"))), None);
    }

    #[test]
    fn a_signature_for_another_attempt_is_refused() {
        let worker = Identity::from_secret([1; 32]);
        assert_eq!(parse_report(worker.id(), report(&worker, 1, 2, b"out", Digest::of(b"out"))), None);
    }

    #[test]
    fn an_output_that_differs_from_the_signed_digest_is_refused() {
        let worker = Identity::from_secret([1; 32]);
        assert_eq!(parse_report(worker.id(), report(&worker, 2, 2, b"other", Digest::of(b"out"))), None);
    }

    #[test]
    fn an_output_that_stays_on_the_worker_needs_only_its_signature() {
        let worker = Identity::from_secret([1; 32]);
        let kept = |inline: &[u8], said_attempt| {
            let mut report = report(&worker, 2, said_attempt, inline, Digest::of(b"large"));
            if let Some(Outcome::Output(output)) = &mut report.outcome {
                output.kept_size = 5;
            }
            parse_report(worker.id(), report)
        };
        let Some(Command::Complete(complete)) = kept(b"", 2) else { panic!("not taken") };
        assert_eq!((complete.kept_size, complete.output_sha256), (5, Digest::of(b"large")));
        assert_eq!(kept(b"large", 2), None, "an output must not be inline and kept by the worker");
        assert_eq!(kept(b"", 3), None, "signed for another attempt");
    }

    fn failure(attempt: u32, code: &str, detail: String) -> proto::Report {
        let failure = proto::Failure { code: code.to_owned(), detail, ..Default::default() };
        proto::Report { attempt: Some(wire::attempt_ref(JOB, attempt)), outcome: Some(Outcome::Failure(failure)) }
    }

    #[test]
    fn a_failure_with_too_long_a_detail_is_refused() {
        let worker = WorkerId::default();
        assert!(parse_report(worker, failure(1, "exit_code", "x".repeat(DETAIL_MAX))).is_some());
        assert_eq!(parse_report(worker, failure(1, "exit_code", "x".repeat(DETAIL_MAX + 1))), None);
    }

    #[test]
    fn reports_that_the_log_would_refuse_are_refused() {
        let worker = Identity::from_secret([1; 32]);
        for code in ["", "!", "Exit", "exit code"] {
            assert_eq!(parse_report(worker.id(), failure(1, code, String::new())), None, "{code:?}");
        }
        let mut endless = report(&worker, 1, 1, b"", Digest::of(b"endless"));
        if let Some(Outcome::Output(output)) = &mut endless.outcome {
            output.kept_size = u64::MAX;
        }
        assert_eq!(parse_report(worker.id(), endless), None);
    }

    #[test]
    fn two_reports_for_one_attempt_are_refused() {
        let finished = |attempts: [u32; 2]| {
            let reports = attempts.map(|attempt| failure(attempt, "exit_code", attempt.to_string())).into();
            parse_finished(WorkerId::default(), proto::Finished { reports })
        };
        assert_eq!(finished([1, 2]).map(|reports| reports.len()), Some(2));
        assert_eq!(finished([2, 2]), None);
    }

    #[test]
    fn a_report_without_attempt_or_outcome_is_refused() {
        assert_eq!(parse_report(WorkerId::default(), proto::Report::default()), None);
    }
}
