"""Decides whether a worker can fetch a package by itself, by asking for it as a stranger would.

Invariant: an address that has or needs credentials counts as private, so it stays on this machine.
"""

import concurrent.futures
import functools
import http.client
import ipaddress
import os
import re
import socket
import subprocess
import urllib.error
import urllib.parse
import urllib.request

from ..._packages import locks
from ..._packages.locks import Entry, Lock

_PUBLIC_HOSTS = ("files.pythonhosted.org", "download.pytorch.org", "download-r2.pytorch.org")
_LOCAL = "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.168.0.0/16"
_PRIVATE_NETWORKS = [ipaddress.ip_network(it) for it in [*_LOCAL.split(), "::1/128", "fc00::/7", "fe80::/10"]]
# Some indexes have the token as a directory. A digest or a commit there is none.
_TOKEN = re.compile(r"/(?![0-9a-f]{40}/|[0-9a-f]{60,64}/)(?=[\w-]*\d)(?=[\w-]*[A-Za-z])[\w-]{16,}/")
_TIMEOUT_SECS = 20
_ASKED_AT_ONCE = 16


def public_among(lock: Lock) -> set[str]:
    """Blocks."""
    with concurrent.futures.ThreadPoolExecutor(_ASKED_AT_ONCE) as pool:
        answers = pool.map(is_public, lock.values())
        return {name for name, answer in zip(lock, answers, strict=True) if answer}


def is_public(entry: Entry) -> bool:
    """Blocks."""
    urls = [source.get("url", "") for source in locks.sources_of(entry)]
    if all(urllib.parse.urlsplit(url).netloc in _PUBLIC_HOSTS for url in urls):
        return True
    if "vcs" in entry:
        return is_open_address(urls[0]) and _is_open_repository(urls[0])
    has_token = any(_TOKEN.search(url.replace(f"/{entry['name']}/", "/")) for url in urls)
    return not has_token and all(map(is_open_address, urls)) and _is_open_file(urls[0])


def is_open_address(url: str) -> bool:
    parts = urllib.parse.urlsplit(url)
    if parts.scheme not in ("http", "https") or "@" in parts.netloc or parts.query:
        return False
    return _is_public_host(parts.scheme, parts.hostname or "")


@functools.cache
def _is_public_host(scheme: str, host: str) -> bool:
    """Behind a proxy, only the proxy resolves names."""
    if "." not in host and ":" not in host:
        return False
    has_proxy = scheme in urllib.request.getproxies() and not urllib.request.proxy_bypass(host)
    try:
        found = socket.getaddrinfo(host, None, flags=socket.AI_NUMERICHOST if has_proxy else 0)
    except OSError:
        return has_proxy
    addresses = (ipaddress.ip_address(it[4][0]) for it in found)
    return not any(address in network for address in addresses for network in _PRIVATE_NETWORKS)


def _is_open_file(url: str) -> bool:
    request = urllib.request.Request(url, method="HEAD", headers={"User-Agent": "ciro"})
    try:
        with urllib.request.build_opener().open(request, timeout=_TIMEOUT_SECS):
            return True
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return False
    except (OSError, http.client.HTTPException):
        return False


def _is_open_repository(url: str) -> bool:
    """git gets none of the user's settings, since those may have credentials or rewrite the address."""
    kept = {name: value for name, value in os.environ.items() if not re.match("GIT_(?!SSL)|SSH_ASKPASS|NETRC", name)}
    without_user = {"HOME": os.devnull, "GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_SYSTEM": os.devnull}
    variables = kept | without_user | {"GIT_TERMINAL_PROMPT": "0", "GIT_DIR": os.devnull}
    try:
        command = ["git", "ls-remote", "--", url, "HEAD"]
        return not subprocess.run(command, env=variables, capture_output=True, timeout=_TIMEOUT_SECS).returncode
    except (OSError, subprocess.TimeoutExpired):
        return False
