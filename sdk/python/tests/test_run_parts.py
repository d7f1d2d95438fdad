"""The parts of `ciro run` that need no cluster."""

import asyncio
import io
import os
import random
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from run_user import read, write

from ciro import CiroError, _file_cache
from ciro._amounts import Currency
from ciro._functions.job_options import COMMAND
from ciro._runs import command_line, follow, gpu_variable, offers, parcel, placement, selection, utilization
from ciro._runs.directory import drafts_in, place, record_in
from ciro._runs.money import Funds
from ciro._runs.own_view import Lab, Needs
from ciro._runs.packages import home
from ciro._runs.run import Run
from ciro._runs.screen import Filter, plain
from ciro._runs.unpacking import Draft

SEED = int(os.environ.get("CIRO_TEST_SEED") or random.randrange(2**32))


@pytest.fixture
def draw():
    print("CIRO_TEST_SEED", SEED)
    return random.Random(SEED)


@pytest.fixture
def root(tmp_path, monkeypatch):
    root = tmp_path / "work/nets"
    root.mkdir(parents=True)
    monkeypatch.chdir(root)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return root


def selected(root, *words, data=(), exclude=(), is_private=True):
    given = [selection.data_of(option, root) for option in data]
    named = command_line.place(command_line.parse(["true", *words]), root, given, Lab()).named
    found = selection.select(root, named, given, exclude, is_private, Lab())
    names = [[selection.shown(it.name) for it in tree if it.is_file()] for tree in (found.code, *found.data.values())]
    return (
        sorted(names[0]),
        sorted(name for tree in names[1:] for name in tree),
        list(map(selection.shown, found.withheld)),
    )


@pytest.fixture
def repository(root):
    names = "train.py best.pt logs/keep.txt logs/old data/a.bin data/prepare.py data/.env ckpt/m env/pyvenv.cfg"
    write(root, {**dict.fromkeys(names.split(), ""), ".gitignore": "*.pt\n*.bin\nlogs\nckpt\n"})
    subprocess.run("git init -q && git add -f best.pt logs/keep.txt", shell=True, check=True)
    return root


CODE = [".gitignore", "best.pt", "data/prepare.py", "logs/keep.txt", "train.py"]


def test_tracked_files_go_and_ignored_data_goes_only_to_known_workers(repository):
    assert selected(repository) == (CODE, ["data/a.bin"], [])
    assert selected(repository, "--from=ckpt") == (sorted([*CODE, "ckpt/m"]), ["data/a.bin"], [])
    assert selected(repository, "ckpt", is_private=False) == (CODE, [], ["ckpt", "data"])
    assert selected(repository, data=["data", "ckpt"], is_private=False) == (CODE, ["ckpt/m", "data/a.bin"], [])


def test_ciroignore_and_private_names_win_over_every_wish(repository):
    write(repository, {".ciroignore": ".*ignore\nbest.pt\n/data/a.bin\n!logs/\n"})
    code = ["data/prepare.py", "logs/keep.txt", "logs/old", "train.py"]
    assert selected(repository, "best.pt", "data/.env", data=["data"], is_private=False) == (code, [], [])
    assert selected(repository, exclude=["logs", "*.py"])[0] == []


def test_a_link_to_data_is_followed_but_not_in_a_circle_and_not_to_strangers(root, tmp_path):
    write(tmp_path, {"disk/a": ""})
    (root / "data").symlink_to(tmp_path / "disk")
    (root / "scratch").symlink_to(tmp_path / "disk")
    (root / "self").symlink_to(root)
    (tmp_path / "disk/loop").symlink_to(tmp_path / "disk")
    assert selected(root) == ([], ["data/a"], [])
    assert selected(root, is_private=False) == ([], [], ["data"])


def test_secrets_stay_here_also_behind_a_link_or_in_the_global_ignore_file(repository, tmp_path):
    write(tmp_path, {"config/git/ignore": "kaggle.json", ".aws/credentials": "", "disk/weights": ""})
    write(repository, {"kaggle.json": ""})
    (repository / "keys").symlink_to(tmp_path / ".aws/credentials")
    (repository / "weights").symlink_to(tmp_path / "disk/weights")
    assert selected(repository)[0] == [*CODE, "weights"]
    assert selected(repository, is_private=False) == (CODE, [], ["data", "weights"])


