"""Reads the command line of `ciro`, runs one subcommand, and turns its failure into a message and exit code 125."""

import argparse
import asyncio
import importlib
import logging
import os
import signal
import sys
from types import ModuleType
from typing import Any, NoReturn

from .._errors import CiroError
from .._runs.on_worker._ciro_run.plan import FAILED, INTERRUPTED
from .._runs.screen import say
from .._transport import log

_ABOUT = "Runs a command in a copy of your project on another machine, and brings back the files that it writes."
_COMMANDS = {
    "login": "log in with the line of your invitation",
    "move": "keep your login when the cluster has a new address",
    "run": "run a command in a copy of this project, and fetch its files",
    "shell": "open a shell in a copy of this project, and fetch its files",
    "ssh": "open a shell, run a command or forward a port in a running job",
    "ps": "list your runs",
    "logs": "show the output of a run",
    "fetch": "fetch the files of runs",
    "results": "print the table of a sweep",
    "cancel": "stop runs, which save their files",
    "rm": "give up the files of runs that you will not fetch",
    "ui": "open the web UI, logged in",
    "ssh-config": "let ssh, scp, rsync and editors reach your jobs as NAME.ciro",
    "connect": "join standard input and output to a job's SSH server",
}
_EXAMPLES = """examples:
  ciro login LINE
  ciro run --gpus 1 python train.py --lr 0.1
  ciro run --gpus 1 --each seed=1..5 python train.py --seed {seed}

`ciro COMMAND --help` has the options. `ciro-coordinator` has all other commands, and shares the login."""
_SEVERAL_RUNS = (
    "For the files of several runs, get them with `ciro fetch NAME...`, and add --data ~/ciro-runs/PROJECT/NAME for "
    "each run or sweep. The command finds them in the directory NAME."
)


class _Once(argparse.Action):
    """Stores a value, and refuses a second one, which would replace it in silence."""

    def __call__(
        self, parser: argparse.ArgumentParser, given: argparse.Namespace, value: Any, option: str | None = None
    ) -> None:
        if vars(given).setdefault(f"first {self.dest}", value) != value:
            detail = f"{option} is given twice, but takes only one value"
            if option == "--from":
                raise CiroError("usage", detail, _SEVERAL_RUNS)
            parser.error(detail)
        setattr(given, self.dest, value)


class Parser(argparse.ArgumentParser):
    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.register("action", None, _Once)

    def error(self, message: str) -> NoReturn:
        raise CiroError("usage", message, f"`{self.prog} --help` lists what it takes.")


class _Said(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        say(record.getMessage())


def main(argv: list[str] | None = None) -> int:
    _prepare_process()
    try:
        arguments = _parse(sys.argv[1:] if argv is None else argv)
        return int(asyncio.run(arguments.main(arguments)))
    except CiroError as error:
        say(f"error: {error.detail}\n{_hint_for(error)}".strip())
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except OSError as error:
        say(f"error: {error}")
    except KeyboardInterrupt:
        return INTERRUPTED
    return FAILED


def _prepare_process() -> None:
    log.addHandler(_Said(logging.WARNING))
    log.propagate = False
    # With its default handler, asyncio would not interrupt a blocking step.
    signal.signal(signal.SIGINT, interrupt)
    if os.name == "nt":
        # This makes the console take colours.
        os.system("")


def interrupt(*_: object) -> NoReturn:
    raise KeyboardInterrupt


def _parse(argv: list[str]) -> argparse.Namespace:
    parser = Parser(
        prog="ciro", description=_ABOUT, epilog=_EXAMPLES, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--version", action="version", version=_version() if "--version" in argv[:1] else "")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND")
    for name, about in _COMMANDS.items():
        command = commands.add_parser(
            name, help=about, description=f"{about[0].upper()}{about[1:]}.", allow_abbrev=False
        )
        if argv[:1] == [name]:
            return _parse_for(importlib.import_module(f"{__package__}.{name.replace('-', '_')}"), command, argv[1:])
    parser.parse_args(argv if argv not in ([], ["help"]) else ["--help"])
    parser.error("the command is missing")


def _parse_for(module: ModuleType, parser: argparse.ArgumentParser, words: list[str]) -> argparse.Namespace:
    module.add_arguments(parser)
    end = words.index("--") if "--" in words and hasattr(module, "TAKES_REST") else len(words)
    known = argparse.Namespace(main=module.main, rest=words[end + 1 :])
    arguments, unknown = parser.parse_known_args(words[:end], known)
    if unknown:
        advice = ". A command stands after --" * hasattr(module, "TAKES_REST")
        parser.error(f"unrecognized arguments: {' '.join(unknown)}{advice}")
    return arguments


def _version() -> str:
    import importlib.metadata

    return f"ciro {importlib.metadata.version('ciro-client')}"


def _hint_for(error: CiroError) -> str:
    is_default_node = error.code == "unreachable" and error.detail.startswith("http://127.0.0.1:8080")
    if error.code == "token_missing" or (is_default_node and not os.environ.get("CIRO_NODE")):
        return "Log in first: ciro login LINE, with the line that the cluster's administrator has sent you."
    return error.hint
