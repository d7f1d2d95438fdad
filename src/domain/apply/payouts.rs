//! Adds the bills that credit pays to the [earnings of payees](crate::money::books::payouts), and notes payments by hand.

use std::sync::Arc;

use super::Applier;
use crate::access::AccessError;
use crate::money::books::payouts::{Earned, NewPayment, PAYEES_MAX, PAYMENTS_MAX, Payee, Payment, PaymentId};
use crate::{Price, WorkerId};

impl Applier<'_> {
    pub(super) fn owe_from_credit(&mut self, worker: WorkerId, amount: Price) {
        let payee = self.state.payout_address(worker).map_or(Payee::Worker(worker), Payee::Address);
        let name = self.state.worker(worker).and_then(|it| it.capabilities.name()).map(Arc::from);
        let books = &mut self.state.ledger.books;
        let known = books.payees.get(&payee);
        if known.is_none() && books.payees.len() >= PAYEES_MAX {
            books.head.unassigned = books.head.unassigned.plus(amount);
        } else {
            let (earned, paid) = known.map_or((amount, Price(0)), |it| (it.earned.plus(amount), it.paid));
            let worker_name = name.or_else(|| known.filter(|it| it.worker == worker)?.worker_name.clone());
            books.payees.insert(payee, Earned { earned, paid, worker, worker_name });
        }
        self.touched.earnings.insert(payee);
    }

    pub(super) fn record_payment(&mut self, new: &NewPayment) -> Result<bool, AccessError> {
        let (books, refused) = (self.state.books(), |why: String| Err(AccessError::BooksRefused(why)));
        match books.payment(new.id) {
            Some(known) if known.reversal.is_some() => {
                return refused("the payment with this idempotency key was reversed: use another key".to_owned());
            }
            Some(known) if (known.noted.payee, known.noted.amount) == (new.payee, new.amount) => return Ok(false),
            Some(known) => {
                return refused(format!(
                    "a payment of {} has the same idempotency key",
                    self.in_words(known.noted.amount)
                ));
            }
            None => {}
        }
        let Some(owed) = books.earned_by(new.payee).map(Earned::owed) else {
            return refused(format!("{} is not in the list of payees", new.payee));
        };
        if new.amount > owed {
            let [amount, owed] = [new.amount, owed].map(|amount| self.in_words(amount));
            return refused(format!("the payment of {amount} is more than the {owed} that is owed"));
        }
        self.drop_oldest_payment();
        self.store_payment(Payment { noted: new.clone(), at: self.state.now, reversal: None }, Price::plus);
        Ok(true)
    }

    pub(super) fn reverse_payment(&mut self, id: PaymentId, note: &str) -> Result<bool, AccessError> {
        let unknown = || AccessError::BooksRefused(format!("no payment has the id {id}"));
        let payment = self.state.books().payment(id).ok_or_else(unknown)?.clone();
        if payment.reversal.is_some() {
            return Ok(false);
        }
        self.store_payment(Payment { reversal: Some((self.state.now, note.into())), ..payment }, Price::minus);
        Ok(true)
    }

    /// `change` gives the payee's new total from the old one and the payment's amount.
    fn store_payment(&mut self, payment: Payment, change: fn(Price, Price) -> Price) {
        let NewPayment { id, payee, amount, .. } = payment.noted;
        let books = &mut self.state.ledger.books;
        if let Some(earned) = books.payees.get_mut(&payee) {
            earned.paid = change(earned.paid, amount);
        }
        books.payments.insert(id, Arc::new(payment));
        self.touched.earnings.insert(payee);
        self.touched.payments.insert(id);
    }

    /// Does nothing unless the list is full.
    fn drop_oldest_payment(&mut self) {
        let payments = &mut self.state.ledger.books.payments;
        if payments.len() >= PAYMENTS_MAX
            && let Some((&oldest, _)) = payments.iter().min_by_key(|(_, payment)| payment.at)
        {
            payments.remove(&oldest);
        }
    }
}
