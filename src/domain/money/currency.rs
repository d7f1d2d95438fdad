//! Amounts as people write and read them, such as `0.138 STRK`.
//!
//! Invariants
//!
//! * A plain integer is always in the token's smallest unit.
//! * An amount that somebody wrote is converted exactly or refused. Only displayed amounts of tokens with more than
//!   [`USUAL_DECIMALS`] are rounded.
//! * The web UI (`amounts.js`) and the Python package (`_amounts.py`) show amounts by the same rules.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Price;

/// 10^38 is the highest power of ten that an amount can hold.
const DECIMALS_MAX: u32 = 38;

/// The decimals of a unit whose operator names none. Currencies with at most so many are shown as ordinary money.
pub const USUAL_DECIMALS: u32 = 6;

/// A rounded amount keeps at least this many significant digits, and this many decimals.
const SHOWN_DIGITS: u32 = 6;
const SHOWN_DECIMALS: u32 = 4;

/// The token in which jobs are paid, or the unit that an operator has named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Currency {
    symbol: String,
    decimals: u32,
}

/// An amount in a flag or a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Amount {
    Units(Price),
    /// `digits` ÷ 10^`scale` tokens.
    Tokens {
        digits: u128,
        scale: u32,
        symbol: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not an amount: expected a whole number below 2^128, or a number with the letters of the cluster's currency, such as 2.50 EUR or 0.5 STRK; a comma or a sign such as € is not allowed"
)]
pub struct NotAnAmount;

impl Currency {
    /// `None` if amounts could not be written with this symbol or this many decimals.
    pub fn new(symbol: &str, decimals: u32) -> Option<Self> {
        (is_symbol(symbol) && decimals <= DECIMALS_MAX).then(|| Self { symbol: symbol.to_owned(), decimals })
    }

    /// The token in which Starknet takes its fees.
    pub fn strk() -> Self {
        Self { symbol: "STRK".to_owned(), decimals: 18 }
    }

    pub fn symbol(&self) -> &str {
        &self.symbol
    }

    pub fn decimals(&self) -> u32 {
        self.decimals
    }

    /// Such as `EUR with 2 decimals`.
    pub fn describe(&self) -> String {
        format!("{} with {}", self.symbol, crate::basics::plural::counted(self.decimals, "decimal"))
    }

    /// An amount with its sign and all decimals, and without the symbol, such as `-2.50`.
    pub fn exact(&self, amount: i128) -> String {
        let number = with_point(amount.unsigned_abs(), self.decimals);
        format!("{}{}", if amount < 0 { "-" } else { "" }, number.trim_end_matches('.'))
    }

    /// An amount for people, with its sign and symbol. Ordinary money keeps its cents, and has more digits only where
    /// the amount has them: `-2.50 EUR` and `0.00125 EUR`.
    pub fn unrounded(&self, amount: i128) -> String {
        format!("{}{}", if amount < 0 { "-" } else { "" }, self.written(amount.unsigned_abs(), self.decimals))
    }

    /// Writes `digits` ÷ 10^`scale` with the symbol.
    fn written(&self, digits: u128, scale: u32) -> String {
        let kept = match self.decimals {
            0..=3 => self.decimals as usize,
            4..=USUAL_DECIMALS => 2,
            _ => 0,
        };
        let number = with_point(digits, scale);
        let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
        let number = format!("{whole}.{:0<kept$}", fraction.trim_end_matches('0'));
        format!("{} {}", number.trim_end_matches('.'), self.symbol)
    }

    /// Whether amounts mean the same in both. The case of the symbol does not matter.
    pub fn matches(&self, other: &Self) -> bool {
        self.symbol.eq_ignore_ascii_case(&other.symbol) && self.decimals == other.decimals
    }
}

/// An amount for people, as [`Currency::unrounded`] writes it. Only the long fractions of a token are rounded up, so that
/// a displayed price is always enough.
pub fn show(amount: Price, currency: Option<&Currency>) -> String {
    let Some(currency) = currency else { return amount.to_string() };
    let decimals = currency.decimals;
    if decimals <= USUAL_DECIMALS {
        return currency.written(amount.0, decimals);
    }
    let length = amount.0.checked_ilog10().unwrap_or(0) + 1;
    let dropped = length.saturating_sub(SHOWN_DIGITS).min(decimals.saturating_sub(SHOWN_DECIMALS));
    let digits = amount.0.div_ceil(10_u128.pow(dropped));
    currency.written(digits, decimals - dropped)
}

/// A hundredth of ordinary money. The value of a token is unknown, so there it is the smallest unit.
pub fn cent(currency: Option<&Currency>) -> Price {
    let decimals = currency.map(Currency::decimals).filter(|decimals| *decimals <= USUAL_DECIMALS);
    Price(10_u128.pow(decimals.unwrap_or(0).saturating_sub(2)))
}

impl Amount {
    pub fn is_zero(&self) -> bool {
        matches!(self, Self::Units(Price(0)) | Self::Tokens { digits: 0, .. })
    }

    pub fn symbol(&self) -> Option<&str> {
        if let Self::Tokens { symbol, .. } = self { Some(symbol) } else { None }
    }

