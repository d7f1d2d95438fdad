"""Code that works at home gets that result from workers with their own disks, or the cause and the fix."""

import asyncio
import concurrent.futures
import functools
import importlib
import json
import os
import pickle
import random
import subprocess
import sys
import tempfile
import threading
import time
import types
from pathlib import Path

import numpy
import pytest
from conftest import ROOT, running_apart, until
from test_differential import read
from test_executor import PROGRAMS, jobs_of, others, run_other
from test_projects import wheel

from ciro import CiroError, Client, RemoteError
from ciro._functions.capture.captured import Captured
from ciro._functions.capture.modules import OwnModules
from ciro._functions.results import advice
from ciro._functions.results.origin import Origin
from ciro._functions.warned import Warned
from ciro._packages.requirements import Requirements

LAST_RELEASE = "4e0690e7"


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running_apart(tmp_path_factory.mktemp("apart")) as devnet:
        yield devnet


@pytest.fixture
def script(python):
    """Runs the text as main.py, and returns all that it prints."""

    def run(text, fails=False):
        Path("main.py").write_text(f"import ciro, os\nfrom pathlib import Path\nclient = ciro.Client()\n{text}")
        try:
            said, has_failed = python("main.py", stderr=subprocess.STDOUT), False
        except subprocess.CalledProcessError as error:
            said, has_failed = error.output, True
        assert has_failed == fails, said
        return said

    return run


@pytest.fixture
def module(monkeypatch, tmp_path):
    """Imports a new own module with this text."""
    name = f"own_{random.getrandbits(32)}"
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)

    def load(text):
        Path(f"{name}.py").write_text(text)
        importlib.invalidate_caches()
        return importlib.import_module(name)

    yield load
    sys.modules.pop(name)


def test_a_bound_object_is_new_for_each_call_and_a_cache_lasts(script):
    said = script("""
import functools, uuid
@functools.cache
def process(): return uuid.uuid4()
class Account:
    def __init__(self): self.x = 100
    def grow(self, rate): self.x *= rate; return self.x, process()
with client.executor(1) as pool:
    values, processes = zip(*pool.map(Account().grow, [2, 2, 2], chunksize=3))
print(values, len(set(processes)))
""")
    assert said == "(200, 200, 200) 1\n"


def test_saving_a_module_changes_no_call_until_it_is_reloaded(ciro, module, caplog):
    own = module("import time\ndef read(): time.sleep(0.3); return 'old'")
    with ciro.executor(1) as pool:
        waiting = [pool.submit(own.read) for _ in range(3)]
        Path(own.__file__).write_text("def read(): return 'the new one'")
        later = ciro.function(lambda: own.read()).remote()
        waiting.append(pool.submit(own.read))
        reloaded = pool.submit(importlib.reload(own).read)
    assert ([it.result() for it in waiting], later, reloaded.result()) == (["old"] * 4, "old", "the new one")
    assert not caplog.text


@pytest.mark.parametrize("edit", [("return RATE", "return -RATE"), ("max(1, 2)", "max(1, 30)")])
def test_a_module_that_was_edited_before_its_first_call_is_refused(ciro, module, edit):
    own = module(text := "RATE = max(1, 2)\ndef read(): return RATE")
    Path(own.__file__).write_text(f"# A comment changes nothing.\n{text}".replace(*edit))
    with pytest.raises(TypeError, match=rf"importlib\.reload\({own.__name__}\)"):
        ciro.function(own.read).remote()
    assert ciro.function(importlib.reload(own).read).remote() == own.read()


def test_a_new_comment_is_no_edit(ciro, module, caplog):
    own = module(text := "class A:\n def read(self): return {1, 2}, 'a' in {'a', 'b'}\ndef read(): return A().read()")
    Path(own.__file__).write_text(f"# A comment.\n{text}")
    assert ciro.function(own.read).remote() == ({1, 2}, True) and not caplog.text


def test_a_missing_variable_or_directory_is_named_and_the_fix_gives_the_local_result(script):
    Path("data").mkdir()
    Path("data/a.txt").touch()
    text = """
from os import environ
os.environ["VARIANT"] = "large"
def read(d): return environ.get("VARIANT", "tiny"), [it.name for it in d.glob("*.txt")]
print(client.function(**OPTIONS)(read).remote(Path("data")))
"""
    said = script(text.replace("OPTIONS", "{}"), fails=True)
    assert "variable VARIANT" in said and "Add shared={'data': Path('data')}" in said
    fixed = script(text.replace("OPTIONS", "dict(shared={'data': Path('data')}, env={'VARIANT': 'large'})"))
    assert fixed == "('large', ['a.txt'])\n"


