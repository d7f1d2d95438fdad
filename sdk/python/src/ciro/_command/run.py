"""`ciro run`: submits a run, shows its output, and fetches its files.

Invariant: from the submission on, this process ends without the run's end only after it has said how to get back to it,
or if it is killed. A run continues then.
"""

import argparse
import asyncio
import json
import math
import os
import re
import signal
import uuid
from pathlib import Path

from .._errors import ApiError, CiroError, Unreachable
from .._runs import ending, fetch, launch
from .._runs.follow import Follower
from .._runs.on_worker._ciro_run.plan import FAILED
from .._runs.placement import Wishes
from .._runs.run import NAME, Run
from .._runs.screen import say
from .._submission import seconds_of
from .._transport import Transport
from .cancel import cancel
from .common import connected
from .main import interrupt

_EPILOG = """Options end at the command's first word. The exit code is the command's, 124 after a timeout, 130 after a
cancel, and 125 if ciro itself fails. Ctrl-C cancels the run and fetches its files. A closed terminal leaves it
running."""
_MEBIBYTES = {"m": 1, "g": 1 << 10, "t": 1 << 20}
_SAVE_EVERY_SECS = 600


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage, parser.epilog = "ciro run [OPTIONS] COMMAND...", _EPILOG
    parser.add_argument("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    add = parser.add_argument_group("the machine").add_argument
    add("--gpus", type=_count, default=0, metavar="COUNT", help="none by default")
    add("--cpus", type=_cores, metavar="CORES", help="by default 2, or 4 with a GPU")
    add("--memory", type=_mebibytes, metavar="SIZE", help="such as 16g; by default 4g, or 12g with a GPU")
    add("--timeout", type=_seconds, metavar="DURATION", help="such as 90m or 2d; by default at most 8h")
    add("--max-price", metavar="AMOUNT", help="the most that the run may cost, such as 5EUR")
    add("--trusted", action="store_true", help="use only workers that the operator trusts")
    add("--image", help="run in this container image, which needs python3")
    add("--type", help="use this job type, if the workers have several for images")
    add = parser.add_argument_group("what it gets").add_argument
    add("--data", action="append", default=[], metavar="[NAME=]PATH", help="send this read-only, and keep it there")
    add("--exclude", action="append", default=[], metavar="PATTERN", help="leave this out, as .ciroignore does")
    add("-r", "--requirements", action="append", default=[], type=Path, metavar="FILE", help="the list of packages")
    add("--no-packages", action="store_true", help="send no packages, as for an image that has them")
    add("--env", action="append", default=[], type=_variable, metavar="NAME=VALUE", help="set a variable")
    add("--secret", action="append", default=[], type=_secret, metavar="NAME", help="pass on your variable NAME")
    add("--from", dest="earlier", metavar="NAME", help="start with the files of that run, and today's code")
    add = parser.add_argument_group("the run").add_argument
    add("--name", type=_name, help="by default the script's name and five letters")
    add("-d", "--detach", action="store_true", help="print the run's name, and do not wait for it")
    add("--into", type=Path, metavar="DIRECTORY", help="a new or empty one; by default ~/ciro-runs/PROJECT/NAME")
    add("--resumable", action="store_true", help="the program loads what it finds, so it may continue elsewhere")
    add("--save-every", type=_seconds, default=_SAVE_EVERY_SECS, metavar="DURATION", help="by default 10m")


def _count(text: str) -> int:
    if not re.fullmatch("[0-9]{1,6}", text):
        raise argparse.ArgumentTypeError("expected a whole number")
    return int(text)


def _cores(text: str) -> float:
    if not re.fullmatch(r"[0-9]*\.?[0-9]{1,3}", text) or not float(text):
        raise argparse.ArgumentTypeError("expected a number above 0, such as 4 or 0.5")
    return float(text)


def _mebibytes(text: str) -> int:
    size = re.fullmatch(r"([0-9]*\.?[0-9]+)\s*([mgt])i?b?", text.lower())
    if not size or not float(size[1]):
        raise argparse.ArgumentTypeError("expected a size with its unit, such as 512m or 16g")
    return math.ceil(float(size[1]) * _MEBIBYTES[size[2]])


def _seconds(text: str) -> int:
    try:
        seconds = seconds_of(text)
    except ValueError:
        seconds = None
    if not isinstance(seconds, int) or not seconds:
        raise argparse.ArgumentTypeError("expected a duration, such as 90s, 30m, 1h30m or 2d")
    return seconds


def _variable(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name.isidentifier():
        raise argparse.ArgumentTypeError("expected NAME=VALUE")
    return name, value


def _secret(name: str) -> tuple[str, str]:
    """The error does not repeat the argument, which may be the secret itself."""
    if name not in os.environ:
        raise argparse.ArgumentTypeError(
            "expected the name of a variable that is set: export NAME=…, then --secret NAME"
        )
    return name, os.environ[name]


def _name(text: str) -> str:
    if not NAME.fullmatch(text):
        raise argparse.ArgumentTypeError("expected up to 63 letters and digits, with . _ or - between them")
    return text


def _options_of(given: argparse.Namespace) -> launch.Options:
    if given.into and given.detach:
        raise CiroError("usage", "a detached run fetches nothing", "Give --into to `ciro fetch`.")
    if given.requirements and given.no_packages:
        raise CiroError("usage", "-r and --no-packages exclude each other")
    return launch.Options(
        command=given.command[1:] if given.command[:1] == ["--"] else given.command,
        wishes=Wishes(given.gpus, given.cpus, given.memory, given.trusted, given.image, given.type),
        name=given.name,
        timeout_secs=given.timeout,
        max_price=given.max_price,
        env=dict(given.env),
        secrets=dict(given.secret),
        data=given.data,
        exclude=given.exclude,
        requirements=given.requirements,
        sends_packages=not given.no_packages,
        earlier=given.earlier,
        is_resumable=given.resumable,
        save_every_secs=given.save_every,
        is_detached=given.detach,
    )


async def main(arguments: argparse.Namespace) -> int:
    options = _options_of(arguments)
    into = arguments.into and arguments.into.expanduser()
    fetch.check_directory(into or Path.home() / "ciro-runs" / uuid.uuid4().hex)
    async with connected() as transport:
        submission, funds = await launch.prepare(transport, options)
        interrupts = _Interrupts(submission["name"])
        run = await _submit(transport, submission)
        if options.is_detached and not interrupts.first.is_set():
            say(
                f"{run.name} is submitted. `ciro logs -f {run.name}` shows its output, and `ciro fetch` gets its files."
            )
            print(run.name)
            return 0
        run = await _until_end(transport, run, interrupts)
        outcome = ending.tell_end(run, funds.currency)
        is_whole = await ending.bring_files(transport, run, into)
    return outcome.exit_code or (0 if is_whole else FAILED)


class _Interrupts:
    """The first Ctrl-C asks for a cancel. The second one ends this process, and so does any after the run's end."""

    def __init__(self, name: str) -> None:
        self._name, self._loop = name, asyncio.get_running_loop()
        self.first = asyncio.Event()
        self.may_be_running = True
        signal.signal(signal.SIGINT, self._note)

    def _note(self, *_: object) -> None:
        self.end_at_next()
        self._loop.call_soon_threadsafe(self.first.set)

    def end_at_next(self) -> None:
        signal.signal(signal.SIGINT, self._leave)

    def _leave(self, *_: object) -> None:
        signal.signal(signal.SIGINT, interrupt)
        running = f"{self._name} may still be running: `ciro cancel {self._name}` stops it. " * self.may_be_running
        say(f"{running}`ciro fetch {self._name}` gets its files.")
        interrupt()


async def _submit(transport: Transport, submission: dict[str, object]) -> Run:
    headers = {"Content-Type": "application/json", "Idempotency-Key": uuid.uuid4().hex}
    try:
        return Run(await transport.call("POST", "/jobs", body=json.dumps(submission).encode(), headers=headers))
    except (Unreachable, ApiError) as error:
        if not isinstance(error, ApiError) or error.status >= 500:
            error.hint = (
                f"The cluster may have {submission['name']} all the same. Look at `ciro ps` before you repeat it."
            )
        raise


async def _until_end(transport: Transport, run: Run, interrupts: _Interrupts) -> Run:
    async def cancel_when_asked() -> None:
        await interrupts.first.wait()
        say(f"cancelling {run.name}; its files follow. Press Ctrl-C again to leave without them.")
        try:
            await cancel(transport, run.id)
            interrupts.may_be_running = False
        except CiroError as error:
            say(f"error: {run.name} was not cancelled: {error.detail}")

    cancelling = asyncio.ensure_future(cancel_when_asked())
    try:
        ended = await Follower(transport, run).until_end()
    except CiroError as error:
        error.hint = f"{run.name} may still be running: see `ciro ps`. {error.hint}"
        raise
    finally:
        cancelling.cancel()
    interrupts.may_be_running = False
    interrupts.end_at_next()
    return ended