@pytest.mark.parametrize("option", ["..", ".", "../../x=../other", "train.py=../other", "../home=../other", "missing"])
def test_data_cannot_take_a_place_that_is_not_free(root, option):
    write(root, {"train.py": "", "../other/a": ""})
    with pytest.raises(CiroError, match="--data"):
        selection.data_of(option, root)


def test_the_home_directory_is_no_project(root, monkeypatch):
    monkeypatch.setenv("HOME", str(root))
    with pytest.raises(CiroError, match="home directory"):
        selection.find_root()


def test_a_command_gets_paths_that_work_on_the_worker(root, capsys):
    write(root, {"a.py": ""})

    def placed(*words):
        return " ".join(command_line.place(command_line.parse(words), root, [], Lab()).words)

    assert placed("A=1", "uv", "run", "a.py", "x=1") == "python a.py x=1"
    assert (
        placed(sys.executable, f"{root}/a.py", f"--out={root}/new/") == f"{Path(sys.executable).name} a.py --out=new/"
    )
    assert placed("cat", "/dev/null", "../results", "https://a/b", "/") == "cat /dev/null ../results https://a/b /"
    assert not capsys.readouterr().err
    placed("cat", "/opt/new")
    assert "new does not come back" in capsys.readouterr().err
    refused = [
        ["a.py"],
        ["python a.py"],
        ["A=1"],
        ["cp", "../../x"],
        ["train", "--out", "/opt/new"],
        ["train", "log_dir=/opt/new"],
    ]
    for words in refused:
        with pytest.raises(CiroError):
            placed(*words)


def test_the_paths_of_the_lab_are_found_in_words_variables_and_links(root):
    lab = Lab(("/nas", "/nas/deep", "/data set"), has_own_views=True, shows_only_system=True)

    def needed(*words):
        return lab.needs_for(command_line.place(command_line.parse(words), root, [], lab).of_lab).directories

    assert needed("cat", "--in=/nas/deep/a", "/data set/b") == ["/data set", "/nas/deep"]
    assert needed("A=x:/nas", "true") == needed("sh", "-c", "wc </nas/a|sort") == ["/nas"]
    assert needed("sh", "-c", "ls /nasa a/nas https://nas/a /nas/../etc") == []
    with pytest.raises(CiroError, match="no worker offers /other/set"):
        needed("cat", "/other/set")
    (root / "data").symlink_to("/nas/set")
    (root / "skipped").symlink_to("/nas/set")
    assert selection.select(root, [], [], ["skipped"], True, lab).links == {"project/data": "/nas/set"}


def test_the_variable_of_gpus_may_name_only_those_of_a_run_with_its_own_view(root, capsys):
    def check(line, gpus, has_own_views=True):
        return gpu_variable.check(["sh", "-c", line], {}, [], gpus, has_own_views)

    assert check("CUDA_VISIBLE_DEVICES=1,0 x", 2) and check("CUDA_VISIBLE_DEVICES=$n x", 1) and not check("x", 1)
    assert check("CUDA_VISIBLE_DEVICES=0 3d-train", 1) and check("CUDA_VISIBLE_DEVICES= x", 0)
    for refused in [("CUDA_VISIBLE_DEVICES=1 x", 1), ("CUDA_VISIBLE_DEVICES=0 x", 1, False)]:
        with pytest.raises(CiroError, match="the command sets"):
            check(*refused)
    write(root, {"a.py": "os.environ['CUDA_VISIBLE_DEVICES'] = '0, 2'"})
    with pytest.raises(CiroError, match="none with the number 2"):
        gpu_variable.check([], {}, [root / "a.py"], 1, True)
    write(root, {"a.py": "if many:\n  os.environ['CUDA_VISIBLE_DEVICES'] = '0, 2'"})
    assert gpu_variable.check([], {}, [root / "a.py"], 1, True)
    assert "none with the number 2" in capsys.readouterr().err


