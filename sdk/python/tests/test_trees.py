"""Directories as people have them, in and out, with both clients."""

import hashlib
import io
import json
import os
import random
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from ciro._tree import Tree

LIST = "cd $1 && find . -type f | sort | cut -c3-"


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def packed(directory, is_project):
    archive = io.BytesIO()
    Tree(Path(directory), is_project, []).pack(archive)
    return archive.getvalue()


def attached(cli, argument):
    """The digest that the command line sends."""
    job = json.loads(cli("--json", "job", "submit", "--type", "sh", "--attach", argument).stdout)
    return job["files"][0]["sha256"].removeprefix("0x")


def test_a_project_goes_without_its_secrets_and_environments(ciro, cli):
    write({"train.py": "", "lib/a.py": "", "lib/a.log": "", "big.csv": "", ".env": "TOKEN=abc", "notes": "old"})
    write({".gitignore": "*.log\r\n*.csv\r\n!.env\r\n", "env3/pyvenv.cfg": ""})
    Path(".ciroignore").write_text("!big.csv\n.*ignore\n", encoding="utf-16")
    subprocess.run("git init -q && python3 -m venv --without-pip .venv", shell=True, check=True)
    done = cli("job", "run", "--type", "sh", "--payload", LIST, "--attach", ".", "--exclude", "notes")
    assert done.stdout.split() == ["big.csv", "lib/a.py", "train.py"]
    assert "sending 3 files" in done.stderr and ".env, .git" in done.stderr and "warning" not in done.stderr
    assert ciro.run("sh", LIST, files={".": Path()}, exclude="notes").text == done.stdout
    assert ciro.run("sh", LIST, files={".": Path("lib")}).text == "a.py\n", "the repository's rules hold below it"
    assert ciro.run("sh", "cat $1/notes $1/lib", files={".": Path(), "notes": b"a", "lib": b"b"}).text == "ab"


def test_a_named_directory_goes_whole_with_a_warning(ciro, cli):
    write({"p/.env": "", "p/.gitignore": "*", "p/deploy.pem": "-----BEGIN PRIVATE KEY-----", "blobs/1f": "weights"})
    Path("p/model.bin").symlink_to("../blobs/1f")
    Path("p/gone").symlink_to("nowhere")
    done = cli("job", "run", "--type", "sh", "--payload", "cat $1/p/{model.bin,.env}", "--attach", "p")
    with pytest.warns(UserWarning) as warned:
        assert ciro.run("sh", "cat $1/p/{model.bin,.env}", files={"p": Path("p")}).text == done.stdout == "weights"
    for said in [done.stderr, "".join(str(warning.message) for warning in warned)]:
        assert "names them: .env, deploy.pem" in said and "are sent: gone" in said


@pytest.mark.long
def test_both_clients_select_the_files_that_git_does_and_make_the_same_bytes(cli):
    seed = int(os.environ.get("CIRO_TEST_SEED", random.randrange(1 << 32)))
    print("seed", seed)
    rng = random.Random(seed)
    names = ["a", "b", "a.b", "a b", "a-", "#a", "!a", "ä", "[a]", "{a,b}", "n" * 100, "\udcff"]
    globs = [*names, "*", "**", "?", "a*", "*.b", "*a*b", "[a-c]", "[!a]*", "[]a]", r"\#a", r"\!a", r"\[a]"]

    def line():
        parts = "/".join(rng.choices(globs, k=rng.choice([1, 1, 2, 3])))
        return rng.choice(["", "", "!", "/", "!/"]) + parts + rng.choice(["", "", "/", " ", "\r", "[a"])

    def fill(directory, depth):
        directory.mkdir()
        (directory / ".gitignore").write_bytes(os.fsencode("\n".join(line() for _ in range(rng.randrange(6)))))
        for path in [directory / name for name in rng.sample(names, 6)]:
            if depth and rng.random() < 0.5:
                fill(path, depth - 1)
            else:
                path.write_bytes(rng.randbytes(rng.choice([0, 1, 512])))
                path.chmod(rng.choice([0o600, 0o664, 0o700]))

    for _ in range(15):
        fill(Path("p"), 3)
        listed = subprocess.check_output("git init -q && git ls-files -oz --exclude-standard", shell=True, cwd="p")
        archive = packed("p", True)
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            assert {os.fsencode(entry.name) for entry in tar if entry.isfile()} == set(listed.split(b"\0")[:-1])
        assert attached(cli, ".=p") == hashlib.sha256(archive).hexdigest()
        shutil.rmtree("p")


