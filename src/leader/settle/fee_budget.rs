//! Whether anything may be sent, and whether its fee can be paid. [`super::escrow_budget`] covers the escrow of jobs.
//!
//! If not, settlement pauses with an alarm that says what to do. Nothing is dropped, and settlement continues when the
//! cause is gone.

use ciro_chain::{State as Connection, View, fees, gas};
use ciro_domain::basics::felt::U256;
use ciro_domain::money::chain::{Bounds, SettlementTarget};

use super::alarms::AlarmKind;

/// The money for fees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FeeBudget {
    /// Of the fee token. `None`: unknown.
    pub balance: Option<U256>,
    /// Limit for one transaction.
    pub max_fee: Option<u128>,
    pub max_spend_per_hour: Option<u128>,
    /// Spent in this hour of the clock.
    pub spent: u128,
    /// The most that the pending transactions may cost.
    pub reserved: u128,
}

/// Why a fee can not be paid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortage {
    /// The fee is over the limit for one transaction.
    Fee {
        most: u128,
        limit: u128,
    },
    Balance {
        most: u128,
        balance: U256,
    },
    Hour {
        most: u128,
        spent: u128,
        limit: u128,
    },
}

impl FeeBudget {
    /// # Errors
    ///
    /// What is missing for a transaction with these bounds.
    pub fn check(&self, bounds: &Bounds) -> Result<(), Shortage> {
        let most = fees::max_cost(bounds);
        if let Some(limit) = self.max_fee.filter(|limit| most > *limit) {
            return Err(Shortage::Fee { most, limit });
        }
        let wanted = U256 { high: 0, low: most.saturating_add(self.reserved) };
        if let Some(balance) = self.balance.filter(|balance| *balance < wanted) {
            return Err(Shortage::Balance { most: wanted.low, balance });
        }
        let spent = self.spent.saturating_add(self.reserved);
        match self.max_spend_per_hour.filter(|limit| spent.saturating_add(most) > *limit) {
            Some(limit) => Err(Shortage::Hour { most, spent, limit }),
            None => Ok(()),
        }
    }

    /// The most that one more transaction may cost. `None`: no limit is known. Only half of the balance counts, since
    /// other fees may be charged first.
    fn left(&self) -> Option<u128> {
        let balance = self.balance.map(|balance| if balance.high == 0 { balance.low } else { u128::MAX } / 2);
        let taken = self.spent.saturating_add(self.reserved);
        let left = [
            self.max_fee,
            balance.map(|balance| balance.saturating_sub(self.reserved)),
            self.max_spend_per_hour.map(|limit| limit.saturating_sub(taken)),
        ];
        left.into_iter().flatten().min()
    }

    /// Bounds for a replacement of a transaction that does not land. `before`: the bounds of the last version. `now`:
    /// those that it would get today. The `last` possible version gets as much as the budget allows: unused fees are
    /// not charged, and a nonce that does not land blocks all after it.
    ///
    /// # Errors
    ///
    /// What is missing for that.
    pub fn replacement(&self, before: &Bounds, now: &Bounds, last: bool) -> Result<Bounds, Shortage> {
        let bounds = gas::capped(fees::raised(before, now));
        self.check(&bounds)?;
        Ok(match self.left().filter(|_| last) {
            Some(left) => fees::widened(&bounds, left),
            None => bounds,
        })
    }
}

impl Shortage {
    pub fn alarm(&self) -> (AlarmKind, String) {
        match self {
            Self::Fee { most, limit } => (
                AlarmKind::FeeTooHigh,
                format!(
                    "nothing is sent: one call can cost up to {most} fri now, but blockchain.max_fee is {limit}. Wait \
                     until gas is cheaper, or raise max_fee"
                ),
            ),
            Self::Balance { most, balance } => (
                AlarmKind::BalanceLow,
                format!(
                    "nothing is sent: the account has {} fri for fees, but up to {most} fri are needed. Send STRK to \
                     it: `blockchain account fund-hint`",
                    shown(*balance)
                ),
            ),
            Self::Hour { most, spent, limit } => (
                AlarmKind::SpendLimit,
                format!(
                    "nothing is sent in this hour: {spent} fri of blockchain.max_spend_per_hour ({limit}) are spent or \
                     in flight, and the next transaction can cost {most}"
                ),
            ),
        }
    }
}

