"""Runs a line in two equal trees, with `sh` and with `ciro-sh`, and compares what it did.

The times of directories and of symbolic links are not compared, because moving a result into place changes them.
"""

import contextlib
import os
import re
import shlex
import stat
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

REFUSED = 125
WHOLE_TREE = ("--trusted", "--in", ".", "--out", ".")
# The tests set only times before 2022, so a later time is that of a write.
RECENT_NS = 1_640_995_200 * 10**9
OLD_NS = 1_500_000_000 * 10**9


@dataclass(frozen=True)
class Entry:
    kind: str  # file, directory, link or hard link
    content: bytes | str = b""  # of a link: its target
    mode: int | None = None
    time: int | str | None = None  # nanoseconds, or "new"

    def __str__(self):
        details = f" mode={self.mode:o}" if self.mode is not None else ""
        details += f" time={self.time}" if self.time is not None else ""
        return f"{self.kind} {self.content[:200]!r}{details}"


def file(text, mode=0o644, time=OLD_NS):
    return Entry("file", text.encode(), mode, time)


def link(target):
    return Entry("link", target)


def plant(directory, tree):
    """Creates the entries in their order. A text stands for an old file."""
    Path(directory).mkdir(parents=True)
    for name, entry in tree.items():
        entry = file(entry) if isinstance(entry, str) else entry
        path = Path(directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        if entry.kind == "link":
            path.symlink_to(entry.content)
        elif entry.kind == "hard link":
            path.hardlink_to(Path(directory, entry.content))
        elif entry.kind == "directory":
            path.mkdir()
            path.chmod(entry.mode)
        else:
            path.write_bytes(entry.content)
            path.chmod(entry.mode)
            os.utime(path, ns=(entry.time, entry.time))


def snapshot(directory):
    """Every entry below the directory. A time that is unchanged or explicit keeps its value."""
    paths = [Path(parent, name) for parent, folders, files in os.walk(directory) for name in folders + files]
    return {str(path.relative_to(directory)): entry_at(path) for path in paths}


def entry_at(path):
    found = path.lstat()
    if stat.S_ISLNK(found.st_mode):
        return link(os.readlink(path))
    if stat.S_ISDIR(found.st_mode):
        return Entry("directory", mode=stat.S_IMODE(found.st_mode))
    written = "new" if found.st_mtime_ns > RECENT_NS else found.st_mtime_ns
    return Entry("file", path.read_bytes(), stat.S_IMODE(found.st_mode), written)


def differences(expected, found):
    names = sorted(name for name in expected.keys() | found.keys() if expected.get(name) != found.get(name))
    return [f"{name}: expected {expected.get(name)}, found {found.get(name)}" for name in names]


@dataclass(frozen=True)
class Input:
    kind: str = "none"  # none, idle, pipe or file
    data: bytes = b""

    @contextlib.contextmanager
    def opened(self):
        if self.kind in ("none", "file"):
            with tempfile.TemporaryFile(buffering=0) if self.kind == "file" else open(os.devnull, "r+b", 0) as source:
                source.write(self.data)
                source.seek(0)
                yield source
            return
        reading, writing = os.pipe()
        with open(reading, "rb", 0) as source, open(writing, "wb", 0) as sink:
            sink.write(self.data)
            if self.kind != "idle":
                sink.close()
            yield source


NO_INPUT = Input()


@dataclass(frozen=True)
class Outcome:
    code: int
    stdout: bytes
    stderr: str
    unread: bytes
    tree: dict


def observe(command, directory, env, stdin=NO_INPUT, umask=0o022):
    with stdin.opened() as source:
        done = subprocess.run(
            command, cwd=directory, env=env, stdin=source, umask=umask, capture_output=True, timeout=120
        )
        unread = source.read() if stdin.data else b""
    return Outcome(done.returncode, done.stdout, done.stderr.decode(errors="replace"), unread, snapshot(directory))


def problems(before, local, remote):
    """Says why the remote outcome is neither the local result nor a refusal. The list is empty if it is one."""
    if remote.code == REFUSED:
        return differences(before, remote.tree) + ([] if hints(remote.stderr) else ["the refusal has no hint"])
    found = []
    if remote.code != local.code:
        found.append(f"exit code: expected {local.code}, found {remote.code}")
    if remote.stdout != local.stdout:
        found.append(f"standard output: expected {local.stdout[:300]!r}, found {remote.stdout[:300]!r}")
    if local.code != 0:
        return found + differences(before, remote.tree)
    return found + differences(local.tree, remote.tree)


def hints(stderr):
    return re.findall(r"^\s*hint: (.*)", stderr, re.MULTILINE)


def follow_hints(stderr, directory):
    """Does what the hints say: adds their patterns to `.ciroignore`, and returns their options."""
    options = []
    for hint in dict.fromkeys(hints(stderr)):
        assert "--drop-others" not in hint, f"this option gives stale builds: {hint}"
        named = re.findall(r"--(?:trusted|stdin)\b", hint)
        for option, value in re.findall(r"(--(?:in|out|var))[ =]((?:'[^']*'|\\.|[^\s`,;])+)", hint):
            named += [option, shlex.split(re.sub(r"(?<=.)[.:]$", "", value))[0]]
        if not named and ".ciroignore" in hint:
            with Path(directory, ".ciroignore").open("a") as patterns:
                patterns.writelines(f"{pattern}\n" for pattern in re.findall(r"![^\s`',]+", hint))
        options += named
    return options


def make_by_hints(env, directory, options, *arguments, rounds=6):
    """Runs make with `ciro-sh`, and again with each fix that a hint names. Appends those fixes to `options`."""
    for _ in range(rounds):
        done = subprocess.run(
            ["make", "SHELL=ciro-sh", *arguments],
            cwd=directory,
            env=env | {"CIRO_SH": shlex.join(options)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=600,
        )
        if done.returncode == 0:
            return done
        assert f"Error {REFUSED}" in done.stderr and hints(done.stderr), done.stderr
        print(f"make in {directory} was refused:\n{done.stderr}")
        options += follow_hints(done.stderr, directory)
    raise AssertionError(f"the hints do not lead to a build, with {options}:\n{done.stderr}")


def edit(directory, name, old, new):
    """Replaces a text in a file, which is then newer than all others in the directory."""
    path = Path(directory, name)
    text = path.read_text()
    assert old in text
    newest = max(other.lstat().st_mtime_ns for other in Path(directory).rglob("*"))
    assert newest < time.time_ns() + 2 * 10**9, "a file has a time in the future"
    path.write_text(text.replace(old, new))
    while path.stat().st_mtime_ns <= newest:
        path.touch()
