"""Prepares a directory of installed packages for a worker.

Invariant: the directory keeps no path and no time of this machine, and no URL of an index.
"""

import importlib.metadata
import os
import re
import subprocess
import sys
from pathlib import Path

from .._errors import CiroError

# The start of a script that names the client's Python. A long path needs the second form.
_SHEBANG = re.compile(rb"\A(#!.*python.*\n|#!/bin/sh\n'''exec' .*\n' '''\n)")


def make_portable(tree: Path) -> None:
    _replace_launchers(tree)
    _remove_traces(tree)


def compile_modules(tree: Path, top: str) -> None:
    """An archive has no times. Some packages have files that do not compile, which is no error."""
    options = ["-qq", "-j0", "--invalidation-mode=unchecked-hash", "-d", top, str(tree)]
    env = {**os.environ, "PYTHONPYCACHEPREFIX": ""}
    done = subprocess.run([sys.executable, "-m", "compileall", *options], env=env, capture_output=True)
    # After Ctrl-C, the cache would keep modules that every job has to compile again.
    if done.returncode not in (0, 1) or re.search(b"KeyboardInterrupt|BrokenProcessPool", done.stderr):
        raise CiroError("packages", "the compilation of the packages was interrupted", "Try again.")


def _replace_launchers(tree: Path) -> None:
    """On Windows, uv makes a program of Windows for each entry point."""
    for info in tree.glob("*.dist-info"):
        for point in importlib.metadata.PathDistribution(info).entry_points:
            if point.group in ("console_scripts", "gui_scripts") and (tree / f"bin/{point.name}.exe").exists():
                (tree / f"bin/{point.name}.exe").unlink()
                script = (
                    f"#!/usr/bin/env python3\nimport sys\nimport {point.module} as own\nsys.exit(own.{point.attr}())\n"
                )
                (tree / "bin" / point.name).write_bytes(script.encode())


def _remove_traces(tree: Path) -> None:
    for script in filter(Path.is_file, tree.glob("bin/*")):
        if start := _SHEBANG.match(content := script.read_bytes()):
            script.write_bytes(b"#!/usr/bin/env python3\n" + content[start.end() :])
    for path in [*tree.glob("*.dist-info/direct_url.json"), *tree.glob("*.dist-info/uv_*.json")]:
        path.unlink()
    for record in tree.glob("*.dist-info/RECORD"):
        text = re.sub(rb"(?m)^.*\.dist-info/(direct_url|uv_\w+)\.json,.*\n", b"", record.read_bytes())
        record.write_bytes(re.sub(rb"(?m)^((?:\.\./)*bin/[^,]*),.*", rb"\1,,", text))