def test_forged_notes_cause_only_few_listings_and_no_control_characters(monkeypatch):
    Path("a/b/c/d/e").mkdir(parents=True)
    Path("\x1b[2J").touch()
    listed, scandir = [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: listed.append(path) or scandir(path))
    paths = ["**/**/**/e", "*/*/*/*/*", "//host/share/*", "\\\\host\\share", "?[[]2J", "", ".", "~", ".ciro-modules/*"]
    noted = {"paths": paths, "variables": {"\0": None, "=": None}}
    said = str(
        read({"value": 1}, Origin(Captured(), OwnModules(), Warned()), files=json.dumps({"copies": [], **noted}))
    )
    assert len(listed) < 20 and "has looked for" in said and "a/b/c/d" not in said and "\x1b" not in said


@pytest.mark.long
def test_what_cannot_travel_is_refused_by_its_name(ciro, script):
    out, lock = numpy.memmap("out", float, "w+", shape=100_000), threading.Lock()
    call = ciro.function(abs).submit(1)
    with ciro.executor(packages=["numpy"]) as pool, open("log", "w") as log:
        for future, words in [
            (pool.submit(len, out), "argument 1: a writable numpy.memmap"),
            (pool.submit(len, numpy.asarray(out)), "a writable numpy.memmap"),
            (pool.submit(lambda: out[:2].fill(1)), "uses out: a writable numpy.memmap"),
            (pool.submit(lambda: log.write("a")), "uses log, which cannot go to a worker"),
            (pool.submit(functools.partial(print, end=lock)), "uses the argument end"),
            (pool.submit(abs, call), ".result()"),
            (pool.submit(abs, [pool.submit(abs, 1)]), ".result()"),
        ]:
            assert isinstance(future.exception(), TypeError) and words in str(future.exception())
        assert pool.submit(len, numpy.memmap("out", float, "r")).result() == pool.submit(len, out + 1).result()
    with pytest.raises(pickle.PicklingError, match=r"pass its \.result\(\)"):
        ciro.function(abs).remote(call)
    said = script("""
import sqlite3
encoder = sqlite3.connect(":memory:")
def helper(): return encoder
try: client.function(lambda: helper()).remote()
except TypeError as error: print(error)
""")
    assert "uses encoder" in said and "functools.cache" in said


def test_each_call_starts_in_the_directory_of_its_job(ciro):
    def read(_):
        text = Path("a.txt").read_text()
        os.chdir(tempfile.mkdtemp())
        return text

    assert list(ciro.function(shared={"a.txt": b"a"})(read).map(range(4), batch=4)) == ["a"] * 4


def test_classes_that_only_arguments_have_stay_apart_in_a_kept_process(ciro):
    def describe(value):
        sys.__dict__.setdefault("kept", []).append(value)
        return type(value).__name__, [it.__name__ for it in type(value).__bases__]

    kept = ciro.function(keep_warm=60)(describe)
    for name, base in [("A", list), ("B", dict), ("C", set), ("D", object)]:
        assert kept.remote(type(name, (base,), {})()) == (name, [base.__name__])


def test_functions_of_two_namespaces_with_one_name_keep_their_own_globals(ciro):
    first, second = ({"__name__": "__main__", "VALUE": value} for value in (1, 2))
    exec("def read(other=None): return VALUE, other and other()", first)
    second["read"] = types.FunctionType(first["read"].__code__, second, "read", (None,))
    with ciro.executor() as pool:
        assert pool.submit(first["read"], second["read"]).result() == (1, (2, None))


def test_a_callback_that_exits_breaks_the_executor_and_nothing_hangs(ciro):
    with ciro.executor(1) as pool:
        first = pool.submit(time.sleep, 0.5)
        first.add_done_callback(lambda _: sys.exit())
        second, third = pool.submit(abs, 1), pool.submit(abs, 2)
        third.cancel()
    assert not concurrent.futures.wait([first, second, third], 0).not_done
    assert isinstance(second.exception(), concurrent.futures.BrokenExecutor)
    with pytest.raises(concurrent.futures.BrokenExecutor, match="SystemExit"):
        pool.submit(abs, 1)


