"""Brings a run's files into a directory of their own, and confirms that to the cluster.

Invariants

* No file is replaced by an older version.
* No file is replaced by one that may be half written, unless its earlier version stays beside it.
* The cluster is told only when every file that it or a worker still has is on this machine's disk.
"""

import contextlib
import json
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from .._errors import ApiError, CiroError
from .._transport import Transport
from .archives import LAST, Archive, Archives, Downloads, Version, archives_of, why_missing
from .directory import (
    EARLIER,
    OF_ATTEMPT,
    changed_files,
    directory_for,
    drafts_in,
    make_way_for,
    place,
    record_in,
    remember_directory,
)
from .on_worker._ciro_run.plan import CHANGES, LOG, SIGNAL_CODES, End
from .run import Part, Run, read
from .screen import say
from .unpacking import Draft

_REMOVED = "they were given up with `ciro rm`, or by an administrator"


class Fetched(NamedTuple):
    directory: Path
    version: Version
    # False if a file may be half written.
    is_whole: bool
    # By their paths below the directory.
    sizes: dict[str, int]
    # What the runner has noted at the command's end. None if the files were saved before that.
    notes: list[str] | None
    # Sentences on files that should be there, and are not.
    losses: list[str]
    # Whether the cluster or a worker may still have such files.
    lacks_saved_files: bool = False
    end: End | None = None
    # The means and the peaks of the attempt.
    use: Mapping[str, float] = {}


class _Target(NamedTuple):
    part: Part
    directory: Path
    # The commands of a run share them.
    downloads: Downloads


async def fetch(transport: Transport, run: Run, into: Path | None) -> list[Fetched | None]:
    """One item for each of the run's commands. It is None if the run has saved nothing."""
    if into:
        remember_directory(run, into)
    for part in run.parts():
        make_way_for(part, into)
    directories = [directory_for(part, into) for part in run.parts()]
    if run.job.get("files_removed"):
        return [_fetched_before(directory, run, "has no files any more", _REMOVED) for directory in directories]
    archives = await archives_of(transport, run)
    try:
        with Downloads() as downloads:
            targets = [_Target(part, directories[part.number], downloads) for part in run.parts()]
            fetched = [await _fetch_best(transport, archives, target) for target in targets]
    except _Moved as moved:
        return await fetch(transport, moved.run, into)
    if run.has_ended and not any(it and it.lacks_saved_files for it in fetched):
        await _confirm(transport, run, archives)
    return fetched


class _Moved(Exception):
    """An archive has moved while it was fetched, as from the worker into the cluster."""

    def __init__(self, run: Run) -> None:
        self.run = run


async def _fetch_best(transport: Transport, archives: Archives, target: _Target) -> Fetched | None:
    run, directory = target.part.run, target.directory
    loss, is_missed = archives.loss, False
    for archive in archives.newest_first:
        if archive.version < _version_in(directory, run) or _has_all_of(directory, archive):
            break
        try:
            fetched = await _bring(target, archive, archives, loss)
            return fetched._replace(lacks_saved_files=is_missed or fetched.lacks_saved_files)
        except ApiError as error:
            if not why_missing(error):
                raise
            if error.status == 404:
                await _check_client(transport, run)
            now = await read(transport, run.id)
            if any(now.job.get(field) != run.job.get(field) for field in ("saved", "last_saves")):
                raise _Moved(now) from None
            loss, is_missed = loss or f"its newest files {why_missing(error)}", True
    if not loss and not archives.newest_first:
        return None
    is_away = "cannot be read now" in loss
    what = "keeps its files on its worker: fetch it again when that is online" if is_away else "has nothing to fetch"
    fetched = _fetched_before(directory, run, what, loss)
    newest = archives.newest_first[0].version if archives.newest_first else fetched.version
    is_behind = fetched.version < newest or (bool(archives.loss) and fetched.version.stage != LAST)
    return fetched._replace(losses=[loss, *fetched.losses], lacks_saved_files=is_missed) if is_behind else fetched


async def _check_client(transport: Transport, run: Run) -> None:
    """An administrator sees every run, but only its client has its files."""
    if (owner := run.job.get("client")) and owner != (await transport.call("GET", "/access/me"))["client"]:
        raise CiroError("not_yours", f"only {owner} can fetch them", "Use a token of that client.")


def _version_in(directory: Path, run: Run) -> Version:
    """The record of 0.7.0 has no version."""
    record = record_in(directory)
    return Version(*record.get("version", (run.attempt, LAST) if record.get("has_ended") else (0, 0)))


def _has_all_of(directory: Path, archive: Archive) -> bool:
    record = record_in(directory)
    is_same = record.get("sha256") == archive.download.sha256 and not record.get("lacks_saved_files")
    return is_same and not changed_files(directory)


