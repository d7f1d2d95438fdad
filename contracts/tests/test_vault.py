"""The vault: its ordinary life, and each way in which somebody might try to take or lock its money."""

import os
import random
import unittest

from chain import Reverted
from vault_world import EVERYTHING, LAB, NOTICE, SHOP, VaultStory, deposit_of
from world import UNIT


class Life(VaultStory):
    async def test_totals_move_only_their_differences_and_the_rest_goes_back(self):
        await self.remember_balances()
        deposit = await self.deposits(6 * UNIT)
        self.assertEqual(await self.deposits(4 * UNIT), deposit, "a top-up adds to the open deposit")
        await self.settles([(deposit, 3 * UNIT)], [(self.one, 2 * UNIT)])
        await self.settles([(deposit, 4 * UNIT)], [(self.one, 3 * UNIT), (self.two, UNIT)])
        await self.gives_notice(deposit)
        await self.withdraws(deposit)
        await self.moves(client=-4 * UNIT, one=3 * UNIT, two=UNIT)
        self.assertEqual(await self.vault.read("get_deposits_of", self.client.address, LAB), [])

    async def test_a_repeated_or_late_settlement_changes_nothing(self):
        deposit = await self.deposits()
        await self.settles([(deposit, 5 * UNIT)] * 2, [(self.one, 2 * UNIT)] * 2)
        digest = await self.digest()
        for total in (2 * UNIT, UNIT, 0):
            self.says_nothing(await self.settles([(deposit, total)], [(self.one, total)]))
        self.assertEqual((await self.digest(), await self.balance(self.one)), (digest, 2 * UNIT))

    async def test_every_change_changes_the_digest(self):
        digests = [await self.digest()]
        deposit = await self.deposits()
        for step in (
            self.deposits,
            lambda: self.settles([(deposit, UNIT)]),
            lambda: self.settles([], [(self.one, UNIT)]),
            lambda: self.gives_notice(deposit),
            lambda: self.withdraws(deposit, 0),
            lambda: self.withdraws(deposit),
            self.deposits,
        ):
            digests.append(await self.digest())
            await step()
        self.assertEqual(len({*digests, await self.digest()}), len(digests) + 1)

    async def test_settings_that_would_lock_money_are_refused(self):
        await self.refuses("BAD_NOTICE", self.new_vault(notice=0))
        await self.refuses("BAD_NOTICE", self.new_vault(notice=2**64 - 1))
        await self.refuses("BAD_MINIMUM", self.new_vault(min_deposit=0))
        await self.refuses("DEPOSIT_TOO_LOW", self.deposits(UNIT - 1))


class Depositor(VaultStory):
    async def test_cannot_withdraw_before_the_notice_has_ended(self):
        deposit = await self.deposits()
        await self.refuses("NO_NOTICE", self.withdraws(deposit))
        await self.gives_notice(deposit, and_waits=NOTICE - 600)
        await self.refuses("NOTICE_RUNS", self.withdraws(deposit))
        self.says_nothing(await self.client.does(self.vault.request_withdrawal(deposit)))
        await self.chain.pass_time(600)
        await self.withdraws(deposit)

    async def test_cannot_put_new_money_under_a_notice_that_has_ended(self):
        old = await self.deposits(UNIT)
        await self.gives_notice(old)
        new = await self.deposits(100 * UNIT)
        await self.remember_balances()
        await self.withdraws(old)
        await self.refuses("NO_NOTICE", self.withdraws(new))
        await self.moves(client=UNIT)

    async def test_gets_neither_what_was_charged_nor_its_rest_twice(self):
        deposit = await self.deposits()
        await self.deposits(person=self.other)
        await self.gives_notice(deposit)
        await self.settles([(deposit, 4 * UNIT)])
        await self.remember_balances()
        await self.client.does(*(self.vault.withdraw(deposit, most) for most in (UNIT, EVERYTHING, EVERYTHING)))
        await self.moves(client=6 * UNIT)

    async def test_cannot_revert_a_settlement_by_withdrawing_first(self):
        mine, theirs = await self.deposits(), await self.deposits(client=SHOP, person=self.other)
        await self.gives_notice(mine)
        await self.withdraws(mine, 1)
        await self.settles([(mine, 5 * UNIT), (0xDEAD, UNIT), (theirs, 2 * UNIT)], [(self.one, 7 * UNIT)])
        self.assertEqual(await self.balance(self.one), 2 * UNIT, "only what was charged is paid")

    async def test_cannot_deposit_what_the_token_does_not_move(self):
        await self.refuses("ALLOWANCE_TOO_LOW", self.client.does(self.vault.deposit(LAB, UNIT)))
        await self.refuses("BALANCE_TOO_LOW", self.deposits(person=self.stranger))


