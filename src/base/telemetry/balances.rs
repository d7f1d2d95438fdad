//! Metrics of the clients' balances. They come from the state, so all nodes have the same.

use ciro_domain::State;
use ciro_domain::money::ledger::Balance;

use super::metric::{Metric, Unit, Value};

#[derive(Clone, Debug, Default)]
pub struct Gauges(pub(super) Vec<(String, Balance)>);

impl Gauges {
    pub fn of(state: &State) -> Self {
        Self(state.balances().map(|(client, balance)| (client.to_owned(), balance)).collect())
    }
}

/// None until a client has had a credit.
pub(super) fn metrics(gauges: &Gauges) -> Vec<Metric> {
    if gauges.0.is_empty() {
        return Vec::new();
    }
    let by_client = |name, help, value: fn(&Balance) -> Value| {
        let samples = gauges.0.iter().map(|(client, balance)| (vec![("client", client.clone())], value(balance)));
        Metric::new(name, Unit::None, help, samples.collect())
    };
    vec![
        by_client(
            "ciro_balance_available",
            "What a client has for further prepaid jobs, in the token's smallest unit",
            |it| Value::Gauge(it.available.0 as f64),
        ),
        by_client("ciro_balance_reserved", "What a client's jobs, held results and checks have reserved", |it| {
            Value::Gauge(it.reserved.0 as f64)
        }),
        by_client("ciro_balance_spent", "What a client's balance has paid", |it| Value::Counter(it.spent.0 as f64)),
    ]
}
