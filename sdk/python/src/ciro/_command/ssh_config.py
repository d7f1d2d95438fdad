"""`ciro ssh-config`: lets ssh, scp, rsync and editors reach each of the client's jobs as the host `NAME.ciro`.

Invariant: the user's own configuration gets one line, and only if the user has asked for that.
"""

import argparse
import contextlib
import os
import re
import subprocess
import sys
from pathlib import Path

from .. import _own_files
from .._errors import CiroError
from .._login import login_path
from .._runs.screen import say
from .._ssh import openssh
from .common import connected

_HARMLESS_VARIABLE = re.compile("LANG|LANGUAGE|LC_.*|COLORTERM|NO_COLOR|TERM=.*")
_STRANGERS = (
    "warning: strangers can join this cluster as workers. A worker's owner controls the server, and can run code on "
    "this machine through VS Code, or through an old scp or rsync. Use those only with runs that have --trusted."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    about = "include the entry in ~/.ssh/config without asking"
    parser.add_argument("--install", action="store_true", help=about)


async def main(arguments: argparse.Namespace) -> int:
    openssh.program()
    own, config = _write_own(), Path.home() / ".ssh/config"
    line = f'Include "{_path_for_include(own)}"'
    is_included = config.is_file() and os.fsencode(line) in config.read_bytes().splitlines()
    if not is_included and (arguments.install or _is_wanted(config)):
        _prepend(config, line)
        is_included = True
    if is_included:
        say(f"ssh, scp, rsync and editors reach each of your jobs as the host NAME{openssh.SUFFIX}")
        _warn_of_offers(config)
    else:
        say(f"make this the first line of {config}, or run `ciro ssh-config --install`:")
        print(line)
    await _warn_of_strangers()
    return 0


def _path_for_include(path: Path) -> str:
    """The `ssh` of Git Bash takes `C:/…` for a relative path."""
    if os.name == "nt" and path.is_relative_to(Path.home()):
        return f"~/{path.relative_to(Path.home()).as_posix()}"
    return path.as_posix()


def _write_own() -> Path:
    path = login_path().with_name("ssh_config")
    lines = [f"  {key} {value}" for key, value in openssh.options("%n").items()]
    text = "\n".join(["# `ciro ssh-config` writes this file.", f"Host *{openssh.SUFFIX}", *lines, ""])
    _own_files.write(path, os.fsencode(text))
    return path


def _is_wanted(config: Path) -> bool:
    if not sys.stdin.isatty():
        return False
    print(f"Add one line to {config}? [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _prepend(config: Path, line: str) -> None:
    """The first value of an option wins, so ours must come before the user's `Host *`."""
    old = config.read_bytes() if config.exists() else b""
    # OpenSSH refuses a file that others can write.
    _own_files.write(config.resolve(), os.fsencode(line) + b"\n" + old)


def _warn_of_offers(config: Path) -> None:
    command = [openssh.program(), "-G", "-F", str(config), f"job{openssh.SUFFIX}"]
    shown = subprocess.run(command, capture_output=True, text=True, errors="replace")
    if shown.returncode:
        raise CiroError("bad_ssh_config", f"ssh cannot read {config}: {shown.stderr.strip()}")
    settings = (line.partition(" ") for line in shown.stdout.splitlines())
    if found := sorted({key for key, _, value in settings if _is_offer(key, value)}):
        say(f"warning: {config} still gives a job's server these, which its owner could misuse: {', '.join(found)}")
        say(f"Write `Host * !*{openssh.SUFFIX}` above them. `ciro ssh` uses none of your settings.")


def _is_offer(key: str, value: str) -> bool:
    if key in ("sendenv", "setenv"):
        return not _HARMLESS_VARIABLE.fullmatch(value)
    is_switch = key in map(str.lower, (*openssh.OFFERS, "GSSAPIDelegateCredentials"))
    return key == "remoteforward" or (is_switch and value not in ("no", "false"))


async def _warn_of_strangers() -> None:
    is_safe = False
    with contextlib.suppress(CiroError):
        async with connected() as transport:
            is_safe = (await transport.call("GET", "/job-types", patience=0))["closed"]
    if not is_safe:
        say(_STRANGERS)
