"""Functions from real projects: their packages, indexes, modules and data."""

import functools
import hashlib
import http.server
import io
import os
import subprocess
import sys
import tarfile
import threading
import zipfile
from pathlib import Path

import pytest
from conftest import PYTHON_IMAGE, ROOT, running, until

from ciro import CiroError, Client, JobFailed, Url
from ciro._functions import bundle
from ciro._packages import installed, packed


def wheel(directory, name, version, source="", needs=(), entry_points=""):
    Path(directory).mkdir(parents=True, exist_ok=True)
    path, info = Path(directory, f"{name}-{version}-py3-none-any.whl"), f"{name}-{version}.dist-info"
    with zipfile.ZipFile(path, "w") as file:
        file.writestr(f"{name}.py", source or f"VERSION = {version!r}")
        required = "".join(f"Requires-Dist: {it}\n" for it in needs)
        file.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{required}")
        file.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        file.writestr(f"{info}/entry_points.txt", entry_points)
        file.writestr(f"{info}/RECORD", "")
    return path


def publish(index, name, *versions, **options):
    return [wheel(f"www/{index}/{name}", name, version, **options) for version in versions]


def sent(*wanted):
    """All bytes that workers would get, and the versions among them."""
    (archive,) = [path for path, _ in bundle.prepare(wanted, "x86_64").files]
    with packed.opened(archive) as file, tarfile.open(fileobj=file) as tar:
        names = [name.removesuffix(".dist-info") for name in tar.getnames() if name.endswith(".dist-info")]
        file.seek(0)
        return file.read(), names


@pytest.fixture
def server(tmp_path, monkeypatch):
    """Serves `www`. pip's only index is `www/public`, and the client's packages are in `site`."""
    asked = []

    class Handler(http.server.SimpleHTTPRequestHandler):
        def log_message(self, *_):
            asked.append(self.path)

    Path("www").mkdir()
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Handler, directory="www")) as server:
        server.url, server.asked = f"http://127.0.0.1:{server.server_port}", asked
        for name in [name for name in os.environ if name.startswith(("PIP_", "UV_"))]:
            monkeypatch.delenv(name)
        Path("pip.conf").write_text(f"[global]\nindex-url = {server.url}/public\n")
        Path("site").mkdir()
        monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        monkeypatch.syspath_prepend(tmp_path / "site")
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def install_here(path):
    with zipfile.ZipFile(path) as file:
        file.extractall("site")


def test_pins_come_first_and_then_the_versions_of_the_client(server, caplog):
    install_here(publish("public", "base", "1", "2", "3")[1])
    publish("public", "app", "1", needs=["base"])
    assert sent("app")[1] == ["app-1", "base-2"]
    Path("base.txt").write_text("base==1 \\\n  # for the old format\n", "utf-16")
    Path("requirements.txt").write_text("# Ours\r\n\r\n-r base.txt\r\n-e .\r\n", "utf-8-sig")
    Path("pyproject.toml").write_text('[project]\nname = "mine"\nversion = "1"\ndependencies = ["app", "ciro-client"]')
    assert sent("requirements.txt")[1] == sent("-r requirements.txt")[1] == ["app-1", "base-1"]
    assert "base 1 (here 2)" in caplog.text and sent("pyproject.toml")[1] == sent(".")[1] == ["app-1", "base-2"]
    for missing in ["other.txt", "uv.lock", "Pipfile"]:
        with pytest.raises(CiroError, match="no packages can be read"):
            sent(missing)
    for encoding in ["cp1252", "utf-16-le"]:
        Path("base.txt").write_text("base==1 # für alte Daten\n", encoding)
        with pytest.raises(CiroError, match=r"base\.txt is not UTF-8"):
            sent("requirements.txt")
    assert {path.split("/")[2] for path in server.asked} == {"app", "base"}


