"""Scores the model that an earlier run has left."""

import json
from pathlib import Path

model = json.loads(Path("model.json").read_text())
Path("metrics.json").write_text(json.dumps({"epochs": model["epoch"], "score": model["slope"]}))
