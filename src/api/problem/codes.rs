//! The codes of problems, each with its status, title and usual hint.

macro_rules! codes {
    ($($name:ident $status:literal $code:literal $title:literal $hint:literal)*) => {
        /// What kind of problem it is.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code { $($name),* }

        impl Code {
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// A stable identifier for programs.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $code),* }
            }

            pub fn status(self) -> u16 {
                match self { $(Self::$name => $status),* }
            }

            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $title),* }
            }

            pub fn hint(self) -> &'static str {
                match self { $(Self::$name => $hint),* }
            }
        }
    };
}

codes! {
    InvalidJson 400 "invalid_json" "The body is not JSON" "Send one complete JSON document in UTF-8."
    InvalidParameter 400 "invalid_parameter" "A query parameter is not valid" "See the parameters of this route in /docs."
    UnknownParameter 400 "unknown_parameter" "A query parameter is not known" "See the parameters of this route in /docs."
    InvalidHeader 400 "invalid_header" "A request header is not valid" "See the headers of this route in /docs."
    InvalidId 404 "invalid_id" "The id in the path is not valid" "Job ids are UUIDs, worker and node ids are peer ids (12D3KooW…)."
    UnexpectedBody 400 "unexpected_body" "This route takes no body" "Send the request without a body."
    UnreadableBody 400 "unreadable_body" "The body could not be read" "The connection broke, or the body does not have the announced length. Send the request again."
    TokenMissing 401 "token_missing" "A token is required" "Send it as `Authorization: Bearer …`, or set CIRO_TOKEN_FILE for the command line. The first token is made on the machine of a node: ciro-coordinator --local token create --name ops --can admin"
    TokenUnknown 401 "token_unknown" "The token is not valid" "Copy the whole token, or ask an administrator for another one."
    TokenExpired 401 "token_expired" "The token has expired" "Ask an administrator to renew it, or for another one."
    TokenRevoked 401 "token_revoked" "The token was revoked" "Ask an administrator for another one."
    NotAllowed 403 "not_allowed" "The caller lacks a right" "The field names the missing right. GET /access/me shows those of the token. Rights never change, so use another token."
    MayNotSpend 403 "may_not_spend" "The caller may not spend the cluster's money" "Submit the job without settlement, name an account of the token as client_address, or use a token with the right spend."
    NotYourAccount 403 "not_your_account" "The caller may not charge this account" "Use an account that the token lists: GET /access/me shows them."
    NotOwnJob 403 "not_own_job" "The job is not of the caller's client" "Use a token of the client that has submitted the job. The rights read and admin are not enough."
    SshNotPermitted 403 "ssh_not_permitted" "The job does not permit SSH" "Whoever submits a job decides that. Submit it again with --ssh."
    SshNotAllowed 403 "ssh_not_allowed" "The worker's owner does not allow SSH" "Submit the job again with --ssh, so that it runs on a worker that allows it. Or ask the owner to set ssh = true for the job type."
    CrossOrigin 403 "cross_origin" "Writes from web pages of other sites are refused" "Send the request from a program, or from a page of this node that was opened by IP address, as localhost, or at its api.public_url."
    PlainHttp 403 "plain_http" "The request came over plain HTTP" "Send it to https://. If it came through your own proxy, set api.trusted_proxies. If it had a token, rotate the token, because others could read it."
    CertificateRequired 403 "certificate_required" "The client has sent no certificate" "Use https:// with a certificate from the CA in api.tls_client_ca_file. For the command line, set CIRO_CLIENT_CERTIFICATE to a PEM file with the certificate and its key."
    UnknownRoute 404 "unknown_route" "There is no such route" "See /docs for the routes of this node."
    UnknownJob 404 "unknown_job" "There is no such job" "Finished jobs are deleted after some time. If the job is new, this node may lag: use ?consistency=linearizable."
    UnknownClient 404 "unknown_client" "The client is not known" "A client is known by its tokens: GET /tokens lists them."
    NoStatement 404 "no_statement" "The books do not have this time" "They keep at least two years, but nothing from before their beginning."
    UnknownFile 404 "unknown_file" "The caller has no such file" "Upload it with PUT /files/{sha256}, as the client that submits the job. Files are removed some days after their last use."
    UnknownParent 404 "unknown_parent" "The caller has no such job to wait for" "A job can wait only for jobs of the same client that were accepted before it, and are still kept."
    CannotCheck 409 "cannot_check" "No trusted worker can check this job" "An administrator trusts a worker that can run it: ciro-coordinator --local worker trust ID."
    JobIsCheck 409 "job_is_check" "The job checks the result of another one" "Checks end with their lots. Cancel or retry the checked job instead, which check_of names."
    UnknownWorker 404 "unknown_worker" "There is no such worker" "GET /workers?state=all lists the workers that are registered."
    UnknownDeadLetter 404 "unknown_dead_letter" "There is no such dead letter" "GET /kafka/dead-letter-queue lists the entries."
    UnknownMember 404 "unknown_member" "There is no such member" "GET /cluster lists the members."
    UnknownInvitation 404 "unknown_invitation" "There is no such invitation" "GET /cluster/invitations lists the invitations."
    UnknownTokenId 404 "unknown_token_id" "There is no such token" "GET /tokens lists the tokens."
    NotFinished 404 "not_finished" "The job has no result yet" "Wait for it: GET /jobs/{id}?wait=terminal&timeout_secs=60."
    NoResult 404 "no_result" "The job ended without a result" "GET /jobs/{id}/explain says why."
    UnknownAttempt 404 "unknown_attempt" "The job has no such attempt" "GET /jobs/{id}/explain lists its attempts. With follow=true, the request waits for one that may still come."
    NoLog 404 "no_log" "There is no log of this attempt" "Workers keep logs for a day, by default. GET /jobs/{id} has the end of the last error."
    NoHistory 404 "no_history" "There is no history of jobs" "Set database_url on all nodes: see docs/guides/history.md."
    MethodNotAllowed 405 "method_not_allowed" "The route does not support this method" "The Allow header lists the methods of this route."
    BodyTimeout 408 "body_timeout" "The body did not arrive in time" "Send the request again over a faster connection, or in smaller batches."
    IdempotencyConflict 409 "idempotency_conflict" "The idempotency key was used with another body" "Use a new Idempotency-Key for another job."
    AlreadyFinished 409 "already_finished" "The job has ended" "A job that has ended cannot be changed."
    NotRunning 409 "not_running" "The job does not run" "Only a running job can be entered. GET /jobs/{id}/explain says why it waits or has ended."
    FileInUse 409 "file_in_use" "An unfinished job or an unfetched run needs the file" "Wait for the job's end, or cancel it. `file runs` lists the unfetched runs."
    UnfetchedRuns 409 "unfetched_runs" "The client's unfetched runs are too large or too many" "Get their files with `ciro fetch --all`, or give them up with `ciro rm NAME...`."
    UploadOffset 409 "upload_offset" "The upload does not continue at this offset" "POST /files/{sha256}/upload tells the offset. An upload continues only on the node where it began."
    EscrowRefunded 409 "escrow_refunded" "The job's escrow was refunded on chain" "The job cannot be paid any more: submit it again as a new job."
    NeedsAdminToken 409 "needs_admin_token" "An administrator's token is missing" "Create one that lasts for more than a day: ciro-coordinator --local token create --name ops --can admin"
    AccessListFull 409 "access_list_full" "The list of tokens or workers is full" "Revoke tokens, or remove other entries, that nobody needs any more."
    BatchesFull 409 "batches_full" "There is no room for the list of a batch" "Split a very large batch into several tags. Other lists give way when retention has removed their jobs."
    AboveLimit 409 "above_limit" "The job is above its client's limit" "Ask for fewer GPUs or CPUs, make the job preemptible, or ask an administrator for a higher limit."
    OtherChain 409 "other_chain" "The cluster has settled with another contract" "GET /blockchain/status shows both. To accept the configured one, run ciro-coordinator blockchain reset."
    DeadlinePassed 409 "deadline_passed" "The job's deadline has passed" "Submit a new job with a later deadline."
    RequestExpired 409 "request_expired" "The request's deadline has passed" "Nothing was changed. Send the request again if it is still wanted."
    Conflict 409 "conflict" "The request does not fit the current state" "Read the resource again before you repeat the request."
    ChangeInFlight 409 "change_in_flight" "Another change of the members is in progress" "Repeat the request when GET /cluster shows no change in progress. If the change hangs on a node, remove that node."
    LastVoter 409 "last_voter" "The node is the last voter" "A cluster needs a voter. Promote another member first, or stop the node."
    QuorumLost 409 "quorum_lost" "The cluster would lose its majority" "Too few of the remaining voters are alive. Restart them, or remove the dead ones first."
    NeedsForce 409 "needs_force" "The change is dangerous and needs force" "The detail describes the risk. To make the change anyway, repeat the request with force."
    MemberUnreachable 409 "member_unreachable" "The member is not reachable" "Start it first: a dead voter still counts for the majority."
    MembersFull 409 "members_full" "The cluster has the maximum number of members" "Remove one first."
    InvitationExpired 409 "invitation_expired" "The invitation has expired" "Ask the cluster's operator for a new invitation."
    InvitationRevoked 409 "invitation_revoked" "The invitation was revoked" "Ask the cluster's operator for a new invitation."
    InvitationUsed 409 "invitation_used" "The invitation was used" "An invitation admits one node. To remove that node, use DELETE /cluster/members/{node_id}."
    JobForgotten 410 "job_forgotten" "The job ended and was deleted" "A job with this Idempotency-Key ended some time ago. To run it again, use a new key."
    FileLost 410 "file_lost" "The bytes of the file are lost" "Upload it again, or submit its job again. Scheduled backups have no files."
    OutputGone 410 "output_gone" "The output was deleted" "Large outputs are kept for a limited time. Submit the job again, and download its output earlier."
    ForeignSession 400 "foreign_session" "The session is of another cluster" "Omit X-Ciro-Session to start a new session. Data that was read earlier may not exist in this cluster."
    LeaseReadsOff 400 "lease_reads_off" "Lease reads are disabled" "Set api.lease_reads = true (CIRO__API__LEASE_READS=true) on all nodes, if their clocks can be trusted, and restart them; or use ?consistency=linearizable."
    IndexAhead 409 "index_ahead" "The index does not exist" "Take min_index from an answer of this cluster (submitted_index or X-Ciro-Applied-Index), or omit X-Ciro-Session to start a new session."
    BodyTooLarge 413 "body_too_large" "The body is too large" "Send less data in one request, for instance in several batches."
    PayloadTooLarge 413 "payload_too_large" "The inline input is too large" "Upload it with PUT /files/{sha256}, and name it: {\"input\": {\"uri\": \"ciro:\", \"sha256\", \"size\"}}. The command line does that by itself."
    FileTooLarge 413 "file_too_large" "The file is too large" "The operator can raise files.max_file_mb. Or put the file on a server, and name its URL in input."
    UnsupportedMediaType 415 "unsupported_media_type" "The media type is not supported" "Send Content-Type: application/json without a content encoding."
    RangeBeyond 416 "range_beyond" "The range lies beyond the end" "Request a range within the bytes; HEAD returns its size."
    DigestMismatch 422 "digest_mismatch" "The bytes do not have the digest in the path" "Nothing was stored. Compute the digest again: the file may have changed."
    InvalidField 422 "invalid_field" "A field is not valid" "See the schema of the body in /docs."
    MissingField 422 "missing_field" "A field is missing" "See the schema of the body in /docs."
    UnknownField 422 "unknown_field" "A field is not known" "See the schema of the body in /docs. Nothing was changed."
    UnavailableField 422 "not_available" "A feature is not available" "Omit the field; the detail has the reason."
    PriceTooLow 422 "price_too_low" "Every worker asks more than the request offers" "Nothing is owed. Raise max_price, of the request or of its token, or lower the price as the detail says."
    InvalidCommand 422 "invalid_command" "The request was refused" "See the detail."
    BacklogFull 429 "backlog_full" "Too many unfinished jobs" "Wait until some jobs have ended, then send the request again."
    ClientBacklogFull 429 "client_backlog_full" "Too many unfinished jobs of this client" "Wait until some of them have ended, then send the request again. A client is the one that the token names; without a token, the client_address."
    InsufficientQuota 429 "insufficient_quota" "The balance cannot pay for the request" "Nothing is owed. GET /balance shows the amounts, and an administrator can add to them."
    FilesFull 429 "files_full" "There is no room for the file" "Remove files that are not needed: ciro-coordinator file list. The operator can raise files.store_mb."
    WorkersFull 429 "workers_full" "Too many workers are registered" "Unregister workers that no longer exist."
    InvitationsFull 429 "invitations_full" "Too many invitations are open" "Revoke invitations that are not needed: DELETE /cluster/invitations/{id}."
    TooManyPipes 429 "too_many_pipes" "Too many SSH connections are open" "Close one, or let several sessions share one with ControlMaster. Another node may have room."
    RateLimited 429 "rate_limited" "The caller sends too many requests" "Send the request again after the time in Retry-After."
    Overloaded 429 "overloaded" "Too many requests at the same time" "Send the request again later."
    ArchiveDamaged 500 "archive_damaged" "A part of the archive cannot be read" "The node downloads the damaged segment from another member. Use another node, or send the request again later."
    Internal 500 "internal" "The node failed" "Find the cause in the node's log by the request id, and report the defect with those lines."
    NotAvailable 501 "operation_not_available" "The operation is not available" "See the detail."
    OutputDamaged 502 "output_damaged" "The worker's copy of the output is damaged" "The output does not have the digest that the worker signed. Submit the job again."
    OutputUnreachable 503 "output_unreachable" "The worker that stores the output is not reachable" "Send the request again when GET /workers/{id}/health shows that the worker is online."
    FilesUnavailable 503 "files_unavailable" "Files cannot be stored or read now" "Send the request again. GET /health shows the cause."
    LogUnreachable 503 "log_unreachable" "The worker that stores the log is not reachable" "Send the request again when the worker is online. GET /jobs/{id} has the end of the last error."
    WorkerUnreachable 503 "worker_unreachable" "This node cannot reach the job's worker" "Use another node, or connect again when the worker is online."
    ModelNotFound 404 "model_not_found" "No worker has this model" "GET /v1/models lists the models."
    ModelRefused 400 "model_refused" "The model's server has refused the request" "The field `error` has the server's own reason."
    ModelFailed 502 "model_failed" "The model has not answered" "The header X-Ciro-Job names the job, and GET /jobs/{id}/explain shows its attempts."
    ModelUnavailable 503 "model_unavailable" "No worker with this model is ready" "Nothing is owed. Send the request again later."
    NoLeader 503 "no_leader" "No leader is reachable" "Nothing was changed. Send the request again after the election."
    OutcomeUnknown 503 "outcome_unknown" "The outcome is unknown" "The request may have taken effect. Send it again with the same Idempotency-Key, so that it takes effect only once."
    ChainUnreachable 503 "chain_unreachable" "The chain cannot be read" "GET /blockchain/status shows the reason. Use another node, or send the request again when the endpoint answers."
    HistoryUnavailable 503 "history_unavailable" "The history of jobs cannot be read" "GET /history/status shows the reason. Send the request again when the database answers, or ask for a shorter period."
    StorageFull 503 "storage_full" "There is no disk space for new jobs" "Nothing was changed. Free disk space on the nodes, then send the request again."
    NotCaughtUp 503 "not_caught_up" "This node has not caught up" "Send the request again, or use another node."
    CutOff 503 "cut_off" "This node is cut off from its cluster" "Use another node. Tokens may have been revoked meanwhile."
    Undecided 503 "undecided" "This node cannot check access yet" "Send the request again, or use another node."
    TooStale 503 "too_stale" "This node's state is too old" "Send the request again, or use another node."
    NotReady 503 "not_ready" "This node is not ready" "The node is catching up or has no leader. Use another node."
    Stopping 503 "stopping" "This node is shutting down" "Send the request to another node."
    Unavailable 503 "unavailable" "This node cannot serve the request" "Send the request to another node. The log of this node has the cause."
}
