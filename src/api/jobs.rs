//! Jobs: submission, reads, cancellation, and explanations of their state.

mod admission;
mod archived;
mod awaited;
mod batch_body;
mod batches;
mod bulk;
mod callback;
mod children;
mod ended;
mod explain;
mod filter;
mod keyed;
mod list;
mod logs;
mod narrowing;
mod newest;
pub mod open_pipes;
pub(crate) mod openai;
pub mod outdated;
mod output;
mod pipeline;
pub(crate) mod progress;
pub(crate) mod read;
pub mod receipt;
mod rerun;
mod results;
mod run_files;
mod secrets;
mod ssh;
mod submission;
mod submit;
mod summary;
pub(crate) mod too_low;
mod types;
mod update;
mod utilization;

pub use callback::{QUESTIONS_MAX as CALLBACK_QUESTIONS_MAX, answer as answer_about_callback};
pub use explain::answer as answer_about_job;
pub use summary::Cache as SummaryCache;

use ciro_bodies::explanation::Explanation;
use ciro_bodies::job::{JobBody, JobList};
use ciro_bodies::job_events::JobEvents;
use ciro_bodies::job_result::ResultBody;
use ciro_bodies::job_status::JobStatus;
use ciro_bodies::receipt::SignedReceipt;
use ciro_domain::access::Right;
use ciro_submission::Submission;
use warp::http::Method;

use super::Limits;
use super::lists::{end_cursor, pagination};
use super::problem::Code;
use super::request::params::{Kind, Param};
use super::respond::download::{IF_NONE_MATCH, IF_RANGE, RANGE};
use super::route::{Header, Route};
use crate::access::Need;

const IDEMPOTENCY_KEY: Header = Header {
    name: "Idempotency-Key",
    pattern: "^[!-~]{1,255}$",
    about: "Names this submission. A repeated request with the same key does not create another job, but gets the \
            first one's answer.",
};

pub fn routes(limits: &Limits) -> Vec<Route> {
    [
        submissions(limits),
        run_files::routes(),
        changes(),
        lists(),
        parts(),
        bulk::routes(),
        vec![keyed::route(), results::route(), summary::route(), utilization::route(), callback::check::route()],
        types::routes(),
    ]
    .concat()
}

fn submissions(limits: &Limits) -> Vec<Route> {
    let accepted = [
        Code::IdempotencyConflict,
        Code::JobForgotten,
        Code::BacklogFull,
        Code::ClientBacklogFull,
        Code::PayloadTooLarge,
        Code::StorageFull,
        Code::NotCaughtUp,
        Code::ArchiveDamaged,
        Code::MayNotSpend,
        Code::NotYourAccount,
        Code::UnknownFile,
        Code::UnknownParent,
        Code::CannotCheck,
        Code::FilesFull,
        Code::UnfetchedRuns,
        Code::FilesUnavailable,
    ];
    let items = serde_json::json!({
        "type": "array",
        "minItems": 1,
        "maxItems": limits.batch_items,
        "items": {"description": "A Submission. An invalid item is refused without affecting the others."},
        "example": [{"type": "sha256", "payload": "aGVsbG8="}]
    });
    let lines = serde_json::json!({"type": "string", "description": "One Submission in each line."});
    [
        Route::post(Right::Submit, "/jobs", "Submit a job", submit::one)
            .header(IDEMPOTENCY_KEY)
            .takes::<Submission>(true, limits.body_bytes)
            .answers::<JobBody>(201, "Accepted: a majority of the voters has the job on disk")
            .answers::<JobBody>(200, "The job was already accepted with the same key and body")
            .located()
            .submission()
            .problems(&accepted),
        Route::post(
            Right::Submit,
            "/jobs/batch",
            "Submit several jobs; each is accepted or refused individually",
            submit::batch,
        )
        .header(IDEMPOTENCY_KEY)
        .param(Param::new(
            "first_index",
            Kind::Integer { min: 0, max: u32::MAX.into() },
            "For a batch that is sent in parts with one Idempotency-Key: the position of this part's first item.",
        ))
        .takes_raw(limits.batch_bytes, &["application/json", "application/x-ndjson"], vec![items, lines])
        .answers::<batch_body::BatchBody>(200, "One answer for each item, in the same order")
        .submission()
        .problems(&accepted),
    ]
    .into_iter()
    .map(awaited::declare)
    .chain([rerun::route(&accepted)])
    .chain(update::routes(limits))
    .chain(batches::routes(limits))
    .chain(openai::routes(&accepted))
    .collect()
}

fn changes() -> Vec<Route> {
    vec![
        Route::new(Need::ChangeJobs, Method::DELETE, "/jobs/{id}", "Cancel a job that has not ended", submit::cancel)
            .param(Param::new("reason", Kind::Text(256), "Reason for the cancellation, shown in the job's history."))
            .answers::<JobBody>(
                200,
                "Cancelled. A job with a held result stays pending, and completes if its lot passes",
            )
            .write()
            .problems(&[Code::UnknownJob, Code::AlreadyFinished, Code::JobIsCheck]),
        Route::post(
            Need::ChangeJobs,
            "/jobs/{id}/retry",
            "Retry a failed job with a new limit of attempts",
            submit::retry,
        )
        .answers::<JobBody>(200, "The job is pending again, or had not ended")
        .write()
        .problems(&[
            Code::UnknownJob,
            Code::AlreadyFinished,
            Code::JobIsCheck,
            Code::DeadlinePassed,
            Code::EscrowRefunded,
            Code::UnknownFile,
            Code::UnavailableField,
            Code::MayNotSpend,
            Code::BacklogFull,
            Code::ClientBacklogFull,
        ]),
    ]
}

