//! Compares the contents of the vault with the log, for the leader that has read them.

use std::collections::{BTreeMap, BTreeSet};

use super::{CHANGES_MAX, OnChain, Reading, Terms, VaultId};
use crate::basics::felt::Felt;
use crate::{Price, State, Timestamp};

/// The vault in one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    pub vault: VaultId,
    pub terms: Terms,
    pub block: u64,
    /// Of the block, in Unix seconds.
    pub time: u64,
    pub deposits: Vec<OnChain>,
    /// The totals that payees were paid.
    pub payees: BTreeMap<Felt, Price>,
}

impl Contents {
    /// The next reading to log; `None` if there is nothing new and no round is due. A deposit for an unknown client stays
    /// out of the log until that client has a token, unless the cluster has charged it before a restore.
    pub fn news(&self, state: &State, now: Timestamp) -> Option<Reading> {
        let vault = state.vault();
        let is_new = |it: &&OnChain| match vault.deposits.get(&it.key()) {
            Some(known) => known.on_chain != **it,
            None => it.charged.0 > 0 || state.access().client_name(it.client).is_some(),
        };
        let deposits: Vec<_> = self.deposits.iter().filter(is_new).copied().take(CHANGES_MAX).collect();
        let keys: BTreeSet<_> = self.deposits.iter().map(OnChain::key).collect();
        let removed = vault.deposits.iter().map(|(key, _)| *key).filter(|key| !keys.contains(key));
        let removed: Vec<_> = removed.take(CHANGES_MAX).collect();
        let payees: Vec<_> = self.changed_payees(state).take(CHANGES_MAX).collect();
        let longest = deposits.len().max(removed.len()).max(payees.len());
        let Self { vault, terms, block, time, .. } = *self;
        let is_complete = longest < CHANGES_MAX;
        (longest > 0 || self.is_awaited(state, now)).then_some(Reading {
            vault,
            terms,
            block,
            time,
            deposits,
            removed,
            payees,
            is_complete,
        })
    }

    fn changed_payees(&self, state: &State) -> impl Iterator<Item = (Felt, Price)> {
        let known = &state.vault().payees;
        let changed = self.payees.iter().filter(|(payee, paid)| known.get(payee).is_none_or(|it| it.paid != **paid));
        let removed = known.iter().filter(|(payee, it)| it.paid.0 > 0 && !self.payees.contains_key(payee));
        changed.map(|(payee, paid)| (*payee, *paid)).chain(removed.map(|(payee, _)| (*payee, Price(0))))
    }

    /// Whether the log needs a reading, although no deposit or payee has changed.
    fn is_awaited(&self, state: &State, now: Timestamp) -> bool {
        let head = &state.vault().head;
        let Some((_, read)) = head.read else { return true };
        let has_unread_transaction = state.chain().vault_blocks().flatten().any(|it| read < it && it <= self.block);
        has_unread_transaction || head.terms != self.terms || now.since(head.round_at) >= self.terms.interval_ms()
    }
}
