//! The workers of these simulations: what they ask, and how their attempts end.

use ciro_domain::files::{Copies, FileCommand, FileRef, Object};
use ciro_domain::jobs::checkpoints;
use ciro_domain::jobs::checkpoints::Save;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::resources;
use ciro_domain::money::metering;
use ciro_domain::money::metering::HourlyPrices;
use ciro_domain::money::model_tokens::{TokenPrices, Tokens, Usage};
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, JobSpec, Price};
use ciro_mesh::Identity;

use crate::sim::combined::models_at;
use crate::sim::rounds::{Bidder, Reported, SLOTS, registration};

pub(super) const HONEST_PER_HOUR: u128 = 3_600_000;
const HONEST_TOKEN_PRICES: TokenPrices = TokenPrices { input: Price(1_000_000), output: Price(4_000_000) };

/// What a request to a model really uses.
pub(super) const TOKENS: Tokens = Tokens { input: 15, output: 20 };

/// How a worker differs from an honest one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Conduct {
    /// The price for each job, besides the time.
    pub fixed: u128,
    /// The prices for time and for tokens.
    pub price_percent: u128,
    pub input_percent: u128,
    pub output_percent: u128,
    pub charges_time_used: bool,
    pub slots: u32,
    pub time_percent: u64,
    pub tokens_percent: u32,
    pub end: End,
    /// The attempts that it completes honestly before its time, tokens and end differ.
    pub honest_attempts: u32,
    /// The time after its first award in which it only warms a cache.
    pub cold_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum End {
    Completes,
    /// It asks for no pay.
    Breaks,
    /// It blames the job, and asks to be paid for its time.
    Fails,
    /// It saves junk if it may, and returns the job.
    HandsBack,
}

impl Conduct {
    pub const HONEST: Self = Self {
        fixed: 0,
        price_percent: 100,
        input_percent: 100,
        output_percent: 100,
        charges_time_used: true,
        slots: SLOTS,
        time_percent: 100,
        tokens_percent: 100,
        end: End::Completes,
        honest_attempts: 0,
        cold_ms: 0,
    };
    pub const BROKEN: Self = Self { time_percent: 0, end: End::Breaks, ..Self::HONEST };
    pub const BROKEN_LATE: Self = Self { time_percent: 2_000, ..Self::BROKEN };
    pub const SLEEPING: Self = Self { time_percent: 2_500, ..Self::HONEST };
    pub const EXPENSIVE: Self = Self { price_percent: 10_000, ..Self::HONEST };
    pub const CHEAP: Self = Self { price_percent: 1, ..Self::HONEST };
    pub const CHEAP_AND_SLOW: Self = Self { time_percent: 10_000, ..Self::CHEAP };
    pub const OUTSIDERS: [Self; 6] =
        [Self::BROKEN, Self::BROKEN_LATE, Self::SLEEPING, Self::EXPENSIVE, Self::CHEAP, Self::CHEAP_AND_SLOW];

    pub fn with_prices_times(self, times: u128) -> Self {
        Self {
            fixed: self.fixed * times,
            price_percent: self.price_percent * times,
            input_percent: self.input_percent * times,
            output_percent: self.output_percent * times,
            ..self
        }
    }

    fn hourly_prices(self) -> HourlyPrices {
        HourlyPrices { per_cpu: Price(HONEST_PER_HOUR * self.price_percent / 100), ..HourlyPrices::default() }
    }

    fn token_prices(self) -> TokenPrices {
        TokenPrices {
            input: Price(HONEST_TOKEN_PRICES.input.0 * self.input_percent / 100),
            output: Price(HONEST_TOKEN_PRICES.output.0 * self.output_percent / 100),
        }
    }