fn lists() -> Vec<Route> {
    vec![
        Route::get(Need::SeeJobs, "/jobs", "List jobs, by default those that have not ended", list::get)
            .params(pagination::params(&[16, end_cursor::CURSOR_BYTES]))
            .params(filter::params())
            .param(Param::new(
                "order",
                Kind::Choice(vec!["id", "newest", "oldest", "ended"]),
                "id (the default): by id, including archived jobs. newest, oldest: by submission, only jobs in memory. \
                 ended: finished jobs, last ended first, including those that only the history has.",
            ))
            .fresh()
            .answers::<JobList>(
                200,
                "A page of jobs. While archived jobs are searched, a page can have few or no jobs and still a \
                 next_cursor: request the next page until there is none",
            )
            .problems(&[Code::InvalidField, Code::ArchiveDamaged, Code::HistoryUnavailable]),
    ]
}

fn output() -> Route {
    let bytes = || vec![("application/octet-stream", serde_json::json!({"type": "string", "format": "binary"}))];
    Route::get(Need::SeeJobs, "/jobs/{id}/output", "Download the output of a completed job", output::get)
        .header(RANGE)
        .header(IF_NONE_MATCH)
        .header(IF_RANGE)
        .fresh()
        .answers_raw(
            200,
            "The whole output. The connection is closed before the end if its digest is not the signed one",
            bytes(),
        )
        .answers_raw(
            206,
            "The requested part. It is not verified, because the signed digest is that of the whole output",
            bytes(),
        )
        .answers_raw(304, "The client's copy is current", vec![])
        .problems(&[
            Code::UnknownJob,
            Code::NotFinished,
            Code::NoResult,
            Code::RangeBeyond,
            Code::OutputGone,
            Code::FileLost,
            Code::FilesUnavailable,
            Code::OutputDamaged,
            Code::OutputUnreachable,
            Code::ArchiveDamaged,
            Code::Overloaded,
        ])
}

fn kept() -> Route {
    let bytes = || vec![("application/octet-stream", serde_json::json!({"type": "string", "format": "binary"}))];
    Route::get(Need::SeeJobs, "/jobs/{id}/kept", "Download a run's last save from its worker", output::get_kept)
        .param(Param::new("attempt", Kind::Integer { min: 1, max: u32::MAX.into() }, "By default the newest one."))
        .header(RANGE)
        .header(IF_NONE_MATCH)
        .header(IF_RANGE)
        .fresh()
        .answers_raw(
            200,
            "The tar archive of save_failure.kept, or of an item of last_saves. Only the job's client gets it",
            bytes(),
        )
        .answers_raw(206, "The requested part. It is not verified", bytes())
        .answers_raw(304, "The client's copy is current", vec![])
        .problems(&[
            Code::UnknownJob,
            Code::UnknownFile,
            Code::RangeBeyond,
            Code::OutputGone,
            Code::OutputDamaged,
            Code::OutputUnreachable,
            Code::ArchiveDamaged,
            Code::HistoryUnavailable,
            Code::Overloaded,
        ])
}

fn parts() -> Vec<Route> {
    vec![
        Route::get(Need::SeeJobs, "/jobs/{id}", "Get all fields of a job", read::get)
            .param(Param::new("wait", Kind::Choice(vec!["terminal"]), "terminal: answer only when the job has ended."))
            .param(Param::new(
                "timeout_secs",
                Kind::Integer { min: 0, max: read::WAIT_MAX_SECS },
                "Maximum time to wait in seconds; 30 by default. After it, the job is returned in its current state.",
            ))
            .fresh()
            .answers::<JobBody>(200, "The job")
            .problems(&[
                Code::UnknownJob,
                Code::ArchiveDamaged,
                Code::HistoryUnavailable,
                Code::Overloaded,
                Code::Stopping,
            ]),
        Route::get(Need::SeeJobs, "/jobs/{id}/status", "Get the current state of a job", read::status)
            .fresh()
            .answers::<JobStatus>(200, "State, attempt, worker, progress and lease")
            .problems(&[Code::UnknownJob, Code::ArchiveDamaged, Code::HistoryUnavailable]),
        Route::get(Need::SeeJobs, "/jobs/{id}/result", "Get the result of a completed job", read::result)
            .fresh()
            .answers::<ResultBody>(200, "The output, its digest and the worker's signature")
            .problems(&[Code::UnknownJob, Code::NotFinished, Code::NoResult, Code::ArchiveDamaged]),
        Route::get(
            Need::SeeJobs,
            "/jobs/{id}/receipt",
            "Get the receipt of a completed or metered job, which can be verified without a node",
            receipt::get,
        )
        .fresh()
        .answers::<SignedReceipt>(200, "The job, its signed results, awards and payments, signed by this node")
        .problems(&[Code::UnknownJob, Code::NotFinished, Code::NoResult, Code::ArchiveDamaged]),
        output(),
        kept(),
        logs::route(),
        ssh::route(),
        pipeline::route(),
        submission::route(),
        Route::get(Need::SeeJobs, "/jobs/{id}/events", "Get the history of a job", read::events)
            .fresh()
            .answers::<JobEvents>(200, "All changes of the job's state, oldest first")
            .problems(&[Code::UnknownJob, Code::ArchiveDamaged, Code::HistoryUnavailable]),
        Route::get(Need::SeeJobs, "/jobs/{id}/explain", "Explain why a job is in its current state", explain::get)
            .fresh()
            .answers::<Explanation>(200, "The reason, with the data that it is based on")
            .problems(&[Code::UnknownJob, Code::ArchiveDamaged, Code::HistoryUnavailable]),
    ]
}
