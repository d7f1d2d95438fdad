"""The client's command of run.sh, in Python. The first argument is a directory of texts."""

import sys
from pathlib import Path

from ciro import Client

result = Client().run(
    "container",
    image="localhost/top-words:1",
    args=["top-words", "data"],
    files={"data": Path(sys.argv[1])},
    env={"TOP": "3"},
    resources={"ram_mb": 64},
    outputs=True,
)
result.extract("results-of-python")
