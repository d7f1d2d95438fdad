"""The ordinary day with `ciro run`, on workers that ask 1 for each millisecond of a CPU."""

import os
import re
import signal
import subprocess

import pytest
from conftest import PYTHON_IMAGE, running, until
from proxy import BreakEvery, Proxy
from run_user import SLOW_SAVER, TRAINER, Terminal, User, read, write

PRICE = {"CIRO_WORKER__PRICE__PER_CPU_HOUR": "3600000"}


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    options = ["--workers", 1, *["--containers"] * bool(PYTHON_IMAGE)]
    with running(tmp_path_factory.mktemp("run"), 1, *options, **PRICE) as devnet:
        yield devnet


@pytest.fixture(params=["container"] if PYTHON_IMAGE else ["command"])
def user(devnet, tmp_path):
    return User(devnet, tmp_path)


def test_what_the_command_has_written_comes_back_and_nothing_else(user):
    program = """
        import os, pathlib, sys, tempfile, helper
        print(sum(len(names) for _, _, names in os.walk("../data")), open("../data/a/1.csv").read(), sys.stdin.read())
        print(os.environ["RATE"], os.environ["MODE"], os.environ["KEY"][:3], file=sys.stderr)
        for name in ["../out/model", "../data/cache", "../../up", "~/notes", "~/.netrc", "~/.cache/big", "../old.pt"]:
            path = pathlib.Path(name).expanduser()
            path.parent.mkdir(exist_ok=True)
            path.write_text("new")
        pathlib.Path(tempfile.gettempdir(), "forgotten").write_text("new")
        os.symlink("/etc/hostname", "outward")
        assert not os.path.exists("../.env")
        try:
            open("../data/a/1.csv", "w")
        except OSError:
            print("read-only")
    """
    files = {".gitignore": "out\n", ".env": "", "data/a/1.csv": "1,2", "data/big": bytes(5 << 20), "out/x": ""}
    user.write(
        {**files, "old.pt": bytes(5 << 20), "same.pt": bytes(6 << 20), "src/train.py": program, "src/helper.py": ""}
    )
    subprocess.run(["git", "init", "-q"], cwd=user.project, check=True)
    user.devnet.administer("worker", "trust", user.get("/workers")["workers"][0]["id"])
    before = read(user.project)

    options = ["--trusted", "--env", "RATE=0.1", "--secret", "KEY"]
    done = user.run(*options, "MODE=fast", "python", "train.py", cwd=user.project / "src", KEY="abcdef")

    assert done.stdout == "2 1,2 \nread-only\n" and "\n0.1 fast abc\n" in done.stderr
    written = ["out/model", "data/cache", "ciro-parent/up", "ciro-home/notes", "old.pt", "ciro-tmp/forgotten"]
    assert user.fetched() == dict.fromkeys(written, "new") and read(user.project) == before
    assert sorted((user.directory() / "ciro-output.log").read_text()) == sorted(f"{done.stdout}0.1 fast abc\n")
    for text in ["left out: .env, out", "ciro-tmp/ has", "~/.netrc", "not saved: src/outward"]:
        assert text in done.stderr
    job = user.job()
    assert f"and cost {job['owed']}\n" in done.stderr and 0 < int(job["owed"]) < int(job["price"])
    assert job["run"] == {"project": "nets", "command": "RATE=0.1 MODE=fast python train.py"}


def test_an_error_gives_its_exit_code_and_its_files_and_the_next_run_continues_with_new_code(user):
    user.write({"train.py": "open('model', 'w').write('trained'); exit(3)", "model": "last week's"})
    assert "has failed with exit code 3" in user.run("python", "train.py", code=3).stderr
    assert user.fetched() == {"model": "trained"} and user.job()["attempt"] == 1

    first = user.name
    user.write({"train.py": "open('report', 'w').write(open('model').read())"})
    user.run("--from", first, "python", "train.py")
    assert user.fetched() == {"model": "trained", "report": "trained"}
    assert re.search(rf"{first} +nets +exit code 3 .* python train.py\n{user.name} +nets +completed", user("ps").stdout)

    user.write({"load.py": "print(open('report').read(), end=''); eval('__imp' + 'ort__(\"py\" \"test\")')"})
    assert (
        "pytest is installed here, but was not sent"
        in user.run("--from", user.name, "python", "load.py", code=1).stderr
    )
    assert user("logs").stdout == "trained"


