//! Jobs that their clients may enter by SSH.
//!
//! Both sides must agree: the job by its field `ssh`, because whoever enters can read its secrets, and the worker's
//! owner for the job's type. The bytes of a connection never enter the log.

use serde::{Deserialize, Serialize};

use crate::JobSpec;
use crate::workers::worker::Capabilities;

/// Connections into one job at the same time.
pub const PIPES_PER_JOB_MAX: usize = 16;

/// The action of a connection in the audit.
pub const AUDIT_ACTION: &str = "job_ssh";

/// Connections that the audit keeps: of all callers, and of one.
pub const AUDITED_MAX: usize = 10_000;
pub const AUDITED_PER_CALLER_MAX: usize = 1_000;

/// The feature of workers whose owners allow SSH into jobs of this type.
pub fn feature_of(kind: &str) -> String {
    format!("ssh:{kind}")
}

named_enum! {
    /// The value of a job's field `ssh`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Ssh {
        /// The job runs on any worker, and can be entered if that one allows it.
        Allowed = "allowed",
        /// The job runs only on a worker that allows it.
        Required = "required",
    }
}

impl JobSpec {
    pub fn requires_ssh(&self) -> bool {
        self.ssh() == Some(Ssh::Required)
    }

    /// Whether the client pays for the time of a shell, and a shell can change no result that is compared with another
    /// one, and no process of another job.
    pub fn may_permit_ssh(&self) -> bool {
        self.is_metered() && self.redundancy == 1 && self.check().is_none() && self.keep_warm_secs().is_none()
    }
}

impl Capabilities {
    pub fn allows_ssh(&self, kind: &str) -> bool {
        self.has_feature(&feature_of(kind))
    }
}
