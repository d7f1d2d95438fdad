"""Turns the files of a run into the shared files of its job, and uploads those that the cluster lacks.

Small files travel in archives, and large ones by themselves. So a change sends only its own archive or file again, and
a worker keeps the rest from the last run.
"""

import asyncio
import hashlib
import io
import json
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any

from .. import _tree
from .._errors import ApiError, CiroError
from .._file_cache import FileCache, Stamp
from .._own_files import cache_directory
from .._packages import packed
from .._tasks import in_order
from .._transport import Transport
from .._uploads import Uploads, digest_of
from . import screen, standard_input
from .on_worker._ciro_run.plan import CODE, DATA, INPUT, RECIPE, RUNNER, TIMES
from .packages import RunPackages
from .selection import Entry, Selection, shown

# The limits of a job's shared files, less the names that are not those of data.
_ITEMS_MAX, _DATA_ARCHIVES_MAX = 512, 57
_ARCHIVE_ENTRIES_MAX = 50_000
# Data is cut into archives of this size, or into this many if they would be more.
_ARCHIVE_BYTES, _ARCHIVES_WANTED = 256 << 20, 32
# An entry of an archive takes at most so many bytes beside its content.
_ENTRY_BYTES = 1024
_ASKED_AT_ONCE, _SENT_AT_ONCE = 64, 4
_ON_WORKER = Path(__file__).with_name("on_worker")


class Piece:
    """One item of `shared`: a file, or an archive of entries."""

    def __init__(self, name: str, entries: Sequence[Entry], is_archive: bool) -> None:
        self.name, self.entries, self.is_archive = name, entries, is_archive
        # Until the digest is known, it is an upper bound.
        self.size = sum(entry.size() + _ENTRY_BYTES * is_archive for entry in entries)
        self.sha256 = ""
        # The times of a directory do not count, since its archive has only its name.
        self._stamp = Stamp({it.path: it.about for it in entries if it.is_file()}, [it.name for it in entries])
        # Content that keeps its first file keeps its place, so the cache needs no cleaning.
        self._cache = FileCache(name if is_archive else "file", [it.path for it in entries[:1]])

    def item(self) -> dict[str, Any]:
        return {"name": self.name, "sha256": self.sha256, "size": self.size, "unpack": self.is_archive}

    def recall(self) -> bool:
        """Whether the digest is known without reading."""
        if not self.sha256 and (known := self._cache.get("digest", self._stamp)):
            self.sha256, self.size = known
        return bool(self.sha256)

    def read(self, advance: Callable[[int], object]) -> None:
        may_remember = self._stamp.holds_on_disk()
        self.sha256, self.size = self._digest(advance)
        if may_remember and self._stamp.is_current():
            self._remember([self.sha256, self.size])

    def _remember(self, digest: object) -> None:
        self._cache.put("digest", self._stamp, digest)
        self._cache.save()

    def _digest(self, advance: Callable[[int], object]) -> tuple[str, int]:
        if not self.is_archive:
            with self.open() as file:
                found = digest_of(file)
            advance(found[1])
            return found
        digest = _Digest(advance)
        self._pack(digest)
        return digest.sha256.hexdigest(), digest.size

    def open(self) -> IO[bytes]:
        """Blocks."""
        if not self.is_archive:
            return open(self.entries[0].path, "rb")
        # The directory for temporary files may be in memory.
        cache_directory().mkdir(parents=True, exist_ok=True)
        archive = tempfile.TemporaryFile(dir=cache_directory())
        self._pack(archive)
        return archive

    def _pack(self, to: "IO[bytes] | _Digest") -> None:
        _tree.pack(((entry.name, Path(entry.path)) for entry in self.entries), to)

    def has_changed(self) -> CiroError:
        self._remember(None)
        what = f"a file near {self.entries[-1].path}" if self.is_archive else self.entries[0].path
        return CiroError("changed", f"{what} has changed while it was sent", "Run the command again.")


