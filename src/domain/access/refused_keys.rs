//! The idempotency keys of refused writes, so that an earlier try that is still under way takes no effect.
//!
//! A refusal does not use up a key: the client may remove the cause, and send the request again. So the log index of the
//! refusal is kept, and only a request that is known to have arrived after it is applied.

use serde::{Deserialize, Serialize};

use super::AccessCommand;
use crate::basics::cow_map::Map;
use crate::money::books::BooksCommand;
use crate::money::books::payouts::PaymentId;
use crate::money::books::repairs::Repair;
use crate::{Command, Digest, JobId};

/// At this number of keys, the older half is forgotten.
pub const REFUSED_KEYS_MAX: usize = 32_768;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum WriteKey {
    Job(JobId),
    Balance(Digest),
    Payout(PaymentId),
}

/// The log index of each key's last refusal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefusedKeys(pub(crate) Map<WriteKey, u64>);

impl WriteKey {
    pub fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Submit(submit) => submit.id.is_from_key().then_some(Self::Job(submit.id)),
            Command::Access(AccessCommand::Credit { key, .. }) => Some(Self::Balance(*key)),
            Command::Access(AccessCommand::Books(command)) => match &**command {
                BooksCommand::Credit(change) | BooksCommand::Set(change) => Some(Self::Balance(change.key)),
                BooksCommand::RecordPayment(payment) => Some(Self::Payout(payment.id)),
                BooksCommand::ReversePayment { .. } | BooksCommand::NameUnit { .. } => None,
            },
            Command::Access(AccessCommand::Repair(repair)) => match &**repair {
                Repair::Correct(correction) => Some(Self::Payout(correction.id)),
                Repair::EndWarning => None,
            },
            _ => None,
        }
    }
}

impl RefusedKeys {
    pub(crate) fn was_refused_after(&self, key: WriteKey, index: u64) -> bool {
        self.0.get(&key).is_some_and(|refused| *refused > index)
    }

    pub(crate) fn add(&mut self, key: WriteKey, index: u64) {
        self.0.insert(key, index);
        if self.0.len() < REFUSED_KEYS_MAX {
            return;
        }
        let mut by_age: Vec<(u64, WriteKey)> = self.0.iter().map(|(key, index)| (*index, *key)).collect();
        by_age.sort_unstable();
        for (_, key) in by_age.iter().take(REFUSED_KEYS_MAX / 2) {
            self.0.remove(key);
        }
    }

    /// Returns whether the key was known.
    pub(crate) fn remove(&mut self, key: WriteKey) -> bool {
        self.0.remove(&key).is_some()
    }
}
