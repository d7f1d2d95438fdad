"""Runs a group of calls on a worker: `python runner.py FILES OUTPUTS <payload`. It does not import the package.

The result is two files in OUTPUTS. `.ciro-results` is a JSON list with `{"value": …}` or `{"error": …}` for each call.
An object with the key "$" stands for a value that JSON does not have. The bytes of such values are in `.ciro-bytes`,
in their order. Neither file has a time or a path of this machine, so equal calls give equal bytes.
"""

from __future__ import annotations

import io
import json
import os
import pickle
import site
import sys
from collections.abc import Callable, Coroutine
from typing import IO, Any


class Unpickler(pickle.Unpickler):
    """Reads the sets that `pickling.Pickler` has sorted."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self._sets: dict[int, object] = {}

    def persistent_load(self, written: Any) -> object:
        number, kind, items = written
        return self._sets.setdefault(number, kind(items))


class ResultPickler(pickle.Pickler):
    """Names the classes of the client's script, which cannot be imported here."""

    def persistent_id(self, value: object) -> tuple[str, str] | None:
        if isinstance(value, type) and (value.__module__ == "__main__" or value.__module__ not in sys.modules):
            return value.__module__, value.__qualname__
        return None


class Encoder:
    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def encode(self, value: Any) -> object:
        if value is None or isinstance(value, str | float) or (isinstance(value, int) and value.bit_length() < 8192):
            return value
        if isinstance(value, list):
            return [self.encode(item) for item in value]
        if isinstance(value, dict) and all(type(key) is str and key != "$" for key in value):
            return {key: self.encode(item) for key, item in value.items()}
        return self._encode_tagged(value)

    def pickled(self, value: object) -> object:
        return self._written("pickle", lambda file: ResultPickler(file).dump(value))

    def _encode_tagged(self, value: Any) -> object:
        numpy = sys.modules.get("numpy")
        if isinstance(value, int):
            return {"$": ["int", hex(value)]}
        if isinstance(value, tuple):
            return {"$": ["tuple", self.encode(list(value))]}
        if isinstance(value, dict):
            return {"$": ["dict", [self.encode(list(pair)) for pair in value.items()]]}
        if isinstance(value, bytes | bytearray):
            return self._written("bytes", lambda file: file.write(value))
        if isinstance(value, os.PathLike):
            return self._written("file", lambda file: copy(value, file), os.path.basename(value))
        if numpy and isinstance(value, numpy.generic) and value.dtype.kind in "biuf":
            return self.encode(value.item())
        # A subclass, such as a masked array, would lose its meaning.
        if numpy and type(value) in (numpy.ndarray, numpy.memmap) and not value.dtype.hasobject:
            return self._written("array", lambda file: numpy.save(file, value, allow_pickle=False))
        raise TypeError(
            f"a result cannot contain this {type(value).__name__}: return JSON values, bytes, NumPy arrays without "
            "objects or the Path of a file, or set pickle_results=True and trusted=True"
        )

    def _written(self, kind: str, write: Callable[[IO[bytes]], object], *more: str) -> object:
        start = self._file.tell()
        write(self._file)
        return {"$": [kind, self._file.tell() - start, *more]}


def copy(path: os.PathLike[str], to: IO[bytes]) -> None:
    with open(path, "rb") as file:
        while part := file.read(1 << 20):
            to.write(part)


def describe(error: BaseException, files: str, secrets: list[str]) -> object:
    import traceback

    frames = error.__traceback__
    while frames and frames.tb_frame.f_code.co_filename == __file__:
        frames = frames.tb_next
    texts = ["".join(traceback.format_exception_only(error)), "".join(traceback.format_exception(None, error, frames))]
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        texts = [text.replace(secret, "[secret]") for text in texts]
    summary, whole = (text.replace(files + "/", "")[-65536:].strip() for text in texts)
    return {"error": [[kind.__name__ for kind in type(error).__mro__], summary, whole]}


def call(function: Callable[..., object], arguments: Any) -> object:
    args, kwargs = Unpickler(io.BytesIO(arguments)).load() if isinstance(arguments, bytes) else arguments
    value = function(*args, **kwargs)
    if isinstance(value, Coroutine):
        import asyncio

        return asyncio.run(value)
    return value


def prepare(files: str, outputs: str, settings: Any) -> None:
    """Gives a command the surroundings that a container has."""
    here = f"Python {sys.version_info.major}.{sys.version_info.minor} on {os.uname().machine}"
    if not here.startswith(settings["needs"]):
        sys.exit(f"the function needs {settings['needs'].strip()}, and this is {here}: see image= and platform=")
    os.environ.update({**settings["env"], **json.loads(os.environ.pop("FUNCTION_SECRETS", "{}"))})
    os.chdir(files)
    if not os.path.exists("outputs"):
        os.symlink(outputs, "outputs")
    sys.path[:1] = paths = [f"{files}/.ciro-modules", f"{files}/.ciro-packages"]
    site.addsitedir(paths[1])
    # For the processes that the function starts. Compiled modules would change the shared files.
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [*paths, os.environ.get("PYTHONPATH")]))
    os.environ["PYTHONDONTWRITEBYTECODE"], sys.dont_write_bytecode = "1", True


def main(files: str, outputs: str) -> None:
    settings, calls = pickle.load(sys.stdin.buffer)
    prepare(files, outputs, settings)
    secrets, function, results = [os.environ[name] for name in settings["secrets"]], None, list[object]()
    # Outside OUTPUTS until the end, so that checkpoints have only the function's own files.
    with open(f"{files}/.ciro-bytes", "wb") as file:
        encode = Encoder(file).pickled if settings["pickles"] else Encoder(file).encode
        for arguments in calls:
            start = file.tell()
            try:
                if function is None:
                    with open(f"{files}/.ciro-function", "rb") as pickled:
                        function = Unpickler(pickled).load()
                results.append({"value": encode(call(function, arguments))})
            except (Exception, SystemExit) as error:
                file.truncate(file.seek(start))
                results.append(describe(error, files, secrets))
    os.replace(file.name, f"{outputs}/.ciro-bytes")
    with open(f"{outputs}/.ciro-results", "w") as text:
        text.write(json.dumps(results, separators=(",", ":")))


if __name__ == "__main__":
    main(*sys.argv[1:])
