// The vault: clients deposit once, and a cluster pays its workers from the deposits.
//
// The cluster keeps the books, and sends only totals. Totals never fall, so a
// repeated or late `settle` changes nothing.
//
// Invariants: a deposit is never charged more than it holds, or after its first
// withdrawal; no more is paid out than was charged; the rest of a deposit goes
// only to its depositor, who needs nobody's help; storage is written before the
// token is called.
//
// Deliberately absent: a pause, upgrades, and any way for the admin to move tokens.

use starknet::ContractAddress;

#[derive(Copy, Drop, Serde)]
struct Deposit {
    // Follows from the depositor, the client and the number of their earlier
    // deposits. So after a reorganisation, a charge cannot hit another deposit.
    id: felt252,
    depositor: ContractAddress,
    client: felt252,
    amount: u128,
    charged: u128,
    withdrawn: u128,
    // In Unix seconds; 0 until a withdrawal is requested.
    notice_end: u64,
    is_closed: bool,
}

#[derive(Copy, Drop, Serde)]
struct Charge {
    deposit: felt252,
    total: u128,
}

#[derive(Copy, Drop, Serde)]
struct Payout {
    payee: ContractAddress,
    total: u128,
}

#[derive(Copy, Drop, Serde)]
struct Summary {
    token: ContractAddress,
    coordinator: ContractAddress,
    notice_secs: u64,
    min_deposit: u128,
    deposits: u64,
    payees: u64,
    // Changes with every change of a deposit or payee.
    digest: felt252,
    // The time of the block.
    now: u64,
}

#[starknet::interface]
trait IVault<TContractState> {
    fn deposit(ref self: TContractState, client: felt252, amount: u128) -> felt252;
    fn request_withdrawal(ref self: TContractState, deposit: felt252);
    fn withdraw(ref self: TContractState, deposit: felt252, at_most: u128);
    fn settle(ref self: TContractState, charges: Array<Charge>, payouts: Array<Payout>);

    fn set_coordinator(ref self: TContractState, coordinator: ContractAddress);
    fn set_admin(ref self: TContractState, admin: ContractAddress);
    fn accept_admin(ref self: TContractState);

    fn get_summary(self: @TContractState) -> Summary;
    fn get_admin(self: @TContractState) -> ContractAddress;
    fn get_deposits(self: @TContractState, from: u64, count: u64) -> Array<Deposit>;
    fn get_deposits_of(
        self: @TContractState, depositor: ContractAddress, client: felt252
    ) -> Array<Deposit>;
    fn get_payees(self: @TContractState, from: u64, count: u64) -> Array<Payout>;
}

#[starknet::contract]
mod Vault {
    use array::{ArrayTrait, SpanTrait};
    use cmp::min;
    use integer::{u128_to_felt252, u64_to_felt252};
    use starknet::{ContractAddress, get_block_timestamp, get_caller_address, get_contract_address};
    use traits::Into;
    use ciro_contracts::interfaces::erc20::{IERC20Dispatcher, IERC20DispatcherTrait};
    use super::{Charge, Deposit, Payout, Summary};

    // A year. A longer notice would lock deposits for good.
    const NOTICE_MAX: u64 = 31536000;

    #[storage]
    struct Storage {
        token: ContractAddress,
        admin: ContractAddress,
        pending_admin: ContractAddress,
        coordinator: ContractAddress,
        notice_secs: u64,
        min_deposit: u128,
        digest: felt252,
        // Charged, and not paid out yet.
        pool: u128,
        deposit_count: u64,
        deposit_ids: LegacyMap<u64, felt252>,
        // By depositor and client: the number of their deposits that were given notice.
        noticed: LegacyMap<(ContractAddress, felt252), u64>,
        depositors: LegacyMap<felt252, ContractAddress>,
        clients: LegacyMap<felt252, felt252>,
        amounts: LegacyMap<felt252, u128>,
        charged: LegacyMap<felt252, u128>,
        withdrawn: LegacyMap<felt252, u128>,
        notice_ends: LegacyMap<felt252, u64>,
        closed: LegacyMap<felt252, bool>,
        payee_count: u64,
        payees: LegacyMap<u64, ContractAddress>,
        paid: LegacyMap<ContractAddress, u128>,
    }

    #[event]
    #[derive(Drop, starknet::Event)]
    enum Event {
        Deposited: Deposited,
        WithdrawalRequested: WithdrawalRequested,
        Withdrawn: Withdrawn,
        Charged: Charged,
        PaidOut: PaidOut,
        CoordinatorChanged: CoordinatorChanged,
        AdminChanged: AdminChanged,
    }

    #[derive(Drop, starknet::Event)]
    struct Deposited {
        #[key]
        deposit: felt252,
        #[key]
        client: felt252,
        amount: u128,
    }

    #[derive(Drop, starknet::Event)]
    struct WithdrawalRequested {
        #[key]
        deposit: felt252,
        notice_end: u64,
    }

