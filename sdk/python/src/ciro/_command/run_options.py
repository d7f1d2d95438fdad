"""The options that `ciro run` and `ciro shell` share."""

import argparse
import math
import os
import re
from pathlib import Path

from .._errors import CiroError
from .._runs import combinations, command_line, selection
from .._runs.contents import Wanted
from .._runs.options import Options
from .._runs.origin import Invocation
from .._runs.placement import Wishes
from .._runs.run import NAME
from .._ssh import openssh
from .._submission import seconds_of
from . import settings, takeover
from .common import directory_of
from .takeover import Taken

_MEBIBYTES = {"m": 1, "g": 1 << 10, "t": 1 << 20}
_SAVE_EVERY_SECS = 600
_NAME_MAX = 64
_SHARERS_MAX = 64


def add_to(parser: argparse.ArgumentParser, is_shell: bool) -> None:
    add = parser.add_argument_group("the machine").add_argument
    add("--gpus", type=_count, metavar="COUNT", help="none by default")
    add("--gpu-memory", type=_mebibytes, metavar="SIZE", help="the least of each GPU, such as 24g; implies --gpus 1")
    add("--gpu-model", type=_model, metavar="WORDS", help="words of its name, such as 4090; implies --gpus 1")
    add("--worker", type=_worker, metavar="NAME", help="use only this one; `ciro ps --workers` lists them")
    add("--cpus", type=_cores, metavar="CORES", help="by default 2, or 4 with a GPU")
    add("--memory", type=_mebibytes, metavar="SIZE", help="such as 16g; by default 4g, or 12g with a GPU")
    add("--timeout", type=_seconds, metavar="DURATION", help="such as 90m or 20h; by default at most 8h")
    add("--idle-timeout", type=_seconds, metavar="DURATION", help="end it if its GPUs idle that long, such as 30m")
    add("--max-price", metavar="AMOUNT", help="the most that the run may cost, such as 5EUR")
    add("--trusted", action=_Switch, help="use only workers that the operator trusts")
    add("--image", help="run in this container image, which needs python3")
    add("--type", help="use this job type, if the workers have several for images")
    add = parser.add_argument_group("what it gets").add_argument
    add("--data", action="append", default=[], metavar="[NAME=]PATH", help="send this read-only, and keep it there")
    add("--needs", action="append", default=[], metavar="PATH", help="use only workers that offer this path of the lab")
    add("--fresh-cache", action=_Switch, help="empty your ~/.cache on the worker first")
    add("--include", action="append", default=[], metavar="PATH", help="send this, even if ignored or with a key")
    add("--exclude", action="append", default=[], metavar="PATTERN", help="leave this out, as .ciroignore does")
    add("-r", "--requirements", action="append", default=[], type=Path, metavar="FILE", help="the list of packages")
    add("--no-packages", action=_Switch, help="install no packages, as for an image that has them")
    add("--send-packages", action=_Switch, help="install them here and upload them, for workers without internet")
    add("--env", action="append", default=[], type=_variable, metavar="NAME[=VALUE]", help="set or pass it on")
    add("--secret", action="append", default=[], type=_secret, metavar="NAME", help="pass on your variable NAME")
    add("--without", action="append", default=[], metavar="NAME|PATH", help="run without this variable or path")
    add("--from", dest="earlier", metavar="NAME", help="start with the files of that run or sweep, once it has ended")
    add("--less-data", action=_Switch, help="let it have less data than the run of --from")
    add = parser.add_argument_group("the run").add_argument
    add("--name", type=_name, help="by default the script's name and five letters")
    add("-d", "--detach", action=_Switch, help="print the run's name, and do not wait for it")
    add(
        "--into", type=directory_of, metavar="DIRECTORY", help="a new or empty one; by default ~/ciro-runs/PROJECT/NAME"
    )
    add("--resumable", action=_Switch, help="the program loads what it finds, so it may continue elsewhere")
    if is_shell:
        parser.set_defaults(preemptible=False)
    else:
        add("--preemptible", action=_Switch, help="it may pass your limit, and gives way; implies --resumable")
    add("--priority", type=int, choices=range(1, 11), metavar="1-10", help="among your own runs; 10 is first, 5 usual")
    add("--save-every", type=_seconds, metavar="DURATION", help="by default 10m")
    add("--notify", metavar="URL", help="post its end there, such as to a webhook of Slack or Mattermost")
    _add_ssh(parser.add_argument_group("entering it"), is_shell)
    # A file of settings cannot have the options that follow.
    parser.set_defaults(options=_options_by_key(parser), each=[], per_gpu=None, retry=None, yes=False)
    if not is_shell:
        _add_sweeps(parser.add_argument_group("a sweep"))


