//! Bounds for what a transaction may cost.
//!
//! Bounds are amounts of three kinds of gas, and maximum prices per unit. They allow 50 % more gas and twice the price
//! of an estimate, so that they still suffice some blocks later. Unused gas is not paid.

use ciro_domain::money::chain::Bounds;

/// Additional data gas. If another transaction has freed or filled a storage cell since the estimate, this costs more
/// than half of what a small transaction writes.
pub const DATA_SLACK: u64 = 512;

/// An estimate, and the bounds that follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The current cost, in the fee token's smallest unit.
    pub fee: u128,
    pub bounds: Bounds,
}

/// The maximum cost of a transaction with these bounds, in the fee token's smallest unit.
pub fn max_cost(bounds: &Bounds) -> u128 {
    let part = |amount: u64, price: u128| u128::from(amount).saturating_mul(price);
    part(bounds.l1_gas, bounds.l1_gas_price)
        .saturating_add(part(bounds.l2_gas, bounds.l2_gas_price.saturating_add(u128::from(bounds.tip))))
        .saturating_add(part(bounds.l1_data_gas, bounds.l1_data_gas_price))
}

/// Bounds from the estimated use and the tip.
pub fn bounds(used: &Bounds, tip: u64) -> Bounds {
    let amount = |gas: u64| gas.saturating_add(gas.div_ceil(2));
    let price = |price: u128| price.saturating_mul(2);
    Bounds {
        l1_gas: amount(used.l1_gas),
        l1_gas_price: price(used.l1_gas_price),
        l2_gas: amount(used.l2_gas),
        l2_gas_price: price(used.l2_gas_price),
        l1_data_gas: amount(used.l1_data_gas).saturating_add(DATA_SLACK),
        l1_data_gas_price: price(used.l1_data_gas_price),
        tip,
    }
}

/// Bounds of a transaction that replaces one with the bounds `before`: a mempool requires that tip and prices rise by
/// at least 10 %. They are at least those of `now`, the current estimate.
pub fn raised(before: &Bounds, now: &Bounds) -> Bounds {
    let price = |before: u128, now: u128| more(before).max(now);
    Bounds {
        l1_gas: before.l1_gas.max(now.l1_gas),
        l1_gas_price: price(before.l1_gas_price, now.l1_gas_price),
        l2_gas: before.l2_gas.max(now.l2_gas),
        l2_gas_price: price(before.l2_gas_price, now.l2_gas_price),
        l1_data_gas: before.l1_data_gas.max(now.l1_data_gas),
        l1_data_gas_price: price(before.l1_data_gas_price, now.l1_data_gas_price),
        tip: u64::try_from(more(u128::from(before.tip))).unwrap_or(u64::MAX).max(now.tip),
    }
}

/// Raises the prices as far as the maximum cost stays within `limit`. Never lowers them.
pub fn widened(bounds: &Bounds, limit: u128) -> Bounds {
    let tip = u128::from(bounds.l2_gas).saturating_mul(u128::from(bounds.tip));
    let priced = max_cost(&Bounds { tip: 0, ..*bounds }).max(1);
    let permille = (limit.saturating_sub(tip).saturating_mul(1_000) / priced).max(1_000);
    let price = |price: u128| price.saturating_mul(permille) / 1_000;
    Bounds {
        l1_gas_price: price(bounds.l1_gas_price).max(bounds.l1_gas_price),
        l2_gas_price: price(bounds.l2_gas_price).max(bounds.l2_gas_price),
        l1_data_gas_price: price(bounds.l1_data_gas_price).max(bounds.l1_data_gas_price),
        ..*bounds
    }
}

/// Adds an eighth, at least 1.
fn more(number: u128) -> u128 {
    number.saturating_add(number.div_ceil(8).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const USED: Bounds = Bounds {
        l1_gas: 0,
        l1_gas_price: 100,
        l2_gas: 1_001,
        l2_gas_price: 7,
        l1_data_gas: 10,
        l1_data_gas_price: 3,
        tip: 0,
    };

    #[test]
    fn bounds_exceed_the_estimate_and_limit_the_cost() {
        let bounds = bounds(&USED, 2);
        assert_eq!((bounds.l1_gas, bounds.l2_gas, bounds.l1_data_gas), (0, 1_502, 15 + DATA_SLACK));
        assert_eq!((bounds.l2_gas_price, bounds.l1_data_gas_price, bounds.tip), (14, 6, 2));
        assert_eq!(max_cost(&bounds), 1_502 * 16 + (15 + 512) * 6);
    }

    #[test]
    fn a_replacement_pays_at_least_a_tenth_more_and_the_current_price() {
        let mut before = bounds(&USED, 0);
        for _ in 0..8 {
            let after = raised(&before, &USED);
            assert!(after.tip > before.tip && after.tip * 10 >= before.tip * 11);
            assert!(after.l2_gas_price * 10 >= before.l2_gas_price * 11);
            assert!(after.l1_data_gas_price * 10 >= before.l1_data_gas_price * 11);
            before = after;
        }
        let dear = Bounds { l2_gas_price: 1_000_000, l2_gas: 9_000, ..USED };
        assert_eq!(raised(&USED, &dear).l2_gas_price, 1_000_000);
        assert_eq!(raised(&USED, &dear).l2_gas, 9_000);
    }

    #[test]
    fn prices_are_raised_up_to_the_cost_limit() {
        let before = bounds(&USED, 5);
        let limit = max_cost(&before) * 9;
        let wide = widened(&before, limit);
        assert!((limit * 9 / 10..=limit).contains(&max_cost(&wide)), "{} of {limit}", max_cost(&wide));
        assert_eq!((wide.l2_gas, wide.l1_data_gas, wide.tip), (before.l2_gas, before.l1_data_gas, before.tip));
        for less in [0, 1, max_cost(&before)] {
            assert_eq!(widened(&before, less), before);
        }
    }

    #[test]
    fn extreme_numbers_do_not_overflow() {
        let huge = Bounds {
            l1_gas: u64::MAX,
            l1_gas_price: u128::MAX,
            l2_gas: u64::MAX,
            l2_gas_price: u128::MAX,
            l1_data_gas: u64::MAX,
            l1_data_gas_price: u128::MAX,
            tip: u64::MAX,
        };
        assert_eq!(max_cost(&raised(&bounds(&huge, u64::MAX), &huge)), u128::MAX);
        assert_eq!(max_cost(&widened(&huge, u128::MAX)), u128::MAX);
    }
}