class _Package(Piece):
    """An item of the packages' cache, which is an archive already if it is unpacked."""

    def __init__(self, path: Path, item: dict[str, Any]) -> None:
        super().__init__(item["name"], [Entry(item["name"], str(path), path.stat())], is_archive=False)
        self.sha256, self.size, self._item = item["sha256"], item["size"], item

    def item(self) -> dict[str, Any]:
        return self._item

    def open(self) -> IO[bytes]:
        return packed.opened(Path(self.entries[0].path))


class Json(Piece):
    def __init__(self, name: str, value: object) -> None:
        super().__init__(name, [], is_archive=False)
        self._content = json.dumps(value).encode()
        self.sha256, self.size = hashlib.sha256(self._content).hexdigest(), len(self._content)

    def open(self) -> IO[bytes]:
        return io.BytesIO(self._content)


class _Input(Piece):
    """The file on standard input."""

    def __init__(self) -> None:
        super().__init__(INPUT, [], is_archive=False)
        self.size = standard_input.size()

    def open(self) -> IO[bytes]:
        return standard_input.opened()

    def has_changed(self) -> CiroError:
        return CiroError("changed", "the standard input has changed while it was sent", "Run the command again.")


class _Digest:
    def __init__(self, advance: Callable[[int], object]) -> None:
        self.sha256, self.size, self._advance = hashlib.sha256(), 0, advance

    def write(self, data: bytes) -> None:
        self.sha256.update(data)
        self.size += len(data)
        self._advance(len(data))


def pieces_of(
    selection: Selection, site: RunPackages | None, file_max: int, has_input: bool = False, more: Sequence[Piece] = ()
) -> list[Piece]:
    """Reads no file. `file_max` is the cluster's limit for one file."""
    pieces = [_runner(), _times(selection.code), *(_Package(path, item) for path, item in (site.files if site else []))]
    pieces += [Json(RECIPE, site.recipe)] if site and site.recipe else []
    pieces += [_Input()] if has_input else []
    pieces += more
    large = _largest(selection, _ITEMS_MAX - len(pieces) - 1 - _DATA_ARCHIVES_MAX)
    trees = {CODE: selection.code}
    trees.update((f"{DATA}{number}", entries) for number, entries in enumerate(_data_trees(selection, large, file_max)))
    for top, entries in trees.items():
        pieces.append(Piece(top, [entry for entry in entries if entry.name not in large], is_archive=True))
        pieces += (Piece(f"{top}/{entry.name}", [entry], is_archive=False) for entry in entries if entry.name in large)
    if len(trees) > 1 + _DATA_ARCHIVES_MAX:
        raise too_large(
            f"the data needs more than {_DATA_ARCHIVES_MAX} archives", selection, "Pack it into fewer files."
        )
    for piece in pieces:
        _check_size(piece, selection, file_max)
    return pieces


def _runner() -> Piece:
    paths = sorted(_ON_WORKER.rglob("*.py"))
    entries = [Entry(path.relative_to(_ON_WORKER).as_posix(), str(path), path.stat()) for path in paths]
    return Piece(RUNNER, entries, is_archive=True)


def _times(code: Sequence[Entry]) -> Piece:
    """An archive has no times, so that equal files are sent once."""
    files = sorted(filter(Entry.is_file, code), key=lambda entry: entry.about.st_mtime_ns)
    return Json(TIMES, {entry.name: entry.about.st_mtime_ns for entry in files})


def _largest(selection: Selection, most: int) -> set[str]:
    """The names of the files that travel by themselves."""
    entries = (entry for tree in [selection.code, *selection.data.values()] for entry in tree)
    large = sorted((entry.size(), entry.name) for entry in entries if entry.about.st_size >= _tree.LARGE_BYTES)
    fitting = [name for size, name in large if size and _tree.is_item_name(f"{DATA}00/{name}")]
    return set(fitting[::-1][: max(most, 0)])


