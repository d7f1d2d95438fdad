//! All errors of the API, as RFC 9457 problem documents.
//!
//! Every problem has a stable [`Code`]. Its title, status and usual hint follow from the code, its detail from the
//! request. `docs/reference/errors.md` and `/docs` of every node are generated from the codes.

mod codes;

use ciro_consensus as consensus;
use ciro_domain::Rejection;
use ciro_domain::journal::Sink;
use ciro_domain::membership::MembershipError;
use ciro_domain::state::LIMITS;
use ciro_submission::{ErrorKind, FieldError, decode};
use serde::Serialize;
use utoipa::ToSchema;
use warp::http::{HeaderValue, StatusCode, header};
use warp::reply::Response;

pub use self::codes::Code;

/// A problem document.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = Problem)]
pub struct Body {
    /// A stable link to the description of this problem.
    #[schema(example = "/docs#invalid_field")]
    pub r#type: String,
    #[schema(example = "A field is not valid")]
    pub title: &'static str,
    #[schema(minimum = 400, maximum = 599, example = 422)]
    pub status: u16,
    /// What is wrong with this request.
    #[schema(example = "priority must be from 1 to 10, not 999")]
    pub detail: String,
    /// A stable code for programs.
    #[schema(example = "invalid_field")]
    pub code: &'static str,
    /// Path of the invalid field, or name of the invalid parameter or header.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = "priority")]
    pub field: Option<String>,
    /// What to do next.
    pub hint: String,
    pub request_id: String,
}

/// Why a request was not served.
#[derive(Clone, Debug)]
pub struct Problem {
    pub code: Code,
    pub detail: String,
    pub field: Option<String>,
    pub hint: Option<String>,
    /// The allowed methods, for 405.
    pub allow: Option<String>,
    /// The size of the resource in bytes, for 416.
    pub size: Option<u64>,
}

