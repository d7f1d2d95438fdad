"""Functions, on the workers' own Python and, with CIRO_TEST_PYTHON_IMAGE, in containers."""

import asyncio
import dataclasses
import io
import json
import os
import pickle
import random
import re
import sys
import tarfile
import time
import tracemalloc
import zipfile
from pathlib import Path

import numpy
import pytest
from conftest import PYTHON_IMAGE as IMAGE
from conftest import ROOT, running, until

from ciro import AsyncClient, CiroError, Client, JobFailed, RemoteError, VerificationError
from ciro._functions import bundle
from ciro._functions.results import answers


@dataclasses.dataclass
class Point:
    x: int


def test_values_come_back_as_they_were(function):
    echo = function(packages=["numpy"])(lambda value: value)
    values = [None, 1.5, float("inf"), 10**5000, "é\udc80", b"\xff", (1, [b""]), {1: 2, (3,): {"$": 4}}, {"value": 1}]
    assert echo.remote(values) == values == echo(values)
    array = numpy.arange(300_000, dtype="f4").reshape(3, -1).T
    same, number = echo.remote([array, numpy.int8(3)])
    assert same.dtype == array.dtype and (same == array).all() and number == 3
    refused = [[b"first", slice(1)], numpy.array([None]), numpy.ma.array([1], mask=[True]), b"last"]
    *errors, last = echo.map(refused, batch=4).results(return_exceptions=True)
    assert all(isinstance(error, TypeError) and "pickle_results" in str(error) for error in errors) and last == b"last"


def test_a_function_gets_files_variables_and_secrets_and_returns_a_file(function):
    @function(
        shared={"model": b"weights"}, files={"note": b" read"}, env={"N": 3}, secrets={"KEY": "hunter2"}, trusted=True
    )
    async def report(fails):
        if fails:
            raise RuntimeError(f"{os.environ['KEY']} was refused")
        Path("report.txt").write_text(Path("model").read_text() + Path("note").read_text() + os.environ["N"])
        return Path("report.txt")

    path, error = report.map([False, True]).results(return_exceptions=True)
    assert (path.name, path.read_text()) == ("report.txt", "weights read3")
    assert "[secret] was refused" in str(error) and "hunter2" not in str(error)


def test_prints_appear_while_it_runs_and_a_checkpoint_continues_it(function, capsys):
    @function(save_every=1)
    def train():
        if Path("outputs/epoch").exists():
            return "continued"
        Path("outputs/epoch").write_text("1")
        print("epoch\x1b]0;1")
        time.sleep(600)

    def printed():
        with pytest.raises(TimeoutError):
            call.result(1)
        return capsys.readouterr().out

    call = train.submit()
    assert until(printed) == "epoch?]0;1\n" and printed() == ""
    until(lambda: "saved" in call.job.info())
    call.cancel()
    assert train.with_options(resume_from=call.job).remote() == "continued"


def test_a_repeat_names_the_checkpoint_that_it_does_not_use(function, caplog):
    @function(save_every=1)
    def train(_):
        Path("outputs/epoch").write_text("1")
        raise OSError("disk full")

    calls = train.map([1])
    calls.repeat_failed(return_exceptions=True)
    assert f"resume_from=client.job({calls.jobs[0].id!r})" in caplog.text


def test_an_exception_has_its_traceback_and_its_place_and_is_not_retried(function):
    @function(retry={"max_attempts": 1})
    def divide(x, price=6):
        return os._exit(3) if x is None else price // x

    with pytest.raises(ZeroDivisionError, match=r"in divide\n    return .* price // x") as raised:
        divide.remote(0)
    assert isinstance(pickle.loads(pickle.dumps(raised.value)), RemoteError)
    with pytest.raises(TypeError, match="'x'"):
        divide.remote()
    calls = divide.map([{"x": 2, "price": 8}, 0, None])
    assert [type(value) for _, value in sorted(calls.as_completed(return_exceptions=True))][::2] == [int, JobFailed]
    first, second, third = table = calls.table()
    assert (first["price_"], first["result"], second["x"], third["seconds"]) == (8, 4, 0, None)
    assert "ZeroDivisionError" in str(table) and calls.jobs[1].info()["state"] == "completed"