def _add_sweeps(group: "argparse._ArgumentGroup") -> None:
    add, about = group.add_argument, "a run for each value, in place of {NAME}; such as seed=1..5 or lr=0.1,0.01"
    add("--each", action="append", type=combinations.parse, metavar="NAME=VALUES", help=about)
    add("--per-gpu", type=_sharers, metavar="COUNT", help="so many commands share a run and its GPU; implies --gpus 1")
    add("--retry", metavar="SWEEP", help="repeat what has not completed, with today's code")
    add("--yes", action="store_true", help="start more than 100 runs without a question")


class _Switch(argparse.Action):
    """None unless it is given, so that a file can set it."""

    def __init__(self, option_strings: list[str], dest: str, help: str, const: bool = True) -> None:
        super().__init__(option_strings, dest, nargs=0, const=const, help=help)

    def __call__(self, parser: argparse.ArgumentParser, given: argparse.Namespace, *_: object) -> None:
        if getattr(given, self.dest) not in (None, self.const):
            parser.error(f"{self.option_strings[-1]} is given together with its opposite")
        setattr(given, self.dest, self.const)


def _options_by_key(parser: argparse.ArgumentParser) -> dict[str, argparse.Action]:
    """It also adds the opposite of each switch, by which the command line overrules a file."""
    options = {it.option_strings[-1][2:]: it for it in parser._actions if it.option_strings and it.dest != "help"}
    for key, option in options.items():
        opposite = key.removeprefix("no-") if key.startswith("no-") else f"no-{key}"
        if isinstance(option, _Switch) and opposite not in options:
            parser.add_argument(f"--{opposite}", dest=option.dest, action=_Switch, const=False, help=argparse.SUPPRESS)
    return options


def _add_ssh(group: "argparse._ArgumentGroup", is_shell: bool) -> None:
    openssh.add_port_option(group)
    if is_shell:
        return group.set_defaults(command=None, ssh=True, no_ssh=False)
    group.add_argument("--ssh", action=_Switch, help="use only workers whose owners allow `ciro ssh`")
    group.add_argument("--no-ssh", action=_Switch, help="let nobody enter it with your login")


def _count(text: str) -> int:
    if not re.fullmatch("[0-9]{1,6}", text):
        raise argparse.ArgumentTypeError("expected a whole number")
    return int(text)


def _sharers(text: str) -> int:
    if not 1 <= _count(text) <= _SHARERS_MAX:
        raise argparse.ArgumentTypeError(f"expected a number from 1 to {_SHARERS_MAX}")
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


def _model(text: str) -> str:
    if len(text) > _NAME_MAX or not re.search(r"[^\W_]", text):
        raise argparse.ArgumentTypeError("expected words of a GPU's name, such as 4090 or 'RTX A6000'")
    return text.strip()


def _worker(text: str) -> str:
    if not 0 < len(text.strip().encode(errors="replace")) <= _NAME_MAX:
        raise argparse.ArgumentTypeError("expected the name of a worker, or the end of its id")
    return text.strip()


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
    if not name.isidentifier() or not (equals or name in os.environ):
        raise argparse.ArgumentTypeError("expected NAME=VALUE, or the name of a variable that is set")
    return name, value if equals else os.environ[name]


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


