//! The attempts that this worker has won: their slots, their leases, and what their failures say about the machine.

pub(crate) mod attempt;
pub(crate) mod failure_pause;
pub(crate) mod outage_time;
pub(crate) mod own_faults;
pub(crate) mod running_attempts;
pub(crate) mod slots;
