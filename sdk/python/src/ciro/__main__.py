"""`python -m ciro`: the command `ciro`, and `move ADDRESS…`, which moves a login as `ciro-coordinator move` does."""

import asyncio
import sys

from ._command.login import store
from ._errors import ApiError, CiroError
from ._login import Login, stored_login

_USAGE = "usage: python -m ciro move ADDRESS..., with the addresses that `cluster address` shows the administrator"
_WRONG_USAGE, _UNREACHABLE, _REFUSED = 2, 3, 4


def main(arguments: list[str]) -> int:
    if arguments[:1] == ["move"]:
        return _move_command(arguments[1:])
    from ._command.main import main as command

    return command(arguments)


def _move_command(addresses: list[str]) -> int:
    # Multiaddrs are for workers.
    urls = [word.rstrip("/") for word in " ".join(addresses).replace(",", " ").split() if not word.startswith("/")]
    if not urls or not all(url.startswith("https://") for url in urls):
        print(_USAGE, file=sys.stderr)
        return _WRONG_USAGE
    try:
        name = asyncio.run(_move(urls))
    except CiroError as error:
        print(f"error: the login was not moved: {error}", file=sys.stderr)
        if error.code in ("no_login", "invalid_login", "invalid_node"):
            return _WRONG_USAGE
        return _REFUSED if isinstance(error, ApiError) and error.status < 500 else _UNREACHABLE
    print(f"logged in to {urls[0]} as {name}", file=sys.stderr)
    return 0


async def _move(urls: list[str]) -> str:
    if not (old := stored_login()):
        raise CiroError("no_login", "this account has no login", "A new person needs an invitation.")
    return str((await store(Login(urls, old.token)))["name"])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
