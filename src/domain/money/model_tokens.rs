//! Requests to models that are paid by their tokens.
//!
//! A job has [limits](JobSpec::token_limits), which are the same for all bidders, and a bid is the price of those limits.
//! The bill is the part of the bid that the tokens used are worth, at the prices that the worker had declared when it
//! won. For example, a bid of 4 600 for 600 tokens in and 4 000 out, at equal prices, owes 130 for 30 in and 100 out.
//!
//! Invariants
//!
//! * No amount exceeds the bid, and no count of tokens exceeds the job's limit.
//! * A metered job has prices for tokens only if it [keeps the owner's price](JobSpec::keeps_owners_price).

use serde::{Deserialize, Serialize};

use crate::jobs::attempt::Attempt;
use crate::jobs::extension::JobExtension;
use crate::{Job, JobSpec, Price};

/// The allowance for the text that a server's chat template adds to a prompt.
pub const TEMPLATE_TOKENS: u32 = 512;
/// The allowance for each image, in place of its bytes.
pub const IMAGE_TOKENS: u32 = 4_096;
/// The limit of an answer whose request names none.
pub const OUTPUT_TOKENS: u32 = 4_096;
/// For estimates, where a server has reported no usage.
pub const BYTES_PER_TOKEN: u32 = 4;

const MILLION: u128 = 1_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tokens {
    pub input: u32,
    pub output: u32,
}

/// The prices of a million tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenPrices {
    pub input: Price,
    pub output: Price,
}

/// The tokens of a whole answer, as a node has counted them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// `None` if the server has not reported it.
    pub input: Option<u32>,
    pub output: u32,
}

/// The beginning of an answer that its client has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// The end of the last whole event.
    pub bytes: u64,
    pub tokens: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTokens {
    pub attempt: u32,
    /// `None` if the attempt is not paid by its tokens.
    pub prices: Option<TokenPrices>,
    pub delivered: Delivered,
    pub answered: Option<Usage>,
}

impl TokenPrices {
    /// Rounded up. An overflow gives the highest price, so it never makes a request cheap.
    pub fn cost(self, tokens: Tokens) -> Price {
        let part = |price: Price, count: u32| price.0.checked_mul(count.into());
        let both = part(self.input, tokens.input).zip(part(self.output, tokens.output));
        let sum = both.and_then(|(input, output)| input.checked_add(output));
        Price(sum.map_or(u128::MAX, |sum| sum.div_ceil(MILLION)))
    }

    /// The part of a bid for `limits` that is due for `used`. A bid can differ from the declared prices, for example
    /// because its worker was busy.
    pub fn charge(self, bid: Price, limits: Tokens, used: Tokens) -> Price {
        let (whole, part) = (self.cost(limits), self.cost(used).min(self.cost(limits)));
        if bid == whole {
            return part;
        }
        // Both are reduced to 64 bits, so that no product overflows.
        let excess = 64_u32.saturating_sub(whole.0.leading_zeros());
        match (whole.0 >> excess, part.0 >> excess) {
            (0, _) => bid,
            (whole, part) => Price(bid.0 / whole * part + (bid.0 % whole * part).div_ceil(whole)),
        }
    }
}

impl JobSpec {
    /// The most tokens that the job pays for.
    pub fn token_limits(&self) -> Tokens {
        let bytes = u32::try_from(self.input.size).unwrap_or(u32::MAX);
        let by_size = Tokens { input: bytes.saturating_add(TEMPLATE_TOKENS), output: OUTPUT_TOKENS };
        self.model_limits().map_or(by_size, |limits| limits.tokens)
    }

    /// The likely number of tokens in the prompt.
    pub fn estimated_input_tokens(&self) -> u32 {
        let limit = self.token_limits().input;
        (limit.saturating_sub(TEMPLATE_TOKENS) / BYTES_PER_TOKEN).max(1).min(limit)
    }
}

impl Job {
    pub fn tokens_of_attempt(&self, attempt: u32) -> Option<RunTokens> {
        self.spec.tokens().iter().find(|it| it.attempt == attempt).copied()
    }

    pub fn token_prices(&self, attempt: u32) -> Option<TokenPrices> {
        self.tokens_of_attempt(attempt)?.prices
    }

    /// The usage of an attempt's result, or else the part that was delivered. `None` if nothing is known.
    pub fn tokens_used(&self, attempt: &Attempt) -> Option<Tokens> {
        let (known, limits) = (self.tokens_of_attempt(attempt.number)?, self.spec.token_limits());
        let has_result =
            attempt.output().is_some() || self.outcome.as_ref().is_some_and(|it| it.attempt == attempt.number);
        let delivered = Usage { input: None, output: known.delivered.tokens };
        let usage = known.answered.filter(|_| has_result).unwrap_or(delivered);
        let input = usage.input.unwrap_or_else(|| self.spec.estimated_input_tokens());
        Some(Tokens { input: input.min(limits.input), output: usage.output.min(limits.output) })
    }

    /// `None` if the attempt is not paid by its tokens.
    pub(crate) fn amount_for_tokens(&self, attempt: &Attempt) -> Option<Price> {
        Some(self.token_prices(attempt.number)?.charge(
            attempt.award.price,
            self.spec.token_limits(),
            self.tokens_used(attempt)?,
        ))
    }

    /// Changes the record of one attempt, and forgets those of attempts that have ended.
    pub(crate) fn change_tokens(&mut self, attempt: u32, change: impl FnOnce(&mut RunTokens)) {
        let mut own = self.tokens_of_attempt(attempt).unwrap_or(RunTokens { attempt, ..RunTokens::default() });
        change(&mut own);
        let others = self.attempts.iter().filter(|it| it.number != attempt);
        let all = others.filter_map(|it| self.tokens_of_attempt(it.number)).chain([own]).collect();
        self.spec.set_extension(JobExtension::Tokens(all));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_bid_that_differs_from_the_prices_changes_the_bill_in_proportion() {
        let (limits, used) = (Tokens { input: 600, output: 4_000 }, Tokens { input: 30, output: 100 });
        for unit in [1, 10_u128.pow(18)] {
            let prices = TokenPrices { input: Price(MILLION * unit), output: Price(MILLION * unit) };
            let owed = [4_600, 9_200].map(|bid| prices.charge(Price(bid * unit), limits, used));
            assert_eq!(owed, [Price(130 * unit), Price(260 * unit)]);
        }
    }

    proptest! {
        #[test]
        fn the_charge_grows_with_the_tokens_up_to_the_bid(
            bid: u128, prices: [u128; 2], shift in 0..128_u32, limits: [u32; 2], used: [u16; 2],
        ) {
            let prices = TokenPrices { input: Price(prices[0] >> shift), output: Price(prices[1] >> shift) };
            let [input, output] = used.map(u32::from);
            let limits = Tokens { input: limits[0], output: limits[1] };
            let counts = [Tokens { input, output }, Tokens { input, output: output + 1 }, limits];
            let [less, more, all] = counts.map(|used| prices.charge(Price(bid), limits, used).0);
            prop_assert!(less <= more && more <= all && all == bid);
        }
    }
}