def _check_variables(variables: list[tuple[str, str]]) -> None:
    values = dict(variables)
    if name := next((name for name, value in variables if values[name] != value), None):
        raise CiroError("usage", f"the variable {name} is given twice", "Leave one of the values out.")


def _gpus_of(typed: argparse.Namespace, given: argparse.Namespace) -> int | None:
    """`typed` lacks the settings of the files. With `--gpus 0`, their settings about GPUs do not count."""
    if typed.per_gpu and typed.gpus == 0:
        raise CiroError("usage", "--per-gpu needs a GPU, which --gpus 0 forbids")
    chooses_gpu = typed.gpu_memory or typed.gpu_model or typed.per_gpu
    if chooses_gpu and typed.gpus == 0:
        raise CiroError("usage", "--gpu-memory and --gpu-model need a GPU, which --gpus 0 forbids")
    gpus: int | None = given.gpus
    if (chooses_gpu and not gpus) or (gpus is None and (given.gpu_memory or given.gpu_model)):
        gpus = 1
    if typed.idle_timeout and not gpus:
        raise CiroError("usage", "--idle-timeout watches the GPUs, and the run has none", "Add --gpus 1.")
    return gpus


def command_of(given: argparse.Namespace) -> list[str] | None:
    """None for a shell."""
    command: list[str] | None = given.command
    return command[1:] if command and command[0] == "--" else command


def options_of(given: argparse.Namespace, taken: Taken | None = None, is_sweep: bool = False) -> Options:
    """Also adds the `taken` options of an earlier run, and the settings of the files, to `given`."""
    command = command_of(given)
    _check_variables([*given.env, *given.secret, *(command_line.parse(command).env.items() if command else ())])
    typed = argparse.Namespace(**vars(given))
    if taken:
        takeover.apply(given, taken)
    not_of_files = takeover.table_of(given)
    settings.apply(given, given.options, selection.find_root())
    _check_variables([*given.env, *given.secret])
    if given.into and given.detach:
        raise CiroError("usage", "a detached run fetches nothing", "Give --into to `ciro fetch`.")
    if given.requirements and given.no_packages:
        raise CiroError("usage", "-r and --no-packages exclude each other")
    needs_ssh = given.ssh or bool(given.port)
    if needs_ssh and given.no_ssh:
        raise CiroError("usage", "--ssh and --port need SSH, which --no-ssh forbids")
    gpus = _gpus_of(typed, given)
    if typed.per_gpu:
        given.gpus = not_of_files["gpus"] = gpus
    invocation = Invocation(
        command=command or [],
        options=takeover.table_of(given),
        typed=not_of_files,
        per_gpu=given.per_gpu or (taken.per_gpu if taken and gpus else 1),
        earlier=given.earlier,
    )
    return Options(
        command=command,
        wishes=Wishes(
            gpus or 0,
            given.cpus,
            given.memory,
            bool(given.trusted),
            given.image,
            given.type,
            needs_ssh,
            may_install=not given.send_packages and not given.no_packages,
            gpu_memory_mb=given.gpu_memory if gpus else None,
            gpu_model=given.gpu_model if gpus else None,
            worker=given.worker,
            idle_timeout_secs=given.idle_timeout if gpus else None,
        ),
        timeout_secs=given.timeout,
        max_price=given.max_price,
        names_gpus=gpus is not None,
        wanted=Wanted(dict(given.env), dict(given.secret), given.data, given.include, given.exclude, given.without),
        requirements=given.requirements,
        has_packages=not given.no_packages,
        needs=given.needs,
        has_fresh_cache=bool(given.fresh_cache),
        allows_less_data=bool(given.less_data),
        is_resumable=bool(given.resumable or given.preemptible),
        is_preemptible=bool(given.preemptible),
        priority=given.priority,
        save_every_secs=given.save_every or _SAVE_EVERY_SECS,
        is_detached=bool(given.detach),
        permits_ssh=not given.no_ssh,
        notify=given.notify,
        is_sweep=is_sweep,
        is_confirmed=given.yes,
        invocation=invocation,
    )
