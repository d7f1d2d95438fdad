//! The vault over REST: its part of the status, its alarms, and the operator's orders to pay and to write off.

use ciro_domain::Command;
use ciro_domain::access::Right;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::vault::{Figures, Standstill, VaultCommand, VaultId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::summary::{Summary, VaultSummary};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, decode, json_format, respond};

const BODY_MAX: usize = 1 << 10;

pub fn routes() -> Vec<Route> {
    vec![
        Route::post(Right::Admin, "/blockchain/pay-now", "Pay everything that the vault owes", pay_now)
            .answers::<VaultBody>(200, "The payouts are due, and the leader sends them")
            .write(),
        Route::post(Right::Admin, "/blockchain/write-off", "Give up a payout that the token refuses", write_off)
            .takes::<WriteOff>(true, BODY_MAX)
            .answers::<VaultBody>(200, "The address is owed nothing, and the money is unassigned")
            .write(),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = VaultWriteOff, example = json!({"payee": "0x1234"}))]
struct WriteOff {
    /// An address whose payout is waiting.
    #[schema(value_type = String, pattern = "^0x[0-9a-fA-F]{1,64}$")]
    payee: Felt,
}

/// Amounts are in the payment token's smallest unit. The settings are null until the leader has read the vault.
#[derive(Serialize, ToSchema)]
#[schema(as = Vault)]
pub struct VaultBody {
    address: String,
    notice_secs: Option<u64>,
    min_deposit: Option<String>,
    min_payout: Option<String>,
    /// Number of deposits that can be charged.
    deposits: u64,
    /// What they hold beyond their clients' spending.
    unspent: String,
    /// Number of addresses that are owed something.
    payees: u64,
    owed: String,
    /// The part of `owed` that is being paid.
    due: String,
    paid: String,
    /// Charged for payees that the cluster does not know, usually after a restore. `pay-now` pays it to the recipient of
    /// the fee.
    unassigned: String,
    /// The part of `owed` that the deposits cannot pay.
    missing: String,
    /// The fees of the vault's transactions so far, in the fee token's smallest unit.
    gas: String,
    /// The time of the block in which the leader last read the vault.
    #[schema(format = DateTime)]
    read_at: Option<String>,
}

impl VaultBody {
    pub fn of(summary: &VaultSummary) -> Option<Self> {
        let Figures { deposits, unspent, payees, owed, due, paid, unassigned, missing } = summary.figures;
        let amounts = [unspent, owed, due, paid, unassigned, missing];
        let [unspent, owed, due, paid, unassigned, missing] = amounts.map(|amount| amount.to_string());
        Some(Self {
            address: summary.used?.address.to_string(),
            notice_secs: summary.terms.map(|terms| terms.notice_secs),
            min_deposit: summary.terms.map(|terms| terms.min_deposit.to_string()),
            min_payout: summary.terms.map(|terms| terms.min_payout.to_string()),
            deposits,
            unspent,
            payees,
            owed,
            due,
            paid,
            unassigned,
            missing,
            gas: summary.gas.to_string(),
            read_at: summary.read_at.map(json_format::time),
        })
    }
}

async fn pay_now(api: Api, _request: Request) -> Result<Response, Problem> {
    api.write(Command::Vault(VaultCommand::PayNow)).await?;
    respond::json(&VaultBody::of(&Summary::of(&api.context).vault))
}

async fn write_off(api: Api, request: Request) -> Result<Response, Problem> {
    let WriteOff { payee } = decode::json(&request.body)?;
    api.write(Command::Vault(VaultCommand::WriteOff(payee))).await?;
    respond::json(&VaultBody::of(&Summary::of(&api.context).vault))
}

// ------------------------------------------------------------ alarms

pub fn other_vault(summary: &Summary) -> Option<String> {
    let own = summary.own.as_ref().filter(|own| own.target().is_some())?;
    let VaultSummary { used, wanted, figures, .. } = &summary.vault;
    let shown = |vault: Option<VaultId>| vault.map_or("no vault".to_owned(), |it| format!("the vault {}", it.address));
    (used.or(*wanted).is_some() && own.vault() != *wanted).then(|| {
        format!(
            "this node is configured for {}, but the cluster uses {}, which owes {}. Correct blockchain.vault_address, or \
             give up that amount and all balances with `ciro-coordinator blockchain reset`",
            shown(own.vault()),
            shown(*wanted),
            summary.show(figures.owed)
        )
    })
}

pub fn standstill(summary: &Summary) -> Option<String> {
    let why = summary.vault.standstill?;
    let todo = match why {
        Standstill::Changing => "Wait for them, or cancel them: `ciro-coordinator balance list` shows the clients",
        Standstill::Unread | Standstill::Behind => "The leader's other alarms give the cause",
    };
    Some(format!("no prepaid job is awarded, because {why}. {todo}"))
}

pub fn shortfall(summary: &Summary) -> Option<String> {
    let VaultSummary { figures, debtors, .. } = &summary.vault;
    let debts: Vec<_> =
        debtors.iter().map(|(client, missing)| format!("{client} lacks {}", summary.show(*missing))).collect();
    let cause = match debts.is_empty() {
        true => "The vault has made payouts that this cluster did not order: its key may be stolen".to_owned(),
        false => format!("Spent deposits are gone: {}. A deposit for such a client covers it", debts.join(", ")),
    };
    (figures.missing.0 > 0)
        .then(|| format!("workers are owed {} more than the vault can pay. {cause}", summary.show(figures.missing)))
}

pub fn stuck(summary: &Summary) -> Option<String> {
    let since = summary.vault.waiting_since.filter(|_| summary.vault.is_stuck)?;
    Some(format!(
        "the vault's charges or payouts have waited since {}, and {} is due. The leader's other alarms give the cause. \
         If the token refuses an address forever, run `ciro-coordinator blockchain write-off ADDRESS`",
        json_format::time(since),
        summary.show(summary.vault.figures.due)
    ))
}

#[cfg(test)]
mod tests {
    use ciro_domain::testing::fixtures;
    use ciro_domain::{Price, State, Timestamp};

    use super::*;

    #[test]
    fn a_shortfall_names_its_cause_and_payouts_are_stuck_only_after_a_while() {
        let mut summary = Summary::from_parts(None, &State::default(), Timestamp(0));
        let codes = |summary: &Summary| summary.alarms().iter().map(|alarm| alarm.code).collect::<Vec<_>>();
        (summary.vault.used, summary.vault.waiting_since) = (Some(fixtures::vault().vault), Some(Timestamp(0)));
        assert_eq!(codes(&summary), [""; 0]);
        (summary.vault.figures.missing, summary.vault.is_stuck) = (Price(7), true);
        assert_eq!(codes(&summary), ["vault_shortfall", "payouts_stuck"]);
        assert!(shortfall(&summary).unwrap().contains("stolen"));
        summary.vault.debtors.push(("alice".to_owned(), Price(7)));
        assert!(shortfall(&summary).unwrap().contains("alice lacks 7"));
    }
}
