"""The fields of a run's submission, with the plan for its runner as the payload."""

import base64
import json
import re
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from . import command_line, selection
from .combinations import label_of, texts_of
from .command_line import Command
from .on_worker._ciro_run.plan import RECONNECT_SECS, RUNNER, SECRETS, Head, Plan
from .options import LEVEL, Options, Settled
from .placement import Placement, Wishes
from .run import time_of
from .screen import is_same_place
from .tasks import Group

_GRACE_SECS = 30
_LABEL_BYTES_MAX = 4000


def of_all(options: Options, settled: Settled, place: Placement) -> dict[str, Any]:
    """The fields that the runs of a sweep have in common."""
    fields = _of_options(options) | _of_type(place, settled.contents.secrets)
    fields |= _requirements(options.wishes, settled.cluster.get("worker_ids"))
    if settled.needs:
        fields["sandbox"] = {"directories": settled.needs.directories, "fresh_cache": options.has_fresh_cache}
    if settled.cluster["feature_level"] >= LEVEL:
        fields["confirms_fetch"] = True
    if options.is_resumable and (price := settled.funds.price_to_continue()):
        fields["max_price"] = str(price)
    elif options.max_price is not None:
        fields["max_price"] = str(settled.funds.max_price)
    return fields


def _of_options(options: Options) -> dict[str, Any]:
    fields = {
        "save_every_secs": options.save_every_secs,
        "save_grace_secs": _GRACE_SECS,
        "resumable": options.is_resumable,
        "retry": {"exit_is_final": True},
    }
    if options.is_preemptible:
        fields["preemptible"] = True
    if options.priority:
        fields["priority"] = options.priority
    if options.permits_ssh:
        fields["ssh"] = "required" if options.wishes.needs_ssh else "allowed"
    if options.wishes.idle_timeout_secs:
        fields["idle_timeout_secs"] = options.wishes.idle_timeout_secs
    if options.notify:
        fields["callback_url"] = options.notify
    return fields


def _requirements(wishes: Wishes, worker_ids: list[str] | None) -> dict[str, Any]:
    """The field, or nothing."""
    workers = {key: value for key, value in [("trusted", wishes.trusted), ("only", worker_ids)] if value}
    wanted = {"workers": workers, "min_gpu_memory_gb": (wishes.gpu_memory_mb or 0) / 1024}
    requirements = {key: value for key, value in wanted.items() if value}
    return {"requirements": requirements} if requirements else {}


def _of_type(place: Placement, secrets: Mapping[str, str]) -> dict[str, Any]:
    fields = {"type": place.type(), "resources": place.resources}
    if secrets:
        fields["secrets"] = {SECRETS: json.dumps(secrets)}
    if not place.image:
        return fields
    arguments = [f"/work/{RUNNER}/ciro_runner.py", "/work", "/work/outputs"]
    return fields | {"image": place.image, "entrypoint": "python3", "args": arguments, "outputs": True}


def plan_of_all(options: Options, settled: Settled, head: Head | None) -> Plan:
    """Without a command. Nobody watches the output of a detached run or of a sweep."""
    root, temporary = settled.root, map(Path, settled.contents.command.temporary)
    is_watched = not options.is_detached and not options.is_sweep
    has_terminal = sys.stdout.isatty() and sys.stderr.isatty() and is_watched
    return {
        "command": [],
        "earlier_run_ns": None,
        "idle_secs": None if options.is_detached else RECONNECT_SECS,
        "directory": Path.cwd().relative_to(root).as_posix(),
        "env": {},
        "project": root.name,
        "head": head,
        "links": settled.contents.files.links,
        "included": [selection.name_of(selection.included_path(it, root), root) for it in options.wanted.include],
        "input": settled.input_kind,
        "temporary": list(dict.fromkeys(str(it) for path in temporary for it in (path.parent, path) if it.is_dir())),
        "python": settled.python,
        "terminal": list(shutil.get_terminal_size()) if has_terminal else None,
        "merges_streams": not is_watched or is_same_place(sys.stdout, sys.stderr),
        "parts": [],
        "sources": [],
        "finds_metrics": options.is_sweep,
    }


def of_group(group: Group, commands: list[Command], of_all: Plan, options: Options) -> dict[str, Any]:
    """The fields that differ between the runs of a sweep. `sweep` still lacks its name."""
    first, source = commands[0], group[0].source
    plan: Plan = {**of_all, "command": [] if options.command is None else first.words, "env": first.env}
    if source:
        plan["earlier_run_ns"] = int(time_of(source.run.job["submitted_at"]) * 1e9)
        plan["sources"] = [task.source.directory_in_archive() for task in group if task.source]
    if group[1:]:
        pairs = zip(group, commands, strict=True)
        plan["parts"] = [{"command": it.words, "env": it.env, "label": label_of(task.values)} for task, it in pairs]
    fields = {
        "run": {"project": _cut(plan["project"], 255), "command": _cut(_shown(commands), _LABEL_BYTES_MAX)},
        "payload": base64.b64encode(json.dumps(plan).encode()).decode(),
    }
    return fields | ({"sweep": {"values": [texts_of(task.values) for task in group]}} if group[0].values else {})


def _shown(commands: list[Command]) -> str:
    """With the variables. Several commands are joined as a shell would start them together."""
    lines = []
    for command in commands:
        variables = (command_line.masked(f"{name}={value}").partition("=") for name, value in command.env.items())
        lines.append(
            " ".join([*(f"{name}={shlex.quote(value)}" for name, _, value in variables), shlex.join(command.words)])
        )
    return " & ".join(lines)


def _cut(text: str, most_bytes: int) -> str:
    """A label has no control characters."""
    return re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", text).encode(errors="replace")[:most_bytes].decode(errors="ignore")
