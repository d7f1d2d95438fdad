"""What the subcommands for runs share: the connection, and the argument that names a run."""

import argparse
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from .._client import AsyncClient
from .._errors import CiroError
from .._runs import run, selection
from .._transport import Transport


@contextlib.asynccontextmanager
async def connected() -> AsyncIterator[Transport]:
    async with AsyncClient() as client:
        yield client._transport


def add_name(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", metavar="NAME", help="by default your newest run of this project")


def add_names(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("names", nargs="*", metavar="NAME", help="by default your newest run of this project")


def directory_of(text: str) -> Path:
    return Path(text).expanduser()


async def chosen_run(transport: Transport, name: str | None) -> run.Run:
    if name:
        return await run.named(transport, name)
    project = selection.root_here().name
    if found := await run.newest(transport, project):
        return found
    raise CiroError("unknown_run", f"you have no run of the project {project}", "Name a run: `ciro ps` lists them.")


async def chosen_runs(transport: Transport, names: list[str]) -> list[run.Run]:
    """All are found before a command acts on any."""
    return [await run.named(transport, name) for name in names] or [await chosen_run(transport, None)]
