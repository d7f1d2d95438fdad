"""The project of the pilot: train.py RATE fits a line, and continues from `model.json`.

The model depends on every epoch, so a lost or repeated one changes it. Before the epochs in GATES, the program waits for
a file, by which the pilot decides when it continues.
"""

import json
import sys
import time
from pathlib import Path

from tensorboard.summary import Writer

EPOCHS, GATES = 60, (20, 40)
DECAY = 10

saved = Path("model.json")
model = json.loads(saved.read_text()) if saved.exists() else {"epoch": 0, "slope": 0.0}
writer = Writer("runs")
print(f"starting at epoch {model['epoch']}", flush=True)
for epoch in range(model["epoch"], EPOCHS):
    while epoch in GATES and not Path(f"gate-{epoch}").exists():
        time.sleep(0.2)
    rate = float(sys.argv[1]) if epoch < 30 else float(sys.argv[1]) / DECAY
    model = {"epoch": epoch + 1, "slope": model["slope"] + rate * (3 - model["slope"])}
    Path("next.json").write_text(json.dumps(model))
    Path("next.json").replace(saved)
    writer.add_scalar("loss", (3 - model["slope"]) ** 2, epoch)
    writer.flush()
    print(f"epoch {model['epoch']}", flush=True)
    time.sleep(0.3)
writer.close()
