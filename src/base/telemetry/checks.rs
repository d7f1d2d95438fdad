//! Metrics of trusted workers and of checked batches. They come from the state, so all nodes have the same.

use ciro_domain::State;
use ciro_domain::trust::lots::{Count, Totals};
use ciro_domain::workers::worker::Liveness;

use super::metric::{Metric, Unit, Value};

#[derive(Clone, Debug, Default)]
pub struct Gauges {
    trusted: usize,
    blocked: usize,
    held: usize,
    totals: Totals,
}

impl Gauges {
    pub fn of(state: &State) -> Self {
        Self {
            trusted: state.trusted_workers().filter(|worker| worker.verdict == Liveness::Online).count(),
            blocked: state.trust().blocked().count(),
            held: state.held_results(),
            totals: state.lots().totals(),
        }
    }
}

pub(super) fn metrics(gauges: &Gauges) -> [Metric; 7] {
    let totals = &gauges.totals;
    let one = |name, help, value| Metric::one(name, Unit::None, help, value);
    [
        one("ciro_workers_trusted", "Trusted workers that are online", Value::Gauge(gauges.trusted as f64)),
        one("ciro_workers_blocked", "Keys of workers that are blocked", Value::Gauge(gauges.blocked as f64)),
        one("ciro_results_held", "Results of strangers that wait for a check", Value::Gauge(gauges.held as f64)),
        one("ciro_checks", "Completed checks of the lots that have ended", Value::Counter(totals.checks as f64)),
        one(
            "ciro_checks_cost",
            "Price of the checks of ended lots, in the token's smallest unit",
            Value::Counter(totals.cost.0 as f64),
        ),
        by_outcome("ciro_lots", "Ended lots: passed, rejected or unchecked", totals, |count| count.lots),
        by_outcome("ciro_lot_results", "Results in the lots that have ended, by outcome", totals, |count| {
            count.results
        }),
    ]
}

fn by_outcome(name: &'static str, help: &'static str, totals: &Totals, part: fn(Count) -> u64) -> Metric {
    let all = [("passed", totals.passed), ("rejected", totals.rejected), ("unchecked", totals.unchecked)];
    let samples =
        all.map(|(outcome, count)| (vec![("outcome", outcome.to_owned())], Value::Counter(part(count) as f64)));
    Metric::new(name, Unit::None, help, samples.into())
}
