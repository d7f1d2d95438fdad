"""The client's commands of run.sh, in Python. Prints the text that is nearest to the question."""

import json
from pathlib import Path

from ciro import Client

texts = sorted(Path("texts").iterdir())
results = Client().map("embed", ["How do I bake a loaf?", *texts]).results()
question, *vectors = (json.loads(result.content)["vector"] for result in results)
similarities = [sum(a * b for a, b in zip(question, vector, strict=True)) for vector in vectors]
print(texts[similarities.index(max(similarities))])
