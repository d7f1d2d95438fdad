"""Appends rows to a file that stays open, and renames a file with the next step."""

import os
import sys
import time
from pathlib import Path

step = Path("outputs/step")
first = int(step.read_text()) if step.exists() else 0
with open("outputs/rows.csv", "a") as rows:
    for row in range(first, int(sys.argv[1])):
        rows.write(f"{row}\n")
        rows.flush()
        Path("outputs/step.next").write_text(str(row + 1))
        os.replace("outputs/step.next", step)
        time.sleep(0.1)
