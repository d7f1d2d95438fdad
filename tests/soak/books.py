"""Copies every job before retention removes it, and compares these copies with the submissions and with the books."""

import threading
from collections import Counter
from collections.abc import Iterator
from typing import Any

from ciro import Client

from network import Network

CREDIT = 10**9
INTERVAL_SECS = 60

Jobs = dict[str, dict[str, Any]]


def copy_jobs(network: Network, stop: threading.Event) -> Jobs:
    """The list includes checks, which the cluster submits itself. It has room for twice the jobs that are retained."""
    jobs: Jobs = {}
    while True:
        is_last = stop.wait(INTERVAL_SECS)
        jobs |= {job["id"]: job for job in network.get("/jobs?state=all&limit=1000")["jobs"]}
        if is_last:
            return jobs


def faults_of_jobs(network: Network, jobs: Jobs, expected: dict[str, str]) -> Iterator[str]:
    for id, state in expected.items():
        if id not in jobs:
            yield f"job {id} is lost"
        elif jobs[id]["state"] != state:
            yield f"job {id} is {jobs[id]['state']}, not {state}"
    for id, job in jobs.items():
        if id not in expected and job.get("check_of") not in expected:
            yield f"job {id} was not submitted, and checks no job that was"
    accepted = network.metric("ciro_jobs_submitted_total")
    if accepted != len(jobs):
        yield f"the cluster has accepted {accepted} jobs, but has listed {len(jobs)}"


def faults_of_money(network: Network, jobs: Jobs, prepaid: Client) -> Iterator[str]:
    earned = earnings(jobs)
    owed = sum(int(job["owed"] or 0) for job in jobs.values() if job["prepaid"])
    balance, statement = prepaid.balance(), prepaid.statement()
    payouts = {payee["worker_id"]: int(payee["earned"]) for payee in network.get("/payouts")["payees"]}
    print(
        f"prepaid jobs owe {owed}, the client has spent {balance.spent}, and payees have earned {sum(payouts.values())}"
    )
    for name, found, wanted in [
        ("the spent amount", balance.spent, owed),
        ("the reserved amount", balance.reserved, 0),
        ("the available amount", balance.available, CREDIT - owed),
        ("the statement's closing balance", statement.closing, CREDIT - owed),
        ("the sum of the payouts", sum(payouts.values()), owed),
        ("the list of payouts", payouts, dict(earned)),
    ]:
        if found != wanted:
            yield f"{name} is {found}, but the jobs give {wanted}"


def earnings(jobs: Jobs) -> Counter[str]:
    earned: Counter[str] = Counter()
    for job in jobs.values():
        if job["prepaid"] and int(job["owed"] or 0) > 0:
            for share in job.get("shares") or [job]:
                earned[share["worker_id"]] += int(share["owed"])
    return earned
