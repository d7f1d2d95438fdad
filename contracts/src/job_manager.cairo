// The Job Manager: jobs are registered, assigned, completed and paid on chain,
// once each, whoever sends the transactions and however often.
//
// A client's payment lies here in escrow from submission until the job is paid,
// cancelled or expired. Coordinators move jobs along; the admin appoints them.
//
// Invariants
//
// * `escrow` is the sum of the payments of all jobs that were neither paid out
//   nor refunded, exact to the unit, and the contract holds at least as much.
// * A payment leaves once: to workers, the fee recipient and, for what is left,
//   the payer; or, on cancellation and expiry, whole to the payer.
// * Who did a job, what of its payment is due and where that goes, coordinators
//   say and nobody else: a price below the payment was agreed off chain, so a
//   worker that could complete or distribute by itself would take all of it.
// * A job's payer is its client, and nobody else. A coordinator charges another
//   account only within the limit that this account has set.
// * A job's fee is the one at its submission, and at most FEE_BPS_MAX.
// * A new admin must accept. That ends all appointments of coordinators, so the
//   former admin keeps no power, under its own address or another one.
// * Every call of a coordinator may come again. With the same arguments it
//   changes nothing and says nothing; with others it reverts and says which.
// * State is written before any token is called.
// * Ids of coordinators' jobs are their own, 2^64 to 2^128 - 1; all others
//   count up from 1. Nobody else can take an id that a coordinator will use.
//
// Two leaders of a coordinator hold the same key, so no node can tell them
// apart. `assert_epoch` does: as the first call of every transaction it reverts
// all of it once a later leader has raised the epoch.
//
// `perform` does many of these calls in one. What they move of the token is put
// on a `Bill` and moved when all is written: one transfer for each who pays or is
// paid, not for each job.
//
// `settle_job` takes a result from a worker that is not the last one assigned
// here if it is among those paid: after a fail-over an assignment may be sent
// that the log has overtaken, and the log, not the chain, decides who ran a job.
//
// A prove job is kept as a JobSpec: circuit as the output format, hash of the
// private inputs as the input, proof size as the only requirement, public
// inputs as the metadata, no deadline.
//
// Deliberately absent: bids, reputation rules, disputes, upgrades. A new
// version is a new contract.

#[starknet::contract]
mod JobManager {
    use array::{ArrayTrait, SpanTrait};
    use dict::{Felt252DictEntryTrait, Felt252DictTrait};
    use option::OptionTrait;
    use serde::Serde;
    use starknet::{ContractAddress, get_block_timestamp, get_caller_address, get_contract_address};
    use traits::{Default, DivRem, Into, TryInto};
    use ciro_contracts::interfaces::erc20::{IERC20Dispatcher, IERC20DispatcherTrait};
    use ciro_contracts::interfaces::job_manager::{
        ICoordination, IJobManager, JobDetails, JobId, JobResult, JobSpec, JobState, JobType,
        ModelId, ModelRequirements, ProveJobData, Settings, Share, Step, VerificationMethod,
        WorkerId, WorkerStats
    };
    use ciro_contracts::records::{
        Deal, Made, Payout, Phase, PhaseTrait, Terms, WorkerRecord, result_fingerprint,
        shares_fingerprint, submission_fingerprint
    };
    use ciro_contracts::slots::{
        JobSlots, JobSlotsTrait, WorkerSlotsTrait, job_slots, worker_slots
    };

    const GENERATION: felt252 = 'ciro-3';
    const TAG: felt252 = 'ciro.job.v1';
    const FIRST_OWN_ID: u128 = 0x10000000000000000; // 2^64
    const SHARES_MAX: usize = 8;
    // Felts of a stored spec. Beyond this a submission is refused.
    const SPEC_MAX: usize = 256;
    const BPS: u128 = 10000;
    const FEE_BPS_MAX: u16 = 2000;

    // What holds for all steps of one call.
    #[derive(Copy, Drop)]
    struct Rules {
        now: u64,
        min_payment: u256,
        fee_bps: u16,
    }

    // What the steps of one call move, and what is in escrow after them.
    #[derive(Destruct)]
    struct Bill {
        escrow: u256,
        fees: u256,
        due: Sums,
        owed: Sums,
    }

    // Amounts by address: `whose` has each address once. What is beyond 128 bits is
    // rare, and stays by itself.
    #[derive(Destruct)]
    struct Sums {
        whose: Array<felt252>,
        amounts: Felt252Dict<u128>,
        large: Array<(ContractAddress, u256)>,
    }

    // Jobs and workers are in `slots`.
    #[storage]
    struct Storage {
        admin: ContractAddress,
        pending_admin: ContractAddress,
        // Counts the admins from 1.
        admin_term: u64,
        token: ContractAddress,
        fee_recipient: ContractAddress,
        fee_bps: u16,
        min_payment: u256,
        paused: bool,
        escrow: u256,
        last_counted_id: u128,
        // The admin's term in which a coordinator was appointed; 0: none.
        appointed_in: LegacyMap<ContractAddress, u64>,
        epochs: LegacyMap<ContractAddress, u64>,
        charge_limits: LegacyMap<ContractAddress, u256>,
        models: LegacyMap<felt252, felt252>,
        spec_lengths: LegacyMap<u128, u32>,
        specs: LegacyMap<(u128, u32), felt252>,
    }

