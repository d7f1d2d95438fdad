"""Lets `os.rename` and `os.replace` cross the mounts of a sandbox or a container, which are one disk on a laptop.

A run's virtual environment loads this at each start of Python. The new name appears whole, as after a real rename.
"""

import errno
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_rename, _replace = os.rename, os.replace


def rename(src: "Any", dst: "Any", **directories: "int | None") -> None:
    _move(_rename, src, dst, directories)


def replace(src: "Any", dst: "Any", **directories: "int | None") -> None:
    _move(_replace, src, dst, directories)


def _move(move: "Callable[..., None]", source: "Any", target: "Any", directories: "dict[str, int | None]") -> None:
    try:
        return move(source, target, **directories)
    except OSError as error:
        if error.errno != errno.EXDEV or any(it is not None for it in directories.values()):
            raise
    import shutil

    source, target = os.path.abspath(os.fsdecode(source)), os.path.abspath(os.fsdecode(target))
    is_tree = os.path.isdir(source) and not os.path.islink(source)
    if os.statvfs(os.path.dirname(source)).f_flag & os.ST_RDONLY:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS), source)
    # No save takes an entry of such a name.
    draft = os.path.join(os.path.dirname(target), f".env.ciro-{os.urandom(8).hex()}")
    try:
        if is_tree:
            shutil.copytree(source, draft, symlinks=True)
        else:
            shutil.copy2(source, draft, follow_symlinks=False)
        move(draft, target)
    finally:
        if os.path.lexists(draft):
            (shutil.rmtree if is_tree else os.unlink)(draft)
    (shutil.rmtree if is_tree else os.unlink)(source)


def install() -> None:
    os.rename, os.replace = rename, replace
    os.supports_dir_fd.add(rename)
