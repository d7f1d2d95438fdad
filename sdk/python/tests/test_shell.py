"""`ciro-sh` acts as a local shell would, and a worker cannot write what the line has not named."""

import json
import os
import shutil
import signal
import subprocess
import tarfile
from pathlib import Path

import pytest
from conftest import IMAGE, ROOT, running, until

TOOLS = os.environ.get("CIRO_TEST_SHELL_TOOLS")
FILES = {"a b.txt": "3\n1\n2\n", "it's.txt": "q\n", "-n": "dash\n", "数据/é.txt": "other\n", "run.sh": "echo script\n"}


def write(directory, files):
    for name, text in files.items():
        Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
        Path(directory, name).write_text(text)


def state(directory):
    """The bytes of each file, and whether it is executable."""
    paths = [path for path in Path(directory).rglob("*") if ".snakemake" not in path.parts]
    return {str(it.relative_to(directory)): it.is_file() and (it.read_bytes(), os.access(it, os.X_OK)) for it in paths}


def environment(devnet, options=""):
    path = f"{os.environ['CIRO_BIN_DIR']}:{os.environ['PATH']}"
    settings = {"CIRO_NODE": ",".join(devnet.urls()), "CIRO_SH": options, "XDG_CACHE_HOME": f"{os.getcwd()}-cache"}
    return {**os.environ, "PATH": path, **settings}


def run(env, *command, cwd="."):
    return subprocess.run(command, env=env, cwd=cwd, capture_output=True, text=True, timeout=300)


@pytest.fixture(params=["command", "container"] if IMAGE else ["command"])
def env(request, devnet):
    return environment(devnet, f"--image {IMAGE}" if request.param == "container" else "")


@pytest.mark.parametrize(
    "line",
    [
        "sort 'a b.txt' >sorted; cat \"it's.txt\" ./-n 数据/*.txt; printf 'no line break\\0'",
        "mkdir -p out/deep empty && sort <'a b.txt' >>\"it's.txt\" && dd if=run.sh of=out/deep/copy 2>/dev/null",
        "sh run.sh >数据/new && chmod +x 数据/new && sed 's/../x/' run.sh",
        "echo before; echo problem >&2; exit 3",
    ],
)
def test_a_line_has_the_effects_that_it_has_here(env, line):
    write("local", FILES)
    write("remote", FILES)
    local, remote = run(env, "sh", "-c", line, cwd="local"), run(env, "ciro-sh", "-c", line, cwd="remote")
    assert (remote.returncode, remote.stdout, remote.stderr) == (local.returncode, local.stdout, local.stderr)
    assert state("remote") == state("local")


@pytest.mark.parametrize("options", ["--redundancy 2", "--check"])
def test_honest_workers_agree_on_the_result_of_a_line(devnet, options):
    write(".", FILES)
    done = run(environment(devnet, options), "ciro-sh", "-c", "sort 'a b.txt' >sorted; cat 数据/*.txt")
    assert (done.returncode, done.stdout, Path("sorted").read_text()) == (0, "other\n", "1\n2\n3\n"), done.stderr


def test_links_modes_and_the_order_of_times_survive_the_tools_of_the_worker(env):
    write(".", {"d/old": "1", "d/new": "2", "moved": "3"})
    for name, nanoseconds in [("d/old", 5_100_000_000), ("d/new", 5_200_000_000)]:
        os.utime(name, ns=(nanoseconds, nanoseconds))
    Path("link").symlink_to("d/old")
    line = "[ d/new -nt link ] && cp -p d/old copy && chmod 600 d/new && ln -s link more && mv moved d"
    done = run(env, "ciro-sh", "--trusted", "-c", line)
    assert done.returncode == 0, done.stderr
    assert (os.stat("copy").st_mtime_ns, os.stat("d/new").st_mode & 0o777) == (5_100_000_000, 0o600)
    assert (os.readlink("more"), Path("d/moved").read_text(), Path("moved").exists()) == ("link", "3", False)


