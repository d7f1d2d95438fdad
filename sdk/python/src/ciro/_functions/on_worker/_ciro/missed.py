"""Notes the files and variables that the calls ask for in vain. Only the client knows whether it has them.

Libraries probe many paths and variables. So a question counts only if the user's own code asks it, or if that code or
the call's arguments name the thing. Questions of other processes, and of code in C, are not seen.
"""

from __future__ import annotations

import itertools
import os
import sys
import time
import types
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from .outside import Outside
from .own_code import is_own_code

NOTED_MAX = 100
# A job that asks more is not slowed down by the rest.
QUESTIONS_MAX = 5000
ITEMS_MAX = 100
# These only pass their caller's question on.
PLAIN_MODULES = {"os", "posixpath", "genericpath", "pathlib", "glob", "collections", "_collections_abc", __name__}
# These look at a path that need not exist.
NO_QUESTIONS = {"makedirs", "mkdir", "resolve", "realpath"}
EVENTS = {"open", "os.listdir", "os.scandir", "glob.glob/2", "pathlib.Path.glob", "pathlib.Path.rglob", "os.walk"}
EVENTS |= {"os.mkdir", "os.rename", "tempfile.mkdtemp", "tempfile.mkstemp"}
stat = os.stat


class Asker(NamedTuple):
    # The innermost one of the user's code.
    frame: types.FrameType | None
    is_direct: bool
    is_in_glob: bool
    # The innermost module of a library, or nothing.
    library: str


