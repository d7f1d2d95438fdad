"""Classifies 2000 texts on workers, and compares that with a run on this machine: main.py REQUIREMENTS [IMAGE]"""

import re
import sys
from pathlib import Path

import pandas
import topics

from ciro import FunctionOptions

SENTENCES = ["Knead the dough for {} minutes.", "The star is {} light years away.", "She scored a goal in match {}."]
texts = [SENTENCES[number % 3].format(number) for number in range(2000)]
options: FunctionOptions = {"requirements": sys.argv[1]}
if sys.argv[2:]:
    options["image"] = sys.argv[2]

parts = [texts[start : start + 100] for start in range(0, len(texts), 100)]
table = pandas.concat(topics.classify.with_options(**options).map(parts, batch=5), ignore_index=True)
print(table.groupby("topic", observed=True).size())
pandas.testing.assert_frame_equal(table, topics.classify(texts))

pins = dict(re.findall(r"^([\w-]+)==(\S+)$", Path("requirements.txt").read_text(), re.MULTILINE))
pins["topics"] = topics.__version__
assert topics.versions.with_options(**options).remote(list(pins)) == pins
print(f"equal to the local result, with the {len(pins)} pinned versions")
