"""Settles what a run gets, before any upload: it has its inputs, and no credential that the user has not named.

On a terminal it asks about each missing input. Elsewhere it refuses, and names all options that the run needs.
"""

import os
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from .. import _credentials, _ignore
from .._errors import CiroError
from . import command_line, missing, own_settings, readings, screen, selection
from .combinations import Values
from .command_line import Command, Placed
from .missing import Missing
from .own_view import Lab
from .screen import say
from .selection import Selection

_COMPARE_TIMES = ("make", "gmake", "snakemake")


class Wanted(NamedTuple):
    """The options of the same names."""

    env: dict[str, str]
    secrets: dict[str, str]
    data: list[str]
    include: list[str]
    exclude: list[str]
    without: list[str]


class Contents(NamedTuple):
    command: Placed
    files: Selection
    secrets: dict[str, str]
    # One for each combination.
    commands: list[Command]
    # Each path has the name of a file that spells it out.
    lab_paths_in_code: dict[str, str]


class _Attempt(NamedTuple):
    command: Placed
    commands: list[Command]
    files: Selection
    lacking: list[Missing]
    with_credentials: list[str]


class _Option(NamedTuple):
    key: str
    missing: Missing

    def text(self, root: Path) -> str:
        return f"--{self.key} {shlex.quote(_as_typed(self.missing, root))}"


def settle(
    root: Path, typed: Command, wanted: Wanted, is_private: bool, lab: Lab, combinations: Sequence[Values] = ({},)
) -> Contents:
    """`is_private`: only admitted or trusted workers can get the run."""

    def all_commands(wanted: Wanted) -> list[Command]:
        return [command_line.filled(typed._replace(env=wanted.env | typed.env), values) for values in combinations]

    def attempt(wanted: Wanted) -> _Attempt:
        data = selection.all_data(wanted.data, root)
        included = [selection.included_path(it, root) for it in wanted.include]
        command, commands = command_line.place_all(all_commands(wanted), root, data, lab)
        files = selection.select(root, command.named, data, wanted.exclude, is_private, lab, included)
        found = readings.of_code(root, files.code)
        lacking = missing.find(root, command, files, found, _settled(root, command, wanted))
        private = [name for name, reading in found.items() if reading.has_credentials and name not in files.named]
        return _Attempt(command, commands, files, lacking, private)

    commands = all_commands(wanted)
    _check_command(command_line.words_of_all(commands), commands[0].env)
    declined = wanted.without
    while (last := attempt(wanted)).lacking:
        if not screen.can_ask():
            raise _refusal_of_all(root, wanted, last.lacking, attempt, is_private)
        wanted = _with_options(root, wanted, _answers(root, last.lacking, is_private))
    _check_declined(root, declined, last.files)
    _check_outputs(root, last.command, last.files)
    if last.with_credentials:
        raise _refusal_of_credentials(root, last.with_credentials)
    if (program := Path(last.command.words[0]).name) in _COMPARE_TIMES and not last.files.copy_data():
        say(f"warning: data of that size keeps no times, so {program} cannot tell whether a target is older than it")
    in_code = missing.lab_paths(root, last.command, last.files, lab, declined)
    return Contents(last.command, last.files, wanted.secrets, last.commands, in_code)


def _check_command(words: Sequence[str], env: dict[str, str]) -> None:
    """The worker's owner reads both, and whoever may list the cluster's jobs reads the command."""
    if names := [name for name, value in env.items() if _credentials.are_in(os.fsencode(value))]:
        hint = f"Export it, and pass it with: {' '.join(f'--secret {name}' for name in names)}"
        raise CiroError("credentials", f"{', '.join(names)} has a key, a token or a password", hint)
    if any(_credentials.are_in(os.fsencode(word)) for word in words):
        hint = """Export it as TOKEN, and run: ciro run --secret TOKEN sh -c 'COMMAND "$TOKEN"'"""
        raise CiroError("credentials", "others could read the key, token or password in the command", hint)


def _check_declined(root: Path, declined: Sequence[str], files: Selection) -> None:
    """`--without` answers a question. Whoever gives it for a path that goes anyway expects that path to stay here."""
    sent = (
        [entry.name for tree in (files.code, *files.data.values()) for entry in tree if entry.is_file()]
        if declined
        else []
    )
    for text in (it for it in declined if it not in os.environ):
        name = selection.name_of(Path(os.path.abspath(text)), root)
        if _has_any(name, sent) and not _has_any(name, [*files.unsent, *files.unconfirmed]):
            pattern = shlex.quote(f"/{_ignore.escaped(selection.shown(name))}")
            detail = f"--without {text} would not keep it here, because it is a part of the project"
            raise CiroError("usage", detail, f"To leave it out, write in its place: --exclude {pattern}")


def _check_outputs(root: Path, command: Placed, files: Selection) -> None:
    """A link of the project may lead into one of the lab's directories."""
    for path, option in command.outputs.items():
        for link, target in files.links.items():
            if _has_any(link, [selection.name_of(path, root)]):
                raise command_line.refusal_to_write(option, f"{selection.shown(link)}, a link to {target}")


