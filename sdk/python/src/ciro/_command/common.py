"""What the subcommands for runs share: the connection, and the argument that names a run."""

import argparse
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from .._client import AsyncClient
from .._errors import CiroError
from .._runs import run, selection, sweeps
from .._runs.sweeps import Chosen
from .._transport import Transport


@contextlib.asynccontextmanager
async def connected() -> AsyncIterator[Transport]:
    async with AsyncClient() as client:
        yield client._transport


def add_name(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "name", nargs="?", metavar="NAME", help="a run or a sweep; by default your newest of this project"
    )


def add_names(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help="a run or a sweep; by default your newest of this project"
    )


def directory_of(text: str) -> Path:
    return Path(text).expanduser()


async def chosen(transport: Transport, name: str | None) -> Chosen:
    """Without a name, it is the newest run of this project, or that run's sweep."""
    if name:
        return await sweeps.choose(transport, name)
    project = selection.root_here().name
    if not (found := await run.newest(transport, project)):
        raise CiroError("unknown_run", f"you have no run of the project {project}", "Name a run: `ciro ps` lists them.")
    if found.sweep:
        return Chosen(found.sweep, await sweeps.runs_of(transport, found.sweep), is_sweep=True)
    return Chosen(found.name, [found], is_sweep=False)


async def all_chosen(transport: Transport, names: list[str]) -> list[Chosen]:
    """All are found before a command acts on any."""
    return [await sweeps.choose(transport, name) for name in names] or [await chosen(transport, None)]
