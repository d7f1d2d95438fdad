"""Runs uv with the user's indexes: uv's own settings, or else pip's.

Invariants

* The credentials of an index reach no message.
* A package comes from the first index that has its name, and PyPI is the last. So a stranger's package with a higher
  version does not replace a private one. Only PyTorch's index may be an exception.
"""

import configparser
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from uv import find_uv_bin

from .._transport import log

_UV_VARIABLES = (
    "UV_INDEX",
    "UV_DEFAULT_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
    "UV_CONFIG_FILE",
)
_UV_KEYS = re.compile(r"^\s*(\[\[(tool\.uv\.)?index\]\]|(no-|extra-)?index(-url)?\s*=|find-links\s*=)", re.MULTILINE)
_PIP_KEYS = ("index-url", "extra-index-url", "find-links", "no-index", "trusted-host", "cert")
_NOT_REACHED = re.compile("error sending request|Request failed after|HTTP status server error|lack of valid auth")
_OF_PYTORCH = re.compile(r".*/(cu\d+|cpu|xpu|rocm[\d.]+)/?")
_SUMMARY_MAX = 300
# uv warns about an empty file of ours, which says nothing to the user.
_EMPTY_FILE = "does not contain any dependencies"


class UvFailed(Exception):
    """Has uv's message."""

    def is_of_the_network(self) -> bool:
        """Then another try may succeed, so nothing may be concluded from it."""
        return bool(_NOT_REACHED.search(" ".join(str(self).split())))

    def summary(self) -> str:
        """One line."""
        first = re.split(r"\n(?=\S)", str(self))[0]
        text = " ".join(re.sub(r"[^\x20-\x7e]", " ", first).split())
        return text if len(text) <= _SUMMARY_MAX else f"{text[:_SUMMARY_MAX]}…"


class Uv:
    """For the settings that hold in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        texts = [path.read_text("utf-8", "replace") for path in _uv_files(directory) if path.is_file()]
        own = [*filter(_UV_KEYS.search, texts), *(os.environ[name] for name in _UV_VARIABLES if name in os.environ)]
        # PIP_INDEX_URL holds also beside uv's files.
        pip = _pip_variables(["index-url"]) if own else _pip_settings()
        self._env, self._flags = {**_uv_variables(pip), **os.environ}, _uv_flags(pip)
        self._has_own_settings = bool(own)
        # What decides on the source of a package.
        self.stamp = [
            own,
            pip,
            [stamp_of(Path(place)) for place in self._env.get("UV_FIND_LINKS", "").split(",") if place],
        ]

    def mix_with_pytorch(self, of_lines: Sequence[str]) -> None:
        """PyTorch's index has old copies of common packages. If there is no other extra index, it hides no release."""
        extra = [*of_lines, *self._env.get("UV_INDEX", "").split()]
        if extra and all(map(_OF_PYTORCH.fullmatch, extra)) and not self._has_own_settings:
            self._env.setdefault("UV_INDEX_STRATEGY", "unsafe-best-match")

    def run(self, *arguments: str | Path, env: Mapping[str, str] = {}) -> str:
        """Returns standard output, and passes on the announcements of large downloads."""
        return self.ask(*arguments[:2], *self._flags, *arguments[2:], env=env)

    def ask(self, *arguments: str | Path, env: Mapping[str, str] = {}) -> str:
        """For a command that takes no options about indexes."""
        command = [find_uv_bin(), *map(str, arguments)]
        with tempfile.TemporaryFile("w+", encoding="utf-8") as output:
            with subprocess.Popen(
                command,
                cwd=self._directory,
                env={**self._env, **env},
                stdout=output,
                stderr=subprocess.PIPE,
                encoding="utf-8",
                errors="replace",
            ) as process:
                lines = [_relay(without_credentials(line)) for line in process.stderr or []]
            if process.returncode:
                raise UvFailed("".join(it for it in lines if _EMPTY_FILE not in it).strip())
            output.seek(0)
            return output.read()


