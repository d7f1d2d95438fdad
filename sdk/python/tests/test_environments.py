"""A PC installs a run's packages, and keeps them whole. The laptop sends only what the PC cannot get."""

import os
import shutil
import subprocess
import sys
import threading
import time
import zipfile
from pathlib import Path

import pytest
from conftest import until
from lab_proxy import INDEX, lab_proxy
from run_user import write
from sandbox_lab import NOBODY, Pc, sandbox_lab
from small_lab import Disk
from test_run_packages import release, source_of, without_wheel

long = pytest.mark.long
needs_conda = pytest.mark.skipif(not shutil.which("micromamba"), reason="the laptop needs micromamba")
EXTENSION = {
    "fast.c": """
        #include <Python.h>
        static PyObject *number(PyObject *self, PyObject *none) { return PyLong_FromLong(41); }
        static PyMethodDef methods[] = {{"number", number, METH_NOARGS}, {NULL}};
        static PyModuleDef module = {PyModuleDef_HEAD_INIT, "_fast", NULL, -1, methods};
        PyMODINIT_FUNC PyInit__fast(void) { return PyModule_Create(&module); }
        """,
    "fast/__init__.py": "from ._fast import number",
    "setup.py": """
        import alpha
        from setuptools import Extension, setup
        setup(name="fast", version=alpha.VERSION, packages=["fast"], ext_modules=[Extension("fast._fast", ["fast.c"])])
        """,
}


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    directory = tmp_path_factory.mktemp("lab")
    with sandbox_lab(directory) as lab, lab_proxy(directory / "www") as lab.proxy:
        lab.first = lab.pc("first", http_proxy=lab.proxy.for_pcs, https_proxy=lab.proxy.for_pcs)
        yield lab


@pytest.fixture
def user(lab, monkeypatch):
    """`release` publishes on this user's index."""
    monkeypatch.chdir(lab.directory)
    shutil.rmtree("www", ignore_errors=True)
    lab.proxy.fetched.clear()
    lab.proxy.before_download = lambda: True
    user = lab.user(f"user-{time.monotonic_ns()}")
    user.env = {name: it for name, it in user.env.items() if not name.lower().endswith("_proxy")}
    user.env |= {"UV_DEFAULT_INDEX": f"{INDEX}/public", "http_proxy": lab.proxy.for_laptops, "no_proxy": "127.0.0.1"}
    return user


def publish(name, version="1", **options):
    return release(name, version, is_here=False, **options)


def git(directory, *steps):
    for step in steps:
        subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *step.split()], cwd=directory)


def at_home(user, *command):
    subprocess.run(command, cwd=user.project, env=user.env, check=True)


def entries_on(pc, kind):
    return [it for it in pc.data.glob(f"**/ciro-worker/installed/{kind}-*") if it.is_dir()]


def test_the_pc_fetches_each_package_once_and_no_run_changes_another_ones(lab, user):
    tool = {"files": {"tool.py": "import alpha\ndef main(): print(alpha.VERSION)", "tool-1.data/data/share/a": ""}}
    publish("tool", **tool, needs=["alpha"], entry_points="[console_scripts]\ntool = tool:main")
    publish("alpha")
    without_wheel("plain", is_here=False)
    publish("beta")
    user.write(
        {
            "requirements.txt": "tool\nplain",
            "helper.py": "",
            "python/.env": "A=1",
            "train.py": "import helper, plain, alpha",
        }
    )
    first = user.run(
        "sh",
        "-c",
        "tool && python train.py && cd $VIRTUAL_ENV/share && cp a b && cd - >&2 && python -m venv --without-pip .venv2",
    )
    assert (
        first.stdout == "1\n"
        and "The worker installs 3 packages" in first.stderr
        and "go from here" not in first.stderr
    )
    assert user.fetched() == {} and "environments, and were not saved: .venv2" in first.stderr

    change = 'file=$(python -c "import alpha; print(alpha.__file__)"); ! echo >>$file && chmod +w $file'
    assert "installing" not in user.run("sh", "-c", f"{change} && cp $file ~/.cache/alpha").stderr
    user.write({"requirements.txt": "tool\nplain\nbeta"})
    before = len(lab.proxy.fetched)
    user.run(
        "sh", "-c", f"python -c 'import beta' && {change.replace('! echo >>$file && ', '')} && echo VERSION=9 >$file"
    )
    assert lab.proxy.fetched[before:] == ["beta-1-py3-none-any.whl"]

    user.write({"requirements.txt": "tool"})
    after = user.run("python", "-c", "import tool; tool.main()")
    assert after.stdout == "1\n" and "a run has changed installed packages" in after.stderr


