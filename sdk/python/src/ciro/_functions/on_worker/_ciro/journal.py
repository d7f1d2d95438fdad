"""The results of a job's calls so far, in files that outlive the process that made them.

They are outside OUTPUTS until the end, so that checkpoints have only the function's own files. Each line has the size
of the bytes after its call, and the call's result.
"""

from __future__ import annotations

import contextlib
import json
import os
from typing import Any

RESULTS = ".ciro-results"
BYTES = ".ciro-bytes"
FILES = ".ciro-files"


class Journal:
    def __init__(self, directory: str) -> None:
        self._lines = open(f"{directory}/{RESULTS}", "a+b", buffering=0)
        self.bytes, self._size = open(f"{directory}/{BYTES}", "w+b"), 0
        self._notes = f"{directory}/{FILES}"
        self._to_json = json.JSONEncoder(separators=(",", ":")).encode

    def add(self, result: object) -> None:
        if (size := self.bytes.tell()) != self._size:
            self.bytes.flush()
            self._size = size
        line = f"{self._size} {self._to_json(result)}\n".encode()
        if self._lines.write(line) != len(line):
            raise OSError("the disk is full")

    def add_failure(self, code: str, text: str) -> None:
        """For a call that has not ended by an exception."""
        self.add({"error": [[f"ciro.{code}"], text, text]})

    def drop_bytes(self) -> None:
        """Drops the bytes of a call that has no result."""
        self.bytes.seek(0, os.SEEK_END)
        self.bytes.truncate(self.bytes.seek(self._size))

    def clear(self) -> None:
        """Begins the next job. The child that shares this journal must then call `results`."""
        self._lines.truncate(0)
        self.results()
        with contextlib.suppress(FileNotFoundError):
            os.remove(self._notes)

    def has_results(self) -> bool:
        return os.fstat(self._lines.fileno()).st_size > 0

    def results(self) -> list[bytes]:
        """Also drops what a process had half written at its end."""
        self._lines.seek(0)
        whole = self._lines.readall().rpartition(b"\n")[0]
        self._lines.truncate(len(whole) + bool(whole))
        lines = [line.partition(b" ") for line in whole.splitlines()]
        self._size = int(lines[-1][0]) if lines else 0
        self.drop_bytes()
        return [result for _, _, result in lines]

    def write_notes(self, notes: dict[str, object]) -> None:
        """What the calls have missed or left, for the client to judge."""
        if any(notes.values()):
            with open(self._notes, "w") as file:
                json.dump({name: it for name, it in notes.items() if it}, file)

    def notes(self) -> dict[str, Any]:
        try:
            with open(self._notes) as file:
                return dict(json.load(file))
        except (FileNotFoundError, ValueError):
            return {}

    def texts(self, results: list[bytes], files: object) -> dict[str, bytes]:
        """The files of the result other than the bytes."""
        return {RESULTS: b"[" + b",".join(results) + b"]", **({FILES: self._to_json(files).encode()} if files else {})}

    def deliver(self, outputs: str, results: list[bytes], files: object) -> None:
        self.bytes.close()
        os.replace(self.bytes.name, f"{outputs}/{BYTES}")
        for name, text in self.texts(results, files).items():
            with open(f"{outputs}/{name}", "wb") as file:
                file.write(text)
