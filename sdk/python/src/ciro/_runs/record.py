"""`ciro-run.json`: the record of a command among its files, from which `ciro results` makes its table.

Invariant: it has no secret, and no value of a variable whose name suggests one.
"""

import contextlib
import json
import shlex
from decimal import Decimal
from pathlib import Path
from typing import Any

from .._amounts import Currency
from .._transport import Transport
from . import command_line, offers, origin
from .directory import write_file
from .fetch import Fetched
from .on_worker._ciro_run.plan import End
from .outcome import of_part
from .run import Part
from .unpacking import RECORD

Record = dict[str, Any]
_OF_ORIGIN = ("command", "directory", "options", "from", "commit", "has_changes", "packages")


def of(part: Part, end: End | None, currency: Currency) -> Record:
    """The fields that need only the job, and what its files say about the command's end."""
    run, job = part.run, part.run.job
    outcome = of_part(part, end) if run.has_ended else None
    seconds = end["seconds"] if end and "seconds" in end else run.seconds()
    cost = Decimal(job["owed"] or 0).scaleb(-currency.decimals) / len(run.parts())
    return {
        "name": run.name,
        "id": run.id,
        "project": run.project,
        "sweep": run.sweep,
        "values": part.values(),
        "state": outcome.word if outcome else "waiting" if run.state == "pending" else "running",
        "exit_code": outcome and outcome.exit_code,
        "worker": run.machine() or None,
        "submitted_at": job["submitted_at"],
        "started_at": job["assigned_at"],
        "finished_at": job["finished_at"],
        "seconds": seconds and round(seconds, 1),
        "cost": float(cost) if run.has_ended else None,
        "currency": currency.symbol,
        "metrics": end.get("metrics", {}) if end else {},
    }


def read(directory: Path) -> Record:
    """Empty if it has none."""
    with contextlib.suppress(OSError, ValueError, TypeError):
        return dict(json.loads((directory / RECORD).read_bytes()))
    return {}


class Writer:
    """Asks the cluster once about each worker."""

    def __init__(self, transport: Transport, currency: Currency) -> None:
        self._transport, self._currency = transport, currency
        self._gpus: dict[str, str | None] = {}

    async def write(self, part: Part, fetched: Fetched) -> None:
        """Fields that the cluster no longer knows stay as an earlier fetch has written them."""
        before, job = read(fetched.directory), part.run.job
        record = of(part, fetched.end, self._currency)
        record["resources"] = {name: it for name, it in (job.get("resources") or {}).items() if it is not None}
        record["gpu"] = before.get("gpu") if before.get("finished_at") else await self._gpu_of(job)
        record["use"] = dict(fetched.use)
        if made_from := await origin.read(self._transport, part.run):
            record |= _shown(made_from)
        else:
            record |= {"command": job["run"]["command"], **{key: before[key] for key in _OF_ORIGIN if key in before}}
        write_file(fetched.directory, RECORD, json.dumps(record, indent=2) + "\n")

    async def _gpu_of(self, job: dict[str, Any]) -> str | None:
        if job["worker_id"] not in self._gpus:
            offer = await offers.of_worker_of(self._transport, job)
            self._gpus[job["worker_id"]] = offers.gpu_text(offer) if offer else None
        return self._gpus[job["worker_id"]]


def _shown(made_from: origin.Origin) -> Record:
    options = dict(made_from["options"])
    if "env" in options:
        options["env"] = list(map(command_line.masked, options["env"]))
    if made_from["per_gpu"] > 1:
        options["per-gpu"] = made_from["per_gpu"]
    words = made_from["command"]
    count = command_line.count_assignments(words)
    return {
        "command": shlex.join([*map(command_line.masked, words[:count]), *words[count:]]),
        "directory": made_from["directory"],
        "options": options,
        "from": made_from["earlier"],
        "commit": made_from["commit"],
        "has_changes": made_from["has_changes"],
        "packages": made_from["packages"],
    }
