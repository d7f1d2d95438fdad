//! Reads the members of a batch, for `job wait`, `job result` and the options that name parents by a tag.
//!
//! Invariants
//!
//! * The members are those of one update, also if another one finishes while they are listed.
//! * A batch that is known to be unfinished, outdated or incomplete is an error, whose hint names the repair.
//! * If the cluster cannot know whether the batch is complete, there is a warning.

use std::collections::BTreeSet;

use ciro_bodies::batches::{self, ListBody};
use ciro_bodies::job::{JobBody, JobList};
use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::batches::{Entry, digest_of};
use serde_json::{Value, json};

use super::job_list::{self, Fields};
use crate::connection::client::{Client, fresh};
use crate::connection::typed::Job;
use crate::error::{Failure, Kind, printable};
use crate::money::coverage;
use crate::terminal::output::say;

/// Names that one message lists.
const NAMED_MAX: usize = 20;

/// The lists of a tag: one for each client that has updated it.
pub(crate) struct Lists {
    all: Vec<ListBody>,
}

pub(crate) struct Batch {
    tag: String,
    /// In the order of their submission.
    pub members: Vec<Job>,
    /// The jobs that have left it.
    pub former: Vec<Job>,
    lists: Lists,
}

impl Lists {
    pub async fn of(client: &Client, tag: &str) -> Result<Self, Failure> {
        let lists: batches::Lists = client.read_whole(&fresh("/batches").query("tag", tag)).await?;
        Ok(Self { all: lists.batches })
    }

    /// Fails if members may only be out of reach, so that an update does not pay for them again.
    pub async fn ensure_no_lost_segment(&self, client: &Client) -> Result<(), Failure> {
        let Some(list) = self.all.iter().find(|list| list.is_own && list.missing > 0) else { return Ok(()) };
        if !coverage::fetch(client).await?.has_lost_segment {
            return Ok(());
        }
        let what = format!(
            "{} of the batch may be in a segment of the archive that no reachable node has",
            counted(list.missing, "job")
        );
        Err(Failure::new(Kind::Refused, what)
            .hint("ask the operator to repair it. If it is lost for good, use a new --tag"))
    }

    /// The revision of the caller's list, or 0.
    pub fn revision(&self) -> u64 {
        self.all.iter().find(|list| list.is_own).map_or(0, |list| list.revision)
    }

    fn revisions(&self) -> Vec<u64> {
        self.all.iter().map(|list| list.revision).collect()
    }
}

/// The name of a member's output.
pub(crate) fn name_of(job: &Job) -> Option<&str> {
    chosen_name(job).or(job.name.as_deref()).filter(|name| !name.is_empty())
}

/// Only if an update has chosen the job.
fn chosen_name(job: &Job) -> Option<&str> {
    job.in_batch.as_ref()?.name.as_deref()
}

fn why_outdated(job: &JobBody) -> Option<&str> {
    job.in_batch.as_ref()?.outdated.as_deref()
}

/// For a parent that is named by itself. That may be meant, so it is no error.
pub(crate) async fn warn_if_stale(client: &Client, id: &str) {
    let Ok(job) = client.job(id).await else { return };
    let Some(tag) = job.tags.first() else { return };
    let Ok(list) = client.read::<JobList>(&fresh("/jobs").query("tag", tag).query("id", id)).await else { return };
    let Some(member) = list.jobs.first() else { return };
    let outdated = why_outdated(member).map(|why| format!("is outdated, because {}", printable(why)));
    if let Some(what) = outdated.or((member.replaced == Some(true)).then(|| "has left its batch".to_owned())) {
        say(&format!("warning: the parent {id} {what}. For a current one, first update the batch {tag:?}"));
    }
}

/// The first of these names, for a message.
pub(crate) fn first_names(names: &[impl AsRef<str>], count: usize) -> String {
    let shown: Vec<String> = names.iter().take(NAMED_MAX).map(|name| printable(name.as_ref())).collect();
    let more = if count > shown.len() { format!(" and {} more", count - shown.len()) } else { String::new() };
    shown.join(", ") + &more
}

impl Batch {
    /// The lists are read last, so they know of each member that was removed meanwhile.
    pub async fn read(client: &Client, tag: &str, fields: Fields) -> Result<Self, Failure> {
        let mut before = Lists::of(client, tag).await?;
        loop {
            let jobs = job_list::filtered(client, ("tag", tag), ("state", "all"), fields).await?;
            let lists = Lists::of(client, tag).await?;
            if lists.revisions() == before.revisions() {
                let (former, members) = jobs.into_iter().partition(|job| job.replaced == Some(true));
                return Ok(Self { tag: tag.to_owned(), members, former, lists });
            }
            before = lists;
        }
    }

    /// Whether the tag names no batch at all.
    pub fn is_unknown(&self) -> bool {
        self.members.is_empty() && self.lists.all.is_empty()
    }

