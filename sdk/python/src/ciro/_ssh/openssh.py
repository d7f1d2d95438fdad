"""The options with which OpenSSH reaches a job.

Invariant: the worker's owner controls the server, so it gets no agent, display, key, password or variable. The pipe is
authenticated by the token and by peer ids, so host keys add nothing.
"""

import argparse
import os
import re
import shlex
import shutil
import socket
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path, PureWindowsPath
from typing import NamedTuple

from .._errors import CiroError

SUFFIX = ".ciro"
# OpenSSH's own exit code, as for a broken connection.
BROKEN = 255

# Windows' own OpenSSH translates this name, and that of Git Bash would take `nul` for an ordinary file.
_NO_FILE = "/dev/null"

# What a server could take from the client. `ssh -G` prints the keys in lower case.
OFFERS = (
    "ForwardAgent",
    "ForwardX11",
    "PubkeyAuthentication",
    "PasswordAuthentication",
    "KbdInteractiveAuthentication",
    "HostbasedAuthentication",
)
_OPTIONS = {
    **dict.fromkeys(OFFERS, "no"),
    "User": "ciro",
    "IdentityAgent": "none",
    "StrictHostKeyChecking": "no",
    "UserKnownHostsFile": _NO_FILE,
    "UpdateHostKeys": "no",
    "ControlPath": "none",
    # A save pauses the server with its job.
    "ServerAliveInterval": "0",
    "LogLevel": "ERROR",
    # It is twice as fast as OpenSSH's first choice on most CPUs.
    "Ciphers": "aes256-gcm@openssh.com",
}
# The function of OpenSSH that logs the exit status which the server has sent, or -1 without one.
_SESSION_LOOP = ":client_loop():"


class Port(NamedTuple):
    of_job: int
    local: int

    def text(self) -> str:
        return f"port {self.of_job} of the job is at http://localhost:{self.local}"


def port_of(text: str) -> Port:
    found = re.fullmatch("([0-9]{1,5})(?::([0-9]{1,5}))?", text)
    if not found or not all(0 < int(number or 1) < 65536 for number in found.groups()):
        raise argparse.ArgumentTypeError("expected the job's port, such as 6006, or with a local one: 6006:7000")
    return Port(int(found[1]), int(found[2] or found[1]))


def add_port_option(group: "argparse._ActionsContainer") -> None:
    about = "make this port of the job available on this machine, under the same or the local number"
    group.add_argument("--port", action="append", default=[], type=port_of, metavar="PORT[:LOCAL]", help=about)


def check(ports: Sequence[Port]) -> None:
    """Fails if OpenSSH is missing, or a local port is taken."""
    program()
    for port in ports:
        try:
            socket.create_server(("127.0.0.1", port.local)).close()
        except OSError as error:
            hint = f"Choose another local one, as in --port {port.of_job}:{max(port.local % 65535 + 1, 8000)}."
            detail = f"cannot use port {port.local} of this machine: {os.strerror(error.errno or 0)}"
            raise CiroError("port_unavailable", detail, hint) from None


def program() -> str:
    if found := shutil.which("ssh"):
        return found
    raise CiroError(
        "no_ssh", "this needs the program ssh", "Install OpenSSH's client, such as the package openssh-client."
    )


def options(host: str) -> dict[str, str]:
    """`host` is the argument of `ciro connect`."""
    quoted = for_windows(_own_command()) if os.name == "nt" else shlex.join(_own_command())
    return {"ProxyCommand": f"{quoted.replace('%', '%%')} connect {host}", **_OPTIONS}


def for_windows(command: Sequence[str]) -> str:
    """The `ssh` of Git Bash gives the line to a shell, which would remove backslashes."""
    program, *arguments = command
    return " ".join([f'"{PureWindowsPath(program).as_posix()}"', *arguments])


def _own_command() -> list[str]:
    """Prefers the script, since `python -m` imports from the current directory, which a stranger may have filled."""
    name = "ciro.exe" if os.name == "nt" else "ciro"
    for directory in (Path(sys.argv[0]).absolute().parent, Path(sysconfig.get_path("scripts"))):
        if (directory / name).is_file():
            return [str(directory / name)]
    return [sys.executable, *["-P"] * (sys.version_info >= (3, 11)), "-m", "ciro"]


def command(job_id: str, ports: Sequence[Port], flags: Sequence[str] = (), line: str | None = None) -> list[str]:
    """It reads none of the user's settings, because some of them add up."""
    own = {**options(job_id), "ExitOnForwardFailure": "yes"}
    # The server lets the host `job` reach only the job's own sockets.
    forwards = [f"-L127.0.0.1:{port.local}:job:{port.of_job}" for port in ports]
    words = [program(), "-F", _NO_FILE, *(f"-o{key}={value}" for key, value in own.items()), *forwards, *flags]
    return [*words, "--", f"job{SUFFIX}", *([line] if line is not None else [])]


def log_flags(path: Path) -> list[str]:
    """Makes OpenSSH write its errors and the session's exit status to a file. Before 8.5, it writes only the errors."""
    return ["-E", str(path), "-oIgnoreUnknown=LogVerbose", f"-oLogVerbose=*{_SESSION_LOOP}*"]


def has_exit_status(log: str) -> bool:
    return re.search(rf"{re.escape(_SESSION_LOOP)}.*: Exit status [0-9]+$", log, re.MULTILINE) is not None


def has_had_session(log: str) -> bool:
    return _SESSION_LOOP in log


def errors_in(log: str) -> list[str]:
    return [line for line in log.splitlines() if _SESSION_LOOP not in line]