class Missed:
    """A process has one. It notes nothing while `arguments` is None."""

    def __init__(self, variables: Iterable[str]) -> None:
        self.arguments: Iterable[object] | None = None
        self._of_script, self._root, self._home = set(variables), os.getcwd(), os.environ.get("HOME", "/")
        self._variables: set[str] = set()
        # Whether the user's code has asked directly, for each pattern of `glob`.
        self._patterns: dict[str, bool] = {}
        self._questions = 0
        # The shared directories that a recursive search has not entered, because they are links.
        self._unsearched: list[str] = []
        # The missing directories in which the calls have tried to make a file.
        self._directories: set[str] = set()
        self._outside = Outside(self._root, self._home)
        # The paths that the first job has missed, and the time of its end.
        self._first: tuple[list[str], float] | None = None
        self._watch()

    def take(self, secrets: list[str], returned: set[str]) -> dict[str, object]:
        """The notes of one job. A variable has the digest of the value that the calls have given it.

        An import or a cache keeps a wrong value for later jobs. So those repeat the variables and the first paths.
        """

        def is_public(path: str) -> bool:
            return not any(secret in path for secret in secrets)

        patterns = [self._for_client(it) for it, is_direct in self._patterns.items() if not was_made(it, is_direct)]
        directories = [self._for_client(escaped(it)) for it in self._directories if not os.path.isdir(it)]
        paths = sorted(set(filter(is_public, patterns)))
        notes: dict[str, object] = {
            "paths": paths,
            "directories": sorted(filter(is_public, directories)),
            "variables": {name: digest_of(os.environ.get(name)) for name in sorted(self._variables)},
            "unsearched": self._unsearched,
            "outside": [it for it in self._outside.take(returned) if is_public(it[0])],
        }
        if self._first and self._first[0]:
            notes["first_paths"], notes["first_secs_ago"] = self._first[0], time.monotonic() - self._first[1]
        self._first = self._first or (paths, time.monotonic())
        self._patterns, self._directories, self._questions, self._unsearched = {}, set(), 0, []
        return {name: it for name, it in notes.items() if it}

    def _watch(self) -> None:
        missed = self

        class Environment(type(os.environ)):  # type: ignore[misc]
            def __getitem__(self, name: str) -> Any:
                try:
                    return super().__getitem__(name)
                except KeyError:
                    missed._guarded(missed._on_variable, name)
                    raise

            def __reduce__(self) -> tuple[Any, ...]:
                return dict, (dict(self),)

        def on_event(event: str, args: tuple[Any, ...]) -> None:
            if event in EVENTS:
                self._guarded(self._on_event, event, args)

        os.environ.__class__ = Environment
        sys.addaudithook(on_event)
        os.stat = Stat(lambda path: self._guarded(lambda: self._on_path(escaped(path))))
        for supporting in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            supporting.add(os.stat)

    def _guarded(self, note: Callable[..., None], *args: object) -> None:
        """Its own questions are not noted, and no fault in it may fail a call."""
        if self.arguments is None or self._questions >= QUESTIONS_MAX or is_noting():
            return
        try:
            note(*args)
        except Exception:
            return

    def _on_variable(self, name: str) -> None:
        asker = find_asker()
        self._questions += 1
        is_named = name in self._of_script or (asker and (asker.is_direct or name in self._texts(asker)))
        if is_named and len(self._variables) < NOTED_MAX:
            self._variables.add(name)

    def _on_event(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open":
            if not args[2] & os.O_CREAT and not os.access(args[0], os.F_OK):
                self._on_path(escaped(args[0]))
            elif args[2] & (os.O_WRONLY | os.O_RDWR):
                self._on_write(args[0])
        elif event == "os.mkdir":
            if not os.access(args[0], os.F_OK):
                self._on_write(args[0])
        elif event == "os.rename":
            self._on_write(args[1])
        elif event.startswith("tempfile."):
            self._outside.add_temporary(os.fsdecode(args[0]))
        elif event == "os.walk":
            if not args[3]:
                self._on_search(args[0])
        elif event.startswith("os."):
            self._on_path(os.path.join(escaped(args[0] or "."), "*"))
        elif event == "glob.glob/2":
            self._on_path(os.path.join(escaped(args[2] or "."), os.fsdecode(args[0])), is_glob=True)
        else:
            if event.endswith("rglob") or str(args[1]).startswith("**"):
                self._on_search(args[0])
            self._on_path(os.path.join(escaped(args[0]), "**" * event.endswith("rglob"), args[1]), is_glob=True)

    def _on_write(self, given: Any) -> None:
        path = os.path.abspath(os.fsdecode(given))
        is_outside, has_directory = self._outside.is_new(path), os.access(os.path.dirname(path), os.F_OK)
        if (has_directory and not is_outside) or not (asker := find_asker(skipped=set())):
            return
        # Dask passes its user's paths to fsspec.
        is_named = asker.is_direct or asker.library.startswith("fsspec.")
        is_named = is_named or any(is_below(escaped(path), text) for text in self._texts(asker))
        if is_outside:
            self._outside.add(path, is_named)
        is_own = is_named or path.startswith(f"{self._root}/")
        if is_own and not has_directory and len(self._directories) < NOTED_MAX:
            self._directories.add(os.path.dirname(path))

    def _on_search(self, top: Any) -> None:
        if os.path.abspath(top) == self._root and find_asker():
            links = (it.name for it in list(os.scandir(self._root)) if it.is_symlink() and it.is_dir())
            self._unsearched = sorted(it for it in links if it != "outputs" and not it.startswith(".ciro-"))

    def _on_path(self, given: str, is_glob: bool = False) -> None:
        pattern = os.path.normpath(os.path.join(escaped(os.getcwd()), given))
        if pattern in self._patterns or "/.ciro-packages" in pattern or len(self._patterns) >= NOTED_MAX:
            return
        if not (asker := find_asker()) or (asker.is_in_glob and not is_glob):
            return
        self._questions += 1
        if not (asker.is_direct or any(is_below(pattern, text) for text in self._texts(asker))):
            return
        # The working directory has some files, and only the client knows whether it has others.
        first = self._for_client(pattern).partition("/")[0]
        if first != "outputs" and ("*" in first or "?" in first or not has_match(pattern)):
            self._patterns[pattern] = asker.is_direct

    def _texts(self, asker: Asker) -> Iterator[str]:
        """The texts and paths that the asking function and the call have."""
        values: list[Any] = list(self.arguments or ())
        if frame := asker.frame:
            values += [
                *frame.f_code.co_consts,
                *frame.f_locals.values(),
                *map(frame.f_globals.get, frame.f_code.co_names),
            ]
        for value in values:
            items = value.values() if type(value) is dict else value if type(value) in (list, tuple) else [value]
            texts = (it for it in itertools.islice(items, ITEMS_MAX) if issubclass(type(it), str | os.PathLike))
            yield from (os.fsdecode(it) for it in texts if len(os.fspath(it)) < 4096)

    def _for_client(self, pattern: str) -> str:
        """Relative to the working directory, or to the home directory, if it is near those."""
        root, home = escaped(self._root), escaped(self._home)
        if pattern.startswith(f"{home}/") and len(home) > 1 and not f"{root}/".startswith(f"{home}/"):
            return "~" + pattern.removeprefix(home)
        is_near = pattern.startswith(os.path.dirname(root) + "/") and os.path.dirname(root) != "/"
        return os.path.relpath(pattern, root) if is_near or pattern.startswith(f"{root}/") else pattern


class Stat:
    """Replaces `os.stat`, which has no audit event. A function would become a method in a class of `pathlib`."""

    __module__, __name__ = "os", "stat"

    def __init__(self, on_missing: Callable[[Any], None]) -> None:
        self._on_missing = on_missing

    def __call__(self, path: Any, **options: Any) -> os.stat_result:
        try:
            return stat(path, **options)
        except FileNotFoundError:
            if options.get("dir_fd") is None:
                self._on_missing(path)
            raise

    def __reduce__(self) -> str:
        return "stat"


def is_noting() -> bool:
    frame = sys._getframe(2)
    while frame.f_back and frame.f_code is not Missed._guarded.__code__ and not is_own_code(frame.f_code):
        frame = frame.f_back
    return frame.f_code is Missed._guarded.__code__


def find_asker(skipped: set[str] = NO_QUESTIONS) -> Asker | None:
    """None if the question is no sign of a missing thing, as those of an import are."""
    frame: types.FrameType | None = sys._getframe()
    library, is_in_glob = "", False
    while frame and not is_own_code(frame.f_code):
        module, function = str(frame.f_globals.get("__name__")), frame.f_code.co_name
        if module == f"{__package__}.calling":
            return Asker(None, not library, is_in_glob, library)
        if module.startswith(("importlib", "_frozen_importlib")) or function in skipped:
            return None
        if not library and module not in PLAIN_MODULES and module.partition(".")[0] not in PLAIN_MODULES:
            library = module
        is_in_glob |= module == "glob" or (module.startswith("pathlib") and "glob" in function)
        frame = frame.f_back
    return Asker(frame, not library and frame is not None, is_in_glob, library)


def escaped(path: Any) -> str:
    return os.fsdecode(path).replace("[", "[[]").replace("*", "[*]").replace("?", "[?]")


def is_below(pattern: str, text: str) -> bool:
    """Whether the text is the pattern, or names the file or a directory above it."""
    if text.strip("./") == "":
        return False
    return any(f"{pattern}/".startswith(os.path.abspath(it) + "/") for it in (text, escaped(text)))


def matches(pattern: str) -> Iterator[str]:
    import glob

    return glob.iglob(pattern, recursive=True)


def has_match(pattern: str) -> bool:
    return any(matches(pattern))


def was_made(pattern: str, is_direct: bool) -> bool:
    """Code looks for a directory before it makes it, and a library for a file before it writes it."""
    is_one_path = "*" not in pattern.replace("[*]", "")
    return is_one_path and any(os.path.isdir(path) or not is_direct for path in matches(pattern))


def digest_of(value: str | None) -> str | None:
    if value is None:
        return None
    import hashlib

    return hashlib.sha256(os.fsencode(value)).hexdigest()[:16]


def has_downloaded_model() -> bool:
    """From Hugging Face, into a home directory that ends with this process."""
    cache = getattr(sys.modules.get("huggingface_hub.constants"), "HF_HUB_CACHE", "")
    is_in_home = cache.startswith(os.environ.get("HOME", "/")) and "/.cache/" in cache and os.path.isdir(cache)
    return is_in_home and any(name.startswith("models--") for name in os.listdir(cache))
