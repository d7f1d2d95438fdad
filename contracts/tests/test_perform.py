"""Many steps in one call: what each would do alone, and the token moved once for each who pays or is paid."""

import unittest

from world import OUR_ID, UNIT, WORKER_ONE, WORKER_TWO, Story, job_id, perform, share, spec

JOBS = range(OUR_ID, OUR_ID + 5)


class Perform(Story):
    def order(self, ident, client=None):
        return self.manager.submit_ai_job(spec(ident), 10 * UNIT, (client or self.coordinator).address)

    def whole_lives(self):
        """Five jobs from submission to payment, in turn by two workers."""
        steps = [self.register(), self.register(WORKER_TWO, self.two)]
        for ident in JOBS:
            worker = WORKER_ONE if ident % 2 else WORKER_TWO
            paid = self.settle(ident, worker, shares=[share(worker, 4 * UNIT)])
            steps += [self.order(ident), self.assign(ident, worker), paid]
        return steps

    async def test_whole_lives_are_the_same_as_call_by_call(self):
        other = await self.new_manager(self.token.address)
        await self.admin.does(other.set_coordinator(self.coordinator.address, True))
        await self.coordinator.does(self.token.approve(other.address, 2**200))
        steps = self.whole_lives()
        await self.remember_balances()
        at_once = await self.coordinator.does(perform(*steps))
        by_worker = {worker: sum(1 for ident in JOBS if ident % 2 == odd) for worker, odd in (("one", 1), ("two", 0))}
        net = {worker: jobs * 4 * UNIT * 9750 // 10000 for worker, jobs in by_worker.items()}
        fees = 5 * 4 * UNIT * 250 // 10000
        await self.moves(**net, treasury=fees, coordinator=-5 * 4 * UNIT, client=0)
        self.assertEqual(await self.escrow(), 0)

        # From the coordinator, to both workers, the treasury, and back what is left.
        self.assertEqual(len(at_once.events("Transfer")), 5)
        self.manager, ours = other, self.manager
        one_by_one = await self.coordinator.does(*self.whole_lives())
        self.manager = ours
        names = ("JobSubmitted", "JobAssigned", "JobCompleted", "PaymentReleased", "WorkerRegistered")
        self.assertEqual(at_once.events(*names), one_by_one.events(*names))
        self.assertLess(at_once.l2_gas, one_by_one.l2_gas)

    async def test_again_changes_nothing(self):
        await self.coordinator.does(perform(*self.whole_lives()[:-1]))
        await self.remember_balances()
        again = [self.order(JOBS[0]), self.settle(JOBS[0], WORKER_ONE if JOBS[0] % 2 else WORKER_TWO, shares=[
            share(WORKER_ONE if JOBS[0] % 2 else WORKER_TWO, 4 * UNIT)])]
        self.says_nothing(await self.coordinator.does(perform(*again)))
        await self.moves(coordinator=0, one=0, two=0)

    async def test_one_that_fails_takes_all_with_it(self):
        await self.remember_balances()
        bad = perform(self.order(OUR_ID), self.assign(OUR_ID + 1))
        await self.refuses("NO_SUCH_JOB", self.coordinator.does(bad))
        await self.refuses("NO_SUCH_JOB", self.manager.read("get_job_state", job_id(OUR_ID)))
        await self.moves(coordinator=0)

    async def test_clients_pay_for_theirs_and_get_it_back(self):
        await self.client.does(self.manager.set_charge_limit(15 * UNIT))
        await self.remember_balances()
        charged = self.order(OUR_ID, self.client)
        await self.refuses("LIMIT_TOO_LOW", self.coordinator.does(perform(charged, self.order(OUR_ID + 1, self.client))))
        await self.coordinator.does(perform(charged, self.order(OUR_ID + 1)))
        await self.moves(client=-10 * UNIT, coordinator=-10 * UNIT)
        await self.coordinator.does(perform(self.cancel(OUR_ID), self.cancel(OUR_ID + 1)))
        await self.moves(client=0, coordinator=0)

    async def test_only_coordinators_perform_and_not_while_paused(self):
        for person in (self.client, self.stranger):
            await self.refuses("NOT_COORDINATOR", person.does(perform(self.order(OUR_ID, person))))
        await self.admin.does(self.manager.pause())
        await self.refuses("PAUSED", self.coordinator.does(perform(self.order(OUR_ID))))


if __name__ == "__main__":
    unittest.main()