def test_calls_share_an_interpreter_and_are_read_before_the_next(ciro):
    def growing():
        items = []
        for number in range(200):
            items.append(number)
            yield items

    calls = ciro.function()(lambda items: (len(items), os.getpid())).map(growing(), batch=50)
    lengths, processes = zip(*calls.results(), strict=True)
    assert lengths == tuple(range(1, 201)) and len(set(processes)) == len(calls.jobs) == 4
    assert ciro.function()(abs).map([]).table() == []


def test_asyncio_has_the_same(devnet):
    async def main():
        async with AsyncClient(devnet.urls()) as client:

            @client.function()
            def factorial(n):
                return n * factorial(n - 1) if n else 1

            assert await factorial.remote(5) == 120
            assert [value async for value in (await factorial.map([3, 4])).results()] == [6, 24]

    asyncio.run(main())


def test_a_script_sends_only_its_own_modules_and_finds_its_map_again(python):
    sources = {
        "lib/__init__.py": "from .inner import FACTOR",
        "lib/inner.py": "from settings import FACTOR",
        "lib/.env": "KEY=1",
        "settings.py": "FACTOR = 3",
        "private.py": "",
        "tasks.py": """
import dataclasses, enum, os, ciro
Colour = enum.Enum("Colour", "red green")
@dataclasses.dataclass
class Size:
    n: int
def helper(size): return size.n * ("a" in {"a", "b", "c", "d"}) * Colour.red.value * isinstance(size, Size)
@ciro.Client().function()
def scale(size):
    import lib
    return helper(size) * lib.FACTOR, sorted(name for *_, names in os.walk(".ciro-modules") for name in names)
""",
        "main.py": "from tasks import *\nit = scale.map([Size(2)], key='k')\nprint(*it.results(), it.jobs[0].id)",
    }
    Path("lib").mkdir()
    for name, source in sources.items():
        Path(name).write_text(source)
    first = python("main.py")
    endings = [f".{sys.implementation.cache_tag}.pyc"] * (sys.version_info >= (3, 11)) + [".py"]
    sent = [name + ending for name in ("__init__", "inner", "settings") for ending in endings]
    assert first.startswith(f"(6, {sent})") and python("main.py") == first


def test_pickled_results_need_trusted_workers(ciro):
    with pytest.raises(ValueError, match="trusted=True"):
        ciro.function(pickle_results=True)(abs)
    assert ciro.function(pickle_results=True, trusted=True)(lambda x: [Point(x), {x}]).remote(1) == [Point(1), {1}]


class Exploit:
    def __reduce__(self):
        return open, ("executed", "w")


def test_a_malicious_answer_is_an_error_and_runs_nothing(ciro):
    @ciro.function(max_result_bytes=1 << 20)
    def answer(value, content):
        Path("outputs/.ciro-results").write_text(f'[{{"value": {value}}}]')
        Path("outputs/.ciro-bytes").write_bytes(bytes(content))
        os._exit(0)

    pickled, objects = pickle.dumps(Exploit()), io.BytesIO()
    numpy.save(objects, numpy.array([Exploit()]))
    forged = [
        (json.dumps({"$": ["pickle", len(pickled)]}), pickled),
        (json.dumps({"$": ["array", len(pickled)]}), pickled),
        (json.dumps({"$": ["array", objects.tell()]}), objects.getvalue()),
        (json.dumps({"$": ["bytes", 10**10]}), b""),
        ("[" * 50_000, b""),
        (json.dumps([[]] * 50_000), b""),
        ('1}, {"value": 2', b""),
        ("1", 30 << 20),
    ]
    calls = answer.map({"value": value, "content": content} for value, content in forged)
    tracemalloc.start()
    errors = list(calls.results(return_exceptions=True))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert [type(error) for error in errors] == [VerificationError] * len(forged)
    assert not Path("executed").exists() and peak < 10 << 20
    assert answer.remote(json.dumps({"$": ["file", 1, "../../x"]}), b"1").name == "_.._x"


