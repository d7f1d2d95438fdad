"""Interrupts a map in a real kernel, restarts the kernel, and runs the code that the message has given.

It prints what the interrupted cell has shown, and then the results.
"""

import re
import time
from pathlib import Path

from jupyter_client.manager import start_new_kernel

START = "import ciro\nclient = ciro.Client()"
FUNCTION = f"""
import os, time
@client.function
def slow(number):
    with open({str(Path("ran").absolute())!r}, "a") as ran:
        print(number, file=ran)
    while not os.path.exists({str(Path("go").absolute())!r}):
        time.sleep(0.05)
    return number * number
assert client.run("noop")
"""


def shown_by(kernel, request):
    """The text below the cell."""
    text = ""
    while True:
        message = kernel.get_iopub_msg(timeout=120)
        if message["parent_header"].get("msg_id") != request:
            continue
        content = message["content"]
        if content.get("execution_state") == "idle":
            return text
        text += content.get("text", "") + content.get("ename", "") + content.get("data", {}).get("text/plain", "")


def main():
    manager, kernel = start_new_kernel()
    try:
        for cell in (START, FUNCTION):
            shown_by(kernel, kernel.execute(cell))
        request, deadline = kernel.execute("list(slow.map(range(4)))"), time.monotonic() + 120
        while not Path("ran").exists() and time.monotonic() < deadline:
            time.sleep(0.05)
        manager.interrupt_kernel()
        print(shown := shown_by(kernel, request))
        manager.restart_kernel(now=True)
        kernel.wait_for_ready(120)
        Path("go").touch()
        shown_by(kernel, kernel.execute(START))
        print(shown_by(kernel, kernel.execute(re.search("fetch: +(.*)", shown)[1])))
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)


main()
