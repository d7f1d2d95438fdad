//! The books of the vault, against a model of the contract.

mod offers;

use super::fixture::{complete, job, register, reread, spec, submit, worker};
use super::ledger::{amounts, apply, assign, cluster, credit, run};
use crate::access::ClientId;
use crate::apply::Position;
use crate::apply::restore::Sinks;
use crate::money::ledger::Balance;
use crate::money::vault::{Contents, Figures, Standstill, VaultCommand};
use crate::testing::fixtures::{self, payee};
use crate::{Applied, Command, Digest, JobState, LogEntry, Price, State};

const WEEK: u64 = 7 * 24 * 3_600;

pub(super) fn alice() -> ClientId {
    ClientId::of("alice")
}

#[derive(Clone)]
pub(super) struct World {
    pub state: State,
    pub chain: Contents,
    jobs: u8,
}

impl World {
    /// Workers 1 and 2 have addresses of their own, and worker 3 has that of worker 2.
    pub fn without_vault() -> Self {
        let mut world = Self { state: cluster(), chain: fixtures::vault(), jobs: 0 };
        [(1, 1), (2, 2), (3, 2)].into_iter().for_each(|(number, address)| world.register(number, address));
        world
    }

    pub fn with_deposit(amount: u128) -> Self {
        let mut world = Self::without_vault();
        world.command(VaultCommand::Use(Some(world.chain.vault)));
        world.chain.deposit(1, alice(), amount);
        world.read();
        world
    }

    fn register(&mut self, number: u8, address: u8) {
        let mut command = register(worker(number), 8);
        if let Command::RegisterWorker { capabilities, .. } = &mut command {
            capabilities.payout_address = Some(payee(address));
        }
        apply(&mut self.state, command).unwrap();
    }

    pub fn command(&mut self, command: VaultCommand) {
        apply(&mut self.state, Command::Vault(command)).unwrap();
    }

    pub fn pass(&mut self, secs: u64) {
        self.chain.time += secs;
        let position = Position { index: self.state.applied() + 1, term: self.state.applied_term };
        self.state.apply(position, &LogEntry { at: self.state.now().after_ms(secs * 1_000), commands: vec![] });
    }

    fn read(&mut self) {
        if let Some(reading) = self.chain.news(&self.state, self.state.now()) {
            self.command(VaultCommand::Read(reading.into()));
        }
    }

    fn send(&mut self) {
        let payouts = self.state.vault().payouts(|_| false);
        let payouts: Vec<_> = payouts.iter().map(|it| (it.payee, it.paid.plus(it.amount))).collect();
        self.chain.settle(&self.state.vault().charges(), &payouts);
    }

    /// Lets a second pass, as a leader does whose transaction lands.
    pub fn round(&mut self) {
        self.pass(1);
        self.read();
        self.send();
        self.read();
    }

    pub fn submit(&mut self) -> crate::JobId {
        let mut prepaid = spec(b"input");
        prepaid.make_prepaid(alice(), Some(Price(1_000)));
        self.jobs += 1;
        apply(&mut self.state, submit(job(self.jobs), prepaid, b"input")).unwrap();
        job(self.jobs)
    }

    pub fn run(&mut self, on: u8, price: u128) {
        let id = self.submit();
        run(&mut self.state, id, on, price, b"output");
    }

    pub fn awards(&mut self, price: u128) -> bool {
        let id = self.submit();
        assign(&mut self.state, id, 1, price) != Applied::Unchanged
    }

    pub fn finish(&mut self, number: u8) {
        apply(&mut self.state, complete(job(number), 1, worker(1), b"output")).unwrap();
    }

    fn charged(&self) -> Vec<u128> {
        self.chain.deposits.iter().map(|deposit| deposit.charged.0).collect()
    }

    /// Of the operator, and of the two owners.
    fn paid(&self) -> [u128; 3] {
        [0, 1, 2].map(|owner| self.chain.payees.get(&payee(owner)).map_or(0, |paid| paid.0))
    }

    fn figures(&self) -> Figures {
        self.state.vault_figures().unwrap()
    }
}

/// A state with a deposit, a payout, a debt and a reserved amount. It is stored as a sample, so the steps must not change.
pub(super) fn sample() -> State {
    let mut world = World::with_deposit(1_000);
    world.run(2, 140);
    world.round();
    world.run(1, 10);
    assert!(world.awards(200));
    world.state
}