def test_the_python_of_a_run_is_the_named_or_the_active_one_and_no_other(tmp_path, monkeypatch):
    other = tmp_path / "other"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", other], check=True)
    monkeypatch.delenv("VIRTUAL_ENV", raising=False)
    monkeypatch.delenv("CONDA_PREFIX", raising=False)
    assert home.find(str(other / "bin/pytest"), None, tmp_path).is_at(other) and home.find(
        "python", None, tmp_path
    ).is_at(sys.prefix)
    Path(".venv").symlink_to(other)
    assert home.find("make", None, tmp_path).is_at(other)
    monkeypatch.setenv("PATH", f"{other}/bin")
    with pytest.raises(CiroError, match="Activate the project's environment"):
        home.check_program("python", home.find("python", None, tmp_path))
    monkeypatch.setenv("VIRTUAL_ENV", str(other))
    home.check_program("python", found := home.find("python", None, tmp_path))
    assert found.is_at(other)


def test_unchanged_files_are_read_once_and_any_change_is_seen(root, monkeypatch):
    def digests_and_reads():
        pieces = [
            it
            for it in parcel.pieces_of(selection.select(root, [], [], [], True, Lab()), None, 1 << 30)
            if "data" in it.name
        ]
        unread = [piece for piece in pieces if not piece.recall()]
        for piece in unread:
            piece.read(lambda _: None)
        return [piece.sha256 for piece in pieces], len(unread)

    write(root, {"data/a": "one", "data/large": bytes(4 << 20)})
    first, _ = digests_and_reads()
    assert digests_and_reads() == (first, 2), "new files may change again within the same tick"
    monkeypatch.setattr(_file_cache, "_OLD_SECS", 0)
    monkeypatch.setattr(_file_cache, "_DIRTY_SECS", 0)
    digests_and_reads()
    is_remembered = _file_cache._file_system_of(str(root)) in _file_cache._RELIABLE
    assert digests_and_reads() == (first, 0 if is_remembered else 2)

    before = (root / "data/a").stat()
    while (root / "data/a").stat().st_ctime_ns == before.st_ctime_ns:
        (root / "data/a").write_text("two")
        os.utime(root / "data/a", ns=(before.st_atime_ns, before.st_mtime_ns))
    changed, _ = digests_and_reads()
    assert changed[0] != first[0] and changed[1] == first[1]


def test_drawn_data_is_cut_into_pieces_that_a_job_can_have(draw):
    def entry(name, size):
        return selection.Entry(name, name, os.stat_result((0o100644, 0, 0, 0, 0, 0, size, 0, 0, 0)))

    for _ in range(10):
        sizes = [draw.choice([0, 10**5, 3 << 20, 5 << 20, 30 << 20]) for _ in range(draw.randrange(1500))]
        files = selection.Selection()
        for number, size in enumerate(sizes):
            top = f"project/{draw.randrange(draw.choice([1, 200]))}/data"
            files.data.setdefault(top, []).append(entry(f"{top}/{number}", size))
        pieces = parcel.pieces_of(files, None, 2 << 30)
        assert len(pieces) <= 512 and sum(piece.is_archive for piece in pieces) <= 61
        sent = sorted(it.name for piece in pieces[1:] for it in piece.entries)
        assert sent == sorted(it.name for tree in files.data.values() for it in tree)


ESCAPES = [
    "\x1b",
    "[",
    "]",
    "P",
    "\\",
    "\x07",
    "\x9b",
    "\x9d",
    "2J",
    "H",
    "31m",
    "5A",
    "K",
    "?1049h",
    "6n",
    "c",
    "\n",
    "\r",
]


