"""Reads which modules, files and programs a source file mentions. No code runs, and a file need not be valid."""

import re
from pathlib import Path
from typing import NamedTuple

from ... import _text
from ..._file_cache import FileCache, Stamp

CONFIGURATIONS = (".yaml", ".yml", ".gin", ".json", ".jsonnet", ".toml", ".ini", ".cfg")
_FORMAT = 5
# A larger file is data, unless it is Python.
_BYTES_MAX = 256 << 10

COMMENT_OR_STRING = re.compile(
    r"""#[^\n]*|\"\"\"(?:[^"\\]|\\.|"(?!""))*\"\"\"|'''(?:[^'\\]|\\.|'(?!''))*'''"""
    r"""|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'""",
    re.DOTALL,
)
_IMPORT = re.compile(r"(?m)(^|[;:])([ \t]*)(?:from[ \t]+([\w.]+)[ \t]+)?import\b[ \t]*(\([^)]*\)|[^\n;]*)")
# A pickle imports the modules of its classes.
_LOADS_BY_NAME = re.compile(
    r"\b(import_module|__import__|spec_from_file_location|run_path|run_module|(pickle|joblib|dill)\.load)\b"
)
_NAMED_IMPORT = re.compile(r"""\b(?:import_module|__import__|importorskip)\(\s*['"]([\w.]+)['"]""")
_STARTS_PROGRAMS = re.compile(r"\b(subprocess|os\.system)\b")
_DOTTED = re.compile(r"(?<![\w./-])[A-Za-z_]\w*(?:\.[A-Za-z_]\w*)+(?![\w/-])")
_MODULE_OPTION = re.compile(r"""\s(?:-m|--module)\s+['"]?([A-Za-z_][\w.]*)""")
_WORD = re.compile(r"[\w./+-]+")


class Mentions(NamedTuple):
    # What it imports under no condition. A relative name starts with dots, and `from a import b` gives a.b.
    required: list[str]
    # What it imports in a function, a `try` or an `if`.
    optional: list[str]
    # Dotted names in strings, such as torch.optim.Adam.
    names: list[str]
    # What may be a program, a file or a module of a command.
    words: list[str]
    # Whether it imports modules whose names are known only when it runs.
    loads_by_name: bool


class Reader:
    def __init__(self, root: Path) -> None:
        self._root = root
        self._cache = FileCache("mentions", str(root), _FORMAT)

    def read(self, file: str) -> Mentions:
        """`file` is relative to the root."""
        path = self._root / file
        return Mentions(*self._cache.get_or_read(file, Stamp.of([path]), lambda: _in_file(path)))

    def remember(self) -> None:
        self._cache.save()


def in_python(text: str) -> Mentions:
    strings = [it.strip("'\"") for it in COMMENT_OR_STRING.findall(text) if it[0] != "#" and "\n" not in it]
    code = COMMENT_OR_STRING.sub("''", text).replace("\\\n", " ")
    optional, required = set(_NAMED_IMPORT.findall(text)), set[str]()
    for before, indent, module, listed in _IMPORT.findall(code):
        names = re.findall(r"(?:^|[(,])\s*([\w.]+|\*)", listed)
        prefix = module if not module or module.endswith(".") else f"{module}."
        (optional if before or indent else required).update(prefix + name for name in names)
    dotted = {it.partition(":")[0] for it in strings if _DOTTED.fullmatch(it.partition(":")[0])}
    commands = strings if _STARTS_PROGRAMS.search(code) else []
    words = {word for it in commands for word in _WORD.findall(it)[:1]}
    words.update(word for it in strings if ".py" in it or ".sh" in it for word in _WORD.findall(it) if "." in word)
    return Mentions(
        sorted(required), sorted(optional), sorted(dotted), sorted(words), bool(_LOADS_BY_NAME.search(code))
    )


def in_shell(text: str) -> Mentions:
    """A script may have Python in it, after `-c` or as a here-document."""
    text = re.sub(r"(?m)(^|\s)#.*", "", text).replace("\\\n", " ")
    inline = in_python(re.sub("['\"]", "\n", text))
    modules = [f"{it}.__main__" for it in _MODULE_OPTION.findall(text)]
    # `jupyter lab` runs the program jupyter-lab.
    words = sorted({*_WORD.findall(text), *(f"jupyter-{it}" for it in re.findall(r"\bjupyter'? +'?(\w+)", text))})
    return Mentions(modules, [*inline.required, *inline.optional], sorted(set(_DOTTED.findall(text))), words, False)


def _in_file(path: Path) -> Mentions:
    file = path.name
    is_data = path.stat().st_size > _BYTES_MAX and not file.endswith((".py", ".ipynb"))
    text = "" if is_data else _text.searchable(path)
    if file.endswith(".py") or re.match(r"#!.*python", text):
        return in_python(text)
    if file.endswith(".ipynb"):
        lines = re.findall(r'(?m)^\s*"(\s*(?:from|import) [^\\"]*)', text)
        # A notebook runs in that kernel, and IPython needs the second package to read it.
        return in_python("\n".join([*lines, "import ipykernel", "try: import nbformat"]))
    if file.endswith(CONFIGURATIONS):
        return Mentions([], [], sorted(set(_DOTTED.findall(re.sub(r"(?m)(^|\s)#.*", "", text)))), [], False)
    return in_shell(text)