def test_a_script_can_be_run_however_it_came(ciro, cli):
    write({"run.sh": "#!/bin/sh\necho hi\n"})
    assert cli("job", "run", "--type", "sh", "--attach", "run.sh", "--payload", "$1/run.sh").stdout == "hi\n"
    files = {"built": ciro.submit("cat", Path("run.sh")), "true": Path("/bin/true"), "data": b"1"}
    assert ciro.run("sh", "$1/true && [ ! -x $1/data ] && $1/built", files=files).text == "hi\n"


def test_links_and_pipes_among_the_outputs_cost_no_result(ciro, cli):
    script = "cd $2; echo weights >3.ckpt; ln -s $2/3.ckpt last; ln -s /etc/passwd host; mkfifo pipe"
    said = cli("job", "run", "--type", "dir", "--payload", script, "--output-dir", "first").stderr
    assert '"host": the link' in said and '"pipe": it is' in said
    with pytest.warns(UserWarning, match="lacks some outputs"):
        ciro.run("dir", script).extract("second")
    for directory in ["first", "second"]:
        assert sorted(os.listdir(directory)) == ["3.ckpt", "ciro-left-out.txt", "last"]
        assert Path(directory, "last").read_text() == "weights\n"


def test_an_empty_result_gets_a_warning(ciro, cli):
    assert "out is empty" in cli("job", "run", "--type", "dir", "--payload", "touch x", "--output-dir", "out").stderr
    with pytest.warns(UserWarning, match="is empty"):
        ciro.run("dir", "touch x").extract("out")


def test_saving_keeps_directories_modes_and_links(ciro, cli):
    Path().chmod(0o2770)
    ciro.run("dir", "echo old >$2/private").extract(".")
    assert (os.listdir(), Path().stat().st_mode & 0o7777) == (["private"], 0o2770)
    Path("private").chmod(0o600)
    Path("link").symlink_to("private")
    for text, save in [
        ("a", lambda path: ciro.run("cat", "a").save(path)),
        ("b", lambda path: cli("job", "run", "--type", "cat", "--payload", "b", "--output", path)),
    ]:
        save("link")
        save("n" * 255)
        assert (Path("private").read_text(), Path("private").stat().st_mode & 0o777) == (text, 0o600)
    assert "accepted" not in cli("job", "run", "--type", "cat", "link", "--output", "n" * 256, code=2).stderr


def test_two_slips_get_a_warning(ciro, cli):
    write({"n/a": "10\n", "n/b": "32\n"})
    assert "only n/a is attached" in cli("job", "run", "--type", "sum", "--attach", "n/a", "n/b").stderr
    assert "warning" not in cli("job", "run", "--type", "sum", "n/b", "--attach", "n/a").stderr
    with pytest.warns(UserWarning, match="name of a file"):
        ciro.map("wordcount", ["n/a", "n/b"])


@pytest.mark.parametrize("typed", ["p/data", "./p/data/", "./data", "{here}/p/data"])
def test_paths_are_excluded_as_shells_complete_them_and_a_token_is_named(ciro, cli, typed):
    write(
        {"p/data/a": "", "p/lib/data": "", "p/lib/b": "", "p/token": "hf_" + "x" * 34, "p/.ciroignore": "./lib/b\n.*"}
    )
    typed = typed.format(here=Path.cwd())
    done = cli("job", "run", "--type", "sh", "--payload", LIST, "--attach", "p", "--exclude", typed)
    assert done.stdout.split() == ["p/lib/data", "p/token"] and "names them: token" in done.stderr
    with pytest.warns(UserWarning, match="names them: token"):
        assert ciro.run("sh", LIST, files={"p": Path("p")}, exclude=typed).text == done.stdout


def test_a_parent_can_be_given_by_its_name(ciro, cli):
    ciro.submit("cat", "text", name="the-parent")
    options = ["--after", "the-parent", "--output-of", "x=the-parent"]
    assert cli("job", "run", "--type", "sh", "--payload", "cat $1/x", *options).stdout == "text"