#[test]
fn the_keys_of_one_owner_get_one_payout_when_it_is_worth_its_gas() {
    let mut world = World::with_deposit(1_000);
    world.run(2, 40);
    world.run(1, 10);
    world.round();
    assert_eq!((world.charged(), world.paid()), (vec![0], [0; 3]));
    world.run(3, 80);
    world.round();
    assert_eq!((world.charged(), world.paid()), (vec![130], [0, 0, 108]));
    let accounts = [1, 2, 3].map(|number| world.state.account(worker(number))).map(|it| (it.owed.0, it.paid.0));
    assert_eq!(accounts, [(10, 0), (0, 40), (0, 80)]);
    assert_eq!(amounts(&reread(&world.state)), [870, 0, 130]);

    assert_eq!(world.state.vault().next_payout(payee(1)).map(|it| (it.owed.0, it.at)), Some((9, None)));
    world.pass(WEEK);
    world.round();
    assert_eq!(world.paid(), [13, 0, 108], "only a tenth of min_payout is paid after a week");
    world.command(VaultCommand::PayNow);
    world.round();
    assert_eq!((world.paid(), world.chain.pool().0, world.figures().owed.0), ([13, 9, 108], 0, 0));
}

#[test]
fn the_address_at_the_award_is_paid_and_an_ethereum_address_gets_no_job() {
    let mut world = World::with_deposit(1_000);
    assert!(world.awards(200));
    world.register(1, 2);
    world.finish(1);
    world.round();
    assert_eq!(world.paid(), [0, 180, 0]);
    let id = world.submit();
    let mut stranger = crate::Worker::clone(world.state.worker(worker(1)).unwrap());
    stranger.capabilities.payout_address = crate::basics::felt::Felt::short(&[0xee; 20]);
    assert!(!crate::workers::matching::may_win(&world.state.job(id).unwrap().spec, &stranger, None));
}

#[test]
fn credit_ends_with_a_vault_and_never_reaches_a_payout() {
    let mut world = World::without_vault();
    credit(&mut world.state, "alice", 1_000, 1).unwrap();
    assert!(world.awards(500));
    let wish = VaultCommand::Use(Some(world.chain.vault));
    world.command(wish.clone());
    assert!(!world.awards(1) && credit(&mut world.state, "alice", 5, 2).is_err());
    world.finish(1);
    world.command(wish);
    world.chain.deposit(1, alice(), 300);
    world.round();
    assert_eq!((amounts(&world.state), world.figures().owed.0), ([300, 0, 0], 0));
    assert_eq!(world.state.account(worker(1)).unsettled.0, 500);
    run(&mut world.state, job(2), 1, 200, b"output");
    world.round();
    assert_eq!(world.paid(), [0, 180, 0], "the job that has waited is paid from the deposit");
}

#[test]
fn a_deposit_under_notice_pays_for_the_past_and_for_nothing_new() {
    let mut world = World::with_deposit(1_000);
    world.chain.deposit(2, alice(), 60);
    world.run(1, 30);
    world.chain.request_withdrawal(1);
    world.round();
    assert_eq!((world.charged(), amounts(&world.state)), (vec![30, 0], [60, 0, 30]));
    assert!(!world.awards(61));
    world.run(1, 60);
    world.command(VaultCommand::PayNow);
    world.round();
    assert_eq!(world.charged(), [30, 60]);
    world.pass(1_000);
    world.chain.withdraw(1);
    world.read();
    let [credited, spent, withdrawn] = [1_060, 90, 970].map(Price);
    assert_eq!(world.state.balance(alice()), Balance { credited, spent, withdrawn, ..Balance::default() });
}

#[test]
fn only_the_jobs_that_no_other_deposit_covers_are_cancelled_before_the_notice_ends() {
    let mut world = World::with_deposit(1_000);
    assert!([50, 300, 400].into_iter().all(|price| world.awards(price)));
    world.chain.request_withdrawal(1);
    world.round();
    world.finish(1);
    world.round();
    assert_eq!(world.charged(), [50], "a bill is charged during the notice");
    world.chain.deposit(2, alice(), 350);
    let states = |world: &World| [2, 3].map(|number| world.state.job(job(number)).unwrap().state);
    world.pass(700);
    world.round();
    assert_eq!(states(&world), [JobState::Assigned; 2]);
    world.pass(50);
    world.round();
    assert_eq!(states(&world), [JobState::Assigned, JobState::Cancelled]);
}

#[test]
fn awards_stop_if_the_vault_is_not_read_or_not_charged_for_half_the_notice() {
    let mut world = World::with_deposit(1_000);
    world.pass(500);
    assert!(!world.awards(1));
    world.read();
    world.run(1, 200);
    for (secs, standstill) in [(1, None), (499, None), (1, Some(Standstill::Behind))] {
        world.pass(secs);
        world.read();
        assert_eq!(world.state.vault().standstill(world.state.now()), standstill);
    }
    world.round();
    assert!(world.awards(1));
}

