//! The sums of the [books](crate::money::books).

use std::collections::BTreeSet;

use crate::basics::feature_level::Rule;
use crate::{Price, State};

pub(super) fn check(state: &State) {
    let books = state.books();
    assert_eq!(books.since().is_some(), state.follows(Rule::Books));
    for client in BTreeSet::from_iter(books.sheets.iter().map(|((_, client), _)| *client)) {
        let openings = books.sheets_of(client).skip(1).map(|(_, sheet)| sheet.opening);
        for ((month, sheet), next) in books.sheets_of(client).zip(openings.chain([state.unspent_total(client)])) {
            assert_eq!(sheet.closing(), next, "the statement of {month} does not add up: {sheet:?}");
        }
    }
    assert_eq!(books.head.entries, books.sheets.iter().map(|(_, sheet)| sheet.entries.len() as u64).sum::<u64>());
    for (payee, earned) in books.payees() {
        let payments = books.payments().filter(|it| it.noted.payee == payee && it.reversal.is_none());
        assert_eq!(earned.paid, payments.map(|it| it.noted.amount).sum(), "the payments to {payee}");
        assert!(earned.paid <= earned.earned, "{payee} was paid more than it has earned");
    }
    let uses_credit = books.since().is_some() && state.vault().id().is_none();
    for job in state.active_jobs_after(None) {
        assert_eq!(job.spec.is_paid_from_credit(), uses_credit && job.spec.prepaid_by().is_some());
    }
}

/// Without a vault, payees earn exactly what the statements show as spent, and their corrections.
pub(super) fn check_step(was: &State, is: &State) {
    let has_vault = was.vault().id().or(is.vault().id()).is_some();
    if has_vault || was.books().head.dropped != is.books().head.dropped {
        return;
    }
    let difference = |state: &State| {
        let books = state.books();
        let earned: Price = books.payees().map(|(_, it)| it.earned).chain([books.unassigned()]).sum();
        let corrected: i128 = books.corrections().map(|(_, it)| it.amount).sum();
        books.sheets.iter().map(|(_, sheet)| sheet.spent).sum::<i128>() + corrected - i128::try_from(earned.0).unwrap()
    };
    assert_eq!(difference(was), difference(is), "clients have spent another amount than payees have earned");
}
