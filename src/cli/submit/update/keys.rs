//! The idempotency keys of an update's jobs. Equal updates that run at once get the same jobs.
//!
//! A key follows from the client, the tag, the revision of its list, the input's name and a counter. Without the client,
//! a node would answer with the jobs of an update that had no token. An unfinished update may have
//! used a key for other work, or for a job that has failed since. Then the counter is raised.

use std::collections::BTreeSet;

use ciro_domain::Digest;

use super::members::Members;
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::submit::sender::{Item, Sender};

pub(super) struct Keys<'a> {
    sender: &'a Sender<'a>,
    /// The text that all keys of the update have in common.
    base: String,
    /// The jobs that the update has seen. Each is either used already, or does not fit.
    seen: BTreeSet<&'a str>,
}

impl<'a> Keys<'a> {
    pub fn new(members: &'a Members<'a>, sender: &'a Sender<'a>) -> Self {
        let seen = members.jobs.iter().map(|job| job.id.as_str()).collect();
        let client = members.own.as_deref().unwrap_or_default();
        Self { sender, base: format!("update{client}\n{}\n{}", members.tag, members.revision), seen }
    }

    pub async fn send(&self, item: &Item) -> Result<Job, Failure> {
        let (name, mut counter) = (item.label.as_deref().unwrap_or_default(), 0_u64);
        loop {
            let digest = Digest::of(format!("{}\n{counter}\n{name}", self.base).as_bytes());
            let item = Item { key: hex::encode(&digest.0[..16]), ..item.clone() };
            let job = match self.sender.send(&item).await {
                Err(conflict) if conflict.has_code("idempotency_conflict") => self.sender.equal_job(&item).await?,
                Err(removed) if removed.has_code("job_forgotten") => None,
                sent => Some(sent?),
            };
            if let Some(job) = job.filter(|job| !self.seen.contains(job.id.as_str())) {
                return Ok(job);
            }
            counter += 1;
        }
    }
}