impl Problem {
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), field: None, hint: None, allow: None, size: None }
    }

    #[must_use]
    pub fn field(mut self, field: impl Into<String>) -> Self {
        self.field = Some(field.into());
        self
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub fn body(self, request_id: &str) -> Body {
        Body {
            r#type: format!("/docs#{}", self.code.as_str()),
            title: self.code.title(),
            status: self.code.status(),
            detail: self.detail,
            code: self.code.as_str(),
            field: self.field,
            hint: self.hint.unwrap_or_else(|| self.code.hint().to_owned()),
            request_id: request_id.to_owned(),
        }
    }

    pub fn into_response(self, request_id: &str) -> Response {
        let status = StatusCode::from_u16(self.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let allow = self.allow.as_deref().and_then(|allow| HeaderValue::from_str(allow).ok());
        let size = self.size.and_then(|size| HeaderValue::from_str(&format!("bytes */{size}")).ok());
        let body = serde_json::to_vec(&self.body(request_id)).unwrap_or_default();
        let mut response = Response::new(body.into());
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if matches!(status.as_u16(), 429 | 503) {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(allow) = allow {
            headers.insert(header::ALLOW, allow);
        }
        if let Some(size) = size {
            headers.insert(header::CONTENT_RANGE, size);
        }
        response
    }
}

impl From<consensus::Error> for Problem {
    fn from(error: consensus::Error) -> Self {
        match error {
            consensus::Error::NoLeader => Self::new(Code::NoLeader, "no leader answered within the time limit"),
            error @ consensus::Error::BelowFloor(_) => {
                Self::new(Code::NotReady, error.to_string()).hint("Nothing was changed. Use another node meanwhile.")
            }
            consensus::Error::ClockInDoubt(hold) => Self::new(Code::NoLeader, hold.to_string())
                .hint("Nothing was changed. If the node's clock is right, send the request again after that time."),
            error @ consensus::Error::NeedsLevel(_) => {
                Self::new(Code::InvalidCommand, error.to_string()).hint(ciro_submission::RAISE_LEVEL)
            }
            // This is the time-out of a read. A write that times out ends in `Unknown`.
            consensus::Error::Timeout => {
                Self::new(Code::NotCaughtUp, "this node did not apply all committed log entries within the time limit")
            }
            // Not logged, because one line per request would fill the disk further. The node's health reports it.
            error if error.is_full() => Self::new(
                Code::StorageFull,
                "the disk of this node or of the leader has too little free space for new jobs",
            ),
            consensus::Error::Unknown(_) => {
                Self::new(Code::OutcomeUnknown, "the connection to the leader was lost before it answered")
            }
            consensus::Error::Overloaded => Self::new(Code::Overloaded, "too many writes are in flight"),
            consensus::Error::TooLarge { size, limit } => {
                Self::new(Code::BodyTooLarge, format!("the request takes {size} bytes, the limit is {limit}"))
            }
            error @ consensus::Error::Behind { .. } => Self::new(Code::Conflict, error.to_string()).hint(
                "Wait until the member has caught up, or choose another one. GET /cluster on the leader shows the lag.",
            ),
            consensus::Error::Stopping => Self::new(Code::Stopping, "this node is shutting down"),
            error => {
                tracing::error!(%error, "request failed in consensus");
                Self::new(Code::Unavailable, "this node's consensus or storage has failed")
            }
        }
    }
}

impl From<consensus::Unreadable> for Problem {
    fn from(error: consensus::Unreadable) -> Self {
        Self::new(Code::ArchiveDamaged, error.to_string())
    }
}

impl From<Rejection> for Problem {
    fn from(refusal: Rejection) -> Self {
        let detail = refusal.to_string();
        let code = match refusal {
            Rejection::UnknownJob(_) => Code::UnknownJob,
            Rejection::UnknownParent(_) => Code::UnknownParent,
            Rejection::CannotCheck(_) => Code::CannotCheck,
            Rejection::IsCheck(_) => Code::JobIsCheck,
            Rejection::UnknownWorker(_) => Code::UnknownWorker,
            Rejection::Conflict { .. } => Code::IdempotencyConflict,
            Rejection::Finished { job, state } => {
                return Self::new(Code::AlreadyFinished, format!("job {job} is already {}", state.as_str()));
            }
            Rejection::Overdue { .. } => Code::DeadlinePassed,
            Rejection::Forgotten { .. } => Code::JobForgotten,
            Rejection::UnknownLetter(_) => Code::UnknownDeadLetter,
            Rejection::Refunded { .. } => Code::EscrowRefunded,
            Rejection::OtherChain { .. } => Code::OtherChain,
            // The log has one rejection for all limits.
            Rejection::BacklogFull { limit } if limit == LIMITS.classes_in_all as u64 => {
                let detail =
                    format!("the waiting jobs have {limit} different sets of requirements, which is the limit");
                return Self::new(Code::BacklogFull, detail).hint(
                    "Wait until some jobs have ended, or cancel those that wait in vain: `job list` shows their reasons.",
                );
            }
            Rejection::BacklogFull { .. } => Code::BacklogFull,
            Rejection::ClientFull { .. } => Code::ClientBacklogFull,
            Rejection::SinkLags { sink, .. } => {
                return Self::new(Code::BacklogFull, detail).hint(match sink {
                    Sink::Kafka => {
                        "New jobs are accepted when Kafka has received the events. See the alarms in GET /kafka/status."
                    }
                    Sink::Chain => {
                        "New jobs are accepted when the events are settled. See the alarms in GET /blockchain/status."
                    }
                    Sink::History => "New jobs are accepted when the history has received the events. See GET /health.",
                });
            }
            Rejection::WorkersFull { .. } => Code::WorkersFull,
            Rejection::ListsFull(_) => Code::BatchesFull,
            Rejection::AboveLimit(_) => Code::AboveLimit,
            Rejection::Outdated => Code::NotCaughtUp,
            Rejection::Invalid(_) => Code::InvalidCommand,
            Rejection::Member(denied) => return denied.into(),
            Rejection::Access(denied) => return denied.into(),
            Rejection::File(denied) => return denied.into(),
            _ => Code::Conflict,
        };
        Self::new(code, detail)
    }
}

impl From<MembershipError> for Problem {
    fn from(denied: MembershipError) -> Self {
        let code = match denied {
            MembershipError::NotAMember(_) => Code::UnknownMember,
            MembershipError::UnknownInvitation | MembershipError::Expired => Code::UnknownInvitation,
            MembershipError::InFlight { .. } => Code::ChangeInFlight,
            MembershipError::LastVoter(_) => Code::LastVoter,
            MembershipError::Full { .. } => Code::MembersFull,
            MembershipError::InvitationsFull { .. } => Code::InvitationsFull,
            MembershipError::Used => Code::InvitationUsed,
            MembershipError::OtherStore(_) => Code::Conflict,
            MembershipError::Unreachable(_) => Code::MemberUnreachable,
            MembershipError::QuorumLost { .. } => Code::QuorumLost,
            MembershipError::Risky(_) => Code::NeedsForce,
        };
        Self::new(code, denied.to_string())
    }
}

impl From<decode::Error> for Problem {
    fn from(error: decode::Error) -> Self {
        let code = match error.fault {
            decode::ErrorKind::Syntax => Code::InvalidJson,
            decode::ErrorKind::Unknown => Code::UnknownField,
            decode::ErrorKind::Missing => Code::MissingField,
            decode::ErrorKind::Invalid => Code::InvalidField,
        };
        Self { field: error.field, ..Self::new(code, error.detail) }
    }
}

impl From<FieldError> for Problem {
    fn from(error: FieldError) -> Self {
        let code = match error.fault {
            ErrorKind::Invalid => Code::InvalidField,
            ErrorKind::Missing => Code::MissingField,
            ErrorKind::TooLarge => Code::PayloadTooLarge,
            ErrorKind::NotAvailable => Code::UnavailableField,
            ErrorKind::MayNotSpend => Code::MayNotSpend,
            ErrorKind::NotYourAccount => Code::NotYourAccount,
        };
        let problem = Self::new(code, error.detail).field(error.field);
        match error.hint {
            Some(hint) => problem.hint(hint),
            None => problem,
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::journal::sink_backlog::{Backlog, Limit};
    use ciro_submission::Submission;

    use super::*;

    #[test]
    fn errors_of_consensus_keep_their_meaning() {
        for (error, code) in [
            (consensus::Error::NoLeader, Code::NoLeader),
            (consensus::Error::Timeout, Code::NotCaughtUp),
            (consensus::Error::Unknown("x".to_owned()), Code::OutcomeUnknown),
            (consensus::Error::full(), Code::StorageFull),
            (consensus::Error::Setup("x".to_owned()), Code::Unavailable),
        ] {
            assert_eq!(Problem::from(error).code, code);
        }
    }

    #[test]
    fn errors_in_a_body_name_the_field() {
        let problem = |body: &str| match decode::json::<Submission>(body.as_bytes()) {
            Err(error) => Problem::from(error),
            Ok(submission) => Problem::from(submission.check(1).unwrap_err()),
        };
        for (body, code, status, field) in [
            ("{", "invalid_json", 400, None),
            ("[]", "invalid_field", 422, None),
            (r#"{"typ":"a"}"#, "unknown_field", 422, Some("typ")),
            (r#"{"payload":""}"#, "missing_field", 422, Some("type")),
            (r#"{"type":"a","payload":"","priority":11}"#, "invalid_field", 422, Some("priority")),
            (r#"{"type":"a"}"#, "missing_field", 422, Some("payload")),
            (r#"{"type":"a","payload":"aGk="}"#, "payload_too_large", 413, Some("payload")),
            (r#"{"type":"a","payload":"","settlement":"chain"}"#, "not_available", 422, Some("settlement")),
        ] {
            let problem = problem(body);
            assert_eq!((problem.code.as_str(), problem.code.status()), (code, status), "{body}");
            assert_eq!(problem.field.as_deref(), field, "{body}");
        }
        assert_eq!(problem("{").detail, "the body is not JSON: it is incomplete at line 1 column 1");
    }

    #[test]
    fn a_range_beyond_the_end_is_answered_with_the_size() {
        let problem = Problem { size: Some(17), ..Problem::new(Code::RangeBeyond, "the output has 17 bytes") };
        let response = problem.into_response("r");
        assert_eq!(
            (response.status().as_u16(), &response.headers()["content-range"]),
            (416, &HeaderValue::from_static("bytes */17"))
        );
    }

    #[test]
    fn a_problem_says_when_to_retry() {
        let response = Problem::from(consensus::Error::NoLeader).into_response("r");
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()["retry-after"], "1");
        assert_eq!(response.headers()["content-type"], "application/problem+json");

        let full = Problem::from(Rejection::BacklogFull { limit: 200_000 });
        assert_eq!(
            (full.code.as_str(), full.detail.as_str()),
            ("backlog_full", "the backlog is full: its limit is 200000")
        );
        let response = full.into_response("r");
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()["retry-after"], "1");

        let own = Problem::from(Rejection::ClientFull { client: Some("0xa".into()) }).body("r");
        assert_eq!(
            (own.code, own.status),
            ("client_backlog_full", 429),
            "the limit of one client has a code of its own"
        );
        assert_eq!(own.detail, "client 0xa has its share of the backlog");

        let kept = Backlog { what: Limit::Jobs, amount: 200_001, limit: 200_000 };
        let lags = Problem::from(Rejection::SinkLags { sink: Sink::Kafka, kept }).body("r");
        assert_eq!((lags.code, lags.status), ("backlog_full", 429), "clients see the same code whatever the reason");
        assert_eq!(lags.detail, "no room for new jobs: 200001 of 200000 finished jobs are kept for kafka, which lags");
        assert!(lags.hint.contains("/kafka/status"), "the hint must say where to find the cause: {}", lags.hint);
    }
}