def test_a_file_that_is_written_with_equal_bytes_is_new_for_make(env):
    write(".", {"stamp": ""})
    os.utime("stamp", (1, 1))
    assert run(env, "ciro-sh", "-ec", "touch stamp").returncode == 0
    assert os.stat("stamp").st_mtime > 1


@pytest.mark.parametrize(
    ("line", "words", "option"),
    [
        ("sed -i s/script/other/ run.sh", "replaced only by a trusted worker", "--trusted"),
        ("cp -p ./-n run.sh", "replaced only by a trusted worker", "--out=run.sh"),
        ("chmod +x run.sh", "replaced only by a trusted worker", "--trusted"),
        ("name=un; echo x >${name}named", "is not named", "--drop-others"),
        ("echo x >new; rm run.sh", "was deleted", None),
        ("ln -s run.sh link", "is a link", None),
        ("cat ../elsewhere", "use relative paths", None),
        ("echo x >.env", "is private", None),
    ],
)
def test_a_change_that_is_refused_names_its_fix_and_nothing_is_written(devnet, line, words, option):
    write("here", FILES)
    before, refused = state("here"), run(environment(devnet), "ciro-sh", "-c", line, cwd="here")
    assert (refused.returncode, state("here")) == (125, before) and words in refused.stderr, refused.stderr
    if option:
        assert run(environment(devnet, option), "ciro-sh", "-c", line, cwd="here").returncode == 0
        assert (state("here") == before) == (option == "--drop-others")


def test_private_files_stay_here_and_a_named_file_goes_although_git_ignores_it(devnet):
    write("here", {".env": "secret", ".git/config": "", ".gitignore": "*.o", "a.o": "", "b.o": "", "c": ""})
    listed = run(environment(devnet), "ciro-sh", "--in", ".", "-c", ": .env a.o; ls -A", cwd="here")
    assert listed.stdout.split() == [".gitignore", "a.o", "c"] and ".env" in listed.stderr


def active(cli):
    return [job for job in json.loads(cli("--json", "job", "list").stdout)["jobs"] if job["type"] == "ciro_sh"]


def test_a_signal_cancels_the_job_and_a_file_that_has_changed_here_stays(devnet, cli, tmp_path):
    env = environment(devnet)
    for number in [signal.SIGINT, signal.SIGTERM]:
        with subprocess.Popen(["ciro-sh", "-c", "echo on >&2; sleep 600"], env=env, stderr=subprocess.PIPE) as line:
            assert line.stderr.readline() == b"on\n", "standard error is live"
            line.send_signal(number)
        assert (line.returncode, active(cli)) == (128 + number, [])

    write("here", {"all": "first\n"})
    waits = f"echo on >&2; until [ -e {tmp_path}/go ]; do sleep 0.1; done; echo remote >>all"
    with subprocess.Popen(["ciro-sh", "-c", waits], env=env, cwd="here", stderr=subprocess.PIPE) as line:
        line.stderr.readline()
        write(".", {"here/all": "first\nlocal\n", "go": ""})
        assert b"has changed here" in line.stderr.read()
    assert (line.returncode, Path("here/all").read_text()) == (125, "first\nlocal\n")


@pytest.fixture(scope="module")
def cheat(tmp_path_factory):
    """A worker that answers every line with the archive at the path that is yielded too."""
    directory = tmp_path_factory.mktemp("cheat")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(
            "CIRO_WORKER__JOBS__CHEAT__COMMAND", json.dumps(["sh", "-c", f"cat {directory}/answer", "{files}"])
        )
        with running(directory / "devnet", 1, "--workers", 1) as devnet:
            yield devnet, directory / "answer"


