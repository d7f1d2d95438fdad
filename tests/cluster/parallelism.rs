//! Limits how many tests run at the same time: three, because a test mostly waits.

use tokio::sync::{Semaphore, SemaphorePermit};

const SLOTS: u32 = 3;

static FREE: Semaphore = Semaphore::const_new(SLOTS as usize);

/// Modules and tests that run alone, because they cause constant load, check short time limits, or stop a broker that
/// tests share.
const ALONE: &[&str] = &[
    "access::streams_waits_and_downloads_end_within_a_second_of_their_token",
    "backup",
    "chain_crash",
    "chain_leader_kills",
    "handover",
    "job_history::a_hundred_thousand_ends_are_written_once",
    "kafka_crash",
    "kafka_fenced",
    "kafka_outage",
    "kafka_leader_kills",
    "members",
    "paused",
    "reads",
    "known_bugs::a_node_with_one_way_links_disturbs_no_other",
    "slow_disks",
    "node_kills",
    "upgrade",
    "workers::a_cancelled_job_is_stopped_on_its_worker",
    "workers::a_job_is_reassigned_when_worker_and_leader_die_together",
    "workers::the_job_of_a_killed_worker_is_reassigned_within_five_seconds",
];

/// Waits until this test may run.
pub async fn enter() -> SemaphorePermit<'static> {
    FREE.acquire_many(if alone() { SLOTS } else { 1 }).await.expect("the semaphore is never closed")
}

/// The test runner names each thread after its test: `module::test`.
fn alone() -> bool {
    let thread = std::thread::current();
    let listed = |name: &str| ALONE.contains(&name) || name.split("::").next().is_some_and(|it| ALONE.contains(&it));
    thread.name().is_none_or(listed)
}