def test_a_lock_file_and_hashes_hold(server):
    (first,) = publish("public", "base", "1")
    project = '[project]\nname = "mine"\nversion = "1"\nrequires-python = ">=3.10"\ndependencies = ["base"]\n'
    Path("pyproject.toml").write_text(f'{project}[[tool.uv.index]]\nurl = "{server.url}/public"\ndefault = true')
    subprocess.run([sys.executable, "-m", "uv", "lock", "--quiet", "--no-cache"], check=True)
    install_here(publish("public", "base", "2")[0])
    assert sent(Path("uv.lock"))[1] == ["base-1"]
    Path("right.txt").write_text(f"base==1 --hash=sha256:{hashlib.sha256(first.read_bytes()).hexdigest()}")
    Path("wrong.txt").write_text(f"base==1 --hash=sha256:{'0' * 64}")
    assert sent("right.txt")[1] == ["base-1"]
    with pytest.raises(CiroError, match="Hash mismatch"):
        sent("wrong.txt")


@pytest.mark.parametrize("key", ["index-url", "extra-index-url"])
def test_a_private_index_wins_and_its_credentials_stay_here(server, caplog, key):
    publish("public", "metrics", "9")
    publish("private", "metrics", "1")
    assert sent("metrics")[1] == ["metrics-9"]
    with open("pip.conf", "a") as file:
        file.write(f"[install]\n{key} = {server.url.replace('//', '//me:hunter2@')}/private\n")
    archive, names = sent("metrics")
    with pytest.raises(CiroError) as raised:
        sent("metrics==5", f"{server.url.replace('//', '//me:hunter2@')}/gone-1-py3-none-any.whl")
    assert names == ["metrics-1"] and b"hunter2" not in archive and "hunter2" not in caplog.text + str(raised.value)


def test_a_step_back_after_a_failed_build_is_told_and_the_variant_of_torch_stays(server, caplog):
    publish("public", "rouge", "1")
    with tarfile.open("www/public/rouge/rouge-2.tar.gz", "w:gz") as tar:
        Path("setup.py").write_text("raise SystemExit('no compiler')")
        tar.add("setup.py", "rouge-2/setup.py")
    assert sent("rouge")[1] == ["rouge-1"] and "not the newest, 2" in caplog.text
    install_here(publish("public", "torch", "2+cpu", "2+cu128", "2", "3")[0])
    publish("public", "trainer", "1", needs=["torch"])
    assert sent("torch")[1] == ["torch-2+cpu"] and sent("trainer")[1] == ["torch-2+cpu", "trainer-1"]


def test_a_large_download_is_announced(server, caplog):
    publish("public", "large", "1", source="#" * (2 << 20))
    sent("large")
    assert "downloading large" in caplog.text


def test_a_rebuilt_wheel_runs_with_its_programs(function, server):
    @function(packages=["dist/tool-1-py3-none-any.whl"])
    def run():
        return subprocess.check_output(["tool"], text=True)

    for number in "12":
        wheel("dist", "tool", "1", f"def main(): print({number})", entry_points="[console_scripts]\ntool = tool:main")
        assert run.remote() == f"{number}\n"
    assert os.getcwd().encode() not in sent("dist/tool-1-py3-none-any.whl")[0]


def write(sources):
    for name, source in sources.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(source.replace("OPTIONS", f"image={PYTHON_IMAGE!r}," if PYTHON_IMAGE else ""))


@pytest.mark.usefixtures("function")
def test_modules_that_import_ciro_and_a_generated_file_are_sent(python, tmp_path):
    write(
        {
            ".git/HEAD": "",
            ".gitignore": "_version.py\nkeys.py\nlocal.py\n",
            ".ciroignore": "./churn/local.py\n",
            "churn-2.dist-info/METADATA": "Name: churn\nVersion: 2\n",
            "churn-2.dist-info/direct_url.json": f'{{"url": "{tmp_path.as_uri()}", "dir_info": {{"editable": true}}}}',
            "churn/__init__.py": "from .tasks import run\nfrom ._version import NAME",
            "churn/_version.py": "import importlib.metadata\nNAME = importlib.metadata.version('churn')",
            "churn/keys.py": "",
            "churn/local.py": "",
            "churn/config.py": """
import dataclasses
from ciro import Client, RemoteError
ciro = Client()
@dataclasses.dataclass
class Report:
    files: list
def optional():
    from . import local
""",
            "churn/tasks.py": """
import importlib, os, pathlib
from .config import Report, ciro
@ciro.function(OPTIONS files={".": pathlib.Path("work")})
def run():
    import churn
    files = sorted(set(os.listdir(churn.__path__[0])) - {"__pycache__"})
    return churn.NAME, importlib.import_module("models.small").SIZE, Report(files)
""",
            "work/models/small.py": "SIZE = 3",
        }
    )
    printed = python("-c", "import churn; print(churn.run.remote())", stderr=subprocess.STDOUT)
    assert "('2', 3, Report(files=['__init__.py', '_version.py', 'config.py', 'tasks.py']))" in printed
    assert "_version.py is sent although git ignores it" in printed


