"""Fills `outputs` with a copy of the code, with the data, and with what git and login shells look for.

In a sandbox the data lies under `outputs` already. Elsewhere each data file is copied, or gets a link.

Invariants

* A file that an earlier attempt has saved stays. So does one of an earlier run, unless today's code has a source file
  of that name. If the user has changed another file of that name too, the run does not start.
* Likewise, a file that it has removed stays removed.
* An earlier run leaves no empty directory: it may be the rest of data that this run does not have.
* A copy is in the list of sent files before it exists, and appears whole. So no save takes it for a result.
"""

from __future__ import annotations

import contextlib
import filecmp
import json
import os
import shlex
import shutil
import sys
import time
from collections.abc import Iterator

from . import changes, sent
from .environment import Unsuitable
from .names import some
from .plan import (
    CODE,
    DATA,
    END,
    HOME,
    LEFT_OUT,
    LOG,
    OWNER,
    PARTS,
    PROJECT,
    SHELL_SUFFIXES,
    SOURCE_SUFFIXES,
    TIMES,
    UTILIZATION,
    Head,
    Plan,
)

# A container cannot lay one directory over another. With more data, a copy would make each start slow.
_COPIED_BYTES_MAX = 1 << 30
# /etc/profile replaces the PATH in the login shells of tmux and of editors.
_PROFILES = (f"{HOME}/.profile", f"{HOME}/.zprofile")
_PROFILE = b'PATH="${CIRO_PATH:-$PATH}"\n'
_SCRIPT_BYTES_MAX = 1 << 20

Sources = dict[str, "os.DirEntry[str]"]


def project_directory(outputs: str, name: str) -> str:
    """The worker may have mounted it a second time, under its name on the client's machine."""
    usual, named = os.path.join(outputs, PROJECT), os.path.join(outputs, name)
    return named if is_second_name(named, outputs) else usual


def is_second_name(path: str, outputs: str) -> bool:
    usual = os.path.join(outputs, PROJECT)
    return path != usual and os.path.isdir(path) and os.path.isdir(usual) and os.path.samefile(path, usual)


def lay_out(plan: Plan, files: str, outputs: str, has_own_view: bool, is_part: bool = False) -> None:
    """The data of a part is links, since several copies would take the disk."""
    is_new_job = _take_over(outputs)
    has_earlier_run = is_new_job and plan["earlier_run_ns"] is not None
    if has_earlier_run:
        _remove_empty_directories(outputs)
    trees = [os.path.join(files, name) for name in sorted(os.listdir(files)) if name.startswith(DATA)]
    data = {name: source for tree in trees for name, source in _files_with_directories(tree, outputs)}
    sources = dict(_files_with_directories(os.path.join(files, CODE), outputs))
    saved = {name for name in sources if os.path.lexists(os.path.join(outputs, name))}
    replaced = {name for name in saved if is_new_job and name.endswith(SOURCE_SUFFIXES)}
    if has_earlier_run:
        replaced |= _edited(plan, {name: sources[name] for name in saved - replaced}, files, outputs)
    kept = saved - replaced
    _copy(
        {name: it for name, it in sources.items() if name not in kept}, outputs, _times(files, plan["earlier_run_ns"])
    )
    if is_overlay := os.path.ismount(outputs):
        _list_directories_over(data, outputs)
        kept.update(name for name in data if has_earlier_run and _differs(os.path.join(outputs, name), data[name]))
    else:
        kept.update(_add_data(data, outputs, has_own_view and not is_part))
    kept.update(_link(plan["links"], outputs))

    def is_as_sent(name: str) -> bool:
        if is_overlay and name in data:
            return not _differs(os.path.join(outputs, name), data[name])
        return name not in kept and not (is_new_job and name in sources and name.endswith(SOURCE_SUFFIXES))

    removed = changes.repeat(outputs, [*sources, *data, *plan["links"]], is_as_sent, has_own_view)
    _add_profiles(outputs)
    if plan["head"]:
        _add_repository(plan["head"], os.path.join(outputs, PROJECT, ".git"))
    if is_new_job:
        _tell("today's code replaces the earlier run's", replaced)
        _tell("these stay as the earlier run has left them", kept)
        _tell("the earlier run has moved or removed these, and they stay so", removed)


