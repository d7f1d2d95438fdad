"""A call that would differ from a local one has an error, and its hint leads to the local result."""

import json
import multiprocessing
import os
import subprocess
import tempfile
import threading
from pathlib import Path

import pytest
from test_differential import read
from test_ordinary_programs import program  # noqa: F401
from test_pools_cases import devnet  # noqa: F401

from ciro import CiroError, RemoteError, VerificationError
from ciro._functions.capture.captured import Captured
from ciro._functions.capture.modules import OwnModules, collect
from ciro._functions.results.origin import Origin
from ciro._functions.warned import Warned


@pytest.mark.parametrize(
    "way", ["python", *(pytest.param(it, marks=pytest.mark.long) for it in ["library", "program"])]
)
def test_a_file_that_is_written_by_its_path_here_is_not_lost_in_silence(ciro, way):
    def write(directory):
        directory.mkdir(parents=True, exist_ok=True)
        if way == "program":
            subprocess.run(["touch", directory / "a"], check=True)
        elif way == "library":
            __import__("shutil").copyfile("/dev/null", directory / "a")
        else:
            (directory / "a").write_text("")

    function = ciro.function(writes=["out"])(write)
    with pytest.raises(RemoteError, match=r"stay on the worker, such as /.*\nWrite to a relative path"):
        function.remote(Path("out").resolve())
    function.remote(Path("out"))
    assert os.listdir("out") == ["a"]


def test_scratch_files_and_caches_are_no_loss(ciro):
    def work():
        Path(tempfile.mkdtemp(prefix="own"), "scratch").write_text("")
        Path.home().joinpath(".cache/own").mkdir(parents=True)
        Path.home().joinpath(".cache/own/model").write_text("")
        Path("removed").write_text("")
        os.remove("removed")

    ciro.function(work).remote()


@pytest.mark.parametrize(
    "options", [{}, pytest.param({"redundancy": 2}, marks=pytest.mark.long)], ids=["once", "compared"]
)
def test_a_file_outside_writes_is_an_error(ciro, options):
    function = ciro.function(**options)(lambda: os.makedirs("out", exist_ok=True) or Path("out/a").write_text("a"))
    with pytest.raises(RemoteError, match=r"stay on the worker.*\n.*writes=\[.out.\]"):
        function.remote()
    assert function.with_options(writes=["out"]).remote() == 1 and Path("out/a").read_text() == "a"


def test_a_missed_file_fails_its_call_also_in_a_kept_process_and_writes_nothing(ciro):
    def work():
        os.found = getattr(os, "found", None) or [os.path.exists("in/1.txt")]
        return os.found[0]

    Path("in").mkdir()
    Path("in/1.txt").touch()
    os.utime("in/1.txt", (0, 0))
    function = ciro.function(keep_warm=60)(work)
    for _ in range(2):
        with pytest.raises(RemoteError, match=r"in/1.txt.*\nAdd shared=\{'in': Path\('in'\)\}"):
            function.remote()
    assert function.with_options(shared={"in": Path("in")}).remote() is True
    assert function.with_options(exclude=["in"]).remote() is False
    with pytest.raises(RemoteError, match="has looked for"):
        ciro.function(writes=["out"])(lambda: Path("out/a").write_text(str(work()))).remote()
    assert not Path("out/a").exists()


def test_a_file_that_a_call_has_made_is_not_missed_when_its_result_is_read_again(ciro, tmp_path):
    function = ciro.function(writes=["out"])(lambda name: os.path.exists(name) or Path(name).write_text("a"))
    assert [list(function.map(["out/a"], key=tmp_path.name)) for _ in range(2)] == [[1], [1]]
    with pytest.raises(RemoteError, match=r"Add files=\{'out': Path\('out'\)\}"):
        function.remote("out/a")


def test_a_deleted_input_is_an_error(ciro):
    Path("in").mkdir()
    Path("in/a").touch()
    with pytest.raises(RemoteError, match="has deleted or moved in/a"):
        ciro.function(files={"in": Path("in")}, writes=["out"])(os.rename).remote("in/a", "out/a")


