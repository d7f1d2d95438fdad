// A token with the rules of some real ones, for tests of the vault.
//
// It refuses one recipient, and transfers from a limit on. Before a transfer it
// can call a contract back, as tokens with hooks do. Anybody can mint, and
// nobody needs an allowance.

#[starknet::contract]
mod PickyToken {
    use array::ArrayTrait;
    use starknet::{ContractAddress, call_contract_syscall, get_caller_address};
    use traits::Into;

    #[storage]
    struct Storage {
        refused: ContractAddress,
        limit: u256,
        // The vault's deposit that this contract withdraws again while it is being paid.
        reenters: felt252,
        balances: LegacyMap<ContractAddress, u256>,
    }

    // A limit of 0 is none.
    #[external(v0)]
    fn behave(ref self: ContractState, refused: ContractAddress, limit: u256, reenters: felt252) {
        self.refused.write(refused);
        self.limit.write(limit);
        self.reenters.write(reenters);
    }

    // Lets this contract be a depositor.
    #[external(v0)]
    fn relay(ref self: ContractState, to: ContractAddress, selector: felt252, data: Array<felt252>) {
        call_contract_syscall(to, selector, data.span()).unwrap_syscall();
    }

    #[external(v0)]
    fn mint(ref self: ContractState, recipient: ContractAddress, amount: u256) {
        self.balances.write(recipient, self.balances.read(recipient) + amount);
    }

    #[external(v0)]
    fn balance_of(self: @ContractState, account: ContractAddress) -> u256 {
        self.balances.read(account)
    }

    #[external(v0)]
    fn approve(ref self: ContractState, spender: ContractAddress, amount: u256) -> bool {
        true
    }

    #[external(v0)]
    fn allowance(self: @ContractState, owner: ContractAddress, spender: ContractAddress) -> u256 {
        integer::BoundedInt::max()
    }

    #[external(v0)]
    fn transfer_from(
        ref self: ContractState, sender: ContractAddress, recipient: ContractAddress, amount: u256
    ) -> bool {
        move_balance(ref self, sender, recipient, amount)
    }

    #[external(v0)]
    fn transfer(ref self: ContractState, recipient: ContractAddress, amount: u256) -> bool {
        assert(recipient != self.refused.read(), 'BLOCKLISTED');
        assert(self.limit.read() == 0 || amount < self.limit.read(), 'TRANSFER_TOO_LARGE');
        let deposit = self.reenters.read();
        if deposit != 0 {
            self.reenters.write(0);
            let mut data = ArrayTrait::new();
            data.append(deposit);
            data.append(amount.low.into());
            // The selector of `withdraw`.
            let withdraw = 0x15511cc3694f64379908437d6d64458dc76d02482052bfb8a5b33a72c054c77;
            call_contract_syscall(get_caller_address(), withdraw, data.span()).unwrap_syscall();
        }
        move_balance(ref self, get_caller_address(), recipient, amount)
    }

    // Without the funds it answers false, and does not revert.
    fn move_balance(
        ref self: ContractState, from: ContractAddress, to: ContractAddress, amount: u256
    ) -> bool {
        let has_funds = amount <= self.balances.read(from);
        if has_funds {
            self.balances.write(from, self.balances.read(from) - amount);
            self.balances.write(to, self.balances.read(to) + amount);
        }
        has_funds
    }
}
