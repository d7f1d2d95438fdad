//! Statistics over the samples that `scripts/bench.sh` has collected.
//!
//! A file of samples has one row of numbers in each line, separated by white space.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use serde_json::json;

use super::report::Report;
use super::{GrowthArgs, RatioArgs};

/// Nodes remember the keys of this many removed jobs. One takes about this many KiB, of memory or of disk.
const KEYS_MAX: f64 = 2_000_000.0;
const KEY_KIB: f64 = 150.0 / 1024.0;

type Rows = Vec<Vec<f64>>;

fn read(path: &Path) -> anyhow::Result<Rows> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let row = |(at, line): (usize, &str)| {
        let numbers: Result<Vec<f64>, _> = line.split_whitespace().map(str::parse).collect();
        numbers.with_context(|| format!("{}, line {}: expected numbers", path.display(), at + 1))
    };
    text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()).map(row).collect()
}

pub(super) fn ratio(args: &RatioArgs) -> anyhow::Result<Report> {
    let Ratio { first, second, percent, standard_error, rounds } = Ratio::of(&read(&args.samples)?)?;
    let report = Report::new("ratio", json!({})).seconds("percent", percent);
    let report = standard_error.into_iter().fold(report, |report, error| report.seconds("standard_error", error));
    Ok(report.seconds("first_mean", first).seconds("second_mean", second).count("rounds", rounds as u64))
}

/// The first figure of each round relative to its second.
#[derive(Debug, PartialEq)]
struct Ratio {
    first: f64,
    second: f64,
    percent: f64,
    /// `None` after one round.
    standard_error: Option<f64>,
    rounds: usize,
}

impl Ratio {
    fn of(rows: &Rows) -> anyhow::Result<Self> {
        let is_pair = |row: &Vec<f64>| row.len() == 2 && row[1] > 0.0;
        ensure!(!rows.is_empty() && rows.iter().all(is_pair), "expected lines of two numbers, the second above 0");
        let count = rows.len() as f64;
        let mean = |of: &dyn Fn(f64, f64) -> f64| rows.iter().map(|row| of(row[0], row[1])).sum::<f64>() / count;
        let percent = mean(&|first, second| 100.0 * first / second);
        let variance = mean(&|first, second| (100.0 * first / second - percent).powi(2));
        let standard_error = (rows.len() > 1).then(|| (variance / (count - 1.0)).sqrt());
        let (first, second) = (mean(&|first, _| first), mean(&|_, second| second));
        Ok(Self { first, second, percent, standard_error, rounds: rows.len() })
    }
}

pub(super) fn growth(args: &GrowthArgs) -> anyhow::Result<Report> {
    let rows = read(&args.samples)?;
    let (memory, disk) = (Growth::of(&rows, 1)?, Growth::of(&rows, 2)?);
    Ok(Report::new("growth", json!({}))
        .seconds("memory_growth_percent", memory.percent)
        .seconds("disk_growth_percent", disk.percent)
        .seconds("memory_mib", memory.peak_kib / 1024.0)
        .seconds("disk_mib", disk.peak_kib / 1024.0)
        .count("jobs", super::scrape::whole(jobs_of(&rows))))
}

fn jobs_of(rows: &Rows) -> f64 {
    rows.iter().map(|row| row[0]).fold(0.0, f64::max)
}

/// From the second fifth of the jobs to the last, on the worst node. Usage rises and falls with every snapshot, so peaks
/// are compared.
#[derive(Debug, PartialEq)]
struct Growth {
    /// Without the keys of removed jobs.
    percent: f64,
    peak_kib: f64,
}

impl Growth {
    /// `first`: the column of the first node. Each node has two.
    fn of(rows: &Rows, first: usize) -> anyhow::Result<Self> {
        let jobs = jobs_of(rows);
        let more_keys = (jobs.min(KEYS_MAX) - (jobs * 0.4).min(KEYS_MAX)) * KEY_KIB;
        let mut worst = Self { percent: f64::NEG_INFINITY, peak_kib: 0.0 };
        let columns = rows.first().map_or(0, Vec::len);
        ensure!(columns > first, "expected lines of jobs, and of each node's memory and disk");
        for column in (first..columns).step_by(2) {
            let peak = |from: f64, to: f64| {
                let within = rows.iter().filter(|row| row[0] > jobs * from && row[0] <= jobs * to);
                within.filter_map(|row| row.get(column).copied()).reduce(f64::max)
            };
            let (Some(early), Some(late)) = (peak(0.2, 0.4), peak(0.8, 1.0)) else { bail!("too few samples") };
            worst.percent = worst.percent.max(((late - more_keys) / early - 1.0) * 100.0);
            worst.peak_kib = worst.peak_kib.max(late);
        }
        Ok(worst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_has_its_own_ratio() {
        let ratio = Ratio::of(&vec![vec![90.0, 100.0], vec![330.0, 300.0]]).unwrap();
        assert_eq!(ratio, Ratio { first: 210.0, second: 200.0, percent: 100.0, standard_error: Some(10.0), rounds: 2 });
        assert_eq!(Ratio::of(&vec![vec![1.0, 2.0]]).unwrap().standard_error, None);
        assert!(Ratio::of(&vec![]).is_err() && Ratio::of(&vec![vec![1.0, 0.0]]).is_err());
    }

    #[test]
    fn growth_is_that_of_the_worst_node_without_the_keys() {
        let keys = 6_144.0 * KEY_KIB;
        let rows = vec![
            vec![1_000.0, 9_000.0, 1.0, 9_000.0, 1.0],
            vec![4_000.0, 1_000.0, 100.0, 2_000.0, 100.0],
            vec![10_240.0, 1_500.0 + keys, 100.0 + keys, 2_000.0 + keys, 100.0 + keys],
        ];
        assert_eq!(Growth::of(&rows, 1).unwrap(), Growth { percent: 50.0, peak_kib: 2_000.0 + keys });
        assert_eq!(Growth::of(&rows, 2).unwrap().percent, 0.0);
        assert!(Growth::of(&rows[2..].to_vec(), 1).is_err());
    }
}
