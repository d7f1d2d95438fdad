"""What `ciro run` settles before it needs a cluster: its settings, its inputs, and the secrets that stay here."""

import os
import random
import re
import shlex
import subprocess
from pathlib import Path

import pytest
from run_user import write

from ciro import CiroError, _file_cache
from ciro._command import main, run_options
from ciro._runs import command_line, contents, own_settings, references, screen, selection, unpacking
from ciro._runs.own_view import Lab

SEED = int(os.environ.get("CIRO_TEST_SEED") or random.randrange(2**32))
TOKEN = "hf_" + "aB3" * 12
NO_LAB = Lab()
LAB = Lab(("/data", "/mnt/nas"), has_own_views=True, shows_only_system=True)


@pytest.fixture
def root(tmp_path, monkeypatch):
    root = tmp_path / "work/nets"
    root.mkdir(parents=True)
    monkeypatch.chdir(root)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(screen, "can_ask", lambda: False)
    subprocess.run(["git", "init", "-q"], check=True)
    return root


def options(line=""):
    return run_options.options_of(main._parse(["run", *shlex.split(line), "true"]))


def settled(line="python train.py", is_private=True, lab=NO_LAB):
    found = run_options.options_of(main._parse(["run", *shlex.split(line)]))
    return contents.settle(selection.find_root(), command_line.parse(found.command), found.wanted, is_private, lab)


def sent(line="python train.py", is_private=True):
    files = settled(line, is_private).files
    return {selection.shown(it.name) for tree in (files.code, *files.data.values()) for it in tree if it.is_file()}


def refusal(step, *arguments, **named):
    with pytest.raises(CiroError) as raised:
        step(*arguments, **named)
    return raised.value


def fixes(error):
    """The options that each line of the hint tells to add."""
    return re.findall("add: (.*)", error.hint)


def test_the_command_line_wins_over_the_users_file_and_that_over_the_projects(root, capsys):
    project = 'gpus = 1\ncpus = 3\nmemory = "2g"\nexclude = "a"\ntrusted = true\nno-ssh = true\nenv = {A = 1, B = "p"}'
    write(root, {"ciro.toml": project, own_settings.path_of(root): 'cpus = 4\nmemory = "3g"\nenv = ["B=own"]'})
    found = options("--memory 5g --exclude b --no-trusted --ssh")
    assert found.wishes[:4] == (1, 4, 5120, False) and found.permits_ssh
    assert (found.wanted.exclude, found.wanted.env) == (["a", "b"], {"A": "1", "B": "own"})
    assert capsys.readouterr().err == f"ciro: settings: {root}/ciro.toml, and {own_settings.path_of(root)}\n"


def test_pyproject_has_settings_whose_paths_begin_at_its_directory(root, monkeypatch):
    write(root, {"pyproject.toml": '[tool.ciro]\ndata = ["set=images"]\ntimeout = "8h"', "images/a": "", "src/a": ""})
    monkeypatch.chdir(root / "src")
    assert options().timeout_secs == 8 * 3600 and "set/a" in sent("true")
    write(root, {"ciro.toml": ""})
    assert "both" in refusal(options).detail


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("ciro.toml", "gpu = 1", "nearest one is gpus"),
        ("ciro.toml", 'max_price = "5EUR"', "nearest one is max-price"),
        ("ciro.toml", 'agreed = ["gpus = 8"]\ngpus = 8', "unknown setting agreed"),
        ("ciro.toml", "[tool.ciro]\ngpus = 1", "no such heading"),
        ("ciro.toml", "memory = 16", "such as 512m"),
        ("ciro.toml", "priority = 11", "expected 1-10"),
        ("ciro.toml", 'trusted = "false"', "without quotes"),
        ("ciro.toml", "timeout = 2h", "line 1"),
        ("ciro.toml", b"name = '\xe4'", "not UTF-8"),
        ("ciro.toml.txt", "gpus = 1", "Rename it"),
        ("pyproject.toml", "[tool.Ciro]\ngpus = 1", r"Write \[tool.ciro\]"),
    ],
)
def test_a_setting_that_would_have_no_effect_is_refused(root, name, text, said):
    write(root, {name: text})
    assert re.search(said, str(refusal(options)))