    // ----------------------------------------------------------------- events

    #[event]
    #[derive(Drop, starknet::Event)]
    enum Event {
        JobSubmitted: JobSubmitted,
        JobAssigned: JobAssigned,
        JobCompleted: JobCompleted,
        PaymentReleased: PaymentReleased,
        JobCancelled: JobCancelled,
        JobExpired: JobExpired,
        ModelRegistered: ModelRegistered,
        WorkerRegistered: WorkerRegistered,
        EpochRaised: EpochRaised,
        CoordinatorSet: CoordinatorSet,
        AdminSet: AdminSet,
        ConfigSet: ConfigSet,
        PauseSet: PauseSet,
    }

    #[derive(Drop, starknet::Event)]
    struct JobSubmitted {
        #[key]
        job_id: u256,
        #[key]
        client: ContractAddress,
        payment: u256,
    }

    // `worker` is the worker's id here and in JobCompleted.
    #[derive(Drop, starknet::Event)]
    struct JobAssigned {
        #[key]
        job_id: u256,
        #[key]
        worker: felt252,
    }

    #[derive(Drop, starknet::Event)]
    struct JobCompleted {
        #[key]
        job_id: u256,
        #[key]
        worker: felt252,
    }

    // To a worker's address, the fee taken off.
    #[derive(Drop, starknet::Event)]
    struct PaymentReleased {
        #[key]
        job_id: u256,
        #[key]
        worker: ContractAddress,
        amount: u256,
    }

    #[derive(Drop, starknet::Event)]
    struct JobCancelled {
        #[key]
        job_id: u256,
        #[key]
        payer: ContractAddress,
        refund: u256,
    }

    #[derive(Drop, starknet::Event)]
    struct JobExpired {
        #[key]
        job_id: u256,
        #[key]
        payer: ContractAddress,
        refund: u256,
    }

    #[derive(Drop, starknet::Event)]
    struct ModelRegistered {
        #[key]
        model_id: u256,
        #[key]
        owner: ContractAddress,
    }

    #[derive(Drop, starknet::Event)]
    struct WorkerRegistered {
        #[key]
        worker: felt252,
        #[key]
        address: ContractAddress,
    }

    #[derive(Drop, starknet::Event)]
    struct EpochRaised {
        #[key]
        coordinator: ContractAddress,
        epoch: u64,
    }

    #[derive(Drop, starknet::Event)]
    struct CoordinatorSet {
        #[key]
        coordinator: ContractAddress,
        allowed: bool,
    }

    #[derive(Drop, starknet::Event)]
    struct AdminSet {
        #[key]
        admin: ContractAddress,
    }

    #[derive(Drop, starknet::Event)]
    struct ConfigSet {
        #[key]
        config_key: felt252,
        config_value: felt252,
    }

    #[derive(Drop, starknet::Event)]
    struct PauseSet {
        paused: bool,
    }

    #[constructor]
    fn constructor(
        ref self: ContractState,
        admin: ContractAddress,
        token: ContractAddress,
        fee_recipient: ContractAddress,
        fee_bps: u16,
        min_payment: u256
    ) {
        assert_address(admin);
        assert_address(token);
        self.admin.write(admin);
        self.admin_term.write(1);
        self.appointed_in.write(admin, 1);
        self.token.write(token);
        self.fee_recipient.write(fee_recipient);
        self.fee_bps.write(fee_bps);
        self.min_payment.write(min_payment);
        assert_fee(@self);
    }

    // ---------------------------------------------------- the known interface

    #[external(v0)]
    impl JobManagerImpl of IJobManager<ContractState> {
        fn submit_ai_job(
            ref self: ContractState, job_spec: JobSpec, payment: u256, client: ContractAddress
        ) -> JobId {
            assert_running(@self);
            let caller = who_calls(@self);
            let (rules, mut bill) = (rules(@self), open_bill(@self));
            let id = submit_ai(ref self, ref bill, rules, caller, job_spec, payment, client);
            close(ref self, bill);
            job_id_of(id)
        }

        fn submit_prove_job(
            ref self: ContractState,
            prove_job_data: ProveJobData,
            payment: u256,
            client: ContractAddress
        ) -> JobId {
            assert_running(@self);
            let rules = rules(@self);
            assert(payment >= rules.min_payment, 'PAYMENT_TOO_LOW');
            let spec = spec_of_proof(prove_job_data, payment);
            let fingerprint = submission_fingerprint(@spec, payment, client);
            let caller = who_calls(@self);
            let mut bill = open_bill(@self);
            let id = next_id(ref self);
            submit(ref self, ref bill, rules, id, caller, spec, payment, client, fingerprint);
            close(ref self, bill);
            job_id_of(id)
        }

