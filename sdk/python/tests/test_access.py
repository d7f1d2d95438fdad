"""Tokens, the command line's login, and nodes that are known by their peer ids."""

import json
import pickle
from pathlib import Path

import pytest
from conftest import running

from ciro import ApiError, CiroError, Client, VerificationError


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    with running(tmp_path_factory.mktemp("secure"), 1, "--secure") as devnet:
        yield devnet


def administer(secure, *arguments):
    token_file = str(secure.directory / "admin.token")
    return json.loads(secure.cli("--json", *arguments, CIRO_NODE=secure.urls()[0], CIRO_TOKEN_FILE=token_file))


def create_token(secure, name, *options):
    return administer(secure, "token", "create", "--name", name, "--can", "submit", *options)


def test_a_token_with_a_rate_is_slowed_down_and_sees_only_its_own_jobs(secure, monkeypatch):
    monkeypatch.setenv("CIRO_NODE", secure.urls()[0])
    with Client() as stranger, pytest.raises(ApiError, match="token_missing"):
        stranger.map("noop", [b""])
    monkeypatch.setenv("CIRO_TOKEN", create_token(secure, "slow", "--rate", "5")["secret"])
    with Client() as slow, Client(token=create_token(secure, "other")["secret"]) as other:
        jobs = slow.map("cat", map(str, range(20)))
        assert [result.text for result in jobs.results()] == list(map(str, range(20)))
        with pytest.raises(ApiError, match="unknown_parent"):
            other.submit("sum", files={"stolen": jobs[0]})


def test_the_file_of_a_rotated_token_is_read_again(secure, monkeypatch):
    token = create_token(secure, "rotated")
    Path("token").write_text(f"\ufeff{token['secret']}\r\n")
    monkeypatch.setenv("CIRO_TOKEN_FILE", "token")
    with Client(secure.urls()) as ciro:
        ciro.run("noop")
        Path("token").write_text(administer(secure, "token", "rotate", token["token"]["id"], "--grace", "0s")["secret"])
        ciro.run("noop")


def test_the_login_names_the_node_by_its_peer_id_and_is_for_that_node_only(secure, devnet):
    node = secure.nodes()[0]
    address = node["api"].removeprefix("http://")
    secure.cli("login", f"https://{node['node_id']}@{address}", typed=create_token(secure, "login")["secret"])
    with Client() as ciro:
        assert ciro.run("cat", "secret").text == "secret"
    for url, error, code in [
        (f"https://{devnet.nodes()[0]['node_id']}@{address}", VerificationError, "wrong_node"),
        (f"https://{address}", VerificationError, "untrusted_node"),
        (f"http://{address}", ApiError, "token_missing"),
    ]:
        with Client(url) as ciro, pytest.raises(error, match=code):
            ciro.run("noop")


def test_an_invitation_works_for_one_account_and_becomes_its_login(secure, monkeypatch, tmp_path):
    line = administer(secure, "invite", "ben")["invitation"]
    for named in [line, f"\ufeff{line[:70]}\r\n{line[70:]}\n", None]:
        with Client(named) as ciro:
            job = ciro.submit("cat", "a")
            assert job.info()["client"] == "ben"
            assert b"ciro_j_" not in pickle.dumps(job)
    assert (tmp_path / "config/ciro-coordinator/login").stat().st_mode & 0o077 == 0
    secure.cli("login", line)
    assert job.id in secure.cli("--json", "job", "list", "--state", "all")

    with Client(administer(secure, "invite", "eva")["invitation"]) as eva, Client() as ben:
        assert [it.submit("noop").info()["client"] for it in (eva, ben)] == ["eva", "ben"]
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "other"))
    with Client(line) as other, pytest.raises(ApiError, match="invitation_used"):
        other.run("noop")
    for wrong in [line[:-5], line[:7], administer(secure, "invite", "ben", "--worker-only")["invitation"]]:
        with pytest.raises(CiroError, match="invalid_invitation"):
            Client(wrong)


@pytest.mark.parametrize("url", ["ftp://host", "http://", "host:port", "https://nobody@host", "http://a:secret@host"])
def test_a_wrong_url_is_refused_at_once(url):
    with pytest.raises(CiroError, match="invalid_node") as raised:
        Client(url)
    assert "secret" not in str(raised.value)


def test_a_client_pays_in_euros_and_reads_only_its_own_statement(secure):
    administer(secure, "balance", "unit", "EUR", "--decimals", "2")
    token = create_token(secure, "billed", "--prepaid")["secret"]
    administer(secure, "balance", "credit", "billed", "12.50EUR", "--note", "invoice 17")
    administer(secure, "balance", "set", "billed", "10EUR")
    with Client(secure.urls(), token=token) as ciro:
        job = ciro.submit("cat", "a", max_price="2.50 EUR")
        job.result()
        statement = ciro.statement()
        assert (job.info()["max_price"], statement.symbol, statement.decimals) == ("250", "EUR", 2)
        entries = [(entry.kind, entry.amount, entry.note) for entry in statement.entries]
        assert entries == [("credit", 1250, "invoice 17"), ("correction", -250, "")]
        assert statement.closing == 1000 - int(job.info()["owed"]) == ciro.balance().available
        assert ciro.statement(month=statement.month) == statement
        with pytest.raises(ApiError, match="unknown_client"):
            ciro.statement("admin")