RISKY = [
    'data = ["../beside"]',
    'data = ["ignored"]',
    'data = ["mixed"]',
    'data = ["linking"]',
    'include = ["ignored"]',
    'exclude = ["!.env"]',
    'requirements = ["../beside/a"]',
    'into = "~/elsewhere"',
    'needs = ["/nas"]',
    'env = ["SEED"]',
    'env = ["FILE=ignored"]',
    'env = ["HF_ENDPOINT=https://mirror.example"]',
    'secret = ["SEED"]',
    "port = [6006]",
    'image = "registry.example/torch"',
    'max-price = "5EUR"',
    "gpus = 2",
    'timeout = "9h"',
    "trusted = false",
]


@pytest.mark.parametrize("line", RISKY)
def test_a_line_that_sends_or_spends_more_needs_consent_and_its_hint_gives_that(root, monkeypatch, line):
    write(root, dict.fromkeys(["../beside/a", "ignored/a", "mixed/a", "mixed/ignored", "linking/a", "plain/a"], ""))
    write(root, {".gitignore": "ignored", "ciro.toml": line})
    (root / "linking/out").symlink_to(root / "../beside/a")
    monkeypatch.setenv("SEED", "7")
    error = refusal(options)
    assert error.code == "no_consent"
    given = options(fixes(error)[0])
    write(root, {own_settings.path_of(root): line})
    # Only what was typed is taken over by --from.
    assert options()._replace(invocation=None) == given._replace(invocation=None)


def test_other_lines_need_no_consent_and_one_is_given_once_for_each_value(root, monkeypatch):
    write(root, {"plain/a": "", "ciro.toml": 'gpus = 1\ndata = "plain"\nenv = ["A=1", "UNSET"]\nimage = "python:3"'})
    assert options().wanted.env == {"A": "1"}
    write(root, {"ciro.toml": "gpus = 2"})
    with monkeypatch.context() as terminal:
        terminal.setattr(screen, "can_ask", lambda: True)
        terminal.setattr("sys.stdin.readline", iter(["n\n", "y\n"]).__next__)
        assert refusal(options).code == "no_consent" and options().wishes.gpus == 2
    assert options().wishes.gpus == 2
    write(root, {"ciro.toml": "gpus = 8"})
    assert refusal(options).code == "no_consent" and options("--gpus 1").wishes.gpus == 1


def test_drawn_answers_are_added_to_a_file_as_its_user_has_written_it(root):
    print("CIRO_TEST_SEED", SEED)
    draw, path = random.Random(SEED), own_settings.path_of(root)
    starts = {"": [], "include = 'a' # mine": ["a"], 'include = [\r\n  "a", # mine\r\n]': ["a"], '"include"=[]': []}
    for start, before in starts.items():
        write(root, {path: f"# my notes\n{start}".encode("utf-16")})
        names = ["".join(draw.choices("a ä\"'\\[]#=\n😀", k=5)) for _ in range(10)]
        own_settings.add(root, [("include", name) for name in names])
        text = own_settings.text_of(path)
        assert own_settings.parse(text, path) == {"include": names[::-1] + before} and text.startswith("# my notes")


@pytest.mark.parametrize(
    "line",
    [
        "run --from a --from b true",
        "run --gpus 1 --gpus=2 true",
        "run --trusted --no-trusted true",
        "run --env A=1 --env A=2 true",
        "run --env A=1 A=2 true",
        "run A=1 A=2 true",
        "run --data x=a --data x=b true",
        "fetch --into a --into b",
    ],
)
def test_an_option_that_is_given_twice_keeps_no_value_in_silence(root, line):
    write(root, {"a/1": "", "b/1": ""})
    step = (settled, line[4:]) if line.startswith("run") else (main._parse, line.split())
    assert re.search("twice|two values|opposite|both", refusal(*step).detail)


