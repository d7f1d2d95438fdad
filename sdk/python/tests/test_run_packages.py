"""The packages of a run: which are chosen, how those without a wheel arrive, and what the cache notices."""

import contextlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from test_projects import install_here, publish, sent, server, write  # noqa: F401

from ciro import CiroError
from ciro._packages import cache, indexes, packed
from ciro._runs import command_line
from ciro._runs.packages import Project, builds, for_run, home, reach, torch_builds
from ciro._runs.packages.planning import Workers
from ciro._runs.packages.torch_builds import Gpu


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


def prepare(command="python train.py", cwd=".", requirements=(), needs_gpu=False, gpus=(), **workers):
    root = Path("project").absolute()
    sources = [path for path in root.rglob("*") if path.is_file()]
    named = [root / name for name in requirements]
    typed = command_line.parse(command.split())
    offered = [Gpu("any", "", "", 1)] if needs_gpu else list(gpus)
    project = Project(root, root / cwd, typed.words, sources, named, home.own(), typed.uv)
    return for_run(project, Workers("x86_64", offered, **workers))


@contextlib.contextmanager
def archive_at(path):
    with packed.opened(path) as file, tarfile.open(fileobj=file) as tar:
        yield tar


def releases(packages):
    names = []
    for path, item in packages.files:
        with archive_at(path) as tar:
            names += [it.removesuffix(".dist-info") for it in tar.getnames() if it.endswith(".dist-info")]
        assert item["name"].startswith(".ciro-site")
    assert len(names) == packages.count
    return " ".join(sorted(names))


def output_with(packages, *command):
    """Runs a command that has only these packages, and the project's paths."""
    top = Path(f"worker-{packages.files[0][1]['sha256']}").absolute()
    for path, item in packages.files:
        with archive_at(path) as tar:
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
    assert not prepare().files and not prepare("python other.py", has_image=True).files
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
    write({"tools/src/tools/index.txt": "https://me:hunter2Zq8fakePass@lab.test/simple"})
    release("tools", files={"tools.pth": f"{tmp_path}/tools/src"}, is_listed=False, origin=origin)
    train = "import plain, private, forked, tools; print(forked.VERSION, tools.VERSION)"
    project({"train.py": train, "requirements.txt": "forked"})
    assert releases(prepare()) == "alpha-1 forked-1 plain-1 private-1 tools-1"
    write({"tools/src/tools/__init__.py": "VERSION = 'newer'"})
    packages = prepare()
    assert output_with(packages, "python", "train.py") == "1 newer" and "building" not in caplog.text
    with packed.opened(packages.files[0][0]) as file:
        assert not re.search(b"hunter2|" + re.escape(bytes(tmp_path)), file.read())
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


def commit_in(directory, files):
    write({f"{directory}/{name}": text for name, text in files.items()})
    for step in ["init -qb main", "add .", "-c user.name=a -c user.email=a@example.com commit -qm next"]:
        subprocess.run(["git", *step.split()], cwd=directory, check=True, capture_output=True)
    return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=directory, text=True).strip()


def test_a_branch_that_has_moved_stays_at_the_installed_commit(tmp_path):
    url = f"{tmp_path.as_uri()}/repository"
    first = commit_in("repository", source_of(release("metric", is_here=False, is_listed=False)))
    commit_in("repository", source_of(release("metric", "2", is_here=False, is_listed=False)))
    origin = {"url": url, "vcs_info": {"vcs": "git", "commit_id": first, "requested_revision": "main"}}
    release("metric", is_listed=False, origin=json.dumps(origin))
    project({"train.py": "import metric", "requirements.txt": f"metric @ git+{url}@main"})
    assert releases(prepare()) == "metric-1"