def _data_trees(selection: Selection, large: set[str], file_max: int) -> Iterator[list[Entry]]:
    """A large directory of data has archives of its own. The small ones share one, which comes last."""
    sizes = {top: sum(it.size() for it in tree if it.name not in large) for top, tree in selection.data.items()}
    most = min(max(_ARCHIVE_BYTES, sum(sizes.values()) // _ARCHIVES_WANTED), file_max * 3 // 4)
    small = [entry for top, tree in selection.data.items() if sizes[top] < _tree.LARGE_BYTES for entry in tree]
    for tree in [*(tree for top, tree in selection.data.items() if sizes[top] >= _tree.LARGE_BYTES), small]:
        start = size = 0
        for end, entry in enumerate(tree):
            more = 0 if entry.name in large else entry.size() + _ENTRY_BYTES
            if end > start and (size + more > most or end - start == _ARCHIVE_ENTRIES_MAX):
                yield tree[start:end]
                start, size = end, 0
            size += more
        if tree:
            yield tree[start:]


def _check_size(piece: Piece, selection: Selection, file_max: int) -> None:
    limit = f"the cluster's limit for one file is {screen.size_text(file_max)} (files.max_file_mb)"
    if piece.name == CODE and (piece.size > file_max or len(piece.entries) > _ARCHIVE_ENTRIES_MAX):
        detail = (
            f"the code has {len(piece.entries)} files and {screen.size_text(piece.size)}, which is too much to copy"
        )
        raise too_large(detail, Selection(code=selection.code), "Name directories that it only reads with --data.")
    if piece.size > file_max:
        name = max(piece.entries, key=Entry.size).name if piece.entries else piece.name
        detail = f"{shown(name) if name != piece.name else name} has {screen.size_text(piece.size)}, and {limit}"
        raise CiroError("too_large", detail, "Split it, leave it out with --exclude, or ask the operator for more.")


def too_large(detail: str, selection: Selection, advice: str) -> CiroError:
    """Names the largest paths."""
    sizes = {top: sum(map(Entry.size, tree)) for top, tree in selection.data.items()}
    for entry in selection.code:
        top = "/".join(entry.name.split("/")[:2])
        sizes[top] = sizes.get(top, 0) + entry.size()
    largest = ", ".join(
        f"{shown(top)} ({screen.size_text(sizes[top])})" for top in sorted(sizes, key=lambda it: -sizes[it])[:3]
    )
    hint = f"The largest paths are {largest}. {advice} --exclude or .ciroignore leaves paths out."
    return CiroError("too_large", detail, hint)


def read(pieces: Sequence[Piece]) -> None:
    """Gives each piece its digest and its exact size."""
    unread = [piece for piece in pieces if not piece.recall()]
    with screen.progress("reading", sum(piece.size for piece in unread)) as advance:
        for piece in unread:
            piece.read(advance)


async def upload(transport: Transport, pieces: Sequence[Piece]) -> None:
    """For pieces that were read. A later call continues where this one has ended."""
    distinct = {piece.sha256: piece for piece in pieces}.values()
    asked = in_order((_offset_of(transport, piece) for piece in distinct), _ASKED_AT_ONCE)
    lacking = [(piece, offset) async for piece, offset in asked if offset is not None]
    total, uploads = sum(piece.size for piece, _ in lacking), Uploads(transport)
    if total >= _tree.LARGE_BYTES:
        screen.say(f"uploading {screen.size_text(total - sum(offset for _, offset in lacking))} that the cluster lacks")
    with screen.progress("uploading", total) as advance:
        async for _ in in_order((_send(uploads, piece, advance) for piece, _ in lacking), _SENT_AT_ONCE):
            pass


async def _offset_of(transport: Transport, piece: Piece) -> tuple[Piece, int | None]:
    """Where the piece's upload continues, or None if the cluster has it."""
    answer = await transport.call("POST", f"/files/{piece.sha256}/upload", {"size": piece.size})
    return piece, None if answer["stored"] else answer["offset"]


async def _send(uploads: Uploads, piece: Piece, advance: Callable[[int], object]) -> None:
    with await asyncio.to_thread(piece.open) as file:
        try:
            await uploads.send_parts(file, piece.sha256, piece.size, advance)
        except ApiError as error:
            if error.code == "digest_mismatch":
                raise piece.has_changed() from None
            raise
