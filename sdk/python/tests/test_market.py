"""Equal workers that charge the time used share the work, whoever has loaded a model first."""

import functools
import os
import time
import uuid
from collections import Counter

import pytest
from conftest import running

from ciro import Client

PRICES = {"CIRO_WORKER__PRICE__PER_CPU_HOUR": "36000", "CIRO_WORKER__PRICE__CHARGE_TIME_USED": "true"}

pytestmark = pytest.mark.long


@pytest.mark.parametrize("has_first_map", [True, False])
def test_a_slower_start_does_not_shut_a_worker_out_of_later_maps(tmp_path, has_first_map):
    def where():
        return "w1" if "worker-1" in os.getcwd() else "w2"

    model = functools.cache(lambda: time.sleep(8 if where() == "w1" else 5))

    def embed(_):
        model()
        time.sleep(0.2)
        return where()

    def other(_):
        time.sleep(2)
        return where()

    with running(tmp_path, 1, "--workers", 2, **PRICES) as devnet, Client(devnet.urls()) as ciro:
        maps = [(ciro.function(other), 8), (ciro.function(keep_warm=60)(embed), 60), (ciro.function(other), 8)]
        shares = [Counter(function.map(range(count))) for function, count in maps[not has_first_map :]]
    print(shares)
    assert min(shares[-1]["w1"], shares[-1]["w2"]) >= 3


def test_twenty_single_calls_on_eight_workers_load_the_model_at_most_twice(tmp_path):
    model = functools.cache(lambda: time.sleep(2) or uuid.uuid4().hex)
    with running(tmp_path, 1, "--workers", 8, **PRICES) as devnet, Client(devnet.urls()) as ciro:
        embed = ciro.function(keep_warm=60)(lambda seconds: time.sleep(seconds) or model())
        loads = {next(iter(embed.map([0.1]))) for _ in range(20)}
    print(len(loads))
    assert len(loads) <= 2