    #[derive(Drop, starknet::Event)]
    struct Withdrawn {
        #[key]
        deposit: felt252,
        amount: u128,
    }

    #[derive(Drop, starknet::Event)]
    struct Charged {
        #[key]
        deposit: felt252,
        amount: u128,
    }

    #[derive(Drop, starknet::Event)]
    struct PaidOut {
        #[key]
        payee: ContractAddress,
        amount: u128,
    }

    #[derive(Drop, starknet::Event)]
    struct CoordinatorChanged {
        coordinator: ContractAddress,
    }

    #[derive(Drop, starknet::Event)]
    struct AdminChanged {
        admin: ContractAddress,
    }

    #[constructor]
    fn constructor(
        ref self: ContractState,
        admin: ContractAddress,
        token: ContractAddress,
        notice_secs: u64,
        min_deposit: u128
    ) {
        assert(admin.into() != 0 && token.into() != 0, 'BAD_ADDRESS');
        assert(notice_secs > 0 && notice_secs <= NOTICE_MAX, 'BAD_NOTICE');
        assert(min_deposit > 0, 'BAD_MINIMUM');
        self.admin.write(admin);
        self.coordinator.write(admin);
        self.token.write(token);
        self.notice_secs.write(notice_secs);
        self.min_deposit.write(min_deposit);
    }

    #[external(v0)]
    impl VaultImpl of super::IVault<ContractState> {
        fn deposit(ref self: ContractState, client: felt252, amount: u128) -> felt252 {
            assert(amount >= self.min_deposit.read(), 'DEPOSIT_TOO_LOW');
            let depositor = get_caller_address();
            let id = deposit_id(depositor, client, self.noticed.read((depositor, client)));
            let before = self.amounts.read(id);
            if before == 0 {
                let index = self.deposit_count.read();
                self.deposit_count.write(index + 1);
                self.deposit_ids.write(index, id);
                self.depositors.write(id, depositor);
                self.clients.write(id, client);
            }
            self.amounts.write(id, before + amount);
            note(ref self, 'deposit', id, u128_to_felt252(amount));
            self.emit(Deposited { deposit: id, client, amount });
            let moved = erc20(@self).transfer_from(depositor, get_contract_address(), wide(amount));
            assert(moved, 'TOKEN_REFUSED');
            id
        }

        fn request_withdrawal(ref self: ContractState, deposit: felt252) {
            let depositor = only_depositor(@self, deposit);
            if self.notice_ends.read(deposit) == 0 {
                let pair = (depositor, self.clients.read(deposit));
                let notice_end = get_block_timestamp() + self.notice_secs.read();
                self.noticed.write(pair, self.noticed.read(pair) + 1);
                self.notice_ends.write(deposit, notice_end);
                note(ref self, 'notice', deposit, u64_to_felt252(notice_end));
                self.emit(WithdrawalRequested { deposit, notice_end });
            }
        }

        // Some tokens refuse a large transfer, so the rest can be taken in parts.
        fn withdraw(ref self: ContractState, deposit: felt252, at_most: u128) {
            let depositor = only_depositor(@self, deposit);
            let notice_end = self.notice_ends.read(deposit);
            assert(notice_end != 0, 'NO_NOTICE');
            assert(get_block_timestamp() >= notice_end, 'NOTICE_RUNS');
            let before = self.withdrawn.read(deposit);
            let rest = self.amounts.read(deposit) - self.charged.read(deposit) - before;
            let amount = min(rest, at_most);
            if amount > 0 || !self.closed.read(deposit) {
                self.closed.write(deposit, true);
                self.withdrawn.write(deposit, before + amount);
                note(ref self, 'withdraw', deposit, u128_to_felt252(amount));
                self.emit(Withdrawn { deposit, amount });
            }
            if amount > 0 {
                send(@self, depositor, amount);
            }
        }

        fn settle(ref self: ContractState, charges: Array<Charge>, payouts: Array<Payout>) {
            assert(get_caller_address() == self.coordinator.read(), 'NOT_COORDINATOR');
            let mut charges = charges.span();
            loop {
                match charges.pop_front() {
                    Option::Some(next) => charge(ref self, *next),
                    Option::None(_) => {
                        break;
                    },
                };
            };
            let mut payouts = payouts.span();
            loop {
                match payouts.pop_front() {
                    Option::Some(next) => pay_out(ref self, *next),
                    Option::None(_) => {
                        break;
                    },
                };
            };
        }

        fn set_coordinator(ref self: ContractState, coordinator: ContractAddress) {
            assert(get_caller_address() == self.admin.read(), 'NOT_ADMIN');
            self.coordinator.write(coordinator);
            self.emit(CoordinatorChanged { coordinator });
        }

        fn set_admin(ref self: ContractState, admin: ContractAddress) {
            assert(get_caller_address() == self.admin.read(), 'NOT_ADMIN');
            self.pending_admin.write(admin);
        }