def is_of_this_job(outputs: str) -> bool:
    with contextlib.suppress(OSError), open(os.path.join(outputs, OWNER)) as file:
        return file.read() == os.environ["CIRO_JOB_ID"]
    return False


def _take_over(outputs: str) -> bool:
    """Removes the marks of an earlier attempt or run. Returns whether this job has not been here before."""
    for name in (END, LEFT_OUT, UTILIZATION):
        _remove(os.path.join(outputs, name))
    if is_of_this_job(outputs):
        return False
    mark = os.path.join(outputs, OWNER)
    _remove(os.path.join(outputs, LOG))
    _remove(mark)
    with open(mark, "w") as file:
        file.write(os.environ["CIRO_JOB_ID"])
    return True


def _edited(plan: Plan, saved: Sources, files: str, outputs: str) -> set[str]:
    """The files that the user has changed since the earlier run, which has changed them too."""
    times = _times_on_client(files)
    newer = (name for name in saved if times[name] > (plan["earlier_run_ns"] or 0))
    edited = {name for name in newer if not filecmp.cmp(saved[name].path, os.path.join(outputs, name), shallow=False)}
    if names := sorted(name.partition("/")[2] for name in edited.difference(plan["included"])):
        yours = " ".join(f"--include {shlex.quote(os.path.relpath(name, plan['directory']))}" for name in names)
        earlier = " ".join(f"--exclude {shlex.quote(f'/{name}')}" for name in names)
        raise Unsuitable(
            f"both you and the run of --from have changed {some(names)}.\n"
            f"ciro: To use yours, add: {yours}\nciro: To use those of that run, add: {earlier}"
        )
    return edited


def _times_on_client(files: str) -> dict[str, int]:
    with open(os.path.join(files, TIMES), "rb") as file:
        return dict(json.load(file))


def _remove_empty_directories(outputs: str) -> None:
    kept = tuple(os.path.join(outputs, name) + "/" for name in (HOME, PARTS))
    for directory, _, _ in os.walk(outputs, topdown=False):
        if not (directory + "/").startswith(kept) and directory != os.path.join(outputs, PROJECT):
            with contextlib.suppress(OSError):
                os.rmdir(directory)


def _times(files: str, earlier_run_ns: int | None) -> dict[str, int]:
    """They keep their order, which make relies on. No two are equal, so a file that replaces another one is noticed."""
    times, last, now = {}, 0, time.time_ns()
    for name, modified in _times_on_client(files).items():
        is_edited = earlier_run_ns is not None and modified > earlier_run_ns
        last = times[name] = max(modified, last + 1, now if is_edited else 0)
    return times


def _copy(sources: Sources, outputs: str, times: dict[str, int], mode: int = 0o644) -> None:
    scripts = {name: text for name, it in sources.items() if (text := _with_line_feeds(it))}
    sizes = {name: len(scripts[name]) if name in scripts else it.stat().st_size for name, it in sources.items()}
    sent.add_files(outputs, ((name, size, times.get(name, 0)) for name, size in sizes.items()))
    # No save takes a file of that name.
    draft = os.path.join(outputs, ".env.ciro-draft")
    for name, source in sources.items():
        if name in scripts:
            with open(draft, "wb") as file:
                file.write(scripts[name])
        else:
            shutil.copyfile(source.path, draft)
        os.chmod(draft, mode | 0o111 if source.stat().st_mode & 0o100 else mode)
        os.utime(draft, ns=(time.time_ns(), times.get(name, 0)))
        os.replace(draft, os.path.join(outputs, name))


def _with_line_feeds(source: os.DirEntry[str]) -> bytes:
    """Empty unless it is a script with the line ends of Windows. A shell would take each CR for part of a word."""
    is_script = source.name.endswith(SHELL_SUFFIXES)
    if source.stat().st_size > _SCRIPT_BYTES_MAX or not (is_script or source.stat().st_mode & 0o100):
        return b""
    with open(source.path, "rb") as file:
        first = file.readline()
        text = first + file.read() if first.endswith(b"\r\n") and (is_script or first.startswith(b"#!")) else b""
    return b"" if b"\0" in text else text.replace(b"\r\n", b"\n")


