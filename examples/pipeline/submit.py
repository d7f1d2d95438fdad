"""Submits a split of the text in the first argument, 200 maps and a reduce. Prints the id of the last job."""

import sys
from pathlib import Path

from ciro import Client

PARTS = 200

ciro = Client()
parts = ciro.submit("split", Path(sys.argv[1]), env={"PARTS": str(PARTS)})
counts = ciro.map("count", [f"{number:04}" for number in range(PARTS)], files={"parts": parts})
print(ciro.submit("top", files={"counts": counts}).id)
