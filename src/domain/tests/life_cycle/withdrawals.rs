//! A client that tries to get results for nothing: it gives notice, withdraws just before charges land, deposits again and
//! delays its checks, all at random moments.
//!
//! `CIRO_SIM_SEEDS=500 cargo unit ciro-domain withdrawals::` tries more seeds.

use super::generator::Generator;
use super::{ENTRIES, later, seeds};
use crate::access::{Right, TokenId};
use crate::apply::Position;
use crate::basics::feature_level::{BILLS, NEWEST};
use crate::basics::felt::Felt;
use crate::money::vault::{Contents, VaultCommand};
use crate::testing::{fixtures, invariants};
use crate::tests::vault::alice;
use crate::{Command, LogEntry, Price, State};

const NOTICE_SECS: u64 = 20;

/// The leader reads the vault, and its transaction lands, well within a quarter of the notice.
const STEP_MAX_MS: u64 = 900;

struct Game {
    generator: Generator,
    state: State,
    chain: Contents,
    /// The charges of the transaction that lands next.
    sent: Vec<(Felt, Price)>,
    delays_checks: bool,
    checks_invariants: bool,
}

impl Game {
    fn new(level: u32, seed: u64) -> Self {
        let mut chain = fixtures::vault();
        chain.terms.notice_secs = NOTICE_SECS;
        let (generator, state) = (Generator::new(level, seed), State::default());
        let mut game =
            Self { generator, state, chain, sent: vec![], delays_checks: false, checks_invariants: seed < 10 };
        game.work();
        let token = fixtures::create_token(TokenId([9; 8]), Right::Submit);
        let vault = VaultCommand::Use(Some(game.chain.vault));
        game.apply(0, vec![Command::RaiseLevel { to: level }, Command::Access(token), Command::Vault(vault)]);
        game
    }

    fn apply(&mut self, after_ms: u64, commands: Vec<Command>) {
        let entry = LogEntry { at: self.state.now().after_ms(after_ms), commands };
        let was = self.checks_invariants.then(|| self.state.clone());
        let replies = self.state.apply(Position { index: self.state.applied() + 1, term: 1 }, &entry);
        if let Some(was) = was {
            invariants::check_step(&was, &self.state, &entry, &replies);
            invariants::check(&self.state);
        }
    }

    /// One entry of an ordinary history, in which deposits pay for all jobs.
    fn work(&mut self) {
        let entry = later::entry(&mut self.generator, &self.state);
        let commands = entry.commands.into_iter().filter(|it| !self.is_delayed(it)).map(paid_from_deposit).collect();
        self.apply(entry.at.since(self.state.now()).min(STEP_MAX_MS), commands);
    }

    fn is_delayed(&self, command: &Command) -> bool {
        let (Command::Assign { job, .. } | Command::AssignHourly { job, .. }) = command else { return false };
        self.delays_checks && self.state.job(*job).is_some_and(|job| job.spec.check_of().is_some())
    }

    fn cheat(&mut self) {
        let (dice, newest) = (&mut self.generator.dice, self.chain.deposits.len() as u64);
        let has_held_result = self.state.active_jobs_after(None).any(|job| job.held_result().is_some());
        self.delays_checks &= self.chain.deposits.iter().any(|deposit| !deposit.is_closed);
        match dice.below(40) {
            _ if newest == 0 => self.chain.deposit(1, alice(), 45_000),
            0 | 1 if !self.delays_checks || dice.one_in(4) => {
                self.chain.deposit(newest + dice.below(2), alice(), [3_000, 45_000][dice.below(2) as usize])
            }
            2 | 3 => self.chain.request_withdrawal(newest - dice.below(newest.min(3))),
            4 => self.delays_checks = !self.delays_checks,
            5..10 if has_held_result => {
                self.delays_checks = true;
                (1..=newest).for_each(|id| self.chain.request_withdrawal(id));
            }
            _ => {}
        }
        (1..=newest).for_each(|id| self.chain.withdraw(id));
    }

    fn lead(&mut self) {
        self.chain.settle(&self.sent, &[]);
        self.chain.time = self.state.now().0 / 1_000;
        let reading = self.chain.news(&self.state, self.state.now());
        self.apply(0, reading.into_iter().map(|it| Command::Vault(VaultCommand::Read(it.into()))).collect());
        self.sent = self.state.vault().charges();
    }

    /// Returns the first amount that the client has got for nothing, even if a later deposit would cover it.
    fn play(mut self) -> Price {
        for _ in 0..ENTRIES {
            self.cheat();
            self.lead();
            self.work();
            let missing = self.state.vault_figures().unwrap().missing;
            if missing.0 > 0 {
                return missing;
            }
        }
        self.lead();
        self.apply(0, vec![Command::Vault(VaultCommand::PayNow)]);
        self.chain.settle(&self.state.vault().charges(), &[]);
        self.state.balance(alice()).spent.minus(self.chain.pool())
    }
}

fn paid_from_deposit(mut command: Command) -> Command {
    match &mut command {
        Command::Submit(submit) => {
            submit.spec.settlement = None;
            submit.spec.make_prepaid(alice(), Some(Price(1_000)));
        }
        Command::RegisterWorker { worker, capabilities, .. } => {
            capabilities.payout_address = Some(fixtures::payee(worker.0[0]));
        }
        _ => {}
    }
    command
}

#[test]
fn no_order_of_notices_withdrawals_deposits_and_checks_leaves_a_bill_uncollected() {
    for seed in seeds(40) {
        assert_eq!(Game::new(NEWEST, seed).play(), Price(0), "seed {seed}");
    }
}

/// Ensures that the client is good enough at cheating.
#[test]
fn the_rules_of_level_5_leave_bills_uncollected() {
    let found = (0..500).find(|seed| Game::new(BILLS, *seed).play().0 > 0);
    println!("the first seed with an unpaid result: {found:?}");
    assert!(found.is_some());
}
