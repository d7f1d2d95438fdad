//! Copies the symbol and decimals of the payment token into the replicated state, so that every node knows them, also
//! while the chain is down.

use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::Command;

use super::{Options, PeriodicDuty, TermContext};

pub(super) struct CurrencyDuty;

impl PeriodicDuty for CurrencyDuty {
    const NAME: &'static str = "currency";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_secs(1)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let Some(contract) = term.context.chain.as_ref().and_then(|chain| chain.view().contract) else { return Ok(()) };
        if term.context.client.read(|state| state.currency() != contract.currency.as_ref()) {
            term.record(Self::NAME, vec![Command::SetCurrency(contract.currency)]).await?;
        }
        Ok(())
    }
}
