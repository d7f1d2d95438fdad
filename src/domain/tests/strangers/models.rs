//! Requests to models at feature level 5: their bills, and who is rated for a failure.

use super::{Market, registration};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::messages::Fail;
use crate::jobs::models::{ModelCommand, ModelDetails, ModelLimits, ModelPath, ModelRequest, ModelTerms, Models};
use crate::money::model_tokens::{Delivered, TokenPrices, Tokens, Usage};
use crate::testing::fixtures;
use crate::tests::fixture::{self, job, worker};
use crate::{Command, JobSpec, JobState, Price};

/// 1 for a token in, and 2 for a token out.
const PRICES: TokenPrices = TokenPrices { input: Price(1_000_000), output: Price(2_000_000) };
/// The prompt has 400 bytes, which are estimated as 100 tokens.
const LIMITS: Tokens = Tokens { input: 912, output: 500 };
const BID: u128 = 1_912;

/// Worker 3 has prices for tokens, and the others have none.
fn market(more: &[JobExtension]) -> Market {
    let mut market = Market::new();
    market.must(Command::RaiseLevel { to: 5 });
    (3..=5).for_each(|n| market.must(server(n, (n == 3).then_some(PRICES))));
    let request = JobExtension::Model(ModelRequest { name: "tiny".to_owned(), path: ModelPath::Chat }.into());
    let limits = JobExtension::ModelLimits(ModelLimits { tokens: LIMITS, queue_secs: 60 });
    let extensions = [more, &[request, limits]].concat().into();
    market.submit(1, &JobSpec { extensions, timeout_secs: 100, ..fixtures::spec() }).unwrap();
    market
}

fn server(n: u8, prices: Option<TokenPrices>) -> Command {
    server_with(n, ModelTerms { context_length: 0, prices })
}

fn server_with(n: u8, terms: ModelTerms) -> Command {
    let mut command = registration(n);
    let Command::RegisterWorker { capabilities, .. } = &mut command else { unreachable!() };
    let models = WorkerExtension::Models(Models { names: vec!["tiny".to_owned()], types: vec![] });
    let details = ModelDetails { has_responses: false, terms: vec![terms] };
    capabilities.extensions =
        [&capabilities.extensions[..], &[models, WorkerExtension::ModelDetails(details)]].concat().into();
    command
}

impl Market {
    fn ask(&mut self, on: u8) -> u32 {
        let (attempt, due) = (self.job(1).attempt + 1, self.job(1).next_attempt_at);
        let (job, worker, price) = (job(1), worker(on), Price(BID));
        let assign = Command::Assign { job, attempt, worker, price, lease_ms: 90_000, evidence: None };
        self.after(due.since(self.0.now()), assign).unwrap();
        attempt
    }

    fn answer(&mut self, on: u8, input: Option<u32>, output: u32) {
        let attempt = self.job(1).attempt;
        self.must(Command::Model(ModelCommand::Answered { job: job(1), attempt, usage: Usage { input, output } }));
        self.must(fixture::complete(job(1), attempt, worker(on), b"answer"));
    }

    fn deliver(&mut self, tokens: u32) {
        let delivered = Delivered { bytes: 200 * u64::from(tokens), tokens };
        self.must(Command::Model(ModelCommand::Delivered { job: job(1), attempt: 1, delivered }));
    }

    fn fail_on(&mut self, on: u8, code: &str, detail: &str) {
        let (attempt, code, detail) = (self.ask(on), code.to_owned(), detail.to_owned());
        let retryable = code != "http_status";
        self.must(Command::Fail(Fail { job: job(1), attempt, worker: worker(on), code, detail, retryable }.into()));
    }

    fn owed(&self) -> u128 {
        self.job(1).total_owed().unwrap().0
    }
}

#[test]
fn an_answer_pays_for_its_usage_within_the_limits_at_the_prices_of_the_award() {
    for (input, output, owed) in [(Some(30), 10, 50), (None, 10, 120), (Some(u32::MAX), u32::MAX, BID)] {
        let mut market = market(&[]);
        market.ask(3);
        market.must(server(3, Some(TokenPrices { output: Price(0), ..PRICES })));
        market.answer(3, input, output);
        assert_eq!(market.owed(), owed);
    }
}

#[test]
fn without_prices_for_tokens_an_answer_pays_the_bid_and_still_has_its_tokens() {
    let mut market = market(&[]);
    market.ask(4);
    market.answer(4, Some(30), 10);
    let job = market.job(1);
    assert_eq!((market.owed(), job.tokens_used(&job.attempts[0])), (BID, Some(Tokens { input: 30, output: 10 })));
}

#[test]
fn a_metered_request_pays_for_its_time() {
    let mut market = market(&[JobExtension::Metered]);
    market.ask(3);
    market.answer(3, Some(u32::MAX), u32::MAX);
    assert_eq!(market.owed(), 1);
}

