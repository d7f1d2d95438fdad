"""`python -m ciro move ADDRESS…`: what `ciro-coordinator move` does for a login, with only this package."""

import asyncio
import contextlib
import sys

from ._errors import ApiError, CiroError
from ._login import Login, replace_login, stored_login
from ._members import members_path
from ._settings import Cluster, node_at, of_login
from ._transport import Transport

_USAGE = "usage: python -m ciro move ADDRESS..., with the addresses that `cluster address` shows the administrator"
_PATIENCE_SECS = 15
_WRONG_USAGE, _UNREACHABLE, _REFUSED = 2, 3, 4


def main(arguments: list[str]) -> int:
    # Multiaddrs are for workers.
    urls = [word.rstrip("/") for word in " ".join(arguments[1:]).replace(",", " ").split() if not word.startswith("/")]
    if arguments[:1] != ["move"] or not urls or not all(url.startswith("https://") for url in urls):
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
    name = await _name_of_caller(Transport(Cluster([node_at(url, old.token) for url in urls]), _PATIENCE_SECS))
    # The members that the login has learned may be those before a restore.
    members_path().unlink(missing_ok=True)
    login = Login(urls, old.token)
    replace_login(login)
    with contextlib.suppress(CiroError):
        await _name_of_caller(Transport(of_login(login, old.token), 0))
    return name


async def _name_of_caller(transport: Transport) -> str:
    try:
        caller = await transport.call("GET", "/access/me")
    finally:
        await transport.close()
    # As long as no token is required, a node also answers callers with a wrong one.
    if not caller["token"]:
        raise ApiError.of(401, {"code": "token_unknown", "detail": "the cluster does not know this token"})
    return str(caller["name"])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
