"""What ordinary programs do with pools gives the local result, or names a fix that works in one step."""

import mmap
import multiprocessing
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from conftest import running_apart
from test_executor import OTHERS, others
from test_pools_cases import last_release  # noqa: F401

from ciro import RemoteError, _file_cache


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running_apart(tmp_path_factory.mktemp("apart")) as devnet:
        yield devnet


@pytest.fixture
def program(devnet):
    """Runs the text as a script, and returns its standard output and its standard error."""

    def run(text, code=0, path="main.py", python=sys.executable, **env):
        Path(path).write_text(f"import ciro, os, sys\nfrom pathlib import Path\nclient = ciro.Client()\n{text}")
        env = {**os.environ, "CIRO_NODE": devnet.urls()[0], **env}
        done = subprocess.run([python, path], env=env, capture_output=True, text=True, timeout=900)
        assert done.returncode == code, done.stderr
        return done.stdout, done.stderr

    return run


@pytest.mark.parametrize(
    "call",
    [
        "client.function(read).remote()",
        "list(client.function(read).map([1]))",
        "client.executor().submit(read).result()",
    ],
)
def test_an_error_ends_with_its_cause_and_its_fix_and_has_none_of_our_frames(program, call):
    _, said = program(f"def read(_=0): open('in/a.txt')\n{call}", code=1)
    cause, fix, other = said.splitlines()[-3:]
    assert cause.startswith("FileNotFoundError") and "shared=" in fix and "writes=" in fix and "ciro run" in other
    assert said.count('File "') == 2 or sys.version_info < (3, 11), said


def test_a_lock_of_multiprocessing_is_refused_by_its_name(ciro):
    lock = multiprocessing.Lock()
    with pytest.raises(TypeError, match=r"uses lock: workers share no lock.*\n.*ciro run"):
        ciro.function(lambda: lock.acquire()).remote()


def test_a_shared_name_with_a_slash_is_refused_at_once(ciro):
    with pytest.raises(ValueError, match=r"shared=\{'tmp': Path\('tmp'\)\}"):
        ciro.executor(shared={"tmp/A": Path("tmp/A")})
    with pytest.raises(ValueError, match=r"tmp is shared.* send it in files="):
        ciro.executor(shared={"tmp/A": Path("tmp/A")}, writes=["tmp/B"])


@pytest.mark.parametrize("name", ["ledger.txt", ".state"])
def test_a_changed_input_file_is_named_beside_many_written_ones(ciro, name):
    def write():
        for path in [name, *(f"clean/{number}" for number in range(9))]:
            Path(path).write_text("new")

    Path(name).write_text("old")
    with pytest.raises(RemoteError, match=f"has changed {name} of files="):
        ciro.function(files={name: Path(name)}, writes=["clean"])(write).remote()
    ciro.function(files={name: b"no file here"}, writes=["clean"])(write).remote()


UPPER = """
def up(name): Path("out", name).write_text(Path("in", name).read_text().upper())
for it in ["in", "out"]: Path(it).mkdir(exist_ok=True)
for it in "ab": Path("in", it).write_text(it)
"""


@pytest.mark.long
def test_failures_that_nobody_reads_get_one_error_whose_fix_works(program):
    out, said = program(f"{UPPER}with client.executor(shared={{'in': Path('in')}}) as pool: pool.map(up, 'ab')", code=1)
    assert (out, said.count("2 calls have failed")) == ("", 1) and "writes=" in said
    assert "1 call has failed" in program("client.executor().submit(divmod, 1, 0)")[1], "also without a shutdown"
    fixed = "with client.executor(shared={'in': Path('in')}, writes=['out']) as pool: pool.map(up, 'ab')"
    assert program(UPPER + fixed) == ("", "") and Path("out/b").read_text() == "B"


def test_failures_that_are_read_or_given_up_get_no_warning(ciro, caplog):
    with ciro.executor() as pool:
        pool.submit(divmod, 1, 0).exception()
        with pytest.raises(ZeroDivisionError):
            list(pool.map(divmod, [1, 2, 3], [0, 0, 0]))
    with pytest.raises(KeyError), ciro.executor() as pool:
        pool.submit(divmod, 1, 0)
        raise KeyError
    assert caplog.messages == []


@pytest.mark.parametrize("directory", [".", "/dev/shm"])
def test_a_function_gets_what_was_written_through_a_memory_map(ciro, monkeypatch, directory):
    monkeypatch.setattr(_file_cache, "_OLD_SECS", -1)
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        file.truncate(1)
        read = ciro.function(files={"weights": Path(file.name)})(lambda: Path("weights").read_bytes()[0])
        with mmap.mmap(file.fileno(), 1) as weights:
            for weights[0] in [1, 2]:
                assert read.remote() == weights[0]
        assert read.remote() == 2
        with mmap.mmap(file.fileno(), 1) as weights:
            weights[0] += 1
        assert read.remote() == 3


TABLE = """
def row(number):
    print(number, end=",", flush=True)
    print("working", file=sys.stderr)
    os.system("printf 'a child' >&2")
    print("done")
"""


