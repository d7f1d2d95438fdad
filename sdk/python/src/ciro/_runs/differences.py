"""Shortens commands for a table, so that the parts in which they differ stay visible. Pure."""

import collections
import itertools
from collections.abc import Sequence

# The program and its script say what it is.
_HEAD_WORDS = 2
_GAP = "..."


def shortened(commands: Sequence[str], width: int) -> list[str]:
    """A command that is too long loses the words that all commands with its program and script have."""
    split = [command.split(" ") for command in commands]
    common: dict[tuple[str, ...], set[tuple[str, str]]] = {}
    forms = collections.defaultdict[tuple[str, ...], set[str]](set)
    for command, words in zip(commands, split, strict=True):
        head, pairs = _head_of(words), set(_pairs_of(words))
        common[head] = common.get(head, pairs) & pairs
        forms[head].add(command)
    texts = []
    for command, words in zip(commands, split, strict=True):
        head = _head_of(words)
        is_elided = len(command) > width and len(forms[head]) > 1
        texts.append(_cut(_without(words, head, common[head]), 2 * width) if is_elided else _cut(command, width))
    return texts


def _head_of(words: list[str]) -> tuple[str, ...]:
    return tuple(itertools.islice((word for word in words if "=" not in word), _HEAD_WORDS))


def _pairs_of(words: list[str]) -> list[tuple[str, str]]:
    """Each word with the option before it, if there is one."""
    return [
        (before if before.startswith("--") and not word.startswith("--") else "", word)
        for before, word in itertools.pairwise(["", *words])
    ]


def _without(words: list[str], head: tuple[str, ...], common: set[tuple[str, str]]) -> str:
    pairs = _pairs_of(words)
    kept = {place for place, pair in enumerate(pairs) if pair not in common}
    kept |= {place - 1 for place in kept if pairs[place][0]} | set(map(words.index, head))
    shown = (word if place in kept else _GAP for place, word in enumerate(words))
    return " ".join(word for before, word in itertools.pairwise(["", *shown]) if not before == word == _GAP)


def _cut(text: str, width: int) -> str:
    return text if len(text) <= width else text[: width - len(_GAP)] + _GAP
