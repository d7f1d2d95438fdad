"""How a browser enters `ciro ui`: a small page exchanges the code in its URL for the secret of this process.

The page stores the secret where the web UI keeps a token.

Invariants

* A code works once. It is in the URL's fragment, which browsers send to no server.
* The secret is in no URL and no cookie, since all ports of a host share their cookies. No node ever gets it.
* On Linux, every user can read the arguments of a browser. So a code that was passed there works for no other user.
"""

import contextlib
import hmac
import os
import secrets
import socket
import sys
from pathlib import Path

from aiohttp import web

PATH = "/enter"

# By this prefix, src/api/ui/api.js knows that it is behind the proxy.
_SECRET_PREFIX = "ciro_ui_"

_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>ciro ui</title>
<link rel="icon" href="ui/icon.svg">
<link rel="stylesheet" href="ui/style.css">
<script type="module" src="enter.js"></script>
<main><div class="login"><p class="card" role="status">Logging in…</p></div></main>
</html>
"""

_SCRIPT = """const KEY = "ciro-token /";
const code = location.hash.slice(1);
history.replaceState(null, "", location.pathname);
addEventListener("hashchange", () => location.reload());
try {
  const headers = { authorization: `Bearer ${localStorage.getItem(KEY)}`, "x-ciro-code": code };
  const answer = await (await fetch(location.pathname, { method: "POST", headers })).json();
  if (!answer.secret) throw new Error(`${answer.detail}. ${answer.hint}`);
  localStorage.setItem(KEY, answer.secret);
  location.replace(`/${answer.page}`);
} catch (error) {
  document.querySelector("p").textContent = `You are not logged in: ${error.message}`;
}
"""

# The text and the media type of each path.
FILES = {PATH: (_PAGE, "text/html"), f"{PATH}.js": (_SCRIPT, "text/javascript")}
POLICY = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"


class Entry:
    """`page` is the part of the web UI's address from `#` on, which a browser opens first."""

    def __init__(self, page: str) -> None:
        self._page = page
        self._secret = _SECRET_PREFIX + secrets.token_urlsafe(32)
        # The unused codes, and whether other users may have seen each.
        self._codes: dict[str, bool] = {}

    def new_url(self, port: int, *, is_visible_to_others: bool = False) -> str:
        code = secrets.token_hex(16)
        self._codes[code] = is_visible_to_others
        return f"http://127.0.0.1:{port}{PATH}#{code}"

    def has_secret(self, request: web.BaseRequest) -> bool:
        return _is_same(request.headers.get("Authorization", ""), f"Bearer {self._secret}")

    def exchange(self, request: web.BaseRequest) -> dict[str, str] | None:
        """A browser that has the secret may open a used link again."""
        if self._use_code(request) or self.has_secret(request):
            return {"secret": self._secret, "page": self._page}
        return None

    def _use_code(self, request: web.BaseRequest) -> bool:
        given = request.headers.get("X-Ciro-Code", "")
        if not any(_is_same(given, code) for code in self._codes):
            return False
        if self._codes[given] and _is_of_another_user(request):
            return False
        del self._codes[given]
        return True


def _is_same(given: str, secret: str) -> bool:
    return given.isascii() and hmac.compare_digest(given, secret)


def _is_of_another_user(request: web.BaseRequest) -> bool:
    """Whether Linux lists the other end of the connection as a socket of a user other than this one and root."""
    if sys.platform != "linux":
        return False
    if not request.transport:
        return True
    ends = [request.transport.get_extra_info(name) for name in ("peername", "sockname")]
    # The tables have each address as a number in the machine's byte order. In tcp6, it ends a longer one.
    wanted = [f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}" for host, port in ends]
    rows: list[list[str]] = []
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            rows += map(str.split, Path("/proc/net", table).read_text().splitlines())
    sockets = [row for row in rows if row[1].endswith(wanted[0]) and row[2].endswith(wanted[1])]
    return any(int(row[7]) not in (0, os.getuid()) for row in sockets)
