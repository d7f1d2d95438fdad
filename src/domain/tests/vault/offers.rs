//! The rules of the vault that hold from feature level 6 on.

use super::*;
use crate::access::{AccessCommand, Right, TokenId};
use crate::basics::feature_level::LEVEL_6;
use crate::jobs::extension::JobExtension;
use crate::trust::check::Check;
use crate::trust::lots::LotCommand;

fn world(deposit: u128) -> World {
    let mut world = World::with_deposit(deposit);
    apply(&mut world.state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
    world.round();
    world
}

impl World {
    /// The client `bob` gets deposit 2.
    fn add_bob(&mut self) {
        let AccessCommand::Create(mut new) = fixtures::create_token(TokenId([2; 8]), Right::Submit) else { panic!() };
        (new.client, new.digest) = ("bob".into(), Digest([2; 32]));
        apply(&mut self.state, Command::Access(AccessCommand::Create(new))).unwrap();
        self.chain.deposit(2, ClientId::of("bob"), 1_000);
        self.read();
    }

    fn run_for_bob(&mut self, on: u8, price: u128) {
        let mut prepaid = spec(b"input");
        prepaid.make_prepaid(ClientId::of("bob"), Some(Price(1_000)));
        self.jobs += 1;
        apply(&mut self.state, submit(job(self.jobs), prepaid, b"input")).unwrap();
        run(&mut self.state, job(self.jobs), on, price, b"output");
    }

    /// Returns a job whose result waits for a check that never ends.
    fn hold_result(&mut self) -> crate::JobId {
        let mut checked = spec(b"input");
        checked.make_prepaid(alice(), Some(Price(100)));
        let check = Check { budget_permille: 1_000, judge: None, ..Check::default() };
        checked.set_extension(JobExtension::Check(check.into()));
        (1..=5).for_each(|n| _ = apply(&mut self.state, submit(job(n), checked.clone(), b"input")).unwrap());
        run(&mut self.state, job(1), 1, 10, b"output");
        let repeat = self.state.active_jobs_after(None).find(|job| job.spec.check_of().is_some()).unwrap().id;
        run(&mut self.state, repeat, 1, 10, b"output");
        run(&mut self.state, job(2), 2, 10, b"output");
        apply(&mut self.state, Command::Lot(LotCommand::Close { lot: 1, seed: Digest::default() })).unwrap();
        job(2)
    }
}

#[test]
fn a_held_result_ends_before_the_notice_unless_another_deposit_covers_it() {
    for (other_deposit, is_held) in [(1, false), (1_000, true)] {
        let mut world = world(1_000);
        let held = world.hold_result();
        world.chain.request_withdrawal(1);
        world.round();
        world.chain.deposit(2, alice(), other_deposit);
        world.pass(750);
        world.round();
        let job = world.state.job(held).unwrap();
        assert_eq!((job.held_result().is_some(), world.state.output(held).is_some()), (is_held, false));
        assert_eq!(job.error.as_ref().map(|error| &*error.code), (!is_held).then_some("deposit_withdrawn"));
    }
}

#[test]
fn a_bill_goes_to_the_notice_that_ends_last() {
    let mut world = world(1_000);
    world.chain.deposit(2, alice(), 1_000);
    world.read();
    assert!(world.awards(300));
    for deposit in [1, 2] {
        world.chain.request_withdrawal(deposit);
        world.pass(300);
        world.round();
    }
    world.finish(1);
    world.round();
    assert_eq!(world.charged(), [0, 300]);
}

#[test]
fn an_endpoint_that_stays_at_one_block_stops_awards_after_half_the_notice() {
    let mut world = world(1_000);
    let stopped_at = world.chain.time;
    for (secs, awards) in [(499, true), (1, false)] {
        world.pass(secs);
        world.chain.time = stopped_at;
        world.read();
        assert_eq!(world.awards(1), awards);
    }
}

#[test]
fn a_small_charge_waits_until_it_is_worth_its_gas_and_the_payout_is_cut() {
    let mut world = world(1_000);
    world.add_bob();
    let round = |world: &mut World| {
        (0..5).for_each(|_| world.run_for_bob(2, 1));
        world.run(2, 9);
        world.run(2, 100);
        world.round();
        (world.charged(), world.paid()[2])
    };
    world.chain.terms.fee_bps = 0;
    world.read();
    assert_eq!(round(&mut world), (vec![109, 0], 109));
    let account = world.state.account(worker(2));
    assert_eq!((account.owed.plus(account.paid), account.paid.0.abs_diff(109) <= 1), (Price(114), true));
    assert_eq!(round(&mut world), (vec![218, 10], 228), "a tenth of min_payout is worth a charge");
    assert_eq!(world.state.account(worker(2)).owed, Price(0));

    world.run_for_bob(2, 1);
    world.round();
    assert_eq!(world.charged(), [218, 10]);
    world.pass(WEEK);
    world.round();
    assert_eq!(world.charged(), [218, 11]);
}

#[test]
fn a_debt_that_cannot_be_paid_is_written_off_and_its_money_is_unassigned() {
    let mut world = world(1_000);
    let write_off = |world: &mut World| apply(&mut world.state, Command::Vault(VaultCommand::WriteOff(payee(1))));
    world.run(1, 200);
    assert!(write_off(&mut world).is_err(), "nobody has tried to pay it");
    world.pass(1);
    world.read();
    world.chain.settle(&world.state.vault().charges(), &[]);
    world.read();
    assert!(world.state.vault().waiting_since().is_some());
    write_off(&mut world).unwrap();
    let account = world.state.account(worker(1));
    assert_eq!((world.state.vault().waiting_since(), account.owed.0, account.unsettled.0), (None, 0, 200));
    assert_eq!((world.figures().unassigned.0, world.state.vault().payouts(|_| false)), (180, vec![]));
}

#[test]
fn from_level_7_on_a_payout_that_is_under_way_is_neither_written_off_nor_paid_again() {
    use crate::money::chain::{Call, ChainCommand, Transaction};
    use crate::tests::chain::{felt, target, transaction};

    let send = |world: &mut World| {
        let call = Call { to: felt(1), selector: felt(2), calldata: vec![] };
        let transaction = Transaction { lead: vec![call; 2], ..transaction(0, 1, 1, vec![]) };
        apply(&mut world.state, Command::Chain(ChainCommand::Prepare { transaction: transaction.into(), through: 0 }))
    };
    let accepts = |world: &mut World, command| apply(&mut world.state, Command::Vault(command)).is_ok();
    for level in [LEVEL_6, crate::basics::feature_level::LEVEL_7] {
        let mut world = world(1_000);
        apply(&mut world.state, Command::RaiseLevel { to: level }).unwrap();
        apply(&mut world.state, Command::Chain(ChainCommand::RaiseEpoch { target: target(1), least: 0 })).unwrap();
        world.run(1, 200);
        world.pass(1);
        world.read();

        let mut overtaken = world.clone();
        assert!(accepts(&mut overtaken, VaultCommand::WriteOff(payee(1))));
        send(&mut overtaken).unwrap();
        assert_eq!(accepts(&mut overtaken, VaultCommand::PayNow), level == LEVEL_6);

        send(&mut world).unwrap();
        assert_eq!(accepts(&mut world, VaultCommand::WriteOff(payee(1))), level == LEVEL_6);
    }
}
