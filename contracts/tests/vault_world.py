"""The scene of the vault's stories. When one ends, the vault must hold exactly what its books say."""

from starknet_py.cairo.felt import encode_shortstring
from world import GIVEN, SUPPLY, UNIT, Story, halves

NOTICE = 3 * 24 * 3600
LAB, SHOP = 0xA1, 0xB2  # clients of the cluster
EVERYTHING = 2**128 - 1


class VaultStory(Story):
    async def deploy(self):
        self.token = await self.new_token()
        self.vault = await self.new_vault()
        await self.admin.does(self.vault.set_coordinator(self.coordinator.address))

    async def new_token(self):
        names = encode_shortstring("Test"), encode_shortstring("TST")
        token = await self.chain.deploy("token", *names, 18, *halves(SUPPLY), self.admin.address)
        await self.admin.does(*(token.transfer(person.address, GIVEN) for person in (self.client, self.other)))
        return token

    async def new_vault(self, notice=NOTICE, min_deposit=UNIT):
        return await self.chain.deploy("vault", self.admin.address, self.token.address, notice, min_deposit)

    async def asyncTearDown(self):
        deposits = await self.vault.read("get_deposits", 0, 1000)
        paid = sum(payee["total"] for payee in await self.vault.read("get_payees", 0, 1000))
        self.assertLessEqual(paid, sum(deposit["charged"] for deposit in deposits), "more was paid than charged")
        books = sum(deposit["amount"] - deposit["withdrawn"] for deposit in deposits) - paid
        self.assertEqual(await self.balance(self.vault), books)

    async def deposits(self, amount=10 * UNIT, client=LAB, person=None):
        """Returns the id of the deposit."""
        calls = self.token.approve(self.vault.address, amount), self.vault.deposit(client, amount)
        return deposit_of(await (person or self.client).does(*calls))

    def totals(self, charges=(), payouts=()):
        return self.vault.settle(
            [{"deposit": deposit, "total": total} for deposit, total in charges],
            [{"payee": getattr(payee, "address", payee), "total": total} for payee, total in payouts],
        )

    async def settles(self, charges=(), payouts=()):
        return await self.coordinator.does(self.totals(charges, payouts))

    async def gives_notice(self, deposit, and_waits=NOTICE):
        await self.client.does(self.vault.request_withdrawal(deposit))
        await self.chain.pass_time(and_waits)

    async def withdraws(self, deposit, at_most=EVERYTHING):
        return await self.client.does(self.vault.withdraw(deposit, at_most))

    async def digest(self):
        return (await self.vault.read("get_summary"))["digest"]


def deposit_of(receipt):
    ((_, keys, _),) = receipt.events("Deposited")
    return keys[0]
