//! Finds out whether the large output of a completed job still exists. The job itself tells only whether the cluster
//! lists it as stored.

use crate::connection::client::{Call, Client, job_path};
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::terminal::output::say;

pub(crate) const REPAIR: &str = "For a batch, repeat its submission with --update. Otherwise submit the job again";

/// # Errors
///
/// A node or a worker that may have the output cannot be reached.
pub(crate) async fn exists(client: &Client, id: &str) -> Result<bool, Failure> {
    let call = Call::probe(format!("{}/output", job_path(id)));
    match client.call(&call.final_on("output_unreachable").final_on("output_damaged")).await {
        Err(gone) if ["output_gone", "file_lost", "output_damaged"].iter().any(|code| gone.has_code(code)) => Ok(false),
        answer => answer.map(|_| true),
    }
}

/// For a command that does not fetch the outputs. It asks only for the first one that is not stored.
pub(crate) async fn warn_of_unstored(client: &Client, jobs: &[Job]) {
    let unstored: Vec<&Job> = jobs.iter().filter(|job| job.output_stored == Some(false)).collect();
    let Some(id) = unstored.first().map(|job| job.id()) else { return };
    let others = if unstored.len() > 1 { format!(" and of {} more", unstored.len() - 1) } else { String::new() };
    let fate = match exists(client, &id).await {
        Ok(true) => "Its worker still has it, so fetch it soon".to_owned(),
        Ok(false) => format!("It is gone. {REPAIR}"),
        Err(_) => "Its worker may have it, but cannot be reached".to_owned(),
    };
    say(&format!("warning: the cluster does not store the output of job {id}{others}. {fate}"));
}