    /// Makes all the checks below.
    pub async fn whole(self, client: &Client) -> Result<Self, Failure> {
        self.lists.ensure_no_lost_segment(client).await?;
        self.ensure_current()?;
        self.ensure_complete()?;
        self.warn(client).await;
        Ok(self)
    }

    /// Fails if an update has not finished, or a member is outdated.
    pub fn ensure_current(&self) -> Result<(), Failure> {
        if let Some(list) = self.lists.all.iter().find(|list| list.is_unfinished) {
            let what = "is unfinished: an update still runs, or has ended early";
            return Err(self.failure(list, what, "wait for that update, or repeat it"));
        }
        // A job may also have a wider tag, such as that of a project, which no update is meant for.
        let is_own = |job: &Job| job.tags.first() == Some(&self.tag) || chosen_name(job).is_some();
        let Some(sentence) = self.outdated(is_own) else { return Ok(()) };
        let hint = format!("update each outdated stage in its order, and last this one: {}", self.update_command());
        Err(Failure::new(Kind::Refused, sentence).hint(hint))
    }

    /// `None` if none of the members that count is outdated.
    fn outdated(&self, counts: impl Fn(&Job) -> bool) -> Option<String> {
        let members = self.members.iter().filter(|job| counts(job));
        let reasons: Vec<&str> = members.filter_map(|job| why_outdated(job)).collect();
        let (jobs, why) = (counted(reasons.len(), "job"), printable(reasons.first()?));
        Some(format!("the batch {:?} has {jobs} with outdated inputs, because {why}", self.tag))
    }

    /// Fails if retention has removed a member.
    pub fn ensure_complete(&self) -> Result<(), Failure> {
        if let Some(list) = self.lists.all.iter().find(|list| list.missing > 0) {
            let names = first_names(&list.missing_names, list.missing);
            let names = if list.missing_names.is_empty() { String::new() } else { format!(": {names}") };
            let what =
                format!("is incomplete: retention has removed {} of {}", list.missing, counted(list.members, "job"));
            return Err(self.failure(list, &(what + &names), "to run only those again, repeat"));
        }
        match self.members.is_empty() {
            true => Err(Failure::new(Kind::Refused, format!("no job has the tag {:?}", self.tag))),
            false => Ok(()),
        }
    }

    /// Says what may be wrong with a batch that has passed the checks.
    pub async fn warn(&self, client: &Client) {
        self.outdated(|_| true).inspect(|sentence| say(&format!("warning: {sentence}")));
        // The cluster knows only the members that an update has chosen, and none that have joined after it.
        let are_chosen = self.members.iter().all(|job| chosen_name(job).is_some());
        let may_lack = |before: &String| !are_chosen || self.lists.all.iter().any(|list| list.updated_at < *before);
        if let Some(before) = coverage::fetch(client).await.ok().and_then(|it| it.on_nodes_since).filter(may_lack) {
            say(&format!(
                "warning: jobs that ended before {before} may have been removed, and are then missing from the batch \
                 {:?}. The cluster knows only the members that `job submit --update` has chosen",
                self.tag
            ));
        }
    }

    fn failure(&self, list: &ListBody, what: &str, repair: &str) -> Failure {
        let client = list.client.as_deref().filter(|_| !list.is_own);
        let whose = client.map(|client| format!(" of the client {}", printable(client))).unwrap_or_default();
        let failure = Failure::new(Kind::Refused, format!("the batch {:?}{whose} {what}", self.tag));
        failure.hint(format!("{repair}: {}", self.update_command()))
    }

    fn update_command(&self) -> String {
        format!("`job submit --update --tag {:?}`, with the batch's inputs and options", self.tag)
    }

    /// The names that only former members had, or that members had before an update.
    pub fn former_names(&self) -> BTreeSet<&str> {
        let listed = self.lists.all.iter().flat_map(|list| &list.former_names).map(String::as_str);
        let of_jobs = self.former.iter().chain(&self.members).filter_map(|job| job.name.as_deref());
        let current: BTreeSet<&str> = self.members.iter().filter_map(name_of).collect();
        listed.chain(of_jobs).filter(|name| !current.contains(name)).collect()
    }

    /// The `stages` of a job that is made from this batch: those of its members, and the batch itself.
    pub fn stages(&self) -> Vec<Value> {
        let revision = self.lists.revision();
        let entry =
            |job: &Job| Some(Entry { job: job.id.parse().ok()?, name: name_of(job).unwrap_or_default().into() });
        let mut entries: Vec<Entry> = self.members.iter().filter_map(entry).collect();
        entries.sort_unstable();
        let places = self.members.iter().flat_map(|job| &job.in_batch).filter(|place| place.outdated.is_none());
        let earlier = places.flat_map(|place| &place.stages).flatten().map(|stage| json!(stage));
        earlier.chain([json!({"tag": self.tag, "revision": revision, "members": digest_of(&entries)})]).collect()
    }
}
