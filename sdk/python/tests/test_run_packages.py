"""The packages of a run: which are chosen, how those without a wheel arrive, and what the cache notices."""

import io
import json
import os
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from test_projects import install_here, sent, server, write  # noqa: F401

from ciro import CiroError
from ciro._functions.packages import indexes
from ciro._runs.packages import for_run


@pytest.fixture(autouse=True)
def only_the_client_is_installed(server, monkeypatch):  # noqa: F811
    monkeypatch.setattr(sys, "path", [path for path in sys.path if "site-packages" not in path])
    release("ciro-client", files={"ciro_stand_in.py": ""}, needs=["tqdm"], is_listed=False)
    release("tqdm")


def release(name, version="1", files=None, needs=(), entry_points="", is_here=True, is_listed=True, **metadata):
    """A wheel, which the index has and the client has installed."""
    stem = f"{name.replace('-', '_')}-{version}"
    info = f"{stem}.dist-info"
    required = "".join(f"Requires-Dist: {it}\n" for it in needs)
    contents = {
        **(files or {f"{name}.py": f"VERSION = {version!r}"}),
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{required}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": entry_points,
    }
    path = Path("www/public" if is_listed else "unlisted", name, f"{stem}-py3-none-any.whl")
    path.parent.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(path, "w") as file:
        for inner, text in contents.items():
            file.writestr(inner, text)
        file.writestr(f"{info}/RECORD", "".join(f"{inner},,\n" for inner in contents))
    if is_here:
        install_here(path)
        write({f"site/{info}/{key.replace('origin', 'direct_url.json')}": text for key, text in metadata.items()})
    return path


def source_of(wheel):
    """The files of a project whose build gives this wheel, and needs no other package."""
    backend = f"""
import pathlib
def build_wheel(directory, *_, **__):
    pathlib.Path(directory, {wheel.name!r}).write_bytes({wheel.read_bytes()!r})
    return {wheel.name!r}
"""
    settings = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    return {"backend.py": backend, "pyproject.toml": settings}


def without_wheel(name, version="1", **options):
    """The index has only the source."""
    files = source_of(release(name, version, is_listed=False, **options))
    Path("www/public", name).mkdir(parents=True, exist_ok=True)
    with tarfile.open(f"www/public/{name}/{name}-{version}.tar.gz", "w:gz") as tar:
        for inner, text in files.items():
            member = tarfile.TarInfo(f"{name}-{version}/{inner}")
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))


def project(files):
    write({f"project/{name}": text for name, text in files.items()})


def prepare(command="python train.py", cwd=".", requirements=(), has_image=False, needs_gpu=False):
    root = Path("project").absolute()
    sources = [path for path in root.rglob("*") if path.is_file()]
    named = [root / name for name in requirements]
    options = {"has_image": has_image, "platform": "x86_64", "needs_gpu": needs_gpu}
    return for_run(root, root / cwd, command.split(), sources, named, **options)


def releases(packages):
    names = []
    for path, item in packages.files:
        with tarfile.open(path) as tar:
            names += [it.removesuffix(".dist-info") for it in tar.getnames() if it.endswith(".dist-info")]
        assert item["name"].startswith(".ciro-site")
    assert len(names) == packages.count
    return " ".join(sorted(names))


def output_with(packages, *command):
    """Runs a command that has only these packages, and the project's paths."""
    top = Path(f"worker-{packages.files[0][1]['sha256']}").absolute()
    for path, item in packages.files:
        with tarfile.open(path) as tar:
            tar.extraction_filter = lambda member, _: member
            tar.extractall(top / item["name"])
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", top / "venv"], check=True)
    (site,) = top.glob("venv/lib/*/site-packages")
    paths = "".join(f"{Path('project', it).absolute()}\n" for it in packages.paths)
    (site / "run.pth").write_text(f"{paths}import site; site.addsitedir({str(top / '.ciro-site')!r})\n")
    env = {"PATH": f"{top}/venv/bin:{top}/.ciro-site/bin"}
    return subprocess.check_output(command, cwd="project", env=env, text=True).strip()


def test_a_file_is_completed_by_what_the_command_reaches():
    for name in ["alpha", "beta", "gamma", "corner", "layers", "tracker"]:
        release(name)
    release("alpha", "2", is_here=False)
    release("space-one", files={"space/one/__init__.py": ""})
    release("space-two", files={"space/two/__init__.py": ""})
    release("launcher", files={"launcher.py": "main = print"}, entry_points="[console_scripts]\nlaunch = launcher:main")
    project(
        {
            "requirements.txt": "corner",
            "a/pyproject.toml": "[tool.ruff]\nline-length = 100",
            "a/requirements.txt": "alpha==2",
            "a/all.sh": "# python ../b/other.py\ncd $HERE && launch --quiet $HERE/train.py",
            "a/train.py": '"""\nimport corner\n"""\nimport os, alpha, layers, tracker\nfrom net import (\n  small,\n)',
            "a/layers.py": "from space import one",
            "a/tracker/old.py": "",
            "a/net/__init__.py": "def late():\n    from .parts import beta",
            "a/net/parts.py": "import beta",
            "a/net/small.py": "try: import gamma, absent\nexcept ImportError: pass",
            "a/unused.py": "import corner",
            "b/other.py": "import corner",
        }
    )
    packages = prepare("bash all.sh", cwd="a")
    assert releases(packages) == "alpha-2 beta-1 gamma-1 launcher-1 space_one-1 tracker-1"
    assert packages.origin == "requirements.txt, and beta, gamma, launcher, space-one and 1 more that the code uses"
    assert packages.paths == [] and not packages.is_compiled
    assert output_with(packages, "launch") == ""


