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
# Its groups are a `;` or `:` before the statement, the indentation, the module after `from`, and the imported names.
_IMPORT = re.compile(r"(?m)(^|[;:])([ \t]*)(?:from[ \t]+([\w.]+)[ \t]+)?import\b[ \t]*(\([^)]*\)|[^\n;]*)")
# The first word of each item in a list such as `(a as b, c)`.
_IMPORTED_NAME = re.compile(r"(?:^|[(,])\s*([\w.]+|\*)")
# A call such as `import_module("a.b")`.
_IMPORT_BY_CALL = re.compile(r"""\b(?:import_module|__import__|importorskip)\(\s*['"]([\w.]+)['"]""")
# A pickle imports the modules of its classes.
_LOADS_BY_NAME = re.compile(
    r"\b(import_module|__import__|spec_from_file_location|run_path|run_module|(pickle|joblib|dill)\.load)\b"
)
_STARTS_PROGRAMS = re.compile(r"\b(subprocess|os\.system)\b")
# A name such as torch.optim.Adam that is not part of a path.
_DOTTED = re.compile(r"(?<![\w./-])[A-Za-z_]\w*(?:\.[A-Za-z_]\w*)+(?![\w/-])")
_MODULE_OPTION = re.compile(r"""\s(?:-m|--module)\s+['"]?([A-Za-z_][\w.]*)""")
# `jupyter lab` runs the program jupyter-lab.
_JUPYTER_COMMAND = re.compile(r"\bjupyter'? +'?(\w+)")
_SHELL_COMMENT = re.compile(r"(?m)(^|\s)#.*")
# A notebook has each line of a cell as a JSON string on a line of its own.
_IMPORT_IN_NOTEBOOK = re.compile(r'(?m)^\s*"(\s*(?:from|import) [^\\"]*)')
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


def _in_file(path: Path) -> Mentions:
    is_data = path.stat().st_size > _BYTES_MAX and not path.name.endswith((".py", ".ipynb"))
    text = "" if is_data else _text.searchable(path)
    if path.name.endswith(".py") or re.match(r"#!.*python", text):
        return in_python(text)
    if path.name.endswith(".ipynb"):
        # A notebook runs in that kernel, and IPython needs the second package to read it.
        return in_python("\n".join([*_IMPORT_IN_NOTEBOOK.findall(text), "import ipykernel", "try: import nbformat"]))
    if path.name.endswith(CONFIGURATIONS):
        return Mentions([], [], _dotted_names(_SHELL_COMMENT.sub("", text)), [], loads_by_name=False)
    return in_shell(text)


def in_python(text: str) -> Mentions:
    """Statements are searched in the code without its comments and strings. Strings of one line may have names."""
    code = COMMENT_OR_STRING.sub("''", text).replace("\\\n", " ")
    strings = [it.strip("'\"") for it in COMMENT_OR_STRING.findall(text) if it[0] != "#" and "\n" not in it]
    required, optional = _imports(code)
    optional.update(_IMPORT_BY_CALL.findall(text))
    # An entry point such as `a.b:main` names the module a.b.
    names = set(filter(_DOTTED.fullmatch, (string.partition(":")[0] for string in strings)))
    words = _programs_and_scripts(strings, starts_programs=bool(_STARTS_PROGRAMS.search(code)))
    return Mentions(sorted(required), sorted(optional), sorted(names), sorted(words), bool(_LOADS_BY_NAME.search(code)))


def in_shell(text: str) -> Mentions:
    """A script may have Python in it, after `-c` or as a here-document. Its imports count as optional."""
    text = _SHELL_COMMENT.sub("", text).replace("\\\n", " ")
    started = [f"{module}.__main__" for module in _MODULE_OPTION.findall(text)]
    inline = in_python(re.sub("['\"]", "\n", text))
    words = set(_WORD.findall(text))
    words.update(f"jupyter-{command}" for command in _JUPYTER_COMMAND.findall(text))
    return Mentions(started, inline.required + inline.optional, _dotted_names(text), sorted(words), loads_by_name=False)


def _imports(code: str) -> tuple[set[str], set[str]]:
    """Returns the required and the optional ones. Only a statement at the start of its line is required."""
    required, optional = set[str](), set[str]()
    for separator, indentation, module, listed in _IMPORT.findall(code):
        prefix = module if not module or module.endswith(".") else f"{module}."
        found = optional if separator or indentation else required
        found.update(prefix + name for name in _IMPORTED_NAME.findall(listed))
    return required, optional


def _programs_and_scripts(strings: list[str], starts_programs: bool) -> set[str]:
    """Any string may name a script. In code that starts programs, the first word of any string may be one."""
    found = set[str]()
    for string in strings:
        if starts_programs:
            found.update(_WORD.findall(string)[:1])
        if ".py" in string or ".sh" in string:
            found.update(word for word in _WORD.findall(string) if "." in word)
    return found


def _dotted_names(text: str) -> list[str]:
    return sorted(set(_DOTTED.findall(text)))
