"""Turns the calls of a function into jobs. The function, its modules and its packages are their shared files."""

import asyncio
import collections
import contextlib
import dataclasses
import functools
import hashlib
import json
import os
import time
import uuid
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple

from .._amounts import resolve_amount
from .._ends import Ends
from .._errors import ApiError, CannotTravel, CiroError
from .._file_cache import Stamp
from .._jobs import AsyncJob, jobs_of
from .._keyed import Keyed, MapSize, error_if_incomplete, find_map, size_of
from .._map import CONFLICT, FORGOTTEN, Mapper, groups
from .._packages import gpus, packed
from .._packages.installed import PYTHON_VERSION
from .._submission import common_fields, patterns_of, seconds_of
from .._tasks import in_order
from .._transport import Transport, log
from .._uploads import Uploads
from . import bundle, differences, earlier, package_choice
from .capture import modules
from .capture.captured import Captured
from .capture.large import Large
from .capture.modules import OwnModules
from .earlier import Item
from .job_options import COMMAND, IMAGE, context_now, job_options_of, names_by_path, platform_of, settings_of
from .known_uploads import KnownUploads
from .on_worker._ciro.settings import CONTEXT, Settings
from .options import FunctionOptions, has_one_log, is_checked, is_compared, needs_gpu, price_within
from .outages import Outages
from .repeats import Mark
from .results import written
from .results.origin import Origin
from .warned import Warned

_PIN = f'Add image="{IMAGE}@sha256:DIGEST". After "docker pull {IMAGE}", the line "Digest:" shows it.'
# A larger upload of packages is announced.
_LARGE_BYTES = 32 << 20
# The cluster's job types are asked for again after this time.
_OFFER_SECS = 5


@dataclasses.dataclass
class Pool:
    """What the jobs of one executor have in common."""

    outages: Outages
    id: str = dataclasses.field(default_factory=lambda: uuid.uuid4().hex)
    # The modules of all its calls so far. Their installed packages are sent, unless others are named.
    modules: set[str] = dataclasses.field(default_factory=set)


class Work(NamedTuple):
    """A function and its calls, pickled."""

    name: str
    function: bytes
    captured: Captured
    groups: list[list[object]]
    options: FunctionOptions
    budget: int | str | None = None
    large: frozenset[Large] = frozenset()
    # Only the calls of an executor have these two. They may have waited, so they bring their modules.
    pool: Pool | None = None
    own: OwnModules | None = None
    # Only a repeat of failed calls has these two: its mark, and the key of the first map.
    mark: Mark | None = None
    first_key: str = ""
    # When its first call was made, by the monotonic clock, if that was before the launch.
    called_at: float | None = None
    is_single_call: bool = False
    # It is one job, and the caller waits for its result at once.
    is_awaited: bool = False
    # Pickles it again as version 0.6.0 did, to continue a map of that or an earlier version.
    with_paths: "Callable[[], Work] | None" = None

    def size(self) -> MapSize | None:
        return MapSize(sum(map(len, self.groups)), len(self.groups[0])) if self.groups else None


class Launched(NamedTuple):
    jobs: list[AsyncJob]
    key: str
    origin: Origin


