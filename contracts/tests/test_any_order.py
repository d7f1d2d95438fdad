"""Random calls by clients, workers, coordinators, the admin and strangers, against books that the test keeps.

Most sequences are not allowed, and revert. For every call that succeeds the books say who may have made it, and which
tokens it moves. The balances on chain must be those of the books.
"""

import collections
import dataclasses
import os
import random
import unittest

from chain import Reverted
from starknet_py.cairo.felt import encode_shortstring as text
from world import GIVEN, OUR_ID, UNIT, WORKER_ONE, WORKER_TWO, Story, perform, share, spec

CALLS = 400


@dataclasses.dataclass
class Job:
    payer: object
    payment: int
    fee_bps: int
    deadline: int
    ended: bool = False


class AnyOrder(Story):
    async def test_the_books_are_exact_after_any_history(self):
        seed = int(os.environ.get("CIRO_TEST_SEED", random.randrange(2**32)))
        print(f"seed {seed}")
        self.dice = random.Random(seed)
        await self.open_books()
        moves = (self.submit, self.finish, self.give_up, self.set_limit, self.set_fee, self.redirect, self.wait)
        for number in range(CALLS):
            try:
                await self.dice.choices(moves, weights=(12, 12, 6, 2, 1, 1, 1))[0]()
            except Reverted:
                self.seen["reverted"] += 1
            if number % 25 == 0:
                await self.check_books()
        await self.check_books()
        print(dict(self.seen))
        self.assertLessEqual({"charged", "paid", "refunded", "reverted"}, set(self.seen))

    async def open_books(self):
        self.coordinators, self.clients = (self.coordinator, self.deputy), (self.client, self.other)
        self.everybody = (*self.coordinators, *self.clients, self.one, self.stranger)
        await self.admin.does(self.manager.set_coordinator(self.deputy.address, True))
        for person in (self.deputy, self.other, self.stranger):
            await self.admin.does(self.token.transfer(person.address, GIVEN))
            await person.does(self.token.approve(self.manager.address, 2**200))
        await self.coordinator.does(self.register(), self.register(WORKER_TWO, self.two))
        await self.client.does(self.manager.set_charge_limit(40 * UNIT))
        self.payees = {WORKER_ONE: self.one, WORKER_TWO: self.two}
        self.limits = collections.Counter({self.client: 40 * UNIT})
        self.books = {holder: await self.balance(holder) for holder in (*self.chain.people, self.manager)}
        self.jobs, self.fee_bps, self.seen = {}, self.FEE_BPS, collections.Counter()

    async def check_books(self):
        self.assertEqual({holder: await self.balance(holder) for holder in self.books}, self.books)
        self.assertEqual(await self.escrow(), sum(job.payment for job in self.jobs.values() if not job.ended))
        for person in self.everybody:
            self.assertEqual(await self.manager.read("get_charge_limit", person.address), self.limits[person])

    def book(self, source, target, amount):
        self.books[source] -= amount
        self.books[target] += amount

    def caller(self):
        return self.dice.choice(self.coordinators if self.dice.random() < 0.6 else self.everybody)

    def some_job(self):
        """Mostly a recent one, which may still be open."""
        return self.dice.choice([*list(self.jobs)[-6:], OUR_ID + self.dice.randrange(CALLS)])

    async def sends(self, caller, call):
        return await caller.does(perform(call) if self.dice.random() < 0.3 else call)

    # ------------------------------------------------------------------ moves

    async def submit(self):
        caller = self.caller()
        client = self.dice.choice((caller, caller, *self.clients, self.dice.choice(self.everybody)))
        payment, deadline = self.dice.randrange(UNIT, 10 * UNIT), await self.chain.time() + 1500
        call = self.manager.submit_ai_job(
            spec(OUR_ID + self.dice.randrange(CALLS), sla_deadline=deadline), payment, client.address
        )
        receipt = await caller.does(*[call] * (2 if caller in self.coordinators else 1))
        ((_, (ident, _, _), _),) = receipt.events("JobSubmitted")
        self.assertNotIn(ident, self.jobs)
        if client is not caller:
            self.assertIn(caller, self.coordinators)
            self.assertLessEqual(payment, self.limits[client], "charged above the limit")
            self.limits[client] -= payment
            self.seen["charged"] += 1
        self.jobs[ident] = Job(client, payment, self.fee_bps, deadline)
        self.book(client, self.manager, payment)

    async def finish(self):
        caller, ident, worker = self.caller(), self.some_job(), self.dice.choice(list(self.payees))
        if self.dice.random() < 0.3:
            await caller.does(self.assign(ident, worker), self.complete(ident, worker), self.distribute(ident))
            amounts = {worker: self.jobs[ident].payment}
        else:
            amounts = {worker: self.dice.choice((UNIT // 3, UNIT, 6 * UNIT)), WORKER_TWO: UNIT // 7}
            await self.sends(caller, self.settle(ident, worker, [share(*part) for part in amounts.items()]))
        self.assertIn(caller, self.coordinators)
        job = self.jobs[ident]
        if job.ended:
            return
        job.ended = True
        self.seen["paid"] += 1
        for worker, amount in amounts.items():
            fee = amount * job.fee_bps // 10000
            self.book(self.manager, self.payees[worker], amount - fee)
            self.book(self.manager, self.treasury, fee)
        self.assertLessEqual(sum(amounts.values()), job.payment)
        self.book(self.manager, job.payer, job.payment - sum(amounts.values()))

    async def give_up(self):
        caller, ident = self.caller(), self.some_job()
        if self.dice.random() < 0.5:
            await self.sends(caller, self.cancel(ident))
            self.assertIn(caller, (*self.coordinators, self.jobs[ident].payer))
        else:
            await caller.does(self.expire(ident))
            self.assertGreaterEqual(await self.chain.time(), self.jobs[ident].deadline)
        job = self.jobs[ident]
        if not job.ended:
            job.ended = True
            self.seen["refunded"] += 1
            self.book(self.manager, job.payer, job.payment)

    async def set_limit(self):
        person, limit = self.dice.choice(self.clients), self.dice.choice((0, 5, 30)) * UNIT
        await person.does(self.manager.set_charge_limit(limit))
        self.limits[person] = limit

    async def set_fee(self):
        caller, bps = self.dice.choice((self.admin, self.admin, self.caller())), self.dice.randrange(2500)
        await caller.does(self.manager.update_config(text("fee_bps"), bps))
        self.assertIs(caller, self.admin)
        self.assertLessEqual(bps, 2000)
        self.fee_bps = bps

    async def redirect(self):
        caller, payee = self.caller(), self.dice.choice((self.one, self.spare))
        await self.sends(caller, self.register(WORKER_ONE, payee))
        self.assertIn(caller, self.coordinators)
        self.payees[WORKER_ONE] = payee

    async def wait(self):
        await self.chain.pass_time(1000)


if __name__ == "__main__":
    unittest.main()