def test_two_jobs_do_not_overwrite_each_other_but_a_later_call_may(ciro):
    def write(text):
        Path("out", multiprocessing.current_process().name).write_text(text)

    with ciro.pool(1, writes=["out"], packages=[]) as pool:
        with pytest.raises(RemoteError, match=r"in two jobs.*\nLet each call write its own file"):
            list(pool.imap(write, "ab"))
        pool.apply(write, "c")
    assert [it.read_text() for it in Path("out").iterdir()] == ["c"]


def test_a_returned_path_is_the_one_here(ciro):
    def convert(source):
        (target := Path("out", source.name)).write_text(source.read_text().upper())
        return source, target, target.resolve()

    Path("in").mkdir()
    Path("in/a").write_text("a")
    with ciro.executor(shared={"in": Path("in")}, writes=["out"], packages=[]) as pool:
        assert pool.submit(convert, Path("in/a")).result() == (Path("in/a"), Path("out/a"), Path("out/a").resolve())
    assert Path("out/a").read_text() == "A"


@pytest.mark.parametrize("name", ["/etc/passwd", "out/../../a", "private/key", ""])
def test_a_worker_cannot_return_another_path_of_this_machine(name):
    origin = Origin(Captured(), OwnModules(), Warned(), [Path("out").absolute()], ["in"], directory=Path.cwd())
    with pytest.raises(VerificationError):
        read(
            {"value": {"$": ["path", name, True, None]}},
            origin,
            files=json.dumps({"copies": [{"$": ["directory", "", []]}]}),
        )
    assert read({"value": {"$": ["path", "in/a", True, None]}}, origin) == Path("in/a")


def test_a_failure_that_only_a_worker_has_is_raised_although_nobody_reads_it(ciro):
    Path("out").mkdir()
    with pytest.raises(CiroError, match=r"(?s)has not asked for the result.*Add writes=\['out'\]"):
        with ciro.executor(packages=[]) as pool:
            pool.submit(lambda: Path("out/a").write_text("a"))
    with ciro.executor(packages=[]) as pool:
        futures = [pool.submit(print, threading.Lock()) for _ in range(2)]
        assert futures[0].exception(), "a program that has handled one such failure is not stopped for the other"


GLOBALS = """
import argparse
STEP, TABLE, args, unused = 0, {}, argparse.Namespace(rate=1), 0
def read(_): return STEP + len(TABLE) + args.rate - 1
with client.pool(packages=[]) as pool:
    unused = 1
    results = [pool.map_async(read, range(3)), pool.imap(read, range(3))]
    for change in ["STEP = 3", "STEP = 0; TABLE[1] = 1", "TABLE.clear(); args.rate = 2"]:
        exec(change)
        try: pool.apply_async(read, [0])
        except TypeError as error: print(str(error).split(",")[0])
    print(results[0].get(), list(results[1]))
"""


def test_a_pool_has_the_globals_of_its_start_or_refuses_the_call(program):  # noqa: F811
    refusals = [f"the function uses the global {it}" for it in ["STEP", "TABLE", "args"]]
    assert program(GLOBALS)[0].splitlines() == [*refusals, "[0, 0, 0] [0, 0, 0]"]


def test_an_imported_module_that_git_ignores_goes_only_if_the_user_says_so(monkeypatch, tmp_path):
    subprocess.run(["git", "init", "--quiet"], check=True)
    Path(".gitignore").write_text("settings_local.py\n")
    Path("settings_local.py").write_text("DATABASE = 'hunter2'")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(CiroError, match=r"Add the line !settings_local\.py"):
        collect(["settings_local"], [])
    for line, sent in [("!settings_local.py", {"settings_local"}), ("settings_local.py", set())]:
        Path(".ciroignore").write_text(line)
        assert collect(["settings_local"], []).top_names == sent


@pytest.mark.parametrize(
    ("paths", "options"),
    [
        (["in/a", "out"], "Add writes=['out'], shared={'in': Path('in')}."),
        (["{}/in/a"], "such as in/a, with shared={'in'"),
    ],
)
def test_one_hint_has_all_options_for_the_missed_paths(paths, options):
    for name in ["in/a", "out"]:
        Path(name).mkdir(parents=True)
    origin = Origin(Captured(), OwnModules(), Warned(), directory=Path.cwd())
    noted = {"copies": [], "paths": [it.format(Path.cwd()) for it in paths]}
    assert options in read({"value": 1}, origin, files=json.dumps(noted)).hint
