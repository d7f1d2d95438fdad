"""Finds the variables and the paths that a source file or a configuration may read. No code runs.

A path has forward slashes, has `*` for each variable part, and begins with its first part that is spelled out. One that
is only written to is not listed.
"""

import contextlib
import json
import os
import re
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from .on_worker._ciro_run.plan import SHELL_SUFFIXES
from .packages.mentions import COMMENT_OR_STRING, CONFIGURATIONS

_PROGRAM_SUFFIXES = (".py", ".smk", "Snakefile", ".R", ".r", ".jl", ".lua", ".m", ".js", ".c", ".cc", ".cpp", ".cu")
# They configure tools, and list what those ignore.
_OF_TOOLS = re.compile(r"\..*|pyproject\.toml|setup\.cfg|tox\.ini|package(-lock)?\.json|mkdocs\.yml|.*compose.*\.ya?ml")
# A larger one is data.
_CONFIGURATION_BYTES_MAX = 64 << 10
_PATH_CHARACTERS_MAX = 200
# A line of a configuration with more words is prose.
_WORDS_MAX = 8

_VARIABLE_IN_PROGRAM = re.compile(
    r"""(?:environ\.(?:get|pop|setdefault) ?\(|getenv ?\(|get\(ENV,)\s*["'](\w+)"""
    r"""|(?:environ|ENV) ?\[["'](\w+)["']\](?!\s*=[^=])"""
)
_TESTED_IN_PROGRAM = re.compile(r"""["'](\w+)["'] (?:not )?in (?:os\.)?environ""")
_VARIABLE_IN_SHELL = re.compile(r"\$[{(]?([A-Za-z]\w*)")
_VARIABLE_IN_CONFIGURATION = re.compile(r"\$\{(?:oc\.env:|env:)(\w+)|\$\{([A-Z]\w*)")
_SET_IN_SHELL = re.compile(r"(?m)^(?:export )?([A-Za-z]\w*) *:?=(?!.*\$[{(]?\1\b)")
_READS_DOTENV = re.compile(r"\b(load_dotenv|dotenv_values|find_dotenv|read_env)\(|\bfrom decouple import")
_IMPORT = re.compile(r"(?m)^[ \t]*(?:from|import)[ \t]+\.*(\w[\w.]*)")
_COMMENT = re.compile(r"(?m)(^|\s)#.*")
_VARIABLE_PART = re.compile(r"\$\{[^{}\n]*\}|\{[^{}\x22\s]*\}|\$\([^()]*\)|\$\w+|%\d*[sd]")
_MAY_BE_ABSOLUTE = re.compile(rb"""[\s"'=:,(\[<-]/[^\s/]""")
_WORD = re.compile(r"""[^\s"'=:,;()\[\]<>|&]+""")

# What stands before a path that is written: a call, or a name such as `out_dir` or `--output`.
_WRITES = re.compile(
    r"\b(\w*(save|write|dump|export)\w*|to_(csv|json|parquet|pickle|excel)|\w*(Writer|FileHandler|Logger))\("
    r"|\b(mkdir|makedirs|rmtree|unlink|rm|tee|touch)\b|(?<![-=])>\s*$"
    r"|(?<![a-z])(out|output|save|log|result|dump|export)s?[-_]?(dir|path|file|folder|root|name|to)"
    r"|(--|^\s*|[\"'])(o|out|output|save|log)[\"']?[ :=,](?!\s*=)|\s-o\s",
    re.IGNORECASE,
)
_READS = re.compile(r"(?<![a-z])(load|read|resume|restore|pretrain|input)", re.IGNORECASE)
_OPENS_TO_WRITE = re.compile(r"""\)?\s*,\s*(mode\s*=\s*)?["'][wax][bt]?["']|\)\.(mkdir|write_|touch)""")
# A string in such a place is a key, or is compared.
_BEFORE_KEY = re.compile(r"([\w\])]\[|[=!]=\s*|\.(get|pop|setdefault)\(|attr\([\w.]+,\s*|(dest|help|desc)\s*=\s*)$")
_AFTER_KEY = re.compile(r"\s*(:|[=!]=|(not )?in\b)")


def variables_in(name: str, content: bytes) -> set[str]:
    reader, text = _reader_of(name, content)
    return reader.variables(text) if reader else set()


def paths_in(name: str, content: bytes) -> set[str]:
    reader, text = _reader_of(name, content)
    return _paths(reader.texts(text)) if reader else set()


def absolute_paths_in(name: str, content: bytes) -> set[str]:
    """Unlike the other paths, these keep their leading slash."""
    if not _MAY_BE_ABSOLUTE.search(content):
        return set()
    reader, text = _reader_of(name, content)
    texts = reader.texts(text) if reader else []
    return {re.sub("\0+", "*", it) for it in texts if it.startswith("/")}


class _Reader(NamedTuple):
    variables: Callable[[str], set[str]]
    # It finds the texts that may be paths. NUL stands for a variable part.
    texts: Callable[[str], Iterable[str]]


def _reader_of(name: str, content: bytes) -> tuple[_Reader | None, str]:
    if name.endswith(".ipynb"):
        return _Reader(_variables_in_program, _texts_in_program), _code_of_notebook(content)
    text = content.decode(errors="replace")
    if name.endswith(_PROGRAM_SUFFIXES) or re.match("#!.*python", text):
        return _Reader(_variables_in_program, _texts_in_program), text
    if name.endswith(SHELL_SUFFIXES) or text.startswith("#!"):
        return _Reader(variables_in_shell, _texts_in_shell), text
    if name.endswith(CONFIGURATIONS) and len(content) <= _CONFIGURATION_BYTES_MAX and not _OF_TOOLS.fullmatch(name):
        return _Reader(_variables_in_configuration, _texts_in_configuration), text
    return None, ""


