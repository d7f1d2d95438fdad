"""Prints the jobs per second of `map`, from the first submission to the last checked result."""

import time

from ciro import Client

JOBS = 10_000

with Client() as ciro:
    begun = time.monotonic()
    count = sum(1 for _ in ciro.map('noop', [b''] * JOBS).results())
    print(round(count / (time.monotonic() - begun)))