def test_closing_the_client_fails_the_futures(devnet):
    with Client(devnet.urls()) as client:
        pool = client.executor(1)
        futures = [pool.submit(time.sleep, 3) for _ in range(2)]
        until(futures[0].running)
    assert all(future.exception(60) for future in futures)


def test_the_log_level_of_the_client_applies(script):
    text = """
import logging
log = logging.getLogger("training")
def train(): log.debug("hidden"); log.info("loss 0.3")
client.function(train).remote()
logging.basicConfig(level=logging.INFO)
client.function(train).remote()
"""
    assert script(text) == "loss 0.3\n"


def test_usual_first_tries_get_advice(ciro):
    def steps():
        yield 1
        raise ValueError("late")

    with pytest.raises(RemoteError, match="no terminal"):
        ciro.function(lambda: breakpoint() or 1).remote()
    with pytest.raises(ValueError, match="1 earlier values are lost" if sys.version_info >= (3, 11) else "late"):
        ciro.function(steps).remote()
    causes = "socket.gaierror: Temporary failure in name resolution\nerrors.LocalEntryNotFoundError: An error"
    assert "snapshot_download" in advice.advice_on("exception", "OSError: We cannot find it", causes)
    with pytest.raises(TypeError, match=r"functools\.cache"):
        ciro.executor(initializer=print)


def test_a_pickled_result_may_have_a_function_of_the_script(script):
    text = (
        "def double(x): return 2 * x\nchoose = client.function(trusted=True, pickle_results=True)(lambda: double)\n"
        "print(choose.remote() is double)"
    )
    assert script(text) == "True\n"


def test_a_line_of_requirements_may_name_a_package_that_ends_like_a_file():
    Path("requirements.txt").write_text("name.toml\n")
    assert Requirements([Path("requirements.txt")]).lines == ["name.toml"]


@others
@pytest.mark.parametrize("library", ["forest", "parallel", "shuffles_of_dask"])
def test_a_library_gets_its_local_result_or_is_refused_before_any_job(devnet, cli, library):
    assert run_other(devnet, PROGRAMS / "pools.py", library).wait() == 0
    assert jobs_of(cli, library) and not jobs_of(cli, "refused") and not jobs_of(cli, library, "running")


@others
def test_the_recipe_for_a_model_gives_equal_vectors_and_loads_it_once(devnet):
    recipe = (ROOT / "docs/guides/functions.md").read_text().split("## A real model")[1].split("```")[1]
    Path("recipe.py").write_text(recipe.removeprefix("text"))
    assert run_other(devnet, PROGRAMS / "model.py", Path("recipe.py")).wait() == 0
    size = Path("model/onnx/model.onnx").stat().st_size
    for worker in devnet.directory.glob("worker-*"):
        copies = {it.stat().st_ino for it in (worker / "data").rglob("*") if it.is_file() and it.stat().st_size == size}
        assert len(copies) == 1


MAP = """
import ciro, dataclasses, logging, own, sys
from pathlib import Path
@dataclasses.dataclass
class Row:
    value: int
def work(row): return own.twice(row.value) + __import__("tool").MORE
if sys.argv[2:]: logging.basicConfig(level=logging.INFO)
function = ciro.Client().function(packages=[Path(f"tool-{sys.argv[1]}-py3-none-any.whl")], keep_warm=9)(work)
try:
    calls = function.map([Row(1), Row(2)], key=str(Path.cwd()))
    print([job.id for job in calls.jobs], list(calls))
except ciro.ApiError as error:
    print(error.code, error.hint)
"""


@pytest.fixture
def last_release(request, tmp_path):
    """The PYTHONPATH of its package. A test may name another release."""
    commit = getattr(request, "param", LAST_RELEASE)
    archived = subprocess.run(["git", "-C", ROOT, "archive", commit, "sdk/python/src"], capture_output=True)
    if archived.returncode:
        pytest.skip("this checkout lacks the last release")
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archived.stdout, check=True)
    return str(tmp_path / "sdk/python/src")


def test_a_keyed_map_of_the_last_release_continues_unless_its_packages_differ(devnet, tmp_path, last_release):
    for version in "12":
        wheel(".", "tool", version, f"MORE = {version}")
    Path("own.py").write_text("def twice(x): return 2 * x")
    Path("main.py").write_text(MAP)

    def run(cache, *arguments, **env):
        env = {**os.environ, "CIRO_NODE": devnet.urls()[0], "XDG_CACHE_HOME": str(tmp_path / cache), **env}
        return subprocess.check_output([sys.executable, "main.py", *arguments], env=env, text=True)

    first = run("laptop", "1", PYTHONPATH=last_release)
    assert first.endswith("[3, 5]\n")
    assert run("laptop", "1") == run("desktop", "1", "verbose") == first
    assert run("laptop", "2").startswith("idempotency_conflict") and "calls(" in run("desktop", "2")


