"""Directories as people have them, in and out, with both clients."""

import hashlib
import io
import json
import os
import random
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from ciro import CiroError, _credentials
from ciro._functions.capture import modules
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


def refusals(cli, directory="p", name="p"):
    """What both clients say, with their hints."""
    with pytest.raises(CiroError) as raised:
        packed(directory, name == ".")
    return [str(raised.value), cli("job", "submit", "--type", "sh", "--attach", f"{name}={directory}", code=2).stderr]


def same_files(cli, directory="p", name="p"):
    """What both clients send."""
    archive = packed(directory, name == ".")
    assert attached(cli, f"{name}={directory}") == hashlib.sha256(archive).hexdigest()
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {entry.name for entry in tar if entry.isfile()} - {".ciroignore"}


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


def test_a_named_directory_goes_whole_but_not_with_secrets_or_without_a_linked_directory(ciro, cli):
    write({"p/.env": "", "p/.gitignore": "*", "p/deploy.pem": "-----BEGIN PRIVATE KEY-----", "blobs/1f": "weights"})
    for said in [
        *refusals(cli),
        cli("job", "submit", "--type", "cat", "p", code=2).stderr,
        cli("file", "put", "p", code=2).stderr,
    ]:
        assert "read: .env, deploy.pem" in said and "!/deploy.pem" in said
    for option in ("files", "shared"):
        with pytest.raises(CiroError, match=r"deploy\.pem"):
            ciro.submit("sh", "", **{option: {"p": Path("p")}})
    assert cli("job", "run", "--type", "sh", "--payload", "ls $1", "--attach", "p/deploy.pem").stdout == "deploy.pem\n"

    write({"p/.ciroignore": "!/.env\n/deploy.pem"})
    Path("p/model.bin").symlink_to("../blobs/1f")
    Path("p/gone").symlink_to("nowhere")
    done = cli("job", "run", "--type", "sh", "--payload", "cat $1/p/{model.bin,.env}", "--attach", "p")
    with pytest.warns(UserWarning, match="are sent: gone"):
        assert ciro.run("sh", "cat $1/p/{model.bin,.env}", files={"p": Path("p")}).text == done.stdout == "weights"
    assert "are sent: gone" in done.stderr
    Path("p/set").symlink_to("../blobs")
    assert all("not sent: set" in said for said in refusals(cli))


SECRETS = [
    '{"private_key": "-----BEGIN PRIVATE KEY-----\\n' + "MIIE" * 9,
    "#\n" * 20_000 + "hf_" + "x" * 34,
    "key = 'sk-proj-" + "a-" * 20,
    "ghp_" + "a" * 36,
    "aws_secret_access_key = " + "a/" * 20,
    "--extra-index-url http://ci:" + "p%40ss@host/private",
    "https://me@lab.example:" + "pw@localhost.example",
]
HARMLESS = [
    "if text.startswith('-----BEGIN PRIVATE KEY-----'): hf_hub_download()",
    "http://ci:${TOKEN}@host f'db://{user}:{password}@host' 'db://%s:%s@host' https://user:password@host",
    "postgresql://ciro:PASSWORD@db.example/ciro redis://:your_password@host",
    "postgres://a:b@localhost:5432 redis://:b@127.0.0.1 http://a:b@[::1]/ http://host:80/a@b ssh://git@host:22",
    "\0hf_" + "x" * 34,
]


def test_both_clients_find_the_same_secrets_and_search_neither_data_nor_packages(cli):
    write({f"p/s{number}": text for number, text in enumerate(SECRETS)})
    write({f"p/h{number}": text for number, text in enumerate(HARMLESS)})
    write({"p/data/key": SECRETS[0], "p/node_modules/key": SECRETS[0], ".aws/config": ""})
    write({f"p/{name.replace('*', 'x').replace('[-_]', '-')}": "" for name in _credentials.NAMES[1:]})
    Path("p/s3").write_text(SECRETS[3], encoding="utf-16")
    Path("p/s7").symlink_to("../.aws/config")
    for said in refusals(cli, name="."):
        assert re.search("read: (s0, s1, s2, s3, s4, s5, s6, s7)( |$)", said, re.MULTILINE)
    write({"p/.ciroignore": "!s*"})
    assert all("s0" in said for said in refusals(cli, name="."))
    write({"p/.ciroignore": "s?\n!s0"})
    assert same_files(cli, name=".") == {"s0", "h0", "h1", "h2", "h3", "h4", "data/key", "node_modules/key"}


def test_a_function_does_not_take_a_key_along_in_a_module(tmp_path, monkeypatch):
    write({"keyed.py": f"TOKEN = '{'hf_' + 'x' * 34}'"})
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(CiroError, match=r"keyed\.py"):
        modules.collect(["keyed"], [])
    assert list(modules.collect(["keyed"], ["!/keyed.py"]).files) == [Path("keyed.py")]