def forge(path, entries):
    """A result as a worker packs it. A text that begins with -> is a link, and None a directory."""
    entries = {"status": "0", "tree": None, "tree/sub": None, "tree/new": "x"} | entries
    places = {"tree/Makefile": "", "tree/sub/file": "", ".ended": ""} | entries
    kinds = {name: "41ed" if text is None else "81a4" for name, text in places.items() if name != "status"}
    after = "".join(f"{kind} 1 0 0:0 1|./{name}\n" for name, kind in kinds.items())
    entries = {name if name == "status" else f"files/{name}": text for name, text in entries.items()}
    entries |= {"after": after, "stdout": ""}
    with tarfile.open(path, "w", format=tarfile.GNU_FORMAT) as archive:
        for name, text in entries.items():
            entry, source = tarfile.TarInfo(name), path.with_name("content")
            source.write_text(text or "")
            if text is None:
                entry.type = tarfile.DIRTYPE
            elif text.startswith("->"):
                entry.type, entry.linkname = tarfile.SYMTYPE, text[2:]
            else:
                entry.size = len(text)
            with source.open("rb") as content:
                archive.addfile(entry, content)


@pytest.mark.parametrize(
    ("entries", "options"),
    [
        ({"tree/GNUmakefile": "x"}, ""),
        ({"tree/Makefile": "x"}, ""),
        ({"tree/sub/other": "x"}, ""),
        ({"tree/../../../outside": "x"}, "--out ."),
        ({"tree/link": "->/etc/passwd"}, "--out ."),
        ({"tree/.git": None, "tree/.git/hooks": None, "tree/.git/hooks/pre-commit": "x"}, "--trusted --out ."),
        ({"tree/door": None, "tree/door/outside": "x"}, "--trusted --out ."),
        ({"status": "nonsense"}, ""),
        ({}, ""),
    ],
)
def test_a_forged_result_writes_nothing(cheat, entries, options):
    (devnet, answer), files = cheat, {"here/Makefile": "all:", "here/sub/file": "", "here/.git/hooks/sample": ""}
    write(".", files)
    Path("here/door").symlink_to("..")
    before = sorted(os.listdir()), state("here")
    forge(answer, entries)
    done = run(environment(devnet, f"--type cheat {options}"), "ciro-sh", "-c", "make -f Makefile -C . new", cwd="here")
    if entries:
        assert (done.returncode, (sorted(os.listdir()), state("here"))) == (125, before), done.stderr
    else:
        assert (done.returncode, Path("here/new").read_text()) == (0, "x"), "an honest result in this form is taken"


def with_a_killed_worker(devnet, cli, env, *command):
    with subprocess.Popen(command, env=env, cwd="remote", stdout=subprocess.DEVNULL) as tool:
        devnet.kill_and_start(until(lambda: next((job["worker_id"] for job in active(cli) if job["worker_id"]), None)))
    assert tool.returncode == 0


@pytest.mark.skipif(not TOOLS, reason="the step remote_shell runs it")
@pytest.mark.parametrize("tool", ["parallel", "make", "snakemake"])
def test_a_real_tool_makes_the_same_bytes_although_a_worker_is_killed(devnet, cli, tool):
    for directory in ["local", "remote"]:
        shutil.copytree(ROOT / "examples/shell", directory)
    env = environment(devnet) | {"SOURCE_DATE_EPOCH": "0"}
    env["PATH"] += f":{TOOLS}"
    Path("bin").mkdir()
    Path("bin/ciro-sh").symlink_to(shutil.which("sh"))
    local = run(env | {"PATH": f"{Path('bin').absolute()}:{env['PATH']}"}, "./run.sh", tool, cwd="local")
    assert local.returncode == 0, local.stderr
    with_a_killed_worker(devnet, cli, env, "./run.sh", tool)
    assert state("remote") | {"jobs.log": None} == state("local") | {"jobs.log": None}

    times = {path: path.stat().st_mtime_ns for path in Path("remote/out").rglob("*")}
    assert times and run(env, "./run.sh", tool, cwd="remote").returncode == 0
    assert times == {path: path.stat().st_mtime_ns for path in times}, "a second run does nothing"
    if tool == "make":
        write("remote", {"src/count.h": Path("remote/src/count.h").read_text().replace('"words"', '"edited"')})
        assert "edited" in run(env, "./run.sh", tool, cwd="remote").stdout
