//! `job cost --by-worker`: what jobs owe to each worker.
//!
//! A check counts as a job of the worker that ran it, so the rows add up to the whole bill.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ciro_bodies::receipt::{PaidAttempt, SignedReceipt};
use ciro_domain::Price;
use serde::Serialize;

use super::bill::{amount, billed};
use crate::connection::client::{Client, fresh, job_path};
use crate::connection::typed::Job;
use crate::error::Failure;

pub(crate) const COLUMNS: &[(&str, &str)] = &[
    ("worker", "worker_id"),
    ("jobs", "jobs"),
    ("owed", "owed"),
    ("per job", "owed_per_job"),
    ("name", "worker_name"),
];

#[derive(Serialize)]
pub(crate) struct Row {
    worker_id: String,
    worker_name: Option<String>,
    /// The jobs whose bills name the worker.
    jobs: usize,
    owed: Price,
    /// The mean, rounded up.
    owed_per_job: Price,
}

/// A row for each worker, with the largest amount first.
pub(crate) async fn rows(jobs: &[&Job], client: &Client) -> Result<Vec<Row>, Failure> {
    let mut amounts = BTreeMap::<String, Vec<Price>>::new();
    for job in jobs.iter().filter(|job| billed(job).is_some()) {
        for (worker, owed) in shares(job, paid_attempts(job, client).await?) {
            amounts.entry(worker).or_default().push(owed);
        }
    }
    let names: BTreeMap<&str, &str> =
        jobs.iter().filter_map(|job| job.worker_id.as_deref().zip(job.worker_name.as_deref())).collect();
    let mut rows: Vec<Row> = amounts.iter().map(|(worker, amounts)| Row::of(worker, amounts, &names)).collect();
    rows.sort_by_key(|row| Reverse(row.owed));
    Ok(rows)
}

impl Row {
    fn of(worker: &str, amounts: &[Price], names: &BTreeMap<&str, &str>) -> Self {
        let owed: Price = amounts.iter().copied().sum();
        Self {
            worker_id: worker.to_owned(),
            worker_name: names.get(worker).copied().map(str::to_owned),
            jobs: amounts.len(),
            owed,
            owed_per_job: Price(owed.0.div_ceil(amounts.len().max(1) as u128)),
        }
    }
}

/// Nodes of version 0.3.0 name the workers of a job with checkpoints only in its receipt. `None` for all other jobs.
async fn paid_attempts(job: &Job, client: &Client) -> Result<Option<Vec<PaidAttempt>>, Failure> {
    if job.save_every_secs.is_none() || job.shares.is_some() {
        return Ok(None);
    }
    match client.read::<SignedReceipt>(&fresh(&format!("{}/receipt", job_path(&job.id)))).await {
        // Only the history has the job, and that has no receipts.
        Err(failure) if failure.has_code("unknown_job") => Ok(None),
        answer => Ok(answer?.body.receipt.metered.and_then(|metered| metered.attempts)),
    }
}

/// The amount that a billed job owes to each of its workers. Nodes of version 0.3.0 have no `shares`.
fn shares(job: &Job, paid_attempts: Option<Vec<PaidAttempt>>) -> BTreeMap<String, Price> {
    let lines: Vec<(&String, Option<Price>)> = match (&job.shares, &paid_attempts, &job.runs) {
        (Some(shares), ..) => shares.iter().map(|it| (&it.worker_id, it.owed.parse().ok())).collect(),
        (_, Some(attempts), _) => attempts.iter().map(|it| (&it.worker_id, it.owed.parse().ok())).collect(),
        (.., Some(runs)) => {
            runs.iter().filter(|run| run.state == "agreed").map(|it| (&it.worker_id, amount(&it.owed))).collect()
        }
        _ => return job.worker_id.clone().zip(billed(job)).into_iter().collect(),
    };
    let mut shares = BTreeMap::<String, Price>::new();
    for (worker, owed) in lines {
        let share = shares.entry(worker.clone()).or_default();
        *share = share.plus(owed.unwrap_or_default());
    }
    shares
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_workers_of_a_job_are_also_found_in_the_answers_of_an_earlier_node() {
        let shares = |job, attempts| json!(shares(&Job::of(job).unwrap(), attempts));
        let alone = json!({"state": "completed", "worker_id": "a", "price": "3600", "owed": "2"});
        assert_eq!(shares(alone, None), json!({"a": "2"}));

        let run = |worker, state, owed| json!({"worker_id": worker, "state": state, "owed": owed});
        let runs = [run("a", "agreed", "5"), run("b", "outvoted", "0"), run("c", "agreed", "7")];
        assert_eq!(shares(json!({"runs": runs}), None), json!({"a": "5", "c": "7"}));

        let paid = |worker, owed| ciro_bodies::read(&json!({"worker_id": worker, "owed": owed})).unwrap();
        let attempts = vec![paid("a", "5"), paid("b", "1"), paid("a", "3")];
        assert_eq!(shares(json!({"worker_id": "a", "owed": "9"}), Some(attempts)), json!({"a": "8", "b": "1"}));
    }
}
