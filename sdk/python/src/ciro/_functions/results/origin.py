"""What a client knows about the calls that it has submitted, and needs for their results."""

import math
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import NamedTuple

from ..capture.captured import Captured
from ..capture.modules import OwnModules
from ..warned import Warned
from .written import Taking, Writers


class Origin(NamedTuple):
    captured: Captured
    modules: OwnModules
    warned: Warned
    # The local directories that get the function's files.
    writes: Sequence[Path] = ()
    # The names in `files` and `shared`.
    sent_names: Collection[str] = ()
    # Those in `files` that stand for a file or a directory here.
    local_names: Collection[str] = ()
    # The patterns of `exclude`.
    exclude: Sequence[str] = ()
    # When the jobs were submitted, in seconds since 1970.
    submitted_at: float = math.inf
    # When their first call was made in this process, by the monotonic clock.
    called_at: float = 0
    # Shared by all calls of a client.
    writers: Writers | None = None
    taking: Taking = Taking.ALL
    # The number of the repeat that the job belongs to, or 0.
    repeat: int = 0
    # The working directory at the submission.
    directory: Path = Path()

    def is_own(self, kind: type) -> bool:
        return kind in self.captured.classes_by_value or self.modules.has(kind.__module__)

    def class_named(self, module: str, name: str) -> type | None:
        """Imports nothing."""
        is_own = self.modules.has(module) and module in sys.modules
        candidates = [*self.captured.classes, vars(sys.modules[module]).get(name) if is_own else None]
        kinds = (it for it in candidates if isinstance(it, type) and it.__module__ == module)
        return next((it for it in kinds if name in (it.__qualname__, it.__name__)), None)
