"""Recognizes credentials by a file's name and by its text. `src/cli/uploads/credentials.rs` has the same rules.

A finding stops an upload, so the patterns take only what is hardly anything else. Placeholders such as `${TOKEN}` pass.
"""

import functools
import os
import re

from . import _text

# Patterns of `.gitignore`. No worker writes the first ones either.
NAMES = (
    ".git .env .env.* .envrc .netrc .ssh .aws id_rsa id_ecdsa id_ed25519 "
    "*.env _netrc id_dsa .gnupg .kube .kaggle kaggle.json .pypirc .npmrc .git-credentials .pgpass .s3cfg .boto "
    ".vault-token .comet.config rclone.conf credentials.json client_secret*.json service[-_]account*.json "
    "secrets.json secrets.toml secrets.yaml secrets.yml"
).split()
DATA_NAMES = ("data", "dataset", "datasets")
PACKAGE_NAMES = ("site-packages", "dist-packages", "node_modules")
TEXT_BYTES_MAX = 1 << 20

# A file with a NUL in so many first bytes is no text.
_HEAD_BYTES = 4096
# Each begins with fixed bytes, for which a search is fast.
_KEYS = [
    re.compile(expression)
    for expression in (
        rb"-----BEGIN [A-Z ]*PRIVATE KEY[A-Z ]*-----(?:\s|\\[rn])*(?:[A-Za-z0-9+/]{16}|Proc-Type:|Version:)",
        rb"hf_(?<!\whf_)[A-Za-z0-9]{30,}\b",
        rb"sk-(?<!\wsk-)(?:(?:proj|ant|svcacct)-[\w-]{40}|[A-Za-z0-9]{48}\b)",
        rb"gh(?<!\wgh)[pousr]_[A-Za-z0-9]{36}\b",
        rb"github_pat_\w{60}",
        rb"glpat-[\w-]{20}",
        rb"ciro_t_[A-Za-z0-9]{8,}_[A-Za-z0-9]{40}",
        rb"""secret_access_key["']?\s*[=:]\s*["']?[A-Za-z0-9/+]{40}""",
        rb"""SECRET_ACCESS_KEY["']?\s*[=:]\s*["']?[A-Za-z0-9/+]{40}""",
    )
]
_KEY_FILE = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY")
_URL = re.compile(rb"://([\w.%+@~-]*:(?:[\w.~!&+=^:-]|%[0-9A-Fa-f]{2})[\w.~!&+=^:%$*-]*)@(\[::1\]|[\w.-]*)")
_PLACEHOLDER = re.compile(rb"[^:]*:((your|my)[-_]?)?pass(word)?", re.IGNORECASE)
_LOOPBACK = re.compile(rb"([\w.-]+\.)?localhost|127(\.\d+){3}|\[::1\]", re.IGNORECASE)
_ANNEX = re.compile(r"/\.git/(?:modules/.+/)?annex/objects/")


def are_in(text: bytes) -> bool:
    if _KEY_FILE.match(text) or any(key.search(text) for key in _KEYS):
        return True
    return any(
        not _PLACEHOLDER.fullmatch(login) and not _LOOPBACK.fullmatch(host) for login, host in _URL.findall(text)
    )


def text_of(path: str | os.PathLike[str], size: int) -> bytes:
    """Empty for a file that is large or binary."""
    if not 0 < size <= TEXT_BYTES_MAX:
        return b""
    with open(path, "rb", buffering=0) as file:
        head = file.read(_HEAD_BYTES)
        if b"\0" in head and not _text.is_utf16(head):
            return b""
        return _text.as_utf8(head + file.read() if size > _HEAD_BYTES else head)


def are_in_file(path: str | os.PathLike[str]) -> bool:
    about = os.stat(path)
    return _are_in_version(os.fspath(path), about.st_size, (about.st_ino, about.st_mtime_ns, about.st_ctime_ns))


@functools.lru_cache(1 << 15)
def _are_in_version(path: str, size: int, _stamp: object) -> bool:
    return are_in(text_of(path, size))


def are_behind(link: str | os.PathLike[str]) -> bool:
    """Whether a link leads to one of the names. The store of git-annex has data, although it lies in `.git`."""
    return has_name(_ANNEX.sub("/", os.path.realpath(link).replace(os.sep, "/")))


def has_name(path: str) -> bool:
    """Whether any part of it is one of the names."""
    return any(map(_any_name().fullmatch, path.split("/")))


@functools.cache
def _any_name() -> re.Pattern[str]:
    return re.compile("|".join(name.replace(".", r"\.").replace("*", ".*") for name in NAMES))
