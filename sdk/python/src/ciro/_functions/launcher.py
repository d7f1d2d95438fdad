"""Turns the calls of a function into jobs. The function, its modules and its packages are their shared files."""

import asyncio
import collections
import functools
import hashlib
import json
import pickle
import platform
import time
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple, cast

from .._amounts import resolve_amount
from .._ends import Ends
from .._errors import ApiError, CiroError
from .._jobs import AsyncJob
from .._map import CONFLICT, Mapper, groups
from .._submission import JobOptions, common_fields, patterns_of, seconds_of
from .._tasks import in_order
from .._transport import Transport, log
from .._uploads import Uploads
from .capture import module_state, modules
from .capture.large import Large
from .capture.pickling import Sent, defining_modules
from .known_uploads import KnownUploads, stamp_of_files
from .options import FunctionOptions, OwnOptions, is_checked, is_compared, packages_of, price_within, saves
from .packages import bundle, gpus, installed
from .results import written

_IMAGE = f"docker.io/library/python:{bundle.VERSION}-slim"
# The job type of workers that run functions without a container.
_COMMAND = "python" + bundle.VERSION.replace(".", "_")
_PIN = f'Add image="{_IMAGE}@sha256:DIGEST". After "docker pull {_IMAGE}", the line "Digest:" shows it.'
_TIMEOUT_SECS = 3600
# The part of a job's timeout that is left for its start and its result, and the least and the most seconds of that.
_MARGIN = 0.02
_MARGIN_SECS = (1, 30)
# A larger upload of packages is announced.
_LARGE_BYTES = 32 << 20
# The cluster's job types are asked for again after this time.
_OFFER_SECS = 5
_KEEP_WARM_LEVEL = 6


class Work(NamedTuple):
    """A function and its calls, pickled."""

    name: str
    function: bytes
    sent: Sent
    groups: list[list[object]]
    options: FunctionOptions
    budget: int | str | None = None
    large: frozenset[Large] = frozenset()
    # For an executor: the modules of all its calls so far. Their installed packages are sent, unless others are named.
    all_modules: set[str] | None = None


def new_key() -> str:
    return uuid.uuid4().hex