def test_a_damaged_answer_raises_only_the_packages_error():
    print("seed", seed := random.randrange(1 << 32))
    chance, text = (
        random.Random(seed),
        b'[{"value":{"$":["dict",[[1,{"$":["bytes",2]}]]]}},{"error":[["OSError"],"a","b"]}]',
    )
    for changes in [0, *chance.choices([1, 2, 3], k=500)]:
        damaged, archive = bytearray(text), io.BytesIO()
        for _ in range(changes):
            damaged[chance.randrange(len(text))] = chance.choice(text)
        with tarfile.open(fileobj=archive, mode="w") as tar:
            for name, content in [(".ciro-results", damaged), (".ciro-bytes", b"ab")]:
                entry = tarfile.TarInfo(name)
                entry.size = len(content)
                tar.addfile(entry, io.BytesIO(content))
        try:
            assert len(answers.read(io.BytesIO(archive.getvalue()), "", 2, 1 << 20, False)) == 2
        except VerificationError:
            assert changes


def test_dependencies_are_those_of_the_workers_platform_and_need_wheels(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    Path("uv.toml").write_text('no-index = true\nfind-links = ["."]')
    with zipfile.ZipFile("app-1-py3-none-any.whl", "w") as wheel:
        needs = 'Requires-Dist: for-arm; platform_machine == "aarch64"'
        wheel.writestr("app-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: app\nVersion: 1\n{needs}\n")
        wheel.writestr("app-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr("app-1.dist-info/RECORD", "")
    Path("for_arm-1.tar.gz").touch()
    assert bundle.prepare(["app"], "x86_64")
    with pytest.raises(CiroError, match=r"(?s)for-arm.*pip wheel.*image="):
        bundle.prepare(["app"], "aarch64")


@pytest.mark.long
def test_a_map_outlives_its_leader_and_a_worker_and_stays_within_its_budget(tmp_path, monkeypatch, cli):
    monkeypatch.setenv("CIRO_WORKER__PRICE__DEFAULT", "10")
    with running(tmp_path / "net", 3) as devnet, Client(devnet.urls()) as ciro:
        Path("token").write_text(devnet.administer("token", "create", "--name", "ops", "--can", "admin"))
        square = ciro.function()(lambda x: time.sleep(0.02) or x * x)
        results = square.map(range(1000)).results()
        first = next(results)
        devnet("kill", "w1")
        devnet("kill-leader")
        assert [first, *results] == [x * x for x in range(1000)]

        twice = square.with_options(redundancy=2)
        assert sum(row["price"] for row in twice.map([1, 2, "fails alike"], budget=60).table()) == 60
        short = twice.map([1, 2, 3], budget=59)
        until(lambda: short.jobs[0].explain()["reason"] == "price_too_low")
        short.cancel()

        node = ",".join(devnet.urls())
        cli("--token-file=token", "worker", "distrust", devnet.workers()[1]["worker_id"], node=node)
        checked = square.with_options(check={"budget": 1, "hold_secs": 2}, tags=["checked"]).map(
            range(16), batch=8, budget=1280
        )
        assert len(checked.jobs) == 16 and list(checked.results()) == [x * x for x in range(16)]
        bill = json.loads(cli("--json", "job", "cost", "--tag", "checked", node=node).stdout)
        assert 160 <= int(bill["owed"]) <= 1280
        assert {job.info()["check"]["state"] for job in checked.jobs} <= {"passed", "trusted"}


@pytest.mark.usefixtures("function")
def test_the_code_of_the_readme_and_the_guide_runs(python):
    for page in ["README.md", "docs/guides/functions.md"]:
        blocks = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
        code = "\n".join(block for block in blocks if "openai" not in block)
        assert "seconds  price" in python(
            "-c", code.replace(".function(", f".function(image={IMAGE!r}, ") if IMAGE else code
        )


@pytest.mark.long
@pytest.mark.usefixtures("function")
def test_the_sweep_finds_a_good_model(python):
    assert "gamma=0.001, with 97" in python(ROOT / "examples/sweep/sweep.py", *filter(None, [IMAGE]))