        fn assign_job_to_worker(ref self: ContractState, job_id: JobId, worker_id: WorkerId) {
            assert_coordinator(@self);
            assert_running(@self);
            assign(ref self, rules(@self), job_id, worker_id);
        }

        fn submit_job_result(ref self: ContractState, job_id: JobId, result: JobResult) {
            assert_coordinator(@self);
            assert_running(@self);
            assert(result.job_id == job_id, 'JOB_ID_MISMATCH');
            let (slots, phase) = known_job(job_id);
            complete(ref self, rules(@self), slots, phase, @result, ArrayTrait::new().span());
        }

        fn distribute_rewards(ref self: ContractState, job_id: JobId) {
            assert_coordinator(@self);
            assert_running(@self);
            let (slots, phase) = known_job(job_id);
            assert(!phase.refunded(), 'JOB_ENDED');
            assert(phase.state == JobState::Completed, 'NOT_COMPLETED');
            if slots.shares() != 0 {
                return;
            }
            let worker = WorkerId { value: slots.worker() };
            let mut shares = ArrayTrait::new();
            shares.append(Share { worker, amount: slots.deal().payment });
            let mut bill = open_bill(@self);
            pay(ref self, ref bill, phase.fee_bps, job_id, slots, shares);
            close(ref self, bill);
        }

        fn register_model(
            ref self: ContractState,
            model_hash: felt252,
            requirements: ModelRequirements,
            pricing: u256
        ) -> ModelId {
            assert_admin(@self);
            let mut felts = ArrayTrait::new();
            requirements.serialize(ref felts);
            pricing.serialize(ref felts);
            let fingerprint = poseidon::poseidon_hash_span(felts.span());
            let before = self.models.read(model_hash);
            assert(before == 0 || before == fingerprint, 'MODEL_MISMATCH');
            let model_id = ModelId { value: model_hash.into() };
            if before == 0 {
                self.models.write(model_hash, fingerprint);
                let owner = get_caller_address();
                self.emit(ModelRegistered { model_id: model_id.value, owner });
            }
            model_id
        }

        fn get_job_details(self: @ContractState, job_id: JobId) -> JobDetails {
            let (slots, phase) = known_job(job_id);
            details_of(job_id, slots, phase)
        }

        fn get_job_state(self: @ContractState, job_id: JobId) -> JobState {
            let (_slots, phase) = known_job(job_id);
            phase.state
        }

        fn get_worker_stats(self: @ContractState, worker_id: WorkerId) -> WorkerStats {
            let worker = worker_slots(worker_id.value);
            stats_of(worker.record(), worker.earnings())
        }

        fn update_config(ref self: ContractState, config_key: felt252, config_value: felt252) {
            assert_admin(@self);
            if config_key == 'fee_bps' {
                self.fee_bps.write(config_value.try_into().expect('BAD_CONFIG'));
            } else if config_key == 'fee_recipient' {
                // Also without a fee: open jobs may have one.
                assert(config_value != 0, 'BAD_CONFIG');
                self.fee_recipient.write(config_value.try_into().expect('BAD_CONFIG'));
            } else {
                assert(config_key == 'min_payment', 'BAD_CONFIG');
                self.min_payment.write(config_value.into());
            }
            assert_fee(@self);
            self.emit(ConfigSet { config_key, config_value });
        }

        fn pause(ref self: ContractState) {
            set_paused(ref self, true);
        }

        fn unpause(ref self: ContractState) {
            set_paused(ref self, false);
        }

        fn emergency_withdraw(ref self: ContractState, token: ContractAddress, amount: u256) {
            assert_admin(@self);
            assert(self.paused.read(), 'NOT_PAUSED');
            let balance = IERC20Dispatcher {
                contract_address: token
            }.balance_of(get_contract_address());
            assert(amount <= balance, 'BALANCE_TOO_LOW');
            if token == self.token.read() {
                assert(balance - amount >= self.escrow.read(), 'ESCROW_LOCKED');
            }
            send(token, self.admin.read(), amount);
        }
    }

    // ---------------------------------------------------------------- our own

    #[external(v0)]
    impl CoordinationImpl of ICoordination<ContractState> {
        fn assert_epoch(ref self: ContractState, epoch: u64) {
            assert_coordinator(@self);
            let coordinator = get_caller_address();
            let stored = self.epochs.read(coordinator);
            assert(epoch >= stored, 'STALE_EPOCH');
            if epoch > stored {
                self.epochs.write(coordinator, epoch);
                self.emit(EpochRaised { coordinator, epoch });
            }
        }

        fn register_worker(
            ref self: ContractState, worker_id: WorkerId, address: ContractAddress
        ) {
            assert_coordinator(@self);
            know(ref self, worker_id, address);
        }

