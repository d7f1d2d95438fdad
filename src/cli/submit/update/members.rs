//! The client's jobs with the tag of an update, and the requests that change which of them are members.

use std::collections::BTreeSet;

use ciro_bodies::access::Me;
use ciro_domain::basics::plural::counted_as;
use serde_json::{Value, json};

use crate::connection::client::{Call, Client};
use crate::connection::typed::Job;
use crate::error::{Failure, Kind};
use crate::jobs::batch::Lists;
use crate::jobs::job_list::{Fields, filtered};
use crate::terminal::output::say;

/// Jobs that one request cancels.
const JOBS_MAX: usize = 1_000;

pub(super) struct Members<'a> {
    client: &'a Client,
    pub tag: &'a str,
    /// The name of the client.
    pub own: Option<String>,
    /// Of the client's list; 0 before its first update.
    pub revision: u64,
    /// The present members, and the former ones that can return; the oldest first.
    pub jobs: Vec<Job>,
}

impl<'a> Members<'a> {
    /// The revision is read first, so the jobs include all that the update before has submitted.
    pub async fn read(client: &'a Client, tag: &'a str, fields: Fields) -> Result<Self, Failure> {
        let lists = Lists::of(client, tag).await?;
        lists.ensure_no_lost_segment(client).await?;
        let revision = lists.revision();
        let own = client.read::<Me>(&Call::get("/access/me")).await?.body.client;
        let members = Self { client, tag, own, revision, jobs: vec![] };
        let jobs = members.own_jobs("all", fields).await?;
        Ok(Self { jobs, ..members })
    }

    async fn own_jobs(&self, state: &str, fields: Fields) -> Result<Vec<Job>, Failure> {
        let mut jobs = filtered(self.client, ("tag", self.tag), ("state", state), fields).await?;
        jobs.retain(|job| job.client == self.own);
        if let Some(job) = jobs.iter().find(|job| job.source.is_empty() || job.input.sha256.is_empty()) {
            let message =
                format!("nothing runs, because the node does not tell the input or source of job {}", job.id());
            return Err(Failure::new(Kind::Failed, message));
        }
        jobs.retain(|job| job.source == "api");
        Ok(jobs)
    }

    /// Tells readers that jobs with these names are about to be submitted.
    pub async fn open(&self, names: impl Iterator<Item = &str>) -> Result<(), Failure> {
        let lengths: Vec<usize> = names.map(str::len).collect();
        self.post("/batches/open", json!({"members": lengths.len(), "name_bytes": lengths.iter().sum::<usize>()})).await
    }

    /// `chosen` has the id and the name of each member.
    pub async fn set(&self, chosen: &[(String, String)], stages: Option<&Value>) -> Result<(), Failure> {
        let names: BTreeSet<&str> = chosen.iter().map(|(_, name)| &**name).collect();
        let former: BTreeSet<&str> = self.jobs.iter().filter_map(|job| job.name.as_deref()).collect();
        let body = json!({
            "members": Vec::from_iter(chosen.iter().map(|(id, name)| json!({"id": id, "name": name}))),
            "former_names": Vec::from_iter(former.difference(&names)),
            "stages": stages.unwrap_or(&json!([])),
        });
        self.post("/batches/members", body).await?;
        self.cancel_former(names.contains("")).await
    }

    /// A job without a name was not submitted for a file, so an update of files lets it run.
    async fn cancel_former(&self, takes_unnamed: bool) -> Result<(), Failure> {
        let (mut cancelled, mut running) = (vec![], vec![]);
        for job in self.own_jobs("active", Fields::Used).await?.iter().filter(|job| job.replaced == Some(true)) {
            let is_needless = (takes_unnamed || job.name.is_some()) && !self.is_in_other_batch(job).await?;
            if is_needless { &mut cancelled } else { &mut running }.push(job.id());
        }
        if !running.is_empty() {
            say(&format!(
                "warning: {} on, with another tag or without a name. `job cancel` takes the ids: {}",
                counted_as(running.len(), "former member runs", "former members run"),
                crate::jobs::batch::first_names(&running, running.len())
            ));
        }
        for ids in cancelled.chunks(JOBS_MAX) {
            self.client.call(&Call::post("/jobs/cancel").body(json!({"ids": ids})).idempotent()).await?;
        }
        Ok(())
    }

    async fn is_in_other_batch(&self, job: &Job) -> Result<bool, Failure> {
        Ok(job.tags.len() > 1 && self.client.job(&job.id).await?.replaced != Some(true))
    }

    async fn post(&self, path: &str, body: Value) -> Result<(), Failure> {
        self.client.call(&Call::post(path).query("tag", self.tag).body(body).idempotent()).await.map(drop)
    }
}
