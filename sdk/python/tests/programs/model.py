"""Continues the guide's recipe for a real model, whose file is the argument."""

import sys
from pathlib import Path

import numpy

exec(compile(Path(sys.argv[1]).read_text(), sys.argv[1], "exec"), recipe := vars(sys.modules["__main__"]))


@recipe["ciro"].function(**recipe["embed"]._options)
def observed(text):
    import os

    return embed(text), os.getpid(), model.cache_info().misses  # noqa: F821


texts = [f"The {number}th text is about {'cats' if number % 3 else 'taxes'}." for number in range(300)]
vectors, processes, loads = zip(*observed.map(texts), strict=True)
assert numpy.array_equal(vectors, [recipe["embed"](text) for text in texts])
assert set(loads) == {1} and len(set(processes)) < 20
print(len(set(processes)), "processes")
