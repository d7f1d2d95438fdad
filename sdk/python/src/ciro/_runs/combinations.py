"""`--each`: the combinations of values of a sweep, and their placeholders in a command. Pure."""

import argparse
import collections
import itertools
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from .._errors import CiroError

COMBINATIONS_MAX = 1000
_NAMES_MAX = 32
_VALUE_CHARS_MAX = 200
_NAME = r"[A-Za-z_][A-Za-z0-9_.-]*"
# After a dollar sign, it belongs to a shell or to Hydra.
_PLACEHOLDER = re.compile(rf"(?<!\$)\{{({_NAME})\}}")
_RANGE = re.compile(r"(-?[0-9]{1,18})\.\.(-?[0-9]{1,18})")
_LIKE_A_RANGE = re.compile(r"[-+.0-9e]*[0-9]\.\.[-+.0-9e]*[0-9][-+.:0-9e]*")

# By their names, in the order of the options.
Values = dict[str, str]


class Each(NamedTuple):
    name: str
    values: list[str]


def parse(text: str) -> Each:
    name, equals, listed = text.partition("=")
    if not equals or not re.fullmatch(_NAME, name):
        raise argparse.ArgumentTypeError("expected NAME=VALUES, such as seed=1..5 or lr=0.1,0.01")
    items = [item.strip().replace("\\,", ",") for item in re.split(r"(?<!\\),", listed)]
    if re.fullmatch(r"[0-9]+-[0-9]+(:[0-9]+)?(%[0-9]+)?", listed):
        raise argparse.ArgumentTypeError(f"{listed} would be one value: write a range as 0..3")
    if len(items) == 1 and "*" in listed:
        raise argparse.ArgumentTypeError(
            f"{listed} would be one value: list the files, as by $(ls PATTERN | paste -sd,)"
        )
    values = [value for item in items for value in _expanded(item)]
    if twice := [value for value, count in collections.Counter(values).items() if count > 1]:
        raise argparse.ArgumentTypeError(f"{name} has the value {twice[0]} twice")
    return Each(name, values)


def _expanded(item: str) -> list[str]:
    if not item or not item.isprintable() or len(item) > _VALUE_CHARS_MAX:
        raise argparse.ArgumentTypeError(f"a value needs 1 to {_VALUE_CHARS_MAX} characters, and no control character")
    if any(item.count(opening) != item.count(closing) for opening, closing in ("[]", "()", "{}")):
        raise argparse.ArgumentTypeError(
            f"a comma has cut the value {item}: write \\, for one inside a value, in quotes"
        )
    if not (ends := _RANGE.fullmatch(item)):
        if _LIKE_A_RANGE.fullmatch(item):
            raise argparse.ArgumentTypeError(f"{item} is no range of whole numbers: list the values with commas")
        return [item]
    first, last = int(ends[1]), int(ends[2])
    if not 0 <= last - first < COMBINATIONS_MAX:
        raise argparse.ArgumentTypeError(f"the range {item} must rise, and have at most {COMBINATIONS_MAX} numbers")
    width = len(ends[1]) if re.match("0[0-9]", ends[1]) else 0
    return [str(number).zfill(width) for number in range(first, last + 1)]


def product(each: Sequence[Each], earlier: Sequence[Values] = ({},)) -> list[Values]:
    """Each of the `earlier` combinations with all of these. The last name changes fastest."""
    names = [*earlier[0], *(it.name for it in each)]
    if twice := [name for name, count in collections.Counter(names).items() if count > 1]:
        raise CiroError("usage", f"the sweep has values for {twice[0]} twice", "Give each name to --each only once.")
    count = len(earlier) * math.prod(len(it.values) for it in each)
    if count > COMBINATIONS_MAX or len(names) > _NAMES_MAX:
        limits = f"at most {COMBINATIONS_MAX} combinations of {_NAMES_MAX} names"
        raise CiroError("usage", f"the sweep has {count} combinations of {len(names)} names, and may have {limits}")
    own = [dict(pairs) for pairs in itertools.product(*([(it.name, value) for value in it.values] for it in each))]
    return [before | values for before in earlier for values in own]


def placeholders_in(texts: Iterable[str]) -> set[str]:
    return {name for text in texts for name in _PLACEHOLDER.findall(text)}


def check_assignments(each: Sequence[Each], variables: Mapping[str, str], texts: Iterable[str]) -> None:
    """`variables` stand before the command. A forgotten --each, or braces that a shell expands, would pass for one."""
    names, used = {it.name for it in each}, placeholders_in(texts)
    for name in (name for name, value in variables.items() if name in used and not placeholders_in([value])):
        hint = f"Write its values as --each {name}=1..3 or --each {name}=a,b,c, without braces."
        detail = f"--each has only one value of {name}" if name in names else f"{name} has no --each before it"
        raise CiroError("usage", f"{detail}, and {name}={variables[name]} would set a variable", hint)


def check_used(names: Iterable[str], texts: Iterable[str]) -> None:
    """Otherwise the same run would be paid for several times."""
    used = placeholders_in(texts)
    if unused := [name for name in names if name not in used]:
        hint = (
            f"Write {{{unused[0]}}} where its value belongs, as in --{unused[0]} {{{unused[0]}}}, with no $ before it."
        )
        raise CiroError("usage", f"neither the command nor --env has {{{unused[0]}}}", hint)


def fill(text: str, values: Values) -> str:
    """Other braces stay, and so do those in a value."""
    return _PLACEHOLDER.sub(lambda found: values.get(found[1], found[0]), text) if "{" in text else text


def texts_of(values: Values) -> list[str]:
    return [f"{name}={value}" for name, value in values.items()]


def label_of(values: Values) -> str:
    return ",".join(texts_of(values))
