//! The pipes into jobs that are open on this node, and their limits.

use std::sync::Arc;

use ciro_domain::JobId;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::ssh::PIPES_PER_JOB_MAX;
use parking_lot::Mutex;

use crate::problem::{Code, Problem};

/// Callers without a token cannot be told apart, so only the other two limits hold for them.
const PER_CLIENT_MAX: usize = 64;

/// Each pipe can hold about 1.5 MiB.
const PER_NODE_MAX: usize = 512;

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct OpenPipes(Arc<Mutex<Vec<(JobId, Source)>>>);

/// One pipe's place, until it is dropped.
pub(crate) struct Place {
    pipes: OpenPipes,
    job: JobId,
}

impl OpenPipes {
    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn take(&self, job: JobId, source: Source) -> Result<Place, Problem> {
        let mut open = self.0.lock();
        let of_job = open.iter().filter(|(other, _)| *other == job).count();
        let of_client =
            open.iter().filter(|(_, other)| matches!(source, Source::Client(_)) && *other == source).count();
        let limits = [
            ("this job", of_job, PIPES_PER_JOB_MAX),
            ("on this node, this client", of_client, PER_CLIENT_MAX),
            ("this node", open.len(), PER_NODE_MAX),
        ];
        if let Some((whose, _, most)) = limits.into_iter().find(|(_, count, most)| count >= most) {
            return Err(Problem::new(
                Code::TooManyPipes,
                format!("{whose} has {most} connections, which is the limit"),
            ));
        }
        open.push((job, source));
        Ok(Place { pipes: self.clone(), job })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.pipes.0.lock();
        if let Some(position) = open.iter().position(|(job, _)| *job == self.job) {
            open.swap_remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::access::ClientId;

    use super::*;

    #[test]
    fn a_job_a_client_and_a_node_each_have_their_limit() {
        let pipes = OpenPipes::default();
        let mut places = Vec::new();
        let mut fill = |jobs: std::ops::Range<u8>, source| {
            let wanted = jobs.cycle().map(|job| pipes.take(JobId([job; 16]), source));
            let refusal = wanted.filter_map(|taken| taken.map(|place| places.push(place)).err()).next().unwrap();
            (pipes.count(), refusal.detail)
        };
        let alice = Source::Client(ClientId::of("alice"));
        assert_eq!(fill(0..1, alice), (16, "this job has 16 connections, which is the limit".into()));
        assert_eq!(fill(1..9, alice), (64, "on this node, this client has 64 connections, which is the limit".into()));
        assert_eq!(fill(9..99, Source::Api), (512, "this node has 512 connections, which is the limit".into()));
        drop(places);
        assert_eq!(pipes.count(), 0);
    }
}
