"""What both clients show of a bill, with workers that charge 1 for a millisecond and 50 for a job."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import running, until
from run_user import User

from ciro import ApiError, Client
from ciro._amounts import Currency
from ciro._runs import own_settings

BID = 3_600_050
# A run of 0 ms would be free.
SHORT = "sleep 0.01"
WARNING = "has paid for its whole timeout"


def hourly_network(directory, charges_time_used):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CIRO_WORKER__PRICE__DEFAULT", "50")
        patch.setenv("CIRO_WORKER__PRICE__PER_CPU_HOUR", "3600000")
        patch.setenv("CIRO_WORKER__PRICE__CHARGE_TIME_USED", str(charges_time_used).lower())
        with running(directory, 1, "--workers", 2) as devnet:
            yield devnet


def column(table, heading):
    headings, *rows = (line.split() for line in table.splitlines())
    return [row[headings.index(heading)] for row in rows]


class TestWorkersThatChargeTheTimeUsed:
    @pytest.fixture(scope="class")
    @classmethod
    def devnet(cls, tmp_path_factory):
        yield from hourly_network(tmp_path_factory.mktemp("devnet"), charges_time_used=True)

    def test_tables_show_what_is_owed_while_json_keeps_the_bid(self, ciro, cli, caplog):
        job = ciro.submit("cat", "a", tags=["short"])
        job.result()
        info = job.info()
        assert (info["price"], info["hourly_part"], info["metered"]) == (str(BID), "3600000", False)
        assert int(info["owed"]) == 50 + info["used_ms"]
        assert job.explain()["award"]["hourly_part"] == "3600000"
        assert "3600000 is charged only for the time used" in cli("job", "explain", job.id).stdout

        waited = cli("job", "wait", "--tag", "short")
        assert column(waited.stdout, "PRICE") == [info["owed"]]
        assert column(cli("job", "list", "--state", "all", "--tag", "short").stdout, "PRICE") == [info["owed"]]
        assert json.loads(cli("job", "wait", job.id, "--json").stdout)["price"] == str(BID)
        assert WARNING not in waited.stderr + caplog.text

        receipt = cli("job", "receipt", job.id).stdout
        assert "the hourly part for the time used" in cli("verify", "-", input=receipt).stdout

    @pytest.fixture
    def strangers(self, devnet):
        ids = [it["id"] for it in json.loads(devnet.administer("--json", "worker", "list"))["workers"]]
        for id in ids:
            devnet.administer("worker", "distrust", id)
        yield
        for id in ids:
            devnet.administer("worker", "trust", id)

    def test_a_batch_says_once_what_a_stranger_could_bill(self, ciro, cli, caplog, strangers):
        risk = f"each can cost up to {BID}"
        list(ciro.map("cat", ["a", "b", "c"], tags=["risk"]).results())
        assert caplog.text.count(risk) == 1 and "use timeout_secs=" in caplog.text
        said = cli("job", "wait", "--tag", "risk").stderr
        assert said.count(risk) == 1 and "use --timeout" in said
        list(ciro.map("cat", ["a", "b"], timeout_secs=10).results())
        assert caplog.text.count("each can cost") == 1

    def test_the_cost_is_divided_among_the_workers(self, ciro, cli):
        twice = ciro.submit("cat", "a", tags=["shared"], redundancy=2)
        saving = ciro.submit("dir", "true", tags=["shared"], save_every=60)
        alone = ciro.submit("cat", "b", tags=["shared"])
        assert [job.wait() for job in (twice, saving, alone)] == ["completed"] * 3
        assert [len(job.info().get("shares", [])) for job in (twice, saving, alone)] == [2, 1, 0]
        amounts = {}
        for line in [*twice.info()["runs"], saving.info(), alone.info()]:
            amounts.setdefault(line["worker_id"], []).append(int(line["owed"]))

        cost = json.loads(cli("job", "cost", "--tag", "shared", "--by-worker", "--json").stdout)
        rows = {it["worker_id"]: (it["jobs"], int(it["owed"]), int(it["owed_per_job"])) for it in cost["workers"]}
        assert rows == {worker: (len(it), sum(it), -(-sum(it) // len(it))) for worker, it in amounts.items()}
        table = cli("job", "cost", "--tag", "shared", "--by-worker").stdout
        assert sum(map(int, column(table, "OWED"))) == int(cost["owed"])

    def test_a_job_keeps_its_price_factor(self, ciro, cli):
        assert ciro.submit("cat", "a", max_price_factor=1.5).info()["max_price_factor"] == 1.5
        assert "max_price_factor" not in ciro.submit("cat", "a").info()
        unlimited = cli("job", "submit", "--type", "cat", "--payload", "a", "--max-price-factor", "none", "--json")
        assert json.loads(unlimited.stdout)["max_price_factor"] == 0
        with pytest.raises(ApiError, match="from 1 to 1000000, or 0 for no limit"):
            ciro.submit("cat", "a", max_price_factor=0.5)


class TestWorkersThatChargeTheWholeTimeout:
    @pytest.fixture(scope="class")
    @classmethod
    def devnet(cls, tmp_path_factory):
        yield from hourly_network(tmp_path_factory.mktemp("devnet"), charges_time_used=False)

    def test_each_client_and_each_command_warns_once(self, devnet, ciro, cli, caplog):
        assert len(list(ciro.map("cat", ["a", "b", "c"], tags=["hours"]).results())) == 3
        ciro.run("cat", "d")
        assert caplog.text.count(WARNING) == 1 and "metered=True" in caplog.text
        with Client(devnet.urls()) as other:
            other.map("cat", ["e", "f"]).wait()
        assert caplog.text.count(WARNING) == 2

        for command in [
            ["wait", "--tag", "hours"],
            ["cost", "--tag", "hours"],
            ["run", "--type", "cat", "--payload", "a"],
        ]:
            said = cli("job", *command).stderr
            assert said.count(WARNING) == 1 and "--metered" in said, command

    def test_a_job_that_is_metered_or_uses_its_timeout_gets_no_warning(self, ciro, caplog):
        ciro.run("cat", "a", metered=True)
        ciro.run("sh", "sleep 2", timeout_secs=19)
        assert WARNING not in caplog.text


def test_a_flat_price_gets_no_warning(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("CIRO_WORKER__PRICE__DEFAULT", "50")
    with running(tmp_path / "net", 1) as devnet, Client(devnet.urls()) as ciro:
        job = ciro.submit("cat", "a")
        job.result()
        assert job.info()["owed"] == "50" and WARNING not in caplog.text


def test_amounts_look_as_on_the_command_line():
    texts = map(Currency("EUR", 6).text, [0, 1, 1_250, 2_500_000, 19_999_970, 100_000_000])
    assert list(texts) == ["0.00 EUR", "0.000001 EUR", "0.00125 EUR", "2.50 EUR", "19.99997 EUR", "100.00 EUR"]
    texts = map(Currency("STRK", 18).text, [0, 138 * 10**15, 555_555_555_555_555, 100 * 10**18])
    assert list(texts) == ["0 STRK", "0.138 STRK", "0.000555556 STRK", "100 STRK"]
    assert [Currency("KWD", 3).text(2_500), Currency("JPY", 0).text(250)] == ["2.500 KWD", "250 JPY"]


class TestALabThatCountsInCents:
    """Its worker is a stranger that asks 0.10 EUR for an hour."""

    @pytest.fixture(scope="class")
    @classmethod
    def devnet(cls, tmp_path_factory):
        prices = {"CIRO_WORKER__PRICE__PER_CPU_HOUR": "10"}
        with running(tmp_path_factory.mktemp("devnet"), 1, **prices) as devnet:
            devnet.administer("balance", "unit", "EUR", "--decimals", "2")
            (worker,) = json.loads(devnet.administer("--json", "worker", "list"))["workers"]
            devnet.administer("worker", "distrust", worker["id"])
            yield devnet

    @pytest.fixture(autouse=True)
    def paying(self, devnet, monkeypatch):
        budget = ["--credit", "100EUR", "--max-price", "5EUR"]
        monkeypatch.setenv(
            "CIRO_TOKEN", devnet.administer("token", "create", "--name", "ann", "--can", "submit", *budget)
        )

    @pytest.fixture
    def ciro(self, devnet, paying):
        with Client(devnet.urls()) as client:
            yield client

    def test_short_jobs_are_told_of_their_rounding_once_and_not_of_a_trivial_risk(self, ciro, cli, caplog):
        jobs = ciro.map("sh", [SHORT] * 3, tags=["cents"])
        assert len([*jobs.results(), *jobs.results()]) == 6
        said = [cli("job", command, "--tag", "cents").stderr for command in ("wait", "cost")]
        for text in [caplog.text, *said]:
            assert text.count("rounded up to the next 0.01 EUR") == 1 and "% of the 0.03 EUR" in text
            assert "each can cost" not in text

    def test_the_rounding_of_a_short_timeouts_bid_counts_too(self, ciro):
        job = ciro.submit("sh", "sleep 0.2", timeout_secs=30)
        job.result()
        info = job.info()
        assert info["rounding"] == pytest.approx(1 - 10 * info["used_ms"] / 3_600_000, abs=0.002)

    def test_a_run_refuses_an_amount_without_its_unit_in_an_option_and_in_a_file(self, devnet, tmp_path):
        user = User(devnet, tmp_path)
        assert "Write: --max-price 5EUR" in user.run("--max-price", "5", "true", code=125).stderr
        user.write({own_settings.path_of(user.project): "max-price = 2.5"})
        assert "Write: --max-price 2.5EUR" in user.run("true", code=125).stderr

    def test_a_risk_is_told_in_euros(self, ciro, caplog):
        list(ciro.map("sh", [SHORT] * 3, timeout_secs=86400).results())
        assert "each can cost up to 2.40 EUR" in caplog.text

    def test_every_wait_for_money_is_explained_once_in_euros(self, devnet, caplog, monkeypatch):
        monkeypatch.setattr("ciro._wait_reasons._EXPLAIN_SECS", 0.1)
        token = devnet.administer("token", "create", "--name", "cy", "--can", "submit", "--prepaid")
        devnet.administer("balance", "bind", "cy", "--max-price", "1EUR")
        told = "needs 0.10 EUR of the balance, which has 0.02 EUR available"
        with Client(devnet.urls(), token=token) as ciro, ThreadPoolExecutor() as pool:
            waits = [
                lambda: ciro.run("sh", SHORT),
                lambda: list(ciro.map("sh", [SHORT] * 2).results()),
                lambda: ciro.map("sh", [SHORT] * 2).wait(),
            ]
            for count, wait in enumerate(waits, 1):
                devnet.administer("balance", "set", "cy", "0.02EUR")
                waiting = pool.submit(wait)
                try:
                    until(lambda count=count: caplog.text.count(told) >= count)
                finally:
                    devnet.administer("balance", "set", "cy", "1EUR")
                waiting.result()
            assert caplog.text.count(told) == 3
            assert str(ciro.balance()) == "cy has 0.98 EUR available and 0.00 EUR reserved, and has spent 0.05 EUR"
