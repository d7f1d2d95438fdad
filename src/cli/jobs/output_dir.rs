//! `job result --output-dir`: saves the outputs of many jobs, each under the name of its job. An output that is a
//! directory is unpacked there.
//!
//! Invariants
//!
//! * Other clients may have chosen the names, so no name leads out of the directory.
//! * No two jobs get the same file. If jobs of a tag have one name, the newest completed one gets it, but never from
//!   another client's job.
//! * A file with other contents is replaced only on request: outputs are named as their inputs are.
//! * A file that has the output already is left alone, so a repeated command continues where it stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use ciro_bodies::job_result::ResultBody;
use ciro_domain::JobId;
use ciro_domain::JobState;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::batch::{self, Batch, name_of};
use super::download::Wanted;
use super::groups::{self, Selection};
use super::job_list::Fields;
use super::wait;
use crate::Remote;
use crate::connection::client::{Call, Client, job_path};
use crate::connection::typed::Job;
use crate::error::{Failure, Kind, cannot, printable};
use crate::terminal::output;
use crate::uploads::upload::Content;

/// Number of parallel downloads. A node serves 32 large ones at once, for all its clients.
const AT_ONCE: usize = 8;

/// Bytes of a name that leave room for a job's id and for the name of a temporary file.
const NAME_MAX: usize = 170;

#[derive(serde::Serialize)]
struct Saved {
    job_id: String,
    path: String,
    output_sha256: String,
}

pub async fn save_all(
    client: &Client,
    jobs: &Selection,
    directory: &Path,
    overwrite: bool,
    remote: &Remote,
) -> Result<(), Failure> {
    if let Some(tag) = jobs.tag() {
        return save_batch(client, tag, directory, overwrite, remote).await;
    }
    let jobs: Vec<Job> = match jobs.group() {
        Some(group) => groups::all_of(client, group, remote).await?,
        None => {
            let get = async |id: &String| client.job(id).await;
            stream::iter(&jobs.ids).map(get).buffered(AT_ONCE).try_collect().await?
        }
    };
    save_each(client, &jobs, file_names(&jobs, false), (directory, overwrite), remote).await
}

/// The outputs of an incomplete batch are saved before the command fails, since they are current.
async fn save_batch(
    client: &Client,
    tag: &str,
    directory: &Path,
    overwrite: bool,
    remote: &Remote,
) -> Result<(), Failure> {
    let batch = Batch::read(client, tag, Fields::Used).await?;
    batch.ensure_current()?;
    if batch.members.is_empty() {
        return batch.ensure_complete();
    }
    batch.warn(client).await;
    let names = file_names(&batch.members, true);
    warn_of_former_files(&batch, &names, directory);
    let saved = save_each(client, &batch.members, names, (directory, overwrite), remote).await;
    batch.ensure_complete().and(saved)
}

fn warn_of_former_files(batch: &Batch, current: &[Result<PathBuf, Failure>], directory: &Path) {
    let in_use: BTreeSet<&Path> = current.iter().flatten().flat_map(|path| path.ancestors()).collect();
    let is_left = |name: &String| !in_use.contains(Path::new(name)) && directory.join(name).symlink_metadata().is_ok();
    let names = batch.former_names().into_iter().filter(|name| is_safe(name)).map(str::to_owned);
    let left: Vec<String> = names.chain(files_with_ids(batch, directory)).filter(is_left).collect();
    if !left.is_empty() {
        let (directory, names) = (directory.display(), batch::first_names(&left, left.len()));
        output::say(&format!("warning: these files in {directory} belong to former members of the batch: {names}"));
    }
}

