//! The check of a job, as clients see it. Nothing here shows a held output or its digest.

use ciro_domain::basics::plural::{counted, counted_as};
use ciro_domain::trust::check::{Checking, Judge, LotReport};
use ciro_domain::trust::lots::{IDLE_MS, Lot, LotId, STUCK_MS};
use ciro_domain::{Job, JobState, State};
use ciro_submission::json_format::fraction;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Check)]
pub struct CheckBody {
    /// no_result: there is nothing to check. held: a stranger's result waits for its lot. passed: that lot has passed.
    /// trusted: a trusted worker ran the job. unchecked: the batch was not repeatable, and the job has deliver_unchecked.
    #[schema(pattern = "^(no_result|held|passed|trusted|unchecked)$")]
    pub state: String,
    /// The options. They are null in the history if the judge had `args`.
    pub max_wrong: Option<f64>,
    pub budget: Option<f64>,
    pub hold_secs: Option<u32>,
    pub r#type: Option<String>,
    pub args: Option<Vec<String>>,
    pub lot: Option<LotBody>,
    /// The workers whose results for this job were rejected.
    pub rejected_workers: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Lot)]
pub struct LotBody {
    pub id: u64,
    pub results: u32,
    /// The results that checks have confirmed.
    pub sample: u32,
    /// The trusted workers that ran the checks.
    pub checkers: Vec<String>,
    /// The price of the checks of the whole lot.
    pub cost: String,
    /// The job that checks this very result, if it is in the sample.
    pub check: Option<String>,
}

impl CheckBody {
    /// `None` unless the job is checked.
    pub fn of(state: &State, job: &Job) -> Option<Self> {
        let Checking { lot, rejected, report, .. } = job.spec.checking()?;
        let check = job.spec.check();
        let judge = check.and_then(|check| check.judge.as_ref());
        let so_far = held_in(state, job).map(|(id, lot)| lot.report(job.id, state.held_count_in(id), false));
        Some(Self {
            state: job.check_state()?.to_owned(),
            max_wrong: check.map(|check| fraction(check.max_wrong_permille)),
            budget: check.map(|check| fraction(check.budget_permille)),
            hold_secs: check.map(|check| check.hold_secs),
            r#type: if let Some(Judge::Type(kind)) = judge { Some(kind.clone()) } else { None },
            args: if let Some(Judge::Args(args)) = judge { Some(args.clone()) } else { None },
            lot: lot.zip(report.as_ref().or(so_far.as_ref())).map(|(id, report)| LotBody::of(id, report)),
            rejected_workers: rejected.iter().map(ToString::to_string).collect(),
        })
    }
}

impl LotBody {
    fn of(id: LotId, report: &LotReport) -> Self {
        Self {
            id,
            results: report.results,
            sample: report.sample,
            checkers: report.checkers.iter().map(ToString::to_string).collect(),
            cost: report.cost.to_string(),
            check: report.check.map(|check| check.to_string()),
        }
    }
}

fn held_in<'a>(state: &'a State, job: &Job) -> Option<(LotId, &'a Lot)> {
    let id = job.held_result().and(job.lot())?;
    Some((id, state.lots().lot(id)?))
}

/// An unfinished check of the lot that holds the job's result: one that has a worker, if there is any.
pub fn awaited_check<'a>(state: &'a State, job: &Job) -> Option<&'a Job> {
    state.open_checks(held_in(state, job)?.1).min_by_key(|check| check.state == JobState::Pending).map(AsRef::as_ref)
}

/// The reason why a held result waits. `None` unless the job has one.
pub fn awaited(state: &State, job: &Job) -> Option<String> {
    let (id, lot) = held_in(state, job)?;
    let next = match awaited_check(state, job) {
        Some(check) => {
            format!(
                "{} of {} passed, and check {} is {}",
                lot.confirmed(),
                counted_as(lot.sample.len(), "check has", "checks have"),
                check.id,
                check.state.as_str()
            )
        }
        None => {
            format!("a sample is checked when the lot is full, or the worker has been idle for {} s", IDLE_MS / 1_000)
        }
    };
    let ends = format!(", and ends if its check finds no worker for {} minutes", STUCK_MS / 60_000);
    let cancelled =
        job.error.as_ref().map(|_| format!("; the job was cancelled, but completes if the lot passes{ends}"));
    let cancelled = cancelled.unwrap_or_default();
    Some(format!(
        "the result of worker {} is held in lot {id} with {} in all; {next}{cancelled}",
        lot.worker,
        state.held_count_in(id)
    ))
}

/// A note on trust and checks for the explanation of a job.
pub fn note(state: &State, job: &Job) -> Option<String> {
    let checking = job.spec.checking();
    if let Some(of) = job.spec.check_of() {
        return Some(match job.spec.repeats_for() {
            Some(_) => format!("this job repeats job {}, to show that its batch is repeatable", of.job),
            None => format!("this job checks the result of job {} in lot {}", of.job, of.lot),
        });
    }
    if let Some(LotReport { has_passed, results, sample, cost, .. }) = checking.and_then(|it| it.report.as_ref()) {
        return Some(match has_passed {
            true => {
                let results = counted(results, "result");
                let cost = state.amount_in_words(*cost);
                format!("trusted workers confirmed {sample} of the {results} of its lot, for a price of {cost}")
            }
            false => "it is not checked, because two trusted runs of a job of its batch gave different outputs".into(),
        });
    }
    if job.needs_attempt() {
        let why = state.lots().place_new_stranger(checking?.batch, state.holds_too_many_bytes()).err()?;
        return Some(format!("no further stranger gets jobs of this batch, because {why}"));
    }
    let but = if job.rests_on_strangers() { ", but a stranger has made a checkpoint or a parent's output" } else { "" };
    job.has_trusted_worker().then(|| format!("the worker is trusted{but}"))
}
