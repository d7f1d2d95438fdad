//! Time from submission to signed result, including bids, award, run and completion.
//!
//! The time runs from the first submission until the cluster's own counts show that as many jobs
//! have ended as were submitted. A sample of the jobs is then checked by id.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::state::LIMITS;
use parking_lot::Mutex;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::EndToEndArgs;
use super::closed_loop;
use super::cluster::{Cluster, Job, Submitted, submission};
use super::cpu::CpuMeter;
use super::histogram::Histogram;
use super::report::Report;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Pause before a refused batch is sent again.
const RETRY: Duration = Duration::from_millis(50);

/// Jobs that are checked by id at the end.
const SAMPLE: usize = 500;

pub(super) async fn run(args: &EndToEndArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    let meter = CpuMeter::start(cluster).await?;
    let mut job = submission(&args.kind, args.payload.as_bytes());
    if let Some(cpus) = args.cpus {
        job["resources"] = json!({ "cpus": cpus });
    }
    let timed = timed(args, &job, cluster, tasks).await?;
    let Timed { ids, retries, submitted, elapsed } = timed;
    let rate =
        Report::new("e2e", parameters(args)).rate("jobs_per_sec", closed_loop::per_sec(args.jobs.into(), elapsed));
    let mut report = meter.add_to(rate, cluster).await?;
    let sample = look_at(remembered(&ids), cluster).await?;
    if sample.completed < sample.jobs {
        bail!("{} of {} sampled jobs did not complete", sample.jobs - sample.completed, sample.jobs);
    }
    if let Some(slots) = args.slots {
        let busy = mean_run_time(remembered(&ids), cluster).await? * args.jobs;
        report = report.seconds("slots_busy_percent", 100.0 * busy.div_duration_f64(elapsed * slots));
    }
    Ok(report
        .rate("submits_per_sec", closed_loop::per_sec(u64::from(args.jobs), submitted))
        .latency("submit_to_finish", sample.latency.summary())
        .count("jobs", u64::from(args.jobs))
        .count("sampled", sample.jobs)
        .count("sampled_attempted_again", sample.repeated)
        .count("submit_retries", retries)
        .seconds("measured_secs", elapsed.as_secs_f64()))
}

/// Results of a load.
pub(super) struct Timed {
    pub ids: Vec<String>,
    /// Batches that had to be sent again.
    pub retries: u64,
    /// Until all were submitted.
    pub submitted: Duration,
    /// Until all had ended.
    pub elapsed: Duration,
}

/// Submits `args.jobs` copies of `job`, and waits until they have ended.
pub(super) async fn timed(args: &EndToEndArgs, job: &Value, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Timed> {
    let ended_before = cluster.status(cluster.node(0)).await?.ended();
    let began = clock::instant();
    let deadline = began + Duration::from_secs(args.timeout_secs);
    let (ids, retries) = submit_all(args, job, cluster, tasks, deadline).await?;
    let submitted = began.elapsed();
    wait_until_ended(cluster, ended_before + u64::from(args.jobs), deadline).await?;
    Ok(Timed { ids, retries, submitted, elapsed: began.elapsed() })
}

struct Submitter {
    cluster: Cluster,
    run: u64,
    jobs: Vec<Value>,
    batches: Vec<usize>,
    one_by_one: bool,
    next: AtomicU64,
    retries: AtomicU64,
    deadline: Instant,
    ids: Mutex<Vec<String>>,
}

/// Submits all jobs; returns their ids, and how often a batch had to be sent again.
pub(super) async fn submit_all(
    args: &EndToEndArgs,
    job: &Value,
    cluster: &Cluster,
    tasks: &Tasks,
    deadline: Instant,
) -> anyhow::Result<(Vec<String>, u64)> {
    let submitter = Arc::new(Submitter {
        cluster: cluster.clone(),
        run: rand::random(),
        jobs: vec![job.clone(); args.batch.min(args.jobs) as usize],
        batches: batches(args.jobs as usize, args.batch as usize),
        one_by_one: args.one_by_one,
        next: AtomicU64::new(0),
        retries: AtomicU64::new(0),
        deadline,
        ids: Mutex::default(),
    });
    let clients: Vec<_> = (0..args.clients as usize)
        .map(|client| {
            let submitter = Arc::clone(&submitter);
            tasks.spawn("bench client", async move { submitter.run(client).await })
        })
        .collect();
    for client in clients {
        client.await??;
    }
    let ids = std::mem::take(&mut *submitter.ids.lock());
    Ok((ids, submitter.retries.load(Ordering::Relaxed)))
}

/// Sizes of the batches that make up `jobs`.
fn batches(jobs: usize, batch: usize) -> Vec<usize> {
    let full = std::iter::repeat_n(batch, jobs / batch);
    full.chain(Some(jobs % batch).filter(|rest| *rest > 0)).collect()
}

impl Submitter {
    async fn run(&self, client: usize) -> anyhow::Result<()> {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let size = usize::try_from(number).ok().and_then(|number| self.batches.get(number));
            let Some(size) = size else { return Ok(()) };
            let jobs = self.submit(client, number, *size).await?;
            for job in jobs.iter().filter(|_| self.one_by_one) {
                let path = format!("/jobs/{}?wait=terminal&timeout_secs=20", job.id);
                self.cluster.get::<Job>(self.cluster.node(client), &path).await?;
            }
            let mut ids = self.ids.lock();
            ids.extend(jobs.into_iter().map(|job| job.id));
        }
    }

    /// Repeats a batch with the same key until it is accepted, so that no job is submitted twice.
    async fn submit(&self, client: usize, number: u64, size: usize) -> anyhow::Result<Vec<Job>> {
        let key = format!("bench-e2e-{:016x}-{number}", self.run);
        loop {
            let node = self.cluster.node(client);
            let why = match self.cluster.submit_batch(node, &key, &self.jobs[..size]).await {
                Submitted::Accepted(jobs) if jobs.len() == size => return Ok(jobs),
                // The backlog was full. Submitted again with the same key, the accepted jobs remain the same.
                Submitted::Accepted(jobs) => format!("{} of {size} jobs of a batch were accepted", jobs.len()),
                Submitted::Full(why) | Submitted::Refused(why) => why,
            };
            if clock::instant() > self.deadline {
                bail!("submit a batch: {why}");
            }
            self.retries.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(RETRY).await;
        }
    }
}

