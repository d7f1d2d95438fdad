"""What both clients show of a bill, with workers that charge 1 for a millisecond and 50 for a job."""

import json

import pytest
from conftest import running

from ciro import ApiError, Client

BID = 3_600_050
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
