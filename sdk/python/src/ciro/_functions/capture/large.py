"""The large values of an executor's calls. One that several calls get becomes a shared file, which is uploaded once.

Calls with other shared files need another process. So a value that is seen for the first time stays in the call's
input, unless a second upload would take long.

The file has the memory of an array, then the value's pickle without that memory, and last the length of the pickle.
"""

import hashlib
import pickle
import weakref
from typing import Any

_BYTES_MIN = 256 << 10
# Of one call. The download of an input counts towards the job's timeout.
_INPUT_BYTES_MAX = 4 << 20
_SEEN_MAX = 10_000


class Large:
    """Equal values have the same object."""

    def __init__(self, content: bytes, sha256: str) -> None:
        self.content, self.sha256 = content, sha256


# The large values of one call by their digests. Those that stay in its input are None.
OfCall = dict[str, Large | None]

_by_digest: "weakref.WeakValueDictionary[str, Large]" = weakref.WeakValueDictionary()
# What each value was when it was last seen. To compare it with that is much faster than its digest.
_by_id: "weakref.WeakValueDictionary[int, Large]" = weakref.WeakValueDictionary()
# The digests of the newest values.
_seen: dict[str, None] = {}


def is_shared(large: Large, bytes_in_input: int) -> bool:
    """Notes that a call has got the value. `bytes_in_input` are those of its other large values."""
    was_seen = large.sha256 in _seen
    _seen[large.sha256] = None
    if len(_seen) > _SEEN_MAX:
        del _seen[next(iter(_seen))]
    return was_seen or bytes_in_input + len(large.content) >= _INPUT_BYTES_MAX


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
