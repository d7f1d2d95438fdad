//! Connections into jobs by SSH. They change nothing but the audit.

use super::Applier;
use crate::access::Identity;
use crate::basics::ids::JobId;
use crate::command::{Applied, Reply};
use crate::jobs::ssh::{AUDIT_ACTION, AUDITED_MAX, AUDITED_PER_CALLER_MAX};

impl Applier<'_> {
    pub(super) fn enter(&self, job: JobId) -> Reply {
        self.job(job).map(|_| Applied::Unchanged)
    }

    /// Drops the oldest connection of a caller who has too many in the audit, or else the oldest of all if they are too
    /// many. So a flood of connections leaves the entries of operators and of other callers.
    pub(super) fn limit_audited_connections(&mut self, caller: Identity) {
        let access = &mut self.state.access;
        let connections = || access.audit_before(None).filter(|entry| &*entry.action == AUDIT_ACTION);
        let own = connections().filter(|entry| entry.caller.identity == caller).nth(AUDITED_PER_CALLER_MAX);
        if let Some(number) = own.or_else(|| connections().nth(AUDITED_MAX)).map(|entry| entry.number) {
            access.audit.remove(&number);
        }
    }
}