@pytest.mark.long
def test_a_continued_run_finds_no_directory_of_earlier_data_and_is_refused_if_it_has_less(user):
    user.write({"data/cat/1": "a", "data/dog/1": "b" * 2000})
    user.run("sh", "-c", "ls data >classes")
    (user.project / "data/dog").rename(user.project / "data/puppy")
    done = user.run("--from", user.name, "ls", "data")
    assert done.stdout.split() == ["cat", "puppy"] and "more data" not in done.stderr
    line = ["--from", user.name, "--exclude", "data", "test", "!", "-e", "data"]
    assert "add --less-data" in user.run(*line, code=125).stderr
    user.run("--less-data", *line)


@pytest.mark.long
def test_a_sweep_is_cancelled_and_fetched_by_one_command_each(user):
    user.write({"train.py": ""})
    names = [user.run("--detach", "sleep", "600").stdout.strip() for _ in range(2)]
    assert "no run with the name nothing" in user("cancel", *names, "nothing", code=125).stderr
    assert user.job()["state"] != "cancelled"
    assert user("cancel", *names).stderr.count("was cancelled") == 2
    assert user("fetch", *names).stderr.count("was cancelled") == 2


@pytest.mark.long
def test_files_keep_the_order_of_their_times_and_an_edit_is_newer_than_an_earlier_run(user):
    user.write({"target": "AAAA", "source": "BBBB", "other": "CCCC"})
    for name, seconds in [("target", 1000), ("source", 2000), ("other", 2000)]:
        os.utime(user.project / name, (seconds, seconds))
    user.run("sh", "-c", "[ source -nt target ] && mv other source && echo made >target")
    assert user.fetched() == {"source": "CCCC", "target": "made\n"}
    user.write({"new.py": ""})
    assert "stay as the earlier run" in user.run("--from", user.name, "test", "new.py", "-nt", "target").stderr


@pytest.mark.long
def test_a_cancelled_sweep_and_a_crash_return_what_they_have_written(user):
    program = "log = open('log', 'w'); print('step', file=log, flush=True); print('on'); import time; time.sleep(600)"
    user.write({"log.py": program})
    with user.running("bash", "-c", "python log.py & wait") as run:
        until(lambda: "\non\n" in run.shown())
        run.send_signal(signal.SIGINT)
        assert run.wait() == 130
    assert user.fetched() == {"log": "step\n"} and "may be incomplete" in run.shown()

    user.write({"data/a": ""})
    said = user.run("sh", "-c", "echo best >model; mv data/a moved; kill -SEGV $$", code=139).stderr
    assert user.fetched() == {"model": "best\n"} and "may be incomplete" in said and "copies the bytes: moved" in said


@pytest.mark.long
def test_a_timeout_waits_for_a_sweep_that_logs_to_files_and_ends_a_loop_that_goes_on(user):
    user.write({"save.py": SLOW_SAVER})
    user.run("--timeout", "5s", "bash", "-c", "python save.py a >/dev/null 2>&1 & wait", code=124)
    assert user.fetched() == {"a": "whole"}
    said = user.run("--timeout", "5s", "bash", "-c", "for it in a b; do python save.py $it; done", code=124).stderr
    assert user.fetched() == {"a": "whole"} and "may not have saved: bash, python" in said


@pytest.mark.long
def test_binary_output_is_named_and_pip_is_there(user):
    done = user.run("sh", "-c", r"pip -V; printf '\0'")
    assert "has binary data" in done.stderr and (done.stdout.startswith("pip ") or PYTHON_IMAGE)


