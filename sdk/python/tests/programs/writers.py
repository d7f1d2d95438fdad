"""Loads the files of an earlier attempt, and then writes each of them again and again, in the way of its library."""

import itertools
import sys
import time
from pathlib import Path

import h5py
import numpy
import pyarrow.parquet
import safetensors.numpy
import torch

OUT, END = Path(sys.argv[1]), Path(sys.argv[2])


def save_hdf5(path, array):
    with h5py.File(path, "w") as file:
        for number, part in enumerate(numpy.split(array, 8)):
            file[str(number)] = part


def load_hdf5(path):
    with h5py.File(path) as file:
        return numpy.concatenate([file[str(number)][:] for number in range(8)])


FORMATS = {
    "a.npz": (lambda path, array: numpy.savez(path, a=array), lambda path: numpy.load(path)["a"]),
    "a.h5": (save_hdf5, load_hdf5),
    "a.pt": (lambda path, array: torch.save(torch.from_numpy(array), path), lambda path: torch.load(path).numpy()),
    "a.safetensors": (
        lambda path, array: safetensors.numpy.save_file({"a": array}, path),
        lambda path: safetensors.numpy.load_file(path)["a"],
    ),
    "a.parquet": (
        lambda path, array: pyarrow.parquet.write_table(pyarrow.table({"a": array}), path, use_dictionary=False),
        lambda path: pyarrow.parquet.read_table(path)["a"].to_numpy(),
    ),
}

# Only the first number changes, as with frozen weights. A file that does not load ends the job.
array = numpy.arange(500_000)
loaded = [load(OUT / name) for name, (_, load) in FORMATS.items() if (OUT / name).exists()]
assert all((found[1:] == array[1:]).all() for found in loaded)
# A file that was being rewritten is of an earlier step than the others.
steps = [int(found[0]) for found in loaded] + [0] * (len(FORMATS) - len(loaded))
first = max(steps)
print("from step", first, "with the oldest file of step", min(steps), flush=True)
for array[0] in itertools.count(first + 1):
    if END.exists():
        break
    for name, (save, _) in FORMATS.items():
        save(OUT / name, array)
    time.sleep(0.005)