#[test]
fn a_spent_deposit_that_vanishes_is_missing_and_no_other_client_covers_it() {
    let mut world = World::with_deposit(500);
    let mut token = fixtures::create_token(crate::access::TokenId([2; 8]), crate::access::Right::Submit);
    world.chain.deposit(2, ClientId::of("bob"), 900);
    world.read();
    assert_eq!(world.figures().deposits, 1, "bob has no token yet");
    if let crate::access::AccessCommand::Create(new) = &mut token {
        (new.client, new.digest) = ("bob".into(), Digest([2; 32]));
    }
    apply(&mut world.state, Command::Access(token)).unwrap();
    world.run(1, 200);
    world.chain.deposits.remove(0);
    world.round();
    assert_eq!((world.charged(), world.paid()), (vec![0], [0; 3]));
    assert_eq!((world.figures().missing.0, world.state.balance(alice()).missing.0), (200, 200));
    assert!(!world.awards(1));
    world.chain.deposit(3, alice(), 250);
    world.round();
    assert_eq!((world.charged(), world.paid(), amounts(&world.state)), (vec![0, 200], [0, 180, 0], [50, 0, 200]));
}

#[test]
fn a_deposit_that_comes_back_with_its_charge_is_not_charged_for_elsewhere() {
    let mut world = World::with_deposit(500);
    world.chain.deposit(2, alice(), 500);
    world.run(1, 200);
    world.round();
    let whole = world.chain.clone();
    world.chain.deposits.remove(0);
    world.chain.payees.clear();
    world.pass(1);
    world.read();
    world.chain = whole;
    world.round();
    assert_eq!((world.charged(), world.paid(), amounts(&world.state)), (vec![200, 0], [0, 180, 0], [800, 0, 200]));
}

#[test]
fn a_restored_cluster_repeats_no_transfer_and_pays_for_all_new_work() {
    let mut world = World::with_deposit(2_000);
    world.run(1, 200);
    assert!(world.awards(300));
    let backup = world.state.clone();
    world.finish(2);
    world.run(2, 50);
    world.round();
    assert_eq!((world.charged(), world.paid()), (vec![550], [0, 450, 0]));

    world.state = backup.restored(&Sinks::new(), 0, Digest::default()).unwrap();
    assert!(!world.awards(1) && world.state.vault().read().is_none());
    world.finish(2);
    world.round();
    assert_eq!((world.charged(), world.paid()), (vec![850], [0, 720, 0]), "only the unfinished job is billed again");
    assert_eq!((world.figures().unassigned.0, world.figures().missing.0), (80, 0));
    world.command(VaultCommand::PayNow);
    world.round();
    assert_eq!((world.paid(), world.chain.pool().0), ([130, 720, 0], 0));
}

#[test]
fn more_deposits_than_one_reading_holds_all_count() {
    let mut world = World::with_deposit(1);
    (2..=2_500).for_each(|id| world.chain.deposit(id, alice(), 1));
    for is_complete in [false, true] {
        let reading = world.chain.news(&world.state, world.state.now()).unwrap();
        assert_eq!(reading.is_complete, is_complete);
        let entry =
            LogEntry { at: world.state.now(), commands: vec![Command::Vault(VaultCommand::Read(reading.into()))] };
        world.state.apply(Position { index: world.state.applied() + 1, term: 1 }, &entry).remove(0).unwrap();
    }
    assert_eq!((amounts(&world.state), world.chain.news(&world.state, world.state.now())), ([2_500, 0, 0], None));
}

#[test]
fn a_trusted_worker_that_takes_only_settled_jobs_can_check_those_that_a_deposit_pays_for() {
    use crate::jobs::extension::{JobExtension, WorkerExtension};
    let mut world = World::with_deposit(1_000);
    let Command::RegisterWorker { mut capabilities, location, version, .. } = register(worker(4), 8) else {
        unreachable!()
    };
    capabilities.payout_address = Some(payee(4));
    capabilities.extensions =
        [WorkerExtension::Features(vec![crate::workers::matching::ONLY_SETTLED.to_owned()])].into();
    apply(&mut world.state, Command::RegisterWorker { worker: worker(4), capabilities, location, version }).unwrap();
    apply(&mut world.state, Command::Access(crate::access::AccessCommand::TrustWorker(worker(4)))).unwrap();
    let mut checked = fixtures::spec();
    checked.set_extension(JobExtension::Check(Box::default()));
    checked.set_extension(JobExtension::Workers(
        crate::trust::WorkerChoice { only: vec![worker(4)], ..Default::default() }.into(),
    ));
    assert!(apply(&mut world.state, submit(job(1), checked.clone(), fixtures::INPUT)).is_err());
    checked.make_prepaid(alice(), Some(Price(10)));
    apply(&mut world.state, submit(job(1), checked, fixtures::INPUT)).unwrap();
}
