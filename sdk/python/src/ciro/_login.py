"""The login that this package shares with the command line, and the invitation that gives one.

The format of an invitation is described in src/domain/access/invitation.rs.
"""

import contextlib
import hashlib
import io
import itertools
import json
import logging
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from . import _own_files
from ._errors import CiroError
from ._identity import from_base58, peer_id_of

log = logging.getLogger("ciro")

_PREFIX = "ciro_j_"
_HAS_WORKER, _HAS_CLIENT = 1, 2
_TEXT_MAX, _PIECES_MAX, _LINES_MAX = 4000, 128, 8
_NO_LETTER = re.compile("[^A-Za-z0-9_]+")


@dataclass
class Login:
    urls: list[str]
    token: str = field(repr=False)

    def as_file(self) -> bytes:
        return json.dumps({"url": self.urls[0], "token": self.token, "other_urls": self.urls[1:]}).encode()


def login_path() -> Path:
    directory = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    return (directory if directory.is_absolute() else Path("~/.config").expanduser()) / "ciro-coordinator/login"


def stored_login() -> Login | None:
    try:
        login = json.loads(login_path().read_bytes())
        return Login([login["url"], *login.get("other_urls", [])], login["token"])
    except (FileNotFoundError, PermissionError):
        return None
    except (ValueError, KeyError, TypeError):
        hint = "`ciro login` writes it again."
        raise CiroError("invalid_login", f"{login_path()} is damaged", hint) from None


def replace_login(login: Login) -> None:
    _own_files.write(login_path(), login.as_file())


@dataclass
class Invitation:
    urls: list[str]
    secret: bytes = field(repr=False)

    def request(self) -> bytes:
        """The body of POST /access/login. This account's key lets it use the invitation again, and nobody else."""
        path = login_path().with_suffix(".key")
        if not path.exists():
            _own_files.write(path, os.urandom(32), replaces=False)
        return json.dumps({"secret": self.secret.hex(), "key": self._key().hex()}).encode()

    def _key(self) -> bytes:
        return hashlib.sha256(login_path().with_suffix(".key").read_bytes() + self.secret).digest()

    def earlier_login(self) -> Login | None:
        """The stored login, if this invitation gave it. That one knows where the cluster is now."""
        try:
            token_id = hashlib.sha256(b"ciro-invited-token-id-v1\0" + self.secret + self._key()).digest()[:8]
            login = stored_login()
            return login if login and from_base58(login.token.split("_")[2]) == token_id.lstrip(b"\0") else None
        except (OSError, CiroError, ValueError, IndexError):
            return None

    def keep(self, token: str) -> bool:
        """Stores the login, unless there is another one, whose token may have no other copy. False in that case."""
        _own_files.write(login_path(), Login(self.urls, token).as_file(), replaces=False)
        if token in login_path().read_text(errors="replace"):
            return True
        log.warning("another login is stored, so pass the invitation each time, or first remove %s", login_path())
        return False


def has_invitation(text: str) -> bool:
    """Whether the text has the start of an invitation, whole or not. Such a text must not be shown."""
    return _PREFIX in _NO_LETTER.sub("", text)


def invitation_in(named: str | Sequence[str] | None) -> Invitation | None:
    """Finds the line inside a mail or a chat message. None unless the text is meant as an invitation."""
    text = named if isinstance(named, str) else "\n".join(named or [])
    if not has_invitation(text):
        return None
    content = _content(text)
    if content[0] > _HAS_WORKER | _HAS_CLIENT:
        raise CiroError("invalid_invitation", "the invitation is from a newer version", "Upgrade this package.")
    if not content[0] & _HAS_CLIENT:
        raise CiroError("invalid_invitation", "this invitation is only for a worker", "Ask for another one.")
    rest = io.BytesIO(content[33 if content[0] & _HAS_WORKER else 1 :])
    secret = rest.read(32)
    return Invitation(_urls(rest), secret)


def _content(text: str) -> bytes:
    """Mail programs break, quote and escape the line, so only its checksum shows its end."""
    letters = _NO_LETTER.sub("", text)
    ends = sorted(set(itertools.accumulate(len(piece) for piece in _NO_LETTER.split(text.replace("_", " _")))))
    starts = [prefix.end() for prefix in re.finditer(_PREFIX, letters)][:_LINES_MAX]
    found = {content for start in starts if (content := _checked_bytes(letters, start, ends))}
    if not found:
        raise CiroError("invalid_invitation", "the invitation is incomplete or was changed", "Copy all of it.")
    if len(found) > 1:
        raise CiroError("invalid_invitation", "the text has several invitations", "Copy only one.")
    return found.pop()


def _checked_bytes(letters: str, start: int, ends: list[int]) -> bytes:
    """The bytes from `start` to the first end at which their checksum is right, without that. Or none."""
    with contextlib.suppress(ValueError):
        for end in [end for end in ends if start <= end <= start + _TEXT_MAX][:_PIECES_MAX]:
            data = from_base58(letters[start:end])
            if hashlib.sha256(data[:-4]).digest()[:4] == data[-4:]:
                return data[:-4]
    return b""


def _urls(nodes: io.BytesIO) -> list[str]:
    urls = []
    while key := nodes.read(32):
        addresses = nodes.read(int.from_bytes(nodes.read(1), "big")).decode(errors="replace").split()
        urls += [it.replace("://@", f"://{peer_id_of(key)}@") for it in addresses if not it.startswith("/")]
    if not urls:
        raise CiroError("invalid_invitation", "the invitation has no URL", "Its operator must set api.public_url.")
    return urls