        fn settle_job(
            ref self: ContractState, job_id: JobId, result: JobResult, shares: Array<Share>
        ) {
            assert_coordinator(@self);
            assert_running(@self);
            let (rules, mut bill) = (rules(@self), open_bill(@self));
            settle(ref self, ref bill, rules, job_id, result, shares);
            close(ref self, bill);
        }

        fn cancel_job(ref self: ContractState, job_id: JobId) {
            let caller = who_calls(@self);
            let mut bill = open_bill(@self);
            cancel(ref self, ref bill, caller, job_id);
            close(ref self, bill);
        }

        fn perform(ref self: ContractState, steps: Array<Step>) {
            assert_running(@self);
            let caller = who_calls(@self);
            assert(caller.coordinates, 'NOT_COORDINATOR');
            let (rules, mut bill) = (rules(@self), open_bill(@self));
            let mut steps = steps;
            loop {
                match steps.pop_front() {
                    Option::Some(step) => take(ref self, ref bill, rules, caller, step),
                    Option::None => {
                        break ();
                    },
                };
            };
            close(ref self, bill);
        }

        fn expire_job(ref self: ContractState, job_id: JobId) {
            let (slots, phase) = known_job(job_id);
            if phase.state == JobState::Failed {
                return;
            }
            assert(phase.open(), 'JOB_ENDED');
            let past = phase.deadline != 0 && get_block_timestamp() > phase.deadline;
            assert(past, 'NOT_EXPIRED');
            if phase.state == JobState::Processing {
                count_expired(slots.worker());
            }
            let Deal{payer, payment } = slots.deal();
            let mut bill = open_bill(@self);
            end(ref bill, slots, phase, JobState::Failed);
            self.emit(JobExpired { job_id: job_id.value, payer, refund: payment });
            close(ref self, bill);
        }

        fn set_charge_limit(ref self: ContractState, limit: u256) {
            self.charge_limits.write(get_caller_address(), limit);
        }

        fn set_coordinator(
            ref self: ContractState, coordinator: ContractAddress, allowed: bool
        ) {
            assert_admin(@self);
            assert_address(coordinator);
            let term = if allowed {
                self.admin_term.read()
            } else {
                0
            };
            self.appointed_in.write(coordinator, term);
            self.emit(CoordinatorSet { coordinator, allowed });
        }

        fn set_admin(ref self: ContractState, admin: ContractAddress) {
            assert_admin(@self);
            assert_address(admin);
            self.pending_admin.write(admin);
        }

        fn accept_admin(ref self: ContractState) {
            let admin = get_caller_address();
            assert(admin == self.pending_admin.read(), 'NOT_PENDING_ADMIN');
            self.pending_admin.write(starknet::contract_address_const::<0>());
            self.admin.write(admin);
            self.admin_term.write(self.admin_term.read() + 1);
            self.emit(AdminSet { admin });
        }

        fn get_epoch(self: @ContractState, coordinator: ContractAddress) -> u64 {
            self.epochs.read(coordinator)
        }

        fn get_charge_limit(self: @ContractState, client: ContractAddress) -> u256 {
            self.charge_limits.read(client)
        }

        fn get_job_details_many(
            self: @ContractState, job_ids: Array<JobId>
        ) -> Array<JobDetails> {
            let mut ids = job_ids.span();
            let mut found = ArrayTrait::new();
            loop {
                match ids.pop_front() {
                    Option::Some(job_id) => found.append(details_or_nothing(*job_id)),
                    Option::None => {
                        break ();
                    },
                };
            };
            found
        }

        fn get_job_spec(self: @ContractState, job_id: JobId) -> JobSpec {
            let (_slots, _phase) = known_job(job_id);
            let id = job_id.value.low;
            let length = self.spec_lengths.read(id);
            assert(length != 0, 'NO_SPEC');
            let mut felts = ArrayTrait::new();
            let mut at = 0;
            loop {
                if at == length {
                    break ();
                }
                felts.append(self.specs.read((id, at)));
                at += 1;
            };
            let mut felts = felts.span();
            Serde::deserialize(ref felts).unwrap()
        }

        fn get_paid(self: @ContractState, job_id: JobId) -> u256 {
            let (slots, _phase) = known_job(job_id);
            slots.payout().paid
        }

        fn get_generation(self: @ContractState) -> felt252 {
            GENERATION
        }

        fn get_settings(self: @ContractState) -> Settings {
            Settings {
                token: self.token.read(),
                fee_recipient: self.fee_recipient.read(),
                fee_bps: self.fee_bps.read(),
                min_payment: self.min_payment.read(),
                paused: self.paused.read(),
            }
        }

        fn get_admin(self: @ContractState) -> ContractAddress {
            self.admin.read()
        }

        fn get_pending_admin(self: @ContractState) -> ContractAddress {
            self.pending_admin.read()
        }

        fn is_coordinator(self: @ContractState, address: ContractAddress) -> bool {
            is_appointed(self, address)
        }