class Launcher:
    def __init__(self, transport: Transport, ends: Ends, uploads: Uploads) -> None:
        self._transport, self._ends, self._uploads = transport, ends, uploads
        # For the shared files. The input of a job is new each time.
        self._known = KnownUploads(transport)
        self._offered: tuple[float, Any] | None = None
        self._installing, self._told = asyncio.Lock(), set[str]()
        # The number of jobs that have got a random generator in each state.
        self._generators = collections.Counter[bytes]()

    async def slots(self, options: FunctionOptions) -> int:
        """Of the workers that would run a function with these options."""
        types = (await self._offer())["job_types"]
        names = [options.get("type", "container")] if options.keys() & {"type", "image"} else ["container", _COMMAND]
        return max((int(it["slots"]) for it in types if it["type"] in names), default=0)

    async def _offer(self) -> Any:
        """The cluster's job types and its feature level."""
        if not self._offered or time.monotonic() - self._offered[0] > _OFFER_SECS:
            self._offered = time.monotonic(), await self._transport.call("GET", "/job-types")
        return self._offered[1]

    async def _has_level(self, level: int) -> bool:
        return bool((await self._offer()).get("feature_level", 0) >= level)

    async def launch(self, work: Work, key: str) -> list[AsyncJob]:
        work.sent.told = self._told
        work.sent.writes = [Path(it).absolute() for it in written.names_of(work.options.get("writes", []))]
        self._warn_of_generators(work)
        try:
            return await self._submit(work, key) if work.groups else []
        except ApiError as error:
            if "image" not in work.options and "@sha256:DIGEST" in str(error):
                raise CiroError(error.code, "results can be compared only if the image has a digest", _PIN) from None
            if error.code == CONFLICT:
                error.hint = f"The key has another function, other arguments or options. calls({key!r}) fetches them."
            if error.code != "unknown_file":
                raise
        self._known.forget()
        return await self._submit(work, key)

    def _warn_of_generators(self, work: Work) -> None:
        sent = work.sent
        self._generators.update(dict.fromkeys(sent.generators, len(work.groups)))
        self._generators.update(sent.generators_in_calls)
        for state in [*sent.generators, *sent.generators_in_calls]:
            if self._generators[state] > 1:
                name = sent.generators.get(state, "in the arguments")
                text = (
                    f"several jobs of {work.name} get a copy of the random generator {name}, and draw the same numbers"
                )
                sent.warn_once(f"generator {name}", f"{text}: pass each call a seed, and make the generator from it")

    async def _submit(self, work: Work, key: str) -> list[AsyncJob]:
        kind = await self._job_type(work.options)
        options, settings = _job_options(work, kind)
        fields = await common_fields(kind, options, self._known, self._transport)
        if work.options.get("keep_warm") and await self._has_level(_KEEP_WARM_LEVEL):
            fields["keep_warm_secs"] = seconds_of(work.options["keep_warm"])
        if "keep_warm_secs" in fields:
            work = work._replace(function=work.function + _digest_of(settings))
        shared, torch = await self._shared(work, _platform(work.options, kind))
        fields["shared"] = [*fields.get("shared", []), *shared]
        if gpus.needs_gpu(work.options):
            await self._require_driver(fields, torch)
        if work.budget is not None:
            await self._limit_price(fields, work, key)
        mapper = Mapper(self._transport, self._ends, self._uploads, fields, key)
        try:
            for portion in groups(pickle.dumps((settings, calls), 4) for calls in work.groups):
                await mapper.add(portion)
            return await mapper.finish()
        except BaseException as error:
            await mapper.abort(error)
            raise

    async def _job_type(self, options: FunctionOptions) -> str:
        """A type that allows the image. Without any, the workers' own Python if it has the client's version."""
        if "type" in options or "image" in options:
            return options.get("type", "container")
        offered = {it["type"]: it["images"] for it in (await self._offer())["job_types"]}
        if "container" in offered and (_COMMAND not in offered or _IMAGE.startswith(tuple(offered["container"]))):
            return "container"
        if _COMMAND in offered:
            return _COMMAND
        self._offered = None
        raise CiroError(
            "no_workers",
            f"no worker runs images or Python {bundle.VERSION}; their job types are: {', '.join(offered) or 'none'}",
            f"A worker must allow the image {_IMAGE}, or join with --run-here and have this version of Python. "
            'With type="container", the calls wait for one.',
        )

    async def _shared(self, work: Work, machine: str) -> tuple[list[dict[str, Any]], gpus.Torch | None]:
        async with self._installing:
            (own, stamp), prepared = await asyncio.to_thread(
                lambda: (self._own_modules(work), self._prepare(work, machine))
            )
            missing = [(path, item) for path, item in prepared.files if not self._known.knows(item["sha256"])]
            if (size := sum(item["size"] for _, item in missing)) > _LARGE_BYTES:
                log.warning("the packages have %d MB; those that the cluster lacks are uploaded", size // 10**6)
            async for _ in in_order((self._store_package(path, item) for path, item in missing), 4):
                pass
        items = [{"name": ".ciro-function", **await self._known.upload(work.function)}]
        for large in sorted(work.large, key=lambda it: it.sha256):
            stored = await self._known.once(large.sha256, functools.partial(self._uploads.upload, large.content))
            items.append({"name": f".ciro-{large.sha256}", **stored})
        if own:
            stored = await self._known.once(stamp, functools.partial(self._store_modules, own))
            items.append({"name": ".ciro-modules", "unpack": True, **stored})
        return items + [item for _, item in prepared.files], prepared.torch

    async def _store_package(self, path: Path, item: dict[str, Any]) -> None:
        async def send() -> dict[str, Any]:
            await self._uploads.upload_known(path, item["sha256"])
            return {"sha256": item["sha256"], "size": item["size"]}

        await self._known.once(item["sha256"], send)

    async def _store_modules(self, files: dict[Path, Path]) -> dict[str, Any]:
        return await self._uploads.upload_file(await asyncio.to_thread(modules.pack, files))

    def _own_modules(self, work: Work) -> tuple[dict[Path, Path], object]:
        """Their files, and the stamp of those. Blocks."""
        files = modules.collect(work.sent, patterns_of(work.options.get("exclude", [])))
        for name in module_state.changed(work.sent.own_modules, ["__main__", *defining_modules]) if files else []:
            text = f"{name} was changed after its import, and workers import its module again: pass it as an argument"
            work.sent.warn_once(name, text)
        return files, stamp_of_files(tuple(sorted(files)), sorted(files.values()))

    async def _require_driver(self, fields: dict[str, Any], torch: gpus.Torch | None) -> None:
        """The user's own requirement wins. A job that reserves nothing does not begin to reserve a GPU."""
        own, needed = fields.get("resources") or {}, gpus.resources_for(torch)
        if not needed or own.keys() & {"min_cuda", "min_compute_capability"} or not (own or "image" in fields):
            return
        if await self._has_level(gpus.LEVEL):
            fields["resources"] = {**needed, **own}

    def _prepare(self, work: Work, machine: str) -> bundle.Packages:
        """Adds the packages that values need, such as pyarrow for a DataFrame, and names other missing ones. Blocks."""
        wanted = packages_of(work.options)
        if work.all_modules is not None and not work.options.keys() & {"image", "packages"} and not wanted:
            work.all_modules.update(work.sent.modules, work.sent.modules_of_own)
            wanted = [*sorted(set(installed.providers(work.all_modules).values()))]
        needs_gpu = gpus.needs_gpu(work.options)
        prepared = bundle.prepare(wanted, machine, needs_gpu)
        if "image" in work.options:
            return prepared
        lacking = {it for it in work.sent.modules if it.partition(".")[0] not in prepared.modules}
        if wanted and (needed := installed.providers(lacking & work.sent.modules_of_values)):
            prepared = bundle.prepare([*wanted, *sorted(set(needed.values()))], machine, needs_gpu)
        for module, name in installed.providers(lacking).items():
            if module not in prepared.modules and module not in self._told:
                self._told.add(module)
                log.warning("%s uses %s, which workers may lack: add packages=[%r]", work.name, module, name)
        return prepared

    async def _limit_price(self, fields: dict[str, Any], work: Work, key: str) -> None:
        price = price_within(int(await resolve_amount(work.budget, self._transport)), len(work.groups), work.options)
        fields["max_price"] = str(min(price, int(fields.get("max_price", price))))
        if is_checked(work.options):
            # Jobs with other shared files are another batch, so no other map's checks are drawn from these.
            fields["shared"].append(
                {"name": ".ciro-map", **await self._uploads.upload(hashlib.sha256(key.encode()).digest())}
            )


def _digest_of(settings: Mapping[str, object]) -> bytes:
    """A kept process applies the settings once, so other settings must give other shared files."""
    return hashlib.sha256(json.dumps({**settings, "seconds": None}, sort_keys=True).encode()).digest()


def _platform(options: FunctionOptions, kind: str) -> str:
    is_local = kind == _COMMAND and platform.system() == "Linux"
    return options.get("platform", platform.machine() if is_local else "x86_64")


def _job_options(work: Work, kind: str) -> tuple[JobOptions, dict[str, object]]:
    """The options of the jobs, and the settings of their runner."""
    options = work.options
    job: dict[str, Any] = {name: value for name, value in options.items() if name not in OwnOptions.__annotations__}
    env, secrets = job.pop("env", None) or {}, job.get("secrets") or {}
    if not isinstance(job.get("requirements"), Mapping):
        job.pop("requirements", None)
    if options.get("trusted"):
        needs = job.get("requirements") or {}
        job["requirements"] = {**needs, "workers": {**needs.get("workers", {}), "trusted": True}}
    if kind != _COMMAND:
        args = [f"/work/{bundle.NAME}/ciro_runner.py", "/work", "/work/outputs"]
        # The order of a set must be the same on every worker, or a check would reject honest results.
        job = {"image": _IMAGE, "entrypoint": "python3", **job, "args": args, "outputs": True}
        job["env"] = {"PYTHONHASHSEED": "0", **env}
    elif secrets:
        # A command takes only the names that its worker lists.
        job["secrets"] = {"FUNCTION_SECRETS": json.dumps(dict(secrets))}
    machine = f"on {_platform(options, kind)}" if packages_of(options) else ""
    return cast(JobOptions, {"name": work.name, **job}), {
        "needs": f"Python {bundle.VERSION} {machine}",
        "env": {name: str(value) for name, value in env.items()},
        "secrets": sorted(secrets),
        "pickles": bool(options.get("pickle_results")),
        "writes": written.names_of(options.get("writes", [])),
        "keeps_scalars": work.all_modules is not None,
        "has_image": kind != _COMMAND,
        "saves": saves(options),
        "seconds": None if is_compared(options) else _seconds_for_calls(options.get("timeout_secs") or _TIMEOUT_SECS),
    }


def _seconds_for_calls(timeout: float) -> float:
    least, most = _MARGIN_SECS
    return float(timeout - min(max(timeout * _MARGIN, least), most, timeout / 4))
