"""Turns a command and its options into the submission of a run. It refuses all that it can before it uploads."""

import asyncio
import base64
import json
import random
import re
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from .._errors import CiroError
from .._transport import Transport
from . import (
    command_line,
    contents,
    earlier,
    first_lines,
    gpu_variable,
    offers,
    own_view,
    packages,
    parcel,
    placement,
    run,
    selection,
    shares,
    standard_input,
)
from .command_line import Placed
from .contents import Wanted
from .money import Funds, funds_of
from .on_worker._ciro_run.plan import RECONNECT_SECS, RUNNER, SECRETS, Plan, Python
from .packages import RunPackages, home
from .packages.planning import Workers
from .packages.torch_builds import Gpu
from .placement import Placement, Wishes
from .screen import is_same_place, size_text
from .selection import Selection

_GRACE_SECS = 30
_LEVEL_THAT_KEEPS_FILES = _LEVEL_WITH_IDLE_TIMEOUTS = 9
_GPU_OPTIONS = ("--gpus", "--gpu-memory", "--gpu-model")
_LABEL_BYTES_MAX = 4000
_NAME_LETTERS = "abcdefghjkmnpqrstuvwxyz23456789"


class Options(NamedTuple):
    # None for a shell.
    command: list[str] | None
    wishes: Wishes
    name: str | None
    timeout_secs: int | None
    max_price: str | None
    # False if the run has no GPU only by default.
    names_gpus: bool
    wanted: Wanted
    requirements: list[Path]
    has_packages: bool
    # The paths of `--needs`.
    needs: list[str]
    has_fresh_cache: bool
    # The name of the run to start from.
    earlier: str | None
    allows_less_data: bool
    is_resumable: bool
    is_preemptible: bool
    priority: int | None
    save_every_secs: int
    is_detached: bool
    permits_ssh: bool


class Prepared(NamedTuple):
    """The cluster has all files of the job."""

    submission: dict[str, Any]
    funds: Funds
    # Whether the cluster will keep the run's files until they are fetched.
    awaits_fetch: bool


async def prepare(transport: Transport, options: Options) -> Prepared:
    root = selection.find_root()
    typed = _command_of(options)
    worker = options.wishes.worker
    offered = offers.of_chosen_worker(transport, worker) if worker else offers.read(transport)
    cluster, caller = await asyncio.gather(offered, transport.call("GET", "/access/me"))
    if options.wishes.idle_timeout_secs and cluster["feature_level"] < _LEVEL_WITH_IDLE_TIMEOUTS:
        raise CiroError("usage", "--idle-timeout needs a newer cluster", "Ask the operator to raise its feature level.")
    is_private = cluster["closed"] or options.wishes.trusted
    if options.wanted.secrets and not is_private:
        raise CiroError("usage", "any stranger's worker could read the secrets", "Add --trusted.")
    lab = own_view.lab_of(cluster, bool(caller["client"]), options.wishes.image)
    command, files, secrets = contents.settle(root, typed, options.wanted, is_private, lab)
    of_lab = [*options.needs, *command.of_lab, *files.links.values()]
    needs = _needs_of(options, command, secrets, lab, of_lab)
    funds, name = await asyncio.gather(
        funds_of(transport, caller["prepaid"], options.max_price), _free_name(transport, options, command)
    )
    confirms_fetch = cluster["feature_level"] >= _LEVEL_THAT_KEEPS_FILES
    if confirms_fetch and caller["client"]:
        await _check_unfetched(transport)
    start = await _start_of(transport, options, cluster["closed"])
    limit = {} if options.is_preemptible else await shares.own_limit(transport)
    at_home = home.find(typed.words[0], typed.uv, root) if options.has_packages else home.own()
    wishes = options.wishes._replace(cpus_limit=limit.get("cpus"), view=needs, python=at_home.minor_version())
    wishes = wishes._replace(may_install=wishes.may_install and lab.has_own_views)
    place = _place(cluster, wishes)
    placement.timeout(place, options.timeout_secs, funds)
    shares.check_limit(limit, place.resources)

    first_lines.tell_files(root, files)
    first_lines.tell_lab(of_lab)
    input_kind = "empty" if options.command is None else standard_input.kind()
    if input_kind == "sent":
        first_lines.tell_input(standard_input.size())
    sources = [Path(entry.path) for entry in files.code if entry.is_file()]
    project = packages.Project(root, Path.cwd(), command.words, sources, options.requirements, at_home, typed.uv)
    site = _packages_of(project, wishes, place) if options.has_packages else None
    first_lines.tell_packages(site)
    if site and site.torch and wishes.gpus:
        able, place = place, placement.with_torch(place, site.torch)
        first_lines.tell_torch(site.torch, place, able)
    if site and site.recipe:
        needs = needs or lab.needs_for([])
    pieces = parcel.pieces_of(files, site, cluster["max_file_bytes"], input_kind == "sent")
    place = _with_cache(place, sum(piece.size for piece in pieces), files)
    start_archive = await earlier.archive_of(transport, start) if start else None
    place = _with_disk(place, pieces, start_archive.download.size if start_archive else 0)
    timeout = placement.timeout(place, options.timeout_secs, funds)
    first_lines.tell_terms(place, timeout, funds)

    parcel.read(pieces)
    shared = [piece.item() for piece in pieces]
    if start and not options.allows_less_data:
        earlier.check_data(start, shared)
    await parcel.upload(transport, pieces)
    plan = _plan(options, root, command, _python_of(project, wishes, place, site))
    plan["links"] = files.links
    plan["input"] = input_kind
    if start:
        plan["earlier_run_ns"] = int(run.time_of(start.job["submitted_at"]) * 1e9)
        plan["included"] = [selection.name_of(selection.included_path(it, root), root) for it in options.wanted.include]
    submission = {
        **_fields_of_options(options),
        **_fields_of_type(place, secrets),
        **_requirements(options.wishes, cluster.get("worker_ids")),
        "name": name,
        "run": {"project": _cut(root.name, 255), "command": _cut(shlex.join(command.words), _LABEL_BYTES_MAX)},
        "timeout_secs": timeout.seconds,
        "shared": shared,
        "payload": base64.b64encode(json.dumps(plan).encode()).decode(),
    }
    if needs:
        submission["sandbox"] = {"directories": needs.directories, "fresh_cache": options.has_fresh_cache}
    if confirms_fetch:
        submission["confirms_fetch"] = True
    if options.is_resumable and (price := funds.price_to_continue()):
        submission["max_price"] = str(price)
    elif options.max_price is not None:
        submission["max_price"] = str(funds.max_price)
    if start:
        submission["resume_from"] = await earlier.start_from(transport, start, start_archive)
        # The files may have come from this machine.
        _with_disk(place, pieces, submission["resume_from"]["size"])
    awaits_fetch = confirms_fetch and bool(caller["client"])
    return Prepared(submission, funds, awaits_fetch)