#[test]
fn a_closed_stream_pays_for_the_delivered_tokens_and_one_that_the_cluster_cuts_at_most_for_its_time() {
    let closed = Command::Cancel { job: job(1), reason: String::new() };
    let cut = Command::Model(ModelCommand::Cut { job: job(1), reason: String::new() });
    for (on, end, owed) in [(3, &closed, 114), (3, &cut, 114), (4, &closed, BID), (4, &cut, 20)] {
        let mut market = market(&[]);
        market.ask(on);
        [3, 7, 5].into_iter().for_each(|tokens| market.deliver(tokens));
        let usage = Usage { input: Some(900), output: 500 };
        market.must(Command::Model(ModelCommand::Answered { job: job(1), attempt: 1, usage }));
        market.after(1_000, end.clone()).unwrap();
        assert_eq!((market.job(1).state, market.owed()), (JobState::Cancelled, owed));
    }
}

#[test]
fn a_stream_that_its_server_breaks_is_free() {
    let mut market = market(&[]);
    market.ask(3);
    market.deliver(400);
    let (code, detail) = ("bad_answer".to_owned(), String::new());
    market
        .must(Command::Fail(Fail { job: job(1), attempt: 1, worker: worker(3), code, detail, retryable: true }.into()));
    assert_eq!((market.job(1).state, market.owed(), market.worker(3).reputation), (JobState::Failed, 0, 500));
}

#[test]
fn a_worker_is_rated_only_if_its_server_seems_broken_and_another_one_answers() {
    let failures = [
        ("bad_answer", "", 475),
        ("no_first_token", "", 475),
        ("timeout", "", 475),
        ("http_status", "the server answered 500", 475),
        ("http_status", "the server answered 400", 500),
        ("input_refused", "", 500),
    ];
    for (code, detail, reputation) in failures {
        let mut market = market(&[]);
        market.fail_on(3, code, detail);
        assert_eq!(market.worker(3).reputation, 500, "{code}");
        market.ask(4);
        market.answer(4, None, 1);
        assert_eq!(market.worker(3).reputation, reputation, "{code} {detail}");
    }
}

#[test]
fn a_silent_worker_is_not_rated_if_the_next_one_was_as_slow() {
    let mut market = market(&[]);
    market.fail_on(3, "no_first_token", "");
    market.ask(4);
    market.must(Command::Model(ModelCommand::Excuse { job: job(1) }));
    market.answer(4, None, 1);
    assert_eq!(market.worker(3).reputation, 500);
}

#[test]
fn a_refusal_waits_a_while_for_one_other_worker() {
    let mut market = market(&[]);
    market.fail_on(3, "http_status", "the server answered 400");
    let is_excluded = |on, ms| market.job(1).was_refused_by(market.worker(on), market.0.now().after_ms(ms));
    assert_eq!([is_excluded(3, 0), is_excluded(4, 0), is_excluded(3, 60_000)], [true, false, false]);
    market.fail_on(4, "http_status", "the server answered 400");
    assert_eq!(market.job(1).state, JobState::Failed);
}

const TOO_LONG: &str = "the server answered 400\n{\"error\":{\"code\":\"context_length_exceeded\"}}";

/// The workers from 3 on have these contexts.
fn market_with_contexts(level: u32, contexts: &[u32]) -> Market {
    let mut market = market(&[]);
    market.must(Command::RaiseLevel { to: level });
    for (n, &context_length) in (3..).zip(contexts) {
        market.must(server_with(n, ModelTerms { context_length, prices: None }));
    }
    market
}

impl Market {
    fn may_win_request(&self) -> Vec<u8> {
        (3..=8).filter(|on| !self.job(1).was_refused_by(self.worker(*on), self.0.now())).collect()
    }
}

#[test]
fn a_long_request_moves_to_larger_contexts_and_rates_nobody() {
    let mut market = market_with_contexts(6, &[128, 128, 128, 0, 4_096, 32_768]);
    for (refuser, left) in [(3, &[4, 5, 6, 7, 8][..]), (4, &[7, 8]), (7, &[8])] {
        market.fail_on(refuser, "http_status", TOO_LONG);
        assert_eq!(market.may_win_request(), left);
        assert_eq!((market.worker(refuser).reputation, market.worker(refuser).failed), (500, 0));
    }
    assert_eq!(market.job(1).failures, 0);
    market.ask(8);
    market.answer(8, None, 1);
    assert_eq!((market.job(1).state, market.worker(3).reputation), (JobState::Completed, 500));
}

#[test]
fn a_long_request_fails_if_no_larger_context_is_left_and_below_level_6() {
    for (level, last) in [(6, 128), (5, 4_096)] {
        let mut market = market_with_contexts(level, &[128, 128, last]);
        (3..=4).for_each(|on| market.fail_on(on, "http_status", TOO_LONG));
        assert_eq!(market.job(1).state, JobState::Failed);
    }
}

#[test]
fn a_worker_that_claims_a_huge_context_keeps_no_request_from_the_others() {
    let mut market = market_with_contexts(6, &[u32::MAX, 128, 128, 4_096, 4_096, 4_096]);
    (3..=4).for_each(|on| market.fail_on(on, "http_status", TOO_LONG));
    assert_eq!(market.may_win_request(), [6, 7, 8]);

    market.fail_on(3, "http_status", TOO_LONG);
    assert_eq!(market.job(1).state, JobState::Failed, "a worker moves a request only once");
}