    /// The price of its bid for such a job, and the part of it that is charged for the time used.
    pub fn bid(self, spec: &JobSpec) -> (Price, Price) {
        if spec.model().is_some() {
            return (self.token_prices().cost(spec.token_limits()), Price(0));
        }
        let rent = self.hourly_prices().rent(None, false, spec.timeout_secs);
        (rent.plus(Price(self.fixed)), if self.charges_time_used { rent } else { Price(0) })
    }
}

pub(super) struct Hand {
    pub identity: Identity,
    pub conduct: Conduct,
    /// The estimate in its bids.
    pub expected_ms: u32,
    /// It bids, but says that it has no room.
    pub denies_room: bool,
    pub attempts: u32,
    /// The time of all its attempts.
    pub used_ms: u64,
    pub warm_at: Option<u64>,
}

impl Hand {
    pub fn new(identity: Identity, conduct: Conduct) -> Self {
        Self { identity, conduct, expected_ms: 0, denies_room: false, attempts: 0, used_ms: 0, warm_at: None }
    }

    pub fn registration(&self) -> Command {
        let common = [resources::FEATURE, metering::FEATURE, checkpoints::FEATURE].map(str::to_owned);
        let features = common.into_iter().chain([checkpoints::feature_of(&fixtures::spec().kind)]).collect();
        let own = [WorkerExtension::Features(features), WorkerExtension::HourlyPrices(self.conduct.hourly_prices())];
        let extensions = own.into_iter().chain(models_at(Some(self.conduct.token_prices()))).collect();
        registration(self.identity.id(), self.conduct.slots, extensions)
    }

    pub fn bidder(&self, spec: &JobSpec) -> Bidder<'_> {
        let (price, hourly_part) = self.conduct.bid(spec);
        Bidder {
            identity: &self.identity,
            slots: if self.denies_room { 0 } else { self.conduct.slots },
            price,
            hourly_part,
            expected_ms: self.expected_ms,
        }
    }

    /// Starts an attempt that takes an honest worker `usual_ms`. Returns how long it takes here, and its report.
    pub fn start(&mut self, attempt: Reported, spec: &JobSpec, usual_ms: u64, now: u64) -> (u64, Vec<Command>) {
        self.attempts += 1;
        let conduct = if self.attempts > self.conduct.honest_attempts { self.conduct } else { Conduct::HONEST };
        let warm_at = *self.warm_at.get_or_insert(now + self.conduct.cold_ms);
        let ms = warm_at.saturating_sub(now) + usual_ms * conduct.time_percent / 100;
        self.used_ms += ms;
        let Reported { job, attempt: number, worker } = attempt;
        let report = match (conduct.end, attempt.failure("exit_code", false)) {
            (End::Completes, _) => completion(attempt, spec, ms, conduct.tokens_percent),
            (End::Fails, Command::Fail(fail)) => vec![Command::FailAfter { fail, duration_ms: ms }],
            (End::Breaks | End::Fails, failure) => vec![failure],
            (End::HandsBack, _) => {
                vec![junk_checkpoint(attempt, ms), Command::Decline { job, attempt: number, worker }]
            }
        };
        (ms, report)
    }
}

fn completion(attempt: Reported, spec: &JobSpec, ms: u64, tokens_percent: u32) -> Vec<Command> {
    let result = attempt.result(b"output", ms);
    let claimed = |tokens: u32| tokens * tokens_percent / 100;
    let usage = Usage { input: Some(claimed(TOKENS.input)), output: claimed(TOKENS.output) };
    match &result {
        Command::Complete(answer) if spec.model().is_some() => vec![usage.command(answer), result],
        _ => vec![result],
    }
}

fn junk_checkpoint(Reported { job, attempt, worker }: Reported, used_ms: u64) -> Command {
    let file = FileRef { sha256: Digest::of(format!("{job} {attempt}").as_bytes()), size: 1 };
    let save = Save { job, attempt, worker, number: 1, file, used_ms };
    FileCommand::Save { save: save.into(), copies: Copies::Bucket(Object { cluster_id: 1, uuid: job.0 }) }.into()
}
