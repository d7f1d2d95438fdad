//! Amounts, and the commands about costs, balances and payouts.

pub(crate) mod amounts;
pub(crate) mod balance;
pub(crate) mod batch_warnings;
pub(crate) mod bill;
pub(crate) mod bill_by_worker;
pub(crate) mod booked_amount;
pub(crate) mod books;
pub(crate) mod cost;
pub(crate) mod coverage;
pub(crate) mod currency;
pub(crate) mod entry_key;
mod unit;