def test_git_tells_both_clients_what_it_ignores(cli):
    write({"config/git/ignore": "global", "main/.gitignore": "*.o\nbuild", "main/tracked.o": ""})
    commit = "git add -f . && git -c user.name=a -c user.email=a@b commit -qm a"
    subprocess.run(f"git init -q && {commit} && git worktree add -q ../p", shell=True, check=True, cwd="main")
    write({"main/.git/info/exclude": "notes", "p/.ciroignore": "!*.d\n.gitignore", "p/.gitignore": "*.[od]\nbuild"})
    write({f"p/{name}": "" for name in "global notes a obj/a.o obj/a.d build/x/b build/x/b.o inner/c inner/d".split()})
    subprocess.run("git init -q && echo c >.git/info/exclude", shell=True, check=True, cwd="p/inner")
    assert same_files(cli, name=".") == {"tracked.o", "a", "obj/a.d", "inner/d"}
    assert same_files(cli, "p/build/x", ".") == {"b"}
    Path("main/.git/worktrees/p/index").write_text("damaged")
    assert all("git cannot tell" in said for said in refusals(cli, name="."))


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("patients.csv  # real names", "rite patients.csv"),
        ("  patients.csv", "rite patients.csv"),
        ("./patients.csv\t", "rite ./patients.csv"),
        ("patients.csv\xa0", "rite patients.csv"),
        ('"patients.csv"', "rite patients.csv"),
        ("a, patients.csv", "rite a and patients.csv"),
        ("*.{csv,tsv}", "rite *.csv and *.tsv"),
        ("sub\\b", "rite sub/b"),
        ("*.CSV", "dd *.csv in that spelling"),
        ("*\n!patients.csv # needed", "rite !patients.csv"),
        ("patienten_ä.csv".encode("cp1252"), "as UTF-8"),
        (b"a\n" + "patients.csv\r\n".encode("utf-16-le"), "as UTF-8"),
        ("a\r\n".encode("utf-16") + b"patient.csv\n", "as UTF-8"),
    ],
)
def test_a_line_of_ciroignore_that_narrowly_misses_is_refused(cli, text, hint):
    write({"p/patients.csv": "", "p/sub/b": ""})
    Path("p/.ciroignore").write_bytes(text if isinstance(text, bytes) else text.encode())
    assert all(hint in said for said in refusals(cli))


def test_ciroignore_may_have_any_line_ends_and_lines_for_absent_files_but_no_other_name(cli):
    write({f"p/{name}": "" for name in ["a", "b", "b, a", "c.JPG", "d.jpg"]})
    Path("p/.ciroignore").write_bytes(b"# notes\rb, a\r  absent # later\r*.jpg\r!*.JPG\r")
    assert same_files(cli) == {"a", "b", "c.JPG"}
    Path("p/.ciroignore").rename("p/.ciroignore.txt")
    assert all("ename it to .ciroignore" in said for said in refusals(cli))


@pytest.mark.long
def test_both_clients_select_the_files_that_git_does_and_make_the_same_bytes(cli):
    seed = int(os.environ.get("CIRO_TEST_SEED", random.randrange(1 << 32)))
    print("seed", seed)
    rng = random.Random(seed)
    names = ["a", "b", "a.b", "a b", "a-", "#a", "!a", "ä", "[a]", "{a,b}", "n" * 100, "\udcff"]
    globs = [*names, "*", "**", "?", "a*", "*.b", "*a*b", "[a-c]", "[!a]*", "[]a]", r"\#a", r"\!a", r"\[a]"]
    globs += ["[[:lower:]]", "[![:alpha:]#]*"]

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
        without_git = packed("p", True)
        assert attached(cli, ".=p") == hashlib.sha256(without_git).hexdigest()
        listed = subprocess.check_output("git init -q && git ls-files -oz --exclude-standard", shell=True, cwd="p")
        archive = packed("p", True)
        for content in (without_git, archive):
            with tarfile.open(fileobj=io.BytesIO(content)) as tar:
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


def test_two_slips_are_refused(ciro, cli):
    write({"n/a": "10\n", "n/b": "32\n"})
    assert "only n/a would be attached" in cli("job", "run", "--type", "sum", "--attach", "n/a", "n/b", code=2).stderr
    assert "warning" not in cli("job", "run", "--type", "sum", "n/b", "--attach", "n/a").stderr
    with pytest.raises(ValueError, match="name of a file"):
        ciro.map("wordcount", ["n/a", "n/b"])


@pytest.mark.parametrize("typed", ["p/data", "./p/data/", "./data", "{here}/p/data"])
def test_paths_are_excluded_as_shells_complete_them(ciro, cli, typed):
    write({"p/data/a": "", "p/lib/data": "", "p/lib/b": "", "p/.ciroignore": "./lib/b\n.*"})
    typed = typed.format(here=Path.cwd())
    done = cli("job", "run", "--type", "sh", "--payload", LIST, "--attach", "p", "--exclude", typed)
    assert done.stdout.split() == ["p/lib/data"]
    assert ciro.run("sh", LIST, files={"p": Path("p")}, exclude=typed).text == done.stdout


def test_a_parent_can_be_given_by_its_name(ciro, cli):
    ciro.submit("cat", "text", name="the-parent")
    options = ["--after", "the-parent", "--output-of", "x=the-parent"]
    assert cli("job", "run", "--type", "sh", "--payload", "cat $1/x", *options).stdout == "text"