        fn get_worker_address(self: @ContractState, worker_id: WorkerId) -> ContractAddress {
            worker_slots(worker_id.value).address()
        }

        fn total_escrow(self: @ContractState) -> u256 {
            self.escrow.read()
        }
    }

    // ----------------------------------------------------------- who may what

    fn assert_admin(self: @ContractState) {
        assert(get_caller_address() == self.admin.read(), 'NOT_ADMIN');
    }

    fn assert_coordinator(self: @ContractState) {
        assert(is_appointed(self, get_caller_address()), 'NOT_COORDINATOR');
    }

    fn is_appointed(self: @ContractState, address: ContractAddress) -> bool {
        self.appointed_in.read(address) == self.admin_term.read()
    }

    #[derive(Copy, Drop)]
    struct Caller {
        address: ContractAddress,
        coordinates: bool,
    }

    fn who_calls(self: @ContractState) -> Caller {
        let address = get_caller_address();
        Caller { address, coordinates: is_appointed(self, address) }
    }

    fn rules(self: @ContractState) -> Rules {
        Rules {
            now: get_block_timestamp(),
            min_payment: self.min_payment.read(),
            fee_bps: self.fee_bps.read(),
        }
    }

    fn assert_running(self: @ContractState) {
        assert(!self.paused.read(), 'PAUSED');
    }

    fn set_paused(ref self: ContractState, paused: bool) {
        assert_admin(@self);
        if self.paused.read() != paused {
            self.paused.write(paused);
            self.emit(PauseSet { paused });
        }
    }

    fn assert_fee(self: @ContractState) {
        let bps = self.fee_bps.read();
        assert(bps <= FEE_BPS_MAX, 'BAD_CONFIG');
        assert(bps == 0 || !is_zero(self.fee_recipient.read()), 'BAD_CONFIG');
    }

    fn assert_address(address: ContractAddress) {
        assert(!is_zero(address), 'BAD_ADDRESS');
    }

    fn is_zero(address: ContractAddress) -> bool {
        address.into() == 0
    }

    // ------------------------------------------------------------------- steps

    // Each is the call of the same name, for a coordinator while nothing is paused.
    fn take(ref self: ContractState, ref bill: Bill, rules: Rules, caller: Caller, step: Step) {
        match step {
            Step::Submit((
                spec, payment, client
            )) => {
                submit_ai(ref self, ref bill, rules, caller, spec, payment, client);
            },
            Step::Assign((job_id, worker_id)) => assign(ref self, rules, job_id, worker_id),
            Step::Settle((
                job_id, result, shares
            )) => settle(ref self, ref bill, rules, job_id, result, shares),
            Step::RegisterWorker((worker_id, address)) => know(ref self, worker_id, address),
            Step::Cancel(job_id) => cancel(ref self, ref bill, caller, job_id),
        };
    }

    fn assign(ref self: ContractState, rules: Rules, job_id: JobId, worker_id: WorkerId) {
        assert(worker_id.value != 0, 'BAD_WORKER');
        let (slots, mut phase) = known_job(job_id);
        assert(phase.open(), 'JOB_ENDED');
        if slots.worker() == worker_id.value {
            return;
        }
        phase.state = JobState::Processing;
        phase.assigned_at = rules.now;
        slots.set_phase(phase);
        slots.set_worker(worker_id.value);
        self.emit(JobAssigned { job_id: job_id.value, worker: worker_id.value });
    }

    fn settle(
        ref self: ContractState,
        ref bill: Bill,
        rules: Rules,
        job_id: JobId,
        result: JobResult,
        shares: Array<Share>
    ) {
        assert(result.job_id == job_id, 'JOB_ID_MISMATCH');
        assert(shares.len() <= SHARES_MAX, 'TOO_MANY_SHARES');
        let (slots, phase) = known_job(job_id);
        complete(ref self, rules, slots, phase, @result, shares.span());
        pay(ref self, ref bill, phase.fee_bps, job_id, slots, shares);
    }

    // Makes known where a worker is paid.
    fn know(ref self: ContractState, worker_id: WorkerId, address: ContractAddress) {
        assert(worker_id.value != 0, 'BAD_WORKER');
        assert_address(address);
        let worker = worker_slots(worker_id.value);
        if worker.address() != address {
            worker.set_address(address);
            self.emit(WorkerRegistered { worker: worker_id.value, address });
        }
    }

    fn cancel(ref self: ContractState, ref bill: Bill, caller: Caller, job_id: JobId) {
        let (slots, phase) = known_job(job_id);
        let deal = slots.deal();
        let theirs = caller.address == deal.payer;
        assert(theirs || caller.coordinates, 'NOT_COORDINATOR');
        if phase.state == JobState::Cancelled {
            return;
        }
        assert(phase.open(), 'JOB_ENDED');
        if !theirs || phase.state != JobState::Queued {
            assert(caller.coordinates, 'NOT_QUEUED');
            assert_running(@self);
        }
        end(ref bill, slots, phase, JobState::Cancelled);
        self.emit(JobCancelled { job_id: job_id.value, payer: deal.payer, refund: deal.payment });
    }