@pytest.mark.long
@pytest.mark.usefixtures("function")
def test_cached_loaders_methods_and_process_pools_work(python):
    write(
        {
            "script.py": """
import concurrent.futures, functools, multiprocessing, ciro
client, loads = ciro.Client(), []
@functools.cache
def load():
    loads.append(1)
    return len(loads)
@functools.lru_cache(9)
def fibonacci(n): return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)
def start():
    global factor
    factor = 10
def main(x): return x * factor
class Model:
    @functools.cached_property
    def weight(self): return load()
    @client.function(OPTIONS)
    def predict(self, method):
        with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context(method), start) as pool:
            return self.weight, load(), fibonacci(60) % 100, *pool.map(main, [1, 2])
print(*Model().predict.map(["fork", "spawn", "forkserver"], batch=3))
"""
        }
    )
    assert python("script.py") == " ".join(["(1, 1, 20, 10, 20)"] * 3) + "\n"


def test_a_submodule_that_only_inner_code_names_is_imported(python):
    write(
        {
            "script.py": """
import ciro, xml.dom.minidom
@ciro.Client().function(OPTIONS)
def tag(text): return (lambda: xml.dom.minidom.parseString(text).firstChild.tagName)()
print(tag.remote("<a/>"))
"""
        }
    )
    assert python("script.py") == "a\n"


@pytest.mark.long
def test_workers_that_allow_it_download_a_file_once_for_each_url(server, tmp_path, monkeypatch, ciro):
    Path("www/a").write_bytes(b"data")
    Path("www/b").write_bytes(b"else")
    with tarfile.open("www/set.tar", "w") as tar:
        tar.addfile(tarfile.TarInfo("empty"), io.BytesIO())

    def url(name, like=None, **options):
        content = Path("www", like or name).read_bytes()
        return Url(f"{server.url}/{name}", hashlib.sha256(content).hexdigest(), len(content), **options)

    refused = ciro.function(shared={"data": url("a")})(abs).submit(1)
    until(lambda: "http" in str(refused.job.explain().get("workers")))
    refused.cancel()
    monkeypatch.setenv("CIRO_WORKER__INPUTS__SCHEMES", "http")
    monkeypatch.setenv("CIRO_WORKER__INPUTS__ALLOW_PRIVATE", "true")
    with running(tmp_path / "net", 1, "--workers", 1) as devnet, Client(devnet.urls()) as client:
        options = {"shared": {"set": url("set.tar", unpack=True)}, "retry": {"max_attempts": 1}}
        read = client.function(**options)(lambda _: Path("data").read_text() + os.listdir("set")[0])
        assert list(read.with_options(files={"data": url("a")}).map(range(4))) == ["dataempty"] * 4
        assert sorted(server.asked) == ["/a", "/set.tar"]
        with pytest.raises(JobFailed, match="input_mismatch"):
            read.with_options(files={"data": url("b", like="a")}).remote(0)


@pytest.mark.long
@pytest.mark.usefixtures("function")
def test_the_example_project_gives_the_local_result(devnet):
    command = [ROOT / "examples/project/run.sh", "project", *filter(None, [PYTHON_IMAGE])]
    printed = subprocess.check_output(command, env={**os.environ, "CIRO_NODE": devnet.urls()[0], "PYTHONPATH": ""})
    assert printed.count(b"equal to the local result") == 2


def requirements(*lines):
    Path("requirements.txt").write_text("\n".join(lines))
    return Path("requirements.txt")


