"""The own module of the table's functions."""

import dataclasses

THRESHOLD = 0.5
UNITS = {"m": 1}
HANDLERS = {}
FILLED = []
FILLED.append(1)


class Limits:
    most = 3


@dataclasses.dataclass
class Options:
    rate: float = 0.1


class Refused(ValueError):
    def __init__(self, what, why):
        super().__init__(f"{what}: {why}")
        self.what = what


options = Options()
