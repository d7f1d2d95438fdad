//! `/balance`, `/balances` and `/payouts`: what clients have for their jobs, and what owners are owed.

mod balances;
pub mod budgets;
mod fields;
mod lost_times;
mod payouts;
mod repairs;
mod statements;
mod unit;

use crate::route::Route;

const BODY_MAX: usize = 8 << 10;

pub fn routes() -> Vec<Route> {
    let balances = [balances::routes(), budgets::routes(), vec![statements::route(), unit::route()]];
    [balances.concat(), payouts::routes(), repairs::routes()].concat()
}