class Stranger(VaultStory):
    async def test_cannot_touch_a_deposit_even_for_the_same_client(self):
        deposit = await self.deposits()
        self.assertNotEqual(await self.deposits(person=self.other), deposit)
        await self.gives_notice(deposit)
        for person in (self.other, self.coordinator, self.admin):
            await self.refuses("NOT_DEPOSITOR", person.does(self.vault.withdraw(deposit, EVERYTHING)))
            await self.refuses("NOT_DEPOSITOR", person.does(self.vault.request_withdrawal(deposit)))

    async def test_cannot_use_an_allowance_that_another_has_left(self):
        await self.client.does(self.token.approve(self.vault.address, 10 * UNIT))
        await self.refuses("ALLOWANCE_TOO_LOW", self.stranger.does(self.vault.deposit(LAB, UNIT)))

    async def test_can_neither_settle_nor_appoint(self):
        call = self.totals([(await self.deposits(), UNIT)], [(self.stranger, UNIT)])
        await self.refuses("NOT_COORDINATOR", self.stranger.does(call))
        await self.refuses("NOT_COORDINATOR", self.admin.does(call))
        for person in (self.stranger, self.coordinator):
            await self.refuses("NOT_ADMIN", person.does(self.vault.set_coordinator(person.address)))
            await self.refuses("NOT_ADMIN", person.does(self.vault.set_admin(person.address)))
            await self.refuses("NOT_PENDING_ADMIN", person.does(self.vault.accept_admin()))


class Operator(VaultStory):
    async def test_can_take_a_whole_deposit_but_no_more(self):
        deposit = await self.deposits()
        await self.deposits(client=SHOP, person=self.other)
        await self.settles([(deposit, EVERYTHING)], [(self.coordinator, EVERYTHING)])
        self.assertEqual(await self.balance(self.coordinator), 10 * UNIT)

    async def test_cannot_charge_a_later_top_up_in_advance(self):
        deposit = await self.deposits(UNIT)
        await self.settles([(deposit, EVERYTHING)])
        await self.deposits(5 * UNIT)
        (found,) = await self.vault.read("get_deposits", 0, 5)
        self.assertEqual(found["charged"], UNIT)

    async def test_cannot_lock_a_deposit_and_a_new_admin_dismisses_a_thief(self):
        deposit = await self.deposits()
        await self.admin.does(self.vault.set_admin(self.deputy.address))
        await self.deputy.does(self.vault.accept_admin(), self.vault.set_coordinator(0))
        await self.refuses("NOT_ADMIN", self.admin.does(self.vault.set_coordinator(self.admin.address)))
        await self.refuses("NOT_COORDINATOR", self.settles([(deposit, UNIT)]))
        await self.remember_balances()
        await self.gives_notice(deposit)
        await self.withdraws(deposit)
        await self.moves(client=10 * UNIT)


class PickyToken(VaultStory):
    async def new_token(self):
        token = await self.chain.deploy("picky_token")
        await self.admin.does(*(token.mint(holder.address, 100 * UNIT) for holder in (self.client, token)))
        return token

    async def deposits(self, amount=10 * UNIT, client=LAB, person=None):
        return deposit_of(await (person or self.client).does(self.vault.deposit(client, amount)))

    async def test_that_answers_false_gives_no_deposit(self):
        await self.refuses("TOKEN_REFUSED", self.deposits(person=self.stranger))

    async def test_that_limits_transfers_locks_no_deposit(self):
        deposit = await self.deposits()
        await self.admin.does(self.token.behave(0, 7 * UNIT, 0))
        await self.gives_notice(deposit)
        await self.refuses("TRANSFER_TOO_LARGE", self.withdraws(deposit))
        await self.withdraws(deposit, 6 * UNIT)
        await self.withdraws(deposit, 6 * UNIT)
        self.assertEqual(await self.balance(self.client), 100 * UNIT)

    async def test_that_calls_back_gets_no_second_withdrawal(self):
        def relayed(call):
            return self.stranger.does(self.token.relay(call.to_addr, call.selector, call.calldata))

        await self.deposits(50 * UNIT)
        deposit = deposit_of(await relayed(self.vault.deposit(SHOP, 10 * UNIT)))
        await relayed(self.vault.request_withdrawal(deposit))
        await self.chain.pass_time(NOTICE)
        await self.admin.does(self.token.behave(0, 0, deposit))
        await relayed(self.vault.withdraw(deposit, EVERYTHING))
        self.assertEqual(await self.balance(self.token), 100 * UNIT)


class AnyOrder(VaultStory):
    async def test_no_order_of_calls_returns_money_that_was_charged(self):
        seed = int(os.environ.get("CIRO_TEST_SEED", random.randrange(2**32)))
        print(f"seed {seed}")
        dice, ids, put_in = random.Random(seed), [await self.deposits()], 10 * UNIT
        await self.remember_balances()
        for _ in range(40):
            deposit, amount = dice.choice(ids), dice.randrange(1, 12) * UNIT
            try:
                match dice.randrange(5):
                    case 0:
                        ids.append(await self.deposits(amount))
                        put_in += amount
                    case 1:
                        await self.gives_notice(deposit, and_waits=dice.choice([1, NOTICE]))
                    case 2:
                        await self.withdraws(deposit, dice.choice([amount, EVERYTHING]))
                    case _:
                        await self.settles([(deposit, amount)], [(self.one, dice.randrange(30) * UNIT)])
            except Reverted as refusal:
                self.assertRegex(str(refusal), "NO_NOTICE|NOTICE_RUNS")
        charged = sum(deposit["charged"] for deposit in await self.vault.read("get_deposits", 0, 100))
        for deposit in set(ids):
            await self.gives_notice(deposit)
            await self.withdraws(deposit)
        await self.moves(client=10 * UNIT - charged)
        self.assertLessEqual(charged, put_in)


if __name__ == "__main__":
    unittest.main()