/// What an error code of the contract is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    /// This item alone.
    Item,
    /// The payer has too little of the payment token, or has allowed the contract too little.
    Payment,
    /// A later leader or another cluster uses the account.
    Epoch,
    /// The contract or its token accepts nothing from us now.
    Shut,
}

pub(super) fn blame(code: &str) -> Blame {
    let code = code.to_ascii_lowercase();
    let has = |part: &str| code.contains(part);
    match code.as_str() {
        "stale_epoch" => Blame::Epoch,
        "not_coordinator" => Blame::Shut,
        // The contract's own word, and those of tokens.
        _ if has("pause") => Blame::Shut,
        "allowance_too_low" | "balance_too_low" | "token_refused" => Blame::Payment,
        // Other tokens may answer with a sentence, in which `_` replaces all characters but letters.
        _ if has("allowance") || has("insufficient_balance") || has("u256_sub_overflow") => Blame::Payment,
        _ => Blame::Item,
    }
}

fn shown(number: U256) -> String {
    if number.high == 0 { number.low.to_string() } else { number.to_string() }
}

/// The reason why nothing can be sent at all, as this node sees the chain.
pub(super) fn block_reason(
    view: &View,
    target: &SettlementTarget,
    known: Option<&SettlementTarget>,
) -> Option<(AlarmKind, String)> {
    if let Some(known) = known.filter(|known| *known != target) {
        return Some((AlarmKind::OtherChain, other_target(known, target)));
    }
    let told = || view.last_error.clone().unwrap_or_else(|| "it has not answered yet".to_owned());
    match view.state {
        Connection::Connected => {}
        Connection::Connecting | Connection::Down => {
            let text = format!("the chain cannot be used: {}. Jobs continue and are settled later", told());
            return Some((AlarmKind::Down, text));
        }
        Connection::Paused => return Some((AlarmKind::Paused, format!("nothing is sent: {}", told()))),
        Connection::Disabled => return Some((AlarmKind::Down, "the chain is disabled on this node".to_owned())),
    }
    let contract = view.contract.as_ref()?;
    if contract.paused == Some(true) {
        let text = "nothing is sent: the contract is paused until its admin unpauses it".to_owned();
        return Some((AlarmKind::Paused, text));
    }
    if contract.coordinator == Some(false) {
        let text = format!(
            "nothing is sent: account {} is not a coordinator of contract {}. The contract's admin can add it \
             (set_coordinator)",
            target.account, target.contract
        );
        return Some((AlarmKind::Paused, text));
    }
    let account = view.account.as_ref()?;
    let text = match (account.nonce, account.key_fits) {
        (None, _) => format!("nothing is sent: account {} is not deployed", target.account),
        (_, Some(false)) => format!("nothing is sent: the keystore's key is not that of account {}", target.account),
        (_, None) => "nothing is sent: this node has no key. Set blockchain.keystore and its password".to_owned(),
        _ => return None,
    };
    Some((AlarmKind::AccountUnusable, text))
}

fn other_target(known: &SettlementTarget, found: &SettlementTarget) -> String {
    let show = |target: &SettlementTarget| {
        let chain = String::from_utf8(target.chain_id.text().to_vec()).unwrap_or_else(|_| target.chain_id.to_string());
        format!("contract {} by account {} on {chain}", target.contract, target.account)
    };
    format!(
        "nothing is sent: the cluster has settled with {}, but this node is configured for {}. Restore the \
         configuration, or accept the change with `blockchain reset`. Past settlements stay as they are",
        show(known),
        show(found)
    )
}

#[cfg(test)]
#[path = "tests/fee_budget.rs"]
mod tests;