class Launcher:
    def __init__(self, transport: Transport, ends: Ends, uploads: Uploads) -> None:
        self._transport, self._ends, self._uploads = transport, ends, uploads
        # For the shared files. The input of a job is new each time.
        self._known = KnownUploads(transport)
        self._offered: tuple[float, Any] | None = None
        self._installing, self.warned = asyncio.Lock(), Warned()
        self._writers: written.Writers = {}
        # The number of jobs that have got a random generator in each state.
        self._generators = collections.Counter[bytes]()

    async def slots(self, options: FunctionOptions) -> int:
        """Of the workers that would run a function with these options."""
        types = await self._job_types()
        names = [options.get("type", "container")] if options.keys() & {"type", "image"} else ["container", COMMAND]
        return max((int(it["slots"]) for it in types if it["type"] in names), default=0)

    async def _job_types(self) -> Any:
        if not self._offered or time.monotonic() - self._offered[0] > _OFFER_SECS:
            self._offered = time.monotonic(), (await self._transport.call("GET", "/job-types"))["job_types"]
        return self._offered[1]

    async def launch(self, work: Work, key: str | None, *, is_new: bool = False) -> Launched:
        """With a key that is not new, the jobs may exist already."""
        before = await earlier.map_with(self._transport, key) if key and not is_new else None
        key, options = key or uuid.uuid4().hex, work.options
        for text in work.captured.differences:
            raise CannotTravel(text)
        if not before and not work.mark:
            self._check_generators(work)
        own: OwnModules = work.own if work.own else await asyncio.to_thread(own_modules_of, work.captured, options)
        origin = await self._origin_of(work, own, before.jobs if before else None)
        jobs = await _patiently(work, lambda: self._submit_with_advice(work, own, key, before)) if work.groups else []
        return Launched(jobs, key, origin)

    async def find(self, work: Work, key: str) -> Launched:
        """The jobs of the map with this key, which must have the same arguments. It submits nothing."""
        found = await find_map(self._transport, key)
        if not found.ids:
            raise CiroError("unknown_key", f"the cluster has no calls of this client with the key {key!r}")
        size = await size_of(self._transport, found)
        if incomplete := error_if_incomplete(found, size):
            raise incomplete
        if size not in (None, work.size()) or not await self._has_arguments(work, found):
            detail = f"the map with the key {key!r} differs in {differences.ARGUMENTS}"
            advice = differences.advice_on_arguments(key, bool(size), bool(work.captured.classes_by_value))
            raise CiroError("other_arguments", detail, advice)
        own = await asyncio.to_thread(own_modules_of, work.captured, work.options)
        return Launched(jobs_of(self._transport, self._ends, found), key, await self._origin_of(work, own, found))

    async def compare_repeat(self, work: Work, found: Keyed) -> None:
        """A repeat whose submission was interrupted has only its first jobs."""
        if not await self._has_arguments(work, found, len(found.ids)):
            detail = f"an earlier repeat of this map differs in {differences.ARGUMENTS}"
            advice = differences.advice_on_arguments(found.key, True, has_classes=False)
            raise CiroError("other_arguments", detail, advice)

    async def _has_arguments(self, work: Work, found: Keyed, jobs: int | None = None) -> bool:
        kept = found.kept()
        kind = (await self._transport.call("GET", f"/jobs/{kept[-1]}"))["type"] if kept else COMMAND
        settings = settings_of(work.options, kind, is_executor=False)
        if await differences.has_arguments(self._transport, found, settings, work.groups[:jobs]):
            return True
        return bool(work.with_paths and await self._has_arguments(work.with_paths(), found, jobs))

    async def _origin_of(self, work: Work, own: OwnModules, existing: Keyed | None) -> Origin:
        files, shared = work.options.get("files") or {}, work.options.get("shared") or {}
        return Origin(
            work.captured,
            own,
            self.warned,
            writes=[Path(it).absolute() for it in written.names_of(work.options.get("writes", []))],
            sent_names=[*files, *shared],
            local_names=[name for name, it in files.items() if isinstance(it, os.PathLike)],
            exclude=patterns_of(work.options.get("exclude", [])),
            submitted_at=await earlier.submitted_at(self._transport, existing) if existing else time.time(),
            called_at=work.called_at or time.monotonic(),
            writers=self._writers,
            directory=Path.cwd(),
        )

    def _check_generators(self, work: Work) -> None:
        """One inside another object, such as a fitted model, may never be used."""
        captured = work.captured
        copies = (
            collections.Counter(dict.fromkeys(captured.generators, len(work.groups))) + captured.generators_in_calls
        )
        for state in (it for it in copies if self._generators[it] + copies[it] > 1):
            name = captured.generators.get(state, "in the arguments")
            text = f"several jobs of {work.name} get a copy of the random generator {name}, and draw the same numbers"
            advice = "pass each call a seed, and make the generator from it"
            if state in captured.bare_generators:
                raise CannotTravel(f"{text}: {advice}")
            self.warned.once(f"generator {name}", f"{text} if they use it: {advice}")
        self._generators.update(copies)

    async def _submit_with_advice(
        self, work: Work, own: OwnModules, key: str, before: earlier.Map | None
    ) -> list[AsyncJob]:
        try:
            return await self._submit(work, own, key, before)
        except ApiError as error:
            if error.field == "image" and "image" not in work.options and is_compared(work.options):
                raise CiroError(error.code, "results can be compared only if the image has a digest", _PIN) from None
            if error.code != "unknown_file":
                raise
        self._known.forget()
        return await self._submit(work, own, key, before)

    async def _submit(self, work: Work, own: OwnModules, key: str, before: earlier.Map | None) -> list[AsyncJob]:
        kind, options = await self._job_type(work.options), work.options
        settings = settings_of(options, kind, is_executor=work.pool is not None)
        fields = await common_fields(kind, job_options_of(work.name, options, kind), self._known, self._transport)
        if options.get("keep_warm"):
            fields["keep_warm_secs"] = seconds_of(options["keep_warm"])
        is_kept = "keep_warm_secs" in fields
        machine, ending = platform_of(options, kind), _digest_of(settings) if is_kept else b""
        work = await self._pickled_as(before, work, ending) if before else work
        packages, stamp = await self._store_packages(work, own, machine, before)
        fields["shared"] = [
            *fields.get("shared", []),
            *await self._store_code(work, ending, own, stamp),
            *(item for _, item in packages.files),
            *(earlier.context_in(before.shared) if before else await self._store_context(work, own, is_kept)),
        ]
        if needs_gpu(options):
            _require_gpu(fields, packages.torch, machine, before)
        if work.budget is not None:
            await self._limit_price(fields, work, key)
        if work.mark:
            fields["shared"].append({"name": work.mark.name(), **await self._known.upload(work.mark.content())})
        # The cluster may have accepted a job whose answer was lost, so a repetition must have the very same fields.
        return await _patiently(work, lambda: self._submit_calls(work, settings, fields, key))

    async def _pickled_as(self, before: earlier.Map, work: Work, ending: bytes) -> Work:
        older = work.with_paths() if work.with_paths else work
        if (older.function, older.groups) == (work.function, work.groups) or not before.has(older.function + ending):
            return work
        if older.function == work.function and not await self._has_arguments(older, before.jobs, len(before.jobs.ids)):
            return work
        return work._replace(function=older.function, groups=older.groups)

    async def _submit_calls(self, work: Work, settings: Settings, fields: dict[str, Any], key: str) -> list[AsyncJob]:
        mapper = Mapper(self._transport, self._ends, self._uploads, fields, key)
        name = work.pool.id if work.pool else work.first_key or key
        mapper.label(None if work.is_single_call else name, work.size())
        mapper.is_awaited = work.is_awaited
        try:
            for portion in groups(differences.input_of(settings, calls) for calls in work.groups):
                await mapper.add(portion)
            return await mapper.finish()
        except BaseException as error:
            again = f"the same call after with_options(key={key!r})"
            await mapper.abort(error, f"repeat_failed(items, key={work.first_key!r})" if work.mark else again)
            if isinstance(error, ApiError) and error.code == CONFLICT:
                error.hint = await self._advice_on_conflict(work, settings, fields, key)
            if isinstance(error, ApiError) and error.code == FORGOTTEN:
                error.hint = _advice_on_removal(work, key)
            raise

    async def _advice_on_conflict(self, work: Work, settings: Settings, fields: dict[str, Any], key: str) -> str:
        if work.mark:
            return f"Another process repeats the failed calls too. calls({work.first_key!r}) fetches all results."
        fetch = f"calls({key!r}) fetches its results."
        with contextlib.suppress(CiroError, IndexError):
            jobs = await find_map(self._transport, key)
            found = await differences.of_fields(self._transport, jobs.kept()[0], fields)
            if not await differences.has_arguments(self._transport, jobs, settings, work.groups):
                return f"The map with this key differs in {', and in '.join([*found, differences.ARGUMENTS])}. {fetch}"
            repeat = f"The function's repeat_failed(items, key={key!r}) runs only its failed calls again."
            return f"The map with this key differs in {', and in '.join(found) or 'its options'}. {fetch} {repeat}"
        return f"The key has another function, or other arguments, packages, files or options. {fetch}"

    async def _job_type(self, options: FunctionOptions) -> str:
        """A type that allows the image. Without any, the workers' own Python if it has the client's version."""
        if "type" in options or "image" in options:
            return options.get("type", "container")
        offered = {it["type"]: it["images"] for it in await self._job_types()}
        if "container" in offered and (COMMAND not in offered or IMAGE.startswith(tuple(offered["container"]))):
            return "container"
        if COMMAND in offered:
            return COMMAND
        self._offered = None
        raise CiroError(
            "no_workers",
            f"no worker runs images or Python {PYTHON_VERSION}; their job types are: {', '.join(offered) or 'none'}",
            f"A worker must allow the image {IMAGE}, or join with --run-here and have this version of Python. "
            'With type="container", the calls wait for one.',
        )

    async def _store_packages(
        self, work: Work, own: OwnModules, machine: str, before: earlier.Map | None
    ) -> tuple[bundle.Packages, Stamp]:
        """Also returns the stamp of the own modules, which saves a turn of another thread."""
        async with self._installing:
            packages, stamp = await asyncio.to_thread(lambda: (self._prepare(work, own, machine), own.stamp()))
            if before:
                packages = await earlier.with_runner_of(self._transport, before.shared, packages)
            unknown = [(path, item) for path, item in packages.files if path and not self._known.knows(item["sha256"])]
            if sum(item["size"] for _, item in unknown) > _LARGE_BYTES:
                await self._announce([item for _, item in unknown])
            async for _ in in_order((self._store_package(path, item) for path, item in unknown), 4):
                pass
        return packages, stamp

    def _prepare(self, work: Work, own: OwnModules, machine: str) -> bundle.Packages:
        """Blocks."""
        modules.refuse_changes(own, work.captured, self.warned)
        if work.pool:
            work.pool.modules.update(work.captured.modules, own.imports)
        packages = package_choice.for_calls(
            work.captured, work.options, work.pool.modules if work.pool else (), machine
        )
        lacking = {} if "image" in work.options else package_choice.lacking(work.captured.modules, packages)
        for module, name in lacking.items():
            self.warned.once(module, f"{work.name} uses {module}, which workers may lack: add packages=[{name!r}]")
        return packages

    async def _announce(self, items: list[Item]) -> None:
        asked = (self._transport.call("POST", f"/files/{it['sha256']}/upload", {"size": it["size"]}) for it in items)
        answers = [answer async for answer in in_order(asked, 4)]
        lacking = sum(item["size"] for item, answer in zip(items, answers, strict=True) if not answer["stored"])
        if lacking > _LARGE_BYTES:
            log.warning("uploading %d MB of packages that the cluster lacks", lacking // 10**6)

    async def _store_package(self, path: Path, item: Item) -> None:
        async def send() -> Item:
            await self._uploads.upload_known(lambda: packed.opened(path), item["sha256"], item["size"])
            return {"sha256": item["sha256"], "size": item["size"]}

        await self._known.once(item["sha256"], send)

    async def _store_code(self, work: Work, ending: bytes, own: OwnModules, stamp: Stamp) -> list[Item]:
        async def send_modules() -> Item:
            return await self._uploads.upload_file(await asyncio.to_thread(own.pack))

        items = [{"name": earlier.FUNCTION, **await self._known.upload(work.function + ending)}]
        for large in sorted(work.large, key=lambda it: it.sha256):
            stored = await self._known.once(large.sha256, functools.partial(self._uploads.upload, large.content))
            items.append({"name": f".ciro-{large.sha256}", **stored})
        if own.files:
            stored = await self._known.send_if_changed(stamp, send_modules)
            items.append({"name": ".ciro-modules", "unpack": True, **stored})
        return items

    async def _store_context(self, work: Work, own: OwnModules, is_kept: bool) -> list[Item]:
        context = context_now()
        if work.captured.classes_by_value and (imported := own.imported_definers()):
            context["imported"] = imported
        if aliases := own.aliases(work.captured.globals):
            context["aliases"] = aliases
        if work.captured.argument_classes:
            context["argument_classes"] = work.captured.argument_classes
        if any(module.startswith("fsspec.") for module in work.captured.modules):
            context["names_by_path"] = names_by_path(work.options)
        if has_one_log(work.options):
            context["has_one_log"] = True
        if work.pool:
            context["is_executor"], context["executor_id"] = True, work.pool.id if is_kept else ""
        return [{"name": CONTEXT, **await self._known.upload(json.dumps(context).encode())}] if context else []

    async def _limit_price(self, fields: dict[str, Any], work: Work, key: str) -> None:
        price = price_within(int(await resolve_amount(work.budget, self._transport)), len(work.groups), work.options)
        fields["max_price"] = str(min(price, int(fields.get("max_price", price))))
        if is_checked(work.options):
            # Jobs with other shared files are another batch, so no other map's checks are drawn from these.
            stored = await self._uploads.upload(hashlib.sha256(key.encode()).digest())
            fields["shared"].append({"name": ".ciro-map", **stored})


def _require_gpu(fields: dict[str, Any], torch: gpus.Torch | None, machine: str, before: earlier.Map | None) -> None:
    """A job that reserves nothing does not begin to reserve a GPU."""
    own = fields.get("resources") or {}
    needed = gpus.resources_for(torch, machine, own, before.resources if before else None)
    if needed != own and (own or "image" in fields):
        fields["resources"] = needed


async def _patiently(work: Work, submit: Callable[[], Awaitable[list[AsyncJob]]]) -> list[AsyncJob]:
    return await (work.pool.outages.outlast(submit) if work.pool else submit())


def own_modules_of(captured: Captured, options: FunctionOptions) -> OwnModules:
    """Blocks."""
    return modules.collect(captured.modules, patterns_of(options.get("exclude", [])))


def _advice_on_removal(work: Work, key: str) -> str:
    if work.is_single_call:
        return "Retention has removed the job of this call. A new key runs it again."
    step = f"The function's repeat_failed(items, key={work.first_key or key!r})"
    return f"Retention has removed jobs of this map. {step} runs only their calls and the failed ones again."


def _digest_of(settings: Settings) -> bytes:
    """A kept process applies the settings once, so other settings must give other shared files."""
    return hashlib.sha256(json.dumps({**settings, "seconds": None}, sort_keys=True).encode()).digest()
