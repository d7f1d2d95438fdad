//! `blockchain audit`: what the chain says about a vault. It asks no node of the cluster.

use std::collections::BTreeMap;

use ciro_domain::Price;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::currency;
use ciro_domain::money::vault::OnChain;
use serde_json::{Value, json};

use super::args::{Audit, Chain};
use super::session::{Session, failed};
use crate::Remote;
use crate::error::Failure;
use crate::terminal::output;
use crate::terminal::output::duration;

const MEANING: &str = "These amounts are from the chain, so the operator cannot change them. They prove what was paid, \
    and how much the operator could pay. They do not prove that a bill was right, or what the cluster owes an address: \
    compare with `ciro-worker status`. Deposits belong to clients, and the operator can pay what it charges to anybody.";

pub async fn run(args: &Audit, remote: &Remote) -> Result<(), Failure> {
    let session = Session::new(&Chain { rpc_url: Some(args.rpc_url.clone()), ..Chain::default() })?;
    let handle = session.watching(Felt::ZERO)?;
    let read = async {
        let (_, currency) = handle.check_vault(args.vault).await?;
        let block = handle.head().await?;
        let summary = handle.vault_summary(args.vault, block).await?;
        Ok((currency, block, summary, handle.vault_contents(args.vault, block, &summary).await?))
    };
    let (currency, block, summary, (deposits, payees)) = read.await.map_err(|error| failed(&error))?;
    let amounts = amounts(&deposits, &payees, args.payee);
    let age = (ciro_base::clock::now().0 / 1_000).saturating_sub(summary.time);
    if remote.json {
        let mut all = json!({
            "vault": args.vault, "token": summary.token, "coordinator": summary.coordinator,
            "notice_secs": summary.notice_secs, "block": block.number, "block_age_secs": age,
        });
        amounts.iter().for_each(|(name, amount)| all[*name] = Value::from(amount.to_string()));
        return output::json(&all);
    }
    let facts = [
        ("token", summary.token.to_string()),
        ("coordinator", summary.coordinator.to_string()),
        ("notice", duration(summary.notice_secs)),
        ("block", format!("{}, {} old", block.number, duration(age))),
    ];
    let amounts = amounts.into_iter().map(|(name, amount)| (name, currency::show(amount, currency.as_ref())));
    output::table(
        &[],
        facts.into_iter().chain(amounts).map(|(name, text)| vec![name.replace('_', " "), text]).collect(),
    )?;
    output::line("")?;
    output::paragraph(MEANING)
}

fn amounts(deposits: &[OnChain], payees: &BTreeMap<Felt, Price>, payee: Option<Felt>) -> Vec<(&'static str, Price)> {
    let charged: Price = deposits.iter().map(|deposit| deposit.charged).sum();
    let paid: Price = payees.values().copied().sum();
    let totals = [
        ("on_deposit", deposits.iter().map(OnChain::rest).sum()),
        ("under_notice", deposits.iter().filter(|it| it.notice_end.is_some()).map(OnChain::rest).sum()),
        ("charged", charged),
        ("paid_out", paid),
        ("not_paid_out", charged.minus(paid)),
    ];
    let to_payee = payee.map(|payee| ("paid_to_payee", payees.get(&payee).copied().unwrap_or_default()));
    totals.into_iter().chain(to_payee).collect()
}