def test_lines_that_pip_installs_are_installed(server, monkeypatch, caplog):
    publish("public", "alpha", "2.0", "3.0rc1")
    wheel("www/public/ruamel-yaml", "ruamel_yaml", "1")
    monkeypatch.setenv("VERSION", "2.0")
    assert sent(requirements("ruamel.yaml", "alpha==${VERSION}"))[1] == ["alpha-2.0", "ruamel_yaml-1"]
    assert sent(requirements("--pre", "alpha"))[1] == ["alpha-3.0rc1"]
    assert sent(requirements(f"alpha==2.0 --index-url {server.url}/nothing"))[1] == ["alpha-2.0"]
    assert "requirements.txt, line 1: --index-url is ignored" in caplog.text


def test_an_error_names_the_users_file_and_line_or_a_fix_that_works(server, monkeypatch):
    publish("public", "alpha", "2.0")
    publish("vendor", "alpha", "1.0")
    for line in ["alpha==${UNSET}", "alpha === = 2"]:
        with pytest.raises(CiroError, match=r"requirements\.txt, line 4"):
            sent(requirements("# first", "alpha \\", " >=1", line))
    mixed = requirements(f"--extra-index-url {server.url}/vendor", "alpha>=2")
    with pytest.raises(CiroError, match="UV_INDEX_STRATEGY=unsafe-best-match"):
        sent(mixed)
    monkeypatch.setenv("UV_INDEX_STRATEGY", "unsafe-best-match")
    assert sent(mixed)[1] == ["alpha-2.0"]

    Path("setup.py").touch()
    with pytest.raises(CiroError, match=r"setup\.py.* is not read"):
        sent(".")
    for text in ['[tool.poetry.dependencies]\nalpha = "*"', '[project]\nname = "p"\ndynamic = ["dependencies"]']:
        Path("pyproject.toml").write_text(text)
        with pytest.raises(CiroError, match="poetry export"):
            sent(".")


@pytest.mark.long
def test_extras_conflicts_and_workspaces_of_uv_are_sent(server):
    def project(directory, text):
        Path(directory).mkdir(exist_ok=True)
        Path(directory, "pyproject.toml").write_text(text)

    def lock(directory):
        command = [sys.executable, "-m", "uv", "lock", "--quiet", "--default-index", f"{server.url}/public"]
        subprocess.run(command, cwd=directory, check=True)
        return Path(directory, "uv.lock")

    publish("public", "alpha", "1.0", "2.0")
    publish("public", "beta", "1.0")
    head = '[project]\nname = "p"\nversion = "1"\ndependencies = ["beta"]\n'
    extras = '[project.optional-dependencies]\ncpu = ["alpha==1.0"]\ngpu = ["alpha==2.0"]\n'
    project("one", head + extras + '[tool.uv]\nconflicts = [[{extra = "cpu"}, {extra = "gpu"}]]')
    assert sent(requirements("-e ./one[gpu]"))[1] == ["alpha-2.0", "beta-1.0"]
    assert sent(lock("one"))[1] == ["beta-1.0"]
    assert sent("one/uv.lock[cpu]")[1] == ["alpha-1.0", "beta-1.0"]

    project("all", '[tool.uv.workspace]\nmembers = ["member"]')
    project("all/member", head)
    assert sent(lock("all"))[1] == ["beta-1.0"]


def test_a_package_is_found_by_its_files_if_it_does_not_name_its_modules(tmp_path, monkeypatch):
    for name, files in {
        "Plain_One": ["plain/__init__.py", "shared/one.py", "notes/todo.txt"],
        "compiled": ["fast.cpython-310-x86_64-linux-gnu.so", "shared/two.py"],
    }.items():
        info = tmp_path / f"{name}-1.0.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(f"Name: {name}\nVersion: 1.0\n")
        (info / "RECORD").write_text("".join(f"{file},,\n" for file in files))
        for file in files:
            (tmp_path / file).parent.mkdir(exist_ok=True)
            (tmp_path / file).touch()
    monkeypatch.syspath_prepend(tmp_path)
    assert installed.providers(["plain.part", "fast", "shared", "notes"]) == {"plain": "plain-one", "fast": "compiled"}