def test_a_lock_gives_its_default_groups_and_the_extras_of_uv_run_also_to_a_member(server, monkeypatch):  # noqa: F811
    for name in ["alpha", "beta", "gamma", "delta"]:
        release(name, is_here=False)
    member = """
        [project]
        name = "member"
        version = "1"
        dependencies = ["alpha>=1", "sibling"]
        optional-dependencies = { viz = ["beta"] }
        [dependency-groups]
        dev = ["gamma"]
        [tool.uv.sources]
        sibling = { workspace = true }
        """
    project({"pyproject.toml": '[tool.uv.workspace]\nmembers = ["a", "b"]', "a/pyproject.toml": member})
    project({"b/pyproject.toml": '[project]\nname = "sibling"\nversion = "1"', "b/sibling.py": "", "a/train.py": ""})
    lock = [sys.executable, "-m", "uv", "lock", "--quiet"]
    monkeypatch.setenv("UV_DEFAULT_INDEX", f"{server.url}/public")
    subprocess.run(lock, cwd="project", check=True)
    release("alpha", "2", is_here=False)
    usual = prepare(cwd="a")
    assert releases(usual) == "alpha-1 gamma-1 member-1 sibling-1" and "b" in usual.paths
    chosen = prepare("uv run --frozen --extra viz --no-dev --with delta train.py", cwd="a")
    assert releases(chosen) == "alpha-1 beta-1 delta-1 member-1 sibling-1"
    assert "alpha-2" in releases(prepare("uv run --with alpha==2 train.py", cwd="a"))
    project({"a/alone.py": '# /// script\n# dependencies = ["delta"]\n# ///\n'})
    assert "delta-1" in releases(prepare("uv run alone.py", cwd="a"))
    project({"a/pyproject.toml": member.replace("alpha>=1", "alpha>=2")})
    with pytest.raises(CiroError, match="Run `uv lock`"):
        prepare("uv run --no-dev train.py", cwd="a")
    with pytest.raises(CiroError, match="--env-file"):
        prepare("uv run --env-file .env train.py")


@pytest.mark.parametrize(("index", "version"), [("whl/cu124", "2"), ("private", "1")])
def test_only_pytorchs_index_hides_no_later_release(server, index, version):  # noqa: F811
    publish(index, "helper", "1")
    release("helper", "2")
    project({"train.py": "", "requirements.txt": f"--extra-index-url {server.url}/{index}\nhelper"})
    assert releases(prepare()) == f"helper-{version}"


def test_pytorch_is_chosen_for_most_workers_and_a_pin_that_fits_none_is_refused(caplog):
    for version, runtime in [("2.16.0", "nvidia-cuda-runtime==13.2"), ("2.10.0", "nvidia-cuda-runtime-cu12==12.8")]:
        release("torch", version, needs=[runtime], is_here=False)
        release(*runtime.split("=="), is_here=False)
    old, new = Gpu("RTX 3090", "12.4", "8.6", 2), Gpu("RTX 5090", "13.0", "12.0", 1)
    project({"train.py": "", "requirements.txt": "torch"})
    assert prepare(gpus=[new]).torch == {"version": "2.16.0", "cuda": "13.2"}
    with pytest.MonkeyPatch.context() as patched:
        # The tests do not ask PyTorch's own index.
        patched.setattr(torch_builds, "_BUILDS", [it for it in torch_builds._BUILDS if not it.variant])
        assert prepare(gpus=[old, new]).torch == {"version": "2.10.0", "cuda": "12.8"}
        assert "because torch 2.16.0 for CUDA 13.2 fits 1 of the 3 workers" in caplog.text
        project({"requirements.txt": "torch==2.16.0"})
        assert prepare(gpus=[old, new]).torch["version"] == "2.16.0"
        caplog.clear()
        with pytest.raises(CiroError, match=r"(?s)driver for CUDA 12\.4.*Use torch==2\.10\.\* from PyPI"):
            prepare(gpus=[old])
    assert "installing" not in caplog.text