async fn wait_until_ended(cluster: &Cluster, goal: u64, deadline: Instant) -> anyhow::Result<()> {
    loop {
        let status = cluster.status(cluster.node(0)).await?;
        let ended = status.ended();
        if ended >= goal {
            return Ok(());
        }
        if clock::instant() > deadline {
            bail!(
                "{} jobs did not end in time (now {:?}): check that a worker runs this type",
                goal - ended,
                status.jobs
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The jobs submitted last, since nodes remove those that ended long ago. Half as many as nodes keep, since jobs do not
/// end exactly in the order of submission.
fn remembered(ids: &[String]) -> &[String] {
    &ids[ids.len().saturating_sub(LIMITS.finished / 2)..]
}

pub(super) struct Sample {
    pub jobs: u64,
    pub completed: u64,
    /// Jobs that needed more than one attempt.
    pub repeated: u64,
    pub latency: Histogram,
}

/// Checks an evenly spread sample of the jobs by id.
pub(super) async fn look_at(ids: &[String], cluster: &Cluster) -> anyhow::Result<Sample> {
    let mut sample = Sample { jobs: 0, completed: 0, repeated: 0, latency: Histogram::new() };
    for id in spread(ids) {
        let job = cluster.job(cluster.node(0), id).await?;
        sample.jobs += 1;
        sample.completed += u64::from(job.state == "completed");
        sample.repeated += u64::from(job.attempt > 1);
        if let Some(took) = took(&job) {
            sample.latency.add(took);
        }
    }
    Ok(sample)
}

fn spread(ids: &[String]) -> impl ExactSizeIterator<Item = &String> {
    ids.iter().step_by(ids.len().div_ceil(SAMPLE).max(1))
}

/// How long the jobs of a sample ran, as their workers have signed it.
async fn mean_run_time(ids: &[String], cluster: &Cluster) -> anyhow::Result<Duration> {
    let mut sum = Duration::ZERO;
    for id in spread(ids) {
        let result: Value = cluster.get(cluster.node(0), &format!("/jobs/{id}/result")).await?;
        sum += Duration::from_millis(result["duration_ms"].as_u64().unwrap_or(0));
    }
    Ok(sum.div_f64(spread(ids).len().max(1) as f64))
}

/// Time from submission to end, by the cluster's timestamps.
pub(super) fn took(job: &Job) -> Option<Duration> {
    let at = |text: &Option<String>| OffsetDateTime::parse(text.as_deref()?, &Rfc3339).ok();
    (at(&job.finished_at)? - at(&job.submitted_at)?).try_into().ok()
}

fn parameters(args: &EndToEndArgs) -> Value {
    json!({ "jobs": args.jobs, "type": args.kind, "clients": args.clients, "jobs_per_request": args.batch })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_add_up() {
        assert_eq!(batches(20_000, 500), vec![500; 40]);
        assert_eq!(batches(1001, 500), [500, 500, 1]);
        assert_eq!(batches(3, 500), [3]);
    }

    #[test]
    fn only_jobs_that_nodes_still_keep_are_checked() {
        let ids: Vec<String> = (0..LIMITS.finished * 2).map(|number| number.to_string()).collect();
        assert_eq!(remembered(&ids).len(), LIMITS.finished / 2);
        assert_eq!(remembered(&ids).last(), ids.last());
        assert_eq!(remembered(&ids[..10]), &ids[..10]);
    }

    #[test]
    fn latency_follows_from_the_clusters_timestamps() {
        let stamped = |submitted: &str, finished: &str| Job {
            submitted_at: Some(submitted.to_owned()),
            finished_at: Some(finished.to_owned()),
            ..Job::default()
        };
        let job = stamped("2026-01-01T00:00:00.250Z", "2026-01-01T00:00:01.000Z");
        assert_eq!(took(&job), Some(Duration::from_millis(750)));
        assert_eq!(took(&stamped("2026-01-01T00:00:02.000Z", "2026-01-01T00:00:01.000Z")), None);
        assert_eq!(took(&Job::default()), None);
    }
}
