//! Seeded months of a cluster that uses credit, then a vault, and then credit again. Retention removes every job, and
//! leaders and backups read the state from snapshots. The statements must agree with a separate count.

use std::collections::BTreeMap;

use super::people::{correction, world};
use super::{DAY_SECS, administer, change};
use crate::apply::restore::Sinks;
use crate::money::books::payouts::Payee;
use crate::money::books::statements::{Cause, Kind, Sheet};
use crate::money::books::{BooksCommand, Month};
use crate::money::vault::{VaultCommand, VaultId};
use crate::state::archive::Retain;
use crate::testing::fixtures::payee;
use crate::tests::fixture::{complete, reread, worker};
use crate::tests::ledger::{apply, assign};
use crate::tests::life_cycle::{Dice, seeds};
use crate::tests::vault::{World, alice};
use crate::{Applied, Command, Digest, State};

/// The part of the story that a restore takes back. The chain is not.
#[derive(Clone)]
struct Backup {
    state: State,
    spent: BTreeMap<Month, i128>,
    corrected: i128,
}

struct Story {
    world: World,
    dice: Dice,
    spent: BTreeMap<Month, i128>,
    backup: Option<Backup>,
    /// The spending that was paid from credit.
    from_credit: i128,
    /// The sum of the corrections of earnings.
    corrected: i128,
}

impl Story {
    fn step(&mut self) {
        let (amount, deposit) = (u128::from(self.dice.below(900) + 1), self.dice.below(4) + 1);
        let (key, has_vault) = (self.dice.below(1 << 32), self.world.state.vault().id().is_some());
        match (self.dice.below(19), has_vault) {
            (0..6, _) => self.run_job(),
            (6..9, false) => _ = administer(&mut self.world.state, BooksCommand::Credit(change(amount, key))).unwrap(),
            (9 | 10, false) => _ = administer(&mut self.world.state, BooksCommand::Set(change(amount, key))).unwrap(),
            (6..9, true) => self.world.chain.deposit(deposit, alice(), amount),
            (9, true) => self.world.chain.request_withdrawal(deposit),
            (10, true) => self.world.chain.withdraw(deposit),
            (11, _) => {
                self.backup = Some(Backup {
                    state: reread(&self.world.state),
                    spent: self.spent.clone(),
                    corrected: self.corrected,
                })
            }
            (12, _) => self.restore(),
            (13, _) => self.world.state = reread(&self.world.state),
            (16 | 17, false) => self.set_while_jobs_run(amount / 4, key),
            (18, _) => self.correct_earnings(amount as i128 - 300, key),
            _ => self.pass_days(),
        }
        self.follow_chain();
    }

    fn follow_chain(&mut self) {
        if self.world.state.vault().id().is_some() {
            self.world.round();
        }
    }

    /// Some jobs end in a later month than the one in which they reserved their money.
    fn run_job(&mut self) {
        let (job, on, price) = (self.world.submit(), self.dice.below(3) as u8 + 1, self.dice.below(200));
        if assign(&mut self.world.state, job, on, price.into()) == Applied::Unchanged {
            apply(&mut self.world.state, Command::Cancel { job, reason: String::new() }).unwrap();
            return;
        }
        if self.dice.one_in(4) {
            self.pass_days();
        }
        apply(&mut self.world.state, complete(job, 1, worker(on), b"output")).unwrap();
        *self.spent.entry(Month::of(self.world.state.now())).or_default() += i128::from(price);
    }

    /// The jobs spend or release their reservations, in this month or a later one.
    fn set_while_jobs_run(&mut self, amount: u128, key: u64) {
        let mut jobs = Vec::new();
        for _ in 0..3 {
            let (job, price) = (self.world.submit(), self.dice.below(300));
            jobs.push((job, price, assign(&mut self.world.state, job, 1, price.into()) != Applied::Unchanged));
        }
        administer(&mut self.world.state, BooksCommand::Set(change(amount, key))).unwrap();
        let mut left = amount;
        for (job, price, is_running) in jobs {
            if self.dice.one_in(6) {
                self.pass_days();
            }
            self.world.state = reread(&self.world.state);
            if is_running && self.dice.one_in(3) {
                apply(&mut self.world.state, complete(job, 1, worker(1), b"output")).unwrap();
                *self.spent.entry(Month::of(self.world.state.now())).or_default() += i128::from(price);
                left = left.saturating_sub(price.into());
            } else {
                apply(&mut self.world.state, Command::Cancel { job, reason: String::new() }).unwrap();
            }
            self.check_statements();
        }
        let balance = self.world.state.balance(alice());
        assert_eq!((balance.available.0, balance.reserved.0), (left, 0), "after a set to {amount}");
    }

