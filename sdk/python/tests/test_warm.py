"""Functions whose process is kept, on the workers' own Python and, with CIRO_TEST_PYTHON_IMAGE, in containers."""

import functools
import importlib
import os
import signal
import sys
import tempfile
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import IMAGE, PYTHON_IMAGE, ROOT, running
from proxy import Proxy

from ciro import Client, JobFailed, RemoteError


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("warm"), 1, "--workers", 1, *["--containers"] * bool(IMAGE)) as devnet:
        yield devnet


@pytest.fixture
def in_process():
    """A function that returns a name of its process, and the result of an action."""
    process = functools.cache(lambda: uuid.uuid4().hex)
    return lambda action=None, *arguments: (process(), action and action(*arguments))


@pytest.fixture
def kept(function, in_process, tmp_path):
    """No other test has its process."""
    return function(keep_warm=60, env={"TEST": tmp_path.name}, retry={"max_attempts": 1})(in_process)


def test_calls_share_their_globals_and_each_has_its_own_id_and_prints(kept, capsys):
    def say(number):
        print("call", number)
        os.system(f"echo of a child {number} >&2")
        return os.environ["CIRO_JOB_ID"]

    first, _ = kept.remote()
    for number in range(3):
        call = kept.submit(say, number)
        assert call.result() == (first, call.job.id)
        assert capsys.readouterr() == (f"call {number}\n", f"of a child {number}\n")
    assert list(kept.map([{}] * 6, batch=6)) == [(first, None)] * 6
    with pytest.raises(ZeroDivisionError):
        kept.remote(divmod, 1, 0)
    assert kept.remote(lambda: sys.stdin.read()) == (first, "")


def test_a_result_has_the_same_bytes_as_without_a_kept_process(function):
    same = function()(lambda size: {"bytes": b"x" * size})
    for size in [0, 512, 3_000_000, 7]:
        warm, cold = (same.with_options(keep_warm=secs).submit(size) for secs in (60, 0))
        assert warm.result() == {"bytes": b"x" * size}
        assert (warm.job.info()["keep_warm_secs"], warm.job.result().sha256) == (60, cold.job.result().sha256)


