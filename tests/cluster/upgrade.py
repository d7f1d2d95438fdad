"""A user's program on the Python package of version 0.2.0. Its argument is the URL of a node."""

import hashlib
import sys
from importlib.metadata import version

from ciro import Client

assert version("ciro-client") == "0.2.0"
# The last one is too large for a payload, so it is uploaded.
INPUTS = [b"a", b"b", b"c" * 2_000_000]

with Client([sys.argv[1]]) as ciro:
    parts = ciro.map("sha256", INPUTS, priority=10)
    last = ciro.submit("sha256", b"last", after=parts, priority=10)
    for job, data in zip([*parts, last], [*INPUTS, b"last"], strict=True):
        assert job.result(timeout=120).text.startswith(hashlib.sha256(data).hexdigest())
    # Each run repeats this submission, and it stays one job.
    assert ciro.submit("sha256", b"once", key="python", priority=10).wait(120) == "completed"
