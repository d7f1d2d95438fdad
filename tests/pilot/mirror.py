"""Plays PyPI and conda-forge for the pilot's machines, which have no internet.

    mirror.py hosts                       prints the names from which workers fetch their tools
    mirror.py fill DIR PIP REQUIREMENT... downloads all that the pilot installs
    mirror.py serve DIR CERTIFICATE KEY   answers for all names, with HTTPS

Workers fetch uv and micromamba from fixed addresses and check their digests, so those files have their real paths here.
"""

import functools
import hashlib
import http.server
import json
import os
import runpy
import ssl
import subprocess
import sys
import tempfile
import urllib.parse
import urllib.request
import zipfile
from compression import zstd
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The first is Debian's, and the second is that of environment.yml.
PYTHONS = ("3.11", "3.14")


def tool_urls():
    sys.path.insert(0, str(HERE.parents[1] / "sdk/python/src/ciro/_runs/on_worker"))
    pinned = runpy.run_module("_ciro_run.tools")["PINNED"]
    return [pinned[name, os.uname().machine][0] for name in ("uv", "micromamba")]


def download(url, root):
    file = root / urllib.parse.urlsplit(url).path.lstrip("/")
    file.parent.mkdir(parents=True, exist_ok=True)
    urllib.request.urlretrieve(url, file)


def fill_index(root, pip, requirements):
    with tempfile.TemporaryDirectory(dir=root) as wheels:
        for python in PYTHONS:
            options = ["--quiet", "--disable-pip-version-check", "--only-binary", ":all:", "--python-version", python]
            subprocess.run([pip, "download", *options, "--dest", wheels, *requirements], check=True)
        for wheel in Path(wheels).iterdir():
            project = root / "simple" / wheel.name.partition("-")[0].lower().replace("_", "-")
            project.mkdir(parents=True, exist_ok=True)
            wheel.rename(project / wheel.name)
    for project in (root / "simple").iterdir():
        (project / "index.html").write_text("".join(map(publish, sorted(project.glob("*.whl")))))


def publish(wheel):
    """Returns its link. Like PyPI, the index tells digests and metadata, so that uv resolves without the wheels."""
    with zipfile.ZipFile(wheel) as archive:
        name = next(it for it in archive.namelist() if it.endswith(".dist-info/METADATA") and it.count("/") == 1)
        Path(f"{wheel}.metadata").write_bytes(archive.read(name))
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    return f'<a href="{wheel.name}#sha256={digest}" data-core-metadata="true">{wheel.name}</a>\n'


def fill_channel(root):
    """The channel has exactly the packages of environment.yml."""
    solve = ["micromamba", "create", "--dry-run", "--json", "--yes", "--prefix", root / "unused"]
    plan = json.loads(subprocess.check_output([*solve, "--file", HERE / "conda/environment.yml"]))
    listings = {}
    for record in plan["actions"]["LINK"]:
        download(record["url"], root)
        listing = listings.setdefault(record["subdir"], {"packages": {}, "packages.conda": {}})
        listing["packages.conda" if record["fn"].endswith(".conda") else "packages"][record["fn"]] = record
    for platform, listing in listings.items():
        (root / "conda-forge" / platform / "repodata.json.zst").write_bytes(zstd.compress(json.dumps(listing).encode()))


def serve(root, certificate, key):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server = http.server.ThreadingHTTPServer(("", 443), functools.partial(Handler, directory=root))
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()


class Handler(http.server.SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["hosts"]:
            print(*(urllib.parse.urlsplit(url).hostname for url in tool_urls()))
        case ["fill", directory, pip, *requirements]:
            for url in tool_urls():
                download(url, Path(directory))
            fill_index(Path(directory), pip, requirements)
            fill_channel(Path(directory))
        case ["serve", directory, certificate, key]:
            serve(directory, certificate, key)
        case _:
            sys.exit(__doc__)
