//! Jobs whose process a worker may keep for the next job that differs only in its input.
//!
//! Each such job is auctioned, limited, signed and billed by itself. A worker that keeps no processes runs it once.
//!
//! Invariant: jobs of two clients never have the same [digest](Warm::digest).

use crate::access::Access;
use crate::basics::encoding::encode;
use crate::jobs::attempt::Attempt;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::Source;
use crate::{Digest, Job, JobSpec, Timestamp};

/// The longest idle time that a job can ask for.
pub const SECS_MAX: u32 = 3_600;

/// A job's request to keep its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Warm {
    /// Jobs with the same digest may share a process, if their secrets have the same values too.
    pub digest: Digest,
    pub idle_secs: u32,
}

impl JobSpec {
    /// Whether nothing in the job needs a process of its own.
    pub fn may_share_a_process(&self) -> bool {
        let is_compared = self.redundancy > 1 || self.check().is_some();
        !is_compared && !self.saves() && self.model().is_none() && self.outputs_of().is_empty()
    }
}

impl Job {
    /// `None` also for a job without a token in a cluster that has tokens, because its client is unknown.
    pub fn warm(&self, access: &Access, now: Timestamp) -> Option<Warm> {
        let idle_secs = self.spec.keep_warm_secs()?;
        let has_tokens = access.tokens().next().is_some() || access.is_required(now);
        let is_known = matches!(self.source, Source::Client(_)) || !has_tokens;
        is_known.then_some(Warm { digest: self.process_digest()?, idle_secs })
    }

    /// Whether the log must know when this attempt has begun. Bills by time count from then. And only an attempt that
    /// has begun is kept while its worker is offline, which matters to a job that has asked for that or has no other
    /// attempt.
    pub fn depends_on_start(&self, attempt: &Attempt) -> bool {
        let is_billed_by_time = self.spec.is_metered() || self.hourly_part(attempt).is_some();
        let is_last_attempt = self.failures.saturating_add(1) >= self.failures_max();
        is_billed_by_time || is_last_attempt || self.spec.disconnect_grace_secs().is_some()
    }

    /// The digest of all that reaches the job's process at its start.
    pub fn process_digest(&self) -> Option<Digest> {
        let options: Vec<_> = self.spec.extensions.iter().filter(|extension| reaches_process(extension)).collect();
        let needs_gpu = self.spec.requirements.min_gpu_memory_mb > 0;
        let mut bytes = Vec::new();
        encode((self.source, &self.spec.kind, needs_gpu, options), &mut bytes).ok()?;
        Some(Digest::of(&bytes))
    }
}

/// A new option counts, unless it is listed here.
fn reaches_process(extension: &JobExtension) -> bool {
    use JobExtension::{After, AllowsFailedParents, KeepWarmSecs, MaxPriceFactor, Metered};
    let is_of_market =
        matches!(extension, After(_) | AllowsFailedParents | KeepWarmSecs(_) | MaxPriceFactor(_) | Metered);
    extension.is_in_fingerprint() && !is_of_market
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::ClientId;
    use crate::files::{Attachment, FileRef};
    use crate::testing::fixtures;
    use crate::{JobId, Price};

    fn digest_after(change: impl FnOnce(&mut Job)) -> Digest {
        let state = fixtures::first_state(1.into(), 1, [JobId([1; 16])], vec![]);
        let mut job = Job::clone(state.job(JobId([1; 16])).unwrap());
        job.spec.set_extension(JobExtension::KeepWarmSecs(60));
        change(&mut job);
        job.warm(state.access(), state.now()).unwrap().digest
    }

    #[test]
    fn jobs_share_a_process_if_only_their_input_labels_price_and_timeout_differ() {
        let other = digest_after(|job| {
            job.spec.input.sha256 = Digest([9; 32]);
            (job.spec.tags, job.spec.max_price, job.spec.timeout_secs) = (vec!["a".into()], Some(Price(9)), 9);
            job.spec.set_extension(JobExtension::Name("other".into()));
        });
        assert_eq!(other, digest_after(|_| {}));
    }

    #[test]
    fn another_client_type_file_or_variable_gets_another_process() {
        let shared = |byte| {
            let file = FileRef { sha256: Digest([byte; 32]), size: 1 };
            JobExtension::Shared([Attachment { name: "a".into(), file, unpack: false }].into())
        };
        let digests = [
            digest_after(|_| {}),
            digest_after(|job| job.source = Source::Client(ClientId::of("alice"))),
            digest_after(|job| job.source = Source::Client(ClientId::of("bob"))),
            digest_after(|job| job.spec.kind = "other".into()),
            digest_after(|job| job.spec.set_extension(shared(1))),
            digest_after(|job| job.spec.set_extension(shared(2))),
            digest_after(|job| job.spec.set_extension(JobExtension::Env([("A".into(), "1".into())].into()))),
        ];
        assert_eq!(std::collections::BTreeSet::from(digests).len(), digests.len());
    }
}
