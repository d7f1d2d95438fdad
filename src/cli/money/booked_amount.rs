//! Amounts for balances and payouts. A mistake in one is money, so `1.000EUR` is not taken for one euro.

use std::str::FromStr;

use ciro_domain::Price;
use ciro_domain::money::books::is_chain_token;
use ciro_domain::money::currency::{Amount, Currency, NotAnAmount, USUAL_DECIMALS};

use super::currency::Money;
use crate::error::Failure;

#[derive(Clone, Debug)]
pub struct BookedAmount {
    amount: Amount,
    /// The digits before and after the point, if that may separate thousands.
    groups: Option<(String, String)>,
}

impl FromStr for BookedAmount {
    type Err = NotAnAmount;

    fn from_str(text: &str) -> Result<Self, NotAnAmount> {
        let number = text.trim().split(|letter: char| !letter.is_ascii_digit() && letter != '.').next();
        let groups = number.and_then(|number| number.split_once('.'));
        let groups = groups.filter(|(whole, rest)| rest.len() == 3 && !whole.trim_start_matches('0').is_empty());
        Ok(Self { amount: text.parse()?, groups: groups.map(|(whole, rest)| (whole.to_owned(), rest.to_owned())) })
    }
}

impl BookedAmount {
    /// The amount in the smallest unit. `name` is for errors.
    pub(crate) fn resolve(&self, name: &str, money: &Money) -> Result<Price, Failure> {
        let currency = money.currency.as_ref();
        if let Some(((whole, rest), currency)) = self.groups.as_ref().zip(currency.filter(|it| has_ambiguous_point(it)))
        {
            let symbol = currency.symbol();
            let fraction = match currency.decimals() {
                USUAL_DECIMALS => format!("{whole}.{rest}0{symbol} for a fraction"),
                _ => "fewer decimals".to_owned(),
            };
            let message = format!("{name}: {whole}.{rest} is ambiguous, because the point may separate thousands");
            return Err(
                Failure::usage(message).hint(format!("write {whole}{rest}{symbol} for thousands, or {fraction}"))
            );
        }
        money.units(&self.amount).map_err(|problem| Failure::usage(format!("{name}: {problem}")))
    }
}

/// People write a unit with the usual decimals as they write one with cents. Other decimals were the operator's choice.
fn has_ambiguous_point(currency: &Currency) -> bool {
    currency.decimals() < 3 || (currency.decimals() == USUAL_DECIMALS && !is_chain_token(currency.symbol()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_before_three_digits_is_ambiguous_in_a_unit_that_people_write_with_cents() {
        let read = |text: &str, decimals| {
            let amount: BookedAmount = text.parse().ok()?;
            Some(amount.resolve("amount", &Money { currency: Currency::new("EUR", decimals), is_unit: true }).ok()?.0)
        };
        for text in ["1.000EUR", " 12.500 eur", "1.000", "1,000EUR", "1.000.000EUR"] {
            assert_eq!([read(text, 0), read(text, 2), read(text, 6)], [None; 3], "{text}");
        }
        let amounts = [read("1.000EUR", 3), read("1.00EUR", 2), read("0.500EUR", 2), read("1000EUR", 2)];
        assert_eq!(amounts, [1_000, 100, 50, 100_000].map(Some));
        let amounts = [read("12.3450EUR", 6), read("0.125EUR", 6), read("1.000EUR", 4)];
        assert_eq!(amounts, [12_345_000, 125_000, 10_000].map(Some));
        let in_tokens = "1.500USDC".parse::<BookedAmount>().unwrap();
        assert_eq!(
            in_tokens.resolve("amount", &Money { currency: Currency::new("USDC", 6), is_unit: false }).ok(),
            Some(Price(1_500_000))
        );
    }
}
