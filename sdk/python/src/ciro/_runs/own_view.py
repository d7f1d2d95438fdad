"""What a run has in a sandbox or a container, and nowhere else: its own /tmp and GPUs, and the lab's directories."""

import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from .._errors import CiroError

BOTH_FIXES = "add --data {path} before the command, or ask an owner to add it to `worker.offer_dirs`."
_LEVEL_WITH_SANDBOXES = 9
# What may stand before and after a path within a longer word.
_BEFORE, _AFTER = r"""(?<![^\s"'=:,;<>(\[|])""", r"""(?:/[^\s"':,;<>)\]|&]*|(?![^\s"':,;<>)\]|&]))"""


class Needs(NamedTuple):
    directories: list[str]

    def are_met_by(self, offer: Mapping[str, Any]) -> bool:
        offered = Lab(tuple(offer.get("directories", ())))
        return bool(offer.get("own_view")) and all(map(offered.directory_of, self.directories))


class Lab(NamedTuple):
    """What the workers together offer to this client."""

    directories: tuple[str, ...] = ()
    has_own_views: bool = False
    # Whether the run will find nothing but the system and those directories. An image may have any path.
    shows_only_system: bool = False

    def directory_of(self, path: str) -> str | None:
        """The innermost one that has this absolute path."""
        above = (it for it in self.directories if f"{posixpath.normpath(path)}/".startswith(f"{it}/"))
        return max(above, key=len, default=None)

    def paths_in(self, text: str) -> list[str]:
        found = (path for it in self.directories for path in re.findall(_BEFORE + re.escape(it) + _AFTER, text))
        return list(filter(self.directory_of, found))

    def needs_for(self, paths: Iterable[str]) -> Needs:
        directories = set()
        for path in paths:
            if not (directory := self.directory_of(path)):
                offered = f"The workers offer {', '.join(self.directories)}. " * bool(self.directories)
                hint = f"{offered}To have it, {BOTH_FIXES.format(path=path)}"
                raise CiroError("no_worker_fits", f"no worker offers {path}", hint)
            directories.add(directory)
        return Needs(sorted(directories))


def lab_of(cluster: Mapping[str, Any], has_token: bool, image: str | None) -> Lab:
    """`cluster` is the answer of `GET /job-types`."""
    if cluster["feature_level"] < _LEVEL_WITH_SANDBOXES:
        return Lab()
    offers = [offer for it in cluster["job_types"] for offer in it["offers"] if offer.get("own_view")]
    directories = {path for offer in offers for path in offer["directories"] if cluster["closed"] and has_token}
    return Lab(tuple(sorted(directories)), bool(offers), bool(offers) and not image)
