//! The error of a job or of one of its runs, as clients see it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobError)]
pub struct ErrorBody {
    /// A stable code for the cause. A failed attempt is repeated until the job's `retry.max_attempts` are used up.
    /// After a permanent failure, the job fails when a second worker reports one too, or no other worker can run it.
    ///
    /// Failures of the command or of its worker:
    ///
    /// * `exit_code`: the command's exit code was not 0. The codes in `permanent_exit_codes` are permanent.
    /// * `signal`: a signal killed the command. The exit code is 128 plus the signal.
    /// * `out_of_memory`: the kernel killed the command. It is permanent for a container above its `resources.ram_mb`.
    /// * `timeout`: the attempt took longer than `timeout_secs`. It gets SIGTERM, and SIGKILL after `stop_grace_secs`.
    /// * `output_too_large` (permanent): the output exceeds `max_output_bytes`, or for a paid job `files.max_file_mb`.
    /// * `output_held` (permanent): a background process may still have had a part of the output at the command's exit.
    /// * `no_output`: the command did not write `{output}` as a plain file, or Docker may have cut the output.
    /// * `output_no_room`: the output does not fit into `outputs.store_bytes` or on the disk.
    /// * `spawn`: the worker could not start the program. It takes no jobs of this type for 10 s.
    /// * `workspace`, `wait`: the worker could not run any program. It takes no jobs for 10 s.
    /// * `lease_lost`: the lease ended while the cluster refused the worker.
    /// * `worker_stopping`: the worker was shut down, or has handed back a job that is not resumable.
    /// * `worker_restarted`: the worker was killed. Unless its service manager ends the command, that keeps running
    ///   until the worker starts again.
    /// * `unknown_type`: the worker does not run this job type.
    ///
    /// Failures of inputs. The first five are caused by the client's reference, and do not lower the worker's
    /// reputation:
    ///
    /// * `input_not_found` (permanent): the server answered 404, or the file does not exist or is lost.
    /// * `input_refused` (permanent): the server answered with another 4xx, the input is not a plain file, an attached
    ///   archive is invalid, or a secret or volume does not suit a container.
    /// * `input_mismatch`: the size or the SHA-256 differs from the reference.
    /// * `input_unreachable`: the download failed by a broken connection, a timeout or a 5xx.
    /// * `input_forbidden`: the worker's owner does not allow the scheme, address or directory.
    /// * `input_too_large`: the input is larger than this worker accepts.
    /// * `input_damaged`, `input_unavailable`: the payload arrived damaged, or not at all.
    /// * `input_no_room`: the input does not fit into `inputs.cache_bytes`, or its attachments not on the disk.
    ///
    /// Failures of a client's image, which do not lower the worker's reputation:
    ///
    /// * `image_unavailable`: the pull failed, or the image is larger than the worker keeps.
    /// * `container_start`: the engine could not start the container, such as for a program that the image lacks.
    /// * `too_many_processes`: the container has reached `containers.max_processes`.
    /// * `disk_limit`: the container has reached `containers.max_disk_mb`, or half of the worker's free space.
    ///
    /// Failures of WebAssembly and of HTTP servers:
    ///
    /// * `wasm_payload`, `wasm_invalid` (permanent): the payload has no module, or the module does not start.
    /// * `wasm_trap`, `wasm_out_of_fuel`, `wasm_out_of_memory` (permanent): the module trapped or exceeded a limit.
    /// * `module_unknown`: the input names a module by a digest that this worker does not have.
    /// * `wasm_broken`: the module's process could not start.
    /// * `http_status`: the server returned an error. It is permanent except for 401 to 404, 407, 408, 425, 429 and
    ///   5xx, and also if a model's server explains it with status 500 or within an answer.
    /// * `http_lost`, `bad_answer`: the response was interrupted, or a model's answer is incomplete.
    /// * `no_first_token`: a model stayed silent for `first_token_secs`.
    /// * `http_unreachable`: the worker could not connect to its server. It takes no jobs of this type for 10 s.
    /// * `not_ready`: the server was not ready. The attempt is not counted.
    ///
    /// Ends that the cluster decides:
    ///
    /// * `cancelled`: the job was cancelled, or a node stopped the attempt.
    /// * `deadline_exceeded`: the job's deadline passed.
    /// * `budget_used`: a job with checkpoints can pay for no further attempt.
    /// * `lease_expired`, `worker_lost`: the worker did not renew its lease, went offline or was removed.
    /// * `worker_forgot`: the worker no longer reports this attempt, probably because it was restarted.
    /// * `output_lost`: a large output was gone from its worker, was wrong, or came slower than 128 kbit/s.
    /// * `no_quorum`: the workers of a redundant job did not agree.
    /// * `result_rejected`: the lot with the result did not pass its check. The job runs again, unless only strangers
    ///   can run it and ten of their attempts have failed.
    /// * `not_repeatable`: two trusted workers gave different outputs for a job of the checked batch. Name a judge.
    /// * `no_verdict`: a judge printed something other than `right` or `wrong`.
    /// * `deposit_withdrawn`: the result still waited for its check when the notice of its deposit was nearly over.
    /// * `parent_failed`: a job that this one waited for failed or was cancelled.
    /// * `parent_lost`: the cluster no longer has such a job, or its large output.
    /// * `untrusted_files`: a run for trusted workers would have started from a stranger's files.
    /// * `registration_failed`: the job could not be registered on chain, and never ran.
    ///
    /// A worker can also decline an assignment with `no_room`, `unknown_type`, `stale_attempt`, `lease_expired`,
    /// `module_unknown`, `stopping` or `malformed`. The job is then offered again.
    pub code: String,
    /// The details. For a command, these are the exit code and the end of standard error, or of standard output if it
    /// wrote no error.
    pub detail: String,
    /// Of the command that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub exit_code: Option<i32>,
}

impl ErrorBody {
    pub fn of(error: &ciro_domain::jobs::job::JobError) -> Self {
        Self { code: error.code.clone(), detail: error.detail.clone(), exit_code: error.exit_code() }
    }
}
