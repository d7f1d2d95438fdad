//! Idempotency keys of jobs that left memory, so that a late retry does not create a second job.
//!
//! A job with an idempotency key may be submitted again long after it was archived or removed. So its id, the
//! fingerprint of its body and the number of its segment (0: none) are kept after the job, up to a limit. Jobs
//! without a key cannot be submitted again, so nothing is kept of them.

use crate::basics::cow_map::Map;
use crate::basics::ids::{Digest, JobId};

/// A job, the fingerprint of its body, and the number of its segment.
pub(crate) type Key = (JobId, Digest, u32);

#[derive(Clone, Debug, Default)]
pub(crate) struct IdempotencyKeys {
    /// In the order in which the jobs left memory.
    by_age: Map<u64, Key>,
    ages: Map<JobId, u64>,
    next: u64,
}

impl IdempotencyKeys {
    /// `None` if two entries are of the same job.
    pub fn from_parts(by_age: Map<u64, Key>) -> Option<Self> {
        let mut idempotency_keys = Self { by_age: Map::default(), ages: Map::default(), next: 0 };
        for (age, (id, _, _)) in by_age.iter() {
            if idempotency_keys.ages.insert(*id, *age).is_some() {
                return None;
            }
            idempotency_keys.next = age.checked_add(1)?;
        }
        idempotency_keys.by_age = by_age;
        Some(idempotency_keys)
    }

    pub fn len(&self) -> usize {
        self.by_age.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&u64, &Key)> {
        self.by_age.iter()
    }

    /// The fingerprint of the job's body, and the number of its segment.
    pub fn get(&self, id: JobId) -> Option<(Digest, u64)> {
        let age = self.ages.get(&id)?;
        self.by_age.get(age).map(|(_, fingerprint, segment)| (*fingerprint, u64::from(*segment)))
    }

    /// Adds a job's key, and drops the oldest keys beyond `most`.
    pub fn add(&mut self, id: JobId, fingerprint: Digest, segment: u64, most: usize) {
        if !id.is_from_key() {
            return;
        }
        self.by_age.insert(self.next, (id, fingerprint, u32::try_from(segment).unwrap_or(0)));
        self.ages.insert(id, self.next);
        self.next = self.next.saturating_add(1);
        while self.by_age.len() > most {
            let Some((&age, &(id, _, _))) = self.by_age.first() else { return };
            self.by_age.remove(&age);
            self.ages.remove(&id);
        }
    }
}
