"""`ciro move`: moves the login as `ciro-coordinator move` does, and has the exit codes of that command."""

import argparse

from .._errors import ApiError, CiroError
from .._login import Login, stored_login
from .._runs.screen import say
from .login import store

_WRONG_USAGE, _UNREACHABLE, _REFUSED = 2, 3, 4
_ADDRESSES = "the addresses that `ciro-coordinator cluster address` shows the administrator"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("addresses", nargs="*", metavar="ADDRESS", help=_ADDRESSES)


async def main(arguments: argparse.Namespace) -> int:
    words = " ".join(arguments.addresses).replace(",", " ").split()
    # Multiaddrs are for workers.
    urls = [word.rstrip("/") for word in words if not word.startswith("/")]
    try:
        name = await _move(urls)
    except CiroError as error:
        say(f"error: the login was not moved: {error}")
        if error.code in ("usage", "no_login", "invalid_login", "invalid_node"):
            return _WRONG_USAGE
        return _REFUSED if isinstance(error, ApiError) and error.status < 500 else _UNREACHABLE
    say(f"logged in to {urls[0]} as {name}")
    return 0


async def _move(urls: list[str]) -> str:
    if not urls or not all(url.startswith("https://") for url in urls):
        raise CiroError("usage", "it needs URLs that begin with https://", f"Pass {_ADDRESSES}.")
    if not (old := stored_login()):
        raise CiroError("no_login", "this account has no login", "A new person needs an invitation.")
    return str((await store(Login(urls, old.token)))["name"])
