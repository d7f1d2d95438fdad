"""The wrapper that `AsyncClient.function` puts around a function."""

import functools
import inspect
import operator
import types
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Generic, ParamSpec, TypeVar

from typing_extensions import Self, Unpack

from .._interrupts import waiting
from .._jobs import AsyncJobs
from .._keyed import MapSize
from . import repeats
from .calls import AsyncCall, AsyncCalls, Repeater
from .capture.pickling import Pickling
from .capture.stand_ins import defining_modules
from .launcher import Launched, Launcher, Work
from .options import FunctionOptions, check, group_size

P = ParamSpec("P")
R = TypeVar("R")
Arguments = tuple[tuple[Any, ...], dict[str, Any]]

_ITEMS = (
    "In a map, an item that is a dict has the keyword arguments of its call, and any other item is the only argument: "
    'pass {"row": row} for f(row), and {"a": 1, "b": 2} for f(a, b)'
)


def arguments_of(items: Iterable[Any]) -> Iterable[Arguments]:
    """A mapping has the keyword arguments of a call. Any other item is its only argument."""
    if isinstance(items, str | bytes | Mapping):
        raise TypeError("map takes an item for each call, such as a list; remote makes one call")
    return (((), dict(item)) if isinstance(item, Mapping) else ((item,), {}) for item in items)


class Wrapper(Generic[P, R]):
    """The part that the blocking wrapper has too."""

    def __init__(self, launcher: Launcher, function: Callable[P, R], options: FunctionOptions) -> None:
        check(options)
        if inspect.isasyncgenfunction(function):
            raise TypeError("an asynchronous generator cannot run on a worker: return a list")
        functools.update_wrapper(self, function, updated=())
        self._launcher, self._function, self._options = launcher, function, options
        # A decorator runs before its module has the name. A function of a library is imported as usual.
        module = inspect.getmodule(function)
        if inspect.isfunction(function) and getattr(module, function.__name__, None) is not function:
            defining_modules.add(function.__module__)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function here."""
        return self._function(*args, **kwargs)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """A decorated method is sent with its object."""
        if instance is None:
            return self
        bound = self.with_options()
        vars(bound).update(_function=types.MethodType(self._function, instance))
        return bound

    def __reduce__(self) -> tuple[Any, ...]:
        """On a worker, a function that calls this one gets it without the wrapper."""
        return operator.getitem, ((self._function,), 0)

    def with_options(self, **options: Unpack[FunctionOptions]) -> Self:
        """The same function with further or other options."""
        other = object.__new__(type(self))
        vars(other).update(vars(self), _options=self._options | options)
        check(other._options)
        return other

    def _start(
        self,
        calls: Iterable[Arguments],
        key: str | None = None,
        batch: int | None = None,
        budget: int | str | None = None,
        progress: bool | None = False,
        *,
        only_finds: bool = False,
        is_single_call: bool = False,
        is_awaited: bool = False,
    ) -> Coroutine[Any, Any, AsyncCalls[R]]:
        """Pickles everything now, in the caller's thread. The coroutine submits the jobs, or only finds them."""
        pickling, options, name = Pickling(), self._options, getattr(self._function, "__name__", "function")
        function, frozen, parameters, names = pickling.dump_function(self._function), [], [], None
        given: list[Arguments] = []
        for args, kwargs in calls:
            names = names or self._positional_names(args, kwargs)
            given.append((args, kwargs))
            frozen.append(pickling.freeze(args, kwargs))
            parameters.append(dict(zip(names, args, strict=False), **kwargs))
        if options.get("keep_warm"):
            pickling.note_argument_classes()
        template = Work(name, function, pickling.captured, [], options, budget)
        template = template._replace(is_single_call=is_single_call, is_awaited=is_awaited)

        def work_for(places: Sequence[int], size: int | None = None) -> Work:
            size = size or group_size(len(places), batch, options)

            def with_pickles(function: bytes, frozen: list[object]) -> Work:
                groups = [[frozen[place] for place in places[at : at + size]] for at in range(0, len(places), size)]
                return template._replace(function=function, groups=groups)

            def with_paths() -> Work:
                older = Pickling(has_paths=True)
                return with_pickles(older.dump_function(self._function), [older.freeze(*it) for it in given])

            return with_pickles(function, frozen)._replace(with_paths=with_paths)

        def calls_of(launched: Launched, places: Sequence[int]) -> AsyncCalls[R]:
            jobs, rows = AsyncJobs(launched.jobs, name, progress, launched.key), [parameters[it] for it in places]
            counts = MapSize(len(places), group_size(len(places), batch, options)).counts()
            again = Repeater(functools.partial(repeat, launched.key), compare)
            return AsyncCalls(jobs, launched.key, rows, counts, options, launched.origin, again)

        async def repeat(first_key: str, places: Sequence[int], key: str) -> AsyncCalls[R]:
            mark = repeats.Mark(len(frozen), group_size(len(places), batch, options), list(places))
            work = work_for(places)._replace(mark=mark, first_key=first_key)
            return calls_of(await self._launcher.launch(work, key), places)

        async def compare(earlier: repeats.Repeat) -> None:
            await self._launcher.compare_repeat(work_for(earlier.positions, earlier.size), earlier.jobs)

        async def start(work: Work, key: str | None) -> AsyncCalls[R]:
            with waiting():
                launched = await (
                    self._launcher.find(work, key or "") if only_finds else self._launcher.launch(work, key)
                )
            return calls_of(launched, range(len(frozen)))

        return start(work_for(range(len(frozen))), key or options.get("key"))

    def _positional_names(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str]:
        """Also raises TypeError for arguments that do not fit, before they cost a job."""
        try:
            signature = inspect.signature(self._function, follow_wrapped=False)
        except ValueError:
            return ["argument"]
        try:
            signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{error}. {_ITEMS}") from None
        return [*signature.parameters, "argument"]


class AsyncFunction(Wrapper[P, R]):
    async def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function on a worker, shows what it prints, and returns its result or raises its exception."""
        return await AsyncCall(await self._start([(args, kwargs)], is_single_call=True, is_awaited=True)).result()

    async def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> AsyncCall[R]:
        """Returns when the cluster has the call on disk."""
        return AsyncCall(await self._start([(args, kwargs)], is_single_call=True))

    async def map(
        self,
        items: Iterable[Any],
        *,
        key: str | None = None,
        batch: int | None = None,
        budget: int | str | None = None,
        progress: bool | None = None,
    ) -> AsyncCalls[R]:
        """Submits a call for each item: a mapping of keyword arguments, or else the only argument.

        key: a later map with the same key, function and items returns the same calls.
        batch: the number of calls in one job.
        budget: the most that all jobs, their checks and their redundant runs cost together.
        """
        return await self._start(arguments_of(items), key, batch, budget, progress)

    async def repeat_failed(
        self,
        items: Iterable[Any],
        *,
        key: str,
        batch: int | None = None,
        budget: int | str | None = None,
        return_exceptions: bool = False,
    ) -> list[Any]:
        """Runs the failed and cancelled calls of the map with this key once more, and returns all results in order.

        `items` and `batch` must be those of the map. The calls run with today's function, files and packages.
        A call that has succeeded, also in an earlier repeat, keeps its result unless that is gone.
        """
        calls = await self._start(arguments_of(items), key, batch, budget, None, only_finds=True)
        return await calls.repeat_failed(return_exceptions=return_exceptions)
