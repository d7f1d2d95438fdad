//! [Repairs](crate::money::books::repairs) the books after a restore.

use std::sync::Arc;

use super::Applier;
use crate::Price;
use crate::access::AccessError;
use crate::money::books::payouts::{Earned, NO_WORKER, PAYEES_MAX, Payee};
use crate::money::books::repairs::{CORRECTIONS_MAX, Correction, Repair};

impl Applier<'_> {
    pub(super) fn repair(&mut self, repair: &Repair) -> Result<bool, AccessError> {
        match repair {
            Repair::Correct(correction) => self.correct_earnings(correction),
            Repair::EndWarning => Ok(self.end_warning()),
        }
    }

    /// The first log entry of a restored cluster shows how much time was lost.
    pub(super) fn note_time_lost_by_restore(&mut self) {
        if self.state.ledger.books.repairs.end_lost_time(self.state.now) {
            self.touched.access = true;
        }
    }

    /// A restore below this level has lost nothing after the level is raised.
    pub(super) fn adopt_lost_time(&mut self) {
        if let Some(from) = self.state.books().restored_from() {
            self.state.ledger.books.repairs.begin_lost_time(from);
            self.note_time_lost_by_restore();
        }
    }

    fn end_warning(&mut self) -> bool {
        let mut was_open = false;
        for lost in &mut self.state.ledger.books.repairs.lost {
            was_open |= !std::mem::replace(&mut lost.is_checked, true);
        }
        was_open
    }

    fn correct_earnings(&mut self, new: &Correction) -> Result<bool, AccessError> {
        let refused = |why: String| Err(AccessError::BooksRefused(why));
        let books = self.state.books();
        match books.correction(new.id) {
            Some((_, known)) if (known.payee, known.amount) == (new.payee, new.amount) => return Ok(false),
            Some(_) => return refused("another correction has the same idempotency key".to_owned()),
            None => {}
        }
        let known = books.earned_by(new.payee).cloned();
        if books.repairs.corrections.len() >= CORRECTIONS_MAX || (known.is_none() && books.payees.len() >= PAYEES_MAX) {
            return Err(AccessError::ListFull { limit: CORRECTIONS_MAX as u64 });
        }
        let known = known.unwrap_or_else(|| self.new_payee(new.payee));
        let earned = match known.earned.0.checked_add_signed(new.amount) {
            Some(earned) if i128::try_from(earned).is_err() => {
                return refused("the earnings would be too large".to_owned());
            }
            Some(earned) if earned >= known.paid.0 => Price(earned),
            _ => return refused(format!("at most the {} that is owed can be subtracted", self.in_words(known.owed()))),
        };
        let books = &mut self.state.ledger.books;
        books.payees.insert(new.payee, Earned { earned, ..known });
        books.repairs.corrections.insert(new.id, Arc::new((self.state.now, new.clone())));
        self.touched.earnings.insert(new.payee);
        self.touched.payments.insert(new.id);
        Ok(true)
    }

    /// A restore may have lost all that a payee has earned, and its workers too.
    fn new_payee(&self, payee: Payee) -> Earned {
        let worker = match payee {
            Payee::Worker(worker) => Some(worker),
            Payee::Address(to) => {
                self.state.workers().map(|it| it.id).find(|id| self.state.payout_address(*id) == Some(to))
            }
        };
        let worker_name = worker.and_then(|id| self.state.worker(id)?.capabilities.name()).map(Arc::from);
        Earned { earned: Price(0), paid: Price(0), worker: worker.unwrap_or(NO_WORKER), worker_name }
    }
}