def test_a_module_that_defines_a_function_has_one_copy_of_its_classes(script):
    Path("helper.py").write_text("import lib\ndef check(mode, it): return mode is lib.Mode.A, type(it) is lib.Point")
    Path("lib.py").write_text("""
import ciro, enum
class Mode(enum.Enum): A = 1
class Point: pass
@ciro.Client().function()
def work(point):
    import helper
    return helper.check(Mode.A, point)
""")
    assert script("import lib\nprint(lib.work.remote(lib.Point()))") == "(True, True)\n"


def test_a_class_that_is_defined_again_is_new_in_a_kept_process(script):
    said = script("""
import enum
call = client.function(keep_warm=60)(lambda it: (os.__dict__.setdefault("kept", []).append(it), it.go())[1])
class A:
    def go(self): return "a"
class B:
    def go(self): return "b"
for base, own in [(A, {}), (B, {"go": lambda _: "own"}), (B, {})]:
    print(call.remote(type("M", (base,), own)()))
for x, y in [(1, 2), (2, 1)]:
    class F(enum.Enum):
        X, Y = x, y
        def go(self): return self.name
    print(call.remote(F.X))
""")
    assert said.split() == ["a", "own", "b", "X", "X"]


def test_markers_and_functions_keep_their_identity(script):
    Path("tools.py").write_text("UNSET = object()\ndef is_unset(it): return it is UNSET")
    said = script("""
import dataclasses
from tools import UNSET, is_unset
MISSING = object()
@dataclasses.dataclass
class Config:
    a: int
def double(): pass
def get(default=MISSING): return default is MISSING
def run(getter, step, x=MISSING):
    is_required = dataclasses.fields(Config)[0].default is dataclasses.MISSING
    return getter(), x is MISSING, step is double, is_unset(UNSET), is_required
with client.executor() as pool:
    print(client.function(run).remote(get, double) == pool.submit(run, get, double).result() == (True,) * 5)
""")
    assert said == "True\n"


def test_what_a_function_reaches_without_its_name_is_refused(script):
    said = script("""
import sys
SCALE, sys.argv[1:] = 3, ["fast"]
class Plugin: pass
class Extra(Plugin): pass
for function in [lambda: len(Plugin.__subclasses__()), lambda: globals().get("SCALE"), lambda: sys.argv[1:]]:
    try: client.function(function).remote()
    except TypeError as error: print(error)
""")
    assert all(word in said for word in ["Extra does not go", "SCALE in globals()", "sys.argv"])


@pytest.mark.long
def test_a_result_is_equal_or_an_error_names_what_it_would_lose(script):
    said = script("""
import collections, dataclasses, datetime, threading, zoneinfo, pandas
class Recent(collections.deque): pass
class Day(datetime.date): pass
@dataclasses.dataclass
class Run:
    n: int
    def __post_init__(self): self.history = [b"a"] if self.n else [b"b", threading.Lock()]
def make(is_lossy):
    zone = datetime.timezone(datetime.timedelta(hours=-5), "EST5")
    series = pandas.Series([1, 2], pandas.date_range("2027-01-01", periods=2, tz=zone))
    series.attrs["unit"] = "m"
    in_tokyo = datetime.time(1, tzinfo=zoneinfo.ZoneInfo("Asia/Tokyo"))
    lossy = pandas.Series([1.0], dtype="Sparse[float]"), in_tokyo, Day(2027, 1, 1), Run(0)
    return lossy if is_lossy else (series, pandas.Timedelta(1500, "ns"), Recent([1], 2), Run(1), b"last")
calls = client.function(packages=["pandas"])(make).map([True, False], batch=2)
error, (series, duration, recent, run, last) = calls.results(return_exceptions=True)
print(error)
print(series.index.freqstr, series.index[0].hour, series.attrs, duration.value, recent.maxlen, run.history, last)
""")
    assert said.endswith("D 0 {'unit': 'm'} 1500 2 [b'a'] b'last'\n")
    assert all(word in said for word in ["attribute history", "type Sparse", "zone of a time", "class Day"])