@pytest.mark.long
@pytest.mark.parametrize("keep_warm", [0, 60])
def test_the_standard_error_of_a_function_stays_apart_from_its_output(program, keep_warm):
    said = program(f"{TABLE}for it in [1, 2]: client.function(keep_warm={keep_warm})(row).remote(it)")
    assert said == ("1,done\n2,done\n", "working\na child\n" * 2)


def test_both_streams_stay_apart_on_a_worker_that_keeps_no_process(ciro, capsys, monkeypatch):
    """A job without keep_warm_secs runs as on such a worker."""
    monkeypatch.setattr("ciro._functions.launcher.has_one_log", lambda _: True)
    monkeypatch.setattr("ciro._functions.calls.has_one_log", lambda _: True)
    with ciro.executor(keep_warm=0) as pool:
        pool.submit(os.system, "echo out; echo error >&2").result()
    assert capsys.readouterr() == ("out\n", "error\n")


@others
@pytest.mark.parametrize("named", ["", "backend='loky'", "2, 'multiprocessing'"])
def test_a_library_joblib_goes_to_the_workers_with_n_jobs_and_else_says_that_it_stays(program, named):
    text = f"""
from joblib import Parallel, delayed
def is_on_worker(): return "CIRO_JOB_ID" in os.environ
if __name__ == "__main__":
    for n_jobs in [None, None, -1]:
        with client.executor() as pool, pool.joblib(n_jobs):
            print(*Parallel({named})([delayed(is_on_worker)()]))
    print(*Parallel({named})([delayed(is_on_worker)()]))"""
    out, said = program(text, python=OTHERS)
    assert (out.split(), said.count("pool.joblib(n_jobs=-1)")) == (["False", "False", "True", "False"], 1)


KEYED = """
import dataclasses, operator
@dataclasses.dataclass
class Row:
    value: int
    def twice(self): return 2 * self.value
MISSING = object()
def work(row, other): return row.twice() + (other is MISSING)
own = client.function(work), [{"row": Row(1), "other": MISSING}]
for number, (function, items) in enumerate([own, (client.function(operator.methodcaller("twice")), [Row(1)])]):
    key = f"{os.getcwd()} {number}"
    calls = function.map(items, key=key)
    print(calls.jobs[0].id, function.repeat_failed(items, key=key), *calls)
"""


@pytest.mark.long
def test_a_keyed_map_continues_from_a_copy_of_its_script(program):
    Path("copy").mkdir()
    first, _ = program(KEYED)
    assert " [3] 3\n" in first and program(KEYED, path="copy/other.py") == (first, "")


@pytest.mark.long
@pytest.mark.parametrize("last_release", ["824fbcfa"], indirect=True)
def test_a_keyed_map_whose_pickles_have_the_path_of_the_script_continues(program, last_release):  # noqa: F811
    first, _ = program(KEYED, PYTHONPATH=last_release)
    assert " [3] 3\n" in first and program(KEYED) == (first, "")


def test_a_function_that_names_its_file_has_it_and_shares_its_globals_with_arguments(program):
    text = "seen = []\ndef add(): seen.append(1)\ndef run(step): step(); return Path(__file__).name, seen\n"
    assert program(f"{text}print(*client.function(run).remote(add))") == ("main.py [1]\n", "")


DASK = """
import dask, dask.bag, dask.dataframe
Path("data").mkdir(exist_ok=True)
for it in "12": Path("data", f"{it}.csv").write_text(f"a,b\\n{it},x\\n")
def work():
    print(dask.bag.read_text("data/*.csv", include_path=True).compute())
    frame = dask.dataframe.read_csv("data/*.csv")
    print(frame.to_csv("out/*.csv"), [it.read_text() for it in sorted(Path("out").glob("*.csv"))])
    frame.to_parquet("out/parts")
    print(dask.dataframe.read_parquet("out/parts").a.sum().compute(scheduler="sync"))
    print(len(dask.datasets.timeseries(end="2000-01-03", freq="1h").compute()))
"""


@others
def test_a_library_dask_reads_and_writes_local_files_and_finds_what_it_imports_late(program):
    pool = "client.executor(shared={'data': Path('data')}, writes=['out'], trusted=True, pickle_results=True)"
    remote, said = program(f"{DASK}with {pool} as pool, dask.config.set(scheduler=pool): work()", python=OTHERS)
    assert [it for it in said.splitlines() if "packages" not in it and not it.startswith(("installing", "down"))] == []
    shutil.rmtree("out")
    assert remote == program(f"{DASK}with dask.config.set(scheduler='sync'): work()", python=OTHERS)[0]


@others
def test_a_library_dask_names_a_file_that_it_has_left_on_the_worker(program):
    text = """
import dask.bag, tempfile
with client.executor() as pool, dask.config.set(scheduler=pool), tempfile.NamedTemporaryFile() as file:
    dask.bag.from_sequence(["a"]).to_textfiles([file.name])"""
    assert "files that stay on the worker" in program(text, code=1, python=OTHERS)[1]
