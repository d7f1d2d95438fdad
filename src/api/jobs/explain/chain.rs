//! Why a job waits for the chain: it must not run before its registration there is confirmed.

use std::sync::Arc;

use ciro_chain::{State as Connection, View};
use ciro_domain::money::chain::{ESCROW_LOW, Settlement, Stage, StageTransaction};
use ciro_domain::{Job, State, Timestamp};
use ciro_submission::settlement::confirmation_name;

use crate::json_format;

/// `view` is this node's view of the chain; `None` if settlement is disabled here.
pub fn why(state: &State, view: Option<&View>, job: &Job, now: Timestamp) -> String {
    format!("the job waits for its registration on chain: {}", detail(state, view, job, now))
}

fn detail(state: &State, view: Option<&View>, job: &Job, now: Timestamp) -> String {
    let ledger = state.chain();
    let settlement = ledger.settlement(job.id).map(Arc::as_ref);
    if let Some(parked) = settlement.and_then(|of| of.parked.iter().find_map(|seq| ledger.parked(*seq))) {
        let (code, reason, seq) = (&parked.code, &parked.reason, parked.item.seq);
        if &**code == ESCROW_LOW {
            return format!("the cluster's account needs funds first ({code}: {reason})");
        }
        return format!(
            "it is parked ({code}: {reason}); after removing the cause, run `ciro-coordinator blockchain dlq retry \
             {seq}`"
        );
    }
    let registration = |again: &&Arc<_>| is_registration(again, job);
    if let Some(again) = ledger.retries().find(registration) {
        return format!("its transaction failed ({}) and is planned again{}", again.reason, chain_is(view));
    }
    match settlement.and_then(registration_link) {
        Some(link) => sent(state, view, job, link, now),
        None => format!("no transaction yet{}", chain_is(view)),
    }
}

fn is_registration(again: &ciro_domain::money::chain::StageToRetry, job: &Job) -> bool {
    again.item.job == job.id && again.item.stage == Stage::Register
}

fn registration_link(settlement: &Settlement) -> Option<&StageTransaction> {
    settlement.links.iter().rfind(|link| link.stage == Stage::Register)
}

fn sent(state: &State, view: Option<&View>, job: &Job, link: &StageTransaction, now: Timestamp) -> String {
    let hash = link.hash;
    let prepared =
        state.chain().tracked_nonce(link.nonce).map(|tracked_nonce| now.since(tracked_nonce.prepared_at) / 1_000);
    let since = prepared.map_or_else(String::new, |secs| format!(", prepared {secs} s ago"));
    match (link.confirmation, job.spec.settlement) {
        (Some(reached), Some(terms)) => {
            let (reached, wanted) = (confirmation_name(reached), confirmation_name(terms.confirmation));
            format!("transaction {hash} is {reached}, but {wanted} is required{since}")
        }
        _ => format!("transaction {hash}{since}{}", chain_is(view)),
    }
}

/// The reason why a transaction is not sent or included, as far as this node knows.
fn chain_is(view: Option<&View>) -> String {
    let Some(view) = view else { return "; the chain is disabled on this node, so it knows no more".to_owned() };
    let why = view.last_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
    let seen = view.as_of.map_or_else(
        || "and has never answered".to_owned(),
        |at| format!("and last answered at {}", json_format::time(at)),
    );
    match view.state {
        Connection::Connected => String::new(),
        Connection::Connecting => "; this node has not connected to the chain yet".to_owned(),
        Connection::Down => format!("; the chain is down{why} {seen}"),
        Connection::Paused => format!("; settlement is paused{why}"),
        Connection::Disabled => "; the chain is disabled on this node".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::Command;
    use ciro_domain::money::chain::{ChainCommand, Confirmation};

    use super::*;
    use crate::chain::tests::{act, apply, job, landed, own, state, summary};

    fn told(state: &State, view: Option<&View>, n: u8) -> String {
        let now = Timestamp(state.now().0 + 3_000);
        let detail = why(state, view, state.job(job(n)).unwrap(), now);
        detail.strip_prefix("the job waits for its registration on chain: ").unwrap().to_owned()
    }

    #[test]
    fn the_explanation_names_the_transaction_that_a_job_waits_for() {
        let (mut state, own) = (state(), own());
        // Two log entries followed the one that prepared the transaction, one second apart.
        assert_eq!(told(&state, Some(&own.view), 3), "transaction 0x207, prepared 5 s ago");
        let down = View { state: Connection::Down, last_error: Some("timed out".to_owned()), ..own.view.clone() };
        let seen = "the chain is down (timed out) and last answered at 2025-11-24T16:00:00.000Z";
        assert_eq!(told(&state, Some(&down), 3), format!("transaction 0x207, prepared 5 s ago; {seen}"));
        act(&mut state, ChainCommand::Landed { nonce: 7, landed: landed(0x207, Confirmation::Preconfirmed, None) });
        let early = "transaction 0x207 is preconfirmed, but accepted_l2 is required, prepared 6 s ago";
        assert_eq!(told(&state, None, 3), early);
    }

    #[test]
    fn the_explanation_says_why_there_is_no_transaction() {
        let (mut state, own) = (state(), own());
        let reverted = landed(0x207, Confirmation::AcceptedL2, Some("('PAYMENT_TOO_LOW')"));
        act(&mut state, ChainCommand::Landed { nonce: 7, landed: reverted });
        let again = "its transaction failed (('PAYMENT_TOO_LOW')) and is planned again";
        assert_eq!(told(&state, Some(&own.view), 3), again);
        assert!(
            told(&state, Some(&own.view), 4).starts_with("it is parked (payment_too_low: the contract takes no less")
        );
        let unseen = View { state: Connection::Down, as_of: None, ..own.view.clone() };
        assert_eq!(chain_is(Some(&unseen)), "; the chain is down and has never answered");
        let paused = View { state: Connection::Paused, last_error: Some("PAUSED".to_owned()), ..own.view };
        assert_eq!(chain_is(Some(&paused)), "; settlement is paused (PAUSED)");
        assert!(chain_is(None).contains("disabled on this node"));
    }

    #[test]
    fn the_explanation_says_that_the_account_needs_funds() {
        let (mut state, own) = (state(), own());
        act(&mut state, ChainCommand::Retry { seq: 4 });
        let item = state.chain().retries().find(|again| again.item.seq == 4).unwrap().item.clone();
        let reason = "the job takes 120 of the payment token into escrow, and the account has less";
        act(&mut state, ChainCommand::Park { parked: vec![item.parking(ESCROW_LOW, reason)], through: 4 });
        let told = told(&state, Some(&own.view), 4);
        assert!(told.starts_with("the cluster's account needs funds first (escrow_low: the job takes 120"), "{told}");
        assert!(!told.contains("dlq retry"), "the job continues without a retry: {told}");
        // An alarm also reports the missing funds, whatever a job usually costs.
        let alarm = |state: &State| {
            let alarms = summary(Some(own.clone()), state).alarms();
            alarms.into_iter().find(|alarm| alarm.code == ESCROW_LOW).map(|alarm| alarm.detail)
        };
        assert!(alarm(&state).unwrap().starts_with("1 job needs more escrow than account 0xacc can pay"));
        apply(&mut state, Command::Cancel { job: job(4), reason: String::new() }).unwrap();
        assert_eq!(alarm(&state), None, "the cancelled job needs no funds");
    }
}