def test_the_values_of_an_exception_and_the_bits_of_a_flag_come_back(script):
    said = script("""
import datetime, decimal, enum
class Right(enum.IntFlag): READ, WRITE = 4, 2
class Cached:
    def __reduce__(self): return Cached, ()
def fail():
    error = KeyError(datetime.date(2027, 1, 2), [decimal.Decimal("1.5")])
    error.right, error.rows = Right(0o755), {7}
    raise error
try: client.function(Cached).remote()
except ciro.CiroError as error: print(error)
try: client.function(fail).remote()
except KeyError as error: print(error.args, int(error.right), error.rows)
""")
    assert "what Cached does" in said and said.endswith("(datetime.date(2027, 1, 2), [Decimal('1.5')]) 493 {7}\n")


def test_a_registry_has_each_class_once_and_one_in_a_module_is_refused(script):
    Path("registry.py").write_text("ALL = []")
    said = script("""
import registry
class Counting(type):
    def __init__(kind, *_, **__): kind.made.append(kind.__name__)
class Step(metaclass=Counting):
    steps, made = [], []
    def __init_subclass__(kind, name): Step.steps.append(name)
class AddOne(Step, name="one"): pass
registry.ALL.append(AddOne)
try: client.function(lambda: len(registry.ALL)).remote()
except TypeError as error: print(error)
print(client.function(lambda: (AddOne.steps, AddOne.made)).remote())
""")
    assert "registry.ALL was changed" in said and said.endswith("(['one'], ['Step', 'AddOne'])\n")


def test_appending_below_writes_fails_and_loses_no_text(ciro):
    def note(number):
        with open("out/log", "a") as file:
            file.write(str(number))

    Path("out").mkdir()
    Path("out/log").write_text("old")
    calls = ciro.function(writes=["out"])(note).map(range(2))
    for _ in range(2):
        assert ["its part is in" in it.detail for it in calls.results(return_exceptions=True)] == [True] * 2
    assert sorted(it.read_text() for it in Path("out").iterdir()) == ["0", "1", "old"]


@pytest.mark.parametrize("way", ["equal texts", "crash", "shell", "fork", "touch", "sent", "redundancy"])
def test_every_way_to_append_keeps_the_local_file(ciro, way):
    def note(number):
        if way == "shell":
            return os.system("printf new >> out/log")
        if way == "crash" and number == 1:
            os._exit(1)
        if way == "fork" and (child := os.fork()):
            return os.waitpid(child, 0)[1]
        if way == "touch":
            Path("out/log").touch()
        with open("out/log", "a") as file:
            file.write("new")
        if way == "fork":
            os._exit(0)

    Path("out").mkdir()
    Path("out/log").write_text("old")
    options = {"sent": {"files": {"out": Path("out")}}, "redundancy": {"redundancy": 2}}.get(way, {})
    calls = ciro.function(writes=["out"], **options)(note).map(range(2), batch=2 if way == "crash" else 1)
    for _ in range(2):
        list(calls.results(return_exceptions=True))
    parts = {"crash": ["new"], "sent": ["oldnew"] * 2}.get(way, ["new"] * 2)
    assert [it.read_text() for it in sorted(Path("out").iterdir())] == ["old", *parts]


@pytest.mark.parametrize("way", ["program", "tar", "touch", "write", "rename"])
def test_a_local_file_is_lost_only_to_one_that_was_written_from_its_beginning(ciro, caplog, way):
    def write():
        if way == "program":
            subprocess.run([sys.executable, "-c", "open('out/log', 'a').write('new')"], check=True)
        elif way == "tar":
            __import__("tarfile").open("out/log", "a").close()
        elif way == "rename":
            os.replace(tempfile.mkstemp(dir="out")[1], "out/log")
        else:
            Path("out/log").touch()
        if way == "write":
            Path("out/log").write_text("new")

    Path("out").mkdir()
    Path("out/log").write_text("old")
    ciro.function(writes=["out"])(write).remote()
    old = [it.parts[0] for it in Path().rglob("log") if it.read_bytes() == b"old"]
    assert old == {"program": [".ciro-replaced"], "tar": [".ciro-replaced"], "touch": ["out"]}.get(way, [])
    assert (old == [".ciro-replaced"]) == ("append" in caplog.text)


