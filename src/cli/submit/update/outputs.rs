//! The large outputs of an update's earlier jobs. The update uses them, so their time in the store starts again.

use std::cell::RefCell;

use ciro_bodies::job::JobBody;
use ciro_bodies::job_result::OutputRef;

use crate::connection::client::{Call, Client, job_path};
use crate::connection::typed::Job;
use crate::error::printable;
use crate::error::{Failure, Kind};
use crate::jobs::batch::{first_names, name_of};
use crate::jobs::{download, large_outputs};
use crate::terminal::output::say;

pub(super) struct Outputs<'a> {
    client: &'a Client,
    /// The names of the jobs whose outputs exist, but could not be renewed.
    unrenewed: RefCell<Vec<String>>,
}

impl<'a> Outputs<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self { client, unrenewed: RefCell::default() }
    }

    /// Renews the output of a job. False if it is gone.
    ///
    /// # Errors
    ///
    /// Also if the cluster cannot tell now whether the output exists.
    pub async fn keep(&self, job: &Job) -> Result<bool, Failure> {
        let Some(is_stored) = job.output_stored else { return Ok(true) };
        let id = job.id();
        let name = name_of(job).unwrap_or(&id);
        let kept = async {
            let Some(output) = download::read_result(self.client, &id).await?.body.output_ref else { return Ok(true) };
            if is_stored && self.renew(&output).await? {
                return Ok(true);
            }
            let exists = large_outputs::exists(self.client, &id).await.map_err(|why| in_doubt(name, &output, why))?;
            self.unrenewed.borrow_mut().extend(exists.then(|| name.to_owned()));
            Ok::<_, Failure>(exists)
        };
        match kept.await {
            // Retention has removed the job since it was listed.
            Err(removed) if removed.has_code("unknown_job") => Ok(false),
            kept => kept,
        }
    }

    /// The question before an upload renews a file that the cluster has safely. Only the bytes of another need room.
    async fn renew(&self, output: &OutputRef) -> Result<bool, Failure> {
        let call = Call::post(format!("/files/{}/upload", output.sha256)).query("size", output.size);
        match self.client.call(&call.idempotent().final_on("files_full")).await {
            Err(refused) if refused.has_code("files_full") || refused.has_code("file_too_large") => Ok(false),
            answer => Ok(answer?.body["stored"] == true),
        }
    }

    pub fn warn(&self) {
        let names = self.unrenewed.borrow();
        if !names.is_empty() {
            say(&format!(
                "warning: these outputs are not renewed, because the cluster lacks its copies. Fetch them soon: {}",
                first_names(&names, names.len())
            ));
        }
    }
}

fn in_doubt(name: &str, output: &OutputRef, why: Failure) -> Failure {
    if why.kind != Kind::Unreachable {
        return why;
    }
    let message =
        format!("nothing runs, because the output of {} may still exist: {}", first_names(&[name], 1), why.message);
    Failure::new(why.kind, message).hint(format!(
        "repeat the update when that machine is back. To give up the output instead, run `file remove {}` first",
        printable(&output.sha256)
    ))
}

/// The digest of a job's output, if it has completed and that is large.
pub(super) async fn large_digest(client: &Client, id: &str) -> Result<Option<String>, Failure> {
    match download::read_result(client, id).await {
        Err(none) if ["not_finished", "no_result", "unknown_job"].iter().any(|code| none.has_code(code)) => Ok(None),
        result => Ok(result?.body.output_ref.map(|output| output.sha256)),
    }
}

/// Whether both jobs are still known, and had the same bytes as their input.
pub(super) async fn had_same_input(client: &Client, ids: [&str; 2]) -> Result<bool, Failure> {
    let mut digests = vec![];
    for id in ids {
        match client.read::<JobBody>(&Call::get(job_path(id))).await {
            Err(removed) if removed.has_code("unknown_job") => return Ok(false),
            job => digests.push(job?.body.input.sha256),
        }
    }
    Ok(!digests[0].is_empty() && digests[0] == digests[1])
}