def test_all_missing_inputs_are_in_one_refusal_and_both_hints_work(root, monkeypatch):
    program = "import os\nos.listdir('images'), os.path.exists('ckpt/last.pt'), os.getenv('SEED'), os.environ['MY_KEY']"
    write(root, {".gitignore": "images/\nckpt/\n", "images/a": "", "ckpt/last.pt": "", "train.py": program})
    monkeypatch.setenv("SEED", "7")
    monkeypatch.setenv("MY_KEY", "private")
    sending, declining = fixes(refusal(settled, is_private=False))
    assert sending == "--secret MY_KEY --env SEED --include ckpt --include images --trusted"
    found = settled(f"{sending} python train.py")
    assert (found.command.env, found.secrets) == ({"SEED": "7"}, {"MY_KEY": "private"})
    assert sent(f"{sending} python train.py") - sent(f"{declining} python train.py") == {"images/a", "ckpt/last.pt"}


IGNORED = ["photos/1.jpg", "photos/2.jpg", "best.pt", "sets/big/a", "runs/1/log", "checkpoints/a", "local.py", ".env"]


@pytest.mark.parametrize(
    ("name", "text", "lacking"),
    [
        ("train.py", "glob('photos/*.jpg')", "photos"),
        ("train.py", "ImageFolder(ROOT / 'photos')", "photos"),
        ("train.py", "open(f'{root}/sets/big/{name}')", "sets/big"),
        ("train.py", "open(join('sets', 'big', name))", "sets"),
        ("train.py", "save(model, 'best.pt')\nload('./best.pt')", "best.pt"),
        ("train.py", "try:\n  import local\nexcept ImportError: pass", "local.py"),
        ("train.py", "load_dotenv()", ".env"),
        ("train.py", "'DATA_PATH' in os.environ", "DATA_PATH --without sets"),
        ("conf/a.yaml", "weights: ${root}/best.pt", "best.pt"),
        ("conf/a.yaml", "seed: ${oc.env:SEED,0}", "SEED"),
        ("config.json", '{"out_dir": "x", "images": "photos"}', "photos"),
        ("go.sh", "python train.py --out x --in ${IN:-photos}", "photos"),
        ("go.sh", "SEED=${SEED:-0}", "SEED"),
        ("train.py", "dotenv_values().get('LR')", ".env"),
        ("train.py", "glob('survey_results/*.jpg')", "survey_results"),
        ("go.sh", 'if [ -z "$SEED" ]; then\nSEED=0\nfi', "SEED"),
        ("go.sh", "python train.py ${rate:-1}", "rate"),
        ("train.py", "load('checkpoints/a'), listdir('runs')", ""),
        ("train.py", "torch.save(model, 'best.pt'), open('best.pt', 'wb')", ""),
        ("train.py", "add_argument(\n  '--output',\n  default='best.pt',\n)", ""),
        ("train.py", "batch['photos'], {'photos': 1}, load(f'{name}.pt')  # photos", ""),
        ("train.py", "open('sets/big/absent'), listdir('empty')", ""),
        ("train.py", "os.environ['SEED'] = os.environ['HOME'] + os.getenv('UNSET')", ""),
        ("evaluate.py", "load('best.pt'), os.getenv('SEED')", ""),
        ("conf/a.yaml", "photos: 3\nsave_path: best.pt", ""),
        ("go.sh", "SEED=1\necho photos $SEED\nrm best.pt\ntrain >best.pt", ""),
    ],
)
def test_only_what_the_command_reads_counts_as_an_input(root, monkeypatch, name, text, lacking):
    write(root, dict.fromkeys([*IGNORED, "survey_results/a.jpg", "empty/.gitkeep", "train.py", "go.sh"], "#"))
    write(root, {".gitignore": "*.jpg\n*.pt\nbig\nruns\ncheckpoints\nempty\nlocal.py", name: text})
    monkeypatch.setenv("SEED", "7")
    monkeypatch.setenv("rate", "9")
    monkeypatch.setenv("DATA_PATH", "sets")
    line = "bash go.sh" if name == "go.sh" else "python train.py"
    if lacking:
        sending, declining = fixes(refusal(settled, line))
        assert declining == f"--without {lacking}"
        line = f"{sending} {line}"
    assert settled(line)