def test_a_shared_directory_cannot_be_written_and_a_search_that_misses_it_fails(ciro):
    Path("data").mkdir()
    Path("data/a.csv").write_text("5")
    shared = ciro.function(shared={"data": Path("data")})
    with pytest.raises(ValueError, match="data is shared, so it is read-only"):
        shared(print).with_options(writes=["data/out"])
    assert shared(lambda: len(list(Path("data").rglob("*.csv")))).remote() == 1
    with pytest.raises(RemoteError, match="has not entered the shared directory data"):
        shared(lambda: [it for _, _, names in os.walk(".") for it in names if it == "a.csv"]).remote()


def test_a_sent_file_that_a_job_has_not_changed_does_not_come_back(ciro):
    write = ciro.function(files={".": Path()}, writes=["out"])(lambda name, text: Path("out", name).write_text(text))
    for text in ["old", "new"]:
        list(write.map({"name": name, "text": text} for name in "abc"))
        assert [it.read_text() for it in Path("out").iterdir()] == [text] * 3


def test_a_file_that_a_single_call_leaves_open_is_whole(ciro):
    def write():
        sys.log = open("out/log", "w")
        sys.log.write("row")

    ciro.function(writes=["out"])(write).remote()
    assert Path("out/log").read_text() == "row"


@pytest.mark.long
def test_a_job_may_write_more_than_ten_thousand_files(ciro):
    ciro.function(writes=["out"])(lambda: [Path(f"out/{it}").touch() for it in range(10_001)]).remote()
    assert len(os.listdir("out")) == 10_001


@pytest.mark.parametrize("first", [0, 1])
def test_a_key_is_refused_with_and_without_secrets(ciro, first):
    functions = [ciro.function(abs), ciro.function(abs, secrets={"A": "b"}, trusted=True)]
    assert list(functions[first].map([-1, -2], key=f"secrets-{first}")) == [1, 2]
    with pytest.raises(CiroError, match="secrets"):
        functions[1 - first].map([-1, -2], key=f"secrets-{first}")


def test_writes_with_checkpoints_is_refused(ciro):
    with pytest.raises(ValueError, match="a checkpoint would lack the directories of writes="):
        ciro.function(writes=["out"], save_every=60)(print)


def test_a_keyed_map_with_objects_can_be_repeated_in_one_process(script):
    said = script("""
class Row: pass
same = client.function(lambda row: isinstance(row, Row))
print([list(same.map([Row()], key=os.getcwd())) for _ in range(2)])
""")
    assert said == "[[True], [True]]\n"


def test_a_cache_does_not_answer_for_a_class_that_has_changed(script):
    text = """
import dataclasses, functools
@dataclasses.dataclass(frozen=True)
class Config:
    def size(self): return WIDTH
load = functools.cache(lambda config: config.size())
run = client.function(keep_warm=60)(lambda config: (load(config), load.cache_info().misses))
for WIDTH in [1, 1, 100]: print(run.remote(Config()))
"""
    assert script(text) == "(1, 1)\n(1, 1)\n(100, 1)\n"


SETTINGS = "class Settings: rate = 1\nsettings, TABLE = Settings(), {}\ndef train(): return settings.rate, dict(TABLE)"


def test_an_imported_object_is_the_one_of_its_module(script):
    Path("lib.py").write_text(SETTINGS)
    said = script("""
import pickle
from lib import TABLE, settings, train
class Saved: pass
def run(rate):
    settings.rate = TABLE["rate"] = rate
    return train(), bool(pickle.dumps(Saved()))
with client.executor() as pool: print(list(pool.map(run, [2, 3])))
""")
    assert said == "[((2, {'rate': 2}), True), ((3, {'rate': 3}), True)]\n"


@pytest.mark.parametrize(
    "lines",
    [
        "from lib import settings as own\nown.rate = 5",
        "import functools\n@functools.cache\ndef main():\n    import lib\n    lib.settings.rate = 5\nmain()",
        "import lib\n_ih = ['lib.settings.rate = 5']\nexec(_ih[0])",
    ],
)
def test_each_form_of_an_assignment_to_a_module_is_refused(script, lines):
    Path("lib.py").write_text(SETTINGS)
    said = script(f"{lines}\nfrom lib import train\nclient.function(train).remote()", fails=True)
    assert "lib.settings.rate was changed" in said


def test_a_cancelled_coroutine_is_an_exception_and_is_not_repeated(ciro):
    def cancelled():
        raise asyncio.CancelledError

    with pytest.raises(RemoteError, match="CancelledError"):
        ciro.function(cancelled).remote()
