"""The login that this package shares with the command line, and the invitation that gives one.

The format of an invitation is described in src/domain/access/invitation.rs.
"""

import contextlib
import hashlib
import io
import json
import logging
import os
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from ._errors import CiroError
from ._identity import from_base58, peer_id_of

log = logging.getLogger("ciro")

_PREFIX = "ciro_j_"
_HAS_WORKER, _HAS_CLIENT = 1, 2
_TEXT_MAX = 4000


@dataclass
class Login:
    urls: list[str]
    token: str = field(repr=False)


def _path() -> Path:
    directory = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    return (directory if directory.is_absolute() else Path("~/.config").expanduser()) / "ciro-coordinator/login"


def stored_login() -> Login | None:
    try:
        login = json.loads(_path().read_bytes())
        return Login([login["url"], *login.get("other_urls", [])], login["token"])
    except (FileNotFoundError, PermissionError):
        return None
    except (ValueError, KeyError, TypeError):
        raise CiroError("invalid_login", f"{_path()} is damaged", "`ciro-coordinator login` writes it again.") from None


@dataclass
class Invitation:
    urls: list[str]
    secret: bytes = field(repr=False)

    def request(self) -> bytes:
        """The body of POST /access/login. This account's key lets it use the invitation again, and nobody else."""
        _refuse_beside_client_code()
        path = _path().with_suffix(".key")
        if not path.exists():
            _create(path, os.urandom(32))
        key = hashlib.sha256(path.read_bytes() + self.secret).hexdigest()
        return json.dumps({"secret": self.secret.hex(), "key": key}).encode()

    def keep(self, token: str) -> None:
        """Stores the login, unless there is another one, whose token may have no other copy."""
        login = {"url": self.urls[0], "token": token, "other_urls": self.urls[1:]}
        _create(_path(), json.dumps(login).encode())
        if token not in _path().read_text(errors="replace"):
            log.warning("another login is stored, so pass the invitation each time, or first remove %s", _path())


def invitation_in(named: object) -> Invitation | None:
    """None unless the text is meant as an invitation."""
    text = "".join(named.split()).strip("\ufeff'\"") if isinstance(named, str) else ""
    if not text.startswith(_PREFIX):
        return None
    try:
        data = from_base58(text[len(_PREFIX) : _TEXT_MAX])
    except ValueError:
        data = b""
    content, checksum = data[:-4], data[-4:]
    if not content or hashlib.sha256(content).digest()[:4] != checksum:
        raise CiroError("invalid_invitation", "the invitation is incomplete or was changed", "Copy all of it.")
    if content[0] > _HAS_WORKER | _HAS_CLIENT:
        raise CiroError("invalid_invitation", "the invitation is from a newer version", "Upgrade this package.")
    if not content[0] & _HAS_CLIENT:
        raise CiroError("invalid_invitation", "this invitation is only for a worker", "Ask for another one.")
    rest = io.BytesIO(content[33 if content[0] & _HAS_WORKER else 1 :])
    secret = rest.read(32)
    return Invitation(_urls(rest), secret)


def _urls(nodes: io.BytesIO) -> list[str]:
    urls = []
    while key := nodes.read(32):
        addresses = nodes.read(int.from_bytes(nodes.read(1), "big")).decode(errors="replace").split()
        urls += [it.replace("://@", f"://{peer_id_of(key)}@") for it in addresses if not it.startswith("/")]
    if not urls:
        raise CiroError("invalid_invitation", "the invitation has no URL", "Its operator must set api.public_url.")
    return urls


def _refuse_beside_client_code() -> None:
    config = _path().parents[1] / "ciro/worker.toml"
    if config.is_file() and "runs_client_code = true" in config.read_text(errors="replace").splitlines():
        detail = f"every client could read the token, because of runs_client_code in {config}"
        raise CiroError("unsafe_account", detail, "Use another account, or run the worker as a service.")


def _create(path: Path, content: bytes) -> None:
    """Writes a whole file that only this user can read. An existing file stays."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, draft = tempfile.mkstemp(dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        with contextlib.suppress(FileExistsError):
            os.link(draft, path)
    finally:
        os.unlink(draft)
