//! Changes to jobs that have children. The leader passes a change on to them a moment later, and a client must not see
//! that moment.

use std::collections::BTreeSet;

use ciro_domain::jobs::dependencies::Verdict;
use ciro_domain::{JobId, JobState, State};

use crate::Api;

/// Waits until the leader has retried the descendants that failed with these jobs, so that nobody who waits for one gets
/// its old failure. Gives up on a child that is not retried in time: the backlog may be full.
pub(super) async fn await_retried(api: &Api, parents: Vec<JobId>) {
    let client = api.client();
    let is_settled = |state: &State, child| {
        let state_of = |parent| state.job(parent).map(|job| job.state).or_else(|| client.archived_state(parent));
        state
            .job(child)
            .is_none_or(|child| child.state != JobState::Failed || child.verdict(state_of) != Verdict::Retry)
    };
    let (mut generation, mut seen) = (parents, BTreeSet::new());
    while !generation.is_empty() {
        let mut children = BTreeSet::new();
        for parent in generation.drain(..) {
            client.read(|state| children.extend(state.children(parent)));
            tokio::task::coop::consume_budget().await;
        }
        for child in children {
            let settled = client.wait_until(|state| is_settled(state, child));
            if tokio::time::timeout(api.limits().write_deadline, settled).await.is_err() {
                return;
            }
            let has_failed = client.read(|state| state.job(child).is_none_or(|child| child.state == JobState::Failed));
            if !has_failed && seen.insert(child) {
                generation.push(child);
            }
        }
    }
}

/// The sorted `jobs` in an order in which each comes after its descendants. Cancelled in this order, none fails with its
/// parent before its own turn.
pub(super) fn children_first(state: &State, jobs: &[JobId]) -> Vec<JobId> {
    let (mut ordered, mut seen) = (Vec::with_capacity(jobs.len()), BTreeSet::new());
    for &root in jobs {
        if !seen.insert(root) {
            continue;
        }
        let mut path = vec![(root, state.children(root))];
        while let Some((job, children)) = path.last_mut() {
            match children.next() {
                Some(child) if seen.insert(child) => path.push((child, state.children(child))),
                Some(_) => {}
                None => {
                    ordered.extend(jobs.binary_search(job).is_ok().then_some(*job));
                    path.pop();
                }
            }
        }
    }
    ordered
}