    // -------------------------------------------------------------- submission

    fn submit_ai(
        ref self: ContractState,
        ref bill: Bill,
        rules: Rules,
        caller: Caller,
        spec: JobSpec,
        payment: u256,
        client: ContractAddress
    ) -> u128 {
        let fingerprint = submission_fingerprint(@spec, payment, client);
        let own_id = own_id(caller, spec.metadata.span());
        match own_id {
            Option::Some(id) => {
                let slots = job_slots(id);
                if slots.phase().known() {
                    assert(slots.terms().fingerprint == fingerprint, 'SPEC_MISMATCH');
                    return id;
                }
            },
            Option::None => {},
        };
        assert(payment >= rules.min_payment, 'PAYMENT_TOO_LOW');
        assert(spec.sla_deadline > rules.now, 'DEADLINE_PAST');
        assert(spec.max_reward != 0, 'NO_REWARD');
        let id = match own_id {
            Option::Some(id) => id,
            Option::None => next_id(ref self),
        };
        submit(ref self, ref bill, rules, id, caller, spec, payment, client, fingerprint);
        id
    }

    // The id a coordinator chose for its job, if it did. A tag in a job of
    // anybody else means nothing.
    fn own_id(caller: Caller, metadata: Span<felt252>) -> Option<u128> {
        if metadata.len() == 0 || *metadata.at(0) != TAG || !caller.coordinates {
            return Option::None;
        }
        assert(metadata.len() >= 2, 'BAD_JOB_ID');
        let id: u128 = (*metadata.at(1)).try_into().expect('BAD_JOB_ID');
        assert(id >= FIRST_OWN_ID, 'BAD_JOB_ID');
        Option::Some(id)
    }

    fn next_id(ref self: ContractState) -> u128 {
        let id = self.last_counted_id.read() + 1;
        assert(id < FIRST_OWN_ID, 'IDS_EXHAUSTED');
        self.last_counted_id.write(id);
        id
    }

    fn submit(
        ref self: ContractState,
        ref bill: Bill,
        rules: Rules,
        id: u128,
        caller: Caller,
        spec: JobSpec,
        payment: u256,
        client: ContractAddress,
        fingerprint: felt252
    ) {
        if !caller.coordinates {
            assert(client == caller.address, 'NOT_CLIENT');
            keep_spec(ref self, id, @spec);
        }
        if client != caller.address {
            charge(ref self, client, payment);
        }
        let slots = job_slots(id);
        slots.set_phase(first_phase(@spec, rules));
        slots.set_terms(Terms { deal: Deal { payer: client, payment }, fingerprint });
        bill.escrow += payment;
        add(ref bill.due, client, payment);
        self.emit(JobSubmitted { job_id: job_id_of(id).value, client, payment });
    }

    // Takes a payment off what the client allows coordinators to charge.
    fn charge(ref self: ContractState, client: ContractAddress, payment: u256) {
        let limit = self.charge_limits.read(client);
        assert(payment <= limit, 'LIMIT_TOO_LOW');
        self.charge_limits.write(client, limit - payment);
    }

    fn first_phase(spec: @JobSpec, rules: Rules) -> Phase {
        Phase {
            state: JobState::Queued,
            job_type: *spec.job_type,
            fee_bps: rules.fee_bps,
            created_at: rules.now,
            assigned_at: 0,
            completed_at: 0,
            deadline: *spec.sla_deadline,
        }
    }

    fn keep_spec(ref self: ContractState, id: u128, spec: @JobSpec) {
        let mut felts = ArrayTrait::new();
        spec.serialize(ref felts);
        assert(felts.len() <= SPEC_MAX, 'SPEC_TOO_LONG');
        self.spec_lengths.write(id, felts.len());
        let mut felts = felts.span();
        let mut at = 0;
        loop {
            match felts.pop_front() {
                Option::Some(felt) => self.specs.write((id, at), *felt),
                Option::None => {
                    break ();
                },
            };
            at += 1;
        };
    }

    fn spec_of_proof(data: ProveJobData, payment: u256) -> JobSpec {
        let mut compute_requirements = ArrayTrait::new();
        compute_requirements.append(data.expected_proof_size.into());
        JobSpec {
            job_type: JobType::ProofGeneration,
            model_id: ModelId { value: 0 },
            input_data_hash: data.private_inputs_hash,
            expected_output_format: data.circuit_id,
            verification_method: VerificationMethod::ZeroKnowledgeProof,
            max_reward: payment,
            sla_deadline: 0,
            compute_requirements,
            metadata: data.public_inputs,
        }
    }

    // ----------------------------------------------------- completion, payment

