"""Writes files as its plan says, and notes each step in a ledger that a test reads from outside.

The ledger has a fixed size, so a full disk does not stop it. The program begins when the test has opened it.
"""

import ctypes
import json
import os
import random
import signal
import sys
import time

LEDGER_BYTES = 4096


def content(seed, name, attempt, version, size):
    head = f"{attempt} {version} {size}\n".encode()
    return head + random.Random(f"{seed} {name} {attempt} {version}").randbytes(size)


class Writer:
    def __init__(self, plan):
        self.plan, self.attempt = plan, int(os.environ["CIRO_ATTEMPT"])
        self.ledger = f"ledger-{plan['seed']}-{self.attempt}"
        # For each file: its last closed version, and the one that is being written.
        self.closed, self.open = {}, {}

    def begin(self):
        with open("new-ledger", "wb") as file:
            file.write(b" " * LEDGER_BYTES)
        os.rename("new-ledger", self.ledger)
        while not os.access(self.ledger, os.X_OK):
            time.sleep(0.02)

    def note(self):
        with open(self.ledger, "r+b", buffering=0) as file:
            file.write(json.dumps({"closed": self.closed, "open": self.open}).encode().ljust(LEDGER_BYTES))

    def write(self, name, version, size, how, halfway=lambda: None):
        self.open[name] = [version, size]
        self.note()
        data = content(self.plan["seed"], name, self.attempt, version, size)
        os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
        with open(f"{name}.part" if how == "rename" else name, "wb", buffering=0) as file:
            write_all(file, data[: len(data) // 2])
            time.sleep(0.3 if how == "slowly" else 0)
            halfway()
            write_all(file, data[len(data) // 2 :])
        if how == "rename":
            os.rename(f"{name}.part", name)
        self.closed[name] = self.open.pop(name)
        self.note()


def write_all(file, data):
    while data:
        data = data[file.write(data) :]


def fail():
    raise ValueError("cannot pickle this")


def work(writer, steps):
    for version, (name, size, how, pause) in enumerate(steps):
        writer.write(name, version, size, how)
        time.sleep(pause)


def main(plan):
    writer, end, steps = Writer(plan), plan["end"], plan["steps"]
    name, size, *_ = steps[-1]
    writer.begin()
    if end == "in the background" and os.fork():
        return
    try:
        work(writer, steps)
        while end in ("cancel", "cancel with a handler"):
            work(writer, steps)
    except KeyboardInterrupt:
        if end == "cancel with a handler":
            writer.write(name, 1000, size, "in place")
        raise
    if end == "killed in a write":
        writer.write(name, 1000, size, "in place", lambda: os.kill(os.getpid(), signal.SIGKILL))
    elif end == "error in a write":
        writer.write(name, 1000, size, "in place", fail)
    elif end == "crash at its exit":
        ctypes.string_at(0)
    sys.exit({"exit 3": 3, "exit 141": 141}.get(end, 0))


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
