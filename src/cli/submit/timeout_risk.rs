//! Warns of a timeout that is far longer than a batch needs, if strangers bill that batch by time.
//!
//! No rule of the market stops a stranger's first long run, so the timeout is the client's protection.

use ciro_domain::Price;
use ciro_submission::json_format::parse_time;
use serde_json::Value;

use crate::money::amounts;
use crate::terminal::output;

/// The fields of a job that the warning reads.
pub(crate) const FIELDS: [&str; 7] =
    ["state", "price", "used_ms", "worker_trusted", "timeout_secs", "assigned_at", "finished_at"];

/// A timeout of more than this many runs is a risk.
const RISKY_RUNS: u64 = 30;

/// The proposed timeout: this many runs, and at least the minimum.
const PROPOSED_RUNS: u64 = 10;
const PROPOSED_MIN_SECS: u64 = 10;

pub(crate) fn warning(jobs: &[Value]) -> Option<String> {
    let completed = jobs.iter().filter(|job| job["state"] == "completed");
    let longest_ms = completed.clone().filter_map(run_ms).max().filter(|_| jobs.len() > 1)?;
    let by_time = completed.filter(|job| job["worker_trusted"] == false && job["used_ms"].is_u64());
    let bids = by_time.filter_map(|job| Some((job["price"].as_str()?.parse().ok()?, job["timeout_secs"].as_u64()?)));
    let (bid, timeout_secs): (Price, u64) = bids.max()?;
    let proposed = (longest_ms * PROPOSED_RUNS).div_ceil(1_000).max(PROPOSED_MIN_SECS);
    let is_risky = bid.0 > 0 && timeout_secs * 1_000 > longest_ms * RISKY_RUNS && proposed < timeout_secs;
    is_risky.then(|| {
        format!(
            "warning: strangers bill these jobs by time, so each can cost up to {} for its timeout of {}. The longest \
             run took {:.1} s. To limit the risk, use --timeout {proposed}",
            amounts::show(bid, &std::io::stderr()),
            output::duration(timeout_secs),
            longest_ms as f64 / 1_000.0
        )
    })
}

fn run_ms(job: &Value) -> Option<u64> {
    let time = |field: &str| parse_time(job[field].as_str()?);
    job["used_ms"].as_u64().or_else(|| Some(time("finished_at")?.since(time("assigned_at")?)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_batch_that_strangers_bill_by_time_and_that_is_far_below_its_timeout_gets_the_warning() {
        let job = |used_ms: u64, is_trusted: bool| {
            json!({
                "state": "completed", "price": "36050", "timeout_secs": 3_600, "used_ms": used_ms,
                "worker_trusted": is_trusted,
            })
        };
        let told = warning(&[job(900, false), job(2_050, true)]).unwrap();
        assert!(told.contains("up to 36050") && told.ends_with("--timeout 21"), "{told}");
        assert_eq!(warning(&[job(900, false), job(120_000, true)]), None);
        assert_eq!(warning(&[job(900, true), job(900, true)]), None);
        assert_eq!(warning(&[job(900, false)]), None);
    }
}