def test_a_terminal_is_asked_once_for_each_input_and_a_file_on_standard_input_is_sent(user, tmp_path):
    program = "import os, sys\nprint(os.listdir('images'), os.listdir('ckpt'), os.getenv('SEED'), sys.stdin.read())"
    user.write({".gitignore": "images\nckpt\n", "images/a": "", "ckpt/b": "", "t.py": program, "../in.txt": "lines"})
    user.env["SEED"] = "4711"
    with Terminal(user, "run", *user.new_run(), "python", "t.py") as terminal:
        until(lambda: "--env SEED" in terminal.shown)
        terminal.type("y\n", "--include ckpt")
        terminal.type("n\n", "--include images")
        terminal.type("y\n", "Keep the answers")
        terminal.type("y\n")
        assert terminal.wait() == 0 and "['a'] [] 4711" in terminal.shown
    (own,) = (tmp_path / "config").rglob("ciro.toml")
    assert own.read_text() == 'env = ["SEED"]\nwithout = ["ckpt"]\ninclude = ["images"]\n'

    with open(user.project / "../in.txt", "rb", buffering=0) as file:
        done = user.run("python", "t.py", stdin=file, SEED="8")
        assert done.stdout == "['a'] [] 8 lines\n" and done.stderr.startswith(f"ciro: settings: {own}\n")
        assert file.tell() == 0


def test_a_read_of_any_other_standard_input_fails_the_run_and_a_script_from_windows_works(user):
    user.write({"go.sh": b"touch results\r\n", "list": "a\nb\n"})
    with open(user.project / "list", "rb", buffering=0) as file:
        file.read(2)
        user.run("bash", "go.sh", stdin=file)
        assert user.fetched() == {"results": ""} and file.tell() == 2
    with subprocess.Popen(["echo", "a"], stdout=subprocess.PIPE) as pipe:
        done = user.run("sh", "-c", "while read line; do echo $line; done", stdin=pipe.stdout, code=125)
        assert "add <FILE" in done.stderr and pipe.stdout.read() == b"a\n"


def test_a_file_that_both_the_user_and_the_earlier_run_have_changed_is_refused(user):
    user.write({"config.json": "rate 1"})
    user.run("sh", "-c", "printf ' epoch 9' >>config.json")
    line = ["--from", user.name, "cat", "config.json"]
    user.write({"config.json": "rate 2"})
    done = user.run(*line, code=125)
    yours, earlier = (hint.split() for hint in re.findall("add: (.*)", done.stderr))
    assert done.stdout == "" and user.run(*yours, *line).stdout == "rate 2"
    assert user.run(*earlier, *line).stdout == "rate 1 epoch 9"


def test_ctrl_c_lets_the_program_save_and_fetches_that(user):
    user.write({"train.py": TRAINER})
    with user.running("python", "train.py") as run:
        until(lambda: "epoch 2" in run.shown())
        run.send_signal(signal.SIGINT)
        assert run.wait() == 130
    fetched = user.fetched()
    assert int(fetched["interrupted.txt"]) >= int(fetched["model.txt"]) >= 2
    assert "was cancelled" in run.shown() and "KeyboardInterrupt" in run.shown() and "warning" not in run.shown()


def test_a_timeout_returns_the_files(user):
    user.write({"train.py": TRAINER})
    said = user.run("--timeout", "3s", "python", "train.py", code=124).stderr
    assert "interrupted.txt" in user.fetched() and f"--from {user.name}" in said


def test_a_run_outlives_its_client_and_is_found_from_anywhere(user, tmp_path):
    user.write({"train.py": TRAINER})
    with user.running("--save-every", "1s", "python", "train.py"):
        user.until_saved()
    assert re.search(rf"{user.name} +nets +running +\S+ +\d+s +~\d+", user("ps").stdout)
    assert "it is still running" in user("fetch").stderr
    early = int(user.fetched()["model.txt"])

    assert "needs a name" in user("cancel", code=125).stderr
    assert "continues" in user.on_terminal("cancel", typed="\n")
    assert "was cancelled" in user.on_terminal("cancel", typed="y\n")
    user("fetch", user.name, cwd=tmp_path)
    assert int(user.fetched()["interrupted.txt"]) > early
    assert user("logs", user.name, cwd=tmp_path).stdout.startswith("from epoch 0\nepoch 1\n")

    (user.directory() / "model.txt").write_text("my notes")
    assert "were changed after the last fetch: model.txt" in user("fetch", code=125).stderr
    assert user.fetched()["model.txt"] == "my notes"