    // Processing (or, with shares, Queued) to Completed. Changes nothing if
    // this very result is there already.
    fn complete(
        ref self: ContractState,
        rules: Rules,
        slots: JobSlots,
        phase: Phase,
        result: @JobResult,
        shares: Span<Share>
    ) {
        assert(!phase.refunded(), 'JOB_ENDED');
        let fingerprint = result_fingerprint(result);
        if phase.state == JobState::Completed {
            assert(slots.made().fingerprint == fingerprint, 'RESULT_MISMATCH');
            return;
        }
        let (worker, assigned) = (*result.worker_id.value, slots.worker());
        assert(worker != 0 && (worker == assigned || has_share(shares, worker)), 'WRONG_WORKER');
        if worker != assigned {
            slots.set_worker(worker);
        }
        slots.set_made(Made { result_hash: *result.output_data_hash, fingerprint });
        finish(slots, phase, worker, rules.now);
        self.emit(JobCompleted { job_id: *result.job_id.value, worker });
    }

    fn finish(slots: JobSlots, mut phase: Phase, worker: felt252, now: u64) {
        let since = if phase.assigned_at == 0 {
            phase.created_at
        } else {
            phase.assigned_at
        };
        phase.state = JobState::Completed;
        phase.completed_at = now;
        slots.set_phase(phase);
        let worker = worker_slots(worker);
        let mut record = worker.record();
        record.completed += 1;
        record.seconds += now - since;
        worker.set_record(record);
    }

    fn has_share(mut shares: Span<Share>, worker: felt252) -> bool {
        loop {
            match shares.pop_front() {
                Option::Some(share) => {
                    if *share.worker.value == worker {
                        break true;
                    }
                },
                Option::None => {
                    break false;
                },
            };
        }
    }

    // Once: shares to workers less the fee, the fee, the rest to the payer.
    fn pay(
        ref self: ContractState,
        ref bill: Bill,
        fee_bps: u16,
        job_id: JobId,
        slots: JobSlots,
        shares: Array<Share>
    ) {
        let (before, fingerprint) = (slots.shares(), shares_fingerprint(shares.span()));
        if before != 0 {
            assert(before == fingerprint, 'SHARES_MISMATCH');
            return;
        }
        let Deal{payer, payment } = slots.deal();
        let rest = rest_of(payment, shares.span());
        slots.set_payout(Payout { shares: fingerprint, paid: payment - rest });
        bill.escrow -= payment;
        credit(ref self, ref bill, fee_bps, job_id, shares.span());
        add(ref bill.owed, payer, rest);
    }

    // What the shares leave of a payment.
    fn rest_of(payment: u256, mut shares: Span<Share>) -> u256 {
        let mut left = payment;
        loop {
            match shares.pop_front() {
                Option::Some(share) => {
                    assert(*share.amount <= left, 'SHARES_TOO_HIGH');
                    left -= *share.amount;
                },
                Option::None => {
                    break ();
                },
            };
        };
        left
    }

    // Books every share.
    fn credit(
        ref self: ContractState, ref bill: Bill, fee_bps: u16, job_id: JobId, mut shares: Span<Share>
    ) {
        loop {
            match shares.pop_front() {
                Option::Some(share) => {
                    let fee = fee_of(*share.amount, fee_bps);
                    bill.fees += fee;
                    credit_one(
                        ref self, ref bill, job_id, *share.worker.value, *share.amount - fee
                    );
                },
                Option::None => {
                    break ();
                },
            };
        };
    }

    fn credit_one(
        ref self: ContractState, ref bill: Bill, job_id: JobId, worker: felt252, amount: u256
    ) {
        if amount == 0 {
            return;
        }
        let slots = worker_slots(worker);
        let address = slots.address();
        assert(!is_zero(address), 'WORKER_UNKNOWN');
        slots.set_earnings(slots.earnings() + amount);
        self.emit(PaymentReleased { job_id: job_id.value, worker: address, amount });
        add(ref bill.owed, address, amount);
    }

    // Rounded down; no product here exceeds its type.
    fn fee_of(amount: u256, bps: u16) -> u256 {
        let bps: felt252 = bps.into();
        if amount.high == 0 {
            let (whole, rest) = DivRem::div_rem(amount.low, BPS.try_into().unwrap());
            let part: u128 = (rest.into() * bps).try_into().unwrap();
            return (whole.into() * bps + (part / BPS).into()).into();
        }
        let (whole, bps): (u256, u256) = (u256 { low: BPS, high: 0 }, bps.into());
        (amount / whole) * bps + (amount % whole) * bps / whole
    }

    // Ends an open job without a result; its payment goes back.
    fn end(ref bill: Bill, slots: JobSlots, mut phase: Phase, state: JobState) {
        phase.state = state;
        slots.set_phase(phase);
        let Deal{payer, payment } = slots.deal();
        bill.escrow -= payment;
        add(ref bill.owed, payer, payment);
    }

    fn count_expired(worker: felt252) {
        let slots = worker_slots(worker);
        let mut record = slots.record();
        record.expired += 1;
        slots.set_record(record);
    }