def test_versions_of_an_environment_share_their_bytes_and_the_oldest_go_above_the_limit(monkeypatch):
    def kept_bytes():
        return sum({it.st_ino: it.st_size for it in map(Path.stat, cache.directory().rglob("*"))}.values())

    def with_packages(text):
        project({"train.py": "", "requirements.txt": text})
        return prepare().files[0][0]

    for name in ("large", "other"):
        release(name, files={f"{name}/data.bin": name * 200_000}, is_here=False)
    release("small", is_here=False)
    first, second = with_packages("large"), with_packages("large\nsmall")
    assert first != second and 1_000_000 < kept_bytes() < 1_500_000
    monkeypatch.setattr(cache, "_BYTES_MAX", 1_500_000)
    for entry in cache.directory().iterdir():
        os.utime(entry, (1, 1))
    third = with_packages("other")
    assert (first.exists(), second.exists(), third.exists()) == (False, False, True) and kept_bytes() < 1_500_000
    assert with_packages("large").exists() and third.exists()


@pytest.mark.parametrize(
    "url",
    [
        "https://me:secret@files.pythonhosted.org/a-1-py3-none-any.whl",
        "https://203.0.113.9/a-1-py3-none-any.whl?signature=x",
        "https://203.0.113.9/Xy7kQ2mPz9LwR4tB/lab/a-1-py3-none-any.whl",
        "http://10.1.2.3/a-1-py3-none-any.whl",
        "http://nas/a-1-py3-none-any.whl",
        "file:///wheels/a-1-py3-none-any.whl",
    ],
)
def test_an_address_with_a_secret_or_without_a_public_host_is_private_even_if_it_answers(url, monkeypatch):
    monkeypatch.setattr(reach, "_is_open_file", lambda _: True)
    assert not reach.is_public({"name": "a", "wheels": [{"url": url}]})
    assert reach.is_public({"name": "a", "wheels": [{"url": "https://203.0.113.9/a/a-1-py3-none-any.whl"}]})


@pytest.mark.parametrize(
    ("edited", "is_made_again"),
    [("lib/g.h", True), ("ext/build_ffi.py", True), ("ext/fast/layers.py", False), ("train.py", False)],
)
def test_a_build_is_repeated_after_a_change_to_anything_that_it_may_read(edited, is_made_again):
    files = dict.fromkeys(["lib/g.h", "ext/build_ffi.py", "ext/fast/layers.py", "train.py"], "")
    project({**files, "ext/setup.py": "setup(cffi_modules=['build_ffi.py:ffi'])", "requirements.txt": "-e ./ext"})
    sources = [it.absolute() for it in Path("project").rglob("*") if it.is_file()]
    before = builds.stamp_of(Path("project/ext").absolute(), sources, is_editable=True)
    project({edited: "# edited"})
    assert (builds.stamp_of(Path("project/ext").absolute(), sources, is_editable=True) != before) == is_made_again


def test_a_file_of_conda_changes_with_a_nested_list_for_pip():
    project({"environment.yml": "dependencies: [{pip: [-r lists/train.txt]}]", "lists/train.txt": "-r base.txt"})
    recipes = []
    for pin in ("six==1.16.0", "six==1.17"):
        project({"lists/base.txt": pin})
        recipes.append(prepare(install=True).recipe)
    assert recipes[0] != recipes[1]


@pytest.mark.parametrize(
    ("text", "refusal"),
    [
        ("dependencies: [{pip: ['--extra-index-url https://bob:Zq8fakePass77xK2@lab.test/simple']}]", "password"),
        ("{channels: ['https://conda.anaconda.org/t/xy-123/lab'], dependencies: [jq]}", "password"),
        ("dependencies: [{pip: [-e ../site]}]", "outside the project"),
        ("dependencies: jq", "no list"),
        ("- jq", "no file of conda"),
    ],
)
def test_a_file_of_conda_that_would_leak_or_fail_on_the_worker_is_refused(text, refusal):
    project({"environment.yml": text})
    with pytest.raises(CiroError, match=refusal):
        prepare(install=True)


@pytest.mark.parametrize(("directory", "is_built"), [("lib", True), ("foo", False), ("src/foo", False)])
def test_the_worker_installs_a_package_whose_directory_has_another_name(directory, is_built):
    project({"setup.py": f"setup(package_dir={{'foo': '{directory}'}})", "requirements.txt": "-e .", "train.py": ""})
    assert bool(prepare(install=True).recipe) == is_built and not prepare().recipe