/// The files whose names end with the id of a job. It may have had any name of the batch when it was saved.
fn files_with_ids(batch: &Batch, directory: &Path) -> BTreeSet<String> {
    let ids: BTreeSet<&str> = batch.former.iter().chain(&batch.members).map(|job| job.id.as_str()).collect();
    let names = batch.former_names().into_iter().chain(batch.members.iter().filter_map(name_of));
    let parents = names.filter(|name| is_safe(name)).filter_map(|name| Path::new(name).parent());
    let parents: BTreeSet<&Path> = parents.chain([Path::new("")]).collect();
    let mut found = BTreeSet::new();
    for parent in parents {
        for entry in std::fs::read_dir(directory.join(parent)).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.rsplit('.').next().is_some_and(|id| ids.contains(id)) {
                found.insert(parent.join(name).to_string_lossy().into_owned());
            }
        }
    }
    found
}

async fn save_each(
    client: &Client,
    jobs: &[Job],
    names: Vec<Result<PathBuf, Failure>>,
    (directory, overwrite): (&Path, bool),
    remote: &Remote,
) -> Result<(), Failure> {
    let bar = output::progress(jobs.len() as u64, "saving");
    let save_one = async |(job, name): (&Job, Result<PathBuf, Failure>)| {
        save(client, job, directory.join(name?), overwrite).await.inspect(|_| bar.inc(1))
    };
    let saving = stream::iter(jobs.iter().zip(names)).map(save_one).buffered(AT_ONCE);
    let (saved, failures) = groups::split(saving.collect::<Vec<_>>().await);
    bar.finish_and_clear();
    if remote.json {
        output::json(&json!({ "outputs": saved }))?;
    } else {
        saved.iter().try_for_each(|saved| output::line(&printable(&saved.path)))?;
    }
    groups::first_failure(failures, jobs.len(), "saved")
}

async fn save(client: &Client, job: &Job, path: PathBuf, overwrite: bool) -> Result<Saved, Failure> {
    let id = job.id();
    if !job.state.is_final() {
        let unfinished = Failure::new(Kind::Refused, format!("job {id} is {}", printable(job.state.as_str())));
        return Err(unfinished.hint("`job wait` waits for jobs; then repeat this command"));
    }
    wait::judge(std::slice::from_ref(job))?;
    let result: ResultBody = client.read(&Call::get(format!("{}/result", job_path(&id)))).await?.body;
    let exists = path.symlink_metadata().is_ok();
    let content = match path.is_dir() {
        true => Content::of_outputs(&path).await.ok(),
        false if path.is_file() => Content::of_file(&path).await.ok(),
        false => None,
    };
    let is_there = content.is_some_and(|content| result.output_sha256 == content.id.sha256.to_string());
    if exists && !is_there && (!overwrite || path.is_dir()) {
        let other = Failure::new(Kind::Failed, format!("{} exists, and is not the output of job {id}", path.display()));
        return Err(other.hint("choose another directory, or add --overwrite, which replaces files but no directories"));
    }
    if !is_there {
        let parent = ciro_base::files::parent(&path);
        std::fs::create_dir_all(parent).map_err(|error| cannot("create", parent, &error))?;
        Wanted::of(&id, &result)?.quiet().save_or_unpack(client, &path, None).await?;
    }
    Ok(Saved { job_id: id, path: path.to_string_lossy().into_owned(), output_sha256: result.output_sha256 })
}

/// The file of each job. `prefers_newest`: the jobs are those of a tag, in the order of their submission.
fn file_names(jobs: &[Job], prefers_newest: bool) -> Vec<Result<PathBuf, Failure>> {
    let (mut owners, mut shared) = (BTreeMap::<&str, usize>::new(), BTreeSet::new());
    for (place, job) in jobs.iter().enumerate() {
        let Some(name) = name_of(job) else { continue };
        let owner = owners.entry(name).or_insert(place);
        shared.extend((*owner != place).then_some(name));
        if prefers_newest && job.state == JobState::Completed && job.client == jobs[*owner].client {
            *owner = place;
        }
    }
    if let Some(first) = shared.first() {
        let more = if shared.len() > 1 { format!(", as with {} more", shared.len() - 1) } else { String::new() };
        let which = if prefers_newest { "newest completed" } else { "first" };
        output::say(&format!(
            "warning: several jobs have the name {}{more}. The {which} one gets that file, and the others get their ids \
             appended. `job submit --update` replaces earlier jobs",
            printable(first)
        ));
    }
    let mut order: Vec<usize> = (0..jobs.len()).collect();
    order.sort_by_key(|place| name_of(&jobs[*place]).is_some_and(|name| owners[name] != *place));
    let mut names = FileNames::default();
    let chosen: BTreeMap<usize, _> = order.into_iter().map(|place| (place, names.choose(&jobs[place]))).collect();
    chosen.into_values().collect()
}