def test_strangers_get_ignored_data_and_arguments_only_on_request_and_outputs_are_no_question(root):
    write(root, {".gitignore": "data\nruns\n", "data/a": "", "runs/1/last.pt": "", "train.py": ""})
    line = "python train.py --out runs --log-dir=runs/1 --resume runs/1/last.pt"
    sending, _ = fixes(refusal(settled, line, is_private=False))
    assert sending == "--include data --include runs/1/last.pt"
    assert sent(f"{sending} {line}", is_private=False) == sent(line) == sent() | {"runs/1/last.pt"}


def test_no_drawn_text_breaks_the_search_for_inputs():
    print("CIRO_TEST_SEED", SEED)
    draw = random.Random(SEED)
    parts = [*"\"'\\/*{}$()[]#=:, \n\0.", "a", "getenv(", "import ", "${", ":-", '"""', "\xff", "cells"]
    for _ in range(300):
        text = "".join(draw.choices(parts, k=draw.randrange(40))).encode("latin-1")
        for name in ("a.py", "a.sh", "a.yaml", "a.ipynb"):
            assert not any(re.search("^/|^$|[\0\n]", path) for path in references.paths_in(name, text)), text


def test_a_key_or_a_password_is_refused_until_its_file_is_named(root, monkeypatch):
    monkeypatch.setattr(_file_cache, "_OLD_SECS", -1)
    harmless = {"data/a.pem": "-----BEGIN PRIVATE KEY-----", "a.cfg": "http://ci:pw@localhost http://ci:${TOKEN}@host"}
    write(root, {**harmless, "train.py": "", "kaggle.json": "", "prod.env": "", "pip.conf": "index-url = http://host"})
    assert sent() == {*harmless, "train.py", "pip.conf"}
    write(root, {"pip.conf": "index-url = http://ci:pw@host/private", "a [1].py": "#\n" * 20_000 + TOKEN})
    leaving, sending = fixes(refusal(settled))
    assert sent(f"{sending} true") - sent(f"{leaving} true") == {"pip.conf", "a [1].py"}
    write(root, {".ciroignore": "!*.conf\n!*.py\n!*.env"})
    assert refusal(settled).code == "credentials"
    write(root, {".ciroignore": "!pip.conf\n*.py\n!/prod.env"})
    assert sent("true") >= {"pip.conf", "prod.env"}


def test_a_cloned_project_sends_nothing_from_outside_its_repository_unasked(root):
    write(root.parent, {"private/login": "", "private/notes": ""})
    write(root, {".gitignore": "runs\n*.csv", ".ciroignore": "!.env\n!runs\n!src", "src/a.py": "", "train.py": ""})
    (root / "data").symlink_to("../private")
    (root / "notes").symlink_to("../private/notes")
    write(root, {".env": "A=1", "runs/best.pt": "", "src/people.csv": ""})
    foreign = {"data/login", "data/notes", "notes", ".env", "runs/best.pt"}
    assert sent() >= foreign, "the user's own links and lines need no answer"
    subprocess.run(["git", "add", "data", "notes", ".ciroignore", "src/a.py"], check=True)
    sending, declining = fixes(refusal(settled))
    assert sending == "--include .env --include data --include notes --include runs"
    assert sent(f"{sending} true") - sent(f"{declining} true") == foreign
    assert "src/people.csv" not in sent(f"{sending} true")


def test_a_path_that_would_go_in_spite_of_without_is_refused(root):
    write(root, {"private/p.csv": "", "train.py": ""})
    for path in ("private", "private/p.csv"):
        option = refusal(settled, f"--without {path} true").hint.rpartition(": ")[2]
        assert sent(f"{option} true") == {"train.py"}