def test_a_changed_function_module_or_setting_never_meets_old_code(function, monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(tmp_path)
    module = Path("changing.py")

    def read(added):
        def changing():
            import changing

            return changing.VALUE + added, os.environ.get("WORD"), os.environ.get("KEY")

        return function(keep_warm=60, trusted=True)(changing)

    for value in [1, 2]:
        module.write_text(f"VALUE = {value}")
        os.utime(module, (0, 0))
        importlib.invalidate_caches()
        assert [read(added).remote()[0] for added in (10, 20, 10)] == [value + 10, value + 20, value + 10]
    for word in "ab":
        assert read(0).with_options(env={"WORD": word}).remote()[1] == word
        assert read(0).with_options(secrets={"KEY": word * 9}).remote()[2] == word * 9


def test_a_crash_or_a_timeout_costs_only_its_own_call(kept):
    first, _ = kept.remote()
    items = [{}, {"action": os.abort}, {}]
    before, crash, after = kept.map(items, batch=3).results(return_exceptions=True)
    assert isinstance(crash, RemoteError) and crash.code == "crash"
    assert before[0] == first != after[0] == kept.remote()[0]
    for failing, action in [(kept, os.abort), (kept.with_options(timeout_secs=1), functools.partial(time.sleep, 60))]:
        with pytest.raises(JobFailed):
            failing.remote(action)
        assert kept.remote()[0] not in (first, after[0])


def test_a_child_that_dies_between_two_calls_is_replaced(kept):
    first, _ = kept.remote(signal.setitimer, signal.ITIMER_REAL, 1)
    time.sleep(1.5)
    assert kept.remote()[0] != first


def test_the_files_of_one_call_are_in_no_other_result(kept, tmp_path):
    def write(path):
        Path(path).write_text("text")

    first, _ = kept.remote()
    call = kept.submit(write, "outputs/model")
    assert (call.job.result().extract("result") / "model").read_text() == "text"
    call = kept.submit()
    assert call.result()[0] != first and not (call.job.result().extract("next") / "model").exists()
    for name in "ab":
        kept.with_options(writes=["out"]).remote(write, f"out/{name}")
        assert os.listdir("out") == [name]
        os.remove(f"out/{name}")


def test_the_executor_keeps_its_process_unless_its_jobs_cannot_share_one(ciro, function, in_process):
    options = {"packages": [], **({"image": PYTHON_IMAGE} if PYTHON_IMAGE else {})}
    for more, processes in [({}, 1), ({"keep_warm": 0}, 3)]:
        with ciro.executor(1, **options, **more) as pool:
            assert len({pool.submit(in_process).result() for _ in range(3)}) == processes
    with pytest.raises(ValueError, match="keep_warm cannot be combined with check"):
        function(keep_warm=60, check=True)(in_process)
    with pytest.raises(TypeError, match="such as 60"):
        function(keep_warm=True)(in_process)


def test_a_repeated_call_uploads_only_what_has_changed(devnet, in_process):
    Path("set").mkdir()
    files = [Path("model"), Path("set/part")]
    for file in files:
        file.write_text("a")
    time.sleep(2.1)
    sent = bytearray()
    with Proxy(devnet.urls()[0], up=lambda data: sent.extend(data) or data) as proxy, Client(proxy.url) as ciro:
        options = {"type": f"python3_{sys.version_info.minor}", "shared": {"model": files[0], "set": Path("set")}}
        kept = ciro.function(keep_warm=60, **options)(in_process)
        read = functools.partial(kept.remote, lambda: Path("model").read_text() + Path("set/part").read_text())
        first = read()
        assert b" /files/" in sent
        sent.clear()
        assert read() == first and b" /files/" not in sent
        for file, expected in zip(files, ["ba", "bb"], strict=True):
            before = file.stat()
            file.write_text("b")
            os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
            assert read()[1] == expected


def test_the_program_in_the_reference_works_in_a_container_in_both_ways(ciro):
    if not IMAGE:
        pytest.skip("the step containers runs it")
    program = (ROOT / "docs/reference/warm.md").read_text().split("```sh\n")[1].split("```")[0]
    for secs, number in [(None, None), (60, 1), (60, 2)]:
        job = ciro.submit("container", b"a\nb", image=IMAGE, args=["sh", "-c", program], keep_warm_secs=secs)
        assert job.result(timeout=120).text == "3\n"
        assert list(job.logs(stream="stderr")) == ([f"job {job.id} is number {number}"] if number else [])


def test_a_job_waits_for_its_threads_and_gets_their_prints_and_files(kept, capsys):
    def report():
        print("late")
        Path("outputs/report").write_text("text")

    first, _ = kept.remote(lambda: setattr(sys, "pool", ThreadPoolExecutor()) or sys.pool.submit(abs, 1).result())
    assert kept.remote(lambda: threading.Timer(0.3, print, ["timer"]).start())[0] == first, "an idle pool may stay"
    assert capsys.readouterr().out == "timer\n"
    call = kept.submit(lambda: threading.Thread(target=lambda: time.sleep(0.3) or report()).start())
    assert call.result()[0] != first and capsys.readouterr().out == "late\n"
    assert (call.job.result().extract("result") / "report").read_text() == "text"


def test_a_helper_process_stays_and_prints_into_no_later_log(kept, capsys):
    first, _ = kept.remote(os.system, "(until [ -e .go ]; do sleep 0.1; done; echo of the helper; touch .done) &")
    assert kept.remote(os.system, "touch .go; until [ -e .done ]; do sleep 0.1; done; echo own")[0] == first
    assert capsys.readouterr().out == "own\n"


@pytest.mark.parametrize("line", ["import sys; sys.stdout.close()", "import os; os.close(1)"])
def test_a_call_that_closes_its_output_harms_no_later_one(kept, capsys, line):
    kept.remote(exec, line)
    kept.remote(print, "text")
    assert capsys.readouterr().out == "text\n"


def test_temporary_files_of_earlier_calls_fail_no_call(function, in_process):
    if not PYTHON_IMAGE:
        pytest.skip("the step containers runs it")

    def leave_file():
        with tempfile.NamedTemporaryFile(delete=False) as file:
            file.writelines([bytes(1 << 20)] * 50)

    kept = function(keep_warm=60, resources={"ram_mb": 200}, retry={"max_attempts": 1})(in_process)
    assert len({kept.remote(leave_file)[0] for _ in range(8)}) > 1


@pytest.mark.skipif(bool(PYTHON_IMAGE), reason="a container cannot change its shared files")
@pytest.mark.parametrize("name", ["m.txt", "set/m.txt"])
def test_a_change_to_a_shared_file_reaches_no_other_client(devnet, name):
    def use(text):
        if text:
            os.chmod(name, 0o644)
            Path(name).write_text(text)
        return Path(name).read_text()

    Path("set").mkdir()
    Path(name).write_text("original")
    shared = {(top := Path(name).parts[0]): Path(top)}
    tokens = [devnet.administer("token", "create", "--name", it + top, "--can", "submit") for it in ("ana", "ben")]
    with Client(devnet.urls(), token=tokens[0]) as ana, Client(devnet.urls(), token=tokens[1]) as ben:
        of_ben = ben.function(shared=shared, keep_warm=60)(use)
        for keep_warm in (60, 0):
            assert of_ben.remote("") == "original"
            assert ana.function(shared=shared, keep_warm=keep_warm)(use).remote("of ana") == "of ana"
            assert of_ben.remote("") == "original"
