"""The large values of an executor's calls. Each becomes a shared file, so that it is uploaded once.

The file has the memory of an array, then the value's pickle without that memory, and last the length of the pickle.
"""

import hashlib
import pickle
import weakref
from typing import Any

_BYTES_MIN = 256 << 10


class Large:
    """Equal values have the same object."""

    def __init__(self, content: bytes, sha256: str) -> None:
        self.content, self.sha256 = content, sha256


_by_digest: "weakref.WeakValueDictionary[str, Large]" = weakref.WeakValueDictionary()
# What each value was when it was last seen. To compare it with that is much faster than its digest.
_by_id: "weakref.WeakValueDictionary[int, Large]" = weakref.WeakValueDictionary()


def large_of(value: Any) -> Large | None:
    """None for a small value, and for any but a text, bytes or an array."""
    is_array = type(value).__module__ == "numpy" and type(value).__name__ == "ndarray" and not value.dtype.hasobject
    if (len(value) if type(value) in (bytes, str) else value.nbytes if is_array else 0) < _BYTES_MIN:
        return None
    buffers: list[pickle.PickleBuffer] = []
    pickled = pickle.dumps(value, 5, buffer_callback=buffers.append)
    memory, end = buffers[0].raw() if buffers else memoryview(b""), pickled + len(pickled).to_bytes(8, "little")
    last = _by_id.get(id(value))
    has_size = last is not None and len(last.content) == len(memory) + len(end)
    if last and has_size and last.content.endswith(end) and last.content.startswith(memory):
        return last
    content = b"".join([memory, end])
    sha256 = hashlib.sha256(content).hexdigest()
    large = _by_id[id(value)] = _by_digest.setdefault(sha256, Large(content, sha256))
    return large
