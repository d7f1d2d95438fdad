//! `job cost --by-worker`: what jobs owe to each worker.
//!
//! A check counts as a job of the worker that ran it, so the rows add up to the whole bill.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ciro_domain::Price;
use serde::Serialize;

use super::bill::billed;
use crate::connection::typed::Job;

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
pub(crate) fn rows(jobs: &[&Job]) -> Vec<Row> {
    let mut amounts = BTreeMap::<String, Vec<Price>>::new();
    for job in jobs.iter().filter(|job| billed(job).is_some()) {
        for (worker, owed) in shares(job) {
            amounts.entry(worker).or_default().push(owed);
        }
    }
    let names: BTreeMap<&str, &str> =
        jobs.iter().filter_map(|job| job.worker_id.as_deref().zip(job.worker_name.as_deref())).collect();
    let mut rows: Vec<Row> = amounts.iter().map(|(worker, amounts)| Row::of(worker, amounts, &names)).collect();
    rows.sort_by_key(|row| Reverse(row.owed));
    rows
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

/// The amount that a billed job owes to each of its workers. A job that can pay only one worker has no `shares`.
fn shares(job: &Job) -> BTreeMap<String, Price> {
    let Some(lines) = &job.shares else { return job.worker_id.clone().zip(billed(job)).into_iter().collect() };
    let mut shares = BTreeMap::<String, Price>::new();
    for line in lines {
        let share = shares.entry(line.worker_id.clone()).or_default();
        *share = share.plus(line.owed.parse().unwrap_or_default());
    }
    shares
}