def list_as_sent(outputs: str, names: list[str]) -> None:
    """The worker then saves these files only if they change."""
    about = {name: os.stat(os.path.join(outputs, name)) for name in names}
    sent.add_files(outputs, ((name, it.st_size, it.st_mtime_ns) for name, it in about.items()))


def _add_data(data: Sources, outputs: str, may_copy: bool) -> list[str]:
    """Returns the names that a saved file has already."""
    if may_copy and sum(source.stat().st_size for source in data.values()) <= _COPIED_BYTES_MAX:
        free = {name: source for name, source in data.items() if not os.path.lexists(os.path.join(outputs, name))}
        _copy(free, outputs, {name: source.stat().st_mtime_ns for name, source in free.items()}, 0o444)
        return [name for name in data if name not in free]
    if may_copy:
        print("ciro: warning: data above 1 GiB is links in a container: use `find -L` and `tar -h`", file=sys.stderr)
    return _link({name: source.path for name, source in data.items()}, outputs)


def _link(targets: dict[str, str], outputs: str) -> list[str]:
    """Returns the names that a saved file has already."""
    place, taken = os.open(outputs, os.O_RDONLY), []
    for name, target in targets.items():
        try:
            os.symlink(target, name, dir_fd=place)
        except FileExistsError:
            taken.append(name)
    os.close(place)
    sent.add_files(outputs, ((name, 0, -1) for name in targets))
    return taken


def _list_directories_over(data: Sources, outputs: str) -> None:
    """There the worker looks for the overlay's marks of removed files."""
    directories: set[str] = set()
    for name in data:
        while (name := os.path.dirname(name)) and name not in directories:
            directories.add(name)
    sent.add_wishes(outputs, (b"under %b" % os.fsencode(name) for name in directories))


def _differs(path: str, source: os.DirEntry[str]) -> bool:
    """A file that a save has brought back has another mode than the read-only data."""
    with contextlib.suppress(OSError):
        found, own = os.lstat(path), source.stat()
        return (found.st_mtime_ns, found.st_mode) != (own.st_mtime_ns, own.st_mode)
    return True


def _add_profiles(outputs: str) -> None:
    for name in _PROFILES:
        path = os.path.join(outputs, name)
        if os.path.lexists(path):
            continue
        sent.add_files(outputs, [(name, len(_PROFILE), 0)])
        with open(path, "wb") as file:
            file.write(_PROFILE)
        os.utime(path, ns=(0, 0))


def _add_repository(head: Head, directory: str) -> None:
    """It has no objects, so git knows only the names of the commit and the branch."""
    contents = {"HEAD": f"ref: {head['branch']}", head["branch"]: head["commit"]} if head["branch"] else {}
    if len(head["commit"]) == 64:
        contents["config"] = "[core]\nrepositoryformatversion = 1\n[extensions]\nobjectformat = sha256"
    for name in ("objects", "refs", os.path.dirname(head["branch"])):
        os.makedirs(os.path.join(directory, name), exist_ok=True)
    for name, text in {"HEAD": head["commit"], **contents}.items():
        with open(os.path.join(directory, name), "w") as file:
            print(text, file=file)


def _files_with_directories(tree: str, outputs: str) -> Iterator[tuple[str, os.DirEntry[str]]]:
    """The files of a tree with their relative paths. It makes their directories in `outputs`, and writable."""
    directories = [""]
    while directories:
        directory = directories.pop()
        os.makedirs(os.path.join(outputs, directory), exist_ok=True)
        if not os.access(os.path.join(outputs, directory), os.W_OK):
            os.chmod(os.path.join(outputs, directory), 0o755)
        for entry in os.scandir(os.path.join(tree, directory)):
            if entry.is_dir():
                directories.append(f"{directory}{entry.name}/")
            else:
                yield directory + entry.name, entry


def _remove(path: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def _tell(what: str, names: set[str]) -> None:
    if names:
        print(f"ciro: {what}: {some(sorted(name.partition('/')[2] for name in names))}", file=sys.stderr)
