"""A function does on a worker what it does in a forking process pool, or the client says what differs."""

import dataclasses
import io
import itertools
import json
import os
import shlex
import subprocess
import sys
import tarfile
from pathlib import Path

import numpy
import pandas
import pytest
from test_projects import wheel

from ciro import CiroError, JobFailed, RemoteError, VerificationError
from ciro._functions.capture.captured import Captured
from ciro._functions.capture.modules import OwnModules
from ciro._functions.on_worker._ciro.encoding import Encoder
from ciro._functions.results import answers
from ciro._functions.results.origin import Origin
from ciro._functions.warned import Warned

TABLE = Path(__file__).with_name("programs") / "differential/table.py"
# The command that starts a Python for Windows.
WINDOWS = shlex.split(os.environ.get("CIRO_TEST_WINDOWS_PYTHON", ""))
windows = pytest.mark.skipif(not WINDOWS, reason="the step windows runs it")

# The rows that differ, each with the words of its error, or of its warning if the value is equal.
# None: the error has no class that would end a loop.
DIFFERENT = {
    "enum_of_a_library": "http.HTTPStatus, which arrives as a plain int",
    "factory_of_the_script": "collections.defaultdict, which arrives as a plain dict",
    "end_of_an_iterator": None,
    "own_generator": "random generator rng",
    "changed_variable": "config.THRESHOLD was changed",
    "changed_container": "config.UNITS was changed",
    "changed_class": "config.Limits.most was changed",
    "file_that_stays": "such as notes.txt",
}


def run(python, devnet, directory, *arguments):
    Path(directory).mkdir(exist_ok=True)
    env = {**os.environ, "CIRO_NODE": devnet.urls()[0]}
    done = subprocess.run([*python, *arguments], cwd=directory, env=env, input=b"", capture_output=True, timeout=900)
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return done.stdout.splitlines()[-1]


@pytest.mark.long
@pytest.mark.parametrize(
    "client", [pytest.param([sys.executable], id="linux"), pytest.param(WINDOWS, id="windows", marks=windows)]
)
def test_no_row_of_the_table_differs_silently(devnet, client):
    local = json.loads(run([sys.executable], devnet, "local", TABLE, "pool"))
    remote = json.loads(run(client, devnet, "remote", TABLE, "workers"))
    assert len(local) > 20
    for name, row in local.items():
        if name not in DIFFERENT:
            assert remote[name] == row, name
        elif words := DIFFERENT[name]:
            said = remote[name]["warnings" if "plain" in words else "errors"]
            assert said and all(words in text for text in said), remote[name]
    assert remote["end_of_an_iterator"]["outcomes"][0][0] == "Exception"


@windows
def test_windows_excludes_by_paths_sends_programs_and_names_a_clash(devnet):
    wheel("here", "tool", "1", "def main():\n    print('ran')", entry_points="[console_scripts]\ntool = tool:main")
    Path("here/data/private").mkdir(parents=True)
    Path("here/data/private/keys.txt").touch()
    Path("here/main.py").write_text(r"""
import os, subprocess, ciro
from pathlib import Path
client = ciro.Client()
for exclude in [Path("data") / "private", Path("data/private").absolute(), "data\\private"]:
    assert client.function(files={"data": Path("data")}, exclude=[exclude])(lambda: os.listdir("data")).remote() == []
tool = client.function(packages=[Path("tool-1-py3-none-any.whl")])(lambda: subprocess.getoutput("tool"))
assert tool.remote() == "ran"
def both():
    os.mkdir("two"), Path("two/a.txt").touch(), Path("two/A.txt").touch()
    return Path("two")
try:
    client.function(both).remote()
except ciro.CiroError as error:
    print(error.code, "a.txt" in error.detail)
""")
    assert run(WINDOWS, devnet, "here", "main.py") == b"name_taken True"


def test_an_assignment_of_the_script_to_an_object_of_a_module_is_refused(python):
    Path("config.py").write_text(TABLE.with_name("config.py").read_text())
    script = (
        "import ciro, config\nconfig.options.rate = 2\nciro.Client().function(lambda: config.options.rate).remote()"
    )
    Path("main.py").write_text(script)
    with pytest.raises(subprocess.CalledProcessError) as raised:
        python("main.py", stderr=subprocess.STDOUT)
    assert "config.options.rate was changed" in raised.value.output


def test_the_generators_of_numpy_are_the_workers_own_or_refused(function, caplog):
    from numpy.random import normal

    assert len(set(function(packages=["numpy"])(lambda _: normal()).map(range(3)))) == 3
    draw, rng = function(packages=["numpy"])(lambda rng: rng.random()), numpy.random.default_rng(1)
    assert len(set(draw.map(rng.spawn(2)))) == 2 and "random generator" not in caplog.text
    with pytest.raises(TypeError, match="random generator in the arguments"):
        draw.map([rng, rng])
    assert list(function(packages=["numpy"])(len).map([[rng], [rng]])) == [1, 1] and "if they use it" in caplog.text