def test_what_the_pc_cannot_get_is_sent_without_its_password_and_at_the_locked_commit(lab, user):
    Path("www/private/secret").mkdir(parents=True)
    shutil.move(publish("secret", is_listed=False), "www/private/secret")
    publish("alpha")
    beside = user.project.parent
    write(beside / "lib", source_of(publish("lib", is_listed=False, needs=["alpha"])))
    write(beside / "metric", source_of(publish("metric", is_listed=False)))
    git(beside / "metric", "init -q -b main", "add .", "commit -qm first")
    project = f"""
        [project]
        name = "nets"
        version = "1"
        requires-python = ">=3.10"
        dependencies = ["lib", "metric"]
        optional-dependencies = {{ more = ["secret"] }}
        [tool.uv.sources]
        lib = {{ path = "../lib" }}
        metric = {{ git = "{(beside / "metric").as_uri()}", branch = "main" }}
        """
    train = "import alpha, lib, metric, secret; print(alpha.VERSION, lib.VERSION, metric.VERSION, secret.VERSION)"
    user.write({"pyproject.toml": project, "train.py": train})
    user.env["UV_INDEX"] = INDEX.replace("//", "//me:hunter2@") + "/private"
    user.env["UV_INDEX_STRATEGY"] = "unsafe-first-match"
    at_home(user, "uv", "lock", "--quiet")
    write(beside / "metric", source_of(publish("metric", files={"metric.py": "VERSION = 100"}, is_listed=False)))
    git(beside / "metric", "commit -qam second")
    done = user.run("uv", "run", "--extra", "more", "train.py")
    assert done.stdout == "1 1 1 1\n" and lab.proxy.fetched == ["alpha-1-py3-none-any.whl"]
    assert subprocess.run(["grep", "-rl", "hunter2", lab.first.data, lab.devnet.directory]).returncode == 1


def test_offers_tell_the_driver_and_the_gpu(user):
    offers = [offer for kind in user.get("/job-types")["job_types"] for offer in kind["offers"]]
    assert {(it["compute_capability"], it["cuda_version"]) for it in offers} == {("8.9", "13.0")}


@long
def test_a_failed_a_cancelled_and_four_simultaneous_installations_leave_nothing_broken(lab, user):
    def shown(*arguments):
        done = user("logs", *arguments)
        return done.stdout + done.stderr

    publish("alpha")
    user.write({"requirements.txt": "alpha", "train.py": "import alpha; print(alpha.VERSION)"})
    entries = entries_on(lab.first, "lock")
    lab.proxy.before_download = lambda: False
    failed = user.run("python", "train.py", code=125)
    assert "404" in failed.stderr and "--send-packages" in failed.stderr
    assert user.run("--send-packages", "python", "train.py").stdout == "1\n"

    lab.proxy.before_download = (gate := threading.Event()).wait
    lab.proxy.fetched.clear()
    user.run("-d", "python", "train.py")
    until(lambda: lab.proxy.fetched)
    user("cancel", user.name)
    until(lambda: entries_on(lab.first, "lock") == entries)

    names = [user.run("-d", "python", "train.py").stdout.strip() for _ in range(4)]
    until(lambda: sum("waiting for another run" in shown(name) for name in names) == 3)
    gate.set()
    assert all("1" in shown("-f", name).splitlines() for name in names)
    assert len(entries_on(lab.first, "lock")) == len(entries) + 1


@long
@pytest.mark.parametrize("place", [".", "ext"])
def test_the_pc_builds_the_projects_compiled_package_again_only_after_a_change(user, place):
    publish("alpha", "3")
    user.write({f"{place}/{name}": text for name, text in EXTENSION.items()})
    train = "import fast, importlib.metadata as about; print(fast.number(), about.version('fast'))"
    user.write({"requirements.txt": f"alpha\n-e ./{place}", "train.py": train})
    assert user.run("python", "train.py").stdout == "41 3\n" and user.fetched() == {}
    user.write({"train.py": f"{train}  # edited"})
    second = user.run("python", "train.py")
    assert second.stdout == "41 3\n" and "installing" not in second.stderr and user.fetched() == {}
    user.write({f"{place}/fast.c": EXTENSION["fast.c"].replace("41", "42")})
    assert user.run("python", "train.py").stdout == "42 3\n"
    assert "has compiled code" in user.run("--send-packages", "python", "train.py", code=125).stderr


def test_a_script_finds_the_projects_environment_and_its_pythonpath(user):
    publish("alpha")
    at_home(user, sys.executable, "-m", "venv", "--without-pip", ".venv")
    at_home(user, "uv", "pip", "install", "--quiet", "--python", ".venv", "alpha")
    script = "set -e\n. .venv/bin/activate\npython train.py\n.venv/bin/python train.py\nuv run train.py"
    user.write({"go.sh": script, "train.py": "import alpha, net; print(alpha.VERSION)", "lib/net.py": ""})
    user.write({"pyproject.toml": "[project]\nname = 'nets'\nversion = '1'\ndependencies = ['alpha']"})
    paths = f"{user.env['PYTHONPATH']}:{user.project}/lib"
    done = user.run("sh", "go.sh", VIRTUAL_ENV=str(user.project / ".venv"), PYTHONPATH=paths)
    assert done.stdout == "1\n1\n1\n" and user.fetched() == {} and "warning" not in done.stderr


def activated(user, prefix, *packages):
    options = ["--quiet", "--yes", "--no-rc", "--channel=conda-forge", "--prefix", prefix]
    subprocess.run(["micromamba", "create", *options, *packages], check=True)
    user.env |= {"CONDA_PREFIX": str(prefix), "PATH": f"{prefix}/bin:{user.env['PATH']}"}


