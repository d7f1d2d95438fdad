"""Turns a command and its options into the submissions of runs. It refuses all that it can before it uploads."""

import asyncio
import itertools
import json
import shlex
from pathlib import Path
from typing import Any, NamedTuple

from .. import _git
from .._errors import ApiError, CiroError
from .._transport import Transport
from . import (
    command_line,
    contents,
    earlier,
    fields,
    first_lines,
    gpu_variable,
    offers,
    origin,
    own_view,
    packages,
    parcel,
    placement,
    screen,
    selection,
    shares,
    standard_input,
)
from .combinations import Values, fill
from .command_line import Placed
from .money import Funds, funds_of
from .on_worker._ciro_run.plan import ORIGIN, Head, Python
from .options import LEVEL, Options, Settled
from .origin import Origin
from .packages import RunPackages, home
from .packages.planning import Workers
from .packages.torch_builds import Gpu
from .placement import Placement, Wishes
from .run import Run
from .screen import size_text
from .selection import Selection
from .tasks import Group, Task

_GPU_OPTIONS = ("--gpus", "--gpu-memory", "--gpu-model")
_UNCONFIRMED_MAX = 100


class Prepared(NamedTuple):
    """The cluster has all files of the jobs."""

    # One for each group, without a name.
    submissions: list[dict[str, Any]]
    funds: Funds
    # Whether the cluster will keep the run's files until they are fetched.
    awaits_fetch: bool


async def prepare(transport: Transport, options: Options, groups: list[Group]) -> Prepared:
    """Checks, reads and uploads once, however many groups there are."""
    settled = await _settle(transport, options, groups)
    files, funds, site = settled.contents.files, settled.funds, settled.site
    head = selection.head_of(settled.root)
    made_from = _origin_of(options, settled, head)
    of_origin = parcel.Json(ORIGIN, made_from)
    has_input = settled.input_kind == "sent"
    pieces = parcel.pieces_of(files, site, settled.cluster["max_file_bytes"], has_input, [of_origin])
    place = _with_cache(settled.place, sum(piece.size for piece in pieces), files)
    sources = _sources_of(groups)
    ended = _sources_of([group for group in groups if not group[0].awaits_source()])
    archives = {run.id: await earlier.archive_of(transport, run) for run in ended}
    place = _with_disk(place, pieces, max((it.download.size for it in archives.values() if it), default=0))
    timeout = placement.timeout(place, options.timeout_secs, funds)
    first_lines.tell_terms(place, timeout, funds)
    if groups[0][0].values:
        first_lines.tell_sweep(groups, place, timeout, funds)
        _confirm(groups, options)

    parcel.read(pieces)
    shared = [piece.item() for piece in pieces]
    for source in [] if options.allows_less_data else sources:
        earlier.check_data(source, shared)
    await parcel.upload(transport, pieces)
    origin.remember(made_from, of_origin.sha256)
    starts = {}
    for run in ended:
        starts[run.id] = await earlier.start_from(transport, run, archives[run.id])
        # The files may have come from this machine.
        _with_disk(place, pieces, starts[run.id]["size"])

    common = {**fields.of_all(options, settled, place), "timeout_secs": timeout.seconds, "shared": shared}
    plan, commands = fields.plan_of_all(options, settled, head), iter(settled.contents.commands)
    submissions = []
    for group in groups:
        own = fields.of_group(group, list(itertools.islice(commands, len(group))), plan, options)
        submissions.append(common | own | _start_of(group[0], starts))
    return Prepared(submissions, funds, settled.awaits_fetch)


