//! Warns of what a batch has cost or risked needlessly. The rules are also those of Python's `_batch_warnings.py`.
//!
//! * Each bill is rounded up to the smallest unit, which can be far more than a short job's time.
//! * No rule of the market stops a stranger's first long run, so the timeout is the client's protection.
//!
//! Invariant: a single job and a trivial amount get no warning.

use ciro_domain::JobState;
use ciro_domain::Price;
use ciro_domain::money::currency::{self, Currency, show};
use ciro_submission::json_format::parse_time;

use super::bill::amount;
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::terminal::output::{self, say};

/// A timeout of more than this many runs is a risk.
const RISKY_RUN_TIMES: u64 = 30;

/// The risk is trivial if all bids of strangers together are at most this many cents.
const TRIVIAL_RISK_CENTS: u128 = 500;

/// The proposed timeout: this many runs, and at least the minimum.
const PROPOSED_RUN_TIMES: u64 = 10;
const PROPOSED_MIN_SECS: u64 = 10;

type Warning = fn(&[&Job], Option<&Currency>) -> Option<String>;

/// Prints both warnings after a wait.
pub(crate) async fn warn(jobs: &[Job], client: &Client) {
    tell(&[of_rounding, of_timeout], &Vec::from_iter(jobs), client).await;
}

pub(crate) async fn warn_of_rounding(jobs: &[&Job], client: &Client) {
    tell(&[of_rounding], jobs, client).await;
}

/// A currency only makes more amounts trivial, so the node is asked for it only if there may be a warning.
async fn tell(warnings: &[Warning], jobs: &[&Job], client: &Client) {
    if jobs.len() < 2 || warnings.iter().all(|warning| warning(jobs, None).is_none()) {
        return;
    }
    let currency = super::currency::fetch_briefly(client).await;
    for text in warnings.iter().filter_map(|warning| warning(jobs, currency.as_ref())) {
        say(&text);
    }
}

fn of_rounding(jobs: &[&Job], currency: Option<&Currency>) -> Option<String> {
    let owed: Price = jobs.iter().filter_map(|job| amount(&job.owed)).sum();
    let rounding: f64 = jobs.iter().filter_map(|job| job.rounding).sum();
    let is_most = rounding * 2.0 > owed.0 as f64;
    (is_most && rounding >= currency::cent(currency).0 as f64).then(|| {
        format!(
            "warning: each bill is rounded up to the next {}, and that makes up {} % of the {} that these jobs owe. To \
             pay less, put more work into each job",
            show(Price(1), currency),
            (rounding * 100.0 / owed.0 as f64).floor(),
            show(owed, currency)
        )
    })
}

fn of_timeout(jobs: &[&Job], currency: Option<&Currency>) -> Option<String> {
    let completed = jobs.iter().copied().filter(|job| job.state == JobState::Completed);
    let longest_ms = completed.clone().filter_map(run_ms).max()?;
    let by_time = completed.filter(|job| !job.worker_trusted && job.used_ms.is_some());
    let bids = by_time.filter_map(|job| Some((amount(&job.price)?, u64::from(job.timeout_secs))));
    let risk: Price = bids.clone().map(|(bid, _)| bid).sum();
    let (bid, timeout_secs) = bids.max()?;
    let proposed = (longest_ms * PROPOSED_RUN_TIMES).div_ceil(1_000).max(PROPOSED_MIN_SECS);
    let is_far_too_long = timeout_secs * 1_000 > longest_ms * RISKY_RUN_TIMES && proposed < timeout_secs;
    (is_far_too_long && risk.0 > TRIVIAL_RISK_CENTS * currency::cent(currency).0).then(|| {
        format!(
            "warning: strangers bill these jobs by time, so each can cost up to {} for its timeout of {}. The longest \
             run took {:.1} s. To limit the risk, use --timeout {proposed}",
            show(bid, currency),
            output::duration(timeout_secs),
            longest_ms as f64 / 1_000.0
        )
    })
}

fn run_ms(job: &Job) -> Option<u64> {
    let time = |time: &Option<String>| parse_time(time.as_ref()?);
    job.used_ms.or_else(|| Some(time(&job.finished_at)?.since(time(&job.assigned_at)?)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn job(used_ms: u64, is_trusted: bool) -> Job {
        Job::of(json!({
            "state": "completed", "price": "36050", "timeout_secs": 3_600, "used_ms": used_ms,
            "worker_trusted": is_trusted,
        }))
        .unwrap()
    }

    #[test]
    fn only_a_batch_that_strangers_bill_by_time_and_that_is_far_below_its_timeout_gets_the_warning() {
        let told = of_timeout(&[&job(900, false), &job(2_050, true)], None).unwrap();
        assert!(told.contains("up to 36050") && told.ends_with("--timeout 21"), "{told}");
        assert_eq!(of_timeout(&[&job(900, false), &job(120_000, true)], None), None);
        assert_eq!(of_timeout(&[&job(900, true), &job(900, true)], None), None);
    }

    #[test]
    fn a_timeout_is_a_risk_only_if_all_bids_together_are_more_than_five_euros() {
        let euro = Currency::new("EUR", 6);
        assert_eq!(of_timeout(&vec![&job(900, false); 138], euro.as_ref()), None);
        let told = of_timeout(&vec![&job(900, false); 139], euro.as_ref()).unwrap();
        assert!(told.contains("up to 0.03605 EUR"), "{told}");
    }

    #[test]
    fn rounding_is_told_if_it_is_most_of_the_bill_and_at_least_a_cent() {
        let short = Job::of(json!({"owed": "1", "rounding": 0.997})).unwrap();
        let long = Job::of(json!({"owed": "30"})).unwrap();
        let mut jobs = vec![&short; 30];
        let told = of_rounding(&jobs, Currency::new("EUR", 2).as_ref()).unwrap();
        assert!(told.contains("next 0.01 EUR, and that makes up 99 % of the 0.30 EUR"), "{told}");
        assert_eq!(of_rounding(&jobs, Currency::new("EUR", 6).as_ref()), None);
        jobs.push(&long);
        assert_eq!(of_rounding(&jobs, Currency::new("EUR", 2).as_ref()), None);
    }
}