def _variables_in_program(text: str) -> set[str]:
    if not any(word in text for word in ("environ", "getenv", "ENV")):
        return set()
    code = _COMMENT.sub("", text)
    return {*map("".join, _VARIABLE_IN_PROGRAM.findall(code)), *_TESTED_IN_PROGRAM.findall(code)}


def _texts_in_program(text: str) -> set[str]:
    modules = {f"{module.replace('.', '/')}.py" for module in _IMPORT.findall(text)}
    implied = {".env"} if _READS_DOTENV.search(text) else set()
    return {*_read_strings(text), *modules, *implied}


def variables_in_shell(text: str) -> set[str]:
    """A script may have Python in it."""
    text = _COMMENT.sub("", text)
    first_set = {found[1]: found.start() for found in reversed(list(_SET_IN_SHELL.finditer(text)))}
    unset = {it[1] for it in _VARIABLE_IN_SHELL.finditer(text) if it.start() < first_set.get(it[1], len(text))}
    return unset | _variables_in_program(text)


def paths_in_shell(text: str) -> set[str]:
    return _paths(_texts_in_shell(text))


def _texts_in_shell(text: str) -> set[str]:
    """A default, as in ${DATA:-images}, is a word like any other."""
    commands = re.split(r"[\n;|]|&&", _VARIABLE_PART.sub(_default_or_mark, _COMMENT.sub("", text)))
    reading = (command for command in commands if not re.match(r"\s*@?(echo|printf) [^*]*$", command))
    return {word for command in reading for word in _read_words(command)}


def is_written(before: str) -> bool:
    """Whether the text before a path shows that it is an output."""
    return bool(_WRITES.search(before)) and not _READS.search(before)


def _variables_in_configuration(text: str) -> set[str]:
    return set(map("".join, _VARIABLE_IN_CONFIGURATION.findall(_COMMENT.sub("", text)))) if "${" in text else set()


def _texts_in_configuration(text: str) -> set[str]:
    lines = re.split(r'\n|, *(?="[^"]*":)', _VARIABLE_PART.sub("\0", _COMMENT.sub("", text)))
    settings = (line for line in lines if len(line.split()) <= _WORDS_MAX)
    return {word for line in settings for word in _read_words(line, has_key=True)}


def _default_or_mark(variable: re.Match[str]) -> str:
    if variable[0].startswith("$(") and " " in variable[0]:
        return f";{variable[0][2:-1]};\0"
    return variable[0].partition(":-")[2].removesuffix("}") or "\0"


def _read_words(line: str, has_key: bool = False) -> Iterator[str]:
    """In a command, only the word before a path and the program tell whether it is written."""
    program = "".join(line.split()[:1])
    previous = 0
    for word in _WORD.finditer(line):
        is_key = has_key and re.match(r"""["']?\s*[:=]""", line[word.end() :])
        before = line[: word.start()] if has_key else f"{program} {line[previous : word.start()]}"
        if not is_key and not is_written(before):
            yield word[0]
        previous = word.start()


def _read_strings(text: str) -> Iterator[str]:
    for found in COMMENT_OR_STRING.finditer(text):
        literal, (start, end) = found[0], found.span()
        if literal[0] == "#" or len(literal) > _PATH_CHARACTERS_MAX or "\n" in literal or literal.count(" ") > 2:
            continue
        before = _statement_before(text, start)
        if _AFTER_KEY.match(text, end) or _OPENS_TO_WRITE.match(text, end) or _BEFORE_KEY.search(before[-40:]):
            continue
        if not is_written(before):
            value = _VARIABLE_PART.sub("\0", literal.strip("'\""))
            is_appended = value.startswith("/") and before.rstrip(" rfb").endswith("+")
            yield f"\0{value}" if is_appended else value


def _statement_before(text: str, position: int) -> str:
    """The line so far. For an argument on a line of its own, the call so far."""
    start = text.rfind("\n", 0, position) + 1
    if text[start:position].strip(" \trfb") in ("", "default="):
        start = text.rfind("\n", 0, max(text.rfind("(", 0, start), 0)) + 1
    return text[max(start, position - _PATH_CHARACTERS_MAX) : position]


def _paths(texts: Iterable[str]) -> set[str]:
    """NUL stands for a variable part."""
    paths = set()
    for text in set(texts):
        path = re.sub(r"^(?:(?:\.{0,2}|\0+|\*+)/)+", "", re.sub(r"\\+", "/", text)).rstrip("/")
        first = path.partition("/")[0]
        # A name such as f"{name}.pt" could be any file of its kind.
        is_vague = "\0" in first and len(os.path.splitext(first.replace("\0", "_"))[0].strip("_-")) < 3
        if first.strip(".*") and not is_vague and "://" not in path and len(path) <= _PATH_CHARACTERS_MAX:
            paths.add(re.sub("\0+", "*", path))
    return paths


def _code_of_notebook(content: bytes) -> str:
    with contextlib.suppress(ValueError, KeyError, TypeError, RecursionError):
        return "\n".join("".join(it["source"]) for it in json.loads(content)["cells"] if it["cell_type"] == "code")
    return ""