def _fetched_before(directory: Path, run: Run, what: str, why: str) -> Fetched:
    record = record_in(directory)
    if not record.get("files") or "arriving" in record:
        raise CiroError("files_gone", why or f"{directory} has a part of newer files", f"{run.name} {what}.")
    missing = {name for name in changed_files(directory) if not (directory / name).exists()}
    sizes = {name: stamp[0] for name, stamp in record["files"].items() if name not in missing and _is_shown(name)}
    losses = [
        *record.get("losses", []),
        *[f"files that were deleted here cannot be fetched again: {why}"] * bool(missing),
    ]
    is_whole, notes = record.get("is_whole", True), record.get("notes", [])
    lacks_saved_files = record.get("lacks_saved_files", False)
    end, use = record.get("end"), record.get("use", {})
    return Fetched(directory, _version_in(directory, run), is_whole, sizes, notes, losses, lacks_saved_files, end, use)


async def _bring(target: _Target, archive: Archive, archives: Archives, loss: str) -> Fetched:
    """`loss` says why this is not the newest archive."""
    part, directory, run = target.part, target.directory, target.part.run
    is_best = archive is archives.newest_first[0]
    with drafts_in(directory, part.id()) as drafts:
        newest = await _unpacked(archive, drafts / "newest", target)
        is_whole = _is_whole(archive, part, newest.end)
        sources = {name: newest.root / name for name in newest.sizes}
        losses = newest.on_refused()
        needs_older = is_best and not (part.has_neighbours() and is_whole and newest.end)
        for place_name, older in _older(run, archives).items() if needs_older else []:
            try:
                sources |= await _differing(older, newest, drafts / place_name, target)
            except ApiError as error:
                if not why_missing(error):
                    raise
                losses.append(f"the files for {place_name}/ {why_missing(error)}")
        if not is_whole and not any(name.startswith(f"{EARLIER}/") for name in sources):
            sources |= _set_aside(directory, newest, drafts / "replaced")
        lacks_saved_files = bool(losses)
        # The notice of a result would name the files that are gone.
        losses += [] if loss else newest.on_left_out()
        if archive.left_out:
            losses.append(
                f"these were being written, and are missing or older: {archive.left_out.replace('project/', '')}"
            )
        sizes = {name: source.stat().st_size for name, source in sources.items() if _is_shown(name)}
        about = {"version": archive.version, "sha256": archive.download.sha256, "has_ended": run.has_ended}
        about |= {"is_whole": is_whole, "notes": newest.notes, "losses": losses, "end": newest.end, "use": newest.use}
        if run.sweep:
            about["run"] = {"sweep": run.sweep, "values": part.values(), "name": run.name, "index": run.position()[0]}
        place(directory, sources, about | {"lacks_saved_files": lacks_saved_files})
    losses = [loss, *losses] if loss else losses
    return Fetched(
        directory, archive.version, is_whole, sizes, newest.notes, losses, lacks_saved_files, newest.end, newest.use
    )


def _is_whole(archive: Archive, part: Part, end: End | None) -> bool:
    """The crash of one command says nothing about the files of the others."""
    if part.has_neighbours() and end and not end["is_interrupted"]:
        return end["exit_code"] not in SIGNAL_CODES
    return archive.is_whole


def _is_shown(name: str) -> bool:
    return name.rpartition("/")[2] != CHANGES


def _older(run: Run, archives: Archives) -> dict[str, Archive]:
    """By the names of their directories."""
    older = {f"{OF_ATTEMPT}{it.version.attempt}": it for it in archives.of_earlier_attempts if run.has_ended}
    return older | ({EARLIER: archives.earlier} if archives.earlier else {})


async def _unpacked(archive: Archive, root: Path, target: _Target) -> Draft:
    draft = Draft(root, target.part.number if target.part.has_neighbours() else None)
    draft.unpack(await target.downloads.of(archive.download, target.directory))
    return draft


async def _differing(archive: Archive, newest: Draft, root: Path, target: _Target) -> dict[str, Path]:
    """The files of an older archive that the newest one has changed or lacks, under the name of `root`."""
    draft = await _unpacked(archive, root, target)
    draft.drop_files_in(newest)
    return {f"{root.name}/{name}": root / name for name in draft.sizes if name != LOG or root.name != EARLIER}


def _set_aside(directory: Path, newest: Draft, root: Path) -> dict[str, Path]:
    """Copies the whole files of an earlier fetch that these would replace, if the cluster no longer has them."""
    record, draft = record_in(directory), Draft(root)
    replaced = (record.get("files", {}).keys() & newest.sizes.keys()) - {LOG, *changed_files(directory)}
    for name in replaced if record.get("is_whole", True) and "arriving" not in record else []:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        draft.sizes[name] = Path(shutil.copy(directory / name, root / name)).stat().st_size
    draft.drop_files_in(newest)
    return {f"{EARLIER}/{name}": root / name for name in draft.sizes}


async def _confirm(transport: Transport, run: Run, archives: Archives) -> None:
    """Below feature level 9 the cluster refuses this, and keeps the files for a fixed time."""
    if run.job.get("files_fetched") and not run.job.get("last_saves"):
        return
    body = json.dumps({"sha256": archives.digests()}).encode()
    with contextlib.suppress(CiroError):
        await transport.call("POST", f"/jobs/{run.id}/fetched", body=body, headers={"Content-Type": "application/json"})
        return
    if run.awaits_fetch():
        say(f"warning: the cluster does not know that you have the files; `ciro fetch {run.name}` tells it")
