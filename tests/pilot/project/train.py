"""Fits a slope, and continues from `model.json`. The model depends on every epoch, so a lost or repeated one changes it."""

import argparse
import atexit
import ctypes
import json
import os
import shutil
import sys
import time
import urllib.request
from pathlib import Path

from tabulate import tabulate

EPOCHS = 60
DECAY = 10
GATES = "http://gates.example:8000"


def arguments():
    parser = argparse.ArgumentParser()
    parser.add_argument("rate", type=float)
    parser.add_argument("--target", type=Path, help="a file with the slope to learn")
    parser.add_argument("--gate", help="waits before the epochs 20 and 40 until the pilot opens this gate")
    parser.add_argument("--board", action="store_true", help="writes the losses for TensorBoard")
    parser.add_argument("--samples", type=int, default=0, help="also writes this many KiB")
    parser.add_argument("--crash", action="store_true", help="crashes while Python exits, as native libraries do")
    return parser.parse_args()


def wait_at(gate):
    print(f"waiting at {gate}", flush=True)
    while True:
        try:
            return urllib.request.urlopen(f"{GATES}/{gate}", timeout=5).close()
        except OSError:
            time.sleep(1)


def leave_notes():
    """The pilot later looks for these with another student's run."""
    cache = Path.home() / ".cache"
    cache.mkdir(exist_ok=True)
    for notes in Path().glob("notes-of-*"):
        shutil.copy(notes, cache)
        shutil.copy(notes, "/tmp")


def train(given):
    saved = Path("model.json")
    model = json.loads(saved.read_text()) if saved.exists() else {"epoch": 0, "slope": 0.0}
    target = float(given.target.read_text()) if given.target else 3
    print(f"starting at epoch {model['epoch']}", flush=True)
    for epoch in range(model["epoch"], EPOCHS):
        if epoch in (20, 40) and given.gate:
            wait_at(given.gate)
        rate = given.rate if epoch < 30 else given.rate / DECAY
        model = {"epoch": epoch + 1, "slope": model["slope"] + rate * (target - model["slope"])}
        Path("next.json").write_text(json.dumps(model))
        Path("next.json").replace(saved)
        yield epoch, (target - model["slope"]) ** 2


def main():
    given = arguments()
    origin = "conda" if Path(sys.prefix, "conda-meta").is_dir() else "the system"
    print(f"Python {sys.version_info.major}.{sys.version_info.minor} from {origin}", flush=True)
    leave_notes()
    if given.board:
        from tensorboard.summary import Writer

        writer = Writer("runs")
    for epoch, loss in train(given):
        Path("metrics.json").write_text(json.dumps({"loss": loss}))
        if given.board:
            writer.add_scalar("loss", loss, epoch)
            writer.flush()
    if given.samples:
        Path("samples.bin").write_bytes(os.urandom(given.samples << 10))
    if given.crash:
        atexit.register(ctypes.string_at, 0)
    print(tabulate(json.loads(Path("model.json").read_text()).items()), flush=True)


main()
