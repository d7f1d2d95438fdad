//! Metrics of the chain.

use super::alarms;
use super::gauges::Chain;
use super::histogram::as_f64;
use super::metric::{Labels, Metric, Unit, Value};

pub(super) fn metrics(chain: &Chain) -> Vec<Metric> {
    let gauge = |name, help, value| Metric::one(name, Unit::None, help, Value::Gauge(value));
    let counter = |name, help, value| Metric::one(name, Unit::None, help, Value::Counter(value));
    let mut metrics = vec![
        by_label("ciro_chain_transactions", "Transactions: succeeded, reverted, abandoned", "outcome", &chain.outcomes),
        by_label("ciro_chain_reverts", "Reverted transactions by the contract's error", "reason", &chain.reverts),
        counter("ciro_chain_calls", "Calls of transactions that succeeded", as_f64(chain.calls)),
        counter("ciro_chain_fee_fri", "Fees paid, in the fee token's smallest unit", wide(chain.fees)),
        counter("ciro_chain_jobs_arrived", "Jobs created from the contract's events", as_f64(chain.arrived)),
        counter("ciro_chain_jobs_refused", "Jobs on chain that this cluster cannot run", as_f64(chain.refused)),
        gauge("ciro_chain_waiting", "Transactions that are not in a block yet", as_f64(chain.waiting)),
        gauge("ciro_chain_again", "Stages of jobs that will be sent again", as_f64(chain.again)),
        gauge("ciro_chain_parked", "Parked stages, which cannot be settled now", as_f64(chain.parked)),
        gauge(
            "ciro_chain_unsettled",
            "Events of the journal that settlement has not processed",
            as_f64(chain.unsettled),
        ),
        gauge("ciro_chain_epoch", "Epoch of the leader in the contract", as_f64(chain.epoch)),
        alarms::metric("ciro_chain_alarm", &chain.alarms),
    ];
    metrics.extend(chain.vault.iter().flat_map(|vault| {
        [
            gauge("ciro_vault_unspent", "What the deposits hold beyond all spending", wide(vault.unspent.0)),
            gauge("ciro_vault_owed", "What the vault owes to workers and the operator", wide(vault.owed.0)),
            gauge("ciro_vault_missing", "What the vault owes but cannot pay", wide(vault.missing.0)),
        ]
    }));
    let connected = chain.connected.map(|connected| as_f64(u64::from(connected)));
    let known = [
        ("ciro_chain_connected", "1 while this node is connected to the chain", connected),
        ("ciro_chain_block", "Newest block that this node knows", chain.block.map(as_f64)),
        ("ciro_chain_balance_fri", "The account's balance, in the fee token's smallest unit", chain.balance),
        (
            "ciro_chain_journal_cursor",
            "Newest event of the journal that settlement has processed",
            chain.cursor.map(as_f64),
        ),
    ];
    metrics.extend(known.into_iter().filter_map(|(name, help, value)| Some(gauge(name, help, value?))));
    metrics.retain(|metric| !metric.samples.is_empty());
    metrics
}

/// 53 bits are enough for amounts that are displayed or compared with a threshold.
#[expect(clippy::cast_precision_loss, reason = "a metric is a float")]
fn wide(amount: u128) -> f64 {
    amount as f64
}

fn by_label<T: ToString>(name: &'static str, help: &'static str, label: &'static str, counts: &[(T, u64)]) -> Metric {
    let sample = |(value, count): &(T, u64)| -> (Labels, Value) {
        (vec![(label, value.to_string())], Value::Counter(as_f64(*count)))
    };
    let named = counts.iter().filter(|(value, _)| !value.to_string().is_empty());
    Metric::new(name, Unit::None, help, named.map(sample).collect())
}