@long
@needs_conda
def test_an_active_conda_environment_is_repeated_and_a_bare_one_gives_its_python(user):
    publish("alpha", needs=["six"])
    activated(user, prefix := user.home / "env", "python=3.9", "pip")
    user.write({"train.py": "import sys; print(sys.version_info[1])"})
    bare = user.run("--memory", "2g", "python", "train.py")
    assert bare.stdout == "9\n" and "The worker installs Python 3.9" in bare.stderr

    subprocess.run(["micromamba", "install", "-qy", "-c", "conda-forge", "-p", prefix, "six=1.16", "jq"], check=True)
    at_home(user, "uv", "pip", "install", "--quiet", "--python", prefix, "alpha")
    user.write({"train.py": "import alpha, six; print(alpha.VERSION, six.__version__)"})
    done = user.run(
        "--memory",
        "2g",
        "sh",
        "-c",
        "python -s train.py && case $(command -v jq) in $CONDA_PREFIX/*) ;; *) false; esac",
    )
    assert done.stdout == "1 1.16.0\n" and "micromamba, and 1 package" in done.stderr


@long
def test_the_file_of_conda_makes_the_environment_with_its_part_for_pip(user):
    file = """
        name: nets
        channels: [conda-forge]
        dependencies:
          - python=3.11
          - pip
          - pip: [-r requirements.txt, -e .]
        variables: {MODE: fast}
        """
    package = {
        "setup.py": "import setuptools; setuptools.setup(name='net', package_dir={'': 'code'})",
        "code/net.py": "",
    }
    train = "import net, os, six, sys; print(sys.version_info[1], six.__version__, os.environ['MODE'])"
    user.write({"environment.yml": file, "requirements.txt": "six==1.16.0", "train.py": train, **package})
    for is_first in (True, False):
        done = user.run("--memory", "2g", "python", "train.py")
        assert done.stdout == "11 1.16.0 fast\n" and ("installing" in done.stderr) == is_first and user.fetched() == {}
    user.write({"requirements.txt": "six==1.17.0"})
    assert user.run("--memory", "2g", "python", "train.py").stdout == "11 1.17.0 fast\n"


@long
def test_pixi_runs_its_tasks_if_the_project_lists_linux(user):
    manifest = """
        [workspace]
        channels = ["conda-forge"]
        platforms = ["PLATFORM"]
        [dependencies]
        jq = "*"
        [feature.py.dependencies]
        python = "3.11.*"
        [feature.py.tasks]
        train = { cmd = "python train.py", inputs = ["train.py"] }
        [environments]
        py = ["py"]
        """
    user.write(
        {"pixi.toml": manifest.replace("PLATFORM", "osx-arm64"), "train.py": "import sys; print(sys.version[:4])"}
    )
    assert "pixi workspace platform add linux-64" in user.run("pixi", "run", "train", code=125).stderr
    user.write({"pixi.toml": manifest.replace("PLATFORM", "linux-64")})
    user.write({"pixi.lock": ""})
    assert "--include pixi.lock" in user.run("--exclude", "pixi.lock", "jq", code=125).stderr
    (user.project / "pixi.lock").unlink()
    assert "is for pixi" in user.run("--send-packages", "jq", code=125).stderr
    for is_first in (True, False):
        done = user.run("--memory", "2g", "pixi", "run", "train")
        assert done.stdout == "3.11\n" and ("installing" in done.stderr) == is_first and user.fetched() == {}
    user.write({"go.sh": "command -v jq && pixi run -e py python train.py"})
    assert "/envs/default/bin/jq\n3.11\n" in user.run("--memory", "2g", "sh", "go.sh").stdout
    computed = user.run("--memory", "2g", "sh", "-c", "name=py; pixi run -e $name python train.py", code=None)
    assert computed.returncode and not computed.stdout


@long
def test_a_disk_that_fills_during_an_installation_is_named_and_the_next_run_works(lab, user):
    publish("alpha")
    with zipfile.ZipFile(publish("huge"), "a", zipfile.ZIP_DEFLATED) as wheel:
        wheel.writestr("huge.bin", bytes(300 << 20))
    (offered := lab.root / "small-only").mkdir()
    (offered / "mark").touch()
    pc = Pc(lab, "small", [offered], http_proxy=lab.proxy.for_pcs, https_proxy=lab.proxy.for_pcs)
    with Disk(pc.data, 256):
        os.chown(pc.data, NOBODY, NOBODY)
        pc.start()
        try:
            until(lambda: str(offered) in str(user.get("/job-types")))
            user.write({"requirements.txt": "alpha\nhuge"})
            command = ["--needs", str(offered), "python", "-c", "import alpha; print(alpha.VERSION)"]
            assert "disk is full" in user.run(*command, code=125).stderr and not entries_on(pc, "lock")
            user.write({"requirements.txt": "alpha"})
            assert user.run(*command).stdout == "1\n"
        finally:
            pc.stop()
