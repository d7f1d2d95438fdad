"""The functions that run on workers."""

import importlib.metadata
from pathlib import Path

import numpy
import pandas

from ciro import Client

from .model import vector

TOPICS = ["cooking", "astronomy", "football"]
REQUIREMENTS = Path(__file__).parent.parent / "requirements.txt"

ciro = Client()


@ciro.function(requirements=REQUIREMENTS, shared={"model": Path("model")}, resources={"cpus": 1, "ram_mb": 1024})
def classify(texts: list[str]) -> pandas.DataFrame:
    scores = numpy.array([vector(text) for text in texts]) @ numpy.array([vector(topic) for topic in TOPICS]).T
    topics = pandas.Categorical.from_codes(scores.argmax(axis=1), TOPICS)
    return pandas.DataFrame({"text": texts, "topic": topics, "score": scores.max(axis=1)})


@ciro.function(requirements=REQUIREMENTS)
def versions(names: list[str]) -> dict[str, str]:
    return {name: importlib.metadata.version(name) for name in names}
