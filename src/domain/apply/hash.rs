//! The rolling hash of the state. After each log entry, it takes in the records that the entry has touched.

use blake3::Hasher;
use serde::Serialize;

use super::{Position, Touched};
use crate::basics::encoding::encode;
use crate::basics::feature_level::{ACCESS, BILLS, LEVEL_7, MARKET, RUNS, Rule};
use crate::command::{Applied, Reply};
use crate::journal::kafka::Ingested;
use crate::money::books::Month;
use crate::{Digest, State, Timestamp};

impl State {
    /// Moves to `position` and adds everything that changed to the hash.
    pub(super) fn advance(&mut self, position: Position, at: Timestamp, touched: &Touched, replies: &[Reply]) {
        self.applied = position.index;
        self.applied_term = position.term;
        let mut hash = Hasher::new();
        hash.update(&self.hash.0);
        for number in [position.index, position.term, at.0, self.now.0, self.journal.last_seq(), self.shares.now()] {
            hash.update(&number.to_be_bytes());
        }
        let mut buffer = Vec::with_capacity(1 << 10);
        for id in &touched.jobs {
            absorb(&mut hash, &mut buffer, &(id, self.jobs.get(id)));
        }
        for id in &touched.workers {
            absorb(&mut hash, &mut buffer, &(id, self.workers.get(id)));
        }
        for partition in &touched.partitions {
            absorb(&mut hash, &mut buffer, &(partition, self.kafka.intake.get(partition), self.kafka.cluster()));
            if self.level >= ACCESS {
                absorb(&mut hash, &mut buffer, &self.kafka.epoch(partition));
            }
        }
        for id in &touched.letters {
            absorb(&mut hash, &mut buffer, &(id, self.kafka.letter(*id)));
        }
        for event in &touched.notices {
            self.absorb_callback(&mut hash, &mut buffer, *event);
        }
        for id in &touched.settlements {
            absorb(&mut hash, &mut buffer, &(id, self.chain.settlement(*id)));
        }
        if touched.chain {
            self.absorb_chain(&mut hash, &mut buffer);
        }
        absorb(&mut hash, &mut buffer, &(self.level, self.rules));
        if touched.access {
            absorb(&mut hash, &mut buffer, &(&self.access.policy, self.access.admitted.len()));
        }
        for id in &touched.tokens {
            absorb(&mut hash, &mut buffer, &(id, self.access.token(*id)));
        }
        for id in &touched.replaced {
            absorb(&mut hash, &mut buffer, &(id, self.batches.replaced.0.get(id)));
        }
        for id in &touched.tickets {
            absorb(&mut hash, &mut buffer, &(id, self.access.ticket(*id)));
        }
        if touched.members {
            absorb(&mut hash, &mut buffer, &self.members);
        }
        if touched.archive {
            absorb(&mut hash, &mut buffer, &self.archive.summary());
        }
        self.absorb_files(touched, &mut hash, &mut buffer);
        self.absorb_trust(touched, &mut hash, &mut buffer);
        for id in &touched.accounts {
            absorb(&mut hash, &mut buffer, &(id, self.accounts.workers.get(id), self.accounts.dues.len()));
        }
        if self.level >= BILLS {
            self.absorb_ledger(touched, &mut hash, &mut buffer);
        }
        if self.follows(Rule::Books) {
            self.absorb_books(touched, &mut hash, &mut buffer);
        }
        if self.level >= LEVEL_7 {
            self.absorb_people(touched, &mut hash, &mut buffer);
        }
        for cursor in self.journal.cursors() {
            absorb(&mut hash, &mut buffer, &cursor);
        }
        self.absorb_replies(replies, &mut hash, &mut buffer);
        self.hash = Digest(hash.finalize().into());
    }

    fn absorb_replies(&self, replies: &[Reply], hash: &mut Hasher, buffer: &mut Vec<u8>) {
        if self.follows(Rule::HashedCodes) {
            absorb(hash, buffer, &Vec::from_iter(replies.iter().map(Coded::of)));
        } else {
            absorb(hash, buffer, &replies);
        }
    }

    fn absorb_files(&self, touched: &Touched, hash: &mut Hasher, buffer: &mut Vec<u8>) {
        for key in &touched.files {
            absorb(hash, buffer, &(key, self.files.get(key)));
            if let parts @ [_, ..] = self.files.parts_of(key) {
                absorb(hash, buffer, &parts);
            }
            if self.level >= MARKET {
                absorb(hash, buffer, &(self.files.unstored.get(key), self.files.removals));
            }
        }
        for parent in &touched.parent_outputs {
            absorb(hash, buffer, &(parent, self.files.parent_outputs.get(parent)));
        }
        if touched.file_totals {
            absorb(hash, buffer, &(self.files.quotas, self.files.usage(), self.files.produced.len()));
        }
    }

    fn absorb_trust(&self, touched: &Touched, hash: &mut Hasher, buffer: &mut Vec<u8>) {
        let Self { trust, lots, .. } = self;
        if touched.access && self.level >= MARKET {
            absorb(hash, buffer, &trust.grants);
        }
        for id in &touched.standings {
            absorb(hash, buffer, &(id, trust.trusted.contains(id), trust.blocked.contains(id), trust.departed.get(id)));
        }
        for id in &touched.batches {
            absorb(hash, buffer, &(id, lots.batch(*id)));
        }
        for id in &touched.trials {
            absorb(hash, buffer, &(id, lots.trials.get(id)));
        }
        for id in &touched.lots {
            absorb(hash, buffer, &(id, lots.lot(*id), lots.totals));
        }
    }