/// The files that jobs have got so far, and the directories above them.
#[derive(Default)]
struct FileNames {
    files: BTreeSet<PathBuf>,
    directories: BTreeSet<PathBuf>,
}

impl FileNames {
    /// The job's name. If that is taken, the name with the job's id; if it is missing or unsafe, the id alone.
    fn choose(&mut self, job: &Job) -> Result<PathBuf, Failure> {
        let id = job
            .id
            .parse::<JobId>()
            .map_err(|_| Failure::new(Kind::Failed, "the node's answer has a job without an id"))?;
        let name = name_of(job).filter(|name| is_safe(name));
        let candidates = name.into_iter().flat_map(|name| [name.to_owned(), format!("{name}.{id}")]);
        let is_free = |path: &PathBuf| {
            !self.directories.contains(path) && !path.ancestors().any(|above| self.files.contains(above))
        };
        let chosen = candidates.chain([id.to_string()]).map(PathBuf::from).find(is_free);
        let chosen = chosen.ok_or_else(|| Failure::new(Kind::Failed, format!("another job has the file name {id}")))?;
        self.directories.extend(chosen.ancestors().skip(1).map(Path::to_owned));
        self.files.insert(chosen.clone());
        Ok(chosen)
    }
}

/// Whether a name is a path that only leads down.
fn is_safe(name: &str) -> bool {
    let is_plain = |part: &str| {
        part.len() <= NAME_MAX && matches!(Path::new(part).components().next(), Some(Component::Normal(_)))
    };
    name.split('/').all(is_plain) && !name.contains(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_completed_job_of_the_first_client_gets_the_name() {
        let job = |n, client, state| {
            Job::of(json!({"id": JobId([n; 16]).to_string(), "name": "a", "client": client, "state": state})).unwrap()
        };
        let jobs = [
            job(1, "ann", "completed"),
            job(2, "ann", "completed"),
            job(3, "ann", "failed"),
            job(4, "eve", "completed"),
        ];
        let is_plain = |name: Result<PathBuf, Failure>| name.unwrap() == Path::new("a");
        assert_eq!(Vec::from_iter(file_names(&jobs, true).into_iter().map(is_plain)), [false, true, false, false]);
    }

    #[test]
    fn names_stay_below_the_directory_and_apart() {
        let id = |n: usize| JobId([u8::try_from(n).unwrap(); 16]).to_string();
        let (mut names, long) = (FileNames::default(), "x".repeat(255));
        let wanted = ["a/b.txt", "a/b.txt", "a", "a/b.txt/c", "../up", "/etc/passwd", "a/../../up", "a/", "./c", &long];
        let chosen = wanted
            .iter()
            .enumerate()
            .map(|(n, name)| names.choose(&Job::of(json!({ "id": id(n), "name": name })).unwrap()));
        let chosen: Vec<String> = chosen.map(|path| path.unwrap().display().to_string()).collect();
        assert_eq!(chosen[..3], ["a/b.txt".to_owned(), format!("a/b.txt.{}", id(1)), format!("a.{}", id(2))]);
        assert_eq!(chosen[3..], (3..wanted.len()).map(id).collect::<Vec<_>>());
    }
}
