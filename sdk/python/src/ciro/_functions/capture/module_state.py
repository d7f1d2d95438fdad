"""Finds the values of own modules that were changed after their import. A worker imports them again, and loses those.

It reads source code, and imports nothing. A value counts as changed if it differs from the literal in its module, or if
it has none and a script assigns to it.
"""

import ast
import contextlib
import functools
import inspect
import sys
import types
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any

from .script import texts_of

_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def changed(sources: Mapping[str, bytes], scripts: Iterable[str], sent: Container[str]) -> list[str]:
    """The dotted names of the changed values in the modules that have these sources.

    `sent` names the functions that run on the worker, whose assignments do not count.
    """
    loaded = {name: module for name in sources if (module := sys.modules.get(name))}
    compared = {
        f"{name}.{path}": is_equal for name, it in loaded.items() for path, is_equal in _compared(it, sources[name])
    }
    assigned = (it for name in scripts if name in sys.modules for it in _assigned_in(sys.modules[name], loaded, sent))
    return sorted(name for name in {*compared, *assigned} if not compared.get(name))


@functools.lru_cache(1024)
def _parsed(source: str | bytes) -> ast.Module:
    with contextlib.suppress(SyntaxError, ValueError):
        return ast.parse(source)
    return ast.Module([], [])


def _compared(module: types.ModuleType, source: bytes) -> Iterator[tuple[str, bool]]:
    """Whether each value still equals its literal."""
    for path, literal in _literals(source).items():
        value: Any = module
        for part in path:
            value = vars(value).get(part, literal) if isinstance(value, type | types.ModuleType) else literal
        # A class may turn its values into something else, as an enum does. A decorator may fill a registry.
        is_comparable = (len(path) == 1 or type(value).__module__ == "builtins") and not _has_code(value)
        if is_comparable:
            yield ".".join(path), _is_equal(value, literal)


def _is_equal(value: object, literal: object) -> bool:
    try:
        return type(value) is type(literal) and bool(value == literal)
    except (TypeError, ValueError):  # It contains an array.
        return False


def _has_code(value: object) -> bool:
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list | set) else ()
    # What the script has registered is missing on a worker.
    homes = {getattr(it, "__module__", None) for it in items if callable(it)}
    return inspect.isdatadescriptor(value) or (bool(homes) and "__main__" not in homes)


@functools.lru_cache(1024)
def _literals(source: bytes) -> dict[tuple[str, ...], object]:
    """The variables and class attributes that get a literal, and that nothing else sets during the import."""
    tree, found = _parsed(source), dict[tuple[str, ...], object]()
    scopes = [((), tree.body), *(((it.name,), it.body) for it in tree.body if isinstance(it, ast.ClassDef))]
    written = list(_written_at_import(tree))
    for prefix, body in scopes:
        for node in body:
            match node:
                case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                    with contextlib.suppress(ValueError, TypeError):
                        if written.count(name) == 1 and not name.startswith("__"):
                            path = (*prefix, name)
                            found[path] = ast.literal_eval(value)
    return found


def _written_at_import(tree: ast.Module) -> Iterator[str]:
    """A name for each place at which the import may set or change it, also in the functions that it uses."""
    functions = {it.name: it for it in tree.body if isinstance(it, _FUNCTIONS)}
    left: list[ast.AST] = [tree]
    while left:
        node = left.pop()
        left += node.decorator_list if isinstance(node, _FUNCTIONS) else ast.iter_child_nodes(node)
        match node:
            case ast.If(ast.Compare(ast.Name("__name__"))):
                del left[-len(list(ast.iter_child_nodes(node))) :]
            case ast.Name(name, ast.Load()) if name in functions:
                left += functions.pop(name).body
            case ast.Name(name, ast.Store()) | ast.Attribute(_, name, ast.Store()):
                yield name
            case ast.Subscript(ast.Name(name), _, ast.Store()) | ast.Call(ast.Attribute(ast.Name(name))):
                yield name
            case ast.alias(imported, alias):
                yield alias or imported


def _assigned_in(script: types.ModuleType, own: Mapping[str, types.ModuleType], sent: Container[str]) -> Iterator[str]:
    """For `config.rate = 2`, `config.table["a"] = 2`, and `options.rate = 2` with an object of an own module."""
    for function, (root, *rest) in (it for text in texts_of(script) for it in _targets(text)):
        # A function may import the module itself.
        value = None if function in sent else vars(script).get(root, own.get(root))
        if isinstance(value, types.ModuleType):
            yield from [".".join([value.__name__, *rest])] if value.__name__ in own else []
        elif value is not None:
            for name, module in ((name, it) for name, it in own.items() if it is not script):
                yield from (".".join([name, key, *rest]) for key, it in list(vars(module).items()) if it is value)


@functools.lru_cache(1024)
def _targets(source: str) -> list[tuple[str, list[str]]]:
    """The names in each target that is an attribute or an item, with the innermost function that it is in."""
    targets, left = [], list[tuple[str, ast.AST]]([("", _parsed(source))])
    while left:
        function, node = left.pop()
        # One that `Client.function` decorates may run on the worker.
        if isinstance(node, _FUNCTIONS) and any("function" in ast.unparse(it) for it in node.decorator_list):
            continue
        function = node.name if isinstance(node, _FUNCTIONS) else function
        left += [(function, it) for it in ast.iter_child_nodes(node)]
        if isinstance(node, ast.Attribute | ast.Subscript) and isinstance(node.ctx, ast.Store):
            names: list[str] = []
            inner: ast.expr = node
            while isinstance(inner, ast.Attribute | ast.Subscript):
                names, inner = [inner.attr, *names] if isinstance(inner, ast.Attribute) else [], inner.value
            targets += [(function, [inner.id, *names])] if isinstance(inner, ast.Name) else []
    return targets