def _place(cluster: offers.Cluster, wishes: Wishes) -> Placement:
    try:
        return placement.place(cluster["job_types"], wishes)
    except CiroError as error:
        if not wishes.worker:
            raise
        raise CiroError(error.code, f"with --worker {wishes.worker}, {error.detail}", error.hint) from None


async def _start_of(transport: Transport, options: Options, is_closed: bool) -> run.Run | None:
    if not options.earlier:
        return None
    start = await run.named(transport, options.earlier)
    if not is_closed and options.wishes.trusted:
        earlier.check_trust(start)
    if not options.names_gpus:
        earlier.check_gpus(start)
    return start


async def _check_unfetched(transport: Transport) -> None:
    if refusal := (await transport.call("GET", "/files/runs", {"consistency": "linearizable"}))["refusal"]:
        hint = "Get their files with `ciro fetch NAME...`, or give them up with `ciro rm NAME...`."
        raise CiroError("unfetched_runs", refusal, hint)


def _command_of(options: Options) -> command_line.Command:
    command = command_line.parse(["bash"] if options.command is None else options.command)
    if not options.earlier:
        command_line.check_script(command.words)
    late = [option for word in command.words if (option := word.partition("=")[0]) in _GPU_OPTIONS]
    if late and not options.names_gpus:
        detail = f"the run would get no GPU, because {late[0]} stands after the command's first word"
        raise CiroError("usage", detail, "Add --gpus COUNT before the command, or --gpus 0 to run without one.")
    return command


def _needs_of(
    options: Options, command: Placed, secrets: dict[str, str], lab: own_view.Lab, of_lab: list[str]
) -> own_view.Needs | None:
    """None if any worker will do."""
    variables = command.env | secrets
    names_gpus = gpu_variable.check(command.words, variables, command.named, options.wishes.gpus, lab.has_own_views)
    if command.temporary and not lab.has_own_views:
        detail = f"what is written to {command.temporary[0]} would not come back, since no worker has a sandbox"
        raise CiroError("outside_project", detail, "For results, name a path inside the project.")
    is_needed = of_lab or names_gpus or command.temporary or (options.has_fresh_cache and lab.has_own_views)
    return lab.needs_for(of_lab) if is_needed else None


async def _free_name(transport: Transport, options: Options, command: Placed) -> str:
    if options.name:
        if await run.newest(transport, name=options.name):
            raise CiroError("name_taken", f"you have a run with the name {options.name}", "Choose another --name.")
        return options.name
    script = next((path.stem for path in command.named if path.suffix in (".py", ".sh")), Path(command.words[0]).name)
    stem = re.sub("[^a-z0-9]+", "-", script.lower() if options.command else "shell")[:20].strip("-") or "run"
    return f"{stem}-{''.join(random.choices(_NAME_LETTERS, k=5))}"