    // ---------------------------------------------------------------- the bill

    fn open_bill(self: @ContractState) -> Bill {
        Bill { escrow: self.escrow.read(), fees: 0, due: no_sums(), owed: no_sums() }
    }

    fn no_sums() -> Sums {
        Sums { whose: ArrayTrait::new(), amounts: Default::default(), large: ArrayTrait::new() }
    }

    fn add(ref sums: Sums, who: ContractAddress, amount: u256) {
        if amount == 0 {
            return;
        }
        let Sums{mut whose, mut amounts, mut large } = sums;
        if amount.high == 0 {
            let who: felt252 = who.into();
            let (entry, before) = amounts.entry(who);
            if before == 0 {
                whose.append(who);
            }
            amounts = entry.finalize(before + amount.low);
        } else {
            large.append((who, amount));
        }
        sums = Sums { whose, amounts, large };
    }

    // The last thing any call does: all it changes is written before a token is called.
    fn close(ref self: ContractState, bill: Bill) {
        let Bill{escrow, fees, due, mut owed } = bill;
        if fees != 0 {
            add(ref owed, self.fee_recipient.read(), fees);
        }
        let (due, owed) = (listed(due), listed(owed));
        if due.len() + owed.len() == 0 {
            return;
        }
        self.escrow.write(escrow);
        let token = self.token.read();
        collect_all(token, due);
        send_all(token, owed);
    }

    fn listed(sums: Sums) -> Array<(ContractAddress, u256)> {
        let Sums{mut whose, mut amounts, large } = sums;
        let mut listed = large;
        loop {
            match whose.pop_front() {
                Option::Some(who) => {
                    let amount = u256 { low: amounts.get(who), high: 0 };
                    listed.append((who.try_into().unwrap(), amount));
                },
                Option::None => {
                    break ();
                },
            };
        };
        listed
    }

    fn collect_all(token: ContractAddress, mut due: Array<(ContractAddress, u256)>) {
        loop {
            match due.pop_front() {
                Option::Some((payer, amount)) => collect(token, payer, amount),
                Option::None => {
                    break ();
                },
            };
        };
    }

    fn send_all(token: ContractAddress, mut owed: Array<(ContractAddress, u256)>) {
        loop {
            match owed.pop_front() {
                Option::Some((payee, amount)) => send(token, payee, amount),
                Option::None => {
                    break ();
                },
            };
        };
    }

    fn collect(token: ContractAddress, payer: ContractAddress, amount: u256) {
        let token = IERC20Dispatcher { contract_address: token };
        let taken = token.transfer_from(payer, get_contract_address(), amount);
        assert(taken, 'TOKEN_REFUSED');
    }

    fn send(token: ContractAddress, recipient: ContractAddress, amount: u256) {
        if amount == 0 {
            return;
        }
        let sent = IERC20Dispatcher { contract_address: token }.transfer(recipient, amount);
        assert(sent, 'TOKEN_REFUSED');
    }

    // ----------------------------------------------------------------- reading

    fn job_id_of(id: u128) -> JobId {
        JobId { value: u256 { low: id, high: 0 } }
    }

    fn known_job(job_id: JobId) -> (JobSlots, Phase) {
        assert(job_id.value.high == 0, 'NO_SUCH_JOB');
        let slots = job_slots(job_id.value.low);
        let phase = slots.phase();
        assert(phase.known(), 'NO_SUCH_JOB');
        (slots, phase)
    }

    fn details_of(job_id: JobId, slots: JobSlots, phase: Phase) -> JobDetails {
        let deal = slots.deal();
        JobDetails {
            job_id,
            job_type: phase.job_type,
            client: deal.payer,
            worker: worker_slots(slots.worker()).address(),
            state: phase.state,
            payment_amount: deal.payment,
            created_at: phase.created_at,
            assigned_at: phase.assigned_at,
            completed_at: phase.completed_at,
            result_hash: slots.made().result_hash,
        }
    }

    // An id nobody used: Queued, created_at 0.
    fn details_or_nothing(job_id: JobId) -> JobDetails {
        let slots = job_slots(if job_id.value.high == 0 {
            job_id.value.low
        } else {
            0
        });
        details_of(job_id, slots, slots.phase())
    }

    fn stats_of(record: WorkerRecord, total_earnings: u256) -> WorkerStats {
        let ended = record.completed + record.expired;
        let mut stats = WorkerStats {
            total_jobs_completed: record.completed,
            success_rate: 0,
            average_completion_time: 0,
            reputation_score: 0,
            total_earnings,
        };
        if ended != 0 {
            let rate: felt252 = (record.completed * 100 / ended).into();
            stats.success_rate = rate.try_into().unwrap();
        }
        if record.completed != 0 {
            stats.average_completion_time = record.seconds / record.completed;
        }
        if record.completed > record.expired {
            let score: felt252 = (record.completed - record.expired).into();
            stats.reputation_score = score.into();
        }
        stats
    }
}