def test_a_token_in_the_command_or_in_a_variable_is_refused(root, monkeypatch):
    monkeypatch.setenv("HF", TOKEN)
    for line in [f"echo --token {TOKEN}", f"--env HF={TOKEN} true", "--env HF true", f"HF={TOKEN} true"]:
        error = refusal(settled, line)
        assert "--secret" in error.hint and TOKEN not in str(error)
    assert settled("--secret HF sh -c 'echo \"$HF\"'").secrets == {"HF": TOKEN}


def test_a_worktree_keeps_what_git_ignores_and_the_data_of_git_annex_goes(root, monkeypatch):
    write(root, {".git/info/exclude": "notes.txt", ".git/annex/objects/x/b": "", "data/a.txt": ""})
    (root / "data/b.txt").symlink_to("../.git/annex/objects/x/b")
    (root / "data/config").symlink_to("../.git/config")
    assert sent("true") == {"data/a.txt", "data/b.txt"}
    commit = "git -c user.name=a -c user.email=a@b commit -qm a --allow-empty"
    subprocess.run(f"{commit} && git worktree add -q ../w && touch ../w/notes.txt ../w/a", shell=True, check=True)
    monkeypatch.chdir("../w")
    assert sent("true") == {"a"}


def test_make_gets_small_data_with_its_times(root):
    write(root, {"data/a": "", "Makefile": ""})
    assert not settled("make").files.data and settled("true").files.data


@pytest.mark.parametrize("name", ["12:00.log", "results\r", "a.", "con.txt", "a\\b", "100%", "ä"])
def test_windows_gets_a_file_whose_name_it_forbids_under_another_one(name):
    local = unpacking.for_windows(name)
    assert not re.search(r"[:\r\\]|\.$|^con\.", local) and Path(local).name == local
    assert unpacking.from_windows(local) == name


@pytest.mark.parametrize(
    ("files", "paths"),
    [
        ({"train.py": "open('/mnt/nas/cifar/train.csv')"}, {"/mnt/nas/cifar/train.csv": "train.py"}),
        ({"train.py": "import sets", "sets.py": "load(f'/data/{name}.npz')"}, {"/data/*.npz": "sets.py"}),
        ({"train.py": "", "config.yaml": "root: /mnt/nas/cifar"}, {"/mnt/nas/cifar": "config.yaml"}),
        ({"train.py": "", "unused.py": "open('/mnt/nas/a')"}, {}),
        ({"train.py": "open('data/a'); open(root + '/data/a'); open(f'{root}/data'); open('/database')"}, {}),
        ({"train.py": "# open('/mnt/nas/a')"}, {}),
    ],
)
def test_a_path_of_the_lab_that_the_code_spells_out_is_needed_unless_it_is_declined(root, files, paths):
    write(root, files)
    assert settled(lab=LAB).lab_paths_in_code == paths
    assert not settled("--without /mnt/nas/ --without /data python train.py", lab=LAB).lab_paths_in_code


@pytest.mark.parametrize(
    "line",
    ["true --out /mnt/nas/cy", "true log_dir=/mnt/nas", "OUTPUT_DIR=/mnt/nas/cy true", "true --out=link/run1"],
)
def test_an_output_in_a_directory_of_the_lab_is_refused(root, line):
    (root / "link").symlink_to("/mnt/nas/cy")
    assert "read-only" in refusal(settled, line, lab=LAB).detail
    assert settled("true --data /mnt/nas/cy --resume link/last.pt --out new", lab=LAB)


def test_a_second_from_is_told_a_way_to_the_files_of_several_runs(root, monkeypatch, tmp_path):
    assert "--data ~/ciro-runs/PROJECT/NAME" in refusal(options, "--from a --from b").hint
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    write(tmp_path / "home/ciro-runs/nets", {"a/model": "", "b/seed=1/model": ""})
    assert sent("--data ~/ciro-runs/nets/a --data ~/ciro-runs/nets/b true") == {"a/model", "b/seed=1/model"}
