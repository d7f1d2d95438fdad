//! A currency in answers.

use ciro_domain::money::currency::Currency;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Currency)]
pub struct CurrencyBody {
    pub symbol: String,
    /// One of this currency is 10^decimals of the unit in which the API writes amounts.
    pub decimals: u32,
}

impl CurrencyBody {
    pub fn of(currency: &Currency) -> Self {
        Self { symbol: currency.symbol().to_owned(), decimals: currency.decimals() }
    }
}
