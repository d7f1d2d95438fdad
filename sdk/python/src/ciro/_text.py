"""Turns the bytes of the user's files into text.

Text is UTF-8. A byte-order mark can also announce UTF-16, which PowerShell writes. No other encoding is guessed.
"""

import codecs
import re
from pathlib import Path

from ._errors import CiroError


def read(path: Path, code: str) -> str:
    """For a file whose lines have an effect. Another encoding is an error with this code."""
    text = decode(path.read_bytes())
    # UTF-16 without a mark is valid UTF-8, with a NUL for each ASCII character.
    if "\ufffd" in text or "\0" in text:
        raise CiroError(code, f"{path} is not UTF-8", "Save it as UTF-8.")
    return text


def searchable(path: Path) -> str:
    """For a file in which only ASCII is looked for, so it may have any encoding. Its lines end with a line feed."""
    return re.sub(r"\r\n?", "\n", decode(path.read_bytes()))


def decode(content: bytes) -> str:
    """Invalid bytes become U+FFFD."""
    return content.decode("utf-16" if is_utf16(content) else "utf-8-sig", "replace")


def as_utf8(content: bytes) -> bytes:
    """Removes the mark. Without one, all bytes stay as they are."""
    return decode(content).encode() if is_utf16(content) else content.removeprefix(codecs.BOM_UTF8)


def is_utf16(content: bytes) -> bool:
    return content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