    /// The third payee has no worker.
    fn correct_earnings(&mut self, amount: i128, key: u64) {
        let to = Payee::Address(payee(self.dice.below(3) as u8 + 1));
        let owed = self.world.state.books().earned_by(to).map_or(0, |it| it.owed().0 as i128);
        let is_accepted = apply(&mut self.world.state, correction(to, amount, &key.to_string())).is_ok();
        assert_eq!(is_accepted, amount != 0 && owed + amount >= 0);
        self.corrected += if is_accepted { amount } else { 0 };
    }

    fn pass_days(&mut self) {
        self.world.pass((self.dice.below(20) + 1) * DAY_SECS);
        let before = self.world.state.now();
        apply(&mut self.world.state, Command::Retain(Retain::Expire { before })).unwrap();
    }

    fn restore(&mut self) {
        let Some(Backup { state, spent, corrected }) = self.backup.take() else { return };
        let lost_secs = self.world.state.now().since(state.now()) / 1_000;
        self.world.state = state.restored(&Sinks::new(), 0, Digest::default()).unwrap();
        self.world.chain.time -= lost_secs;
        self.world.pass(lost_secs);
        self.spent = spent;
        self.corrected = corrected;
    }

    fn era(&mut self, vault: Option<VaultId>) {
        self.pass_days();
        self.backup = None;
        self.world.command(VaultCommand::Use(vault));
        self.follow_chain();
        let before: i128 = self.spent.values().sum();
        for _ in 0..60 {
            self.step();
            self.check_statements();
        }
        let spent = self.spent.values().sum::<i128>() - before;
        self.from_credit += if vault.is_none() { spent } else { 0 };
        self.check_earnings(spent);
    }

    fn statements(&self) -> Vec<(Month, Sheet)> {
        let state = &self.world.state;
        let months = std::iter::successors(state.books().first_month(), |month| Some(month.next()));
        let begun = months.take_while(|month| *month <= Month::of(state.now()));
        begun.map(|month| (month, state.statement(alice(), month).unwrap())).collect()
    }

    fn check_statements(&self) {
        let mut balance = 0;
        for (month, sheet) in self.statements() {
            assert_eq!(
                (sheet.opening, sheet.spent),
                (balance, self.spent.get(&month).copied().unwrap_or(0)),
                "{month}"
            );
            balance += Kind::ALL.map(|kind| sheet.total_of(kind)).iter().sum::<i128>() - sheet.spent;
        }
        let it = self.world.state.balance(alice());
        assert_eq!(balance + it.missing.0 as i128, (it.available.0 + it.reserved.0 + it.withdrawing.0) as i128);
    }

    /// `spent` is the spending since the last change of the vault.
    fn check_earnings(&self, spent: i128) {
        let state = &self.world.state;
        assert_eq!(
            state.books().payees().map(|(_, it)| it.earned.0 as i128).sum::<i128>(),
            self.from_credit + self.corrected
        );
        let Some(figures) = state.vault_figures() else { return };
        let found_on_chain = -self.total_of(Cause::ChargedOnChain);
        let earned_with_fees = (figures.paid.0 + figures.owed.0 + figures.unassigned.0 - figures.missing.0) as i128;
        assert_eq!(spent + found_on_chain, earned_with_fees + state.balance(alice()).missing.0 as i128);
        assert_eq!(self.total_of(Cause::Deposit), self.world.chain.deposits.iter().map(|it| it.amount.0 as i128).sum());
    }

    fn total_of(&self, cause: Cause) -> i128 {
        let sheets = self.statements();
        sheets.iter().flat_map(|(_, it)| it.entries.iter()).filter(|it| it.cause == cause).map(|it| it.amount).sum()
    }
}

#[test]
fn statements_add_up_whatever_retention_leaders_restores_and_vaults_do() {
    let mut unseen = vec![
        Cause::Set,
        Cause::TakenBack,
        Cause::Withdrawal,
        Cause::CreditEnded,
        Cause::VaultLeft,
        Cause::ChargedOnChain,
    ];
    for seed in seeds(30) {
        println!("seed {seed}");
        let mut story = Story {
            world: world(),
            dice: Dice(seed),
            spent: BTreeMap::new(),
            backup: None,
            from_credit: 0,
            corrected: 0,
        };
        [None, Some(story.world.chain.vault), None].into_iter().for_each(|vault| story.era(vault));
        assert!(story.statements().len() > 3 && story.world.state.archive().removed_total() > 0);
        unseen.retain(|cause| story.total_of(*cause) == 0);
    }
    assert!(unseen.is_empty() || seeds(30).count() < 30, "no story has {unseen:?}");
}