def test_a_terminal_gets_colours_and_progress_bars_and_no_other_escape(user):
    text = r"\x1b[31mred\x1b]52;c;bHM=\x07\x1b[2J\x1b[9A\x1b[6n\x9b2J\r50%\x1b[K"
    user.write({"show.py": f"import os; print(os.get_terminal_size().columns, '{text}', end='')"})
    shown = user.on_terminal("run", *user.new_run(), "python", "show.py")
    assert "\n91 \x1b[31mred2J\r50%\x1b[K\x1b[0m\nciro: " in shown


@pytest.mark.long
def test_a_second_run_sends_only_its_code_and_an_upload_survives_breaks(user):
    data = {f"data/{number}": os.urandom(100_000) for number in range(50)}
    user.write({**data, "data/large": os.urandom(5 << 20), "train.py": "print(1)"})
    sent = BreakEvery(3 << 20)
    with Proxy(user.devnet.urls()[0], up=sent) as proxy:
        user.run("python", "train.py", CIRO_NODE=proxy.url)
        first = sent.total
        user.write({"train.py": "print(2)"})
        assert user.run("python", "train.py", CIRO_NODE=proxy.url).stdout == "2\n"
    assert sent.breaks >= 3 and first < 20 << 20 and sent.total - first < 100_000


def test_data_from_elsewhere_gets_a_place_and_the_command_finds_it(user, tmp_path):
    write(tmp_path, {"disk/images/a": "far", "work/beside/b": "near"})
    line = ["cat", f"{tmp_path}/disk/images/a", "../beside/b"]
    assert f"add --data {tmp_path}/disk/images/a" in user.run(*line, code=125).stderr
    assert user.run("--data", f"{tmp_path}/disk/images", "--data", "../beside", *line).stdout == "farnear"


def test_the_default_timeout_is_what_the_price_limit_pays_for(user):
    said = user.run("--max-price", "720000", "true").stderr
    assert "for at most 57m (limited by --max-price of 720000)" in said and user.job()["timeout_secs"] == 57 * 60


@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        (["CUDA_VISIBLE_DEVICES=1", "true"], "use --gpus"),
        (["true", "--gpus", "1"], "--gpus COUNT before"),
        (["--gpus", "1", "true"], "The largest have"),
        (["--timeout", "2d", "true"], "allow --timeout 24h"),
        (["--timeout", "1h", "--max-price", "100", "true"], "Raise --max-price"),
        (["--secret", "HOME", "true"], "Add --trusted"),
        (["--from", "nothing", "true"], "`ciro ps` lists"),
        (["--into", ".", "true"], "new or empty"),
        (["python", "trian.py"], "no file trian.py"),
        (["--memory", "4", "true"], "such as 512m"),
    ],
)
def test_what_cannot_work_is_refused_before_any_upload(user, arguments, hint):
    user.write({"train.py": os.urandom(8).hex()})
    before = user.get("/files")["used_files"]
    assert hint in user.run(*arguments, code=125).stderr
    assert user.get("/files")["used_files"] == before


@pytest.mark.long
def test_a_model_above_the_limit_of_a_result_comes_back_whole(user):
    assert "lacks" not in user.run("sh", "-c", "head -c 40000000 /dev/urandom >model; sha256sum model >sum").stderr
    subprocess.run(["sha256sum", "--check", "sum"], cwd=user.directory(), check=True)
    user.run("--from", user.name, "sha256sum", "--check", "sum")


@pytest.mark.long
def test_a_run_continues_from_its_fetched_directory_when_the_cluster_has_lost_its_files(user):
    user.run("sh", "-c", "echo model >m; echo up >../u; exit 1", code=1)
    user.devnet.administer("file", "remove", user.job()["saved"]["sha256"])
    done = user.run("--from", user.name, "cat", "m", "../u")
    assert done.stdout == "model\nup\n" and "so this run gets those in" in done.stderr


@pytest.mark.long
def test_a_background_process_neither_holds_up_the_run_nor_goes_unnoticed(user):
    said = user.run("sh", "-c", "sleep 9999 >/dev/null 2>&1 & echo done >result").stderr
    assert "were idle after the command, and were ended: sleep" in said and user.fetched() == {"result": "done\n"}