def _packages_of(project: packages.Project, wishes: Wishes, place: Placement) -> RunPackages | None:
    """None if the command gets only what the image has."""
    ready = place._replace(offers=offers.preferred(place.offers))
    try:
        found = packages.for_run(project, _workers_of(ready, wishes))
    except CiroError as error:
        # A worker that is away may have the GPU or the driver that PyTorch needs.
        if error.code != "no_worker_fits" or ready == place:
            raise
        found = packages.for_run(project, _workers_of(place, wishes))
    return found if found.files or found.paths or found.recipe or not wishes.image else None


def _workers_of(place: Placement, wishes: Wishes) -> Workers:
    return Workers(
        place.architecture(),
        sorted(map(Gpu.of, place.offers)) if wishes.gpus else [],
        install=wishes.may_install and place.can_install(),
        has_image=wishes.image is not None,
        has_python=bool(place.image) or place.type() == wishes.type_of_python(),
    )


def _with_cache(place: Placement, size: int, files: Selection) -> Placement:
    if fitting := placement.with_cache_for(place, size):
        return fitting
    detail = f"code, data and packages have {size_text(size)}, but the largest cache has {placement.cache_text(place)}"
    raise parcel.too_large(detail, files, "An owner can raise the worker's inputs.cache_bytes.")


def _with_disk(place: Placement, pieces: list[parcel.Piece], start_bytes: int) -> Placement:
    """As in `src/base/wire/open_job.rs`: an archive and the files to start from lie on the disk twice."""
    size = sum(piece.size * (2 if piece.item()["unpack"] else 1) for piece in pieces) + 2 * start_bytes
    if fitting := placement.with_disk_for(place, size, start_bytes):
        return fitting
    if not start_bytes:
        detail = f"code, data and packages need {size_text(size)} while they are unpacked"
        raise CiroError("no_worker_fits", f"{detail}, and no worker has that", "An owner can raise limits.disk_mb.")
    detail = f"no worker has room for the files of --from ({size_text(start_bytes)}): this run needs {size_text(size)}"
    hint = (
        "Fetch that run, copy only the files that you need into the project, and leave out --from. "
        "An owner can raise limits.disk_mb and outputs.store_bytes."
    )
    raise CiroError("no_worker_fits", detail, hint)


def _fields_of_options(options: Options) -> dict[str, Any]:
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
    return fields


def _requirements(wishes: Wishes, worker_ids: list[str] | None) -> dict[str, Any]:
    """The field, or nothing."""
    workers = {key: value for key, value in [("trusted", wishes.trusted), ("only", worker_ids)] if value}
    wanted = {"workers": workers, "min_gpu_memory_gb": (wishes.gpu_memory_mb or 0) / 1024}
    requirements = {key: value for key, value in wanted.items() if value}
    return {"requirements": requirements} if requirements else {}


def _fields_of_type(place: Placement, secrets: Mapping[str, str]) -> dict[str, Any]:
    fields = {"type": place.type(), "resources": place.resources}
    if secrets:
        fields["secrets"] = {SECRETS: json.dumps(secrets)}
    if not place.image:
        return fields
    arguments = [f"/work/{RUNNER}/ciro_runner.py", "/work", "/work/outputs"]
    return fields | {"image": place.image, "entrypoint": "python3", "args": arguments, "outputs": True}


def _python_of(project: packages.Project, wishes: Wishes, place: Placement, site: RunPackages | None) -> Python | None:
    if place.image and not site:
        return None
    prefix = Path(project.home.prefix)
    is_inside = prefix.is_relative_to(project.root) and prefix != project.root and project.home.is_venv_of(project.root)
    return {
        "needs": f"Python {wishes.python} on {place.architecture()}" if site and site.is_compiled else "",
        "paths": site.paths if site else [],
        "keeps_image_packages": wishes.image is not None,
        "place": prefix.relative_to(project.root).as_posix() if is_inside else "",
    }


def _plan(options: Options, root: Path, command: Placed, python: Python | None) -> Plan:
    has_terminal = sys.stdout.isatty() and sys.stderr.isatty() and not options.is_detached
    return {
        "command": [] if options.command is None else command.words,
        "earlier_run_ns": None,
        "idle_secs": None if options.is_detached else RECONNECT_SECS,
        "directory": Path.cwd().relative_to(root).as_posix(),
        "env": command.env,
        "project": root.name,
        "head": selection.head_of(root),
        "links": {},
        "included": [],
        "input": "empty",
        "temporary": [str(it) for path in map(Path, command.temporary) for it in (path.parent, path) if it.is_dir()],
        "python": python,
        "terminal": list(shutil.get_terminal_size()) if has_terminal else None,
        "merges_streams": options.is_detached or is_same_place(sys.stdout, sys.stderr),
    }


def _cut(text: str, most_bytes: int) -> str:
    """A label has no control characters."""
    return re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", text).encode(errors="replace")[:most_bytes].decode(errors="ignore")
