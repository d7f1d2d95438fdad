"""docs/reference/python.md is made of the package's signatures and docstrings. UPDATE_GOLDENFILES=1 writes it."""

import ast
import functools
import inspect
import os
import re
import textwrap

from conftest import ROOT

import ciro

PAGE = ROOT / "docs/reference/python.md"
HEAD = """# The Python package

<!-- This page is written by UPDATE_GOLDENFILES=1 scripts/python.sh test -k reference -->

Every class of the package `ciro`. The guides to [jobs](../guides/python.md) and [functions](../guides/functions.md)
show how to use them.

The classes whose names begin with `Async` are for asyncio. Await their methods, and iterate with `async for`. They have
the methods of their twins, except for `Client.executor` and `Client.pool`. `AsyncResult` has `read()` and `text()` in
place of the properties `content` and `text`.
"""
FIRST = "Client Job Jobs Result Function Call Calls Executor Pool JobOptions FunctionOptions".split()


def is_ours(kind):
    return kind.__module__.startswith("ciro.")


def tree_of(value):
    return ast.parse(textwrap.dedent(inspect.getsource(value))).body[0]


def text_of(value):
    """A blocking method may refer to its twin, which has the details. `name: …` describes a parameter."""
    text = inspect.cleandoc(value.__doc__ or "")
    if twin := re.search(r"See `(Async\w+)\.(\w+)`\.", text):
        return text_of(getattr(getattr(ciro, twin[1]), twin[2]))
    return re.sub(r"(?m)^(\w+): ", r"* `\1`: ", text)


def signature_of(name, function, is_property=False):
    node = tree_of(function)
    arguments = re.sub(r"^self(, /)?(, )?", "", ast.unparse(node.args))
    result = ast.unparse(node.returns).strip("'")
    return f"{name}: {result}" if is_property else f"{name}({arguments})" + f" -> {result}" * (result != "None")


def members_of(kind):
    found = {name: it for base in reversed(kind.__mro__) if is_ours(base) for name, it in vars(base).items()}
    for name, member in found.items():
        function = member.fget if isinstance(member, property) else getattr(member, "func", member)
        if not name.startswith("_") and inspect.isfunction(function):
            yield name, function, isinstance(member, property | functools.cached_property)


def fields_of(kind):
    """A TypedDict does not know its bases, but has their annotations."""
    for base in reversed(kind.__mro__):
        for name, annotation in inspect.get_annotations(base).items() if is_ours(base) else ():
            if not name.startswith("_"):
                shown = annotation.__name__ if type(annotation) is type else str(annotation)
                shown = re.sub(r"ForwardRef\('(.*?)'.*?\)", r"\1", shown)
                yield name, re.sub(r"\b[a-z_][\w.]*\.", "", shown)


def section(name):
    kind = getattr(ciro, name)
    assert kind.__doc__, f"{name} has no docstring"
    parts = [f"## {name}", text_of(kind)]
    if name == "Client":
        parts[1:] = [f"```text\n{signature_of(name, kind.__init__)}\n```", *parts[1:]]
        parts.append(text_of(ciro.AsyncClient).partition("\n\n")[2])
    if issubclass(kind, ciro.CiroError) and kind is not ciro.CiroError:
        parts[1] += f" It is {'an' if kind.__base__ is ciro.ApiError else 'a'} `{kind.__base__.__name__}`."
    if fields := dict(fields_of(kind)):
        parts.append("```text\n" + "".join(f"{field}: {shown}\n" for field, shown in fields.items()) + "```")
    for member, function, is_property in members_of(kind):
        assert text_of(function), f"{name}.{member} has no docstring"
        signature = signature_of(member, function, is_property)
        parts += [f"### {name}.{member}", f"```text\n{signature}\n```", text_of(function)]
    return "\n\n".join(parts)


def test_the_reference_has_every_class_and_method_as_it_is_today():
    classes = [name for name in ciro.__all__ if inspect.isclass(getattr(ciro, name)) and not name.startswith("Async")]
    errors = [name for name in classes if issubclass(getattr(ciro, name), Exception)]
    order = dict.fromkeys([*FIRST, *(name for name in classes if name not in errors), "CiroError", *errors])
    page = "\n\n".join([HEAD.rstrip(), *map(section, order)]) + "\n"
    if os.environ.get("UPDATE_GOLDENFILES"):
        PAGE.write_text(page)
    assert PAGE.read_text() == page, "UPDATE_GOLDENFILES=1 scripts/python.sh test -k reference writes the page"


def test_the_twins_for_asyncio_have_the_methods_that_the_reference_promises():
    differences = {"Client": {"executor", "pool"}, "Result": {"content", "read"}}
    for name in (name.removeprefix("Async") for name in ciro.__all__ if name.startswith("Async")):
        own, twin = ({it[0] for it in members_of(getattr(ciro, kind))} for kind in (name, f"Async{name}"))
        assert own ^ twin == differences.get(name, set()), name