def _has_any(top: str, names: Sequence[str]) -> bool:
    return any(name == top or name.startswith(f"{top}/") for name in names)


def _settled(root: Path, command: Placed, wanted: Wanted) -> set[str]:
    paths = [Path(os.path.abspath(it)) for it in wanted.without]
    declined = {path.relative_to(root).as_posix() for path in paths if path.is_relative_to(root)}
    return {*command.env, *wanted.secrets, *wanted.without, *declined}


def _as_typed(lacking: Missing, root: Path) -> str:
    return lacking.name if lacking.is_variable else _from_here(root / lacking.name)


def _from_here(path: Path) -> str:
    text = Path(os.path.relpath(path)).as_posix()
    return f"./{text}" if text.startswith(("-", "~")) else text


def _option_for(lacking: Missing) -> _Option:
    if not lacking.is_variable:
        return _Option("include", lacking)
    is_secret = command_line.SECRET_NAME.search(lacking.name) or _credentials.are_in(
        os.fsencode(os.environ[lacking.name])
    )
    return _Option("secret" if is_secret else "env", lacking)


def _sentence(lacking: Missing, root: Path) -> str:
    name = _as_typed(lacking, root)
    if lacking.is_variable:
        return f"{lacking.named_in} reads your variable {name}, which is not passed on"
    if lacking.is_unconfirmed:
        return f"the project's {lacking.named_in} would send {name}, whose content the repository does not have"
    if _credentials.has_name(lacking.name):
        return f"{lacking.named_in} names {name}, which is not sent because it usually has credentials"
    if lacking.named_in:
        return f"{lacking.named_in} names {name}, which has files that git does not have, and that are not sent"
    return f"{name} has data that git does not have, and that is not sent unasked to strangers' workers"


def _refusal_of_all(
    root: Path, wanted: Wanted, lacking: list[Missing], attempt: Callable[[Wanted], _Attempt], is_private: bool
) -> CiroError:
    """It tries its own hint, because a variable may name a path, and a file may name further ones."""
    try:
        while (last := attempt(_with_options(root, wanted, [_option_for(it) for it in lacking]))).lacking:
            lacking = lacking + last.lacking
        later = _refusal_of_credentials(root, last.with_credentials) if last.with_credentials else None
    except CiroError as error:
        later = error
    refusal = _refusal_of_missing(root, lacking, is_private)
    refusal.hint += f"\nIf you send it: {later.detail}.\n{later.hint}" if later else ""
    return refusal


def _refusal_of_missing(root: Path, lacking: Sequence[Missing], is_private: bool) -> CiroError:
    options = [_option_for(it) for it in lacking]
    needs_trust = not is_private and any(option.key == "secret" for option in options)
    sending = " ".join(option.text(root) for option in options) + " --trusted" * needs_trust
    declining = " ".join(_Option("without", it).text(root) for it in lacking)
    detail = "the run would lack what the command has here:\n" + "\n".join(f"  {_sentence(it, root)}" for it in lacking)
    hint = f"To send it to the worker, whose owner can read it, add: {sending}\nTo run without it, add: {declining}"
    return CiroError("missing_inputs", detail, hint)


def _answers(root: Path, lacking: Sequence[Missing], is_private: bool) -> list[_Option]:
    answers = []
    for it in lacking:
        option = _option_for(it)
        say(_sentence(it, root))
        is_sent = screen.ask(f"Send it to the worker, whose owner can read it ({option.text(root)})?")
        if is_sent and option.key == "secret" and not is_private:
            raise CiroError(
                "usage", "any stranger's worker could read the secret", f"Add --trusted {option.text(root)}"
            )
        answers.append(option if is_sent else _Option("without", it))
    if screen.ask(f"Keep the {'answers' if answers[1:] else 'answer'} in {own_settings.path_of(root)}?"):
        own_settings.add(root, [(key, it.name) for key, it in answers])
    return answers


def _with_options(root: Path, wanted: Wanted, options: Sequence[_Option]) -> Wanted:
    def given(key: str) -> list[str]:
        return [_as_typed(it.missing, root) for it in options if it.key == key]

    return wanted._replace(
        env=wanted.env | {name: os.environ[name] for name in given("env")},
        secrets=wanted.secrets | {name: os.environ[name] for name in given("secret")},
        include=wanted.include + given("include"),
        # A path that no option can send is not asked about again.
        without=wanted.without + given("without") + given("include"),
    )


def _refusal_of_credentials(root: Path, names: list[str]) -> CiroError:
    paths = [_from_here(root / selection.shown(name)) for name in names]
    patterns = [f"/{_ignore.escaped(selection.shown(name))}" for name in names]
    hint = (
        "Read the value from a variable, which --secret passes on.\n"
        f"To leave the files out, add: {' '.join(f'--exclude {shlex.quote(it)}' for it in patterns)}\n"
        f"To send them, add: {' '.join(f'--include {shlex.quote(it)}' for it in paths)}"
    )
    detail = f"the worker's owner could read a key, a token or a password in {', '.join(paths)}"
    return CiroError("credentials", detail, hint)
