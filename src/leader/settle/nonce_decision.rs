//! Decides what to do for each tracked nonce, from what the chain says. Without I/O.
//!
//! A transaction that the chain does not know is sent again unchanged until it lands or its nonce is used. So a lost
//! answer does no harm. A transaction that does not land is replaced by one with the same nonce and higher fees. A
//! landed one is tracked until enough blocks are above it, since blocks may be reorganised.
//!
//! Chain nodes may lag behind each other, so one answer is not enough to give up a transaction. [`Rules`] say how long
//! the answers must agree.

use std::time::Duration;

use ciro_domain::money::chain::{Confirmation, Landed, TRIES_MAX, TrackedNonce};

/// The chain's answers about a tracked nonce. The account's nonce was read first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ChainAnswers {
    /// The account's next nonce.
    pub account_nonce: u64,
    /// The newest version of the transaction that the chain knows.
    pub found: Option<Landed>,
    /// The chain waits for a lower nonce that is not in the log.
    pub gap: bool,
    /// The transaction before this one is given up in the same turn.
    pub orphan: bool,
    /// Number of the newest closed block.
    pub head: u64,
}

/// Why a node refused a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransactionRefusal {
    /// The nonce is used, maybe by this very transaction: the chain is asked for its hash.
    NonceUsed,
    /// The fee is too low, because prices rose or another transaction has the same nonce.
    FeeTooLow,
    /// The account has too little money, or the signature is refused. Another version does not help.
    Retryable,
    /// The node will never accept this transaction.
    Final,
}

/// What this leader did for a nonce, and how long ago.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SendStatus {
    /// This leader prepared the newest version, and nobody has sent it.
    pub unsent: bool,
    /// Since the newest version was first sent.
    pub first_sent: Option<Duration>,
    pub last_sent: Option<Duration>,
    /// A node has confirmed that it has the transaction.
    pub accepted: bool,
    pub refused: Option<TransactionRefusal>,
    /// Consecutive refusals.
    pub refusals: u32,
    /// How long the chain's answers have contradicted the log: the transaction is unknown although its nonce is used or
    /// it had landed, or a nonce is missing before it.
    pub contradicted: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rules {
    /// Pause before a transaction is sent again: if a node has it, and if none has.
    pub resend: Duration,
    pub retry: Duration,
    /// Time without landing after which the fee is raised.
    pub replace: Duration,
    /// How long the chain's answers must contradict the log before the log is changed.
    pub patience: Duration,
    /// The same, for cases where sent transactions would be given up.
    pub long_patience: Duration,
    /// How long an endpoint that lags may lack a closed block.
    pub lag: Duration,
    pub watch_blocks: u64,
}

/// Final refusals in a row before the transaction is given up.
const FINAL_MAX: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Send the newest version, unchanged.
    Send,
    /// Prepare a version with a higher fee.
    Replace,
    Landed(Box<Landed>),
    Lost,
    /// Give up the transaction, and plan its items again.
    Abandon,
    Close,
    Wait,
}

impl Rules {
    /// For a transaction that has not landed, as far as the log knows.
    pub fn for_pending(
        &self,
        nonce: u64,
        tracked_nonce: &TrackedNonce,
        answers: &ChainAnswers,
        status: &SendStatus,
    ) -> Decision {
        if let Some(landed) = &answers.found {
            return Decision::Landed(Box::new(landed.clone()));
        }
        // The chain would wait for the nonce before.
        if answers.orphan && status.unsent && tracked_nonce.tries.len() == 1 {
            return Decision::Abandon;
        }
        if answers.account_nonce > nonce {
            return if lasts(status.contradicted, self.patience) { Decision::Abandon } else { Decision::Wait };
        }
        if answers.gap {
            return if lasts(status.contradicted, self.long_patience) { Decision::Abandon } else { Decision::Wait };
        }
        let (Some(first), Some(last)) = (status.first_sent, status.last_sent) else { return Decision::Send };
        let more = tracked_nonce.tries.len() < TRIES_MAX;
        match status.refused {
            Some(TransactionRefusal::FeeTooLow) if more => {
                // Prices change with each block. The pause grows so that some versions are left when a node has seen
                // the new price.
                let made = u32::try_from(tracked_nonce.tries.len()).unwrap_or(u32::MAX);
                let pause = self.retry.saturating_mul(made.saturating_sub(1));
                return if last >= pause { Decision::Replace } else { Decision::Wait };
            }
            Some(TransactionRefusal::Final) if status.refusals >= FINAL_MAX => return Decision::Abandon,
            _ => {}
        }
        if status.accepted && more && first >= self.replace {
            return Decision::Replace;
        }
        let pause = if status.accepted { self.resend } else { self.retry };
        if last >= pause { Decision::Send } else { Decision::Wait }
    }

    /// For a transaction that landed as `known`.
    pub fn for_landed(&self, nonce: u64, known: &Landed, answers: &ChainAnswers, status: &SendStatus) -> Decision {
        let Some(found) = &answers.found else {
            // If its nonce is free again, it has to be sent again. Otherwise another chain node may know it.
            let patience = if answers.account_nonce > nonce { self.long_patience } else { self.patience };
            let lag = if known.confirmation > Confirmation::Preconfirmed { self.lag } else { Duration::ZERO };
            return if lasts(status.contradicted, patience.max(lag)) { Decision::Lost } else { Decision::Wait };
        };
        if found.hash != known.hash || found.reverted.is_some() != known.reverted.is_some() {
            return Decision::Lost;
        }
        if found.confirmation == known.confirmation && found.block != known.block && known.block.is_some() {
            return Decision::Lost;
        }
        if found.confirmation > known.confirmation {
            // `known` has the shortened reason.
            return Decision::Landed(Box::new(Landed { reverted: known.reverted.clone(), ..found.clone() }));
        }
        if self.is_done(known, answers.head) { Decision::Close } else { Decision::Wait }
    }

    /// Whether a landed transaction need not be tracked any longer.
    pub fn is_done(&self, known: &Landed, head: u64) -> bool {
        let deep = known.block.is_some_and(|block| head.saturating_sub(block.number) >= self.watch_blocks);
        known.confirmation == Confirmation::AcceptedL1 || (known.confirmation == Confirmation::AcceptedL2 && deep)
    }
}

fn lasts(since: Option<Duration>, long_enough: Duration) -> bool {
    since.is_some_and(|since| since >= long_enough)
}

#[cfg(test)]
#[path = "tests/nonce_decision.rs"]
mod tests;