def test_modules_that_are_loaded_by_name_keep_their_packages():
    for name in ["alpha", "beta", "gamma", "arrow", "linter", "corner"]:
        release(name)
    release("frames", needs=['arrow; extra == "parquet"', 'linter; extra == "dev"', 'tqdm; extra == "bars"'])
    release("colors", files={"frames_plugins/colors/__init__.py": ""})
    project(
        {
            "setup.py": "import linter",
            "train.py": "import frames",
            "configs/model.yaml": "_target_: nets.big.Net\noptimizer: {_target_: beta.Adam}\nlock: uv.lock",
            "nets/big.py": "import alpha",
            "nets/other.py": "import gamma",
            "tests/test_all.py": "import corner",
        }
    )
    packages = prepare()
    assert releases(packages) == "alpha-1 arrow-1 beta-1 colors-1 frames-1"
    assert packages.origin == "the versions that are installed here, because setup.py is not read"
    project({"train.py": "import importlib, sys\nimportlib.import_module(sys.argv[1])"})
    assert releases(prepare()) == "alpha-1 beta-1 gamma-1"


def test_nothing_is_sent_for_the_standard_library_or_an_image_without_a_file():
    release("alpha")
    project({"train.py": "import json", "other.py": "import alpha"})
    assert prepare().files == prepare("python other.py", has_image=True).files == []
    assert releases(prepare("python -m other")) == releases(prepare("python -m alpha")) == "alpha-1"
    project({"requirements.txt": "tqdm"})
    assert releases(prepare("python other.py", has_image=True)) == "alpha-1 tqdm-1"


def test_a_file_that_this_machine_does_not_follow_gives_way_unless_it_is_named(caplog):
    release("alpha", "1", is_here=False)
    release("alpha", "2", INSTALLER="conda", origin='{"url": "file:///feedstock/work", "dir_info": {}}')
    release("alpha", "3", is_here=False)
    project({"train.py": "import alpha", "requirements.txt": "alpha==1"})
    packages = prepare()
    assert (
        releases(packages) == "alpha-2" and "requirements.txt pins alpha 1, and this machine has 2" in packages.origin
    )
    assert releases(prepare(requirements=["requirements.txt"])) == "alpha-1"

    project({"requirements.txt": "alpha\ngone==0.1"})
    for _ in range(2):
        caplog.clear()
        packages = prepare()
        assert "requirements.txt cannot be installed" in packages.origin and "gone" in caplog.text
    assert releases(packages) == "alpha-2"
    with pytest.raises(CiroError, match=r"(?s)gone.*--image IMAGE --no-packages"):
        prepare(requirements=["requirements.txt"])
    with pytest.raises(CiroError, match=r"(?s)no packages can be read.*-r FILE"):
        prepare(requirements=["other.txt"])
    project({"train.py": "import alpha, gone"})
    with pytest.raises(CiroError, match="gone"):
        prepare()


def test_a_dependency_without_a_wheel_is_built_and_costs_no_old_release(caplog):
    release("hydra", "0.11", is_here=False)
    release("hydra", "1.3", needs=["grammar==4.*"], is_here=False)
    without_wheel("grammar", "4.9", needs=["alpha"], is_here=False)
    release("alpha", is_here=False)
    project({"train.py": "import hydra, grammar; print(hydra.VERSION, grammar.VERSION)", "requirements.txt": "hydra"})
    assert output_with(prepare(), "python", "train.py") == "1.3 4.9"
    assert sent("project/requirements.txt")[1] == ["alpha-1", "grammar-4.9", "hydra-1.3"]
    assert "building grammar==4.9 here" in caplog.text


def test_a_compiled_package_without_a_wheel_is_refused_or_told(caplog):
    without_wheel("fast", "2", files={"fast.so": "\x7fELF"})
    project({"train.py": "import fast"})
    with pytest.raises(CiroError, match=r"(?s)fast\.so.*pip wheel.*--image IMAGE --no-packages"):
        prepare()
    project({"train.py": "try:\n    import fast\nexcept ImportError:\n    pass"})
    assert prepare().files == [] and "workers do not get fast" in caplog.text

    release("trainer", "1", is_here=False)
    release("trainer", "2", needs=["fast"], is_here=False)
    project({"train.py": "", "requirements.txt": "trainer"})
    assert releases(prepare()) == "trainer-1" and "so workers get trainer 1 (not 2)" in caplog.text


