"""`ciro login`: stores the login that `ciro-coordinator login` would store, in the same files.

Invariants

* An older login is replaced only after a node has accepted the new token.
* No message repeats a secret, and no pasted token goes over plain HTTP to another machine.
"""

import argparse
import contextlib
import getpass
import os
import sys
from typing import Any

from .. import _text
from .._errors import ApiError, CiroError
from .._login import (
    Invitation,
    Login,
    has_invitation,
    invitation_in,
    login_path,
    replace_login,
    stored_login,
)
from .._members import Members, _is_loopback, members_path
from .._settings import DEFAULT_NODE, Cluster, checked_token, node_at, of_login
from .._transport import Transport
from .._urls import split

_PATIENCE_SECS = 15
_TEXT_BYTES_MAX = 1 << 20
_ASK_FOR_INVITATION = "The cluster's administrator makes an invitation with `ciro-coordinator invite NAME`."
_FURTHER_MACHINE = (
    "A line works on one machine. For a further one, copy ~/.config/ciro-coordinator/login from the first, or ask the "
    "administrator for `ciro-coordinator invite NAME --client-only --same-person`. Both keep your runs and balance."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = _FURTHER_MACHINE
    parser.add_argument(
        "words",
        nargs="*",
        metavar="INVITATION|URL",
        help="the line that `invite` printed, or a message with it; - reads it from standard input. Without it, or "
        "with the URLs of nodes, the command asks for an invitation or a token",
    )
    parser.add_argument("--invitation-file", metavar="FILE", help="a file with the line that `invite` printed")


async def main(arguments: argparse.Namespace) -> int:
    try:
        login = await _new_login(" ".join(arguments.words), arguments.invitation_file)
        caller = await store(login)
    except OSError as error:
        raise CiroError("login_not_stored", f"cannot write in {login_path().parent}: {error.strerror}") from None
    said = f"logged in to {login.urls[0]} as {caller['name']}, with these rights: {', '.join(caller['rights'])}"
    print("".join(filter(str.isprintable, said)), file=sys.stderr)
    return 0


async def store(login: Login) -> dict[str, Any]:
    """Stores a login if its nodes know its token, and learns the other members. Returns the answer of /access/me."""
    caller = await _caller(Transport(Cluster([node_at(url, login.token) for url in login.urls]), _PATIENCE_SECS))
    # The members that an earlier login has learned may be those before a restore.
    members_path().unlink(missing_ok=True)
    replace_login(login)
    # If this fails, the next command learns them.
    with contextlib.suppress(CiroError):
        await _caller(Transport(of_login(login, login.token), 0))
    return caller


async def _caller(transport: Transport) -> dict[str, Any]:
    try:
        caller: dict[str, Any] = await transport.call("GET", "/access/me")
    finally:
        await transport.close()
    # As long as no token is required, a node also answers callers with a wrong one.
    if not caller["token"]:
        raise ApiError.of(401, {"code": "token_unknown", "detail": "the cluster does not know this token"})
    return caller


async def _new_login(typed: str, file: str | None) -> Login:
    if typed and file:
        raise CiroError("usage", "an argument and --invitation-file exclude each other", "Pass only one of them.")
    if file or typed == "-":
        if not (invitation := invitation_in(_read(file or "-"))):
            raise CiroError("invalid_invitation", "the text has no invitation", _ASK_FOR_INVITATION)
        return await _exchange(invitation)
    if invitation := invitation_in(typed):
        return await _exchange(invitation)
    urls = _urls_in(typed)
    secret = _ask("token: " if urls else "invitation or token: ")
    if invitation := invitation_in(secret):
        return await _exchange(invitation)
    if "ciro_t_" not in secret:
        raise CiroError("invalid_token", "the input is neither an invitation nor a token", _ASK_FOR_INVITATION)
    return _with_token(urls or _usual_urls(), secret)


async def _exchange(invitation: Invitation) -> Login:
    """The account's key makes this safe to repeat, also after a crash."""
    urls = invitation.urls
    # With members, one node with a wrong certificate does not keep the others from being tried.
    members = Members(Login(urls, ""), is_stored=False)
    transport = Transport(Cluster([node_at(url, None) for url in urls], members), _PATIENCE_SECS)
    headers = {"Content-Type": "application/json"}
    try:
        answer = await transport.call("POST", "/access/login", body=invitation.request(), headers=headers)
    except ApiError as error:
        if error.code == "invitation_used":
            error.hint = _FURTHER_MACHINE
        raise
    finally:
        await transport.close()
    first = urls.index(transport.node_name) if transport.node_name in urls else 0
    return Login(urls[first:] + urls[:first], answer["token"])


def _with_token(urls: list[str], text: str) -> Login:
    for url in urls:
        if url.startswith("http:") and not _is_loopback(url):
            hint = "Use an invitation, or https://PEER_ID@HOST:PORT. `ciro-coordinator login` also takes plain HTTP."
            raise CiroError("plain_http", f"{url} is plain HTTP to another machine, so the token was not sent", hint)
    return Login(urls, checked_token(text))


def _urls_in(text: str) -> list[str]:
    if any(" " in url.strip() for url in text.split(",")):
        raise CiroError("invalid_invitation", "the text has no invitation", _ASK_FOR_INVITATION)
    parts = [split(url.strip()) for url in text.split(",") if url.strip()]
    return [url.replace("://", f"://{peer_id}@", 1) if peer_id else url for url, peer_id in parts]


def _usual_urls() -> list[str]:
    if named := _urls_in(os.environ.get("CIRO_NODE", "")):
        return named
    # A damaged file is about to be replaced.
    with contextlib.suppress(CiroError):
        if last := stored_login():
            return last.urls
    return [DEFAULT_NODE]


def _ask(prompt: str) -> str:
    if not sys.stdin.isatty():
        return _read("-")
    try:
        return getpass.getpass(prompt)
    except EOFError:
        return ""


def _read(file: str) -> str:
    """The line itself is ASCII, so the text around it may have any encoding."""
    if has_invitation(file):
        raise CiroError("usage", "--invitation-file has the invitation itself", "Run `ciro login LINE`.")
    try:
        with contextlib.nullcontext(sys.stdin.buffer) if file == "-" else open(file, "rb") as source:
            content = source.read(_TEXT_BYTES_MAX)
    except OSError as error:
        raise CiroError("invalid_invitation", f"cannot read the invitation from {file}: {error.strerror}") from None
    return _text.decode(content)