def test_drawn_output_can_only_colour_and_redraw_its_own_lines(draw):
    for _ in range(2000):
        data = "".join(draw.choices([*ESCAPES, "\x1b[", "\x1b[", "ü", "\u202e"], k=draw.randrange(30))).encode()
        cut, screen = draw.randint(0, len(data)), Filter()
        shown, depth = screen.feed(data[:cut]) + screen.feed(data[cut:]), 0
        for step in re.finditer(r"\n|\x1b\[(\d+)A", shown):
            depth += 1 if step[0] == "\n" else -int(step[1])
            assert depth >= 0, data
        assert re.sub(r"\x1b\[\d*[mAK]|[\n\r]", "", shown).isprintable(), data
        assert plain(data.decode()).isprintable()


def test_nested_progress_bars_pass_unchanged():
    bars = "\r 10%|█\n\r\x1b[1;32m 50%\x1b[0m\x1b[1A\r\x1b[2K 20%\n"
    screen = Filter()
    assert "".join(screen.feed(bytes([byte])) for byte in bars.encode()) == bars


PARTS = [
    "project",
    "home",
    "..",
    ".",
    "",
    "a",
    "A",
    ".git",
    ".GIT",
    ".ciro-fetched",
    ".ciro-end",
    "link",
    "x" * 300,
    "\x1b[2J",
]
KINDS = [tarfile.REGTYPE] * 4 + [tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE, tarfile.CHRTYPE]


def test_no_drawn_archive_writes_outside_its_directory_or_anything_but_plain_files(draw, tmp_path):
    write(tmp_path, {"outside/a": "mine"})
    for number in range(100):
        archive, directory = io.BytesIO(), tmp_path / f"run-{number}"
        with tarfile.open(fileobj=archive, mode="w") as tar:
            for _ in range(12):
                start = draw.choice(["", "project/", "project/", "/", "../outside/", f"{tmp_path}/outside/"])
                entry = tarfile.TarInfo(start + "/".join(draw.choices(PARTS, k=draw.randint(1, 3))))
                entry.type, entry.linkname, entry.mode = draw.choice(KINDS), f"{tmp_path}/outside", 0o6777
                entry.size = 5 * entry.isfile()
                tar.addfile(entry, io.BytesIO(b"other"))
        archive.seek(0)
        with drafts_in(directory, "job") as drafts:
            draft = Draft(drafts / "newest")
            draft.unpack(archive)
            place(directory, {name: draft.root / name for name in draft.sizes}, {"version": [1, 1]})
        assert set(read(directory)) == {*draft.sizes, ".ciro-fetched"} and record_in(directory)["job"] == "job"
        for path in directory.rglob("*"):
            assert not path.is_symlink() and not path.stat().st_mode & 0o6002 and path.name.lower() != ".git"
    assert [name for name in read(tmp_path) if not name.startswith("run-")] == ["outside/a"]
    assert read(tmp_path / "outside") == {"a": "mine"}


def offer(**fields):
    prices = {"per_gpu": "100", "per_cpu": "0", "per_memory_gb": "0"}
    usual = {"workers": 1, "ready": True, "trusted": False, "cpus": 8, "ram_mb": 32768, "gpus": 1, "images": []}
    usual |= {"gpu_model": "NVIDIA L4", "gpu_memory_mb": 23034}
    limits = {"cache_bytes": 1 << 30, "max_run_secs": 86400, "secs_left": None, "fixed_price": "0"}
    return {
        **usual,
        **limits,
        "architecture": "x86_64",
        "metered": True,
        "runs": True,
        "ssh": False,
        "hourly_prices": prices,
        **fields,
    }


def placed(types, **wishes):
    wishes = {"gpus": 1, "cpus": None, "ram_mb": None, "trusted": False, "image": None, "type": None, **wishes}
    return placement.place([{"type": name, "offers": it} for name, it in types.items()], placement.Wishes(**wishes))


def test_a_run_goes_only_to_gpus_that_its_pytorch_has_kernels_for():
    def gpu(model, capability):
        return offer(gpu_model=model, compute_capability=capability, cuda_version="12.8")

    able = placed({COMMAND: [gpu("GTX 1080", "6.1"), gpu("RTX 5090", "12.0")]})
    old = placement.with_torch(able, {"version": "2.7.1", "cuda": "12.6"})
    new = placement.with_torch(able, {"version": "2.10.0", "cuda": "12.8"})
    assert [it["gpu_model"] for it in old.offers] == [old.resources["gpu_model"]] == ["GTX 1080"]
    assert [it["gpu_model"] for it in new.offers] == ["RTX 5090"] and "gpu_model" not in new.resources