def test_an_index_that_fails_replaces_no_file(server, monkeypatch):  # noqa: F811
    release("alpha")
    project({"train.py": "import alpha", "requirements.txt": "alpha"})
    with monkeypatch.context() as patched, pytest.raises(CiroError, match="try again"):
        patched.setenv("UV_HTTP_RETRIES", "0")
        patched.setattr(server.RequestHandlerClass.func, "do_GET", lambda handler: handler.send_error(503))
        prepare()
    assert prepare().origin == "requirements.txt"


def test_a_package_from_git_is_built(tmp_path):
    release("alpha", is_here=False)
    files = source_of(release("forked", needs=["alpha"], is_here=False, is_listed=False))
    write({f"repository/{name}": text for name, text in files.items()})
    for step in ["init -q", "add .", "-c user.name=a -c user.email=a@example.com commit -qm first"]:
        subprocess.run(["git", *step.split()], cwd="repository", check=True)
    project({"train.py": "", "requirements.txt": f"-e git+{tmp_path.as_uri()}/repository"})
    assert releases(prepare(requirements=["requirements.txt"])) == "alpha-1 forked-1"


def test_what_is_installed_from_elsewhere_is_copied_and_no_index_is_asked(server, tmp_path, caplog):  # noqa: F811
    release("alpha")
    without_wheel("plain")
    release("private", is_listed=False)
    release("forked", "9", is_here=False)
    release("forked", needs=["alpha"], is_listed=False, origin='{"url": "https://example.com/f", "vcs_info": {}}')
    origin = json.dumps({"url": (tmp_path / "tools").as_uri(), "dir_info": {"editable": True}})
    write({"tools/src/tools/__init__.py": "VERSION = 'old'", "tools/src/tools/.env": "KEY=hunter2"})
    release("tools", files={"tools.pth": f"{tmp_path}/tools/src"}, is_listed=False, origin=origin)
    train = "import plain, private, forked, tools; print(forked.VERSION, tools.VERSION)"
    project({"train.py": train, "requirements.txt": "forked"})
    assert releases(prepare()) == "alpha-1 forked-1 plain-1 private-1 tools-1"
    write({"tools/src/tools/__init__.py": "VERSION = 'newer'"})
    packages = prepare()
    assert output_with(packages, "python", "train.py") == "1 newer" and "building" not in caplog.text
    assert not any(text in packages.files[0][0].read_bytes() for text in [b"hunter2", bytes(tmp_path)])
    assert not [path for path in server.asked if "forked" in path or "tools" in path]


def test_the_project_has_its_paths_its_version_and_its_programs(tmp_path):
    release("alpha")
    release("corner")
    origin = json.dumps({"url": (tmp_path / "project").as_uri(), "dir_info": {"editable": True}})
    files = {"mine.pth": f"{tmp_path}/project/lib"}
    release("mine", "3", files, entry_points="[console_scripts]\nmytool = mine.cli:main", origin=origin)
    cli = "import importlib.metadata, alpha\ndef main(): print(importlib.metadata.version('mine'))"
    project({"setup.py": "", "requirements.txt": "-e .", "lib/mine/cli.py": cli, "other.py": "import corner"})
    project({"lib/mine/__init__.py": ""})
    packages = prepare("mytool train")
    assert packages.paths == [".", "lib"] and releases(packages) == "alpha-1 mine-3"
    assert output_with(packages, "mytool") == "3"


def test_an_edit_starts_no_uv_but_an_import_and_an_installation_are_noticed(monkeypatch):
    release("alpha")
    release("beta")
    newer = release("beta", "2", is_here=False)
    project({"train.py": "import alpha, json  # beta"})
    os.utime("project/train.py", (1, 1))
    first = prepare()
    project({"train.py": "import alpha, math  # beta"})
    os.utime("project/train.py", (1, 1))
    with monkeypatch.context() as patched:
        patched.delattr(indexes.Uv, "run")
        assert prepare() == first
    project({"train.py": "import alpha, beta  # math"})
    os.utime("project/train.py", (1, 1))
    assert releases(prepare()) == "alpha-1 beta-1"
    Path("site/beta-1.dist-info").rename("removed")
    install_here(newer)
    assert releases(prepare()) == "alpha-1 beta-2"


def test_torch_stays_the_same_upload_when_another_package_is_added():
    files = {
        "torch/__init__.py": "def run(): print('ran')",
        "torch/version.py": "__version__ = '2.9.0'",
        "torch/c.so": "",
    }
    release("torch", "2.9.0", files, needs=["alpha"], entry_points="[console_scripts]\ntorchrun = torch:run")
    release("alpha")
    release("tensorboard")
    release("datasets")
    project({"train.py": "import torch", "requirements.txt": "torch"})
    first = prepare()
    project({"train.py": "from torch.utils import datasets, tensorboard"})
    second = prepare()
    assert releases(second) == "alpha-1 tensorboard-1 torch-2.9.0" and first.files[1] == second.files[1]
    assert second.is_compiled and second.torch == {"version": "2.9.0", "cuda": ""}
    assert output_with(second, "torchrun") == "ran"
    with pytest.raises(CiroError, match=r"(?s)the run reserves a GPU.*-r FILE"):
        prepare(needs_gpu=True)