    fn absorb_ledger(&self, touched: &Touched, hash: &mut Hasher, buffer: &mut Vec<u8>) {
        let ledger = &self.ledger;
        for client in &touched.balances {
            absorb(hash, buffer, &(client, ledger.totals.get(client), ledger.credits.len()));
        }
        for class in &touched.shortages {
            absorb(hash, buffer, &(class, ledger.shortages.get(class), ledger.shortages.len()));
        }
        touched.tokens.iter().for_each(|id| absorb(hash, buffer, &ledger.tokens.get(id)));
        touched.lots.iter().for_each(|id| absorb(hash, buffer, &ledger.funds.get(id)));
        let vault = &ledger.vault;
        if touched.vault {
            absorb(hash, buffer, &(vault.head, vault.deposits.len(), vault.payees.len(), vault.shares.len()));
        }
        touched.deposits.iter().for_each(|key| absorb(hash, buffer, &(key, vault.deposits.get(key))));
        touched.payees.iter().for_each(|address| absorb(hash, buffer, &(address, vault.payees.get(address))));
    }

    fn absorb_books(&self, touched: &Touched, hash: &mut Hasher, buffer: &mut Vec<u8>) {
        let books = self.books();
        if touched.access {
            absorb(hash, buffer, &(&books.head, books.sheets.len(), books.names.len(), books.payments.len()));
        }
        for client in &touched.balances {
            let sheet = books.sheets.get(&(Month::of(self.now), *client));
            absorb(hash, buffer, &sheet.map(|it| (it.opening, it.spent, it.entries.len(), it.entries.last())));
        }
        for payee in &touched.earnings {
            absorb(hash, buffer, &(payee, books.earned_by(*payee), books.unassigned()));
        }
        touched.payments.iter().for_each(|id| absorb(hash, buffer, &books.payment(*id)));
    }

    fn absorb_people(&self, touched: &Touched, hash: &mut Hasher, buffer: &mut Vec<u8>) {
        if touched.access {
            absorb(hash, buffer, &self.books().repairs.lost);
        }
        if touched.access && self.level >= RUNS {
            absorb(hash, buffer, self.share_rules());
        }
        for key in &touched.refused_keys {
            absorb(hash, buffer, &(key, self.access.refused_keys.0.get(key)));
        }
        for client in &touched.balances {
            absorb(hash, buffer, &(self.binding(*client), self.excess(*client)));
        }
        touched.payments.iter().for_each(|id| absorb(hash, buffer, &self.books().correction(*id)));
        for key in &touched.lists {
            let list = self.batches.lists.get(key);
            absorb(
                hash,
                buffer,
                &(key, list.map(|it| (it.revision, it.is_open, it.digest, it.entry_bytes, &it.stages))),
            );
        }
    }

    fn absorb_callback(&self, hash: &mut Hasher, buffer: &mut Vec<u8>, event: u64) {
        let notice = self.callbacks.notice(event);
        absorb(hash, buffer, &(event, notice));
        if let Some(subject) = notice.and_then(|notice| notice.subject.as_ref()) {
            absorb(hash, buffer, subject);
        }
    }

    /// Hashes the counters, tracked transactions and items to retry. Settlements are hashed one by one, when they
    /// change.
    fn absorb_chain(&self, hash: &mut Hasher, buffer: &mut Vec<u8>) {
        absorb(hash, buffer, &self.chain.counters);
        for (nonce, tracked_nonce) in self.chain.tracked() {
            let hashes: Vec<_> = tracked_nonce.tries.iter().map(|known| known.hash).collect();
            absorb(hash, buffer, &(nonce, hashes, &tracked_nonce.landed));
        }
        for retry in self.chain.retries() {
            absorb(hash, buffer, &(retry.item.seq, retry.tries));
        }
        absorb(hash, buffer, &self.chain.parked_len());
        if let Some(currency) = self.currency() {
            absorb(hash, buffer, currency);
        }
    }
}

/// A reply with the code of each refusal in place of the refusal.
#[derive(Serialize)]
enum Coded<'a> {
    Applied(&'a Applied),
    Refused(&'static str),
    /// Kafka records were taken up to a job that was refused.
    PartlyIngested {
        next: u64,
        code: &'static str,
    },
}

impl<'a> Coded<'a> {
    fn of(reply: &'a Reply) -> Self {
        match reply {
            Ok(Applied::Ingested(Ingested { next, refused: Some(refusal) })) => {
                Self::PartlyIngested { next: *next, code: refusal.code() }
            }
            Ok(applied) => Self::Applied(applied),
            Err(refusal) => Self::Refused(refusal.code()),
        }
    }
}

/// Hashes a value's encoding. Options and lists are encoded with their lengths, so the encoding is unambiguous.
fn absorb(hash: &mut Hasher, buffer: &mut Vec<u8>, value: &impl Serialize) {
    buffer.clear();
    if encode(value, buffer).is_err() {
        // Unreachable: writing to memory does not fail, and no type here has a failing encoder.
        buffer.push(u8::MAX);
    }
    hash.update(buffer);
}
