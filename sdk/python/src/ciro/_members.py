"""The members that a login has learned from its cluster, in a file that this package shares with the command line.

Only a node that has proved its identity over TLS names members. The rules are those of
src/cli/connection/known_members.rs.
"""

import contextlib
import hashlib
import ipaddress
import json
import time
from pathlib import Path
from urllib.parse import urlsplit

from . import _own_files
from ._errors import CiroError
from ._identity import key_of
from ._login import Login, login_path
from ._urls import peer_id_in, split

HEADER = "X-Ciro-Members"

_ASK_EVERY_SECS = 10
_MEMBERS_MAX, _URLS_MAX = 31, 3


def members_path() -> Path:
    return login_path().with_suffix(".members")


class Members:
    """`is_stored`: this is the stored login, so what it learns is stored too."""

    def __init__(self, login: Login, *, is_stored: bool = True) -> None:
        self._named, self._path = login.urls, members_path() if is_stored else None
        self._login = hashlib.sha256(" ".join([login.token, *login.urls]).encode()).hexdigest()
        self._members: dict[str, list[str]] = {}
        self._learned_at: float | None = None
        # The URL that answered when another one could not be reached.
        self.first: str | None = None
        self.has_failed = False
        with contextlib.suppress(OSError, ValueError, LookupError, TypeError, AttributeError, CiroError):
            self._read()

    def _read(self) -> None:
        stored = json.loads(members_path().read_bytes())
        if stored["login"] == self._login and all(split(url) for urls in stored["members"].values() for url in urls):
            self._members, self.first = stored["members"], stored["first"]

    def urls(self) -> list[str]:
        """The login's URLs that are still of members, and then the spare ones."""
        remaining = [url for url in self._named if peer_id_in(url) in (None, *self._members)]
        # Each member has its turn before any has a second one.
        spare = [url for at in range(_URLS_MAX) for urls in self._members.values() for url in urls[at : at + 1]]
        return list(dict.fromkeys(remaining + spare)) or self._named

    def are_wanted(self) -> bool:
        return self._learned_at is None or time.monotonic() - self._learned_at >= _ASK_EVERY_SECS

    def note_answer(self, url: str, listed: str | None) -> bool:
        """Notes that a node has served a request, with the header if it had one. True if that has changed something."""
        before = (self._members, self.first)
        if listed is not None and url.startswith("https://"):
            self._learned_at = time.monotonic()
            with contextlib.suppress(ValueError):
                self._members = dict(sorted(self._member(url, it) for it in listed.split(",")[:_MEMBERS_MAX]))
        if self.has_failed:
            self.first = url
        if before == (self._members, self.first):
            return False
        # The directory may be read-only. Then only this process knows the members.
        with contextlib.suppress(OSError):
            self._write()
        return True

    def _member(self, told_by: str, entry: str) -> tuple[str, list[str]]:
        """A member keeps its URLs if the node knows none."""
        peer_id, *urls = entry.split()
        key_of(peer_id)
        urls = [url.replace("://@", f"://{peer_id}@", 1) for url in urls]
        usable = [url for url in urls if _is_usable(url, peer_id, told_by)]
        return peer_id, usable[:_URLS_MAX] or self._members.get(peer_id, [])

    def _write(self) -> None:
        if self._path:
            _own_files.write_json(self._path, {"login": self._login, "members": self._members, "first": self.first})


def _is_usable(url: str, peer_id: str, told_by: str) -> bool:
    """The command line checks either the peer ids of all its nodes, or their certificates."""
    try:
        is_verified_alike = peer_id_in(url) == (peer_id if peer_id_in(told_by) else None)
    except CiroError:
        return False
    return url.startswith("https://") and is_verified_alike and (not _is_loopback(url) or _is_loopback(told_by))


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