def test_a_run_gets_a_type_with_a_network_if_one_fits_and_less_if_no_worker_is_large():
    containers = [offer(images=["docker.io/library/python"], cpus=2, gpus=2)]
    assert placed({"container": containers, COMMAND: [offer()]}).type() == COMMAND
    found = placed({"container": containers, COMMAND: [offer()]}, gpus=2)
    assert (found.image, found.resources, found.reduced) == (
        f"docker.io/library/python:3.{sys.version_info.minor}",
        {"cpus": 2, "ram_mb": 12288, "gpus": 2},
        "to fit the workers",
    )
    for types, wishes, text in [
        ({"python3_9": [offer()]}, {}, "types for runs are: python3_9"),
        ({COMMAND: [offer(metered=False)]}, {}, "hourly prices"),
        ({COMMAND: [offer(runs=False)]}, {}, "takes runs"),
        ({"container": containers}, {"image": "python-evil"}, "allow are: docker.io/library/python"),
    ]:
        with pytest.raises(CiroError, match=text):
            placed(types, **wishes)


@pytest.mark.parametrize(
    ("fields", "funds", "minutes"),
    [
        ({}, {}, 480),
        ({"max_run_secs": 7200}, {}, 120),
        ({"secs_left": 7200}, {}, 115),
        ({"secs_left": 600, "max_run_secs": 14400}, {}, 235),
        ({"fixed_price": "100"}, {"max_price": 300}, 114),
        ({}, {"available": 400, "reserved": 1600}, 480),
        ({}, {"available": 1, "reserved": 199}, 114),
    ],
)
def test_the_default_timeout_is_one_that_a_worker_bids_for(fields, funds, minutes):
    found = placement.timeout(placed({COMMAND: [offer(**fields)]}), None, Funds(Currency("EUR", 2), **funds))
    assert found.seconds == minutes * 60


def test_the_default_memory_fits_most_workers_but_not_a_tiny_one():
    def memory(**workers_by_size):
        offers = [offer(ram_mb=int(size[2:]), workers=count) for size, count in workers_by_size.items()]
        return placed({COMMAND: offers}).resources["ram_mb"]

    assert memory(mb8000=11, mb64000=1) == memory(mb8000=1, mb64000=1) == 8000
    assert memory(mb8000=1, mb64000=11) == memory(mb512=11, mb64000=1) == 12288


def test_the_default_cpus_fit_the_limit_but_given_ones_stay():
    assert placed({COMMAND: [offer()]}, cpus_limit=1).resources["cpus"] == 1
    assert placed({COMMAND: [offer()]}, cpus_limit=6).resources["cpus"] == 4
    assert placed({COMMAND: [offer()]}, cpus_limit=1, cpus=3).resources["cpus"] == 3


def test_the_price_of_a_resumable_run_is_lowered_to_the_balance_and_never_raised():
    prices = [Funds(Currency("EUR", 2), most, False, 10, 8).price_to_continue() for most in (1000, 15, None)]
    assert prices == [18, None, None]


def test_an_estimate_is_never_shown_too_low():
    texts = [Currency("EUR", 6).estimate(amount) for amount in (0, 1, 1234, 100_000, 12_345_678)]
    assert texts == ["0.00 EUR", "0.000001 EUR", "0.00124 EUR", "0.10 EUR", "12.35 EUR"]
    assert [Currency("", 0).text(1200), Currency("GPUh", 0).text(10)] == ["1200", "10 GPUh"]