    /// The amount in the smallest unit.
    ///
    /// # Errors
    ///
    /// The amount is in another token, has too many decimals, or is too large.
    pub fn resolve(&self, currency: Option<&Currency>) -> Result<Price, String> {
        match (self, currency) {
            (Self::Units(units), _) => Ok(*units),
            (_, None) => Err(format!("{self} names a token, but the cluster knows none: write a whole number")),
            (Self::Tokens { symbol, .. }, Some(currency)) if !symbol.eq_ignore_ascii_case(&currency.symbol) => {
                Err(format!("{self} is in another token: expected {}", currency.symbol))
            }
            (Self::Tokens { digits, scale, .. }, Some(Currency { decimals, .. })) => {
                let zeros =
                    decimals.checked_sub(*scale).ok_or_else(|| format!("{self} has more than {decimals} decimals"))?;
                let units = 10_u128.checked_pow(zeros).and_then(|factor| factor.checked_mul(*digits));
                units.map(Price).ok_or_else(|| format!("{self} is too large"))
            }
        }
    }
}

impl Default for Amount {
    fn default() -> Self {
        Self::Units(Price(0))
    }
}

impl FromStr for Amount {
    type Err = NotAnAmount;

    fn from_str(text: &str) -> Result<Self, NotAnAmount> {
        let text = text.trim();
        let Some(end) = text.find(|letter: char| !letter.is_ascii_digit() && letter != '.') else {
            return text.parse().map(Self::Units).map_err(|_| NotAnAmount);
        };
        let (number, symbol) = text.split_at(end);
        let symbol = symbol.trim_start();
        if !is_symbol(symbol) || !number.ends_with(|last: char| last.is_ascii_digit()) {
            return Err(NotAnAmount);
        }
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let fraction = fraction.trim_end_matches('0');
        let digits = format!("0{whole}{fraction}").parse().map_err(|_| NotAnAmount)?;
        let scale = u32::try_from(fraction.len()).ok().filter(|scale| *scale <= DECIMALS_MAX).ok_or(NotAnAmount)?;
        Ok(Self::Tokens { digits, scale, symbol: symbol.to_owned() })
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Units(units) => units.fmt(f),
            Self::Tokens { digits, scale, symbol } => {
                write!(f, "{} {symbol}", with_point(*digits, *scale).trim_end_matches('0').trim_end_matches('.'))
            }
        }
    }
}

fn with_point(digits: u128, decimals: u32) -> String {
    let mut number = format!("{digits:0width$}", width = decimals as usize + 1);
    number.insert(number.len() - decimals as usize, '.');
    number
}

/// A symbol begins with two letters, so that `1e18` and `5k` are not taken for amounts of a token.
fn is_symbol(text: &str) -> bool {
    (2..=31).contains(&text.len())
        && text.bytes().take(2).all(|byte| byte.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn in_usdc(text: &str) -> Option<u128> {
        Some(text.parse::<Amount>().ok()?.resolve(Currency::new("USDC", 6).as_ref()).ok()?.0)
    }

    #[test]
    fn amounts_are_read_exactly_or_refused() {
        for text in ["500000", "0.5 USDC", ".5usdc", " 0.50000000\u{a0}USDC\n"] {
            assert_eq!(in_usdc(text), Some(500_000), "{text}");
        }
        for text in
            ["", "0.5", "1e6", "0,5 USDC", "1 000 USDC", "1.2.0 USDC", "-1 USDC", "USDC", "1 STRK", "0.0000001 USDC"]
        {
            assert_eq!(in_usdc(text), None, "{text}");
        }
        assert_eq!(in_usdc(&format!("{} USDC", u128::MAX)), None);
    }

    #[test]
    fn amounts_are_shown_in_tokens_only_if_the_token_is_known() {
        let amounts = [0, 138_000_000_000_000_000, 555_555_555_555_555, 100 * 10_u128.pow(18)];
        let shown = amounts.map(|units| show(Price(units), Some(&Currency::strk())));
        assert_eq!(shown, ["0 STRK", "0.138 STRK", "0.000555556 STRK", "100 STRK"]);
        assert_eq!(show(Price(1_500), None), "1500");
    }

    #[test]
    fn ordinary_money_keeps_its_cents() {
        let (euro, yen) = (Currency::new("EUR", 2).unwrap(), Currency::new("JPY", 0).unwrap());
        assert_eq!([show(Price(250), Some(&euro)), show(Price(250), Some(&yen))], ["2.50 EUR", "250 JPY"]);
        assert_eq!([euro.exact(-5), euro.exact(0), yen.exact(-50)], ["-0.05", "0.00", "-50"]);
    }

    #[test]
    fn six_decimals_are_shown_only_where_an_amount_has_them_and_are_never_rounded() {
        let euro = Currency::new("EUR", 6).unwrap();
        let shown = [0, 1, 1_250, 2_500_000, 19_999_970, 100_000_000].map(|units| show(Price(units), Some(&euro)));
        assert_eq!(shown, ["0.00 EUR", "0.000001 EUR", "0.00125 EUR", "2.50 EUR", "19.99997 EUR", "100.00 EUR"]);
        assert_eq!([euro.unrounded(-2_500_000), euro.unrounded(-30)], ["-2.50 EUR", "-0.00003 EUR"]);
        assert_eq!(show(Price(2_500), Currency::new("KWD", 3).as_ref()), "2.500 KWD");
    }

    proptest! {
        #[test]
        fn a_shown_amount_reads_back_as_barely_more(bits: u128, shift in 1..128, decimals in 0..=DECIMALS_MAX) {
            let units = bits >> shift;
            let currency = Currency::new("ETH", decimals);
            let read = show(Price(units), currency.as_ref()).parse::<Amount>()?.resolve(currency.as_ref()).unwrap();
            prop_assert!((units..=units + units / 100_000).contains(&read.0));
        }
    }
}
