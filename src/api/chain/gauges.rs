//! The summary of the chain as metrics.

use ciro_base::telemetry::{alarms, gauges};
use ciro_chain as chain;
use ciro_domain::money::chain::Totals;

use super::summary::Summary;

impl Summary {
    pub fn gauges(&self) -> gauges::Chain {
        let view = self.own.as_ref().map(|own| &own.view);
        let account = view.and_then(|view| view.account.as_ref());
        let Totals { succeeded, reverted, abandoned, calls, fees, reasons, arrived, refused } = &self.totals;
        gauges::Chain {
            connected: view.map(|view| matches!(view.state, chain::State::Connected | chain::State::Paused)),
            block: view.and_then(|view| view.block).map(|block| block.number),
            balance: account.map(|account| super::amount(account.balance)).and_then(|digits| digits.parse().ok()),
            outcomes: [("succeeded", *succeeded), ("reverted", *reverted), ("abandoned", *abandoned)],
            reverts: reasons.iter().map(|(reason, count)| (reason.to_string(), *count)).collect(),
            calls: *calls,
            fees: *fees,
            arrived: *arrived,
            refused: *refused,
            waiting: self.waiting,
            again: self.again,
            parked: self.parked,
            unsettled: self.unsettled,
            epoch: self.epoch,
            cursor: self.cursor,
            vault: self.vault.used.map(|_| self.vault.figures),
            alarms: alarms::gauges(self),
        }
    }
}