def test_a_run_is_refused_only_if_no_known_worker_could_take_it():
    on, off = offer(max_run_secs=3600, cpus=2), offer(ready=False, gpu_memory_mb=46068)
    of_owner = offer(gpus=0, owners_gpus=1, gpu_model="NVIDIA GeForce RTX 4090")
    lab = {COMMAND: [on, off, of_owner]}
    found = placed(lab)
    funds = Funds(Currency("EUR", 2))
    assert found.resources["cpus"] == 2, "the defaults follow the worker that is ready"
    assert [placement.timeout(found, wanted, funds).seconds for wanted in (None, 7200)] == [3600, 7200]
    assert placed(lab, gpu_memory_mb=48 << 10).offers[0]["gpu_memory_mb"] == 46068
    assert placed(lab, gpu_model="rtx-4090").resources["gpu_model"] == "rtx-4090"
    with pytest.raises(CiroError, match="has 2 GPUs"):
        placed(lab, gpus=2)


@pytest.mark.parametrize(
    ("free", "wishes", "size"),
    [
        ((8000, 32768, 2), {}, (4, 12288)),
        ((4000, 16384, 2), {}, (2, 8192)),
        ((4000, 16384, 2), {"ram_mb": 1024}, (2, 1024)),
        ((4000, 16384, 2), {"gpus": 2}, (4, 12288)),
        ((3000, 32768, 1), {}, (3, 12288)),
        ((1000, 32768, 1), {}, (4, 12288)),
        ((2000, 8192, 1), {"cpus": 3}, (3, 12288)),
    ],
)
def test_the_defaults_of_a_run_with_a_gpu_shrink_only_if_it_then_starts_at_once(free, wishes, size):
    room = dict(zip(("millicpus", "ram_mb", "gpus"), free, strict=True))
    found = placed({COMMAND: [offer(gpus=2, free=room, gpu_reserve={"millicpus": 2000, "ram_mb": 8192})]}, **wishes)
    assert (found.resources["cpus"], found.resources["ram_mb"]) == size


def test_the_option_that_is_advised_for_a_gpu_chooses_it():
    for mebibytes in range(2048, 200_000, 97):
        gibibytes = int(offers.gpu_memory_option({"gpu_memory_mb": mebibytes}).split()[1][:-1])
        assert offers.has_gpu_memory({"gpu_memory_mb": mebibytes}, gibibytes << 10)
        assert mebibytes < (gibibytes + 1) << 10


def test_an_idle_gpu_is_told_after_ten_minutes():
    def told(seconds):
        job = {"id": "a", "run": {"project": "p"}, "state": "running", "attempt": 1, "resources": {"gpus": 1}}
        return utilization.on_idle_gpus(Run({**job, "utilization": {"gpu_idle_secs": seconds}}))

    assert not told(599) and told(660).startswith("the GPU of a has been idle for 11m")


def test_a_refusal_names_the_wish_that_has_removed_the_fitting_worker():
    cellar = offer(gpu_model="RTX 4090", own_view=True, directories=["/nas"], cpus=4)
    lab = {COMMAND: [offer(gpu_model="RTX 3060", own_view=True), cellar]}
    for wishes, detail in [
        ({"view": Needs(["/nas"]), "gpu_model": "3060"}, "that offers /nas has a GPU of the model 3060"),
        ({"gpu_model": "4090", "cpus": 8}, "that has a GPU of the model 4090 has 1 GPU, 8 CPUs"),
    ]:
        with pytest.raises(CiroError, match=f"^no worker {detail}") as raised:
            placed(lab, **wishes)
        assert "driver" not in raised.value.hint


@pytest.mark.parametrize("free_gpus", [0, 1])
def test_a_waiting_run_is_told_of_a_free_pc_that_is_too_small_for_it(free_gpus):
    run = Run({"id": "n2", "run": {"project": "p"}, "state": "pending", "attempt": 0, "resources": {"gpus": 1}})
    misfit = {"requirement": "resources", "wanted": "2 CPUs", "offered": "1 CPU"}
    worker = {"worker_id": "new", "state": "online", "gpus": {"free": free_gpus}, "misfits": [misfit]}
    explanation = {"reason": "no_worker_available", "detail": "it waits for old", "workers": [worker]}
    text = asyncio.run(follow.wait_text(run, explanation, None))
    assert ("new is free, but has 1 CPU" in text and "`ciro cancel n2`" in text) == bool(free_gpus)