def _start_of(task: Task, starts: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """Returns the field that gives a run its earlier files. `starts` has the archives by the ids of their runs."""
    if not task.source:
        return {}
    source = task.source.run.id
    return {"starts_from": source} if task.awaits_source() else {"resume_from": starts[source]}


async def _settle(transport: Transport, options: Options, groups: list[Group]) -> Settled:
    root, sources = selection.find_root(), _sources_of(groups)
    combinations = [task.values for group in groups for task in group]
    typed = _command_of(options, combinations, has_earlier_files=bool(sources))
    worker = options.wishes.worker
    offered = offers.of_chosen_worker(transport, worker) if worker else offers.read(transport)
    cluster, caller = await asyncio.gather(offered, transport.call("GET", "/access/me"))
    _check_level(cluster["feature_level"], options, groups)
    is_private = cluster["closed"] or options.wishes.trusted
    if options.wanted.secrets and not is_private:
        raise CiroError("usage", "any stranger's worker could read the secrets", "Add --trusted.")
    if options.notify:
        await _check_address(transport, options.notify)
    lab = own_view.lab_of(cluster, bool(caller["client"]), options.wishes.image)
    found = contents.settle(root, typed, options.wanted, is_private, lab, combinations)
    of_lab = [*options.needs, *found.command.of_lab, *found.files.links.values(), *found.lab_paths_in_code]
    needs = _needs_of(options, found.command, found.secrets, lab, of_lab)
    funds = await funds_of(transport, caller["prepaid"], options.max_price)
    awaits_fetch = cluster["feature_level"] >= LEVEL and bool(caller["client"])
    if awaits_fetch:
        await _check_unfetched(transport)
    for source in sources:
        _check_source(source, options, cluster["closed"])
    limit = {} if options.is_preemptible else await shares.own_limit(transport)
    at_home = home.find(typed.words[0], typed.uv, root) if options.has_packages else home.own()
    wishes = options.wishes._replace(cpus_limit=limit.get("cpus"), view=needs, python=at_home.minor_version())
    wishes = _for_commands(wishes, max(map(len, groups)))._replace(may_install=wishes.may_install and lab.has_own_views)
    place = _place(cluster, wishes, found.lab_paths_in_code)
    placement.timeout(place, options.timeout_secs, funds)
    shares.check_limit(limit, place.resources)

    first_lines.tell_files(root, found.files)
    first_lines.tell_lab(of_lab)
    input_kind = "empty" if options.command is None else standard_input.kind()
    if input_kind == "sent":
        first_lines.tell_input(standard_input.size())
    code = [Path(entry.path) for entry in found.files.code if entry.is_file()]
    project = packages.Project(root, Path.cwd(), found.command.words, code, options.requirements, at_home, typed.uv)
    site = _packages_of(project, wishes, place) if options.has_packages else None
    first_lines.tell_packages(site)
    if site and site.torch and wishes.gpus:
        able, place = place, placement.with_torch(place, site.torch)
        first_lines.tell_torch(site.torch, place, able)
    if site and site.recipe:
        needs = needs or lab.needs_for([])
    python = _python_of(project, wishes, place, site)
    return Settled(root, cluster, found, funds, wishes, place, needs, site, python, input_kind, awaits_fetch)


def _sources_of(groups: list[Group]) -> list[Run]:
    return list({group[0].source.run.id: group[0].source.run for group in groups if group[0].source}.values())


def _for_commands(wishes: Wishes, count: int) -> Wishes:
    """The options are for each command."""
    cpus = wishes.cpus and round(wishes.cpus * count, 3)
    return wishes._replace(commands=count, cpus=cpus, ram_mb=wishes.ram_mb and wishes.ram_mb * count)


def _check_level(level: int, options: Options, groups: list[Group]) -> None:
    wanted = {
        "--idle-timeout": options.wishes.idle_timeout_secs,
        "--notify": options.notify,
        "a sweep": groups[0][0].values,
        "--from with a run that has not ended": any(not run.has_ended for run in _sources_of(groups)),
    }
    if level < LEVEL and (what := next((text for text, is_used in wanted.items() if is_used), None)):
        raise CiroError("usage", f"{what} needs a newer cluster", "Ask the operator to raise its feature level.")


async def _check_address(transport: Transport, url: str) -> None:
    body = json.dumps({"callback_url": url}).encode()
    try:
        await transport.call("POST", "/callbacks/check", body=body, headers={"Content-Type": "application/json"})
    except ApiError as error:
        hint = "The operator has set callbacks.enabled = false." if error.code == "not_available" else error.hint
        raise CiroError(error.code, error.detail.replace("callback_url", "--notify"), hint) from None


def _confirm(groups: list[Group], options: Options) -> None:
    count = sum(map(len, groups))
    if count <= _UNCONFIRMED_MAX or options.is_confirmed:
        return
    if not screen.can_ask():
        raise CiroError("not_confirmed", f"a sweep of more than {_UNCONFIRMED_MAX} needs a confirmation", "Add --yes.")
    if not screen.ask(f"Start all {count}?"):
        raise CiroError("not_confirmed", "nothing was started")


def _place(cluster: offers.Cluster, wishes: Wishes, lab_paths_in_code: dict[str, str]) -> Placement:
    try:
        return placement.place(cluster["job_types"], wishes)
    except CiroError as error:
        detail = f"with --worker {wishes.worker}, {error.detail}" if wishes.worker else error.detail
        hints = [error.hint]
        for directory in wishes.view.directories if wishes.view else []:
            files = [file for path, file in lab_paths_in_code.items() if f"{path}/".startswith(f"{directory}/")]
            if files and directory in detail:
                option = f"--without {shlex.quote(directory)}"
                hints.append(f"{files[0]} names a path in {directory}. If the run does not read it, add {option}.")
        raise CiroError(error.code, detail, "\n".join(hints).strip()) from None


def _check_source(run: Run, options: Options, is_closed: bool) -> None:
    if not is_closed and options.wishes.trusted:
        earlier.check_trust(run)
    if not options.names_gpus:
        earlier.check_gpus(run)


async def _check_unfetched(transport: Transport) -> None:
    if refusal := (await transport.call("GET", "/files/runs", {"consistency": "linearizable"}))["refusal"]:
        hint = "Get their files with `ciro fetch --all`, or give them up with `ciro rm NAME...`."
        raise CiroError("unfetched_runs", refusal, hint)


def _command_of(options: Options, combinations: list[Values], has_earlier_files: bool) -> command_line.Command:
    command = command_line.parse(["bash"] if options.command is None else options.command)
    for start in {tuple(fill(word, values) for word in command.words[:2]) for values in combinations}:
        if not has_earlier_files:
            command_line.check_script(start)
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


def _origin_of(options: Options, settled: Settled, head: Head | None) -> Origin:
    return {
        **options.invocation,
        "directory": Path.cwd().relative_to(settled.root).as_posix(),
        "commit": head["commit"] if head else None,
        "has_changes": _git.has_changes(settled.root) if head else None,
        "packages": settled.site.for_record() if settled.site else None,
    }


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
