"""A user's script, which finds the cluster by the stored login. Each call notes its argument in the file CALLS.

people.py worker-type         prints the job type that runs functions with this Python
people.py map|fetch CALLS     submits the keyed map, or only fetches it, and prints its results
"""

import json
import os
import sys

from ciro import Client


def square(number, calls):
    with open(calls, "a") as file:
        print(number, file=file)
    return number * number


if sys.argv[1] == "worker-type":
    command = [os.path.realpath(sys.executable), "-S", "{files}/.ciro-packages/ciro_runner.py", "{files}", "{outputs}"]
    print(f"[jobs.python3_{sys.version_info.minor}]\ncommand = {json.dumps(command)}\ncheckpoints = true")
    sys.exit()
with Client() as ciro:
    items = [{"number": number, "calls": sys.argv[2]} for number in range(4)]
    function = ciro.function(square, priority=10)
    print(list(function.map(items, key="night") if sys.argv[1] == "map" else ciro.calls("night")))