def test_one_step_repeats_the_failed_and_cancelled_calls(ciro, tmp_path):
    def work(number):
        with open(tmp_path / "ran", "a") as ran:
            ran.write(f"{number}\n")
        while number == 3 and not (tmp_path / "mended").exists():
            __import__("time").sleep(0.05)
        if number == 1 and not (tmp_path / "mended").exists():
            raise OSError("disk full")
        return number

    def start():
        return ciro.function(work).map(range(4), key=tmp_path.name)

    calls = start()
    for job in calls.jobs[:3]:
        job.wait()
    calls.cancel()
    *_, cancelled = start().results(return_exceptions=True)
    assert isinstance(cancelled, JobFailed) and "repeat_failed" in cancelled.hint
    Path("mended").touch()
    Path("ran").write_text("")
    assert calls.repeat_failed() == start().repeat_failed() == [0, 1, 2, 3]
    assert sorted(Path("ran").read_text().split()) == ["1", "3"]
    with pytest.raises(CiroError, match="without their function"):
        ciro.calls(tmp_path.name).repeat_failed()


EVENTS = []


@dataclasses.dataclass
class Watched:
    value: int

    def __new__(cls, *_):
        EVENTS.append("new")
        return super().__new__(cls)


class WatchedError(Exception):
    def __new__(cls, *_):
        EVENTS.append("new")
        return super().__new__(cls)

    def __init__(self):
        EVENTS.append("init")

    size = property(None, lambda *_: EVENTS.append("property"))


class DeletedError(Exception):
    def __del__(self):
        EVENTS.append("del")


def read(result, sent, **more):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in {"results": json.dumps([result]), "bytes": "ab", **more}.items():
            entry = tarfile.TarInfo(f".ciro-{name}")
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content.encode()))
    return answers.read(io.BytesIO(archive.getvalue()), "", 1, 1 << 20, False, sent)[0]


def test_levels_of_an_index_whose_names_are_numbers_keep_their_places():
    index = pandas.MultiIndex.from_tuples([("ann", "bob")], names=[1, 0])
    assert read({"value": Encoder(io.BytesIO(), False).encode(index)}, None).equals(index)


def test_a_malicious_answer_imports_nothing_and_runs_no_code():
    sent = Origin(captured := Captured(), OwnModules(), Warned())
    captured.classes = dict.fromkeys([Watched, WatchedError, DeletedError, subprocess.Popen], 0)
    captured.classes_by_value = {Watched, WatchedError, DeletedError}
    names = [(__name__, kind.__name__) for kind in captured.classes_by_value]
    names += [("builtins", name) for name in ["StopIteration", "SystemExit", "KeyboardInterrupt", "eval", "OSError"]]
    names += [
        ("antigravity", "x"),
        ("subprocess", "Popen"),
        ("ciro", "JobFailed"),
        ("numpy", "testing.IgnoreException"),
    ]
    values = [None, 10**12, "a", [], {"value": 1}, {"size": 1, "code": 1, "with_traceback": 1, "__class__": "x"}]
    modules, kinds = set(sys.modules), set()
    for (module, name), content, attributes, is_error in itertools.product(names, values, values, [True, False]):
        error = {"error": [[f"{module}:{name}"], "", "", [[content], attributes]]}
        value = {"value": {"$": ["object", module, name, content, attributes]}}
        try:
            outcome = read(error if is_error else value, sent)
        except VerificationError:
            continue
        kinds.add(type(outcome).__mro__[-3] if isinstance(outcome, RemoteError) else type(outcome))
        assert not isinstance(outcome, StopIteration | SystemExit | KeyboardInterrupt | JobFailed | DeletedError)
        assert type(outcome) is Watched or outcome.with_traceback(None).code == "exception"
    assert Watched in kinds and not EVENTS and set(sys.modules) == modules


def test_a_worker_writes_only_below_the_named_directories():
    sent = Origin(Captured(), OwnModules(), Warned(), [Path("out").absolute()])
    Path("out").mkdir()
    Path("out/door").symlink_to("..")
    for entries in [
        [["../x", 2, False]],
        [["door", None, False], ["door/x", 2, False]],
        [[f"{Path.cwd()}/x", 2, False]],
    ]:
        with pytest.raises(VerificationError):
            read({"value": 1}, sent, files=json.dumps({"copies": [{"$": ["directory", "..", entries]}], "left": []}))
    with pytest.raises(VerificationError):
        read({"value": 1}, sent, files=json.dumps({"copies": ["/etc"], "left": []}))
    assert (os.listdir(), os.listdir("out")) == (["out"], ["door"])