def complaint_about_lock(directory: Path) -> str:
    """Empty if the project's uv.lock is up to date. uv gets only the user's settings, as in the user's shell."""
    asked = subprocess.run([find_uv_bin(), "lock", "--check"], cwd=directory, capture_output=True, encoding="utf-8")
    return without_credentials(asked.stderr.strip()) if asked.returncode else ""


def advice_on(message: str, image_option: str) -> str:
    if "index-strategy" in message:
        return (
            "A package comes from the first index that has its name. Name the URL of the wheel that you need in place "
            "of its index. If you trust all indexes equally, set the variable UV_INDEX_STRATEGY=unsafe-best-match."
        )
    if re.search("wheel|[Bb]uild|source distribution", message):
        return (
            "A compiled package needs a wheel. Name a version that has one, or the path of a wheel that you have built "
            f"on Linux with `pip wheel`, or install the package in an image of your own and pass {image_option}."
        )
    return f"Correct that requirement, or install the packages in an image of your own and pass {image_option}."


def without_credentials(text: str) -> str:
    return re.sub(r"(?<=://)[^/\s]*@", "", text)


def stamp_of(directory: Path) -> Sequence[object]:
    """Changes when a wheel in the directory does."""
    return sorted((it.name, it.stat().st_size, it.stat().st_mtime_ns) for it in directory.glob("*.whl"))


def _relay(line: str) -> str:
    if line.startswith("Downloading "):
        log.warning("%s", line.strip().replace("D", "d", 1))
    return line


def _config_home() -> Path:
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.environ.get("APPDATA") or Path.home() / ".config")


def _uv_files(directory: Path) -> list[Path]:
    near = [above / name for above in [directory, *directory.parents] for name in ("uv.toml", "pyproject.toml")]
    return [*near, _config_home() / "uv/uv.toml", Path("/etc/uv/uv.toml")]


def _pip_settings() -> dict[str, str]:
    """Later files win, as in pip."""
    name, named = "pip.ini" if os.name == "nt" else "pip.conf", os.environ.get("PIP_CONFIG_FILE")
    of_system = [Path("/etc/xdg/pip"), Path("/etc"), Path("/Library/Application Support/pip")]
    of_user = [Path.home() / ".pip", Path.home() / "Library/Application Support/pip", _config_home() / "pip"]
    places = [*of_system, *([] if named and os.path.exists(named) else of_user), Path(sys.prefix)]
    files = configparser.RawConfigParser(strict=False)
    files.read([] if named == os.devnull else [*(place / name for place in places), named or ""], "utf-8-sig")
    items = [item for section in ("global", "install") if section in files for item in files[section].items()]
    settings = {key.lstrip("-").replace("_", "-"): value for key, value in items}
    return {**{key: settings[key] for key in _PIP_KEYS if key in settings}, **_pip_variables(_PIP_KEYS)}


def _pip_variables(keys: Sequence[str]) -> dict[str, str]:
    values = {key: os.environ.get("PIP_" + key.upper().replace("-", "_")) for key in keys}
    return {key: value for key, value in values.items() if value}


def _uv_variables(pip: dict[str, str]) -> dict[str, str]:
    """Variables, because other users can read the arguments of a process."""
    urls = [*pip.get("extra-index-url", "").split(), pip.get("index-url", "https://pypi.org/simple")]
    *first, last = sorted(urls, key=lambda url: "//pypi.org/" in url)
    links = [it if "://" in it else os.path.abspath(os.path.expanduser(it)) for it in pip.get("find-links", "").split()]
    variables = {
        "UV_INDEX": " ".join(first),
        "UV_DEFAULT_INDEX": last if first or "index-url" in pip else "",
        "UV_FIND_LINKS": ",".join(it for it in links if "://" in it or os.path.exists(it)),
        "UV_INSECURE_HOST": " ".join(pip.get("trusted-host", "").split()),
        "SSL_CERT_FILE": pip.get("cert", ""),
    }
    return {name: value for name, value in variables.items() if value}


def _uv_flags(pip: dict[str, str]) -> list[str]:
    return ["--no-index"] if pip.get("no-index", "").lower() in ("1", "true", "yes", "on") else []