        fn accept_admin(ref self: ContractState) {
            let admin = get_caller_address();
            assert(admin.into() != 0 && admin == self.pending_admin.read(), 'NOT_PENDING_ADMIN');
            self.admin.write(admin);
            self.pending_admin.write(starknet::contract_address_const::<0>());
            self.emit(AdminChanged { admin });
        }

        fn get_summary(self: @ContractState) -> Summary {
            Summary {
                token: self.token.read(),
                coordinator: self.coordinator.read(),
                notice_secs: self.notice_secs.read(),
                min_deposit: self.min_deposit.read(),
                deposits: self.deposit_count.read(),
                payees: self.payee_count.read(),
                digest: self.digest.read(),
                now: get_block_timestamp(),
            }
        }

        fn get_admin(self: @ContractState) -> ContractAddress {
            self.admin.read()
        }

        // The oldest first.
        fn get_deposits(self: @ContractState, from: u64, count: u64) -> Array<Deposit> {
            let end = min(from + count, self.deposit_count.read());
            let mut found = ArrayTrait::new();
            let mut index = from;
            loop {
                if index >= end {
                    break;
                }
                found.append(read_deposit(self, self.deposit_ids.read(index)));
                index += 1;
            };
            found
        }

        // Those that are not closed, or still hold a rest.
        fn get_deposits_of(
            self: @ContractState, depositor: ContractAddress, client: felt252
        ) -> Array<Deposit> {
            let mut found = ArrayTrait::new();
            let mut serial = 0;
            loop {
                let it = read_deposit(self, deposit_id(depositor, client, serial));
                if it.amount == 0 {
                    break;
                }
                if !it.is_closed || it.charged + it.withdrawn < it.amount {
                    found.append(it);
                }
                serial += 1;
            };
            found
        }

        fn get_payees(self: @ContractState, from: u64, count: u64) -> Array<Payout> {
            let end = min(from + count, self.payee_count.read());
            let mut found = ArrayTrait::new();
            let mut index = from;
            loop {
                if index >= end {
                    break;
                }
                let payee = self.payees.read(index);
                found.append(Payout { payee, total: self.paid.read(payee) });
                index += 1;
            };
            found
        }
    }

    // A deposit that is unknown or closed is skipped, so that no depositor can revert a settlement.
    fn charge(ref self: ContractState, wanted: Charge) {
        let deposit = wanted.deposit;
        let total = min(wanted.total, self.amounts.read(deposit));
        let before = self.charged.read(deposit);
        if total > before && !self.closed.read(deposit) {
            self.charged.write(deposit, total);
            self.pool.write(self.pool.read() + (total - before));
            note(ref self, 'charge', deposit, u128_to_felt252(total));
            self.emit(Charged { deposit, amount: total - before });
        }
    }

    fn pay_out(ref self: ContractState, wanted: Payout) {
        let payee = wanted.payee;
        let before = self.paid.read(payee);
        let pool = self.pool.read();
        let amount = min(wanted.total - min(before, wanted.total), pool);
        if amount > 0 {
            if before == 0 {
                let index = self.payee_count.read();
                self.payee_count.write(index + 1);
                self.payees.write(index, payee);
            }
            self.paid.write(payee, before + amount);
            self.pool.write(pool - amount);
            note(ref self, 'payout', payee.into(), u128_to_felt252(amount));
            self.emit(PaidOut { payee, amount });
            send(@self, payee, amount);
        }
    }

    fn only_depositor(self: @ContractState, deposit: felt252) -> ContractAddress {
        let caller = get_caller_address();
        assert(caller.into() != 0 && caller == self.depositors.read(deposit), 'NOT_DEPOSITOR');
        caller
    }

    fn deposit_id(depositor: ContractAddress, client: felt252, serial: u64) -> felt252 {
        pedersen(pedersen(depositor.into(), client), u64_to_felt252(serial))
    }

    fn read_deposit(self: @ContractState, id: felt252) -> Deposit {
        Deposit {
            id,
            depositor: self.depositors.read(id),
            client: self.clients.read(id),
            amount: self.amounts.read(id),
            charged: self.charged.read(id),
            withdrawn: self.withdrawn.read(id),
            notice_end: self.notice_ends.read(id),
            is_closed: self.closed.read(id),
        }
    }

    fn note(ref self: ContractState, what: felt252, whose: felt252, value: felt252) {
        self.digest.write(pedersen(pedersen(pedersen(self.digest.read(), what), whose), value));
    }

    fn send(self: @ContractState, to: ContractAddress, amount: u128) {
        assert(erc20(self).transfer(to, wide(amount)), 'TOKEN_REFUSED');
    }

    fn erc20(self: @ContractState) -> IERC20Dispatcher {
        IERC20Dispatcher { contract_address: self.token.read() }
    }

    fn wide(amount: u128) -> u256 {
        u256 { low: amount, high: 0 }
    }
}
