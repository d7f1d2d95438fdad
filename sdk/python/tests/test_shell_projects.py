"""The Makefiles of other people's projects build with `ciro-sh` as the guide says, also after a header has changed.

Lua's Makefile is recursive. That of xxHash calls `$(shell)`, makes links, and updates files that git ignores.
The step `remote_shell` fetches their sources.
"""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
from shell_twins import WHOLE_TREE, edit, make_by_hints, snapshot
from test_shell import environment, run

SOURCES = os.environ.get("CIRO_TEST_SHELL_SOURCES")


@dataclass(frozen=True)
class Project:
    header: str
    old: str
    new: str
    probe: str  # a line whose output shows what the programs do
    arguments: tuple = ()


PROJECTS = {
    "lua5.4": Project(
        "src/lualib.h",
        '"math"',
        '"maths"',
        "echo 'print(math and math.pi, maths and maths.pi)' | src/luac -o - - | src/lua -",
    ),
    "xxhash": Project(
        "xxhash.h",
        "0x9E3779B185EBCA87ULL",
        "0x9E3779B185EBCA89ULL",
        "./xxh32sum LICENSE && ./xxh64sum LICENSE && ./xxh128sum LICENSE && cksum libxxhash.so",
        ("CFLAGS=-O0",),
    ),
}


def build_both(env, project, options):
    """Returns what the programs do, which is the same on both sides."""
    local = run(env, "make", "-j4", *project.arguments, cwd="local")
    assert local.returncode == 0, local.stderr
    make_by_hints(env, "remote", options, "-j4", *project.arguments, rounds=12)

    local, remote = (run(env, "sh", "-c", project.probe, cwd=side) for side in ["local", "remote"])
    assert local.returncode == 0, local.stderr
    assert (remote.returncode, remote.stdout) == (0, local.stdout), remote.stderr
    assert layout("remote") == layout("local")
    return local.stdout


def layout(directory):
    entries = snapshot(directory).items()
    return {name: (entry.kind, entry.mode) for name, entry in entries if name != ".ciroignore"}


@pytest.mark.skipif(not SOURCES, reason="the step remote_shell runs it")
@pytest.mark.parametrize("name", PROJECTS)
def test_a_real_tool_builds_a_project_again_after_an_edit_of_a_header(devnet, name):
    env, project, options = environment(devnet), PROJECTS[name], list(WHOLE_TREE)
    (archive,) = Path(SOURCES).glob(f"{name}_*.orig.tar.gz")
    for side in ["local", "remote"]:
        os.mkdir(side)
        subprocess.run(["tar", "-xf", archive, "-C", side, "--strip-components=1", "--no-same-owner"], check=True)

    first = build_both(env, project, options)
    for side in ["local", "remote"]:
        edit(side, project.header, project.old, project.new)
    assert build_both(env, project, options) != first
    print(f"{name} was built with {options}")
