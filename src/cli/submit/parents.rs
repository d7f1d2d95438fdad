//! The options of a job that waits for others.

use ciro_domain::JobId;
use ciro_domain::files::is_attachment_name;
use serde_json::{Map, Value, json};

use crate::error::Failure;

#[derive(Debug, Default, clap::Args)]
#[group(id = "parents")]
pub struct Args {
    /// Jobs that must complete first, by their whole ids, separated by commas or white space
    #[arg(long, value_name = "JOBS", value_parser = ids)]
    after: Vec<Ids>,
    /// The output of a job, which the command finds under NAME; this job waits for that one
    #[arg(long, value_name = "NAME=JOB", value_parser = named_id)]
    output_of: Vec<(String, String)>,
    /// The outputs of several jobs, which the command finds as NAME/0000, NAME/0001 and so on
    #[arg(long, value_name = "NAME=JOBS", value_parser = named_ids)]
    outputs_of: Vec<(String, Ids)>,
}

#[derive(Clone, Debug)]
struct Ids(Vec<String>);

fn ids(text: &str) -> Result<Ids, String> {
    let ids: Vec<&str> = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|id| !id.is_empty()).collect();
    match ids.iter().find(|id| id.parse::<JobId>().is_err()) {
        Some(wrong) => Err(format!("{wrong} is not the whole id of a job")),
        None if ids.is_empty() => Err("no job is named".to_owned()),
        None => Ok(Ids(ids.into_iter().map(str::to_owned).collect())),
    }
}

fn named_ids(text: &str) -> Result<(String, Ids), String> {
    let named = text.rsplit_once('=').filter(|(name, _)| is_attachment_name(name));
    let (name, jobs) = named.ok_or("expected a name without a slash, and then =")?;
    Ok((name.to_owned(), ids(jobs)?))
}

fn named_id(text: &str) -> Result<(String, String), String> {
    let (name, Ids(jobs)) = named_ids(text)?;
    let [job] = <[String; 1]>::try_from(jobs).map_err(|_| "expected one job; --outputs-of takes several")?;
    Ok((name, job))
}

impl Args {
    pub fn is_given(&self) -> bool {
        !(self.after.is_empty() && self.output_of.is_empty() && self.outputs_of.is_empty())
    }

    pub fn add_to(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        for job in self.after.iter().flat_map(|Ids(jobs)| jobs) {
            super::append(spec, "after", json!(job))?;
        }
        let files = self.output_of.iter().map(|(name, job)| json!({"name": name, "output_of": job}));
        let directories = self.outputs_of.iter().map(|(name, Ids(jobs))| json!({"name": name, "outputs_of": jobs}));
        files.chain(directories).try_for_each(|file| super::append(spec, "files", file))
    }
}
